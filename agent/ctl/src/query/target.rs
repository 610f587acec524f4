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
            TlsMode::Disable | TlsMode::Allow => SslMode::Disable,
            TlsMode::Prefer => SslMode::Prefer,
            TlsMode::Require | TlsMode::VerifyCa | TlsMode::VerifyFull => SslMode::Require,
        });
        let tls = client_config(&Self::tls(mode)).map_err(|err| chain(&err))?;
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

    /// As in libpq, the server's certificate is verified only with `verify-ca` or `verify-full`.
    fn tls(mode: TlsMode) -> ClientTls {
        let file = |name: &str| std::env::var_os(name).map(PathBuf::from);
        let verified = matches!(mode, TlsMode::VerifyCa | TlsMode::VerifyFull);
        let trust = match file("PGSSLROOTCERT") {
            _ if !verified => Trust::Anybody,
            Some(path) if path.as_os_str() != "system" => Trust::Ca(path),
            Some(_) | None => Trust::System,
        };
        ClientTls {
            trust,
            any_host_name: mode != TlsMode::VerifyFull,
            certificate: file("PGSSLCERT").map(|cert| (cert, file("PGSSLKEY"))),
            key_password: None,
        }
    }
}
