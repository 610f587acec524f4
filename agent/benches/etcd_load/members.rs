//! Simulated idle clusters with the default timing. Each member has its own connections, watch, etcd lease and member
//! key, and each leader extends its lease as the agent does. Heartbeats go through memory instead of TCP. Those that
//! request no response are omitted, because they do not affect etcd.

use garden_agent::clock;
use garden_agent::lease::{Etcd, EtcdEvent, LeaseEvent};
use proto::config::{NativeConfig, Timing};
use proto::core::decision::LeaseGoal;
use proto::core::seen::HeldRecord;
use proto::dcs::txn::TxnOutcome;
use proto::dcs::{Key, Keyspace, Op, Txn};
use proto::ids::Revision;
use proto::time::MonoTime;
use std::time::{Duration, Instant};
use support::etcd::config;
use support::keeper::{in_memory, member_key, record};
use tokio::sync::mpsc;

pub const NAMES: [&str; 3] = ["a", "b", "c"];

/// What the members observed during one report interval.
#[derive(Clone, Copy, Default, serde::Serialize, serde::Deserialize)]
pub struct Report {
    /// How many clusters have started.
    pub clusters: usize,
    /// The longest time for which a member had no confirmation that its etcd watch was up to date.
    pub unconfirmed: Duration,
    /// The longest time without an extension of a lease.
    pub unchecked: Duration,
    /// How often a member lost its etcd lease, the leader lock or its watch.
    pub losses: u64,
}

impl Report {
    pub fn add(&mut self, other: Self) {
        self.clusters += other.clusters;
        self.unconfirmed = self.unconfirmed.max(other.unconfirmed);
        self.unchecked = self.unchecked.max(other.unchecked);
        self.losses += other.losses;
    }

    /// Whether the clusters are stable: no member lost an etcd lease, lock or watch, and no leader's lease expired.
    pub fn is_calm(&self) -> bool {
        self.losses == 0 && self.unchecked < lease()
    }
}

/// The members of one cluster. The first one leads.
pub struct Members {
    drivers: Vec<(Etcd, mpsc::Receiver<EtcdEvent>)>,
    confirmed: [Instant; NAMES.len()],
    extended: MonoTime,
}

/// The default length of a leader's lease.
pub fn lease() -> Duration {
    Duration::from_millis(NativeConfig::default().lease_ms)
}

/// Starts one cluster.
pub async fn start(number: usize, mut endpoints: Vec<String>) -> Members {
    let mut members = Vec::new();
    for name in NAMES {
        fastrand::shuffle(&mut endpoints);
        let keyspace = Keyspace::new("service", &format!("cluster{number}"));
        let config = config(endpoints.clone());
        let started = Etcd::connect(&config, keyspace, Timing::default());
        let (etcd, events) = started.expect("start a member");
        write(
            &etcd,
            vec![Op::put_leased(Key::Member(name.into()), member_key(name))],
        )
        .await;
        members.push((etcd, events));
    }
    let (leader, record, sent_at) = (&members[0].0, record(lease()), clock::now());
    let others = [
        Key::Config,
        Key::Initialize,
        Key::Status,
        Key::History,
        Key::Failsafe,
    ];
    let mut keys = Vec::from(others.map(|key| Op::put(key, "x".repeat(200))));
    keys.push(Op::put(Key::Record, record.to_value()));
    let held = HeldRecord {
        epoch: record.epoch,
        sent_at,
        length: lease(),
        modified: write(leader, keys).await,
        seq: record.seq,
        unvouched: false,
    };
    leader.keeper().set(LeaseGoal::Record {
        ttl: Timing::default().ttl(),
        epoch: record.epoch,
        length: lease(),
        wait: Duration::from_millis(record.w_ms),
        every: lease() / 4,
        members: NAMES.map(Into::into).into(),
        quiet: true,
        challenged: Revision(0),
        heartbeat: lease() / 4,
        vouched: Timing::default().loop_wait(),
    });
    let standbys = members[1..].iter().map(|(etcd, _)| etcd);
    let standbys = NAMES[1..].iter().copied().zip(standbys).collect::<Vec<_>>();
    leader.keeper().reach_members(in_memory(&standbys));
    leader.keeper().progress();
    leader.keeper().adopt_record(record, held);
    Members {
        drivers: members,
        confirmed: [Instant::now(); NAMES.len()],
        extended: clock::now(),
    }
}

async fn write(etcd: &Etcd, keys: Vec<Op>) -> Revision {
    let txn = Txn::always(keys);
    loop {
        tokio::time::sleep(Duration::from_millis(200)).await;
        if let TxnOutcome::Committed(revision) = etcd.commit(&txn, lease()).await {
            return revision;
        }
    }
}

impl Members {
    /// Does the periodic work of the members' main loops: reports progress and consumes the etcd events.
    pub fn look(&mut self) -> Report {
        let mut seen = Report::default();
        for ((etcd, events), confirmed) in self.drivers.iter_mut().zip(&mut self.confirmed) {
            etcd.keeper().progress();
            seen.unconfirmed = seen.unconfirmed.max(confirmed.elapsed());
            while let Ok(event) = events.try_recv() {
                match event {
                    EtcdEvent::Alive => *confirmed = Instant::now(),
                    EtcdEvent::Lease(LeaseEvent::Record(held)) => {
                        seen.unchecked = seen.unchecked.max(held.sent_at.since(self.extended));
                        self.extended = held.sent_at;
                    }
                    EtcdEvent::Gap
                    | EtcdEvent::Lease(
                        LeaseEvent::SessionLost(_) | LeaseEvent::RecordLost { .. },
                    ) => seen.losses += 1,
                    _ => {}
                }
            }
        }
        seen.unchecked = seen.unchecked.max(clock::now().since(self.extended));
        seen
    }
}
