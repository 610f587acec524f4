//! The order of restarts. If certain parameters are lower on a standby than on its primary, the standby pauses replay
//! or does not start. They are therefore raised on the standbys first, and lowered on the primary first.

use crate::access::cluster::Chosen;
use proto::dcs::MemberRecord;
use proto::ids::MemberName;
use serde_json::Value;
use std::cmp::Ordering;

/// The parameters that must not be lower on a standby; see "Hot Standby" in the PostgreSQL manual.
const ORDERED: [&str; 5] = [
    "max_connections",
    "max_locks_per_transaction",
    "max_prepared_transactions",
    "max_wal_senders",
    "max_worker_processes",
];

/// Which members are restarted first.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum First {
    /// The leader restarts first, because a parameter is lowered.
    Leader,
    /// The standbys restart first, because a parameter is raised.
    Standbys,
    /// The order does not matter.
    Anybody,
}

/// The order that the leader's pending parameter changes require.
pub fn first(leader: &MemberRecord) -> First {
    // A standby that restarts before the leader has lowered a parameter keeps the old value, and needs another restart.
    if lowered(leader) > 0 {
        First::Leader
    } else if changes(leader).any(Ordering::is_lt) {
        First::Standbys
    } else {
        First::Anybody
    }
}

/// How many of the `ORDERED` parameters the pending restart of a member lowers.
pub fn lowered(record: &MemberRecord) -> usize {
    changes(record).filter(|change| change.is_gt()).count()
}

/// The old value compared with the new one, for each `ORDERED` parameter with a pending restart.
fn changes(record: &MemberRecord) -> impl Iterator<Item = Ordering> {
    let reasons = record.pending_restart_reason.as_ref();
    let reasons = reasons.and_then(Value::as_object).into_iter().flatten();
    let number = |change: &Value, key: &str| -> Option<i64> {
        match change.get(key)? {
            Value::String(text) => text.trim().parse().ok(),
            value => value.as_i64(),
        }
    };
    let changes = reasons.filter(|(name, _)| ORDERED.contains(&name.as_str()));
    changes.map(move |(_, change)| number(change, "old_value").cmp(&number(change, "new_value")))
}

/// Sorts the members into the order in which they must be restarted.
pub fn sort(members: &mut [Chosen<'_>], leader: Option<&MemberName>) {
    let is_leader = |name: &MemberName| Some(name) == leader;
    let record = members.iter().find(|(name, _)| is_leader(name));
    match record.map_or(First::Anybody, |(_, record)| first(record)) {
        First::Leader => members.sort_by_key(|(name, _)| !is_leader(name)),
        First::Standbys => members.sort_by_key(|(name, _)| is_leader(name)),
        First::Anybody => {}
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn waiting(reasons: Value) -> MemberRecord {
        MemberRecord {
            pending_restart: true,
            pending_restart_reason: Some(reasons),
            ..MemberRecord::default()
        }
    }

    #[test]
    fn parameters_are_lowered_on_the_leader_first_and_raised_on_the_standbys_first() {
        let change = |old: &str, new: &str| json!({"old_value": old, "new_value": new});
        let (lower, raise) = (change("200", "100"), change("100", "200"));
        for (reasons, expected) in [
            (json!({"max_connections": lower}), First::Leader),
            (json!({"max_connections": raise}), First::Standbys),
            (
                json!({"max_connections": raise, "max_wal_senders": lower}),
                First::Leader,
            ),
            (json!({"shared_buffers": lower}), First::Anybody),
            (json!({}), First::Anybody),
        ] {
            assert_eq!(first(&waiting(reasons.clone())), expected, "{reasons}");
        }
        let record = waiting(json!({"max_connections": raise}));
        let names = ["a", "b", "c"].map(MemberName::from);
        let mut members: Vec<Chosen<'_>> = names.iter().map(|name| (name, &record)).collect();
        sort(&mut members, Some(&"b".into()));
        let sorted: Vec<&str> = members.iter().map(|(name, _)| name.as_str()).collect();
        assert_eq!(sorted, ["a", "c", "b"]);
    }
}
