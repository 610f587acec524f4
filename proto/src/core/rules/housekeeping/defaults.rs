//! The leader's writes for the [defaults] of synchronous commits.

use crate::config::{MODE_KEY, is_missing};
use crate::core::decision::LogLevel;
use crate::core::judge::defaults::{self, Outlook, joined};
use crate::core::rules::context::Context;
use crate::core::seen::{Task, TaskResult};
use crate::dcs::txn::TxnOutcome;
use crate::dcs::{Compare, ConfigRecord, Key, Op, Txn};
use serde_json::{Map, Value};

/// Keeps `/joined` up to date.
pub fn list_joined(cx: &mut Context) {
    let update = |view| joined::update(view, &cx.settings.cluster, &cx.settings.me);
    if let Some(txn) = cx.view().and_then(update) {
        cx.write(Task::Failsafe, txn);
    }
}

/// Writes `synchronous_mode` if it is missing. The caller is a running primary, so its own parameters are known.
pub fn write_mode(cx: &mut Context) {
    let Some(view) = cx.view() else { return };
    // In pause the owner manages the cluster, and a migration moves its members. The lists come first, because after a
    // loss of etcd's data only they show the members that have not written their keys again.
    let is_early = cx.paused() || view.failsafe.is_none() || view.joined.is_none();
    if is_early || defaults::outlook(&cx.settings.cluster, view) != Outlook::Due {
        return;
    }
    // A write would make the settings of a restored etcd look like a new decision of the owner.
    if cx.seen.dcs.outdated_config.is_some() {
        return;
    }
    // Our member key may not show them yet.
    let own = defaults::own_choices(cx.seen, cx.settings);
    if own.iter().any(|choice| choice.is_cluster_wide()) {
        return;
    }
    let (mut document, as_read) = match &view.config {
        // Without `bootstrap.dcs`, an adopted cluster has no `/config`, or an empty one. Any other is restored first.
        _ if view.config.document().is_none() && !cx.settings.dynamic.is_empty() => return,
        ConfigRecord::Absent => (Map::new(), Compare::Absent(Key::Config)),
        ConfigRecord::Document { document, modified } => (
            Map::clone(document),
            Compare::Unchanged(Key::Config, *modified),
        ),
        ConfigRecord::Garbled { .. } => return,
    };
    // An invalid value is the owner's to correct.
    if !is_missing(&document, MODE_KEY) {
        return;
    }
    document.insert(MODE_KEY.into(), defaults::MODE.into());
    let mut when = super::still_leader(cx);
    when.push(as_read);
    let put = Op::put(Key::Config, Value::Object(document).to_string());
    // A write that keeps failing, as in a full etcd, is not announced each time.
    let failed = cx
        .outcome(Task::Config)
        .is_some_and(|last| !matches!(last.result, TaskResult::Txn(TxnOutcome::Committed(_))));
    if cx.write(Task::Config, Txn::when(when, vec![put])) && !failed {
        let text = "synchronous_mode is not set, so it is set to quorum: each commit waits for a standby, and survives \
                    a failover. To commit asynchronously, run `gardenctl edit-config --set synchronous_mode=false`";
        cx.log(LogLevel::Info, text);
    }
}

#[cfg(test)]
mod tests {
    use crate::core::decision::Action;
    use crate::core::judge::protocol;
    use crate::core::rules::fixture::{Fixture, leader};
    use crate::core::seen::Task;
    use crate::dcs::Op;
    use serde_json::{Value, json};

    /// The leader of three members of this version.
    fn upgraded(config: Value) -> Fixture {
        let member = json!({"api_url": "http://host/patroni", "state": "running", "garden": protocol::capabilities()});
        let keys = ["members/a", "members/b", "members/c"].iter();
        keys.fold(leader(config.clone()), |scene, key| {
            scene.key(key, &member.to_string())
        })
        .key("config", &config.to_string())
        .key("failsafe", "{}")
        .key("joined", "{}")
    }

    fn written(scene: &Fixture) -> Option<Value> {
        scene
            .decide()
            .0
            .actions
            .into_iter()
            .find_map(|action| match action {
                Action::Write {
                    task: Task::Config,
                    txn,
                } => match txn.then.first()? {
                    Op::Put { value, .. } => serde_json::from_str(value).ok(),
                    Op::Delete(_) => None,
                },
                _ => None,
            })
    }

    #[test]
    fn the_leader_adds_quorum_and_nothing_else() {
        let expected = json!({"ttl": 40, "synchronous_mode": "quorum"});
        assert_eq!(written(&upgraded(json!({"ttl": 40}))), Some(expected));
        let alone = json!({"synchronous_mode": "quorum"});
        assert_eq!(written(&upgraded(json!({}))), Some(alone));
    }

    #[test]
    fn the_leader_writes_nothing_against_the_owner() {
        let mut own_names = upgraded(json!({"ttl": 30}));
        own_names.sample().synchronous_standby_names = "reporting".into();
        let mut lowered = upgraded(json!({"ttl": 30}));
        lowered.sample().synchronous_commit = "local".into();
        for (case, scene) in [
            ("ALTER SYSTEM has set names", own_names),
            ("ALTER SYSTEM has lowered the level", lowered),
            ("pause", upgraded(json!({"pause": true}))),
            ("off", upgraded(json!({"synchronous_mode": false}))),
            (
                "a typo",
                upgraded(json!({"ttl": 30})).key("config", r#"{"synchronous_mode":"fales"}"#),
            ),
        ] {
            assert_eq!(written(&scene), None, "{case}");
        }
    }
}
