//! What Patroni's `--validate-config` accepts, as tables. The order of the
//! tables is the order of the messages.

use super::checks;
use super::world::World;
use crate::forms::Form;
use crate::keys;
use serde_json::{Map, Value};

/// A check of one value beyond its type. Its error is printed after `didn't pass validation: `.
pub(super) type Check = fn(&Value, &World<'_>) -> Result<(), String>;

/// What a value must be.
pub(super) enum Shape {
    /// The type that [`keys`] declares for the key.
    Declared,
    /// Text.
    Text,
    /// A YAML Boolean; a string such as `"true"` is refused.
    Boolean,
    /// A mapping of anything.
    Mapping,
    /// A mapping in which these keys are checked. Other keys are allowed.
    Section(&'static [Field]),
    /// A list of texts that is not empty.
    Texts,
    /// A list of texts or mappings that is not empty.
    Options,
    /// A whole number, not a text.
    Integer { min: i64, max: i64 },
    /// A whole number, or a text with an optional unit.
    Amount {
        min: i64,
        max: i64,
        unit: Option<&'static str>,
    },
    /// A port as a number, or a text with ports that are separated by commas.
    Ports,
    /// One of some words.
    OneOf(&'static [&'static str]),
    /// One of some words, in any case.
    OneOfAnyCase(&'static [&'static str]),
    /// A text with a check of its own.
    TextChecked(Check),
    /// Any value with a check of its own.
    Checked(Check),
    /// A text, or a list of texts, each with a check.
    TextOrList(Check),
}

/// A key and what it must be.
pub(super) struct Field {
    pub(super) key: &'static str,
    pub(super) required: bool,
    pub(super) shape: Shape,
}

/// An optional key.
const fn may(key: &'static str, shape: Shape) -> Field {
    Field {
        key,
        required: false,
        shape,
    }
}

/// An optional key that is checked against its type in [`keys`].
const fn declared(key: &'static str) -> Field {
    may(key, Shape::Declared)
}

/// Resolves [`Shape::Declared`] for a dotted path. `None` if Patroni has no check for the key's form.
pub(super) fn declared_shape(path: &str) -> Option<Shape> {
    let path = path.replace("etcd.", "etcd3.");
    let described = keys::ALL.iter().find(|key| key.path == path)?;
    Some(match described.key.form {
        Form::Text => Shape::Text,
        Form::Flag => Shape::Boolean,
        Form::Mapping => Shape::Mapping,
        Form::Texts | Form::Rules => Shape::Texts,
        Form::Options => Shape::Options,
        Form::Word(words) => Shape::OneOf(words),
        Form::Number(min) => at_least(min),
        _ => return None,
    })
}

/// A required key.
const fn must(key: &'static str, shape: Shape) -> Field {
    Field {
        key,
        required: true,
        shape,
    }
}

const ANY: Shape = Shape::Integer {
    min: i64::MIN,
    max: i64::MAX,
};

const fn at_least(min: i64) -> Shape {
    Shape::Integer { min, max: i64::MAX }
}

const fn amount(min: i64) -> Shape {
    Shape::Amount {
        min,
        max: i64::MAX,
        unit: None,
    }
}

const fn setting(min: i64, max: i64) -> Shape {
    Shape::Amount {
        min,
        max,
        unit: None,
    }
}

/// The top-level keys that are checked before the DCS and `postgresql` sections.
pub(super) const BEFORE: &[Field] = &[
    must("name", Shape::Text),
    must("scope", Shape::Text),
    declared("thread_pool_size"),
    // Patroni requires a multiple of 65535 here, which rejects every sensible value. This agent
    // checks only the minimum.
    may("thread_stack_size", at_least(65_536)),
    may("log", Shape::Section(LOG)),
    may("ctl", Shape::Section(CTL)),
    must("restapi", Shape::Section(RESTAPI)),
    may("bootstrap", Shape::Section(BOOTSTRAP)),
];

const LOG: &[Field] = &[
    declared("type"),
    declared("level"),
    may("traceback_level", Shape::OneOfAnyCase(&["debug", "error"])),
    may("format", Shape::Checked(checks::log_format)),
    declared("dateformat"),
    declared("static_fields"),
    may("max_queue_size", ANY),
    declared("dir"),
    may("file_num", ANY),
    may("file_size", ANY),
    may("mode", Shape::Integer { min: 0, max: 511 }),
    declared("loggers"),
    declared("deduplicate_heartbeat_logs"),
];

const CTL: &[Field] = &[
    declared("insecure"),
    declared("cacert"),
    declared("certfile"),
    declared("keyfile"),
    declared("keyfile_password"),
];

const RESTAPI: &[Field] = &[
    declared("thread_pool_size"),
    must("listen", Shape::TextChecked(checks::listen)),
    must(
        "connect_address",
        Shape::TextChecked(checks::connect_address),
    ),
    may("authentication", Shape::Section(BASIC)),
    declared("certfile"),
    declared("keyfile"),
    declared("keyfile_password"),
    declared("cafile"),
    declared("ciphers"),
    declared("verify_client"),
    declared("allowlist"),
    declared("allowlist_include_members"),
    declared("http_extra_headers"),
    declared("https_extra_headers"),
    declared("handshake_timeout"),
    declared("request_timeout"),
    may("request_queue_size", Shape::Integer { min: 0, max: 4096 }),
    may(
        "server_tokens",
        Shape::OneOfAnyCase(&["minimal", "productonly", "original"]),
    ),
];

const BASIC: &[Field] = &[must("username", Shape::Text), must("password", Shape::Text)];

const BOOTSTRAP: &[Field] = &[
    must("dcs", Shape::Section(DCS)),
    declared("initdb"),
    declared("method"),
];

const DCS: &[Field] = &[
    may("ttl", amount(20)),
    may("loop_wait", amount(1)),
    may("retry_timeout", amount(3)),
    may("maximum_lag_on_failover", amount(0)),
    may("maximum_lag_on_syncnode", amount(-1)),
    may(
        "member_slots_ttl",
        Shape::Amount {
            min: 0,
            max: i64::MAX,
            unit: Some("s"),
        },
    ),
    may("postgresql", Shape::Section(DCS_POSTGRESQL)),
    may("primary_start_timeout", amount(0)),
    may("primary_stop_timeout", amount(0)),
    may("standby_cluster", Shape::Section(STANDBY)),
    may("synchronous_mode", Shape::Checked(checks::synchronous_mode)),
    declared("synchronous_mode_strict"),
    may("synchronous_node_count", amount(1)),
];

const DCS_POSTGRESQL: &[Field] = &[
    may("parameters", Shape::Section(PARAMETERS)),
    declared("use_pg_rewind"),
    declared("pg_hba"),
    declared("pg_ident"),
    may("pg_ctl_timeout", amount(0)),
    declared("use_slots"),
];

/// The parameter ranges that PostgreSQL accepts. The running agent enforces narrower ones.
const PARAMETERS: &[Field] = &[
    may("max_connections", setting(1, 262_143)),
    may("max_locks_per_transaction", setting(10, 2_147_483_647)),
    may("max_prepared_transactions", setting(0, 262_143)),
    may("max_replication_slots", setting(0, 262_143)),
    may("max_wal_senders", setting(0, 262_143)),
    may("max_worker_processes", setting(0, 262_143)),
];

/// `standby_cluster`. A separate check requires one of `host`, `port` and `restore_command`.
const STANDBY: &[Field] = &[
    declared("host"),
    may("port", Shape::Ports),
    declared("application_name"),
    declared("restore_command"),
    declared("primary_slot_name"),
    declared("create_replica_methods"),
    declared("archive_cleanup_command"),
    may("recovery_min_apply_delay", Shape::Text),
];

/// `etcd3` and `etcd`.
pub(super) const ETCD: &[Field] = &[
    may("host", Shape::TextChecked(checks::reachable)),
    may("hosts", Shape::TextOrList(checks::reachable)),
    declared("srv"),
    declared("srv_suffix"),
    declared("url"),
    declared("proxy"),
    declared("username"),
    declared("password"),
    may("protocol", Shape::Text),
    declared("cacert"),
    declared("cert"),
    declared("key"),
    declared("verify"),
    declared("verify_hostname"),
    declared("hostname_checks_common_name"),
];

/// The keys of `postgresql` that are checked before the search for PostgreSQL's programs.
pub(super) const POSTGRESQL: &[Field] = &[
    must("listen", Shape::TextChecked(checks::postgres_listen)),
    must(
        "connect_address",
        Shape::TextChecked(checks::connect_address),
    ),
    may("proxy_address", Shape::TextChecked(checks::connect_address)),
    must("authentication", Shape::Section(AUTHENTICATION)),
    must("data_dir", Shape::TextChecked(checks::data_dir)),
    may("bin_name", Shape::Section(BIN_NAME)),
];

const AUTHENTICATION: &[Field] = &[
    must("replication", Shape::Section(USER)),
    must("superuser", Shape::Section(USER)),
    may("rewind", Shape::Section(USER)),
];

const USER: &[Field] = &[must("username", Shape::Text), may("password", Shape::Text)];

const BIN_NAME: &[Field] = &[
    may("pg_ctl", Shape::TextChecked(checks::program)),
    may("initdb", Shape::TextChecked(checks::program)),
    may("pg_controldata", Shape::TextChecked(checks::program)),
    may("pg_basebackup", Shape::TextChecked(checks::program)),
    may("postgres", Shape::TextChecked(checks::program)),
    may("pg_isready", Shape::TextChecked(checks::program)),
    may("pg_rewind", Shape::TextChecked(checks::program)),
];

/// The keys of `postgresql` that are checked after the search for PostgreSQL's programs.
pub(super) const POSTGRESQL_AFTER: &[Field] = &[
    may("parameters", Shape::Section(LOCAL_PARAMETERS)),
    declared("pg_hba"),
    declared("pg_ident"),
    declared("pg_hosts"),
    may("pg_ctl_timeout", amount(0)),
    declared("use_pg_rewind"),
];

const LOCAL_PARAMETERS: &[Field] = &[may("unix_socket_directories", Shape::Text)];

/// `watchdog`.
pub(super) const WATCHDOG: &[Field] = &[
    may("mode", Shape::Checked(checks::watchdog_mode)),
    declared("device"),
    declared("safety_margin"),
];

/// The keys of `tags`, in groups. The keys of one group, such as `nofailover` and `failover_priority`, exclude each
/// other.
pub(super) const TAGS: &[&[Field]] = &[
    &[declared("nofailover"), declared("failover_priority")],
    &[declared("clonefrom")],
    &[declared("noloadbalance")],
    &[declared("replicatefrom")],
    &[declared("nosync"), declared("sync_priority")],
    &[declared("nostream")],
];

/// The kinds of stores that Patroni knows.
pub(crate) const STORES: [&str; 7] = [
    "consul",
    "etcd",
    "etcd3",
    "exhibitor",
    "kubernetes",
    "raft",
    "zookeeper",
];

/// Whether the mapping contains none of these keys.
pub(super) fn none_of(map: &Map<String, Value>, keys: &[&str]) -> bool {
    !keys.iter().any(|key| map.contains_key(*key))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn assert_declared(prefix: &str, fields: &[Field]) {
        for field in fields {
            let path = format!("{prefix}{}", field.key);
            match field.shape {
                Shape::Declared => assert!(declared_shape(&path).is_some(), "{path}"),
                Shape::Section(fields) => assert_declared(&format!("{path}."), fields),
                _ => {}
            }
        }
    }

    #[test]
    fn every_declared_field_gets_a_check_from_the_key_table() {
        assert_declared("", BEFORE);
        assert_declared("etcd.", ETCD);
        assert_declared("postgresql.", POSTGRESQL);
        assert_declared("postgresql.", POSTGRESQL_AFTER);
        assert_declared("watchdog.", WATCHDOG);
        for group in TAGS {
            assert_declared("tags.", group);
        }
    }
}
