use super::super::fixture::second;
use super::super::watch::Watch;
use super::*;

const LONG: Duration = Duration::from_secs(120);
const SHORT: Duration = Duration::from_secs(20);

/// The next step of a leader whose lock is `/leader`.
fn step(sessions: &mut Sessions, ttl: Duration, at: u64, guardian: Option<u64>) -> Step {
    let facts = Facts {
        fencing: Duration::ZERO,
        now: second(at),
        goal: &LeaseGoal::Leader { ttl },
        progress: second(at),
        watch: &Watch::default(),
        guardian: guardian.map(second),
    };
    sessions.step(&facts, Duration::ZERO)
}

/// A leader with etcd lease 1, granted at second 0 for 120 s.
fn leading() -> Sessions {
    let mut sessions = Sessions::default();
    assert_eq!(step(&mut sessions, LONG, 0, None), Step::Grant(LONG));
    sessions.answered(Reply::Granted(LeaseId(1), LONG), second(0));
    assert!(matches!(step(&mut sessions, LONG, 0, None), Step::Tell(_)));
    sessions
}

/// Like `leading`, plus lease 2, of 20 s from second 10.
fn lowered() -> Sessions {
    let mut sessions = leading();
    assert_eq!(
        step(&mut sessions, SHORT, 10, Some(119)),
        Step::Grant(SHORT)
    );
    let (news, _) = sessions.answered(Reply::Granted(LeaseId(2), SHORT), second(10));
    assert_eq!(news, None, "the member loop would move the key");
    sessions
}

#[test]
fn the_leader_key_moves_to_a_shorter_lease_after_the_guardian_has_confirmed_its_end() {
    let mut sessions = lowered();
    for at in [10, 11] {
        let waiting = step(&mut sessions, SHORT, at, Some(119));
        assert_eq!(waiting, Step::Shorten(second(29)));
    }
    let moving = step(&mut sessions, SHORT, 11, Some(29));
    assert!(matches!(moving, Step::Move(LeaseId(1), LeaseId(2), _)));
    let told = step(&mut sessions, SHORT, 11, Some(29));
    assert!(matches!(told, Step::Tell(News::Session(s)) if s.id == LeaseId(2)));
}

#[test]
fn a_stalled_guardian_leaves_the_leader_key_on_the_longer_lease() {
    let mut sessions = lowered();
    assert_eq!(
        step(&mut sessions, SHORT, 20, Some(119)),
        Step::Grant(SHORT)
    );
    sessions.answered(Reply::Granted(LeaseId(3), SHORT), second(20));
    let moving = step(&mut sessions, SHORT, 21, Some(29));
    assert!(matches!(moving, Step::Move(LeaseId(1), LeaseId(3), _)));
}

#[test]
fn a_leaders_keepalive_counts_only_with_the_proof_that_the_key_is_on_its_lease() {
    for ours in [true, false] {
        let mut sessions = leading();
        assert!(matches!(
            step(&mut sessions, LONG, 3, None),
            Step::Beat { .. }
        ));
        assert_eq!(
            sessions.answered(Reply::Alive(second(3)), second(4)).0,
            None
        );
        assert!(matches!(
            step(&mut sessions, LONG, 4, None),
            Step::Prove(..)
        ));
        let earned = match sessions.answered(Reply::Proof(ours), second(5)).0 {
            Some(News::Leading(_, deadline)) => Some(deadline),
            _ => None,
        };
        assert_eq!(earned, ours.then_some(second(122)));
    }
}

#[test]
fn a_lease_that_etcd_has_lengthened_is_reported_with_the_requested_length() {
    let mut sessions = Sessions::default();
    assert_eq!(step(&mut sessions, SHORT, 0, None), Step::Grant(SHORT));
    sessions.answered(Reply::Granted(LeaseId(1), LONG), second(0));
    let next = step(&mut sessions, SHORT, 0, None);
    assert!(matches!(next, Step::Tell(News::Session(s)) if s.ttl == SHORT));
}
