//! `pg_hba.conf`, `pg_ident.conf` and `pg_hosts.conf`: replaced as a whole by the configured lines, or left alone.

use garden_client::postgres::user_of;
use garden_config::{ConfRole, Credentials, PostgresConfig};

pub use crate::postgres::pgdata::bootstrap_rules::{BOOTSTRAP_HEADER, is_bootstrap_hba};

const HEADER: &str = "# Written by garden-agent: changes made here are lost.\n\
                      # Change the agent's configuration instead.\n";

/// The content of `pg_hba.conf`; `None` if the agent does not manage the file.
pub fn hba(pg: &PostgresConfig, role: ConfRole) -> Option<String> {
    let by_role = pg.pg_hba_by_role.get(&role);
    is_managed(pg, "hba_file", "pg_hba.conf")
        .then(|| content(by_role, pg.pg_hba.as_ref()))
        .flatten()
}

/// The content of `pg_ident.conf`; `None` if the agent does not manage the file.
pub fn ident(pg: &PostgresConfig, role: ConfRole) -> Option<String> {
    let by_role = pg.pg_ident_by_role.get(&role);
    is_managed(pg, "ident_file", "pg_ident.conf")
        .then(|| content(by_role, pg.pg_ident.as_ref()))
        .flatten()
}

/// The content of `pg_hosts.conf`; `None` if the agent does not manage the file, or this version has none.
pub fn hosts(pg: &PostgresConfig, role: ConfRole, version: u32) -> Option<String> {
    let by_role = pg.pg_hosts_by_role.get(&role);
    (version >= 19 && is_managed(pg, "hosts_file", "pg_hosts.conf"))
        .then(|| content(by_role, pg.pg_hosts.as_ref()))
        .flatten()
}

/// Whether the agent may write `pg_hba.conf`.
pub fn is_ours(pg: &PostgresConfig) -> bool {
    is_managed(pg, "hba_file", "pg_hba.conf")
}

/// Whether the file is at its default location. The agent does not write a file that is configured to be elsewhere.
fn is_managed(pg: &PostgresConfig, setting: &str, default: &str) -> bool {
    match pg
        .parameters
        .get(setting)
        .and_then(|value| value.as_str())
        .filter(|p| !p.is_empty())
    {
        None => true,
        Some(path) => pg.config_dir.join(path) == pg.config_dir.join(default),
    }
}

/// The file content from the role's own lines, or else the common ones. `None` for an empty list: the file stays as it
/// is.
fn content(by_role: Option<&Vec<String>>, base: Option<&Vec<String>>) -> Option<String> {
    let lines = by_role.or(base).filter(|lines| !lines.is_empty())?;
    let mut text = String::from(HEADER);
    for line in lines {
        text.push_str(line.trim_end());
        text.push('\n');
    }
    Some(text)
}

/// The map in `pg_ident.conf` that lets the agent's system user log in as a role of another name.
pub const PEER_MAP: &str = "garden_agent";

/// The line of [`PEER_MAP`] for one role.
pub fn peer_mapping(role: &str) -> String {
    let system_user = user_of(&Credentials::default());
    format!("{PEER_MAP} {} {}\n", quote(&system_user), quote(role))
}

/// The rules during a custom bootstrap, when the superuser may still have the backup's password. The agent's system
/// user logs in through the socket, with [`PEER_MAP`] if `mapped`. The worst case is a server without a socket: only
/// the password helps then.
pub fn bootstrap_hba(superuser: &str, mapped: bool) -> String {
    let user = quote(superuser);
    let map = match mapped {
        true => format!(" map={PEER_MAP}"),
        false => String::new(),
    };
    let mut text = format!("{BOOTSTRAP_HEADER}\nlocal all {user} peer{map}\n");
    // `samehost` is needed if the server does not listen on a loopback address. `md5` also takes SCRAM passwords.
    for net in ["127.0.0.1/32", "::1/128", "samehost"] {
        text.push_str(&format!("host all {user} {net} md5\n"));
    }
    text
}

/// Quotes a role name, so that `all` or `+admins` has no special meaning.
fn quote(name: &str) -> String {
    format!("\"{}\"", name.replace('"', "\"\""))
}

#[cfg(test)]
mod tests {
    use super::*;
    use expect_test::expect;

    #[test]
    fn role_specific_rules_override_the_default_and_an_empty_list_writes_nothing() {
        let base = vec![String::from("local all all trust")];
        let role = vec![String::from("host all all 10.0.0.0/8 md5\n")];
        let written = content(Some(&role), Some(&base)).expect("written");
        assert!(
            written.ends_with("instead.\nhost all all 10.0.0.0/8 md5\n"),
            "{written}"
        );
        assert_eq!(content(Some(&Vec::new()), Some(&base)), None);
        assert_eq!(content(None, None), None);
        assert!(content(None, Some(&base)).is_some());
    }

    #[test]
    fn bootstrap_rules_admit_only_the_superuser_and_trust_nobody() {
        expect![[r#"
            # Written by garden-agent for the time of the bootstrap only.
            local all "bo""ss" peer map=garden_agent
            host all "bo""ss" 127.0.0.1/32 md5
            host all "bo""ss" ::1/128 md5
            host all "bo""ss" samehost md5
        "#]]
        .assert_eq(&bootstrap_hba("bo\"ss", true));
    }
}
