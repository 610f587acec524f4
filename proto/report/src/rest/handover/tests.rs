use super::*;
use crate::rest::fixture::{object, view};
use HandoverKind::{Failover, Switchover};
use proto::core::seen::PeerStatus;
use proto::time::MonoTime;
use serde_json::json;

const TODAY: WallTime = WallTime(1_784_887_932_000);

fn parse(kind: HandoverKind, body: Value, paused: bool) -> Result<HandoverRequest, Reply> {
    HandoverRequest::parse(kind, &object(body), paused, TODAY)
}

/// Request, body, whether the cluster is paused, and the refusal.
#[rustfmt::skip]
fn refused() -> Vec<(HandoverKind, Value, bool, u16, &'static str)> {
    let at = "2030-01-01T00:00:00Z";
    vec![
        (Failover, json!({"foo": "bar"}), false, 400, "Failover could be performed only to a specific candidate"),
        (Failover, json!({"leader": "a", "candidate": ""}), true, 400, "Failover could be performed only to a specific candidate"),
        (Switchover, json!({"candidate": "b", "scheduled_at": at}), true, 400, "Switchover could be performed only from a specific leader"),
        (Failover, json!({"candidate": "b", "scheduled_at": at}), true, 400, "Failover can't be scheduled"),
        (Switchover, json!({"leader": "a", "scheduled_at": "x"}), true, 400, "Can't schedule switchover in the paused state"),
        (Switchover, json!({"leader": "a", "scheduled_at": "2030-01-01"}), false, 400, "Timezone information is mandatory for the scheduled switchover"),
        (Switchover, json!({"leader": "a", "scheduled_at": "2020-01-01T00:00Z"}), false, 422, "Cannot schedule switchover in the past"),
        (Switchover, json!({"leader": "a", "scheduled_at": 5}), false, 422, "Unable to parse scheduled timestamp. It should be in an unambiguous format, e.g. ISO 8601"),
        (Switchover, json!({"leader": "a"}), true, 400, "Switchover is possible only to a specific candidate in a paused state"),
        (Switchover, json!({"leader": "a", "member": "a"}), false, 400, "Switchover target and source are the same"),
        (Failover, json!({"leader": "a", "candidate": "a"}), false, 400, "Switchover target and source are the same"),
    ]
}

#[test]
fn bodies_are_validated_in_patronis_order() {
    for (kind, body, paused, code, text) in refused() {
        let answer = parse(kind, body.clone(), paused);
        assert_eq!(answer, Err(Reply::new(code, text)), "{body}");
    }
}

#[test]
fn a_failover_that_names_a_leader_is_a_switchover() {
    let request = parse(Failover, json!({"leader": "a", "member": "b"}), true).expect("valid");
    assert_eq!(request.kind, Switchover);
    assert_eq!(request.to_value(), r#"{"leader":"a","member":"b"}"#);
    let body = json!({"leader": "a", "scheduled_at": "2030-01-01 01:00+01"});
    let request = parse(Switchover, body, false).expect("valid");
    assert_eq!(
        request.to_value(),
        r#"{"leader":"a","scheduled_at":"2030-01-01T01:00:00+01:00"}"#
    );
    let now = parse(
        Switchover,
        json!({"leader": "a", "scheduled_at": ""}),
        false,
    );
    assert_eq!(now.expect("valid").scheduled_at, None);
}

const MEMBERS: [(&str, &str); 3] = [
    ("leader", "a"),
    ("members/a", r#"{"api_url":"http://a/"}"#),
    ("members/b", r#"{"api_url":"http://b/"}"#),
];

fn candidates(
    kind: HandoverKind,
    body: Value,
    more: &[(&str, &str)],
    config: Value,
) -> Result<Vec<String>, String> {
    let entries: Vec<_> = MEMBERS.iter().chain(more).copied().collect();
    let config = ClusterConfig::parse(&object(config));
    let request = parse(kind, body, false).expect("valid");
    match request.candidates(&view(&entries), &config) {
        Ok(found) => Ok(found.into_keys().map(|name| name.to_string()).collect()),
        Err(reply) => {
            assert_eq!(reply.code, 412);
            Err(reply.text)
        }
    }
}

#[test]
fn an_impossible_request_is_refused_with_the_reason() {
    let off = json!(null);
    let on = json!({"synchronous_mode": true});
    let quorum = json!({"synchronous_mode": "quorum"});
    let sync = [
        ("sync", r#"{"leader":"a","sync_standby":"c"}"#),
        ("members/c", "{}"),
    ];
    let from_a = json!({"leader": "a"});
    let to_b = json!({"leader": "a", "candidate": "b"});
    let err = |text: &str| Err(text.to_owned());
    let names = |list: &[&str]| Ok(list.iter().map(|n| (*n).to_owned()).collect());
    assert_eq!(
        candidates(Switchover, json!({"leader": "x"}), &[], off.clone()),
        err("leader name does not match")
    );
    assert_eq!(
        candidates(Switchover, to_b.clone(), &sync, on.clone()),
        err("candidate name does not match with sync_standby")
    );
    assert_eq!(
        candidates(Switchover, to_b.clone(), &sync, quorum),
        names(&["b"])
    );
    assert_eq!(
        candidates(Failover, json!({"candidate": "b"}), &sync, on.clone()),
        names(&["b"])
    );
    assert_eq!(
        candidates(
            Switchover,
            json!({"leader": "a", "candidate": "z"}),
            &[],
            off.clone()
        ),
        err("candidate does not exists")
    );
    assert_eq!(
        candidates(Switchover, from_a.clone(), &[], on.clone()),
        err("switchover is not possible: can not find sync_standby")
    );
    assert_eq!(
        candidates(Switchover, from_a.clone(), &sync, on),
        names(&[]),
        "c has no REST URL"
    );
    assert_eq!(
        candidates(Switchover, from_a.clone(), &[], off.clone()),
        names(&["b"])
    );
    let alone = [("members/b", "{}")];
    assert_eq!(
        candidates(Switchover, from_a, &alone, off),
        err("switchover is not possible: cluster does not have members except leader")
    );
}

#[test]
fn one_good_candidate_is_enough() {
    let request = parse(Failover, json!({"candidate": "b"}), false).expect("valid");
    let answers = |list: Vec<Option<PeerStatus>>| {
        let answer = |status| PeerAnswer {
            asked_at: MonoTime(0),
            status,
            ..PeerAnswer::default()
        };
        let names = (0..).map(|n: u32| MemberName::new(n.to_string()));
        request.judge(&names.zip(list.into_iter().map(answer)).collect())
    };
    let tagged = |tags: Value| PeerStatus {
        tags: object(tags),
        ..PeerStatus::default()
    };
    let bad = [
        None,
        Some(tagged(json!({"nofailover": true}))),
        Some(tagged(json!({"failover_priority": 0}))),
        Some(PeerStatus {
            watchdog_failed: true,
            ..PeerStatus::default()
        }),
        Some(PeerStatus {
            agent_only: true,
            ..PeerStatus::default()
        }),
    ];
    let text = "failover is not possible: no good candidates have been found";
    assert_eq!(answers(bad.to_vec()), Err(Reply::new(412, text)));
    let mut one_good = bad.to_vec();
    one_good.push(Some(tagged(
        json!({"nofailover": false, "failover_priority": 0}),
    )));
    assert_eq!(answers(one_good), Ok(()));
}

#[test]
fn the_result_is_read_from_the_records() {
    let to_b = parse(Switchover, json!({"leader": "a", "candidate": "b"}), false).expect("valid");
    let open = parse(Switchover, json!({"leader": "a"}), false).expect("valid");
    let forced = parse(Failover, json!({"candidate": "b"}), false).expect("valid");
    let before = MemberName::from("a");
    let see = |request: &HandoverRequest, entries: &[(&str, &str)]| {
        request
            .progress(&view(entries), Some(&before), Revision(5))
            .map(|reply| (reply.code, reply.text))
    };
    let key = ("failover", r#"{"leader":"a","member":"b"}"#);
    let said = |code, text: &str| Some((code, text.to_owned()));
    assert_eq!(see(&to_b, &[("leader", "a"), key]), None);
    assert_eq!(see(&to_b, &[key]), None, "nobody leads yet");
    assert_eq!(
        see(&to_b, &[("failover", "{}")]),
        None,
        "the new leader is about to come"
    );
    assert_eq!(
        see(&to_b, &[("leader", "b"), key]),
        said(200, "Successfully switched over to \"b\"")
    );
    assert_eq!(
        see(&to_b, &[("leader", "c")]),
        said(200, "Switched over to \"c\" instead of \"b\"")
    );
    assert_eq!(
        see(&open, &[("leader", "c")]),
        said(200, "Successfully switched over to \"c\"")
    );
    assert_eq!(
        see(&forced, &[("leader", "c")]),
        said(200, "Failed over to \"c\" instead of \"b\"")
    );
    assert_eq!(
        see(&forced, &[("leader", "a"), ("failover", "{}")]),
        said(503, "Failover failed")
    );
    let old = to_b.progress(&view(&[("leader", "c")]), Some(&before), Revision(6));
    assert_eq!(old, None, "a view from before the request says nothing");
    let waited = HandoverRequest::patience(&ClusterConfig::default());
    assert_eq!(
        to_b.undecided(waited).text,
        "Switchover status unknown after 20 seconds; operation may still be in progress"
    );
}

/// An agent applies its own writes before the watch delivers earlier ones, such as the request.
#[test]
fn a_view_that_has_skipped_the_request_reports_no_failure() {
    let open = parse(Switchover, json!({"leader": "a"}), false).expect("valid");
    let written = Revision(6);
    for entries in [
        &[("leader", "a")][..],
        &[("leader", "a"), ("failover", "{}")],
    ] {
        let mut view = view(entries);
        view.revision = Revision(7);
        assert_eq!(open.progress(&view, Some(&"a".into()), written), None);
    }
}

#[test]
fn replacing_a_scheduled_switchover_is_reported() {
    let now = parse(Switchover, json!({"leader": "a", "candidate": "b"}), false).expect("valid");
    let standing = |value| now.drops(&view(&[("failover", value)]));
    let at = "2030-01-01T00:00:00+00:00";
    let scheduled = format!(r#"{{"leader":"a","member":"c","scheduled_at":"{at}"}}"#);
    assert_eq!(
        standing(&scheduled),
        Some(format!(
            "the switchover to c that was scheduled for {at} is dropped"
        ))
    );
    for nothing in ["{}", r#"{"leader":"a"}"#] {
        assert_eq!(standing(nothing), None, "{nothing}");
    }
}

#[test]
fn the_lock_alone_is_no_success_while_pre_promote_may_refuse() {
    let to_b = parse(Switchover, json!({"leader": "a", "candidate": "b"}), false).expect("valid");
    let ours = proto::core::judge::protocol::capabilities();
    let code = |leader: &str, role: &str| {
        let member = json!({"role": role, "garden": ours}).to_string();
        let view = view(&[
            ("leader", leader),
            ("members/b", &member),
            ("failover", "{}"),
        ]);
        let reply = to_b.progress(&view, Some(&"a".into()), Revision(5));
        reply.map(|reply| reply.code)
    };
    assert_eq!(code("b", "replica"), None);
    assert_eq!(code("b", "primary"), Some(200));
    assert_eq!(code("a", "replica"), Some(503));
}

const IN_SITES: [(&str, &str); 3] = [
    ("members/c", r#"{"api_url":"http://c/","site":"west"}"#),
    ("members/d", r#"{"api_url":"http://d/","site":"east"}"#),
    ("sync", r#"{"leader":"a","sync_standby":"d"}"#),
];

#[test]
fn a_site_limits_the_candidates_unless_one_is_named() {
    let to = |site: &str, config| {
        let body = json!({"leader": "a", "site": site});
        candidates(Switchover, body, &IN_SITES, config).map(|names| names.concat())
    };
    let refusal = |why: &str| Err(format!("switchover is not possible: can not find {why}"));
    assert_eq!(to("west", json!({})), Ok("c".into()));
    assert_eq!(to("north", json!({})), refusal("members in site north"));
    let on = json!({"synchronous_mode": true});
    assert_eq!(to("west", on), refusal("sync_standby"));
    let stored = |body| parse(Switchover, body, false).expect("valid").to_value();
    let body = json!({"leader": "a", "site": "west"});
    assert_eq!(stored(body), r#"{"leader":"a","site":"west"}"#);
    let body = json!({"leader": "a", "site": "west", "candidate": "b"});
    assert_eq!(stored(body), r#"{"leader":"a","member":"b"}"#);
}

#[test]
fn a_leader_in_another_site_is_not_reported_as_a_success() {
    let request = parse(Switchover, json!({"leader": "a", "site": "west"}), false).expect("valid");
    let text = |leader| {
        let entries = [IN_SITES[0], IN_SITES[1], ("leader", leader)];
        let reply = request.progress(&view(&entries), Some(&"a".into()), Revision(0));
        reply.expect("a result").text
    };
    assert_eq!(text("c"), r#"Successfully switched over to "c""#);
    assert_eq!(text("d"), r#"Switched over to "d" instead of "site west""#);
}
