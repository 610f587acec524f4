//! The simulated world: machines, etcd, the network, the clients, and the time in which everything happens.

mod dispatch;
mod event;
mod queue;

use super::checks::Checks;
use super::clock::{Clock, T, nanos};
use super::etcd::Store;
use super::guardian::Guard;
use super::mutation::Mutation;
use super::network::{MAX, Net, Responder};
use super::postgres::{Branch, Commit, Conn, Disk, Pg};
use super::shell::Agent;
use crate::trace::{Tag, Trace};
pub use event::{Ev, ToAgent};
use proto::config::{ClusterConfig, Tags};
use proto::dcs::Snapshot;
use proto::ids::{Epoch, MemberName};
use proto::time::MonoTime;
use queue::Queue;
use serde_json::{Map, Value};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

#[derive(Clone, Debug)]
pub struct Node {
    pub clock: Clock,
    pub powered: bool,
    /// The whole machine stands still; its clock does not.
    pub frozen: u32,
    /// SIGSTOP of the agent.
    pub agent_frozen: u32,
    /// The member loop hangs, the keeper's thread does not.
    pub stalled: u32,
    /// Which life of the agent this is.
    pub inc: u32,
    pub agent: Option<Agent>,
    pub guard: Option<Guard>,
    /// The last deadline that a guardian took was of this epoch.
    pub armed_last: Option<Epoch>,
    pub pg: Pg,
    pub disk: Disk,
    deferred: Vec<Ev>,
    pub slow_until: T,
    pub slow_reload_until: T,
    pub replay_lag: u32,
    /// Jobs that will fail.
    pub fail_jobs: u32,
    /// Faults that keep the agent down.
    pub kept_down: u32,
    /// Its keepalives are answered by a leader of etcd that is none any more.
    pub stale_lessor: u32,
    /// What its reads of etcd are answered with, if not with what stands there.
    pub past: Option<(Rc<Snapshot>, usize)>,
    /// The data directory is not mounted, or not ours to read.
    pub hidden: u32,
    pub watchdog_failed: u32,
    /// Promotions that `pre_promote` will refuse.
    pub refuse_promotions: u32,
    /// `restore_command` does not return: nothing is restored, no start and no promotion ends.
    pub restore_hangs: u32,
    /// Some file of its configuration has a mistake in it.
    pub broken_files: u32,
    /// What was written into such files and not read yet: names, and where to stream from.
    pub unread: Option<(String, proto::core::seen::Upstream)>,
    /// PostgreSQL lets nobody in: of sessions, that is. Streams that stand go on.
    pub logins_refused: u32,
    pub tags: Tags,
    /// Who has its REST address while it is down.
    pub address_taken_by: Option<Responder>,
    /// It follows only Patroni's rules.
    pub patroni: bool,
    /// It is a clone of another machine, and no part of a healthy cluster.
    pub is_copy: bool,
    /// Faults that isolate it when etcd commits its next write.
    pub cut_after_write: u32,
    /// While it or its agent is frozen, its kernel accepts connections to the agent.
    pub accepts: bool,
    /// What is wrong with its disk or its postmaster, and since when.
    pub sick: Option<(super::faults::Kind, T)>,
    /// It follows the rules of version 0.1.0.
    pub first_version: bool,
}

impl Node {
    /// A machine with an empty disk, whose clock shows some time.
    pub fn new(rng: &mut fastrand::Rng) -> Self {
        Self {
            clock: Clock {
                offset: rng.u64(1..1_000) * super::clock::SEC,
                ppm: rng.i64(-500..=500),
            },
            powered: true,
            frozen: 0,
            agent_frozen: 0,
            stalled: 0,
            inc: 0,
            agent: None,
            guard: None,
            armed_last: None,
            pg: Pg::new(),
            disk: Disk::empty(),
            deferred: Vec::new(),
            slow_until: 0,
            slow_reload_until: 0,
            replay_lag: 0,
            fail_jobs: 0,
            kept_down: 0,
            stale_lessor: 0,
            past: None,
            hidden: 0,
            watchdog_failed: 0,
            refuse_promotions: 0,
            restore_hangs: 0,
            broken_files: 0,
            unread: None,
            logins_refused: 0,
            tags: Tags::default(),
            address_taken_by: None,
            patroni: false,
            is_copy: false,
            cut_after_write: 0,
            accepts: false,
            sick: None,
            first_version: false,
        }
    }
}

#[derive(Clone, Debug)]
pub struct World {
    pub now: T,
    pub rng: fastrand::Rng,
    queue: Queue,
    pub names: Vec<MemberName>,
    pub nodes: Vec<Node>,
    pub net: Net,
    pub store: Store,
    /// What etcd will be restored from.
    pub snapshot: Option<Store>,
    pub reader: super::reader::Reader,
    pub branches: Vec<Branch>,
    /// All members have one archive; the timelines whose history is in it.
    pub archives: bool,
    pub archive: Vec<usize>,
    pub commits: Vec<Commit>,
    pub conns: BTreeMap<u32, Conn>,
    pub conn_ids: u32,
    pub guards: u32,
    pub watches: u32,
    pub requests: u64,
    pub systems: u64,
    /// The dynamic configuration that the cluster was created with.
    pub first_doc: Rc<Map<String, Value>>,
    /// The present one, and what it means.
    pub doc: Map<String, Value>,
    pub config: ClusterConfig,
    pub mutation: Option<Mutation>,
    pub trace: Trace,
    pub checks: Checks,
    /// What went wrong first.
    pub failed: Option<String>,
    pub promotions: u32,
    pub events: u64,
    pub faults: Rc<Vec<super::faults::Fault>>,
    /// Whom a fault that has begun has hit, so that its end undoes just that.
    pub hits: BTreeMap<usize, usize>,
    /// What operators asked for, and when.
    pub people: crate::operators::Requests,
    pub poolers: Vec<super::poolers::Bouncer>,
    /// Clients leave off.
    pub quiet: bool,
    /// Nobody looks after these servers: there is nothing to check.
    pub bare: bool,
    pub use_rewind: bool,
    pub wipe: bool,
}

impl World {
    pub fn new(seed: u64, n: usize, doc: Map<String, Value>) -> Self {
        let mut rng = fastrand::Rng::with_seed(seed);
        let nodes = (0..n).map(|_| Node::new(&mut rng)).collect();
        let config = ClusterConfig::parse(&doc);
        let mut world = Self {
            now: 0,
            rng,
            queue: Queue::default(),
            names: (0..MAX).map(|i| MemberName::new(format!("n{i}"))).collect(),
            nodes,
            net: Net::default(),
            store: Store::new(),
            snapshot: None,
            reader: super::reader::Reader::default(),
            branches: Vec::new(),
            archives: false,
            archive: Vec::new(),
            commits: Vec::new(),
            conns: BTreeMap::new(),
            conn_ids: 0,
            guards: 0,
            watches: 0,
            requests: 0,
            systems: 7_000_000_000_000_000_000,
            first_doc: Rc::new(doc.clone()),
            doc,
            config,
            mutation: None,
            trace: Trace::default(),
            checks: Checks::default(),
            failed: None,
            promotions: 0,
            events: 0,
            faults: Rc::default(),
            hits: BTreeMap::new(),
            people: crate::operators::Requests::default(),
            poolers: Vec::new(),
            quiet: false,
            bare: false,
            use_rewind: true,
            wipe: true,
        };
        for i in 0..n {
            let wait = world.rng.u64(0..200) * super::clock::MS;
            world.after(wait, Ev::AgentStart { n: i });
        }
        world.after(super::clock::SEC, Ev::Client);
        world
    }

    /// Whether members may rewind, and throw diverged data away.
    pub fn may_repair(&mut self, rewind: bool, wipe: bool) {
        (self.use_rewind, self.wipe) = (rewind, wipe);
        for agent in self.nodes.iter_mut().filter_map(|n| n.agent.as_mut()) {
            agent.s.use_pg_rewind = rewind;
            agent.s.wipe_on_rewind_failure = wipe;
            agent.s.wipe_on_divergence = wipe;
        }
    }

    pub fn push(&mut self, t: T, ev: Ev) {
        self.queue.push(t.max(self.now), ev);
    }

    /// When this loop looks again, whatever happens; the last time that was set counts.
    pub fn wake_at(&mut self, n: usize, t: T, tok: u64) {
        let inc = self.inc(n);
        self.queue.set_timer(n, t.max(self.now), inc, tok);
    }

    pub fn after(&mut self, wait: T, ev: Ev) {
        self.push(self.now + wait, ev);
    }

    /// Something for the agent that runs now, and for none that comes after it.
    pub fn agent_after(&mut self, n: usize, wait: T, what: ToAgent) {
        let inc = self.inc(n);
        self.after(wait, Ev::Agent { n, inc, what });
    }

    pub fn local(&self, n: usize) -> MonoTime {
        self.nodes[n].clock.local(self.now)
    }

    pub fn inc(&self, n: usize) -> u32 {
        self.nodes[n].inc
    }

    pub fn tell(&mut self, n: usize, tag: Tag, what: impl FnOnce() -> String) {
        let Self {
            trace, now, names, ..
        } = self;
        trace.tell(*now, names[n].as_str(), tag, what);
    }

    pub fn note(&mut self, tag: Tag, what: impl FnOnce() -> String) {
        self.trace.tell(self.now, "-", tag, what);
    }

    pub fn cover(&mut self, what: &'static str) {
        self.trace.reach(what);
    }

    pub fn fail(&mut self, what: impl Into<String>) {
        if self.bare {
            return;
        }
        let what = what.into();
        self.note(Tag::Check, || format!("FAILED {what}"));
        self.failed.get_or_insert(what);
    }

    /// Runs until `end` or the first failure.
    pub fn run_until(&mut self, end: T) {
        while self.failed.is_none()
            && let Some((t, ev)) = self.queue.pop_until(end)
        {
            self.now = t;
            self.events += 1;
            self.dispatch(ev);
        }
        self.now = self.now.max(end);
    }

    pub fn run_for(&mut self, time: T) {
        self.run_until(self.now + time);
    }

    pub fn wait(&mut self, time: Duration) {
        self.run_for(nanos(time));
    }

    /// Whether an event of this life of the agent still has somebody to go to.
    pub fn lives(&self, n: usize, inc: u32) -> bool {
        self.nodes[n].inc == inc && self.nodes[n].agent.is_some()
    }

    pub fn agent(&mut self, n: usize) -> &mut Agent {
        self.nodes[n].agent.as_mut().expect("checked by the caller")
    }
}
