//! Every configuration key with its type, default, description and environment variable. The warnings about unknown
//! keys, the JSON schema, the reference page and the type checks are derived from this table. The `garden` sections are
//! declared in [`proto::config::garden`].

use super::backup::Syntax;
use super::forms::Form;
use proto::config::garden::{GardenConfig, Kind, NativeConfig, Setting};
use std::sync::LazyLock;

/// The description of one configuration key.
#[derive(Clone, Copy, Debug)]
pub struct Key {
    /// The dotted path of the key.
    pub path: &'static str,
    /// The type of the value.
    pub form: Form,
    /// The default, as the reference page shows it.
    pub default: &'static str,
    /// The description for the reference page and the JSON schema.
    pub meaning: &'static str,
    /// The environment variable that sets the key; see [`Described::variable`].
    variable: Option<&'static str>,
}

impl Key {
    const fn env(mut self, variable: &'static str) -> Self {
        self.variable = Some(variable);
        self
    }
}

pub(crate) const fn key(
    path: &'static str,
    form: Form,
    default: &'static str,
    meaning: &'static str,
) -> Key {
    Key {
        path,
        form,
        default,
        meaning,
        variable: None,
    }
}

use Form::{
    Amount, Flag, FlagOrWord, LogFormat, Mapping, Mappings, Number, Options, Parsed, Section,
    SectionWithMethods, Text, TextOrTexts, Texts, Whole, Word,
};

/// The keys below `postgresql` that are specific to a member, and are therefore ignored in the dynamic configuration.
pub(crate) const LOCAL_ONLY: [&str; 7] = [
    "connect_address",
    "proxy_address",
    "listen",
    "config_dir",
    "data_dir",
    "pgpass",
    "authentication",
];

const ROLES: &[&str] = &["superuser", "replication", "rewind"];

/// The keys with a fixed path, each section before its contents. [`all`] adds credentials, tags and `garden` settings.
#[rustfmt::skip]
pub const KEYS: &[Key] = &[
    key("name", Text, "required", "Name of this member, unique in the cluster.").env("PATRONI_NAME"),
    key("scope", Text, "required", "Name of the cluster.").env("PATRONI_SCOPE"),
    key("namespace", Text, "/service", "Prefix of all keys in etcd.").env("PATRONI_NAMESPACE"),
    key("site", Text, "", "Location of this member, such as a data centre, for synchronous_cross_site. Clones prefer a source in the same site. Among healthy standbys with the same WAL position, one in the leader's site is promoted, whatever its failover_priority.").env("PATRONI_SITE"),
    key("thread_pool_size", Number(5), "5", "Accepted, without effect.").env("PATRONI_THREAD_POOL_SIZE"),
    key("thread_stack_size", Amount, "512kB", "Accepted, without effect.").env("PATRONI_THREAD_STACK_SIZE"),

    key("log", Section, "", "The agent's log."),
    key("log.type", Word(&["plain", "json"]), "plain", "plain: lines of text; json: one JSON object per line.").env("PATRONI_LOG_TYPE"),
    key("log.level", Word(&["DEBUG", "INFO", "WARN", "WARNING", "ERROR", "FATAL", "CRITICAL"]), "INFO", "Lowest level that is logged: DEBUG, INFO, WARNING, ERROR or CRITICAL.").env("PATRONI_LOG_LEVEL"),
    key("log.traceback_level", Text, "ERROR", "Accepted, without effect: an error is always one line.").env("PATRONI_LOG_TRACEBACK_LEVEL"),
    key("log.format", LogFormat, "%(asctime)s %(levelname)s: %(message)s", "Format of a log line: a percent-style string, or for JSON a list of field names.").env("PATRONI_LOG_FORMAT"),
    key("log.dateformat", Text, "", "Format of timestamps, as for strftime.").env("PATRONI_LOG_DATEFORMAT"),
    key("log.static_fields", Mapping, "", "Fields that are added to each line of JSON.").env("PATRONI_LOG_STATIC_FIELDS"),
    key("log.max_queue_size", Number(1), "1000", "Maximum number of lines queued for writing. Further lines are dropped and counted.").env("PATRONI_LOG_MAX_QUEUE_SIZE"),
    key("log.dir", Text, "standard error", "Existing directory in which the agent writes its log, patroni.log.").env("PATRONI_LOG_DIR"),
    key("log.mode", Number(0), "0666 minus the umask", "Permissions of the log files, such as 0640.").env("PATRONI_LOG_MODE"),
    key("log.file_size", Number(0), "25000000", "Size in bytes at which the log is rotated; 0: never.").env("PATRONI_LOG_FILE_SIZE"),
    key("log.file_num", Number(0), "4", "Number of rotated log files to keep; 0: the log is never rotated.").env("PATRONI_LOG_FILE_NUM"),
    key("log.loggers", Mapping, "", "Log levels by logger name, such as garden_agent.etcd: DEBUG. They override log.level.").env("PATRONI_LOG_LOGGERS"),
    key("log.deduplicate_heartbeat_logs", Flag, "false", "Omit a `no action` line that repeats the previous line. Applies only if log.level is INFO.").env("PATRONI_LOG_DEDUPLICATE_HEARTBEAT_LOGS"),

    key("restapi", Section, "", "The REST API of this member."),
    key("restapi.listen", Text, "required", "Address to listen on, host:port.").env("PATRONI_RESTAPI_LISTEN"),
    key("restapi.connect_address", Text, "listen", "Address at which other members and gardenctl reach this REST API, host:port.").env("PATRONI_RESTAPI_CONNECT_ADDRESS"),
    key("restapi.authentication", Section, "", "User name and password required for requests that change something."),
    key("restapi.authentication.username", Text, "", "User name.").env("PATRONI_RESTAPI_USERNAME"),
    key("restapi.authentication.password", Text, "", "Password.").env("PATRONI_RESTAPI_PASSWORD"),
    key("restapi.authentication.password_file", Text, "", "A file that contains the password. It is read again on a reload.").env("PATRONI_RESTAPI_PASSWORD_FILE"),
    key("restapi.auth", Text, "", "Short form of restapi.authentication: user:password."),
    key("restapi.certfile", Text, "", "File with the server's certificate chain. Setting this key switches TLS on. The agent loads a renewed file without a reload.").env("PATRONI_RESTAPI_CERTFILE"),
    key("restapi.keyfile", Text, "in certfile", "File with the private key.").env("PATRONI_RESTAPI_KEYFILE"),
    key("restapi.keyfile_password", Text, "", "Password of the private key.").env("PATRONI_RESTAPI_KEYFILE_PASSWORD"),
    key("restapi.cafile", Text, "", "File with the CAs that sign client certificates, for verify_client.").env("PATRONI_RESTAPI_CAFILE"),
    key("restapi.ciphers", Text, "", "Accepted, without effect: the agent always uses TLS 1.2 or 1.3 with modern cipher suites.").env("PATRONI_RESTAPI_CIPHERS"),
    key("restapi.verify_client", Word(&["none", "optional", "required"]), "none", "Which requests need a client certificate. none: no request; optional: requests that change something; required: all requests. The last two values need certfile and cafile.").env("PATRONI_RESTAPI_VERIFY_CLIENT"),
    key("restapi.allowlist", Texts, "", "Addresses, networks and host names that may send requests that change something. If no allowlist, password or verify_client is set, only loopback addresses and the members' hosts may send such requests.").env("PATRONI_RESTAPI_ALLOWLIST"),
    key("restapi.allowlist_include_members", Flag, "false", "Add the members' hosts to the allowlist. If allowlist is not set, only those hosts may send requests that change something.").env("PATRONI_RESTAPI_ALLOWLIST_INCLUDE_MEMBERS"),
    key("restapi.http_extra_headers", Mapping, "", "Headers that the agent adds to its responses, except to error pages and to responses without a body.").env("PATRONI_RESTAPI_HTTP_EXTRA_HEADERS"),
    key("restapi.https_extra_headers", Mapping, "", "Like http_extra_headers, but only for responses over TLS.").env("PATRONI_RESTAPI_HTTPS_EXTRA_HEADERS"),
    key("restapi.handshake_timeout", Number(0), "", "Ignored. The agent allows 10 s for a TLS handshake."),
    key("restapi.request_timeout", Number(0), "", "Ignored. The agent has its own limits for slow requests."),
    key("restapi.request_queue_size", Number(0), "5", "Listen backlog. The agent uses at least 4096.").env("PATRONI_RESTAPI_REQUEST_QUEUE_SIZE"),
    key("restapi.server_tokens", Text, "original", "Content of the Server header. original: garden-agent and its version; minimal: Patroni and the compatible version of Patroni; productonly: only Patroni.").env("PATRONI_RESTAPI_SERVER_TOKENS"),
    key("restapi.thread_pool_size", Number(5), "5", "Accepted, without effect."),

    key("ctl", Section, "", "How members and gardenctl call the REST API."),
    key("ctl.authentication", Section, "restapi.authentication", "User and password to send."),
    key("ctl.authentication.username", Text, "", "User name.").env("PATRONI_CTL_USERNAME"),
    key("ctl.authentication.password", Text, "", "Password.").env("PATRONI_CTL_PASSWORD"),
    key("ctl.authentication.password_file", Text, "", "A file that contains the password. It is read again on a reload.").env("PATRONI_CTL_PASSWORD_FILE"),
    key("ctl.auth", Text, "", "Short form of ctl.authentication: user:password."),
    key("ctl.insecure", Flag, "false", "Accept any certificate.").env("PATRONI_CTL_INSECURE"),
    key("ctl.cacert", Text, "restapi.cafile", "File with the CAs that sign certificates of members.").env("PATRONI_CTL_CACERT"),
    key("ctl.certfile", Text, "", "File with the client certificate.").env("PATRONI_CTL_CERTFILE"),
    key("ctl.keyfile", Text, "in certfile", "File with the private key of the client certificate.").env("PATRONI_CTL_KEYFILE"),
    key("ctl.keyfile_password", Text, "", "Password of the private key.").env("PATRONI_CTL_KEYFILE_PASSWORD"),

    key("etcd3", Section, "", "How to reach etcd."),
    key("etcd3.host", Text, "", "One endpoint, host:port. Ignored if hosts is set.").env("PATRONI_ETCD3_HOST"),
    key("etcd3.hosts", TextOrTexts, "", "List of endpoints, each host:port. The agent also uses the endpoints that etcd advertises, unless use_proxies is set.").env("PATRONI_ETCD3_HOSTS"),
    key("etcd3.port", Number(1), "2379", "Port of the entries of hosts that have no port. If set, this key also overrides the port in host.").env("PATRONI_ETCD3_PORT"),
    key("etcd3.url", Text, "", "One endpoint as a URL. With this key, host, hosts, username and password are ignored: a login must be part of the URL.").env("PATRONI_ETCD3_URL"),
    key("etcd3.proxy", Text, "", "URL of an etcd proxy. Works like url together with use_proxies, and overrides url and srv.").env("PATRONI_ETCD3_PROXY"),
    key("etcd3.use_proxies", Flag, "false", "Use only the configured endpoints, and not those that etcd advertises.").env("PATRONI_ETCD3_USE_PROXIES"),
    key("etcd3.srv", Text, "", "DNS domain whose SRV records name the endpoints.").env("PATRONI_ETCD3_SRV"),
    key("etcd3.discovery_srv", Text, "", "Another name of srv."),
    key("etcd3.srv_domain", Text, "", "Another name of srv."),
    key("etcd3.srv_suffix", Text, "", "Suffix of the service names in the SRV records, as in `_etcd-client-SUFFIX._tcp`.").env("PATRONI_ETCD3_SRV_SUFFIX"),
    key("etcd3.protocol", Word(&["http", "https"]), "http", "http or https, for the entries of host and hosts that are not URLs.").env("PATRONI_ETCD3_PROTOCOL"),
    key("etcd3.username", Text, "", "User name for etcd.").env("PATRONI_ETCD3_USERNAME"),
    key("etcd3.password", Text, "", "Password for etcd.").env("PATRONI_ETCD3_PASSWORD"),
    key("etcd3.password_file", Text, "", "A file that contains the password. It is read again on a reload.").env("PATRONI_ETCD3_PASSWORD_FILE"),
    key("etcd3.cacert", Text, "", "File with the CAs that sign etcd's certificates. By default, the system's CAs are trusted.").env("PATRONI_ETCD3_CACERT"),
    key("etcd3.cert", Text, "", "File with the client certificate.").env("PATRONI_ETCD3_CERT"),
    key("etcd3.key", Text, "in cert", "File with the private key of the client certificate.").env("PATRONI_ETCD3_KEY"),
    key("etcd3.verify", Flag, "true", "With false, any certificate of etcd is accepted.").env("PATRONI_ETCD3_VERIFY"),
    key("etcd3.verify_hostname", Flag, "true", "With false, etcd's certificate must be signed by a trusted CA, but may name any host.").env("PATRONI_ETCD3_VERIFY_HOSTNAME"),
    key("etcd3.hostname_checks_common_name", Flag, "true", "If etcd's certificate has no subject alternative name, compare the host name with the certificate's common name.").env("PATRONI_ETCD3_HOSTNAME_CHECKS_COMMON_NAME"),

    key("etcd", Mapping, "", "The same keys as etcd3. Patroni uses etcd's v2 API with this section; the agent uses the v3 API at the same endpoints."),

    key("bootstrap", SectionWithMethods, "", "How to create a new cluster. Without this section, the member can only join an existing cluster."),
    key("bootstrap.dcs", Section, "", "The first dynamic configuration, which all members share. Later, change it with gardenctl edit-config."),
    key("bootstrap.dcs.ttl", Whole, "30", "Time to live of the leader lock and the member keys, in seconds; at least 20. It is the leader's lease only with a Patroni member or with garden.record_lease off. Otherwise garden.patience determines the lease."),
    key("bootstrap.dcs.loop_wait", Whole, "10", "Seconds between two checks while nothing happens."),
    key("bootstrap.dcs.retry_timeout", Whole, "10", "Seconds for which failed requests to etcd and PostgreSQL are tried again."),
    key("bootstrap.dcs.maximum_lag_on_failover", Whole, "1048576", "Maximum lag, in bytes, of a standby that may be promoted. In synchronous mode, WAL that the synchronous standbys had not received does not count."),
    key("bootstrap.dcs.maximum_lag_on_syncnode", Whole, "-1", "Bytes that a synchronous standby may lag behind the most advanced standby or, if it is the only one, behind the primary; 0 or -1: no limit."),
    key("bootstrap.dcs.max_timelines_history", Whole, "0", "Entries of the timeline history to keep; 0: all."),
    key("bootstrap.dcs.primary_start_timeout", Amount, "300", "Seconds that a crashed primary has to recover before a failover; with asynchronous commits also after a reboot. While the key is not set, a crashed primary with synchronous commits and two running standbys may hand over at once."),
    key("bootstrap.dcs.primary_stop_timeout", Amount, "0", "Seconds that PostgreSQL has to stop in a switchover, manual failover or agent shutdown, with or without synchronous replication; 0: as long as it makes progress."),
    key("bootstrap.dcs.master_start_timeout", Amount, "", "Old name of primary_start_timeout."),
    key("bootstrap.dcs.master_stop_timeout", Amount, "", "Old name of primary_stop_timeout."),
    key("bootstrap.dcs.primary_race_backoff", Whole, "", "Maximum seconds that a standby waits before it joins the leader race, in case the old primary is still running. A value above 0 disables garden.quorum_failover."),
    key("bootstrap.dcs.synchronous_mode", FlagOrWord(&["quorum"]), "quorum", "Commits wait for a standby, or with quorum for any of several standbys. The leader writes a missing value once every member runs this version, unless you manage commits in another way, or no standby could both confirm commits and take over."),
    key("bootstrap.dcs.synchronous_mode_strict", Flag, "", "With synchronous_mode, commits wait even while there is no standby. If not set, it is on once three members that may be synchronous have joined."),
    key("bootstrap.dcs.synchronous_node_count", Whole, "1", "Number of standbys that commits wait for."),
    key("bootstrap.dcs.synchronous_cross_site", Word(&["any", "prefer_remote", "remote_only", "prefer_local", "local_only", "balanced"]), "any", "In which sites the synchronous standbys are chosen. A new cluster whose first member has a site gets prefer_remote."),
    key("bootstrap.dcs.manage_synchronized_standby_slots", Flag, "false", "Another name of garden.manage_synchronized_standby_slots, which wins if both are set."),
    key("bootstrap.dcs.failsafe_mode", Flag, "", "While etcd is down, a primary that reaches all members keeps running. On by default if all members are garden-agent."),
    key("bootstrap.dcs.check_timeline", Flag, "false", "Only a standby on the newest timeline can take over."),
    key("bootstrap.dcs.pause", Flag, "false", "Maintenance mode: no automatic failover, and PostgreSQL is left alone."),
    key("bootstrap.dcs.member_slots_ttl", Amount, "30min", "How long the replication slot of a lost member is kept."),
    key("bootstrap.dcs.slots", Mapping, "", "Permanent replication slots by name."),
    key("bootstrap.dcs.permanent_slots", Mapping, "", "Old name of slots."),
    key("bootstrap.dcs.permanent_replication_slots", Mapping, "", "Old name of slots."),
    key("bootstrap.dcs.ignore_slots", Mappings, "", "Replication slots that the agent must neither copy nor drop."),
    key("bootstrap.dcs.standby_cluster", Section, "", "Makes this a standby cluster, which replicates another cluster."),
    key("bootstrap.dcs.standby_cluster.host", Text, "", "Host of the other cluster's primary."),
    key("bootstrap.dcs.standby_cluster.port", Form::Ports, "5432", "Port of the other cluster's primary, or one for each host, separated by commas."),
    key("bootstrap.dcs.standby_cluster.application_name", Text, "standby_leader/NAME", "Name under which the standby leader connects to the other cluster."),
    key("bootstrap.dcs.standby_cluster.primary_slot_name", Text, "", "Replication slot to use on the other cluster's primary."),
    key("bootstrap.dcs.standby_cluster.create_replica_methods", Texts, "", "Methods that clone the other cluster, tried in this order."),
    key("bootstrap.dcs.standby_cluster.restore_command", Text, "", "Command that fetches a WAL file from the other cluster's archive."),
    key("bootstrap.dcs.standby_cluster.archive_cleanup_command", Text, "", "Command that removes WAL files that are no longer needed."),
    key("bootstrap.dcs.standby_cluster.recovery_min_apply_delay", Amount, "", "How long to wait before changes are applied."),
    key("bootstrap.dcs.site_switchover", Mapping, "", "The progress of gardenctl switchover-site, which writes and removes this key."),
    key("bootstrap.dcs.postgresql", SectionWithMethods, "", "The postgresql section for all members. A member's own file takes precedence."),
    key("bootstrap.dcs.postgresql.parameters", Mapping, "", "PostgreSQL parameters of all members; the only place for those that must be equal everywhere, such as max_connections."),
    key("bootstrap.dcs.postgresql.use_slots", Flag, "true", "Use replication slots for members."),
    key("bootstrap.dcs.postgresql.use_pg_rewind", Flag, "true", "Use pg_rewind to rejoin a member whose timeline has diverged. The default is written when the cluster is created; later, a missing key means false."),
    key("bootstrap.dcs.postgresql.pg_hba", Form::Rules, "", "All lines of pg_hba.conf."),
    key("bootstrap.dcs.postgresql.pg_ident", Form::Rules, "", "All lines of pg_ident.conf."),
    key("bootstrap.dcs.garden", Section, "", "Lease and failover settings of a cluster in which every member runs garden-agent."),
    key("bootstrap.dcs.garden.poolers", Mappings, "", "PgBouncers that hold clients during a planned change of the primary, each with console, databases and probe."),
    key("bootstrap.dcs.garden.backup", Section, "", "The backup settings of all members, without secrets. A key in a member's own file takes precedence."),
    key("bootstrap.method", Text, "initdb", "backup recovers the cluster from its backups, with the options to, timeline, backup, accept_short, accept_damage, from and stanza in the section backup; garden-agent clone adds staging and after. Any other name is a section here whose command creates the cluster."),
    key("bootstrap.initdb", Options, "", "Options of initdb. By default, local logins use peer or a password, never trust."),
    key("bootstrap.pg_hba", Form::Rules, "", "Lines that are added to the new pg_hba.conf. Ignored if postgresql.pg_hba or the parameter hba_file is set."),
    key("bootstrap.post_bootstrap", Text, "", "Command that runs once the new cluster accepts connections."),
    key("bootstrap.post_init", Text, "", "Old name of post_bootstrap."),
    key("bootstrap.users", Mapping, "", "Not supported, as in Patroni 4: create users in post_bootstrap."),

    key("postgresql", SectionWithMethods, "", "PostgreSQL of this member."),
    key("postgresql.listen", Text, "required", "Addresses to listen on, host,host:port.").env("PATRONI_POSTGRESQL_LISTEN"),
    key("postgresql.connect_address", Text, "listen", "Address that others use, host:port.").env("PATRONI_POSTGRESQL_CONNECT_ADDRESS"),
    key("postgresql.proxy_address", Text, "", "Address of a connection pooler in front of this server, host:port.").env("PATRONI_POSTGRESQL_PROXY_ADDRESS"),
    key("postgresql.data_dir", Text, "required", "Data directory.").env("PATRONI_POSTGRESQL_DATA_DIR"),
    key("postgresql.config_dir", Text, "data_dir", "Directory of PostgreSQL's configuration files.").env("PATRONI_POSTGRESQL_CONFIG_DIR"),
    key("postgresql.bin_dir", Text, "PATH", "Directory of PostgreSQL's programs.").env("PATRONI_POSTGRESQL_BIN_DIR"),
    key("postgresql.bin_name", Section, "", "Other names of the programs."),
    key("postgresql.bin_name.pg_ctl", Text, "pg_ctl", "").env("PATRONI_POSTGRESQL_BIN_PG_CTL"),
    key("postgresql.bin_name.initdb", Text, "initdb", "").env("PATRONI_POSTGRESQL_BIN_INITDB"),
    key("postgresql.bin_name.pg_controldata", Text, "pg_controldata", "").env("PATRONI_POSTGRESQL_BIN_PG_CONTROLDATA"),
    key("postgresql.bin_name.pg_basebackup", Text, "pg_basebackup", "").env("PATRONI_POSTGRESQL_BIN_PG_BASEBACKUP"),
    key("postgresql.bin_name.postgres", Text, "postgres", "").env("PATRONI_POSTGRESQL_BIN_POSTGRES"),
    key("postgresql.bin_name.pg_isready", Text, "pg_isready", "").env("PATRONI_POSTGRESQL_BIN_PG_ISREADY"),
    key("postgresql.bin_name.pg_rewind", Text, "pg_rewind", "").env("PATRONI_POSTGRESQL_BIN_PG_REWIND"),
    key("postgresql.pgpass", Text, "~/pgpass", "Password file that the agent writes for replication.").env("PATRONI_POSTGRESQL_PGPASS"),
    key("postgresql.authentication", Section, "", "Users that the agent connects as."),
    key("postgresql.parameters", Mapping, "", "PostgreSQL parameters of this member."),
    key("postgresql.parameters_primary", Mapping, "", "Overrides parameters on the primary."),
    key("postgresql.parameters_replica", Mapping, "", "Overrides parameters on replicas."),
    key("postgresql.parameters_standby_leader", Mapping, "", "Overrides parameters on the leader of a standby cluster."),
    key("postgresql.pg_hba", Form::Rules, "", "All lines of pg_hba.conf."),
    key("postgresql.pg_hba_primary", Form::Rules, "", "Replaces pg_hba on the primary."),
    key("postgresql.pg_hba_replica", Form::Rules, "", "Replaces pg_hba on replicas."),
    key("postgresql.pg_hba_standby_leader", Form::Rules, "", "Replaces pg_hba on the leader of a standby cluster."),
    key("postgresql.pg_ident", Form::Rules, "", "All lines of pg_ident.conf."),
    key("postgresql.pg_ident_primary", Form::Rules, "", "Replaces pg_ident on the primary."),
    key("postgresql.pg_ident_replica", Form::Rules, "", "Replaces pg_ident on replicas."),
    key("postgresql.pg_ident_standby_leader", Form::Rules, "", "Replaces pg_ident on the leader of a standby cluster."),
    key("postgresql.pg_hosts", Form::Rules, "", "PostgreSQL 19 and later: all lines of pg_hosts.conf."),
    key("postgresql.pg_hosts_primary", Form::Rules, "", "Replaces pg_hosts on the primary."),
    key("postgresql.pg_hosts_replica", Form::Rules, "", "Replaces pg_hosts on replicas."),
    key("postgresql.pg_hosts_standby_leader", Form::Rules, "", "Replaces pg_hosts on the leader of a standby cluster."),
    key("postgresql.recovery_conf", Mapping, "", "Recovery settings of standbys, such as restore_command. Ignored as a whole if parameters has a recovery setting."),
    key("postgresql.custom_conf", Text, "", "Configuration file to include instead of postgresql.base.conf."),
    key("postgresql.use_pg_rewind", Flag, "false", "Use pg_rewind to rejoin this member after its timeline has diverged."),
    key("postgresql.rewind", Options, "", "Options of pg_rewind."),
    key("postgresql.remove_data_directory_on_rewind_failure", Flag, "false", "If `pg_rewind` fails or was interrupted, delete the data directory and reinitialize the member, without the conditions of garden.auto_reinit. Does not apply in pause, or to the leader of a standby cluster."),
    key("postgresql.remove_data_directory_on_diverged_timelines", Flag, "false", "Delete the data directory and reinitialize the member if timelines have diverged and `pg_rewind` cannot be used or has failed. Does not apply in pause, or in a standby cluster."),
    key("postgresql.create_replica_methods", Texts, "basebackup", "Methods that clone a member, tried in this order."),
    key("postgresql.create_replica_method", Texts, "", "Old name of create_replica_methods."),
    key("postgresql.basebackup", Options, "", "Options of pg_basebackup."),
    key("postgresql.callbacks", Section, "", "Commands that run on events."),
    key("postgresql.callbacks.on_start", Text, "", "PostgreSQL has started."),
    key("postgresql.callbacks.on_stop", Text, "", "PostgreSQL has stopped."),
    key("postgresql.callbacks.on_restart", Text, "", "PostgreSQL has restarted in the same role."),
    key("postgresql.callbacks.on_reload", Text, "", "PostgreSQL has reloaded changed settings, including a standby's new upstream server."),
    key("postgresql.callbacks.on_role_change", Text, "", "PostgreSQL was promoted or demoted."),
    key("postgresql.pre_promote", Text, "", "Command that runs before a promotion; if it fails, there is no promotion."),
    key("postgresql.before_stop", Text, "", "Command that runs before PostgreSQL is stopped."),
    key("postgresql.pg_ctl_timeout", Amount, "60", "Seconds without progress after which the agent may make a shutdown an immediate one, and the time limit of before_stop. For the start of a primary, see primary_start_timeout."),
    key("postgresql.use_slots", Flag, "true", "Ignored here: it belongs to the dynamic configuration."),
    key("postgresql.use_unix_socket", Flag, "false", "Connect to the local PostgreSQL by Unix socket."),
    key("postgresql.use_unix_socket_repl", Flag, "false", "Ignored. The agent opens no local replication connection."),
    key("postgresql.database", Text, "postgres", "Database of the agent's own connections.").env("PATRONI_POSTGRESQL_DATABASE"),
    key("postgresql.config_base_name", Text, "postgresql", "Name of postgresql.conf without its extension."),
    key("postgresql.krbsrvname", Text, "", "Kerberos service name."),
    key("postgresql.name", Text, "", "Legacy location of name."),
    key("postgresql.superuser", Mapping, "", "Legacy location of authentication.superuser."),
    key("postgresql.replication", Mapping, "", "Legacy location of authentication.replication."),
    key("postgresql.pg_rewind", Mapping, "", "Legacy location of authentication.rewind."),

    key("watchdog", Section, "", "A device that resets the leader's machine if its agent stops pinging the device."),
    key("watchdog.mode", FlagOrWord(&["off", "automatic", "required"]), "automatic", "off: never use the watchdog; automatic: use the watchdog if it works; required: the agent does not start without write access to the device, and a member whose watchdog fails is not promoted."),
    key("watchdog.device", Text, "/dev/watchdog", "Path of the watchdog device."),
    key("watchdog.driver", Text, "default", "default: a Linux watchdog device; testing: the device is a FIFO, for tests."),
    key("watchdog.safety_margin", Number(-1), "5", "The watchdog's timeout is ttl minus this many seconds; -1: half of ttl. By default, another member takes over before that timeout. To have the machine reset first, set garden.patience to at least the timeout, and garden.quorum_failover to false."),

    key("garden", Section, "", "Settings of garden-agent that Patroni does not have."),
    key("garden.restore_method", Text, "", "For `gardenctl restore`: a shell command that restores a backup from before `$TARGET_TIME` into `$DATA_DIR`.").env("GARDEN_RESTORE_METHOD"),
    key("garden.new_archive", Text, "", "For `gardenctl upgrade`: a shell command that prepares the WAL archive for version `$PG_VERSION` in `$DATA_DIR`.").env("GARDEN_NEW_ARCHIVE"),
    key("garden.pooler_authentication", Section, "", "The login to the admin consoles of garden.poolers."),
    key("garden.proxies", TextOrTexts, "", "Addresses, as host:port, through which a login must reach the primary. The superuser logs in, or garden.pooler_authentication at a console of garden.poolers. The proxies of `gardenctl join` need no entry.").env("GARDEN_PROXIES"),
    key("garden.notify", Section, "", "Who is told of problems. These keys are never read from etcd."),
    key("garden.notify.webhook", Text, "", "URL that gets each message as JSON. Slack, Discord and ntfy show it.").env("GARDEN_NOTIFY_WEBHOOK"),
    key("garden.notify.command", Text, "", "Shell command that gets each message on its standard input, and a title in `$SUBJECT`.").env("GARDEN_NOTIFY_COMMAND"),
    key("garden.notify.heartbeat", Text, "", "URL that is requested once in each doctor_interval while clients are served.").env("GARDEN_NOTIFY_HEARTBEAT"),
    key("garden.notify.check", Flag, "true", "Warn if nobody would be told of a problem.").env("GARDEN_NOTIFY_CHECK"),
    key("garden.backup", Section, "", "Backups, their repository and trial restores."),
];

/// The keys below `garden.backup` that may be in the dynamic configuration and in a member's file.
#[rustfmt::skip]
pub(crate) const BACKUP: &[Key] = &[
    key("repository", Parsed(Syntax::Location), "", "Where backups and WAL are kept: a directory that all members share, or s3://bucket/path. Setting this key switches backups on."),
    key("stanza", Parsed(Syntax::Stanza), "scope", "Name of the cluster in the repository."),
    key("full", Parsed(Syntax::Schedule), "sun 02:00", "When full backups are made, in UTC: such as daily 02:00, mon,thu 02:00, monthly 2 03:30, weekly or off."),
    key("incremental", Parsed(Syntax::Schedule), "daily 02:00", "When incremental backups are made. Each one contains the changes since the last full backup."),
    key("verify", Parsed(Syntax::Schedule), "weekly", "When a member restores a backup as a test (a trial restore). After each trial, the leader verifies checksums of files in the repository."),
    key("keep", Parsed(Syntax::Keep), "14d", "How far back a restore can go, in days or weeks (14d, 4w), or the number of full backups to keep. The repository records the value. If the key is removed later, the recorded value still applies, and at least 14 days are kept."),
    key("wal_limit", Parsed(Syntax::Size), "", "While more WAL than this size waits to be archived, WAL segments are dropped, which leaves a gap in the archive. The minimum is 64MB. By default, no WAL is dropped."),
    key("check", Flag, "true", "With false, gardenctl doctor does not report that backups are missing or overdue, or that no recent trial restore has succeeded."),
    key("same_disk", Flag, "false", "With true, gardenctl doctor does not report that the repository is on the same disk as the data directory."),
    key("s3", Section, "", "How to reach a repository in S3."),
    key("s3.endpoint", Parsed(Syntax::Line), "", "The S3 server, as host or host:port. The server must support HTTPS. The default is Amazon S3."),
    key("s3.region", Parsed(Syntax::Line), "us-east-1", "The region of the bucket."),
    key("s3.uri_style", Word(&["host", "path"]), "", "host: the bucket's name is part of the host name; path: it is part of the URL's path. The default is path if endpoint is set or the bucket's name has a dot, and otherwise host."),
    key("s3.ca_file", Parsed(Syntax::Line), "", "File with the CAs that sign the server's certificate."),
];

/// The keys below `garden.backup` that are refused in the dynamic configuration.
#[rustfmt::skip]
pub(crate) const BACKUP_LOCAL: &[Key] = &[
    key("s3.key", Parsed(Syntax::Line), "", "The access key."),
    key("s3.key_file", Parsed(Syntax::Line), "", "A file that contains the access key."),
    key("s3.secret", Parsed(Syntax::Line), "", "The secret key."),
    key("s3.secret_file", Parsed(Syntax::Line), "", "A file that contains the secret key."),
    key("passphrase", Parsed(Syntax::Line), "", "Passphrase with which a new repository is encrypted. No backup can be restored without the passphrase. A new passphrase needs a new repository."),
    key("passphrase_file", Parsed(Syntax::Line), "", "A file that contains the passphrase."),
    key("options", Mapping, "", "Further options of pgBackRest, such as process-max."),
];

/// Keys of one role of `postgresql.authentication`.
#[rustfmt::skip]
pub(crate) const ACCOUNT: &[Key] = &[
    key("username", Text, "", "User name."),
    key("password", Text, "", "Password."),
    key("password_file", Text, "", "A file that contains the password. It is read again on a reload."),
    key("sslmode", Text, "", "As for libpq. With a mistyped value, a reload is refused and a new member does not start. An existing member starts, but this account then logs in only to its own server."),
    key("sslcert", Text, "", "As for libpq."),
    key("sslkey", Text, "", "As for libpq."),
    key("sslpassword", Text, "", "As for libpq."),
    key("sslrootcert", Text, "", "As for libpq."),
    key("sslcrl", Text, "", "As for libpq."),
    key("sslcrldir", Text, "", "As for libpq."),
    key("gssencmode", Text, "", "As for libpq."),
    key("channel_binding", Text, "", "As for libpq."),
    key("sslnegotiation", Text, "", "As for libpq."),
];

/// Sections with settings that only this agent has.
const OWN: &[(&str, &[Setting])] = &[
    ("garden", GardenConfig::SETTINGS),
    ("bootstrap.dcs.garden", NativeConfig::SETTINGS),
];

impl From<&Setting> for Key {
    fn from(setting: &Setting) -> Self {
        let form = match setting.kind {
            Kind::Flag => Flag,
            Kind::Number => setting.unit().map_or(Number(0), Form::Count),
            Kind::Time => Form::Time(setting.limits()),
        };
        key(setting.name, form, setting.default, setting.meaning)
    }
}

/// The tags that the agent interprets. Operators may add other tags.
#[rustfmt::skip]
const TAGS: &[Key] = &[
    key("nofailover", Flag, "false", "This member never becomes the leader."),
    key("failover_priority", Number(0), "1", "Among equally fit standbys with the same WAL position and site, the standby with the highest number is promoted; 0: never promoted."),
    key("nosync", Flag, "false", "This member is never a synchronous standby."),
    key("sync_priority", Number(0), "1", "The highest number is the first choice as a synchronous standby; 0: never."),
    key("noloadbalance", Flag, "false", "Replica health checks return 503."),
    key("clonefrom", Flag, "false", "New members are cloned from this member rather than from the leader, unless only the leader is in their site."),
    key("replicatefrom", Text, "", "Name of the member to replicate from instead of the leader."),
    key("nostream", Flag, "false", "Read WAL from the archive only, without a connection to the leader."),
];

/// A key with its full path. The same [`Key`] can occur in several sections.
#[derive(Clone, Debug)]
pub struct Described {
    /// The dotted path of the key.
    pub path: String,
    /// The type, default and description.
    pub key: Key,
    /// The environment variable that sets the key.
    pub variable: Option<String>,
}

/// All keys with their full paths, each section before its contents.
pub fn all() -> Vec<Described> {
    let plain = KEYS.iter().map(|key| Described {
        path: key.path.to_owned(),
        key: *key,
        variable: key.variable.map(str::to_owned),
    });
    let mut all: Vec<Described> = plain.collect();
    for (section, settings) in OWN {
        all.extend(below(section, settings.iter().map(Key::from)));
    }
    all.extend(below(
        "garden.pooler_authentication",
        ACCOUNT.iter().copied(),
    ));
    all.extend(below("bootstrap.dcs.garden.backup", BACKUP.iter().copied()));
    let local = BACKUP.iter().chain(BACKUP_LOCAL);
    all.extend(below("garden.backup", local.copied()));
    for role in ROLES {
        let section = format!("postgresql.authentication.{role}");
        all.push(Described {
            path: section.clone(),
            variable: None,
            key: key("", Section, "", "A user, and how to connect."),
        });
        all.extend(below(&section, ACCOUNT.iter().copied()));
    }
    all.push(Described {
        path: String::from("tags"),
        variable: None,
        key: key(
            "",
            Mapping,
            "",
            "What other members and tools should know about this member.",
        ),
    });
    all.extend(below("tags", TAGS.iter().copied()));
    all
}

/// The result of [`all`], computed once.
pub(crate) static ALL: LazyLock<Vec<Described>> = LazyLock::new(all);

/// The key that an environment variable sets.
pub(crate) fn by_variable(name: &str) -> Option<&'static Described> {
    ALL.iter().find(|key| key.variable.as_deref() == Some(name))
}

fn below(section: &str, keys: impl Iterator<Item = Key>) -> impl Iterator<Item = Described> {
    let prefix = match section.strip_prefix("postgresql.authentication.") {
        Some(role) => Some(format!("patroni_{role}")),
        None => section
            .starts_with("garden")
            .then(|| section.replace('.', "_")),
    };
    keys.map(move |key| Described {
        variable: prefix
            .as_ref()
            .filter(|_| key.form != Section)
            .map(|prefix| format!("{prefix}_{}", key.path.replace('.', "_")).to_uppercase()),
        path: format!("{section}.{}", key.path),
        key,
    })
}

/// The names of the keys directly below a section. An empty `section` means the top level.
pub(crate) fn of(section: &str) -> Vec<&'static str> {
    if section.contains("garden.backup") {
        let name = |key: &'static Described| key.path.strip_prefix(section)?.strip_prefix('.');
        let below = ALL.iter().filter_map(name);
        return below.filter(|name| !name.contains('.')).collect();
    }
    let name = |key: &'static Key| match section {
        "" => Some(key.path),
        section => key.path.strip_prefix(section)?.strip_prefix('.'),
    };
    let own = OWN.iter().filter(|(name, _)| *name == section);
    let own = own.flat_map(|(_, settings)| settings.iter().map(|setting| setting.name));
    KEYS.iter()
        .filter_map(name)
        .filter(|name| !name.contains('.'))
        .chain(own)
        .collect()
}

/// The top-level sections that have a key of this name.
pub(crate) fn sections_with(name: &str) -> Vec<String> {
    let section = |described: Described| {
        let (section, key) = described.path.split_once('.')?;
        (key == name).then(|| section.to_owned())
    };
    all().into_iter().filter_map(section).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeSet;

    #[test]
    fn every_key_is_declared_once_and_after_its_section() {
        let mut seen = BTreeSet::new();
        for described in all() {
            if let Some((section, _)) = described.path.rsplit_once('.') {
                assert!(
                    seen.contains(section),
                    "{} has no section before it",
                    described.path
                );
            }
            assert!(
                seen.insert(described.path.clone()),
                "{} is told twice",
                described.path
            );
        }
    }

    #[test]
    fn sections_have_the_keys_right_below_them() {
        assert!(of("").contains(&"postgresql") && !of("").contains(&"postgresql.listen"));
        assert_eq!(
            of("garden"),
            [
                "restore_method",
                "new_archive",
                "pooler_authentication",
                "proxies",
                "notify",
                "backup",
                "compact_etcd",
                "pid_namespace",
                "bootstrap_exit_status",
                "doctor_interval",
                "disk_reserve_mb"
            ]
        );
        assert!(of("restapi").contains(&"authentication"));
    }
}
