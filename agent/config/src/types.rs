//! The effective configuration as plain data: parsed, validated, and with defaults filled in.

use crate::secret::Secret;
use proto::config::{GardenConfig, Tags};
use serde_json::{Map, Value};
use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Duration;

/// The effective configuration of this member. Local settings take precedence over dynamic settings.
#[derive(Clone, Debug)]
pub struct AgentConfig {
    /// Member name.
    pub name: String,
    /// Cluster name.
    pub scope: String,
    /// DCS prefix, `service` by default.
    pub namespace: String,
    /// The member's location, such as a data centre.
    pub site: Option<String>,
    /// Logging.
    pub log: LogConfig,
    /// REST server.
    pub restapi: RestApiConfig,
    /// REST client, for peers and for gardenctl.
    pub ctl: CtlConfig,
    /// etcd.
    pub etcd: EtcdConfig,
    /// Tags.
    pub tags: Tags,
    /// Watchdog.
    pub watchdog: WatchdogConfig,
    /// Settings that Patroni does not have.
    pub garden: GardenConfig,
    /// `garden.pooler_authentication`: the login to the consoles of the poolers. It is never read from etcd.
    pub pooler_authentication: Credentials,
    /// The commands for upgrades and restores. They are never read from etcd.
    pub commands: Commands,
    /// `garden.notify`. It is never read from etcd.
    pub notify: crate::notify::Notify,
    /// `garden.proxies`, each as host and port.
    pub proxies: Vec<String>,
    /// `garden.backup`.
    pub backup: crate::Backup,
    /// The bootstrap settings. With `None`, this member never initializes a cluster.
    pub bootstrap: Option<BootstrapConfig>,
    /// PostgreSQL.
    pub postgresql: PostgresConfig,
    /// The dynamic settings that this member's local file overrides.
    pub overrides: Overrides,
    /// The warnings about values that are replaced or ignored, apart from those in `bootstrap`.
    pub unused_values: Vec<String>,
    /// The dotted keys of access rules (`pg_hba`, `pg_ident`, `allowlist`) that are not in force because they are
    /// invalid.
    pub unread_rules: Vec<String>,
    /// The warnings about this member's configuration, as they are logged.
    pub warnings: Vec<String>,
}

/// The part of the configuration that gardenctl needs. Settings that only a member has are optional.
#[derive(Clone, Debug)]
pub struct ControlConfig {
    /// Cluster name.
    pub scope: Option<String>,
    /// DCS prefix, `service` by default.
    pub namespace: String,
    /// etcd.
    pub etcd: EtcdConfig,
    /// REST client.
    pub ctl: CtlConfig,
    /// The superuser credentials, for `gardenctl query` and `dsn`.
    pub superuser: Credentials,
    /// `postgresql.database`.
    pub database: Option<String>,
}

/// `log`.
#[derive(Clone, Debug, PartialEq)]
pub struct LogConfig {
    /// JSON lines instead of plain ones.
    pub json: bool,
    /// `DEBUG`, `INFO`, …
    pub level: String,
    /// The log format: a string with `%(name)s` placeholders, or a list of fields for JSON logs.
    pub format: Value,
    /// The `strftime` format of timestamps.
    pub dateformat: Option<String>,
    /// Added to each JSON line.
    pub static_fields: Map<String, Value>,
    /// The maximum number of log records queued for the writer.
    pub max_queue_size: usize,
    /// Directory of `patroni.log`.
    pub dir: Option<PathBuf>,
    /// Mode of log files.
    pub mode: Option<u32>,
    /// Bytes before rotation; zero: never.
    pub file_size: u64,
    /// Rotated files to keep.
    pub file_num: usize,
    /// Level per module.
    pub loggers: BTreeMap<String, String>,
    /// Omit repetitions of the periodic status line from the log.
    pub deduplicate_heartbeat_logs: bool,
}

/// `restapi`.
#[derive(Clone, Debug, PartialEq)]
pub struct RestApiConfig {
    /// Host to bind; empty or `*` means all addresses.
    pub listen_host: String,
    /// Port to bind.
    pub listen_port: u16,
    /// The `host:port` at which other members and clients reach this API.
    pub connect_address: String,
    /// Basic authentication for unsafe requests.
    pub authentication: Option<(String, Secret)>,
    /// TLS, when a certificate is configured.
    pub tls: Option<ServerTls>,
    /// Hosts, addresses and networks that may send unsafe requests.
    pub allowlist: Vec<String>,
    /// Also allow unsafe requests from the cluster's members.
    pub allowlist_include_members: bool,
    /// Headers added to every response.
    pub http_extra_headers: BTreeMap<String, String>,
    /// Further headers added to every HTTPS response.
    pub https_extra_headers: BTreeMap<String, String>,
    /// Listen backlog.
    pub request_queue_size: u32,
    /// `original`, `minimal` or `productonly`.
    pub server_tokens: String,
}

/// TLS of a server.
#[derive(Clone, Debug, PartialEq)]
pub struct ServerTls {
    /// Certificate chain, may contain the key.
    pub certfile: PathBuf,
    /// The private key file.
    pub keyfile: Option<PathBuf>,
    /// The password of the private key.
    pub keyfile_password: Option<Secret>,
    /// CA for client certificates.
    pub cafile: Option<PathBuf>,
    /// OpenSSL cipher list.
    pub ciphers: Option<String>,
    /// Whether clients must present a certificate.
    pub verify_client: VerifyClient,
}

/// `restapi.verify_client`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum VerifyClient {
    /// No client certificate is requested.
    #[default]
    None,
    /// A client certificate is required only for unsafe requests.
    Optional,
    /// A client certificate is required in the TLS handshake.
    Required,
}

/// `ctl`, with its fallbacks to `restapi` resolved.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct CtlConfig {
    /// Basic authentication sent to members.
    pub authentication: Option<(String, Secret)>,
    /// Do not verify server certificates.
    pub insecure: bool,
    /// CA file or directory.
    pub cacert: Option<PathBuf>,
    /// Client certificate.
    pub certfile: Option<PathBuf>,
    /// Client key.
    pub keyfile: Option<PathBuf>,
    /// The password of the private key.
    pub keyfile_password: Option<Secret>,
}

/// `etcd3`, or `etcd`.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct EtcdConfig {
    /// The section that names the endpoints.
    pub section: EtcdSection,
    /// `scheme://host:port`, in the order of the configuration.
    pub endpoints: Vec<String>,
    /// DNS domain for SRV discovery, tried before `endpoints`.
    pub srv: Option<String>,
    /// The suffix of the service names in SRV discovery.
    pub srv_suffix: Option<String>,
    /// Never ask etcd for its member list.
    pub use_proxies: bool,
    /// The user name for etcd.
    pub username: Option<String>,
    /// The password for etcd.
    pub password: Option<Secret>,
    /// The CA file for verifying etcd's certificate.
    pub cacert: Option<PathBuf>,
    /// Client certificate.
    pub cert: Option<PathBuf>,
    /// Client key.
    pub key: Option<PathBuf>,
    /// How etcd's certificate is checked.
    pub check: CertificateCheck,
    /// Compact etcd's history if nothing else compacts it (`garden.compact_etcd`). Always false for gardenctl.
    pub compact: bool,
}

/// How etcd's certificate is checked: `verify`, `verify_hostname` and `hostname_checks_common_name`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum CertificateCheck {
    /// Any certificate is accepted.
    Nothing,
    /// The chain, but not the host.
    Chain,
    /// The chain, and the host in the alternative names or else in the common name.
    #[default]
    AnyName,
    /// The chain, and the host in the alternative names.
    AlternativeName,
}

/// Which section names the endpoints of etcd. They are always used through the v3 API.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum EtcdSection {
    /// `etcd3`.
    #[default]
    V3,
    /// `etcd`. With this section Patroni stores the cluster through the v2 API, whose keys are invisible to the v3 API.
    V2,
}

/// `watchdog`.
#[derive(Clone, Debug, PartialEq)]
pub struct WatchdogConfig {
    /// Whether the watchdog is used or required.
    pub mode: WatchdogMode,
    /// The watchdog device, or a FIFO with the `testing` driver.
    pub device: PathBuf,
    /// `default` or `testing`.
    pub driver: String,
    /// `watchdog.safety_margin` in seconds; -1 means half the `ttl`.
    pub safety_margin: i64,
}

/// `watchdog.mode`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WatchdogMode {
    /// The watchdog is not used.
    Off,
    /// The watchdog is used if it is available.
    Automatic,
    /// The member does not become the leader without a working watchdog.
    Required,
}

/// `bootstrap`.
#[derive(Clone, Debug, Default)]
pub struct BootstrapConfig {
    /// The initial dynamic configuration, with its timeouts adjusted to Patroni's limits.
    pub dcs: Map<String, Value>,
    /// The custom bootstrap method; `None` means `initdb`.
    pub method: Option<CustomMethod>,
    /// Options of `initdb`, ready for its command line.
    pub initdb: Vec<String>,
    /// Lines for the fresh `pg_hba.conf`.
    pub pg_hba: Vec<String>,
    /// The command that runs after the bootstrap has created the superuser, split into words.
    pub post_bootstrap: Option<Vec<String>>,
    /// Errors in this section. They make a bootstrap fail, but do not affect a member of an existing cluster.
    pub problems: Vec<String>,
}

/// A custom bootstrap or replica method.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct CustomMethod {
    /// The name of the method.
    pub name: String,
    /// The command, split into words.
    pub command: Vec<String>,
    /// This is the built-in bootstrap method `backup`, and `command` has only the options of `garden-agent recover`.
    pub recovers: bool,
    /// Pass none of the standard parameters.
    pub no_params: bool,
    /// The method works without a running member to clone from.
    pub no_leader: bool,
    /// Do not wipe the data directory.
    pub keep_data: bool,
    /// Keep the recovery settings that the command wrote.
    pub keep_existing_recovery_conf: bool,
    /// Recovery settings to write (bootstrap only).
    pub recovery_conf: Option<Map<String, Value>>,
    /// The method's other settings, which the command gets as `--key=value` in the order of the file.
    pub extra: Vec<(String, String)>,
}

/// One way to create a replica.
#[derive(Clone, Debug, PartialEq)]
pub enum ReplicaMethod {
    /// `pg_basebackup`.
    Basebackup,
    /// A command.
    Custom(CustomMethod),
}

/// The user, password and libpq options of a connection.
#[derive(Clone, Default, PartialEq)]
pub struct Credentials {
    /// `None`: the operating system user.
    pub username: Option<String>,
    /// Password.
    pub password: Option<Secret>,
    /// `sslmode`, `sslcert`, `sslkey`, `sslpassword`, `sslrootcert`, `sslcrl`, `sslcrldir`,
    /// `gssencmode`, `channel_binding`, `sslnegotiation`, as far as they are set.
    pub options: BTreeMap<String, String>,
}

/// libpq's `sslmode`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TlsMode {
    /// No TLS.
    Disable,
    /// TLS only if the server demands it.
    Allow,
    /// TLS if the server offers it.
    Prefer,
    /// TLS, or no connection.
    Require,
    /// TLS with a trusted certificate.
    VerifyCa,
    /// TLS with a trusted certificate that names the host.
    VerifyFull,
}

impl TlsMode {
    const WORDS: [&'static str; 6] = [
        "disable",
        "allow",
        "prefer",
        "require",
        "verify-ca",
        "verify-full",
    ];

    /// `None` for a word that libpq would refuse.
    pub fn parse(word: &str) -> Option<Self> {
        let modes = [
            Self::Disable,
            Self::Allow,
            Self::Prefer,
            Self::Require,
            Self::VerifyCa,
            Self::VerifyFull,
        ];
        let mut named = Self::WORDS.into_iter().zip(modes);
        named.find_map(|(name, mode)| (name == word).then_some(mode))
    }
}

/// The options of libpq that take one of a few words. A mistyped one must not mean the weaker default.
const CHOICES: [(&str, &[&str]); 4] = [
    ("sslmode", &TlsMode::WORDS),
    ("channel_binding", &["disable", "prefer", "require"]),
    ("gssencmode", &["disable", "prefer", "require"]),
    ("sslnegotiation", &["postgres", "direct"]),
];

impl Credentials {
    /// A message for an option whose value libpq would refuse.
    pub fn mistake(&self) -> Option<String> {
        CHOICES.iter().find_map(|(key, words)| {
            let value = self
                .options
                .get(*key)
                .filter(|it| !it.is_empty() && !words.contains(&it.as_str()))?;
            Some(format!(
                "{key}: {value:?} is not one of {}",
                words.join(", ")
            ))
        })
    }

    /// `sslmode`, or the [`Self::mistake`]. The default is `prefer`, as in libpq.
    pub fn tls_mode(&self) -> Result<TlsMode, String> {
        if let Some(mistake) = self.mistake() {
            return Err(mistake);
        }
        let word = self.options.get("sslmode").map(String::as_str);
        Ok(word.and_then(TlsMode::parse).unwrap_or(TlsMode::Prefer))
    }

    /// These credentials without mistyped options, for the member's own server. An agent that cannot log in there would
    /// take a running member down.
    pub fn for_own_server(&self) -> Self {
        let mut own = self.clone();
        for (key, words) in CHOICES {
            own.options
                .retain(|name, value| name != key || words.contains(&value.as_str()));
        }
        own
    }
}

impl PostgresConfig {
    /// A message for each account with a [`Credentials::mistake`].
    pub fn mistaken_logins(&self) -> Vec<String> {
        let accounts = [
            ("superuser", Some(&self.superuser)),
            ("replication", Some(&self.replication)),
            ("rewind", self.rewind.as_ref()),
        ];
        let described = |(role, account): (&str, Option<&Credentials>)| {
            Some(format!(
                "postgresql.authentication.{role}.{}",
                account?.mistake()?
            ))
        };
        accounts.into_iter().filter_map(described).collect()
    }
}

/// Prints only the names of the options, because `sslpassword` is a secret.
impl std::fmt::Debug for Credentials {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Credentials")
            .field("username", &self.username)
            .field("password", &self.password)
            .field("options", &self.options.keys())
            .finish()
    }
}

/// The roles that can have their own PostgreSQL configuration, in keys such as `parameters_primary`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum ConfRole {
    /// Keys that end in `_primary`.
    Primary,
    /// Keys that end in `_replica`.
    Replica,
    /// Keys that end in `_standby_leader`.
    StandbyLeader,
}

/// The `postgresql` section, merged from the local and the dynamic configuration.
#[derive(Clone, Debug)]
pub struct PostgresConfig {
    /// Hosts of `listen`.
    pub listen_hosts: Vec<String>,
    /// Port of `listen`.
    pub port: u16,
    /// `host:port` for `conn_url`.
    pub connect_address: String,
    /// `host:port` for `proxy_url`.
    pub proxy_address: Option<String>,
    /// PGDATA.
    pub data_dir: PathBuf,
    /// Where the configuration files live.
    pub config_dir: PathBuf,
    /// Where the programs live; `None`: in `PATH`.
    pub bin_dir: Option<PathBuf>,
    /// Replacement names of programs.
    pub bin_name: BTreeMap<String, String>,
    /// Password file that the agent writes.
    pub pgpass: PathBuf,
    /// Superuser.
    pub superuser: Credentials,
    /// Replication user.
    pub replication: Credentials,
    /// Rewind user; `None`: the superuser.
    pub rewind: Option<Credentials>,
    /// Database of the agent's own connections.
    pub database: String,
    /// Base name of the main configuration file, `postgresql`.
    pub config_base_name: String,
    /// The effective parameters by lower-case name, including the validated cluster-wide ones such as
    /// `max_connections`.
    pub parameters: BTreeMap<String, Value>,
    /// Merged over `parameters` for a role.
    pub parameters_by_role: BTreeMap<ConfRole, BTreeMap<String, Value>>,
    /// Lines of `pg_hba.conf`; `None`: the file is not managed.
    pub pg_hba: Option<Vec<String>>,
    /// Replaces `pg_hba` for a role.
    pub pg_hba_by_role: BTreeMap<ConfRole, Vec<String>>,
    /// Lines of `pg_ident.conf`.
    pub pg_ident: Option<Vec<String>>,
    /// Replaces `pg_ident` for a role.
    pub pg_ident_by_role: BTreeMap<ConfRole, Vec<String>>,
    /// Lines of `pg_hosts.conf`.
    pub pg_hosts: Option<Vec<String>>,
    /// Replaces `pg_hosts` for a role.
    pub pg_hosts_by_role: BTreeMap<ConfRole, Vec<String>>,
    /// `standby_cluster.application_name`: the name under which a standby leader connects to its source.
    pub name_at_source: Option<String>,
    /// Extra recovery settings of standbys.
    pub recovery_conf: Map<String, Value>,
    /// Included instead of `postgresql.base.conf`.
    pub custom_conf: Option<PathBuf>,
    /// `use_pg_rewind`.
    pub use_pg_rewind: bool,
    /// The settings above that the defaults of commits and rewinds must respect.
    pub choices: proto::config::OwnChoices,
    /// Extra options of `pg_rewind`, checked.
    pub rewind_options: Vec<String>,
    /// `remove_data_directory_on_rewind_failure`.
    pub wipe_on_rewind_failure: bool,
    /// `remove_data_directory_on_diverged_timelines`.
    pub wipe_on_divergence: bool,
    /// The replica creation methods, in the order in which they are tried.
    pub create_replica_methods: Vec<ReplicaMethod>,
    /// All replica methods that have a section, by name, so that `standby_cluster` can refer to them.
    pub methods: BTreeMap<String, CustomMethod>,
    /// Extra options of `pg_basebackup`, checked.
    pub basebackup_options: Vec<String>,
    /// The callback commands by event name, not yet split into words.
    pub callbacks: BTreeMap<String, String>,
    /// Command before promotion.
    pub pre_promote: Option<String>,
    /// Command before each stop.
    pub before_stop: Option<String>,
    /// The timeout for starting or stopping PostgreSQL.
    pub pg_ctl_timeout: Duration,
    /// Whether local superuser connections use a Unix socket.
    pub use_unix_socket: bool,
    /// Kerberos service name.
    pub krbsrvname: Option<String>,
}

/// The dynamic settings that a member's file overrides, as dotted keys like those of `gardenctl edit-config --set`.
/// Parameter names are in lower case.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Overrides {
    /// The keys that the member's file sets. Changing them in the dynamic configuration has no effect on this member.
    pub local: Vec<String>,
    /// The keys in `local` that have a different value in the dynamic configuration.
    pub differing: Vec<String>,
}

/// The shell commands in the local `garden` section. They may contain passwords.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Commands {
    /// `garden.restore_method`.
    pub restore_method: Option<Secret>,
    /// `garden.new_archive`.
    pub new_archive: Option<Secret>,
}
