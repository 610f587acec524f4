use super::*;
use crate::dcs::RECORD_VERSION;
use crate::ids::LeaseId;

const L: Duration = Duration::from_secs(8);

fn terms() -> Terms {
    Terms {
        epoch: Epoch(3),
        length: L,
        wait: Duration::from_millis(8600),
        every: Duration::from_millis(1500),
        members: vec!["a".into(), "b".into()],
        quiet: false,
        challenged: Revision(0),
        heartbeat: Duration::ZERO,
        vouched: Duration::ZERO,
    }
}

fn record(seq: u64) -> LeaseRecord {
    LeaseRecord {
        v: RECORD_VERSION,
        epoch: Epoch(3),
        owner: "a".into(),
        session: String::from("s"),
        seq,
        state: RecordState::Held,
        l_ms: 8000,
        w_ms: 8600,
        members: vec!["a".into(), "b".into()],
        challenge_ms: None,
        vouch_ms: None,
        api_url: None,
        challenger: None,
        final_position: None,
        aborts: 0,
    }
}

fn entry(record: &LeaseRecord, modified: i64) -> Entry {
    let (created, modified) = (Revision(1), Revision(modified));
    Entry {
        value: record.to_value(),
        lease: LeaseId(0),
        created,
        modified,
    }
}

fn adopted() -> Renewal {
    let held = HeldRecord {
        epoch: Epoch(3),
        sent_at: MonoTime(0),
        length: L,
        modified: Revision(10),
        seq: 5,
        unvouched: false,
    };
    Renewal::adopt(record(5), held)
}

fn settled() -> Renewal {
    let mut renewal = adopted();
    let (written, _) = renewal.attempt(&terms(), MonoTime(1), None);
    renewal.committed(written, Revision(11));
    renewal
}

/// As after a change to `garden.profile: ttl`.
#[test]
fn a_longer_lease_is_written_well_before_the_current_one_ends() {
    let mut renewal = settled();
    let longer = Terms {
        length: 8 * L,
        every: 2 * L,
        ..terms()
    };
    let due = renewal.due(&longer);
    assert!(due + L / 2 < renewal.deadline());
    let (written, _) = renewal.attempt(&longer, due, None);
    renewal.committed(written, Revision(12));
    assert_eq!(renewal.due(&longer), due + longer.every);
}

#[test]
fn repeated_attempts_keep_seq_revision_and_first_send() {
    let mut renewal = settled();
    let (first, txn) = renewal.attempt(&terms(), MonoTime(100), None);
    let leader = Compare::Absent(Key::Leader);
    let (_, both) = renewal.attempt(&terms(), MonoTime(500), Some(leader.clone()));
    assert_eq!(both.when, [txn.when[0].clone(), leader]);
    assert_eq!((both.then.len(), &both.then[0]), (2, &txn.then[0]));
    let (second, again) = renewal.attempt(&terms(), MonoTime(900), None);
    assert_eq!((&first, &txn), (&second, &again));
    assert_eq!(txn.when, [Compare::Unchanged(Key::Record, Revision(11))]);
    let held = renewal.committed(second, Revision(12));
    assert_eq!((held.sent_at, held.seq, held.length), (MonoTime(100), 7, L));
}

#[test]
fn a_lost_answer_is_found_in_the_record_and_counts_from_the_first_send() {
    let mut renewal = settled();
    renewal.attempt(&terms(), MonoTime(100), None);
    let (written, _) = renewal.attempt(&terms(), MonoTime(900), None);
    let resolved = renewal.resolve(Some(&entry(&written, 15)));
    let Resolved::Renewed(held) = resolved else {
        panic!("{resolved:?}")
    };
    assert_eq!(
        (held.sent_at, held.modified, held.seq),
        (MonoTime(100), Revision(15), 7)
    );
}

#[test]
fn a_record_of_another_session_or_owner_means_that_we_lead_no_more() {
    let thieves = [
        LeaseRecord {
            epoch: Epoch(4),
            owner: "b".into(),
            ..record(7)
        },
        LeaseRecord {
            session: String::from("other"),
            ..record(7)
        },
        LeaseRecord {
            state: RecordState::Released,
            ..record(7)
        },
        record(8),
    ];
    for thief in thieves {
        let mut renewal = settled();
        renewal.attempt(&terms(), MonoTime(100), None);
        let resolved = renewal.resolve(Some(&entry(&thief, 15)));
        assert!(matches!(resolved, Resolved::Lost(_)), "{thief:?}");
    }
    let mut renewal = settled();
    assert!(matches!(renewal.resolve(None), Resolved::Lost(_)));
}

/// The first renewal with a shorter lease may be committed without a response, or a hanging
/// guardian process may miss the new deadline. The old primary then still has the later deadline,
/// so another member must not take over earlier than that.
#[test]
fn the_takeover_wait_shrinks_only_when_the_longer_deadline_is_near() {
    let at = |seconds: u64| MonoTime(seconds * 1_000_000_000);
    let mut renewal = adopted();
    let shorter = Terms {
        length: Duration::from_secs(5),
        wait: Duration::from_millis(5600),
        ..terms()
    };
    let mut lengths = Vec::new();
    for second in [1, 2, 4] {
        let (written, _) = renewal.attempt(&shorter, at(second), None);
        lengths.push((written.l_ms, written.w_ms));
        renewal.committed(written, Revision(12));
    }
    assert_eq!(lengths, [(5000, 8600), (5000, 8600), (5000, 5600)]);
    let (longer, _) = renewal.attempt(&terms(), at(5), None);
    assert_eq!((longer.l_ms, longer.w_ms), (8000, 8600));
}

/// A lease that was renewed at time 0, and from now on is extended without writes to etcd.
fn quiet() -> (Renewal, Terms) {
    let terms = Terms {
        quiet: true,
        ..terms()
    };
    let mut renewal = settled();
    let (written, _) = renewal.attempt(&terms, MonoTime(0), None);
    renewal.committed(written, Revision(12));
    (renewal, terms)
}

#[test]
fn checks_extend_a_lease_until_the_record_may_be_taken_over() {
    let at = |seconds: u64| MonoTime(seconds * 1_000_000_000);
    let (mut renewal, terms) = quiet();
    assert!(!settled().may_check(&terms, at(1)), "it is not quiet yet");
    assert!(renewal.may_check(&terms, at(1)));
    let held = renewal.checked(at(1));
    assert_eq!((held.sent_at, held.modified), (at(1), Revision(12)));
    let last = 7 * 24 * 3600 - 18;
    assert!(renewal.may_check(&terms, at(last)), "a week, less 2 W");
    assert!(!renewal.may_check(&terms, at(last + 1)));
    let joined = Terms {
        members: vec!["a".into()],
        ..terms
    };
    assert!(!renewal.may_check(&joined, at(1)), "the members changed");
}

#[test]
fn a_challenge_is_answered_by_a_renewal() {
    let (mut renewal, terms) = quiet();
    let base = renewal.next(&terms, MonoTime(0));
    let known = LeaseRecord { seq: 7, ..base };
    let doubted = known.challenged(&"b".into()).expect("it is quiet");
    assert_eq!((doubted.w_ms, known.w_ms), (8_600, QUIET_WAIT_MS));
    let resolved = renewal.resolve(Some(&entry(&doubted, 20)));
    assert_eq!(resolved, Resolved::Challenged);
    assert!(!renewal.may_check(&terms, MonoTime(1)));
    assert_eq!(renewal.due(&terms), renewal.held.sent_at);
    let (answer, txn) = renewal.attempt(&terms, MonoTime(1), None);
    assert_eq!(txn.when, [Compare::Unchanged(Key::Record, Revision(20))]);
    assert_eq!((answer.challenger, answer.w_ms), (None, QUIET_WAIT_MS));
}

#[test]
fn a_read_from_before_the_refusal_is_repeated() {
    let mut renewal = settled();
    renewal.attempt(&terms(), MonoTime(100), None);
    assert_eq!(
        renewal.resolve(Some(&entry(&record(6), 11))),
        Resolved::Again
    );
}

/// An agent restarts twice. The renewal of the first new agent may arrive at etcd late, with the
/// same `seq` that the second agent has just sent. The second agent must not mistake that renewal
/// for its own, because its deadline would then be too late.
#[test]
fn a_late_renewal_of_an_earlier_agent_extends_no_deadline() {
    let mut renewal = adopted();
    let (sent, _) = renewal.attempt(&terms(), MonoTime(100), None);
    assert_eq!(sent, record(6));
    assert_eq!(
        renewal.resolve(Some(&entry(&record(6), 12))),
        Resolved::Again
    );
    let (written, txn) = renewal.attempt(&terms(), MonoTime(200), None);
    assert_eq!(txn.when, [Compare::Unchanged(Key::Record, Revision(12))]);
    let held = renewal.committed(written, Revision(13));
    assert_eq!((held.sent_at, held.seq), (MonoTime(200), 7));
}

/// A lease that was renewed at time 0. Confirmations from `b` may extend it for 10 s after each check in etcd.
fn vouched() -> (Renewal, Terms, Sight) {
    let (mut renewal, terms) = quiet();
    let terms = Terms {
        vouched: Duration::from_secs(10),
        ..terms
    };
    let (written, _) = renewal.attempt(&terms, MonoTime(0), None);
    renewal.committed(written, Revision(13));
    let sight = Sight {
        cluster_id: 1,
        record: Revision(13),
        newest: Revision(20),
        keys: 9,
    };
    (renewal, terms, sight)
}

fn second(seconds: u64) -> MonoTime {
    MonoTime(seconds * 1_000_000_000)
}

#[test]
fn members_vouch_only_for_a_while_after_a_check() {
    let (mut renewal, terms, sight) = vouched();
    for at in [3, 6, 9] {
        assert!(renewal.may_ask_members(&terms, second(at), &sight));
        assert_eq!(renewal.checks_early(second(at)), at == 9);
        let held = renewal.vouched(second(at), second(at));
        assert_eq!(held.map(|held| held.sent_at), Some(second(at)));
    }
    assert!(!renewal.may_ask_members(&terms, second(10), &sight));
    renewal.checked(second(10));
    assert!(renewal.may_ask_members(&terms, second(11), &sight));
}

#[test]
fn members_vouch_only_for_the_record_that_we_wrote_and_a_lease_that_still_runs() {
    let (mut renewal, terms, sight) = vouched();
    let challenged = Sight {
        record: Revision(14),
        ..sight
    };
    assert!(!renewal.may_ask_members(&terms, second(1), &challenged));
    assert_eq!(renewal.vouched(second(7), second(8)), None);
    let (unasked, terms) = quiet();
    let sight = Sight {
        record: Revision(12),
        ..sight
    };
    assert!(!unasked.may_ask_members(&terms, second(1), &sight));
}

#[test]
fn a_member_that_does_not_vouch_waits_longer_after_a_challenge() {
    let (renewal, _, _) = vouched();
    let (listed, newcomer) = ("b".into(), "c".into());
    assert_eq!(renewal.base.stands_ms(&listed), QUIET_WAIT_MS);
    let doubted = renewal.base.challenged(&listed).expect("it is quiet");
    assert_eq!(doubted.stands_ms(&listed), 8_600);
    assert_eq!(doubted.stands_ms(&newcomer), 8_600 + 12_500);
    assert_eq!(doubted.w_ms, 8_600 + 12_500);
}
