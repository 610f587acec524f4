//! The connection parameters of `query`. User, database, password and TLS have the defaults of libpq.

use crate::args::Query;
use crate::error::chain;
use garden_client::postgres::pgpass;
use garden_client::tls::{ClientTls, Trust, client_config};
use garden_config::TlsMode;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;
use tokio_postgres::{Client, Config};
use tokio_postgres_rustls::MakeRustlsConnect;

/// How long connecting may take.
const CONNECT_LIMIT: Duration = Duration::from_secs(5);

/// The name under which PostgreSQL lists the session, as with `patronictl`.
const APPLICATION_NAME: &str = "Patroni ctl";

/// The date and interval styles that gardenctl can parse. The configured order of day and month is kept.
const FORMS: [(&str, &str); 2] = [("DateStyle", "ISO"), ("IntervalStyle", "postgres")];

/// The server's error message if there is one, otherwise the connection error.
pub fn problem(err: &tokio_postgres::Error) -> String {
    match err.as_db_error() {
        Some(db) => format!("{}:  {}", db.severity(), db.message()),
        None => chain(err),
    }
}

/// The parameters of a connection to PostgreSQL.
pub struct Target {
    config: Config,
    mode: String,
}

impl Target {
    pub fn new(host: &str, port: u16, args: &Query, password: Option<&str>) -> Self {
        let variable = |name: &str| std::env::var(name).ok().filter(|text| !text.is_empty());
        let system = || {
            nix::unistd::User::from_uid(nix::unistd::Uid::effective())
                .ok()
                .flatten()
        };
        let user = args.username.clone().or_else(|| variable("PGUSER"));
        let user = user
            .or_else(|| system().map(|user| user.name))
            .unwrap_or_default();
        let database = args.dbname.clone().or_else(|| variable("PGDATABASE"));
        let database = database.unwrap_or_else(|| user.clone());
        let password = password
            .map(str::to_owned)
            .or_else(|| variable("PGPASSWORD"));
        let wanted = [host, &port.to_string(), &database, &user].map(str::to_owned);
        let password = password.or_else(|| pgpass::find(&wanted));
        let mut config = Config::new();
        config
            .host(host)
            .port(port)
            .user(user)
            .dbname(database)
            .application_name(
                variable("PGAPPNAME").unwrap_or_else(|| String::from(APPLICATION_NAME)),
            )
            .connect_timeout(CONNECT_LIMIT);
        if let Some(password) = password {
            config.password(password);
        }
        let mode = variable("PGSSLMODE").unwrap_or_else(|| String::from("prefer"));
        Self { config, mode }
    }

    /// Connects, and sets the date and interval styles that gardenctl can parse.
    pub async fn connect(&self) -> Result<Client, String> {
        use tokio_postgres::config::SslMode;
        let mut config = self.config.clone();
        let mode = TlsMode::parse(&self.mode)
            .ok_or_else(|| format!("invalid sslmode value: {:?}", self.mode))?;
        config.ssl_mode(match mode {
            TlsMode::Disable => SslMode::Disable,
            TlsMode::Allow | TlsMode::Prefer => SslMode::Prefer,
            TlsMode::Require | TlsMode::VerifyCa | TlsMode::VerifyFull => SslMode::Require,
        });
        let file = |name: &str| std::env::var_os(name).map(PathBuf::from);
        let tls = client_config(&tls(mode, file)).map_err(|err| chain(&err))?;
        let tls = MakeRustlsConnect::new(Arc::unwrap_or_clone(tls));
        let connected = tokio::time::timeout(CONNECT_LIMIT, config.connect(tls)).await;
        let (client, connection) = connected
            .map_err(|_| String::from("connecting took too long"))?
            .map_err(|err| problem(&err))?;
        let forms = FORMS.map(|(name, form)| {
            let set = connection.parameter(name)?.split(',').next()?;
            (!set.eq_ignore_ascii_case(form)).then(|| format!("SET {name} TO '{form}';"))
        });
        tokio::spawn(async move {
            if let Err(err) = connection.await {
                tracing::debug!("connection ended: {err}");
            }
        });
        let forms: String = forms.into_iter().flatten().collect();
        if !forms.is_empty() {
            let set = client.batch_execute(&forms).await;
            set.map_err(|err| problem(&err))?;
        }
        Ok(client)
    }
}

/// As in libpq, `require` verifies the server if a CA is given. Anybody can get a certificate from the system's CAs, so
/// with those the host name must match, too.
fn tls(mode: TlsMode, file: impl Fn(&str) -> Option<PathBuf>) -> ClientTls {
    let trust = match (mode, file("PGSSLROOTCERT")) {
        (TlsMode::Disable | TlsMode::Allow | TlsMode::Prefer, _) | (TlsMode::Require, None) => {
            Trust::Anybody
        }
        (_, Some(path)) if path.as_os_str() != "system" => Trust::Ca(path),
        _ => Trust::System,
    };
    ClientTls {
        any_host_name: mode != TlsMode::VerifyFull && trust != Trust::System,
        trust,
        certificate: file("PGSSLCERT").map(|cert| (cert, file("PGSSLKEY"))),
        key_password: None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_mode_that_verifies_accepts_a_strangers_certificate() {
        let with = |mode, root: Option<&str>| {
            let chosen = tls(mode, |name| {
                root.filter(|_| name == "PGSSLROOTCERT").map(PathBuf::from)
            });
            (chosen.trust, chosen.any_host_name)
        };
        let own = Trust::Ca("ca.crt".into());
        assert_eq!(with(TlsMode::Require, Some("ca.crt")), (own.clone(), true));
        assert_eq!(with(TlsMode::VerifyFull, Some("ca.crt")), (own, false));
        assert_eq!(with(TlsMode::VerifyCa, None), (Trust::System, false));
        assert_eq!(
            with(TlsMode::VerifyCa, Some("system")),
            (Trust::System, false)
        );
        assert_eq!(with(TlsMode::Require, None), (Trust::Anybody, true));
    }
}
