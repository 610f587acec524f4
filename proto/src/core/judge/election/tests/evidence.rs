//! What counts in an election besides the WAL positions.

use super::*;
use crate::dcs::Trouble;

fn voters() -> Situation {
    situation(json!({"synchronous_mode": "quorum"})).sync("A", &["B", "C"], 1)
}

#[test]
fn a_tie_is_left_to_the_member_with_the_healthier_disk_or_less_to_replay() {
    let fitter = Verdict::PeerIsFitter { peer: "C".into() };
    let tie = || situation(json!({})).answer("C", 50 << 20);
    let sick = tie().with(|s| {
        s.view
            .members
            .get_mut(&MemberName::from("B"))
            .expect("B is a member")
            .record
            .trouble = Some(Trouble::DiskFull)
    });
    assert_eq!(sick.ask("B", 50 << 20), fitter);
    let with = |backlog| tie().race("B", 50 << 20, |race| stand(&Race { backlog, ..*race }));
    assert_eq!((with(8 << 10), with(8 << 20)), (Verdict::Best, fitter));
}

#[test]
fn the_last_leader_confirms_a_standby_that_has_only_an_incomplete_record_more() {
    let returned = voters()
        .answer("A", 100)
        .with(|s| s.status("A").timeline = Some(Timeline(1)));
    let with = |backlog| returned.race("B", 150, |race| stand(&Race { backlog, ..*race }));
    assert_eq!(with(50), Verdict::Best);
    assert!(!with(0).is_yes(), "A was restored from a backup");
}

#[test]
fn without_slots_every_synchronous_standby_votes() {
    let both = |slots: bool| {
        situation(json!({"synchronous_mode": true, "postgresql": {"use_slots": slots}})).sync(
            "A",
            &["B", "C"],
            0,
        )
    };
    assert!(both(true).ask("B", 100).is_yes());
    assert!(!both(false).ask("B", 100).is_yes());
    assert!(both(false).answer("C", 100).ask("B", 100).is_yes());
}

#[test]
fn lag_counts_only_up_to_what_the_synchronous_standbys_had() {
    let loading = voters()
        .answer("C", 100)
        .optime(90 << 20)
        .with(|s| s.view.status.replicated = Some(Lsn(10 << 20)));
    assert_eq!(loading.ask("B", 10 << 20), Verdict::Best);
    let restored = loading.ask("B", 5 << 20);
    assert!(matches!(restored, Verdict::Lagging { .. }), "{restored}");
}

#[test]
fn a_voter_that_has_missed_a_leadership_is_not_named_at_the_promotion() {
    let narrowed = |timeline_of_c| {
        let mut view = voters().view;
        for (name, entry) in &mut view.members {
            entry.record.timeline = Some(Timeline(if name.as_str() == "C" {
                timeline_of_c
            } else {
                2
            }));
        }
        crate::core::judge::quorum::without_diverged(&view, &"B".into())
    };
    assert_eq!(narrowed(2), None);
    assert_eq!(narrowed(1), Some((vec!["B".into()], 0)));
}

#[test]
fn a_leader_hands_over_exactly_if_the_voter_that_may_not_lead_would_elect_the_other() {
    let obstacles: [fn(&mut Situation); 4] = [
        |s| s.status("C").tags = tags(json!({"nofailover": true})),
        |s| s.status("C").watchdog_failed = true,
        |s| s.status("C").locked_out = true,
        |s| s.status("C").position = Lsn(1 << 20),
    ];
    let mut possible = 0;
    for obstacle in obstacles {
        for (position, replays) in [(50, false), (50, true), (51, false)] {
            let mut s = voters().optime(50 << 20).answer("B", 50 << 20);
            s = s.answer("C", position << 20).with(obstacle);
            s.status("C").lower_bound = replays;
            assert!(!s.handover(|_| ()).possible, "beside Patroni");
            for member in s.view.members.values_mut() {
                member.record.capabilities = Some(crate::core::judge::protocol::capabilities());
            }
            let (successors, verdict) = (s.handover(|_| ()), s.ask("B", 50 << 20));
            assert_eq!(successors.possible, verdict.is_yes(), "{successors:?}");
            let switchover = s.handover(|q| q.written = Lsn(50 << 20));
            let shutdown = s.handover(|q| q.at_least = Some(Lsn(50 << 20)));
            assert!(!switchover.possible && !shutdown.possible);
            possible += usize::from(successors.possible);
        }
    }
    assert_eq!(possible, 5);
}
