//! The settings with which PostgreSQL archives to the repository and reads from it.

use super::{conf, home, notes};
use crate::postgres::conf::limited::quoted;
use garden_config::AgentConfig;
use garden_config::backup::Syntax;
use serde_json::Value;
use std::path::Path;

/// What follows the program in the agent's own `archive_command`.
const GATE: &str = " archive-push --scope=";

/// The supplied `archive_timeout` in seconds, while the archive works.
pub const ARCHIVE_TIMEOUT: &str = "60";

/// One word of a command that PostgreSQL expands and then gives to the shell.
fn word(text: &str) -> String {
    quoted(&text.replace('%', "%%"))
}

fn file(home: &Path, name: &str) -> String {
    word(&home.join(name).to_string_lossy())
}

pub(super) fn archive_get(home: &Path, stanza: &str) -> String {
    let conf = file(home, conf::FILE);
    format!(
        "pgbackrest --config={conf} --stanza={stanza} --pg1-path=\"$PWD\" archive-get %f \"%p\""
    )
}

/// Whether this `archive_command` is the agent's own.
pub fn is_gate(command: &str) -> bool {
    command.starts_with("exec '") && command.contains(GATE)
}

/// Adds the settings that the repository needs and the operator has not made, and lists them in `backup.supplied`.
/// Those in PostgreSQL's own files are respected when the configuration is written.
pub fn supply(config: &mut AgentConfig) {
    let (backup, pg) = (&mut config.backup, &mut config.postgresql);
    // After a mistake in the section, the gate uses pgBackRest's last good file, or fails, so that PostgreSQL keeps its WAL.
    if !backup.is_wanted {
        return;
    }
    let stanza = match Syntax::Stanza.accepts(&backup.stanza) {
        true => backup.stanza.as_str(),
        false => "unknown",
    };
    let is_set = |name: &str| {
        let by_role = pg.parameters_by_role.values().flatten();
        let mut all = pg.parameters.iter().chain(by_role).chain(&pg.recovery_conf);
        all.any(|(own, value)| own.eq_ignore_ascii_case(name) && !value.is_null() && *value != "")
    };
    let mut wanted = vec![
        ("archive_mode", String::from("on")),
        ("archive_timeout", ARCHIVE_TIMEOUT.into()),
    ];
    if !is_set("archive_command") && !is_set("archive_library") {
        let home = home(&pg.data_dir);
        let limit = backup.wal_limit.map(|bytes| format!(" --limit={bytes}"));
        let push = format!(
            "exec {}{GATE}{} --stanza={}{} {} \"%p\"",
            word(&garden_guardian::this_program().to_string_lossy()),
            word(&config.scope),
            stanza,
            limit.unwrap_or_default(),
            file(&home, conf::FILE),
        );
        // PostgreSQL stops if it cannot find the program. A reader's timelines may have the numbers of the writer's.
        let get = format!(
            "command -v pgbackrest >/dev/null || exit 2; test ! -e {} && exec {}",
            file(&home, notes::READER),
            archive_get(&home, stanza)
        );
        wanted.extend([("archive_command", push), ("restore_command", get)]);
    }
    wanted.retain(|(name, _)| !is_set(name));
    for (name, text) in wanted {
        backup.supplied.push(name);
        match name {
            "restore_command" => pg.recovery_conf.insert(name.into(), Value::from(text)),
            _ => pg.parameters.insert(name.into(), Value::from(text)),
        };
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use garden_config::Loader;
    use serde_json::json;

    fn supplied(postgresql: Value) -> AgentConfig {
        let garden = json!({"backup": {"repository": "/backups", "stanza": "main"}});
        supplied_with(&garden, postgresql)
    }

    fn supplied_with(garden: &Value, postgresql: Value) -> AgentConfig {
        let file = json!({
            "scope": "it's", "name": "a", "restapi": {"listen": "a:1"}, "etcd3": {"host": "a:2"},
            "postgresql": {"listen": "a:3", "data_dir": "/5%p $x", "authentication": {"replication": {"username": "r"}}},
            "garden": garden,
        });
        let environment = [(String::from("PATRONI_CONFIGURATION"), file.to_string())];
        let local = Loader::new(None, environment.into()).and_then(|loader| loader.load());
        let dynamic = serde_json::Map::from_iter([("postgresql".into(), postgresql)]);
        let mut config = local.expect("loads").effective(&dynamic).expect("valid").0;
        supply(&mut config);
        config
    }

    #[test]
    fn the_operators_settings_stay() {
        let (mode, timeout, push, get) = (
            "archive_mode",
            "archive_timeout",
            "archive_command",
            "restore_command",
        );
        for (own, expected) in [
            (json!({}), vec![mode, timeout, push, get]),
            (
                json!({"parameters": {"archive_command": "", "Archive_Timeout": 5}}),
                vec![mode, push, get],
            ),
            (
                json!({"parameters": {"archive_command": "cp"}}),
                vec![mode, timeout],
            ),
            (
                json!({"parameters_primary": {"archive_library": "x"}}),
                vec![mode, timeout],
            ),
            (
                json!({"recovery_conf": {"restore_command": "cp"}}),
                vec![mode, timeout, push],
            ),
        ] {
            assert_eq!(supplied(own.clone()).backup.supplied, expected, "{own}");
        }
    }

    #[test]
    fn a_mistake_neither_ends_archiving_nor_begins_it() {
        for (garden, archives) in [
            (json!({"backup": {"repository": "backups"}}), true),
            (json!({"backup": {"repositry": "/backups"}}), true),
            (
                json!({"backup": {"repository": "/b", "stanza": "a b"}}),
                true,
            ),
            (json!({"backup": "repository:/backups"}), true),
            (json!({"bakup": {"repository": "/backups"}}), true),
            (json!({"backup": {"chek": false}}), false),
            (json!({"backup": {"repository": false}}), false),
            (json!({"backup": false}), false),
        ] {
            let backup = supplied_with(&garden, json!({})).backup;
            assert!(backup.problem.is_some(), "{garden}");
            assert_eq!(backup.supplied.len(), 4 * usize::from(archives), "{garden}");
        }
    }

    #[test]
    fn names_and_paths_stay_text_in_the_command() {
        let config = supplied(json!({}));
        let command = config.postgresql.parameters["archive_command"]
            .as_str()
            .expect("text");
        let end = r#" archive-push --scope='it'\''s' --stanza=main '/5%%p $x.garden/pgbackrest.conf' "%p""#;
        assert!(command.ends_with(end) && is_gate(command), "{command}");
        assert!(!is_gate("pgbackrest --stanza=main archive-push %p"));
    }
}
