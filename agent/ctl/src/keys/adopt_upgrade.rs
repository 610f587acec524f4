//! `adopt-upgrade`: gives a stopped cluster the system identifier that `pg_upgrade` has assigned.
//!
//! The leader's lease record (`/record`) is kept. It proves that the last leader has stopped, so the upgraded leader
//! need not wait for a lease to expire. Once `/initialize` has the new identifier, an agent with a data directory of
//! the old version refuses to run (S8).

use crate::access::session::Session;
use crate::args::AdoptUpgrade;
use crate::error::{CtlError, CtlResult, declined, says};
use crate::output::console::confirm;
use crate::say;
use proto::dcs::{ClusterView, Compare, Initialize, Key, RecordEntry, RecordState, Txn};
use proto::ids::SystemId;
use proto::procedure::commit::new_identity;
use std::io::Read;
use std::path::Path;

/// `adopt-upgrade`.
pub async fn adopt_upgrade(session: &Session, args: AdoptUpgrade) -> CtlResult<()> {
    let name = args.cluster_name.as_deref();
    let cluster = session.cluster_or(name, args.group).await?;
    let (scope, new) = (&cluster.scope, system_id(&args.data_dir)?);
    let (old, entry) = match stopped(&cluster.view, cluster.config.pause) {
        Ok(found) => found,
        Err((text, advice)) => return says(format!("{text}; nothing was changed"), advice),
    };
    let leader = &entry.record.owner;
    if old == new {
        say!("Cluster {scope} has the system identifier {new} already.");
        return Ok(());
    }
    let urls = session.own_agent().zip(entry.record.api_url.as_deref());
    if urls.is_some_and(|(here, last)| here != last) {
        return says(
            format!(
                "{leader} was the last leader, so only its data directory is certain to have all commits"
            ),
            format!("upgrade the data directory of {leader}, and run this command there"),
        );
    }
    let question = format!(
        "Are you sure that {} is the upgraded data directory of {leader}?",
        args.data_dir.display()
    );
    if !args.force.force && !confirm(&question)? {
        return declined("Aborted, nothing was changed");
    }
    let when = vec![
        Compare::Unchanged(Key::Record, entry.modified),
        Compare::Absent(Key::Leader),
        Compare::Value(Key::Initialize, old.to_string()),
    ];
    let then = new_identity(&cluster.view, new);
    if !cluster.commit(&Txn::when(when, then)).await? {
        return says(
            "the cluster has changed in the meantime; nothing was changed",
            "check with `gardenctl list` that no agent runs, and run the command again",
        );
    }
    say!(
        "Cluster {scope} has the system identifier {new} now, instead of {old}. Start the agent of {leader} first."
    );
    Ok(())
}

/// The system identifier and the leader's lease record (`/record` in etcd) of a cluster that was
/// shut down cleanly. The error contains the reason for the refusal, and advice.
fn stopped(
    view: &ClusterView,
    paused: bool,
) -> Result<(SystemId, &RecordEntry), (String, &'static str)> {
    const STOP: &str = "stop the agents of all standbys, and then that of the leader";
    const REMOVE: &str = "if you are certain that no PostgreSQL of this cluster runs, use `gardenctl remove` instead. The \
        upgraded member then waits for ttl, and its unlogged tables are emptied";
    let Some(Initialize::System(old)) = view.initialize else {
        return Err((
            "etcd has no system identifier of this cluster".into(),
            "check the name of the cluster. If its keys were removed, start the upgraded member: it leads after ttl",
        ));
    };
    // A member's key stays in etcd for a while after its agent has stopped.
    let running = view.members.iter().find(|(_, m)| m.record.is_running());
    if let Some(name) = view.leader_name().or(running.map(|(name, _)| name)) {
        return Err((format!("the agent of {name} still runs"), STOP));
    }
    if paused {
        return Err((
            "the cluster is paused, so PostgreSQL may run without its agent".into(),
            REMOVE,
        ));
    }
    match &view.record {
        Some(entry) if entry.record.state == RecordState::Released => Ok((old, entry)),
        _ => Err((
            "etcd does not show that the last leader has shut down".into(),
            REMOVE,
        )),
    }
}

/// Reads the system identifier, which is the first field of `pg_control` in all PostgreSQL versions.
fn system_id(data_dir: &Path) -> CtlResult<SystemId> {
    let path = data_dir.join("global/pg_control");
    let mut bytes = [0; 8];
    let read = std::fs::File::open(&path).and_then(|mut file| file.read_exact(&mut bytes));
    read.map_err(|source| CtlError::Io {
        what: format!("failed to read {}", path.display()),
        source,
    })?;
    Ok(SystemId(u64::from_ne_bytes(bytes)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use garden_report::rest::records::snapshot;
    use serde_json::{Value, json};

    const ID: &str = "7268616322854375442";

    fn refusal(keys: &Value, paused: bool) -> Option<String> {
        let view = ClusterView::read(&snapshot(keys.as_object().expect("an object")));
        stopped(&view, paused).err().map(|(text, _)| text)
    }

    fn record(state: &str) -> String {
        let record = json!({"v": 1, "epoch": 3, "owner": "a", "session": "s", "seq": 1, "state": state,
            "l_ms": 1000, "w_ms": 2000, "members": ["a"]});
        record.to_string()
    }

    /// In each refused case a primary of the old version may still run.
    #[test]
    fn only_a_cleanly_stopped_cluster_gets_a_new_identifier() {
        let released = json!({"initialize": ID, "record": record("released")});
        assert_eq!(refusal(&released, false), None);
        assert!(refusal(&released, true).is_some_and(|text| text.contains("paused")));
        for (keys, expected) in [
            (json!({}), "no system identifier"),
            (json!({"initialize": ID}), "has shut down"),
            (
                json!({"initialize": ID, "record": record("held")}),
                "has shut down",
            ),
            (
                json!({"initialize": ID, "record": record("compatible")}),
                "has shut down",
            ),
            (
                json!({"initialize": ID, "record": record("released"), "members/b": r#"{"state": "running"}"#}),
                "b still runs",
            ),
        ] {
            let text = refusal(&keys, false).unwrap_or_default();
            assert!(text.contains(expected), "{keys}: {text}");
        }
    }
}
