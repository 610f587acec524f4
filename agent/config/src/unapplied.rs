//! The settings that would lose their effect in a migration from Patroni.
//!
//! A key that [`keys`] does not know may be a typo, or belong to a later Patroni. Both are listed, because we cannot tell
//! them apart. A known key in a place where Patroni ignores it, too, is not. Neither are tags, whose names are free.

use super::accepted::accepted;
use super::dynamic::{self, at};
use super::effective::OTHER_STORES;
use super::forms::Form;
use super::origins::Origins;
use super::types::AgentConfig;
use super::{env, keys};
use proto::config::ClusterConfig;
use serde_json::{Map, Value};

/// The keys that the agent accepts only so that Patroni's files stay valid.
const WITHOUT_EFFECT: [&str; 8] = [
    "thread_pool_size",
    "thread_stack_size",
    "log.traceback_level",
    "restapi.ciphers",
    "restapi.handshake_timeout",
    "restapi.request_timeout",
    "restapi.thread_pool_size",
    "postgresql.use_unix_socket_repl",
];

/// The prefix of the dynamic keys in [`keys`].
const DYNAMIC: &str = "bootstrap.dcs.";

/// One sentence for each such setting. None quotes a value, which may be a secret.
pub(super) fn find(
    local: &Map<String, Value>,
    origins: &Origins,
    dynamic: &Map<String, Value>,
    config: &AgentConfig,
) -> Vec<String> {
    let lists = [local, dynamic].into_iter().flat_map(|document| {
        ["postgresql", "standby_cluster"].map(|it| at(document, &[it, "create_replica_methods"]))
    });
    let methods = Vec::from_iter(lists.flatten().filter_map(Value::as_array).flatten());
    let in_file = Document {
        methods: &methods,
        is_dynamic: false,
    };
    let in_etcd = Document {
        is_dynamic: true,
        ..in_file
    };
    let mut found = Vec::new();
    for (key, why) in in_file.below("", local) {
        found.push(format!("{}: {key} {why}", origins.of(&key)));
    }
    for (key, why) in in_etcd.below("", dynamic) {
        found.push(format!("dynamic configuration: {key} {why}"));
    }
    let (_, invalid) = accepted(dynamic, &Map::new());
    found.extend(
        invalid
            .iter()
            .map(|it| format!("dynamic configuration: {it}")),
    );
    found.extend(config.unused_values.iter().cloned());
    let variables = origins
        .variables
        .iter()
        .filter(|name| is_unknown_variable(name));
    found.extend(variables.map(|name| format!("the variable {name} is unknown")));
    found.extend(other_name_at_source(dynamic, &config.name));
    found
}

/// A walk through the local or the dynamic configuration.
#[derive(Clone, Copy)]
struct Document<'a> {
    /// The names in `create_replica_methods`.
    methods: &'a [&'a Value],
    is_dynamic: bool,
}

impl Document<'_> {
    /// The dotted keys below `prefix` that are not applied, each with the reason.
    fn below(self, prefix: &str, section: &Map<String, Value>) -> Vec<(String, String)> {
        let mut found = Vec::new();
        for (name, value) in section.iter().filter(|(_, value)| !value.is_null()) {
            let path = format!("{prefix}{name}");
            if self.is_exempt(&path) {
                continue;
            }
            match (self.form(&path), value) {
                (None, Value::Object(method))
                    if prefix == "postgresql." && self.is_method(name, method) => {}
                (None, _) => found.push((path, "is unknown".into())),
                _ if WITHOUT_EFFECT.contains(&path.as_str()) => {
                    found.push((path, "has no effect".into()))
                }
                (Some(Form::Section | Form::SectionWithMethods), Value::Object(section)) => {
                    found.extend(self.below(&format!("{path}."), section));
                }
                // `accepted` checks the dynamic values.
                (Some(form @ Form::Word(_)), _) if !self.is_dynamic && !form.takes(value) => {
                    found.push((path, format!("is not {}", form.expected())));
                }
                (Some(_), _) => {}
            }
        }
        found
    }

    /// Whether Patroni does not apply the key either, in a running cluster on etcd, or the agent checks it when it starts.
    fn is_exempt(self, path: &str) -> bool {
        let is_other_store = OTHER_STORES.contains(&path);
        let is_misplaced = self.form(path).is_none()
            && Self {
                is_dynamic: !self.is_dynamic,
                ..self
            }
            .form(path)
            .is_some();
        is_other_store
            || is_misplaced
            || ["bootstrap", "garden", "dcs_api", "log.level"].contains(&path)
    }

    fn is_method(self, name: &str, section: &Map<String, Value>) -> bool {
        section.contains_key("command") || self.methods.iter().any(|listed| *listed == name)
    }

    fn form(self, path: &str) -> Option<Form> {
        let known = |path: &str| {
            keys::ALL
                .iter()
                .find(|it| it.path == path)
                .map(|it| it.key.form)
        };
        let local = match path.strip_prefix("etcd") {
            Some(rest) if !rest.starts_with('3') => known(&format!("etcd3{rest}")),
            _ => known(path),
        };
        match self.is_dynamic {
            true => known(&format!("{DYNAMIC}{path}"))
                .or(local.filter(|_| path.starts_with("postgresql."))),
            false => local,
        }
    }
}

fn is_unknown_variable(name: &str) -> bool {
    name.starts_with("PATRONI_") && !env::is_setting(name)
}

/// The default of `standby_cluster.application_name` differs from Patroni's, and the source may wait for that name.
fn other_name_at_source(dynamic: &Map<String, Value>, member: &str) -> Option<String> {
    ClusterConfig::parse(dynamic).standby_cluster?.host?;
    dynamic::name_at_source(dynamic).is_none().then(|| {
        format!(
            "dynamic configuration: standby_cluster.application_name is not set, so as the standby leader this member \
             connects as standby_leader/{member}, not as {member}. If the source's synchronous_standby_names has the \
             old name, its commits would hang: set that key"
        )
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_key_that_the_manual_calls_ignored_is_listed() {
        let is_ignored = |key: &&keys::Key| {
            key.meaning.starts_with("Accepted, without effect")
                || key.meaning.starts_with("Ignored.")
        };
        let ignored = keys::KEYS.iter().filter(is_ignored).map(|key| key.path);
        assert_eq!(Vec::from_iter(ignored), WITHOUT_EFFECT);
    }
}
