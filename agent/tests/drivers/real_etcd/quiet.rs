//! A quiet lease record with a real etcd: the leader verifies `/record` instead of rewriting it, until another member
//! demands a rewrite as proof of life (a challenge).

use etcd_client::{AlarmAction, AlarmOptions, AlarmType};
use garden_agent::clock;
use proto::core::decision::LeaseGoal;
use proto::dcs::{Compare, Key, Op, RecordEntry, Txn};
use proto::ids::Revision;
use std::time::Duration;
use support::etcd::{Cluster, wait_for};
use support::keeper::{Agent, held, record_goal};

pub(super) const LENGTH: Duration = Duration::from_secs(3);
const EVERY: Duration = Duration::from_millis(200);

pub(super) fn quiet_goal(revision: Revision) -> LeaseGoal {
    let mut goal = record_goal(LENGTH, EVERY);
    if let LeaseGoal::Record {
        quiet, challenged, ..
    } = &mut goal
    {
        (*quiet, *challenged) = (true, revision);
    }
    goal
}

async fn stands(agent: &Agent) -> RecordEntry {
    let entry = agent.entry("record").await.expect("it is there");
    RecordEntry::parse(&entry.value, entry.modified).expect("a record")
}

#[tokio::test]
async fn a_quiet_record_is_checked_and_a_challenge_is_answered() {
    let cluster = Cluster::start(1).await;
    let mut agent = Agent::start(&cluster.config());
    agent.short_session().await;
    agent.take_record(LENGTH).await;
    let keeper = agent.etcd.keeper();
    keeper.set(quiet_goal(Revision(0)));
    // The first renewal marks `/record` as quiet: from then on the leader verifies it without rewriting it.
    let first = wait_for(&mut agent.events, "renewal", held).await;
    let written = stands(&agent).await;
    assert_eq!(written.record.challenge_ms, Some(3_600));
    assert_eq!(written.record.w_ms, 7 * 24 * 3_600_000, "a week");
    let mut last = first;
    for _ in 0..5 {
        let next = wait_for(&mut agent.events, "check", held).await;
        assert!(next.sent_at >= last.sent_at + EVERY, "{last:?} {next:?}");
        assert_eq!(next.modified, written.modified);
        last = next;
    }
    let before = agent
        .etcd
        .client()
        .read(LENGTH)
        .await
        .expect("read")
        .revision;
    assert_eq!(stands(&agent).await, written, "nothing was written");

    // Another member writes a challenge into `/record`, which demands that the leader prove it is alive.
    let doubted = written.record.challenged(&"b".into()).expect("it is quiet");
    assert_eq!(doubted.w_ms, 3_600);
    let unchanged = Compare::Unchanged(Key::Record, written.modified);
    let put = Op::put(Key::Record, doubted.to_value());
    agent.commit(Txn::when(vec![unchanged], vec![put])).await;
    agent.etcd.keeper().set(quiet_goal(Revision(before.0 + 1)));
    let answered = |event: &_| held(event).filter(|held| held.seq == last.seq + 1);
    wait_for(&mut agent.events, "answer", answered).await;
    let after = stands(&agent).await.record;
    assert_eq!((after.challenger, after.w_ms), (None, written.record.w_ms));
}

#[tokio::test]
async fn checks_extend_the_lease_while_a_full_etcd_refuses_the_new_list_of_members() {
    let cluster = Cluster::start(1).await;
    let mut agent = Agent::start(&cluster.config());
    agent.short_session().await;
    agent.take_record(LENGTH).await;
    let mut goal = quiet_goal(Revision(0));
    agent.etcd.keeper().set(goal.clone());
    let quiet = wait_for(&mut agent.events, "renewal", held).await;
    let mut admin = cluster.admin().await;
    let mut server = AlarmOptions::new();
    server.with_member(admin.member_list().await.expect("members").members()[0].id());
    let full = admin.alarm(
        AlarmAction::Activate,
        AlarmType::Nospace,
        Some(server.clone()),
    );
    full.await.expect("the alarm is raised");
    if let LeaseGoal::Record { members, .. } = &mut goal {
        members.pop();
    }
    agent.etcd.keeper().set(goal);
    let changed = clock::now();
    let later = |event: &_| held(event).filter(|held| held.sent_at > changed + 3 * EVERY);
    let checked = wait_for(&mut agent.events, "check", later).await;
    assert_eq!(checked.seq, quiet.seq, "nothing was written");
    let space = admin.alarm(AlarmAction::Deactivate, AlarmType::Nospace, Some(server));
    space.await.expect("the alarm is cleared");
    let written = |event: &_| held(event).filter(|held| held.seq > quiet.seq);
    wait_for(&mut agent.events, "renewal", written).await;
    assert_eq!(stands(&agent).await.record.members, ["a".into()]);
}
