//! Turns the dynamic configuration of a lost cluster into that of its new hosts.

use crate::setup::hba;
use garden_backup::contents::StoredSettings;
use garden_config::merge;
use garden_report::rest::cluster::host_and_port;
use proto::dcs::hosts::Host;
use proto::ids::MemberName;
use proto::typed;
use serde_json::{Map, Value};

/// What was going on in the lost cluster, and what needs sites, which hosts from `init` do not have.
const DROPPED: [&str; 4] = [
    "pause",
    "site_switchover",
    "standby_cluster",
    "synchronous_cross_site",
];

/// What `init` decides: the agents verify each other's certificates, and the repository may have moved.
const FROM_INIT: [&str; 5] = [
    "postgresql.parameters.ssl",
    "postgresql.parameters.ssl_cert_file",
    "postgresql.parameters.ssl_key_file",
    "garden.backup.repository",
    "garden.backup.stanza",
];

/// The configuration while it is changed.
struct Editor<'a> {
    config: Map<String, Value>,
    /// What `init` has made for the new hosts.
    fresh: &'a Value,
    /// What was removed, for the owner.
    notes: Vec<String>,
}

/// The configuration, and what it has lost. `fresh` is the one that `init` has made for the `new` hosts.
pub fn for_hosts(stored: &StoredSettings, fresh: &Value, new: &[Host]) -> (Value, Vec<String>) {
    let host = |(name, url): (&String, &String)| {
        Some(Host {
            name: name.clone(),
            address: host_and_port(url)?.0,
        })
    };
    let old: Vec<Host> = stored.members.iter().filter_map(host).collect();
    let mut editor = Editor {
        config: stored.config.clone(),
        fresh,
        notes: Vec::new(),
    };
    DROPPED.into_iter().for_each(|key| editor.remove(key));
    editor.take_from_init();
    editor.replace_addresses(&old, new);
    let is_gone = |host: &&Host| new.iter().all(|it| it.name != host.name);
    old.iter()
        .filter(is_gone)
        .for_each(|host| editor.forget(&host.name));
    (editor.config.into(), editor.notes)
}

fn find<'a>(config: &'a Map<String, Value>, key: &str) -> Option<&'a Value> {
    let path = merge::split_path(key);
    let (first, rest) = path.split_first()?;
    rest.iter()
        .try_fold(config.get(*first)?, |value, key| value.get(key))
}

impl Editor<'_> {
    fn own(&self, key: &str) -> Option<&Value> {
        find(&self.config, key)
    }

    fn fresh(&self, key: &str) -> Value {
        let found = self.fresh.as_object().and_then(|fresh| find(fresh, key));
        found.cloned().unwrap_or_default()
    }

    fn set(&mut self, key: &str, value: impl Into<Value>) {
        merge::set(&mut self.config, &merge::split_path(key), value.into());
    }

    fn remove(&mut self, key: &str) {
        self.notes.extend(self.own(key).map(|_| key.to_owned()));
        self.set(key, Value::Null);
    }

    fn take_from_init(&mut self) {
        for key in FROM_INIT {
            self.set(key, self.fresh(key));
        }
        for key in ["garden.backup.s3.endpoint", "garden.backup.s3.region"] {
            self.set(key, self.fresh(key));
        }
        if self.own("postgresql.pg_hba").is_none() {
            self.set("postgresql.pg_hba", self.fresh("postgresql.pg_hba"));
        }
        // There may be more hosts than before.
        for name in ["max_wal_senders", "max_replication_slots"] {
            let key = format!("postgresql.parameters.{name}");
            let number = |value: &Value| garden_config::value::parse_int(value, None);
            if self.own(&key).and_then(number) < number(&self.fresh(&key)) {
                self.set(&key, self.fresh(&key));
            }
        }
    }

    fn replace_addresses(&mut self, old: &[Host], new: &[Host]) {
        let is_on = |hosts: &[Host], address: &str| {
            let host = proto::config::host_and_port(address).map(|(host, _)| host);
            hosts.iter().any(|it| Some(&*it.address) == host)
        };
        let list =
            |value: Option<&Value>| value.and_then(Value::as_array).cloned().unwrap_or_default();
        let mut poolers = list(self.own("garden.poolers"));
        poolers.retain(|pooler| {
            let console = pooler["console"].as_str().unwrap_or_default();
            !is_on(old, console) && !is_on(new, console)
        });
        poolers.extend(list(Some(&self.fresh("garden.poolers"))));
        self.set("garden.poolers", poolers);

        let is_gone = |host: &&Host| new.iter().all(|it| it.address != host.address);
        let gone: Vec<Host> = old.iter().filter(is_gone).cloned().collect();
        let mut proxies = match self.own("garden.proxies") {
            Some(Value::String(text)) => typed::list(text).map(Value::from).collect(),
            other => list(other),
        };
        let removed = proxies.extract_if(.., |it| is_on(&gone, it.as_str().unwrap_or_default()));
        let removed = Vec::from_iter(removed.map(|it| format!("{it} in garden.proxies")));
        if !removed.is_empty() {
            self.notes.extend(removed);
            self.set("garden.proxies", proxies);
        }

        for key in
            ["pg_hba", "pg_hba_primary", "pg_hba_replica"].map(|name| format!("postgresql.{name}"))
        {
            let (Some(Value::Array(rules)), Some(model)) = (self.own(&key), old.first()) else {
                continue;
            };
            let mut rules = new.iter().fold(rules.clone(), |rules, host| {
                hba::extended(&rules, model, host)
            });
            let removed = rules.extract_if(.., |rule| {
                gone.iter().any(|host| hba::is_only_for(rule, host))
            });
            self.notes
                .extend(removed.map(|rule| format!("{rule} in {key}")));
            self.set(&key, rules);
        }
    }

    /// A slot would keep WAL for this member, and commits would wait for it.
    fn forget(&mut self, member: &str) {
        let slot = MemberName::new(member.to_owned()).slot_name();
        for section in ["slots", "permanent_slots", "permanent_replication_slots"] {
            self.remove(&format!("{section}.{slot}"));
        }
        let key = "postgresql.parameters.synchronous_standby_names";
        let names = self.own(key).and_then(Value::as_str).unwrap_or_default();
        if names
            .split([' ', ',', '(', ')', '"'])
            .any(|name| name.eq_ignore_ascii_case(member))
        {
            self.remove(key);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::proxy::pooler;
    use crate::setup::names;
    use serde_json::json;

    #[test]
    fn the_owners_settings_stay_and_those_of_the_old_hosts_go() {
        let config = json!({
            "pause": true, "synchronous_mode_strict": true, "ttl": 20,
            "slots": {"db_1": {"type": "physical"}, "cdc": {"type": "logical", "database": "shop", "plugin": "pgoutput"}},
            "garden": {
                "backup": {"repository": "s3://b", "s3": {"region": "r"}, "keep": "90d"},
                "poolers": [pooler("10.0.0.1"), pooler("10.0.0.2"), pooler("10.9.9.9")],
                "proxies": ["10.0.0.1:5000", "10.9.9.9:5000"],
            },
            "postgresql": {
                "parameters": {
                    "ssl": "on", "work_mem": "77MB", "max_wal_senders": 30, "max_replication_slots": 4,
                    "synchronous_standby_names": "ANY 1 (\"db-1\", b)",
                },
                "pg_hba": ["hostssl replication replicator 10.0.0.2/32 md5", "hostssl replication replicator 10.0.0.1/32 md5", "hostssl shop all 10.9.0.0/16 md5"],
            },
        });
        let members = [
            ("b", "https://10.0.0.2:8008/patroni"),
            ("db-1", "https://10.0.0.1:8008/patroni"),
        ];
        let stored = StoredSettings {
            config: config.as_object().cloned().expect("an object"),
            members: members.map(|(name, url)| (name.into(), url.into())).into(),
            ..StoredSettings::default()
        };
        let fresh = json!({
            "garden": {"backup": {"repository": "/b"}, "poolers": [pooler("10.0.0.2"), pooler("10.0.1.4")]},
            "postgresql": {"parameters": {"ssl": "on", "max_wal_senders": 10, "max_replication_slots": 10, "log_lock_waits": "on"}},
        });
        let new = names::list("b=10.0.0.2,d=10.0.1.4").expect("hosts");
        let (found, notes) = for_hosts(&stored, &fresh, &new);
        let expected = json!({
            "synchronous_mode_strict": true, "ttl": 20,
            "slots": {"cdc": config["slots"]["cdc"]},
            "garden": {
                "backup": {"repository": "/b", "keep": "90d"},
                "poolers": [pooler("10.9.9.9"), pooler("10.0.0.2"), pooler("10.0.1.4")],
                "proxies": ["10.9.9.9:5000"],
            },
            "postgresql": {
                "parameters": {"ssl": "on", "work_mem": "77MB", "max_wal_senders": 30, "max_replication_slots": 10},
                "pg_hba": ["hostssl replication replicator 10.0.0.2/32 md5", "hostssl replication replicator 10.0.1.4/32 md5", "hostssl shop all 10.9.0.0/16 md5"],
            },
        });
        assert_eq!(found, expected);
        assert_eq!(notes.len(), 5, "{notes:?}");
    }
}
