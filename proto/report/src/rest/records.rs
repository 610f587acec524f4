//! The keys of a cluster as text, as they are stored in etcd. While etcd is unavailable, `gardenctl` gets a member's
//! cached copy and parses that instead.

use proto::dcs::{
    ClusterView, Entry, FailoverRecord, Initialize, JoinedRecord, Key, Snapshot, SyncRecord,
};
use proto::ids::{LeaseId, Revision};
use serde_json::{Map, Value};

/// The values by key. The failover protocol's keys `/record` and `/fence/*` are omitted, because
/// only members need them.
pub fn texts(view: &ClusterView) -> Map<String, Value> {
    let mut texts = Map::new();
    let mut put = |key: Key, value: String| {
        texts.insert(key.to_string(), Value::String(value));
    };
    if let Some(leader) = view.leader_name() {
        put(Key::Leader, leader.to_string());
    }
    match &view.initialize {
        None => {}
        Some(Initialize::System(id)) => put(Key::Initialize, id.to_string()),
        Some(Initialize::Bootstrapping(_)) => put(Key::Initialize, String::new()),
        Some(Initialize::Invalid(text)) => put(Key::Initialize, text.clone()),
    }
    if let Some(document) = view.config.document() {
        put(Key::Config, Value::Object(document.clone()).to_string());
    }
    if view.status.present {
        put(Key::Status, view.status.to_value());
    }
    if view.history.present {
        put(Key::History, view.history.to_value());
    }
    if let Some(request) = &view.failover {
        let at = request.scheduled_at.as_ref().map(|at| at.text.as_str());
        let (leader, candidate) = (request.leader.as_ref(), request.candidate.as_ref());
        put(Key::Failover, FailoverRecord::value(leader, candidate, at));
    }
    if let Some(leader) = &view.sync.leader {
        let value = SyncRecord::value(leader, &view.sync.standbys, view.sync.quorum);
        put(Key::Sync, value);
    }
    if let Some(joined) = &view.joined {
        put(Key::Joined, JoinedRecord::value(&joined.members));
    }
    for (name, entry) in &view.members {
        put(Key::Member(name.clone()), entry.record.to_value());
    }
    texts
}

/// Builds a snapshot from the output of [`texts`]. Values that are not strings are skipped.
pub fn snapshot(texts: &Map<String, Value>) -> Snapshot {
    let mut snapshot = Snapshot::default();
    for (key, value) in texts {
        let Some(value) = value.as_str() else {
            continue;
        };
        let entry = Entry {
            value: value.to_owned(),
            lease: LeaseId(0),
            created: Revision(1),
            modified: Revision(1),
        };
        snapshot.apply_put(key, entry);
    }
    snapshot
}

#[cfg(test)]
mod tests {
    use super::super::fixture::view;
    use super::*;

    #[test]
    fn records_survive_a_round_trip() {
        let records = [
            ("config", r#"{"ttl":30,"synchronous_mode":true}"#),
            (
                "failover",
                r#"{"leader":"a","member":"b","scheduled_at":"2030-01-01T00:00:00+00:00"}"#,
            ),
            ("history", r#"[[1,5,"no recovery target specified"]]"#),
            ("initialize", "7268616322854375442"),
            ("leader", "a"),
            (
                "members/a",
                r#"{"conn_url":"postgres://h:1/postgres","api_url":"http://h:2/patroni","state":"running"}"#,
            ),
            ("members/b", r#"{"state":"stopped"}"#),
            ("status", r#"{"optime":7}"#),
            ("sync", r#"{"leader":"a","quorum":0,"sync_standby":"b"}"#),
        ];
        let texts = texts(&view(&records));
        let read: Vec<(&str, &str)> = texts
            .iter()
            .filter_map(|(key, value)| Some((key.as_str(), value.as_str()?)))
            .collect();
        let mut sorted = read.clone();
        sorted.sort_unstable();
        assert_eq!(sorted, records);
        let again = ClusterView::read(&snapshot(&texts));
        assert_eq!(super::texts(&again), texts);
        assert_eq!(again.leader_name(), Some(&"a".into()));
    }

    #[test]
    fn an_empty_view_has_no_records() {
        assert_eq!(texts(&ClusterView::default()), Map::new());
        assert_eq!(snapshot(&Map::new()), Snapshot::default());
    }
}
