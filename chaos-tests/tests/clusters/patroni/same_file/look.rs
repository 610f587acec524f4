//! Samples the state of a cluster that an operator would inspect.

use super::adapt;
use super::etcd::Etcd;
use super::machine::Machine;
use serde_json::Value;
use std::collections::BTreeMap;

/// The sampled values, by location and name.
pub type Look = BTreeMap<(String, String), String>;

/// One row for each setting, access rule, role, database, slot and privilege.
const QUERY: &str = "
SELECT 'setting', name, setting || CASE WHEN pending_restart THEN ' (waits for a restart)' ELSE '' END FROM pg_settings
UNION ALL SELECT 'access', 'rule ' || row_number() OVER (ORDER BY line_number),
  concat_ws(' ', type, database, user_name, address, netmask, auth_method, options, error) FROM pg_hba_file_rules
UNION ALL SELECT 'role', rolname, concat_ws(' ', CASE WHEN rolsuper THEN 'superuser' END, CASE WHEN rolcreaterole THEN 'createrole' END,
  CASE WHEN rolcreatedb THEN 'createdb' END, CASE WHEN rolreplication THEN 'replication' END, CASE WHEN rolcanlogin THEN 'login' END,
  'password ' || left(rolpassword, 3)) FROM pg_authid WHERE rolname !~ '^pg_'
UNION ALL SELECT 'database', datname, concat_ws(' ', pg_encoding_to_char(encoding), datcollate, datctype) FROM pg_database
UNION ALL SELECT 'slot', slot_name, concat_ws(' ', slot_type, plugin, database) FROM pg_replication_slots WHERE NOT temporary
UNION ALL SELECT 'right', p.proname, p.proacl::text FROM pg_proc p JOIN pg_init_privs i
  ON i.objoid = p.oid AND i.classoid = 'pg_proc'::regclass AND p.proacl <> i.initprivs
UNION ALL SELECT 'right', p.proname, p.proacl::text FROM pg_proc p WHERE proacl IS NOT NULL
  AND NOT EXISTS (SELECT FROM pg_init_privs i WHERE i.objoid = p.oid AND i.classoid = 'pg_proc'::regclass)";

/// Samples the state of one server.
pub fn server(machine: &mut Machine, found: &mut Look) {
    let place = machine.place.name();
    let leaves = machine.leaves.clone();
    let account = |what: &str| {
        adapt::at(
            &leaves,
            &format!("postgresql.authentication.superuser.{what}"),
        )
    };
    let user = account("username").unwrap_or("postgres").to_owned();
    let password = account("password").unwrap_or("SUPERUSER-secret").to_owned();
    let sockets = adapt::at(&leaves, "postgresql.parameters.unix_socket_directories")
        .unwrap_or("/var/run/postgresql");
    let socket = sockets.split(',').next().unwrap_or_default().trim();
    let (address, port) = (
        machine.place.address.to_string(),
        machine.place.postgres.to_string(),
    );
    let psql = machine.psql();
    let mut said = String::new();
    for host in [socket, address.as_str(), "127.0.0.1"] {
        let args = [
            "-X", "-At", "-F", "\t", "-h", host, "-p", &port, "-U", &user, "-d", "postgres", "-c",
            QUERY,
        ];
        let env = [
            ("PGPASSWORD", password.as_str()),
            ("PGCONNECT_TIMEOUT", "5"),
        ];
        match machine.run(&psql, &args, &env) {
            Ok((Some(0), rows)) => {
                for row in rows.lines() {
                    let mut fields = row.splitn(3, '\t');
                    if let (Some(kind), Some(name), Some(value)) =
                        (fields.next(), fields.next(), fields.next())
                    {
                        found.insert(
                            (format!("{place} {kind}"), name.to_owned()),
                            value.to_owned(),
                        );
                    }
                }
                return;
            }
            // Otherwise the test would compare two equal error messages.
            Ok((Some(1), output)) => panic!("the query is wrong: {output}"),
            Ok((_, output)) => said.push_str(&output),
            Err(error) => said.push_str(&format!("{error:#}")),
        }
    }
    found.insert((format!("{place} server"), "answer".into()), said);
}

/// Samples the leader and the configuration of the cluster.
pub fn cluster(etcd: &Etcd, found: &mut Look) {
    let keys = match etcd.keys() {
        Ok(keys) => keys,
        Err(error) => {
            found.insert(("etcd".into(), "answer".into()), format!("{error:#}"));
            return;
        }
    };
    for (key, value) in keys {
        let document: Option<Value> = serde_json::from_str(&value).ok();
        match (key.as_str(), document) {
            ("leader", _) => {
                found.insert(("cluster".into(), "leader".into()), value);
            }
            ("config", Some(document)) => fields("config", &document, found),
            ("sync" | "failsafe", Some(document)) => fields(&key, &document, found),
            (key, Some(document)) if key.starts_with("members/") => {
                for field in [
                    "state",
                    "role",
                    "replication_state",
                    "timeline",
                    "tags",
                    "pending_restart",
                    "pending_restart_reason",
                    "conn_url",
                    "api_url",
                ] {
                    let value = document.get(field).map_or("-".to_owned(), Value::to_string);
                    found.insert((key.to_owned(), field.to_owned()), value);
                }
            }
            _ => {}
        }
    }
}

fn fields(place: &str, document: &Value, found: &mut Look) {
    match document {
        Value::Object(map) if !map.is_empty() => {
            for (key, value) in map {
                fields(&format!("{place}.{key}"), value, found);
            }
        }
        value => {
            found.insert(
                ("dynamic configuration".into(), place.to_owned()),
                value.to_string(),
            );
        }
    }
}

/// Calls of scripts, each once: how often an archiver is called depends on timing.
pub fn calls(machine: &Machine, found: &mut Look) {
    let place = machine.place.name();
    let text = std::fs::read_to_string(machine.place.root.join("calls")).unwrap_or_default();
    for line in text.lines() {
        let words = line.split(' ').map(without_position);
        found.insert(
            (
                format!("{place} calls"),
                words.collect::<Vec<_>>().join(" "),
            ),
            "called".into(),
        );
    }
}

/// Replaces a WAL file name, which depends on timing, with `<wal>`. The suffixes `.backup` and `.partial` stay.
fn without_position(word: &str) -> String {
    let (_, name) = word.rsplit_once('/').unwrap_or(("", word));
    let number = name.get(..24);
    if number.is_none_or(|number| !number.chars().all(|c| c.is_ascii_hexdigit())) {
        return word.to_owned();
    }
    match name.rsplit_once('.') {
        Some((_, kind)) => format!("<wal>.{kind}"),
        None => "<wal>".to_owned(),
    }
}

#[test]
fn calls_for_different_wal_files_are_the_same() {
    for (word, left) in [
        ("pg_wal/000000010000000000000002", "<wal>"),
        ("000000010000000000000002.00000028.backup", "<wal>.backup"),
        ("pg_wal/00000002.history", "pg_wal/00000002.history"),
        ("/scripts/copy", "/scripts/copy"),
    ] {
        assert_eq!(without_position(word), left);
    }
}

/// What the agent's log complains about, each kind once.
pub fn complaints(machine: &Machine) -> Vec<String> {
    let mut text =
        std::fs::read_to_string(machine.place.root.join("agent.log")).unwrap_or_default();
    if let Some(dir) = adapt::at(&machine.leaves, "log.dir") {
        for entry in std::fs::read_dir(dir).into_iter().flatten().flatten() {
            text.push_str(&std::fs::read_to_string(entry.path()).unwrap_or_default());
        }
    }
    let levels = ["WARNING", "ERROR", "CRITICAL"];
    // Two blanks follow the level in PostgreSQL's own lines.
    let own =
        |line: &&str| levels.iter().any(|level| line.contains(level)) && !line.contains("ERROR:  ");
    let lines = text.lines().filter(own);
    let mut kinds: BTreeMap<String, usize> = BTreeMap::new();
    for line in lines {
        let from = levels
            .iter()
            .filter_map(|level| line.find(level))
            .min()
            .unwrap_or(0);
        let message: String = line
            .get(from..)
            .unwrap_or_default()
            .chars()
            .map(|c| if c.is_ascii_digit() { '#' } else { c })
            .collect();
        let mut message = message;
        while message.contains("##") {
            message = message.replace("##", "#");
        }
        *kinds
            .entry(message.chars().take(200).collect())
            .or_default() += 1;
    }
    kinds
        .into_iter()
        .map(|(message, times)| format!("{times}× {message}"))
        .collect()
}
