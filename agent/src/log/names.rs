//! Maps module paths to logger names. The names are an interface (`log.loggers`, `%(name)s`), so they must not change
//! when a module moves.

/// Prefixes of module paths, each with its replacement below `garden_agent`. The longest matching prefix applies.
#[rustfmt::skip]
const RENAMED: &[(&str, &str)] = &[
    ("garden_agent.backup.archive", "archive"),
    ("garden_agent.backup.copy", "copy"),
    ("garden_agent.backup.recovery", "recovery"),
    ("garden_agent.backup.repository", "repository"),
    ("garden_agent.backup.schedule", "backup"),
    ("garden_agent.cli.run", "run"),
    ("garden_agent.lease", "etcd"),
    ("garden_agent.lease.peers", "peers"),
    ("garden_agent.log", "telemetry"),
    ("garden_agent.member.requests", "member.wishes"),
    ("garden_agent.postgres.conf.guc", "postgres.guc"),
    ("garden_agent.postgres.conf.settings", "postgres.settings"),
    ("garden_agent.postgres.connect.lineage", "postgres.lineage"),
    ("garden_agent.postgres.context.monitor_connection", "postgres.kept"),
    ("garden_agent.postgres.jobs", "postgres"),
    ("garden_agent.postgres.jobs.copy_slots", "postgres.slots.copy"),
    ("garden_agent.postgres.jobs.cut_off", "postgres.promise"),
    ("garden_agent.postgres.jobs.target_timeline", "postgres.course"),
    ("garden_agent.postgres.observe", "postgres"),
    ("garden_agent.postgres.shared.callbacks", "postgres.callbacks"),
    ("garden_agent.postgres.shared.tool.output", "postgres.tool.told"),
    ("garden_client.disk", "postgres.pgdata"),
    ("garden_client.etcd", "etcd"),
    ("garden_client.http", "http"),
    ("garden_client.pooler", "pooler"),
    ("garden_client.postgres", "postgres.connect"),
    ("garden_client.tls", "tls"),
    ("garden_ctl", "ctl"),
    ("garden_ctl.access", "ctl"),
    ("garden_ctl.access.records", "ctl.timeline"),
    ("garden_ctl.actions", "ctl"),
    ("garden_ctl.reports", "ctl"),
];

/// The rest of `name`, if `name` is `parent` or a logger below it.
pub(super) fn below<'n>(name: &'n str, parent: &str) -> Option<&'n str> {
    let rest = name.strip_prefix(parent)?;
    (rest.is_empty() || rest.starts_with('.')).then_some(rest)
}

/// The logger name for the events of this module.
pub(super) fn of_module(path: &str) -> String {
    let dotted = path.replace("::", ".");
    let longest = RENAMED
        .iter()
        .filter_map(|(prefix, name)| Some((*name, below(&dotted, prefix)?)))
        .min_by_key(|(_, rest)| rest.len());
    match longest {
        Some((name, rest)) => format!("garden_agent.{name}{rest}"),
        None => dotted,
    }
}

/// The logger that a key of `log.loggers` names. `patroni` means `garden_agent`, and `::` means a dot.
pub(super) fn of_key(key: &str) -> String {
    let dotted = key.replace("::", ".");
    match below(&dotted, "patroni") {
        Some(rest) => format!("garden_agent{rest}"),
        None => dotted,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::path::Path;

    #[test]
    fn modules_have_the_logger_names_of_the_released_versions() {
        for (path, name) in [
            ("garden_agent::lease::watch", "etcd.watch"),
            ("garden_agent::lease::peers", "peers"),
            ("garden_agent::postgres::jobs::rewind", "postgres.rewind"),
            ("garden_agent::postgres::jobs::cut_off", "postgres.promise"),
            ("garden_agent::postgres::shared", "postgres.shared"),
            ("garden_agent::logins", "logins"),
            ("garden_client::tls::files", "tls.files"),
            ("garden_ctl", "ctl"),
        ] {
            assert_eq!(of_module(path), format!("garden_agent.{name}"));
        }
        assert_eq!(of_module("hyper::proto"), "hyper.proto");
    }

    #[test]
    fn a_key_may_use_patronis_prefix_or_colons() {
        for key in ["patroni.etcd", "garden_agent::etcd", "garden_agent.etcd"] {
            assert_eq!(of_key(key), "garden_agent.etcd");
        }
        assert_eq!(of_key("patronictl"), "patronictl");
    }

    #[test]
    fn every_renamed_module_exists() {
        for (module, _) in RENAMED {
            let path = module
                .replace("garden_agent", "src")
                .replace("garden_client", "client.src")
                .replace("garden_ctl", "ctl.src")
                .replace('.', "/");
            let path = Path::new(env!("CARGO_MANIFEST_DIR")).join(path);
            assert!(
                path.is_dir() || path.with_extension("rs").is_file(),
                "{module}"
            );
        }
    }
}
