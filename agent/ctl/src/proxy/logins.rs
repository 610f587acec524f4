//! Keeps PgBouncer's own logins current. It looks up the passwords of clients as the superuser, so with a password that
//! PostgreSQL refuses, no client can log in.
//!
//! A role has only one password. While `gardenctl rotate` changes that of the superuser, PgBouncer uses a second role,
//! the deputy.

use super::follow::write_like;
use super::pgbouncer::pgbouncer_users;
use super::processes;
use crate::args::FollowMembers;
use crate::error::chain;
use crate::say;
use garden_client::postgres::Address;
use garden_client::postgres::session::{Session, SessionKind, connect};
use garden_config::{Credentials, Loader};
use std::path::Path;
use std::{fs, io};

/// The file beside `pgbouncer.ini` that has the deputy's name and password, in two lines, while there is one.
pub const DEPUTY_FILE: &str = "pgbouncer.deputy";

/// How the name of a deputy begins.
pub const DEPUTY_PREFIX: &str = "garden_rotation_";

/// Where the installed PgBouncer connects to.
const USUAL_SERVER: (&str, u16) = ("127.0.0.1", 5000);

/// What the follower remembers.
#[derive(Debug, Default)]
pub(super) struct Logins {
    /// PgBouncer was told to read the present files. An earlier follower may have been stopped before that.
    is_loaded: bool,
}

impl Logins {
    /// Copies the logins of `patroni.yml` and the deputy to PgBouncer.
    pub async fn follow(&mut self, args: &FollowMembers) -> Result<(), String> {
        let beside = |name: &str| args.file.with_file_name(name);
        let (users, ini) = (beside("pgbouncer.users"), beside("pgbouncer.ini"));
        if !users.exists() {
            return Ok(());
        }
        let failed = |why: String| format!("{} is left alone: {why}", users.display());
        let read = |path: &Path| fs::read_to_string(path).map_err(|err| failed(err.to_string()));
        let (found, settings) = (read(&users)?, read(&ini)?);
        let (superuser, console, database) = configured(&beside("patroni.yml")).map_err(failed)?;
        let Some((own, console)) = pair(&superuser).zip(pair(&console)) else {
            let why =
                "patroni.yml lacks the login of the superuser or garden.pooler_authentication";
            return Err(failed(why.into()));
        };
        if !found.contains(&pgbouncer_users(&[own]).map_err(failed)?) {
            let accepted = try_login(&settings, &superuser, &database).await;
            accepted.map_err(|why| {
                failed(format!(
                    "PostgreSQL has not accepted the superuser's password in patroni.yml: {why}"
                ))
            })?;
        }
        let deputy = match fs::read_to_string(beside(DEPUTY_FILE)) {
            Err(err) if err.kind() == io::ErrorKind::NotFound => String::new(),
            text => text.map_err(|err| failed(err.to_string()))?,
        };
        let deputy = deputy.trim_end().split_once('\n');
        let logins: Vec<_> = [own, console].into_iter().chain(deputy).collect();
        let text = pgbouncer_users(&logins).map_err(failed)?;
        let looking_up = with_lookup_user(&settings, own.0, deputy.map_or(own.0, |it| it.0));
        // At no moment does `pgbouncer.ini` name a role that the other file lacks.
        let mut changes = [(&users, found, text), (&ini, settings, looking_up)];
        if deputy.is_none() {
            changes.reverse();
        }
        for (file, _, text) in changes.iter().filter(|(_, old, new)| old != new) {
            self.is_loaded = false;
            // A link stays a link.
            let written = fs::canonicalize(file).and_then(|place| write_like(&place, &place, text));
            written.map_err(|err| failed(err.to_string()))?;
            say!("{} has the present logins", file.display());
        }
        if !self.is_loaded {
            processes::reload_pgbouncer(&args.run_dir)?;
            self.is_loaded = true;
        }
        Ok(())
    }
}

/// The logins of the superuser and of the console, and the agent's database.
fn configured(file: &Path) -> Result<(Credentials, Credentials, String), String> {
    let read = || {
        let local = Loader::new(Some(file), Default::default())?.load_any()?;
        let (config, _) = local.control()?;
        let database = config.database.unwrap_or_else(|| "postgres".into());
        Ok((config.superuser, local.pooler_authentication()?, database))
    };
    read().map_err(|err: garden_config::ConfigError| chain(&err))
}

fn pair(login: &Credentials) -> Option<(&str, &str)> {
    Some((
        login.username.as_deref()?,
        login.password.as_ref()?.reveal(),
    ))
}

/// A setting of the first database in `pgbouncer.ini` that has an `auth_user`.
fn setting<'i>(ini: &'i str, key: &str) -> Option<&'i str> {
    let line = ini.lines().find(|line| is_database(line))?;
    let mut words = line.split_whitespace();
    words.find_map(|word| word.strip_prefix(key)?.strip_prefix('='))
}

fn is_database(line: &str) -> bool {
    !line.trim_start().starts_with([';', '#']) && line.contains(" auth_user=")
}

/// The role as which this `pgbouncer.ini` looks up passwords.
pub fn lookup_user(ini: &str) -> Option<&str> {
    setting(ini, "auth_user")
}

/// Logs in on PgBouncer's own way.
async fn try_login(ini: &str, login: &Credentials, database: &str) -> Result<(), String> {
    let (host, port) = USUAL_SERVER;
    let named = setting(ini, "port").and_then(|port| port.parse().ok());
    let address = Address::Tcp(
        setting(ini, "host").unwrap_or(host).to_owned(),
        named.unwrap_or(port),
    );
    let session = Session {
        database,
        application_name: "garden-follow",
        credentials: login,
        kind: SessionKind::Proxied,
        kept_password: None,
    };
    let client = connect(&address, &session).await;
    client.map(drop).map_err(|err| err.to_string())
}

/// Makes the databases that look up passwords as the superuser or as a deputy use this role.
fn with_lookup_user(ini: &str, superuser: &str, wanted: &str) -> String {
    let word = |word: &str| match word.trim_end().strip_prefix("auth_user=") {
        Some(user) if user == superuser || user.starts_with(DEPUTY_PREFIX) => {
            word.replacen(&format!("={user}"), &format!("={wanted}"), 1)
        }
        _ => word.to_owned(),
    };
    let line = |line: &str| match is_database(line) {
        true => line.split_inclusive(' ').map(word).collect(),
        false if line.starts_with(DEPUTY_PREFIX) => String::new(),
        // A deputy is a superuser, too, and must not use up PostgreSQL's reserved connections.
        false if line == "[users]\n" && wanted != superuser => {
            format!("{line}{wanted} = max_user_connections=2\n")
        }
        false => line.to_owned(),
    };
    ini.split_inclusive('\n').map(line).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_superuser_is_exchanged_for_the_deputy_and_back() {
        let own = "; a = auth_user=postgres\r\nb = host=b auth_user=postgres2\r\n";
        let ini = crate::proxy::pgbouncer_ini(None) + own;
        let during = with_lookup_user(&ini, "postgres", "garden_rotation_1");
        assert_eq!(lookup_user(&during), Some("garden_rotation_1"));
        assert!(during.ends_with(own) && during.contains("\ngarden_rotation_1 = max_user_"));
        assert_eq!(
            with_lookup_user(&during, "postgres", "garden_rotation_1"),
            during
        );
        assert_eq!(with_lookup_user(&during, "postgres", "postgres"), ini);
    }
}
