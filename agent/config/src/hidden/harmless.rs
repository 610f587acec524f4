//! Which values of a configuration may be shown. Whatever is not recognized here is hidden, so a new key is safe
//! until somebody lists it.

use serde_json::Value;

/// Keys whose text is a name, a path, an address or one of a few words. `*` stands for any one key, and an entry also
/// covers what is below it. Dynamic keys are written without `bootstrap.dcs`.
#[rustfmt::skip]
const KEYS: &[&str] = &[
    "name", "scope", "namespace", "site", "tags", "watchdog",
    "log.type", "log.level", "log.traceback_level", "log.format", "log.dateformat", "log.dir", "log.loggers",
    "*.listen", "*.connect_address", "*.proxy_address", "*.host", "*.hosts", "*.protocol",
    "etcd.url", "etcd.proxy", "etcd3.url", "etcd3.proxy", "*.srv", "*.discovery_srv", "*.srv_domain", "*.srv_suffix",
    "*.cacert", "*.cafile", "*.cert", "*.certfile", "*.keyfile", "*.username", "*.password_file",
    "restapi.verify_client", "restapi.allowlist", "restapi.server_tokens", "restapi.ciphers",
    "bootstrap.method", "bootstrap.initdb",
    "postgresql.data_dir", "postgresql.config_dir", "postgresql.bin_dir", "postgresql.bin_name", "postgresql.database",
    "postgresql.config_base_name", "postgresql.custom_conf", "postgresql.krbsrvname", "postgresql.name",
    "postgresql.basebackup", "postgresql.rewind", "*.create_replica_methods", "*.create_replica_method",
    "synchronous_mode", "slots", "permanent_slots", "permanent_replication_slots", "ignore_slots",
    "standby_cluster.primary_slot_name", "standby_cluster.application_name", "standby_cluster.port", "synchronous_cross_site", "garden.profile",
    "garden.backup.repository", "garden.backup.stanza", "garden.backup.full", "garden.backup.incremental",
    "garden.backup.verify", "garden.backup.keep", "garden.backup.s3.endpoint", "garden.backup.s3.region",
    "garden.backup.s3.uri_style", "garden.backup.s3.ca_file", "garden.backup.s3.key_file",
    "garden.backup.s3.secret_file", "garden.backup.passphrase_file",
    "garden.poolers.console", "garden.poolers.databases", "garden.poolers.probe",
    "site_switchover.id", "site_switchover.stage", "site_switchover.target", "site_switchover.members",
    "site_switchover.poolers",
];

/// Keys that hold the path of a file, although their names suggest a secret.
const PATHS: &[&str] = &["etcd.key", "etcd3.key", "postgresql.pgpass"];

/// The keys of a login, wherever it is.
#[rustfmt::skip]
const LOGIN: &[&str] = &[
    "username", "password_file", "sslmode", "sslcert", "sslkey", "sslrootcert", "sslcrl", "sslcrldir", "gssencmode",
    "channel_binding", "sslnegotiation",
];

/// PostgreSQL's parameters whose text is a name, a path or one of a few words.
#[rustfmt::skip]
const PARAMETERS: &[&str] = &[
    "archive_library", "archive_mode", "backslash_quote", "bytea_output", "client_encoding", "client_min_messages",
    "cluster_name", "compute_query_id", "constraint_exclusion", "cron.database_name", "data_directory", "datestyle",
    "default_table_access_method", "default_tablespace", "default_text_search_config", "default_toast_compression",
    "default_transaction_isolation", "dynamic_library_path", "dynamic_shared_memory_type", "external_pid_file",
    "hba_file", "huge_pages", "ident_file", "intervalstyle", "io_method", "lc_messages", "lc_monetary", "lc_numeric",
    "lc_time", "listen_addresses", "local_preload_libraries", "log_connections", "log_destination", "log_directory",
    "log_error_verbosity", "log_filename", "log_line_prefix", "log_min_error_statement", "log_min_messages",
    "log_statement", "log_timezone", "output_plugin_libraries", "password_encryption", "pg_stat_statements.track",
    "plan_cache_mode", "primary_slot_name", "recovery_prefetch", "recovery_target", "recovery_target_action",
    "recovery_target_lsn", "recovery_target_name", "recovery_target_time", "recovery_target_timeline", "search_path",
    "session_preload_libraries", "session_replication_role", "shared_memory_type", "shared_preload_libraries",
    "ssl_ca_file", "ssl_cert_file", "ssl_ciphers", "ssl_crl_dir", "ssl_crl_file", "ssl_dh_params_file", "ssl_key_file",
    "ssl_max_protocol_version", "ssl_min_protocol_version", "stats_temp_directory", "synchronized_standby_slots",
    "synchronous_commit", "synchronous_standby_names", "syslog_facility", "syslog_ident", "temp_tablespaces",
    "timezone", "track_functions", "unix_socket_directories", "unix_socket_group", "wal_compression", "wal_level",
    "wal_sync_method",
];

/// The ends of names whose value is hidden even if it is a number, or is below a listed key.
#[rustfmt::skip]
const SECRET_ENDS: &[&str] = &[
    "password", "passwd", "pass", "passphrase", "pwd", "pin", "secret", "token", "key", "auth", "command", "conninfo",
];

const UNITS: &[&str] = &[
    "", "b", "kb", "mb", "gb", "tb", "us", "ms", "s", "min", "h", "d",
];

/// Whether a key of this name holds a secret, or a command line with one.
pub fn is_secret_name(name: &str) -> bool {
    let name = name.to_ascii_lowercase();
    SECRET_ENDS.iter().any(|end| name.ends_with(end))
}

/// Whether a single value may be shown. A list adds nothing to the `path` of its items.
pub(super) fn is_harmless(path: &[&str], value: &Value) -> bool {
    let path = path.strip_prefix(&["bootstrap", "dcs"]).unwrap_or(path);
    let Some((name, above)) = path.split_last() else {
        return false;
    };
    let is_login = above.iter().any(|key| key.ends_with("authentication")) && LOGIN.contains(name);
    let is_path = PATHS.iter().any(|pattern| matches(pattern, path));
    let text = match value {
        Value::Null | Value::Bool(_) => return true,
        Value::String(text) if text.is_empty() => return true,
        _ if is_secret_name(name) && !is_login && !is_path => return false,
        Value::String(text) => text,
        _ => return value.is_number(),
    };
    let is_listed = match above.last() {
        Some(section) if section.starts_with("parameters") || *section == "recovery_conf" => {
            PARAMETERS.contains(&name.to_ascii_lowercase().as_str())
        }
        // An address may be written as a URL or a connection string, with a login in it.
        _ if text.contains(['@', '=']) => false,
        _ => is_login || is_path || KEYS.iter().any(|pattern| matches(pattern, path)),
    };
    is_listed || is_amount_or_flag(text)
}

fn matches(pattern: &str, path: &[&str]) -> bool {
    let mut keys = path.iter();
    pattern.split('.').all(|wanted| {
        keys.next()
            .is_some_and(|key| wanted == "*" || wanted == *key)
    })
}

fn is_amount_or_flag(text: &str) -> bool {
    let text = text.trim().to_ascii_lowercase();
    let number = text.trim_end_matches(|c: char| c.is_ascii_lowercase());
    let digits = number.trim().trim_start_matches('-').replacen('.', "", 1);
    let is_number = !digits.is_empty() && digits.bytes().all(|b| b.is_ascii_digit());
    let unit = text.get(number.len()..).unwrap_or_default();
    (is_number && UNITS.contains(&unit))
        || ["on", "off", "true", "false", "yes", "no"].contains(&text.as_str())
}
