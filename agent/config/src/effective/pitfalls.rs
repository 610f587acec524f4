//! Detects settings that are valid individually, but fail later or have no effect in combination.

use crate::forms::EXPECTED_RULES;
use crate::rules;
use crate::types::{AgentConfig, BootstrapConfig, PostgresConfig};
use crate::value::{parse_int, python_text, truthy};
use serde_json::{Map, Value};
use std::path::{Component, Path, PathBuf};

/// Warnings for the log and for `--validate-config`.
pub(super) fn warnings(pg: &PostgresConfig) -> Vec<String> {
    let mut notes = Vec::new();
    if let Some(dir) = socket_dir_in_data_dir(pg).filter(|_| pg.use_pg_rewind) {
        notes.push(format!(
            "unix_socket_directories has '{dir}', which is inside data_dir: pg_rewind fails at the socket, and \
             the member then needs a new base backup. Use a directory outside, such as /var/run/postgresql"
        ));
    }
    notes.extend(decimal_commas(pg));
    notes.extend(unwritten_rules(pg));
    notes.extend(missing_revocation_lists(pg));
    notes
}

/// Finds a socket directory inside the data directory. PostgreSQL resolves a relative socket
/// directory against the data directory.
fn socket_dir_in_data_dir(pg: &PostgresConfig) -> Option<&str> {
    let all = std::iter::once(&pg.parameters).chain(pg.parameters_by_role.values());
    all.filter_map(|parameters| parameters.get("unix_socket_directories")?.as_str())
        .flat_map(|list| list.split(','))
        .map(|dir| dir.trim().trim_matches('"'))
        // `@` begins the name of an abstract socket, which has no file.
        .filter(|dir| !dir.is_empty() && !dir.starts_with('@'))
        .find(|dir| normal(&pg.data_dir.join(dir)).starts_with(normal(&pg.data_dir)))
}

/// Removes `..` without access to the disk, because the directories may not exist yet.
fn normal(path: &Path) -> PathBuf {
    let mut normal = PathBuf::new();
    for component in path.components() {
        if component == Component::ParentDir {
            normal.pop();
        } else {
            normal.push(component);
        }
    }
    normal
}

fn decimal_commas(pg: &PostgresConfig) -> impl Iterator<Item = String> {
    let is_digits = |text: &str| !text.is_empty() && text.bytes().all(|b| b.is_ascii_digit());
    let all = std::iter::once(&pg.parameters).chain(pg.parameters_by_role.values());
    // Skip the parameters of extensions (names with a dot), whose values may be lists of numbers.
    let own = all.flatten().filter(|(name, _)| !name.contains('.'));
    own.filter_map(move |(name, value)| {
        let text = value.as_str()?;
        let number = text.trim_end_matches(|c: char| c.is_ascii_alphabetic());
        let (whole, fraction) = number.trim_end().split_once(',')?;
        (is_digits(whole) && is_digits(fraction)).then(|| {
            format!(
                "postgresql parameter {name}={text} has a comma: PostgreSQL reads numbers with a decimal point \
                 and without separators"
            )
        })
    })
}

/// Warns of rules without effect: the agent writes `pg_hba.conf`, `pg_ident.conf` and `pg_hosts.conf` only at their default paths.
fn unwritten_rules(pg: &PostgresConfig) -> impl Iterator<Item = String> {
    let has_hba = pg.pg_hba.is_some() || !pg.pg_hba_by_role.is_empty();
    let has_ident = pg.pg_ident.is_some() || !pg.pg_ident_by_role.is_empty();
    let has_hosts = pg.pg_hosts.is_some() || !pg.pg_hosts_by_role.is_empty();
    let files = [
        ("pg_hba", "hba_file", has_hba),
        ("pg_ident", "ident_file", has_ident),
        ("pg_hosts", "hosts_file", has_hosts),
    ];
    files.into_iter().filter_map(|(key, parameter, has_rules)| {
        let path = pg.parameters.get(parameter)?.as_str()?;
        let usual = pg.config_dir.join(format!("{key}.conf"));
        (has_rules && !path.is_empty() && pg.config_dir.join(path) != usual).then(|| {
            format!(
                "postgresql.{key} has no effect, because the parameter {parameter} names another file, {path}: \
                 remove one of the two settings"
            )
        })
    })
}

/// Warns of an unreadable `sslcrl` file. Both libpq and the agent then skip the check for revoked certificates.
fn missing_revocation_lists(pg: &PostgresConfig) -> impl Iterator<Item = String> {
    let users = [
        ("superuser", Some(&pg.superuser)),
        ("replication", Some(&pg.replication)),
        ("rewind", pg.rewind.as_ref()),
    ];
    users.into_iter().filter_map(|(user, credentials)| {
        let file = credentials?.options.get("sslcrl")?;
        let content = Path::new(file).is_file().then(|| std::fs::read_to_string(file));
        let text = content.and_then(Result::ok).unwrap_or_default();
        (!text.contains("-----BEGIN X509 CRL-----")).then(|| {
            format!(
                "postgresql.authentication.{user}.sslcrl: {file} is not a readable revocation list in PEM \
                 format, so revoked certificates are accepted"
            )
        })
    })
}

/// Lists the problems that prevent bootstrapping a cluster with this configuration. `local` is the document as written.
pub(super) fn of_new_cluster(config: &AgentConfig, local: &Map<String, Value>) -> Vec<String> {
    let Some(bootstrap) = &config.bootstrap else {
        return Vec::new();
    };
    let dcs = local
        .get("bootstrap")
        .and_then(|section| section.get("dcs"));
    let dcs = dcs.and_then(Value::as_object).cloned().unwrap_or_default();
    let unreadable = rules::unreadable(&dcs).into_iter();
    let mut problems: Vec<String> = unreadable
        .map(|problem| format!("bootstrap.dcs.{problem}"))
        .collect();
    let unread = config.unread_rules.iter();
    let unread = unread.filter(|key| key.starts_with("postgresql."));
    problems.extend(unread.map(|key| format!("{key}: expected {EXPECTED_RULES}")));
    let pg = &config.postgresql;
    if pg.pg_hba.is_none() && pg.pg_hba_by_role.is_empty() && bootstrap.pg_hba.is_empty() {
        // A misplaced `pg_hba` is ignored, so the cluster would run with initdb's rules, which admit no other host.
        for (section, map) in [("", local), ("bootstrap.dcs.", &dcs)] {
            if map.get("pg_hba").is_some_and(truthy) {
                problems.push(format!(
                    "{section}pg_hba has no effect in this place: move it to {section}postgresql.pg_hba"
                ));
            }
        }
    }
    problems.extend(small_wal_sizes(bootstrap, pg));
    // A standby cluster creates no roles: it must use the passwords of its source.
    if !dcs.get("standby_cluster").is_some_and(truthy) {
        problems.extend(crate::placeholders::refusal(config));
    }
    problems
}

/// PostgreSQL does not start if `min_wal_size` or `max_wal_size` is less than two WAL segments.
fn small_wal_sizes(bootstrap: &BootstrapConfig, pg: &PostgresConfig) -> Vec<String> {
    let mut options = bootstrap.initdb.iter().rev();
    let segment = options.find_map(|option| option.strip_prefix("--wal-segsize=")?.parse().ok());
    let Some(segment): Option<i64> = segment.filter(|_| bootstrap.method.is_none()) else {
        return Vec::new();
    };
    let least = segment.saturating_mul(2);
    let too_small = |name: &str| {
        let value = pg.parameters.get(name)?;
        (parse_int(value, Some("MB"))? < least).then(|| {
            format!(
                "postgresql parameter {name}={} must be at least twice wal-segsize of bootstrap.initdb: set it to \
                 {least}MB or more",
                python_text(value)
            )
        })
    };
    let names = ["min_wal_size", "max_wal_size"].into_iter();
    names.filter_map(too_small).collect()
}
