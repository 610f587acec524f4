//! Elections in clusters that have been through promotions: whose timeline counts, and who needs votes.

use super::*;

/// A cluster of only garden-agent members whose leader, A, is on timeline 2, as `/history` says.
fn native() -> Situation {
    situation(json!({"synchronous_mode": "quorum"})).with(|s| {
        for entry in s.view.members.values_mut() {
            entry.record.capabilities = Some(Default::default());
        }
        s.timeline = Some(Timeline(2));
        s.view.record = Some(RecordEntry {
            record: serde_json::from_value(json!({
                "v": 1, "epoch": 2, "owner": "A", "session": "", "seq": 0, "state": "held",
                "l_ms": 1, "w_ms": 1, "members": []
            }))
            .expect("a record"),
            modified: Revision(1),
        });
        s.view.history = history(1, "A");
    })
}

fn history(last: u32, leader: &str) -> HistoryRecord {
    HistoryRecord {
        modified: None,
        present: true,
        lines: vec![HistoryLine {
            timeline: Timeline(last),
            lsn: Lsn(5),
            reason: String::new(),
            timestamp: None,
            new_leader: Some(leader.into()),
        }],
    }
}

#[test]
fn a_manually_created_timeline_does_not_outrank_a_leaders_timeline() {
    let by_hand = || {
        native()
            .sync("A", &["B", "C"], 2)
            .answer("B", 10)
            .answer("C", 90)
            .with(|s| {
                s.status("B").timeline = Some(Timeline(2));
                s.status("C").timeline = Some(Timeline(3));
            })
    };
    assert_eq!(by_hand().ask("A", 50), Verdict::Best);
    let on_it = by_hand().with(|s| s.timeline = Some(Timeline(3)));
    assert_eq!(
        on_it.ask("C", 90),
        Verdict::PeerOnClaimedTimeline {
            peer: "B".into(),
            its: Timeline(2),
            mine: Timeline(3)
        }
    );
    // A Patroni member has led since, so a timeline that `/history` does not list yet may still be
    // a leader's.
    let newer = Verdict::PeerOnNewerTimeline {
        peer: "C".into(),
        its: Timeline(3),
        mine: Timeline(2),
    };
    let patroni =
        by_hand().with(|s| s.view.record.as_mut().expect("set").record.owner = "P".into());
    assert_eq!(patroni.ask("A", 50), newer);
    let claimed = by_hand().with(|s| s.view.history = history(2, "C"));
    assert_eq!(claimed.ask("A", 50), newer);
}

/// B was promoted, acknowledged commits that A lacks, and died before it put itself into `/sync`.
#[test]
fn the_leader_in_the_key_needs_votes_when_another_promotion_has_begun() {
    let alone = || native().sync("A", &["B", "C"], 1);
    assert_eq!(alone().ask("A", 50), Verdict::Best);
    let superseded = alone().with(|s| s.view.history = history(2, "B"));
    let short = Verdict::NotEnoughVotes { have: 0, need: 1 };
    assert_eq!(superseded.ask("A", 50), short);
    let ours = alone().with(|s| s.view.history = history(2, "A"));
    assert_eq!(ours.ask("A", 50), Verdict::Best, "its own promotion failed");
}

#[test]
fn garden_agent_members_compare_timelines_before_positions() {
    let ours = |timeline: u32| {
        situation(json!({})).answer("C", 50).with(|s| {
            s.status("C").timeline = Some(Timeline(timeline));
            s.timeline = Some(Timeline(2));
            let c = s
                .view
                .members
                .get_mut(&MemberName::from("C"))
                .expect("exists");
            c.record.capabilities = Some(Default::default());
        })
    };
    assert_eq!(
        ours(3).ask("B", 100),
        Verdict::PeerOnNewerTimeline {
            peer: "C".into(),
            its: Timeline(3),
            mine: Timeline(2)
        }
    );
    assert_eq!(
        ours(1).ask("B", 10),
        Verdict::Best,
        "its larger number means nothing"
    );
    let patroni = ours(3).with(|s| {
        s.view
            .members
            .get_mut(&MemberName::from("C"))
            .expect("exists")
            .record
            .capabilities = None;
    });
    assert_eq!(
        patroni.ask("B", 100),
        Verdict::Best,
        "it compares by position, so we must too"
    );
}

/// B was promoted, acknowledged commits with C as its synchronous standby, and died before it updated `/sync`. The key
/// still names A, which lacks those commits.
#[test]
fn the_leader_in_the_sync_key_needs_votes_after_another_promotion() {
    let alone = situation(json!({"synchronous_mode": "quorum"})).sync("A", &["B", "C"], 1);
    assert!(alone.ask("A", 100).is_yes());
    let superseded = alone.with(|s| {
        s.view.history = HistoryRecord {
            present: true,
            lines: vec![HistoryLine {
                timeline: Timeline(1),
                lsn: Lsn(100),
                reason: "claimed for a promotion".into(),
                timestamp: None,
                new_leader: Some("B".into()),
            }],
            modified: Some(Revision(2)),
        };
    });
    assert!(!superseded.ask("A", 100).is_yes());
    // A also needs votes if it has received part of B's WAL.
    let followed = superseded.with(|s| s.timeline = Some(Timeline(2)));
    assert!(!followed.ask("A", 100).is_yes());
}

/// B was promoted manually, at an unknown position on a leader's timeline.
#[test]
fn a_manually_promoted_member_gives_no_vote() {
    let by_hand = |timeline: u32| {
        native()
            .sync("A", &["B", "C"], 1)
            .answer("B", 40)
            .with(|s| s.status("B").timeline = Some(Timeline(timeline)))
    };
    assert_eq!(by_hand(2).ask("C", 50), Verdict::Best);
    let short = Verdict::NotEnoughVotes { have: 0, need: 1 };
    assert_eq!(by_hand(3).ask("C", 50), short);
}

/// The cluster is on its first timeline still, and /history is empty.
#[test]
fn before_the_first_promotion_the_timeline_of_the_leader_counts() {
    let first = native().answer("C", 40).with(|s| {
        s.view.history = HistoryRecord::default();
        s.timeline = Some(Timeline(1));
        s.status("C").timeline = Some(Timeline(2));
        let a = s.view.members.get_mut(&MemberName::from("A"));
        a.expect("a member").record.timeline = Some(Timeline(1));
    });
    assert_eq!(first.ask("B", 50), Verdict::Best);
}

/// The leader's key no longer shows its timeline after its server has stopped.
#[test]
fn the_timeline_of_the_leader_is_remembered_while_its_server_is_gone() {
    let by_hand = |remembered: Option<u32>| {
        let first = native().answer("C", 60).with(|s| {
            s.view.history = HistoryRecord::default();
            s.timeline = Some(Timeline(2));
            s.status("C").timeline = Some(Timeline(1));
            s.last_timeline = remembered.map(Timeline);
        });
        first.ask("B", 50)
    };
    let refused = Verdict::PeerOnClaimedTimeline {
        peer: "C".into(),
        its: Timeline(1),
        mine: Timeline(2),
    };
    assert_eq!(by_hand(Some(1)), refused);
    assert_eq!(by_hand(None), Verdict::Best, "nothing tells that it was");
}

/// The promoted member died before it updated `/sync`, which still names the previous leader and a standby that has
/// been reinitialized since.
#[test]
fn the_member_promoted_last_needs_no_votes() {
    let last = |by: &str| {
        native().sync("A", &["B", "C"], 1).with(|s| {
            s.view.history = history(1, by);
            s.timeline = Some(Timeline(2));
        })
    };
    assert_eq!(last("B").ask("B", 50), Verdict::Best);
    let short = Verdict::NotEnoughVotes { have: 0, need: 1 };
    assert_eq!(last("C").ask("B", 50), short);
    let not_promoted = last("B").with(|s| s.timeline = Some(Timeline(1)));
    assert!(!not_promoted.ask("B", 50).is_yes());
}

/// The last leader may have been restored from a backup.
#[test]
fn more_wal_than_the_last_leader_does_not_replace_votes() {
    let s = native()
        .sync("C", &["A", "B"], 1)
        .answer("C", 50)
        .with(|s| {
            s.view.history = history(1, "C");
            s.timeline = Some(Timeline(2));
            s.status("C").timeline = Some(Timeline(2));
        });
    assert_eq!(s.ask("B", 60), Verdict::NotEnoughVotes { have: 0, need: 1 });
}

#[test]
fn without_votes_a_peer_that_replays_its_own_wal_is_waited_for() {
    let replays = |config: Value| {
        let s = situation(config).answer("C", 50);
        s.with(|s| s.status("C").lower_bound = true)
    };
    let waits = Verdict::PeerReplays {
        peer: "C".into(),
        enough: true,
    };
    assert_eq!(replays(json!({})).ask("B", 100), waits);
    let on = replays(json!({"synchronous_mode": true})).sync("A", &["B", "C"], 0);
    assert_eq!(
        on.ask("B", 100),
        Verdict::Best,
        "both have what was acknowledged"
    );
}

#[test]
fn a_switchover_candidate_needs_no_votes_only_with_all_wal_of_the_stopped_leader() {
    use crate::dcs::RecordState::{Held, Released};
    let wins_if = |pause, state, end: Option<(u32, u64)>| {
        let asked = native().sync("A", &["B", "C"], 1).with(|s| {
            let record = &mut s.view.record.as_mut().expect("a record").record;
            record.state = state;
            s.config.pause = pause;
            record.final_position = end.map(|(timeline, lsn)| (Timeline(timeline), Lsn(lsn)));
            s.view.failover = Some(switchover("A", Some("B")));
        });
        asked.ask("B", 100).is_yes()
    };
    let wins = |state, end| wins_if(false, state, end);
    assert!(wins(Released, Some((2, 100))));
    assert!(!wins_if(true, Released, Some((2, 100))));
    assert!(!wins(Released, Some((2, 99))));
    assert!(!wins(Released, Some((2, 101))));
    assert!(!wins(Released, Some((1, 100))));
    assert!(!wins(Released, None));
    assert!(!wins(Held, Some((2, 100))));
}

/// C led on timeline 1, and wrote more unacknowledged WAL there than its successor has written since.
#[test]
fn a_voter_on_a_newer_timeline_wins_although_its_key_has_expired() {
    let returned = native().sync("A", &["B"], 0).answer("B", 50).with(|s| {
        s.timeline = Some(Timeline(1));
        s.status("B").timeline = Some(Timeline(2));
        s.config.failsafe_mode = Some(true);
        s.view.failsafe = Some(FailsafeRecord {
            members: ["A", "B", "C"].map(|n| (n.into(), n.to_owned())).into(),
            ..FailsafeRecord::default()
        });
        s.view.members.retain(|name, _| name.as_str() == "C");
    });
    let newer = Verdict::PeerOnNewerTimeline {
        peer: "B".into(),
        its: Timeline(2),
        mine: Timeline(1),
    };
    assert_eq!(returned.ask("C", 90), newer);
}
