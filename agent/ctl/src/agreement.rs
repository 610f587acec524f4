//! The election, and every command that chooses or recommends a leader, agree on who may lead.

use crate::access::cluster::Cluster;
use garden_client::etcd::EtcdClient;
use garden_config::EtcdConfig;
use garden_report::overview::{forecast, way_out};
use garden_report::rest::live::{self, Answer};
use garden_report::rest::{HandoverKind, HandoverRequest, peer, records};
use proto::core::judge::election::{self, Handover};
use proto::core::seen::PeerAnswer;
use proto::dcs::Keyspace;
use proto::ids::MemberName;
use proto::time::WallTime;
use proto::wal::Lsn;
use serde_json::{Map, Value, json};

fn object(value: Value) -> Map<String, Value> {
    value.as_object().cloned().expect("an object")
}

/// `a` leads, and its only standby `b` responds with `status`.
fn cluster(status: &Map<String, Value>) -> Cluster {
    let member = |role| json!({"state": "running", "role": role, "timeline": 1, "xlog_location": 9, "api_url": "http://x/"});
    let keys = [
        ("leader", String::from("a")),
        ("members/a", member("primary").to_string()),
        ("members/b", member("replica").to_string()),
    ];
    let texts = keys
        .into_iter()
        .map(|(key, text)| (key.into(), text.into()));
    let config = EtcdConfig {
        endpoints: vec!["http://127.0.0.1:1".into()],
        ..EtcdConfig::default()
    };
    let etcd = EtcdClient::open(&config, Keyspace::new("/service/", "demo")).expect("a client");
    let mut cluster = Cluster::new("demo", None, records::snapshot(&texts.collect()), etcd);
    let answers = [("b".into(), Answer::Status(status.clone()))].into();
    cluster.heard = live::refresh(&mut cluster.view, &answers);
    cluster
}

/// Who accepts `b`, which reports these further fields.
fn acceptors(more: Value) -> Vec<&'static str> {
    let xlog = json!({"received_location": 9, "replayed_location": 9});
    let mut doc =
        object(json!({"state": "running", "role": "replica", "timeline": 1, "xlog": xlog}));
    doc.extend(object(more));
    let (mut cluster, b) = (cluster(&doc), MemberName::from("b"));
    let status = peer::parse(&doc, |_| None);
    let answer = PeerAnswer {
        status: Some(status.clone()),
        ..PeerAnswer::default()
    };
    let answers = [(b.clone(), answer)].into();
    let by_rest = |kind, body| {
        let request = HandoverRequest::parse(kind, &object(body), false, WallTime(0));
        request.is_ok_and(|request| request.judge(&answers).is_ok())
    };
    let by_leader = election::failover_possible(&Handover {
        me: &"a".into(),
        view: &cluster.view,
        answers: &answers,
        config: &cluster.config,
        candidate: None,
        site: None,
        excluded: None,
        any_member: false,
        at_least: None,
        written: Lsn::NONE,
    });
    let record = cluster.view.member(&b).expect("a key");
    let mut found = vec![
        ("election", election::is_candidate(&status)),
        ("leader", by_leader.possible),
        (
            "switchover",
            by_rest(HandoverKind::Switchover, json!({"leader": "a"})),
        ),
        (
            "explain",
            forecast::obstacle(&cluster.facts(), &b, record).is_none(),
        ),
        (
            "roll",
            crate::roll::successors::Successors::of(&cluster)
                .fit
                .contains(&b),
        ),
        (
            "procedure",
            crate::procedure::plan::able_to_lead(&cluster).contains(&b),
        ),
        (
            "failover",
            by_rest(HandoverKind::Failover, json!({"candidate": "b"})),
        ),
    ];
    cluster.view.leader = None;
    cluster.view.members.remove(&"a".into());
    found.push(("way out", way_out::failover(&cluster.facts()).is_some()));
    found
        .into_iter()
        .filter_map(|(who, accepts)| accepts.then_some(who))
        .collect()
}

#[tokio::test]
async fn all_who_choose_a_leader_agree_on_every_obstacle() {
    assert_eq!(acceptors(json!({})).len(), 8);
    for (obstacle, exceptions) in [
        (json!({"tags": {"nofailover": true}}), &[][..]),
        (json!({"tags": {"failover_priority": 0}}), &[]),
        (json!({"watchdog_failed": true}), &[]),
        (
            json!({"watchdog_failed": true, "guardian_unfit": true}),
            &[],
        ),
        (json!({"locked_out": true}), &[]),
        // A procedure replaces the data, and an operator may choose it if there is no other.
        (
            json!({"forked": true}),
            &["procedure", "failover", "way out"],
        ),
    ] {
        assert_eq!(acceptors(obstacle.clone()), exceptions, "{obstacle}");
    }
}
