use super::super::fixture::{entry, goal, record, second, watch};
use super::*;
use crate::core::decision::LeaseGoal;

struct Leader {
    renewer: Renewer,
    goal: LeaseGoal,
    guardian: Option<MonoTime>,
}

impl Leader {
    /// A leader with a quiet record that has written `/record` at second 2, with revision 11.
    fn quiet() -> Self {
        let held = HeldRecord {
            epoch: Epoch(3),
            sent_at: second(0),
            length: Duration::from_secs(8),
            modified: Revision(10),
            seq: 5,
            unvouched: false,
        };
        let mut leader = Self {
            renewer: Renewer::default(),
            goal: goal(8, &["a", "b"]),
            guardian: None,
        };
        leader.renewer.adopt(record(), held);
        leader.exchange(2, Reply::Committed(Revision(11)));
        leader
    }

    fn step(&mut self, at: u64) -> Step {
        let facts = Facts {
            fencing: Duration::ZERO,
            now: second(at),
            goal: &self.goal,
            progress: second(at),
            watch: &watch(),
            guardian: self.guardian,
        };
        self.renewer.step(&facts, LeaseId(0))
    }

    /// Runs one request at second `at`. Returns the lease record that it writes, and the lease
    /// deadline after `reply`.
    fn exchange(&mut self, at: u64, reply: Reply) -> (Option<LeaseRecord>, Option<MonoTime>) {
        let Step::Send(request) = self.step(at) else {
            panic!("no request at second {at}")
        };
        let deadline = match self.renewer.answered(&request, reply, second(at)).0 {
            Some(News::Earned(held)) => Some(held.sent_at + held.length),
            Some(News::Lost(why)) => panic!("{why}"),
            None => None,
        };
        (request.written, deadline)
    }
}

#[test]
fn a_leader_keeps_checking_while_a_full_etcd_refuses_the_new_members() {
    let mut leader = Leader::quiet();
    leader.goal = goal(8, &["a"]);
    for at in (4..100).step_by(2) {
        assert!(leader.exchange(at, Reply::Failed(3)).0.is_some());
        let check = leader.exchange(at, Reply::Committed(Revision(11)));
        assert_eq!(check, (None, Some(second(at + 8))));
        assert_eq!(leader.step(at), Step::Wait(Duration::from_secs(2)));
    }
    let (written, deadline) = leader.exchange(100, Reply::Committed(Revision(12)));
    assert_eq!(written.map(|record| record.members.len()), Some(1));
    assert_eq!(deadline, Some(second(106)), "from the last check");
}

#[test]
fn a_write_that_arrives_after_a_check_is_found_by_the_next_check() {
    let mut leader = Leader::quiet();
    leader.goal = goal(8, &["a"]);
    let written = leader.exchange(4, Reply::Failed(1)).0.expect("a write");
    leader.exchange(5, Reply::Committed(Revision(11)));
    leader.exchange(7, Reply::Failed(1));
    let found = leader.exchange(8, Reply::Refused(Some(entry(&written, 12))));
    assert_eq!(found, (None, Some(second(13))));
}

#[test]
fn a_challenge_is_never_answered_by_a_check() {
    let mut leader = Leader::quiet();
    if let LeaseGoal::Record { challenged, .. } = &mut leader.goal {
        *challenged = Revision(12);
    }
    for at in 3..6 {
        assert!(leader.exchange(at, Reply::Failed(1)).0.is_some());
    }
}

#[test]
fn no_check_earns_the_long_lease_while_a_shorter_wait_may_still_arrive() {
    let mut leader = Leader::quiet();
    leader.goal = goal(3, &["a", "b"]);
    for at in [8, 9] {
        let (written, _) = leader.exchange(at, Reply::Failed(1));
        assert_eq!(written.map(|record| record.wait_ms()), Some(3_600));
    }
}

#[test]
fn the_others_wait_for_a_deadline_that_failsafe_mode_has_earned() {
    let mut leader = Leader::quiet();
    (leader.goal, leader.guardian) = (goal(3, &["a", "b"]), Some(second(57)));
    let mut wait = |at: u64| {
        let (written, _) = leader.exchange(at, Reply::Committed(Revision(12)));
        written.expect("the terms have changed").wait_ms()
    };
    assert_eq!([wait(50), wait(54)], [8_600, 3_600]);
}

#[test]
fn a_slow_response_is_awaited_while_the_next_server_is_asked() {
    let Step::Send(request) = Leader::quiet().step(4) else {
        panic!("a check is due")
    };
    let urgent = Limit::Urgent {
        next_server: Duration::from_secs(1),
        total: Duration::from_secs(4),
    };
    assert_eq!(request.limit, urgent);
}

#[test]
fn a_leader_keeps_checking_while_a_full_etcd_refuses_a_shorter_fencing_time() {
    let mut leader = Leader::quiet();
    if let LeaseGoal::Record { wait, .. } = &mut leader.goal {
        *wait -= Duration::from_millis(100);
    }
    assert!(leader.exchange(4, Reply::Failed(3)).0.is_some());
    let check = leader.exchange(4, Reply::Committed(Revision(11)));
    assert_eq!(check, (None, Some(second(12))));
}
