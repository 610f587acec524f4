//! Fixtures for testing the thread that renews the leases (the keeper): a minimal agent, and a lease record to renew.

use super::etcd::{PATIENCE, keyspace, wait_for};
use garden_agent::clock;
use garden_agent::lease::heartbeats::{Dial, NoLine};
use garden_agent::lease::{Etcd, EtcdEvent, LeaseEvent};
use garden_client::http::Stream;
use garden_config::EtcdConfig;
use proto::config::Timing;
use proto::core::decision::LeaseGoal;
use proto::core::seen::{HeldRecord, Session};
use proto::dcs::txn::TxnOutcome;
use proto::dcs::{Compare, Key, LeaseRecord, Op, RECORD_VERSION, RecordState, Txn};
use proto::ids::{Epoch, MemberName, Revision};
use proto::time::MonoTime;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::sync::mpsc;

pub const LIMIT: Duration = Duration::from_secs(3);
pub const TTL: Duration = Duration::from_secs(3);

/// A minimal agent around the lease renewal thread. Its simulated main loop reports progress until the test makes it
/// hang.
pub struct Agent {
    pub etcd: Etcd,
    pub events: mpsc::Receiver<EtcdEvent>,
    pub renewals: mpsc::UnboundedReceiver<(Epoch, MonoTime)>,
    pub hung: Arc<AtomicBool>,
    ticker: tokio::task::JoinHandle<()>,
}

impl Drop for Agent {
    fn drop(&mut self) {
        self.ticker.abort();
    }
}

impl Agent {
    pub fn start(config: &EtcdConfig) -> Self {
        let started = Etcd::connect(config, keyspace(), Timing::default());
        let (etcd, events) = started.expect("the configuration is fine");
        let (sender, renewals) = mpsc::unbounded_channel();
        etcd.keeper().on_renewed(Box::new(move |epoch, deadline| {
            let _ = sender.send((epoch, deadline));
        }));
        let hung = Arc::new(AtomicBool::new(false));
        let (loops, handle) = (hung.clone(), etcd.clone());
        let ticker = tokio::spawn(async move {
            loop {
                if !loops.load(Ordering::Relaxed) {
                    handle.keeper().progress();
                }
                tokio::time::sleep(Duration::from_millis(100)).await;
            }
        });
        Self {
            etcd,
            events,
            renewals,
            hung,
            ticker,
        }
    }

    pub async fn session(&mut self) -> Session {
        wait_for(&mut self.events, "session", session).await
    }

    /// Requests an etcd lease (a session) with the short TTL of these tests, and waits for it.
    pub async fn short_session(&mut self) -> Session {
        self.etcd.keeper().set(LeaseGoal::Session { ttl: TTL });
        let short = |event: &EtcdEvent| session(event).filter(|s| s.ttl == TTL);
        wait_for(&mut self.events, "short session", short).await
    }

    pub async fn commit(&self, txn: Txn) {
        let outcome = self.etcd.commit(&txn, LIMIT).await;
        assert!(matches!(outcome, TxnOutcome::Committed(_)), "{outcome:?}");
    }

    pub async fn lead(&self) {
        let put = vec![Op::put_leased(Key::Leader, "a")];
        self.commit(Txn::always(put)).await;
    }

    /// Takes the leader lock by writing `/record`, and passes it to the lease renewal thread, as the agent's main loop
    /// does.
    pub async fn take_record(&self, length: Duration) {
        let record = record(length);
        let sent_at = clock::now();
        let put = vec![Op::put(Key::Record, record.to_value())];
        let take = Txn::when(vec![Compare::Absent(Key::Record)], put);
        let outcome = self.etcd.commit(&take, LIMIT).await;
        let TxnOutcome::Committed(modified) = outcome else {
            panic!("{outcome:?}")
        };
        let held = HeldRecord {
            epoch: record.epoch,
            sent_at,
            length,
            modified,
            seq: record.seq,
            unvouched: false,
        };
        self.etcd.keeper().adopt_record(record, held);
    }

    /// Takes the leader lock (`/record`) with a lease of `length`, and has it renewed at the interval `every`.
    pub async fn hold_record(&self, length: Duration, every: Duration) {
        self.take_record(length).await;
        self.etcd.keeper().set(record_goal(length, every));
    }

    pub async fn renewal(&mut self) -> (Epoch, MonoTime) {
        let renewed = tokio::time::timeout(PATIENCE, self.renewals.recv()).await;
        renewed
            .expect("a renewal in time")
            .expect("the keeper lives")
    }

    /// Discards the notifications of all lease renewals so far.
    pub fn forget_renewals(&mut self) {
        while self.renewals.try_recv().is_ok() {}
    }

    pub async fn entry(&self, suffix: &str) -> Option<proto::dcs::Entry> {
        self.etcd
            .client()
            .read(LIMIT)
            .await
            .expect("read")
            .entries
            .remove(suffix)
    }
}

pub fn session(event: &EtcdEvent) -> Option<Session> {
    match event {
        EtcdEvent::Lease(LeaseEvent::Session(session)) => Some(*session),
        _ => None,
    }
}

pub fn held(event: &EtcdEvent) -> Option<HeldRecord> {
    match event {
        EtcdEvent::Lease(LeaseEvent::Record(held)) => Some(*held),
        _ => None,
    }
}

pub fn millis(length: Duration) -> u64 {
    u64::try_from(length.as_millis()).expect("it is short")
}

pub fn record(length: Duration) -> LeaseRecord {
    LeaseRecord {
        v: RECORD_VERSION,
        epoch: Epoch(5),
        owner: "a".into(),
        session: String::from("s1"),
        seq: 0,
        state: RecordState::Held,
        l_ms: millis(length),
        w_ms: millis(length) + 600,
        members: vec!["a".into()],
        challenge_ms: None,
        vouch_ms: None,
        api_url: None,
        challenger: None,
        final_position: None,
        aborts: 0,
    }
}

pub fn record_goal(length: Duration, every: Duration) -> LeaseGoal {
    LeaseGoal::Record {
        ttl: TTL,
        epoch: Epoch(5),
        length,
        wait: length + Duration::from_millis(600),
        every,
        members: vec!["a".into(), "b".into()],
        quiet: false,
        challenged: Revision(0),
        heartbeat: Duration::ZERO,
        vouched: Duration::ZERO,
    }
}

fn api_url(name: &str) -> String {
    format!("http://{name}.invalid/patroni")
}

/// The value of a member's key, of the usual size.
pub fn member_key(name: &str) -> String {
    serde_json::json!({ "api_url": api_url(name), "filler": "x".repeat(250) }).to_string()
}

/// A connector that delivers the leader's heartbeats to these members in memory. Each member needs a [`member_key`],
/// and listens on the leader's lease renewal thread.
pub fn in_memory(members: &[(&str, &Etcd)]) -> Box<Dial> {
    let by_url = |(name, etcd): &(&str, &Etcd)| {
        (api_url(name), (MemberName::from(*name), Etcd::clone(etcd)))
    };
    let members: BTreeMap<_, _> = members.iter().map(by_url).collect();
    Box::new(move |url| {
        let opened = members.get(&url).cloned().map(|(name, etcd)| {
            let (ours, theirs) = tokio::io::duplex(1024);
            tokio::spawn(async move { etcd.listen(&name, Box::new(theirs)).await });
            Box::new(ours) as Box<dyn Stream>
        });
        Box::pin(std::future::ready(opened.ok_or(NoLine::Failed(url))))
    })
}
