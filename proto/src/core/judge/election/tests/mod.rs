//! Which member may lead, given the status responses of the other members.

mod evidence;
mod sites;
mod timelines;

use super::*;
use crate::dcs::{FailsafeRecord, RecordEntry, Schedule, SyncRecord};
use crate::dcs::{HistoryLine, HistoryRecord, MemberEntry, MemberRecord};
use crate::ids::{LeaseId, Revision};
use crate::time::MonoTime;
use serde_json::{Map, Value, json};

/// A cluster of A (the last leader), B, C and others. A member responds only if the test sets a
/// response.
struct Situation {
    view: ClusterView,
    config: ClusterConfig,
    tags: Tags,
    timeline: Option<Timeline>,
    last_timeline: Option<Timeline>,
    answers: BTreeMap<MemberName, PeerAnswer>,
}

fn tags(value: Value) -> Map<String, Value> {
    value.as_object().cloned().unwrap_or_default()
}

fn member(name: &str, more: Map<String, Value>) -> (MemberName, MemberEntry) {
    let record = MemberRecord {
        api_url: Some(format!("http://{name}:8008/patroni")),
        tags: more,
        ..MemberRecord::default()
    };
    (
        name.into(),
        MemberEntry {
            record,
            lease: LeaseId(1),
            modified: Revision(1),
        },
    )
}

fn situation(config: Value) -> Situation {
    let mut view = ClusterView::default();
    view.members
        .extend(["A", "B", "C"].map(|n| member(n, Map::new())));
    Situation {
        view,
        config: ClusterConfig::parse(&tags(config)),
        tags: Tags::default(),
        timeline: Some(Timeline(1)),
        last_timeline: None,
        answers: BTreeMap::new(),
    }
}

fn switchover(leader: &str, candidate: Option<&str>) -> FailoverRecord {
    FailoverRecord {
        old_primary_is_down: false,
        now: false,
        wait: false,
        drop_logical_slots: false,
        accept_damage: false,
        leader: Some(leader.into()),
        candidate: candidate.map(Into::into),
        site: None,
        scheduled_at: None,
        by: None,
        modified: Revision(1),
    }
}

impl Situation {
    fn answer(mut self, name: &str, position: u64) -> Self {
        self.status(name).position = Lsn(position);
        self
    }

    fn status(&mut self, name: &str) -> &mut PeerStatus {
        let empty = PeerAnswer {
            asked_at: MonoTime(0),
            status: Some(PeerStatus::default()),
            ..PeerAnswer::default()
        };
        self.answers
            .entry(name.into())
            .or_insert(empty)
            .status
            .as_mut()
            .expect("was given")
    }

    fn sync(mut self, leader: &str, standbys: &[&str], quorum: u32) -> Self {
        self.view.sync = SyncRecord {
            leader: Some(leader.into()),
            standbys: standbys.iter().map(|s| (*s).to_owned()).collect(),
            quorum,
            modified: Some(Revision(1)),
        };
        self
    }

    fn optime(mut self, lsn: u64) -> Self {
        self.view.status.optime = Some(Lsn(lsn));
        self
    }

    fn with(mut self, change: impl FnOnce(&mut Self)) -> Self {
        change(&mut self);
        self
    }

    fn ask(&self, me: &str, position: u64) -> Verdict {
        self.race(me, position, stand)
    }

    fn race<T>(&self, me: &str, position: u64, question: impl Fn(&Race<'_>) -> T) -> T {
        let leader = MemberName::from("A");
        let last = LastLocked {
            leader: Some(leader),
            members: [("A".into(), String::from("http://A"))].into(),
            timeline: self.last_timeline,
            ..LastLocked::default()
        };
        question(&Race {
            me: &me.into(),
            tags: &self.tags,
            position: Lsn(position),
            timeline: self.timeline,
            by_hand: false,
            view: &self.view,
            last: &last,
            answers: &self.answers,
            config: &self.config,
            backlog: 0,
        })
    }

    fn handover(&self, change: impl FnOnce(&mut Handover<'_>)) -> Successors {
        let me = MemberName::from("A");
        let mut question = self.question(&me);
        change(&mut question);
        failover_possible(&question)
    }

    fn question<'a>(&'a self, me: &'a MemberName) -> Handover<'a> {
        Handover {
            me,
            view: &self.view,
            answers: &self.answers,
            config: &self.config,
            candidate: None,
            site: None,
            excluded: None,
            any_member: false,
            at_least: None,
            written: Lsn::NONE,
        }
    }
}

impl Verdict {
    fn is_yes(&self) -> bool {
        matches!(self, Self::Best | Self::Requested)
    }
}

#[test]
fn asynchronous_races_follow_the_published_vectors() {
    let plain = || situation(json!({}));
    assert_eq!(plain().answer("C", 100).ask("B", 100), Verdict::Best);
    assert_eq!(
        plain().answer("C", 100).ask("B", 90),
        Verdict::PeerAhead {
            peer: "C".into(),
            its: Lsn(100),
            mine: Lsn(90)
        }
    );
    assert_eq!(
        plain().ask("B", 50),
        Verdict::Best,
        "nobody answers; C may be ahead"
    );
    let with_primary = plain().with(|s| s.status("A").is_primary = true);
    assert_eq!(
        with_primary.ask("B", 100),
        Verdict::PeerIsPrimary { peer: "A".into() }
    );
    let barred = with_primary.with(|s| s.status("A").tags = tags(json!({"nofailover": true})));
    assert_eq!(barred.ask("B", 100), Verdict::Best);
    let preferred = plain()
        .answer("C", 100)
        .with(|s| s.status("C").tags = tags(json!({"failover_priority": 2})));
    assert_eq!(
        preferred.ask("B", 100),
        Verdict::HigherPriority {
            peer: "C".into(),
            its: 2,
            mine: 1
        }
    );
    assert_eq!(
        plain().optime(10_000_000).ask("B", 50),
        Verdict::Lagging {
            behind: 9_999_950,
            limit: 1_048_576
        }
    );
}

#[test]
fn synchronous_races_follow_the_published_vectors() {
    let on = || situation(json!({"synchronous_mode": true})).sync("A", &["B"], 0);
    assert_eq!(on().ask("B", 100), Verdict::Best);
    assert_eq!(
        on().answer("A", 200).ask("B", 100),
        Verdict::Best,
        "A's excess is unacknowledged"
    );
    assert_eq!(on().answer("C", 500).ask("C", 500), Verdict::NotSynchronous);
    assert_eq!(
        on().answer("C", 500).ask("B", 100),
        Verdict::Best,
        "C does not count"
    );
}

#[test]
fn no_member_defers_to_a_standby_that_rejects_its_agent() {
    let ahead = || situation(json!({})).answer("C", 200);
    assert_ne!(ahead().ask("B", 100), Verdict::Best);
    let locked_out = ahead().with(|s| s.status("C").locked_out = true);
    assert_eq!(locked_out.ask("B", 100), Verdict::Best);
}

#[test]
fn quorum_races_follow_the_published_vectors() {
    let voters = || {
        situation(json!({"synchronous_mode": "quorum"}))
            .sync("A", &["B", "C", "D"], 1)
            .with(|s| {
                s.view
                    .members
                    .extend([member("D", tags(json!({"nofailover": true})))])
            })
            .with(|s| s.status("D").tags = tags(json!({"nofailover": true})))
            .with(|s| s.answers.clear())
    };
    let barred_d = |s: Situation| {
        s.answer("D", 100)
            .with(|s| s.status("D").tags = tags(json!({"nofailover": true})))
    };
    assert_eq!(voters().answer("C", 100).ask("B", 100), Verdict::Best);
    let short = Verdict::NotEnoughVotes { have: 0, need: 1 };
    // Unlike in Patroni, a member that cannot be promoted votes, unless it is ahead.
    assert_eq!(barred_d(voters()).ask("B", 100), Verdict::Best);
    assert_eq!(barred_d(voters()).ask("B", 99), short);
    assert_eq!(voters().ask("B", 100), short);
    assert_eq!(voters().ask("A", 100), Verdict::Best);
    let preferred = voters()
        .answer("C", 100)
        .with(|s| s.status("C").tags = tags(json!({"failover_priority": 2})));
    assert_eq!(
        preferred.ask("B", 100),
        Verdict::HigherPriority {
            peer: "C".into(),
            its: 2,
            mine: 1
        }
    );
    let outsider = || situation(json!({"synchronous_mode": "quorum"})).sync("A", &["B", "C"], 1);
    assert_eq!(
        outsider().answer("B", 100).ask("E", 100),
        Verdict::NotEnoughVotes { have: 0, need: 1 }
    );
    assert_eq!(
        outsider().answer("B", 100).answer("C", 100).ask("E", 100),
        Verdict::Best
    );
}

#[test]
fn a_higher_priority_blocks_neither_a_switchover_nor_the_only_electable_member() {
    let c_is_preferred = || {
        situation(json!({"synchronous_mode": "quorum"}))
            .sync("A", &["B", "C"], 1)
            .answer("C", 100)
            .with(|s| s.status("C").tags = tags(json!({"failover_priority": 2})))
    };
    let switchover = c_is_preferred().with(|s| {
        s.view.failover = Some(switchover("A", Some("B")));
    });
    // Without the vote of B, only the last leader can be elected.
    let verdicts = [switchover.ask("B", 100), c_is_preferred().ask("A", 100)];
    assert_eq!(verdicts, [Verdict::Best, Verdict::Best]);
    let all_up = c_is_preferred().answer("B", 100).ask("A", 100);
    assert!(
        matches!(all_up, Verdict::HigherPriority { .. }),
        "{all_up:?}"
    );
}

/// The wait for a preferred peer ends by itself, so it must not hide a lack of votes.
#[test]
fn votes_are_checked_before_priorities() {
    let s = situation(json!({"synchronous_mode": "quorum"}))
        .sync("A", &["B", "C", "D"], 2)
        .answer("C", 100)
        .with(|s| s.status("C").tags = tags(json!({"failover_priority": 2})));
    assert_eq!(
        s.ask("B", 100),
        Verdict::NotEnoughVotes { have: 1, need: 2 }
    );
}

#[test]
fn a_voter_without_position_gives_no_vote() {
    let s = situation(json!({"synchronous_mode": "quorum"}))
        .sync("A", &["B", "C"], 1)
        .answer("C", 0);
    assert_eq!(
        s.ask("B", 100),
        Verdict::NotEnoughVotes { have: 0, need: 1 }
    );
}

#[test]
fn a_key_with_a_quorum_needs_votes_in_mode_on_too() {
    let s = situation(json!({"synchronous_mode": true})).sync("A", &["B", "C"], 1);
    assert_eq!(
        s.ask("B", 100),
        Verdict::NotEnoughVotes { have: 0, need: 1 }
    );
}

#[test]
fn the_sync_leader_yields_to_a_voter_that_is_ahead() {
    let s = situation(json!({"synchronous_mode": "quorum"})).sync("A", &["B", "C"], 1);
    assert_eq!(
        s.answer("B", 200).ask("A", 100),
        Verdict::PeerAhead {
            peer: "B".into(),
            its: Lsn(200),
            mine: Lsn(100)
        }
    );
}

#[test]
fn a_future_switchover_prefers_its_candidate_as_long_as_it_answers() {
    let planned = || {
        situation(json!({})).optime(10_000_000).with(|s| {
            s.view.failover = Some(FailoverRecord {
                site: None,
                by: None,
                old_primary_is_down: false,
                now: false,
                wait: false,
                drop_logical_slots: false,
                accept_damage: false,
                leader: Some("A".into()),
                candidate: Some("C".into()),
                scheduled_at: Some(Schedule {
                    text: "later".into(),
                    at: None,
                }),
                modified: Revision(1),
            });
        })
    };
    let alive = planned().answer("C", 10);
    assert_eq!(
        alive.ask("B", 10),
        Verdict::LeaveTo {
            candidate: "C".into()
        }
    );
    assert_eq!(alive.ask("C", 10), Verdict::Requested, "although it lags");
    assert_eq!(
        planned().ask("B", 10),
        Verdict::Best,
        "C is dead, and lag does not count"
    );
}

#[test]
fn a_stepping_down_leader_takes_the_lock_back_only_if_nobody_else_can() {
    let asked = || {
        situation(json!({})).with(|s| {
            s.view.failover = Some(switchover("A", None));
        })
    };
    assert_eq!(
        asked().answer("B", 10).ask("A", 10),
        Verdict::SteppingDown {
            replaced_by: vec!["B".into()]
        }
    );
    assert_eq!(asked().ask("A", 10), Verdict::Best);
    let quorum = || asked().with(|s| s.config.synchronous_mode = SyncMode::Quorum);
    assert_eq!(
        quorum().sync("A", &["B", "C"], 1).ask("A", 10),
        Verdict::Best
    );
    assert_eq!(
        quorum().sync("B", &["A", "C"], 1).ask("A", 10),
        Verdict::NotEnoughVotes { have: 0, need: 1 },
        "the request is outdated, and C may have commits that A lacks"
    );
    assert_eq!(
        asked().with(|s| s.config.pause = true).ask("B", 10),
        Verdict::Paused
    );
}

#[test]
fn a_switchover_needs_a_synchronous_member() {
    let s = situation(json!({"synchronous_mode": true}))
        .sync("A", &["B"], 0)
        .with(|s| {
            s.view.failover = Some(FailoverRecord {
                site: None,
                by: None,
                old_primary_is_down: false,
                now: false,
                wait: false,
                drop_logical_slots: false,
                accept_damage: false,
                leader: Some("A".into()),
                candidate: Some("C".into()),
                scheduled_at: None,
                modified: Revision(1),
            });
        });
    assert_eq!(s.ask("C", 10), Verdict::NotSynchronous);
}

#[test]
fn a_standby_that_an_outdated_request_names_as_leader_still_votes() {
    let outdated = || {
        let quorum = situation(json!({"synchronous_mode": "quorum"}));
        quorum.sync("B", &["A", "C"], 1).with(|s| {
            s.view.failover = Some(switchover("A", None));
        })
    };
    let behind = outdated().answer("C", 20).ask("A", 10);
    assert!(matches!(behind, Verdict::PeerAhead { .. }), "{behind:?}");
    assert_eq!(outdated().answer("A", 10).ask("C", 20), Verdict::Best);
}

#[test]
fn a_synchronous_standby_that_is_not_in_failsafe_votes_but_does_not_block() {
    let without_c = |mode: &str, quorum| {
        let config = json!({"failsafe_mode": true, "synchronous_mode": mode});
        situation(config).sync("A", &["B", "C"], quorum).with(|s| {
            let members = ["A", "B"].map(|name| (name.into(), format!("http://{name}")));
            s.view.failsafe = Some(FailsafeRecord {
                members: members.into(),
                ..FailsafeRecord::default()
            });
        })
    };
    let verdict = |mode, quorum, c_at| without_c(mode, quorum).answer("C", c_at).ask("B", 10);
    assert_eq!(verdict("on", 0, 20), Verdict::Best);
    assert_eq!(verdict("quorum", 1, 10), Verdict::Best);
    assert_eq!(
        verdict("quorum", 1, 20),
        Verdict::NotEnoughVotes { have: 0, need: 1 },
        "C may have acknowledged commits that B lacks"
    );
}

#[test]
fn members_that_must_not_lead_say_why() {
    let barred = situation(json!({})).with(|s| s.tags = Tags(tags(json!({"nofailover": true}))));
    assert_eq!(barred.ask("B", 10), Verdict::NoFailover);
    let unlisted = situation(json!({"failsafe_mode": true})).with(|s| {
        let members = BTreeMap::from([("C".into(), String::from("http://C"))]);
        s.view.failsafe = Some(FailsafeRecord {
            members,
            ..FailsafeRecord::default()
        });
    });
    assert_eq!(unlisted.ask("B", 10), Verdict::NotInFailsafe);
    assert_eq!(unlisted.ask("C", 10), Verdict::Best);
}

#[test]
fn check_timeline_excludes_members_on_old_or_unknown_timelines() {
    let lines = vec![HistoryLine {
        timeline: Timeline(1),
        lsn: Lsn(5),
        reason: String::new(),
        timestamp: None,
        new_leader: None,
    }];
    let s = situation(json!({"check_timeline": true})).with(|s| {
        s.view.history = HistoryRecord {
            modified: None,
            present: true,
            lines,
        }
    });
    let old = Verdict::OldTimeline {
        mine: Some(Timeline(1)),
        cluster: Timeline(2),
    };
    assert_eq!(s.ask("B", 10), old);
    assert!(
        s.with(|s| s.timeline = Some(Timeline(2)))
            .ask("B", 10)
            .is_yes()
    );
}

#[test]
fn the_last_leader_is_asked_although_its_key_is_gone() {
    let s = situation(json!({})).with(|s| {
        s.view.members.remove(&MemberName::from("A"));
        s.view
            .members
            .extend([member("D", tags(json!({"nofailover": true})))]);
    });
    let asked: Vec<String> = s
        .race("B", 1, peers_to_ask)
        .into_iter()
        .map(|n| n.to_string())
        .collect();
    assert_eq!(asked, ["A", "C"], "D can neither win nor vote");
}

#[test]
fn nofailover_voters_are_asked() {
    let s = situation(json!({"synchronous_mode": "quorum"}))
        .sync("A", &["B", "D"], 1)
        .with(|s| {
            s.view
                .members
                .extend([member("D", tags(json!({"nofailover": true})))])
        });
    let asked: Vec<String> = s
        .race("B", 1, peers_to_ask)
        .into_iter()
        .map(|n| n.to_string())
        .collect();
    assert_eq!(asked, ["A", "D"]);
}

#[test]
fn handing_over_needs_a_reachable_member_that_has_everything() {
    let s = situation(json!({})).answer("B", 100).answer("C", 90);
    assert!(s.handover(|_| ()).possible);
    let exact = s.handover(|q| q.at_least = Some(Lsn(100)));
    assert_eq!(exact.fit, ["B".into()]);
    assert_eq!(exact.unfit, [("C".into(), Unfit::Behind(10))]);
    let (me, c) = (MemberName::from("A"), MemberName::from("C"));
    let named = Handover {
        candidate: Some(&c),
        at_least: Some(Lsn(100)),
        ..s.question(&me)
    };
    assert!(!failover_possible(&named).possible);
    let nobody = situation(json!({})).handover(|_| ());
    assert!(!nobody.possible);
    assert_eq!(nobody.unfit[0], ("B".into(), Unfit::Unreachable));
}

#[test]
fn handing_over_respects_sync_and_quorum() {
    let on = situation(json!({"synchronous_mode": true}))
        .sync("A", &["B"], 0)
        .answer("B", 1)
        .answer("C", 1);
    assert_eq!(on.handover(|_| ()).fit, ["B".into()]);
    assert_eq!(on.handover(|q| q.any_member = true).fit.len(), 2);
    let quorum = situation(json!({"synchronous_mode": "quorum"}))
        .sync("A", &["B", "C"], 1)
        .answer("B", 1);
    assert!(!quorum.handover(|_| ()).possible, "one vote is missing");
    assert!(quorum.answer("C", 1).handover(|_| ()).possible);
}

/// A restarted voter replays its local WAL, whose remainder may hold the last acknowledged commits.
#[test]
fn a_voter_that_replays_its_own_wal_gives_no_vote() {
    let voters = |names: &[&str], replays: bool| {
        let s = situation(json!({"synchronous_mode": "quorum"})).sync("A", names, 1);
        let s = s.with(|s| s.view.members.extend([member("D", Map::new())]));
        s.answer("C", 50)
            .with(|s| s.status("C").lower_bound = replays)
    };
    let waits = |enough| Verdict::PeerReplays {
        peer: "C".into(),
        enough,
    };
    assert_eq!(voters(&["B", "C"], false).ask("B", 100), Verdict::Best);
    let two = || voters(&["B", "C"], true);
    assert_eq!(two().ask("B", 100), waits(false));
    let ahead = Verdict::PeerAhead {
        peer: "C".into(),
        its: Lsn(150),
        mine: Lsn(100),
    };
    assert_eq!(two().answer("C", 150).ask("B", 100), ahead);
    let three = voters(&["B", "C", "D"], true).answer("D", 60);
    assert_eq!(three.ask("B", 100), Verdict::Best, "D's vote is enough");
}
