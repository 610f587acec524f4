//! A quiet lease record with a real etcd: the leader verifies `/record` instead of rewriting it, until another member
//! demands a rewrite as proof of life (a challenge).

use etcd_client::{AlarmAction, AlarmOptions, AlarmType};
use garden_agent::clock;
use garden_agent::lease::EtcdEvent;
use proto::core::decision::LeaseGoal;
use proto::dcs::{Compare, Key, Op, RecordEntry, Txn};
use proto::ids::Revision;
use proto::lease::reading::Reading;
use std::time::Duration;
use support::etcd::{Cluster, stays_quiet, wait_for};
use support::keeper::{Agent, held, record_goal};

const LENGTH: Duration = Duration::from_secs(3);
const EVERY: Duration = Duration::from_millis(200);

fn quiet_goal(revision: Revision) -> LeaseGoal {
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

/// A reading is the newest revision and the key count that the leader saw in etcd. The test suspends etcd, so only a
/// reading can confirm that the standby's watch is up to date.
#[tokio::test]
async fn the_leaders_reading_confirms_only_a_watch_that_has_caught_up() {
    let cluster = Cluster::start(1).await;
    let mut leader = Agent::start(&cluster.config());
    leader.short_session().await;
    leader.take_record(LENGTH).await;
    let mut goal = quiet_goal(Revision(0));
    if let LeaseGoal::Record { ttl, .. } = &mut goal {
        // `/leader` must not expire while etcd is frozen.
        *ttl = Duration::from_secs(120);
    }
    leader.etcd.keeper().set(goal);
    let alive = |event: &EtcdEvent| matches!(event, EtcdEvent::Alive);
    // Retry: on a busy machine the standby may already be querying etcd when etcd is suspended, and then ignores what
    // the leader has read.
    for _ in 0..10 {
        let read = wait_for(&mut leader.events, "reading", |_| leader.etcd.reading()).await;
        let mut standby = Agent::start(&cluster.config());
        wait_for(&mut standby.events, "watch", |e| alive(e).then_some(())).await;
        cluster.servers[0].freeze();
        while standby.events.try_recv().is_ok() {}
        let header = read.to_header(clock::now());
        // The numbers are: cluster id, revision, newest revision, keys, age.
        let hears = |change: fn(&mut [u64])| {
            let mut numbers: Vec<u64> = header.split(' ').map(|n| n.parse().unwrap()).collect();
            numbers[4] = 0;
            change(&mut numbers);
            let words: Vec<String> = numbers.iter().map(u64::to_string).collect();
            standby.etcd.heard(None);
            standby
                .etcd
                .heard(Reading::from_header(&words.join(" "), clock::now()));
        };
        let wrong: [fn(&mut [u64]); 4] = [
            |n| n[0] ^= 1,
            |n| n[2] += 100,
            |n| n[3] += 100,
            |n| n[4] = 1_500,
        ];
        for change in wrong {
            hears(change);
            stays_quiet(&mut standby.events, Duration::from_millis(50), alive).await;
        }
        hears(|_| ());
        let confirmed = wait_for(&mut standby.events, "confirmation", |e| {
            alive(e).then_some(())
        });
        if tokio::time::timeout(EVERY, confirmed).await.is_ok() {
            // Once this member finds etcd unreachable, what the leader has read no longer confirms its watch.
            let away = |event: &_| matches!(event, EtcdEvent::Unreachable(_)).then_some(());
            wait_for(&mut standby.events, "own check", away).await;
            hears(|_| ());
            return stays_quiet(&mut standby.events, EVERY, alive).await;
        }
        cluster.servers[0].thaw();
    }
    panic!("the leader's reading never confirmed the watch");
}
