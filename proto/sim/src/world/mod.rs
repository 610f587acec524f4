//! The simulated world: machines, etcd, the network, the clients, and the time in which everything happens.

mod dispatch;
mod event;
mod queue;

use super::checks::Checks;
use super::clock::{Clock, T, nanos};
use super::etcd::Store;
use super::guardian::Guard;
use super::mutation::Mutation;
use super::network::{MAX, Net, Plane, Responder};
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
    /// The whole machine is frozen, but its clock advances.
    pub frozen: u32,
    /// SIGSTOP of the agent.
    pub agent_frozen: u32,
    /// The agent's main loop hangs, while its lease renewal thread keeps running.
    pub stalled: u32,
    /// The incarnation of the agent, which changes with each restart.
    pub inc: u32,
    pub agent: Option<Agent>,
    pub guard: Option<Guard>,
    /// The epoch of the last deadline that a guardian accepted.
    pub armed_last: Option<Epoch>,
    pub pg: Pg,
    pub disk: Disk,
    /// Stored outside the data directory.
    pub last_reinit: proto::core::seen::LastReinit,
    /// What the disk will be reverted to.
    pub snapshot: Option<Box<Disk>>,
    deferred: Vec<Ev>,
    pub slow_until: T,
    pub slow_reload_until: T,
    pub replay_lag: u32,
    /// Jobs that will fail.
    pub fail_jobs: u32,
    /// Faults that keep the agent down.
    pub kept_down: u32,
    /// The node's keepalives go to a deposed etcd leader.
    pub stale_lessor: u32,
    /// The stale snapshot that the node's reads of etcd return, if any.
    pub past: Option<(Rc<Snapshot>, usize)>,
    /// The data directory is not mounted, or not readable.
    pub hidden: u32,
    /// The agent cannot read these files, although PostgreSQL can.
    pub wal_unreadable: u32,
    pub control_unreadable: u32,
    pub watchdog_failed: u32,
    /// Promotions that `pre_promote` will refuse.
    pub refuse_promotions: u32,
    /// Faults during which it refuses all of them.
    pub script_fails: u32,
    /// `restore_command` does not return.
    pub restore_hangs: u32,
    /// A configuration file of PostgreSQL has an error.
    pub broken_files: u32,
    /// Settings that were written but not loaded because of that error: the synchronous standbys and the upstream.
    pub unread: Option<(String, proto::core::seen::Upstream)>,
    /// PostgreSQL refuses new sessions. Existing replication connections continue.
    pub logins_refused: u32,
    pub tags: Tags,
    /// The server that has this node's REST address while the node is down.
    pub address_taken_by: Option<Responder>,
    /// The member follows only Patroni's rules.
    pub patroni: bool,
    /// The node is a clone of another machine, and no part of a healthy cluster.
    pub is_copy: bool,
    /// Faults that isolate the node when etcd commits its next write.
    pub cut_after_write: u32,
    /// While the machine or its agent is frozen, its kernel accepts connections to the agent.
    pub accepts: bool,
    /// What is wrong with its disk or its postmaster, and since when.
    pub sick: Option<(super::faults::Kind, T)>,
}

impl Node {
    /// A machine with an empty disk, whose clock starts at a random time.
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
            last_reinit: proto::core::seen::LastReinit::Never,
            snapshot: None,
            deferred: Vec::new(),
            slow_until: 0,
            slow_reload_until: 0,
            replay_lag: 0,
            fail_jobs: 0,
            kept_down: 0,
            stale_lessor: 0,
            past: None,
            hidden: 0,
            wal_unreadable: 0,
            control_unreadable: 0,
            watchdog_failed: 0,
            refuse_promotions: 0,
            script_fails: 0,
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
    /// Whether all members share a WAL archive, and the timelines whose history files are in it.
    pub archives: bool,
    pub archive: Vec<usize>,
    /// The end of the archived WAL of each branch.
    pub archived_wal: BTreeMap<usize, u64>,
    pub commits: Vec<Commit>,
    pub conns: BTreeMap<u32, Conn>,
    pub conn_ids: u32,
    pub foreigner: Option<crate::postgres::Foreigner>,
    pub guards: u32,
    pub watches: u32,
    pub requests: u64,
    pub systems: u64,
    /// The dynamic configuration that the cluster was created with.
    pub first_doc: Rc<Map<String, Value>>,
    /// The current dynamic configuration, as a document and parsed.
    pub doc: Map<String, Value>,
    pub config: ClusterConfig,
    pub mutation: Option<Mutation>,
    pub trace: Trace,
    pub checks: Checks,
    /// The first failure.
    pub failed: Option<String>,
    /// Whether that failure is a known open defect.
    pub failure_is_known: bool,
    pub conditions: crate::run::Conditions,
    pub promotions: u32,
    pub events: u64,
    pub faults: Rc<Vec<super::faults::Fault>>,
    /// The two nodes of each active fault, so that it is undone on the same ones.
    pub hits: BTreeMap<usize, (usize, usize)>,
    /// What operators asked for, and when.
    pub people: crate::operators::Requests,
    pub poolers: Vec<super::poolers::Bouncer>,
    /// Clients have stopped writing.
    pub quiet: bool,
    /// No fault ends any more.
    pub faults_last: bool,
    /// The servers run without agents, so no guarantees are checked.
    pub bare: bool,
    pub use_rewind: bool,
    pub wipe: bool,
}

impl World {
    pub fn new(seed: u64, n: usize, doc: Map<String, Value>) -> Self {
        let mut rng = fastrand::Rng::with_seed(seed);
        let nodes = (0..n).map(|_| Node::new(&mut rng)).collect();
        let config = crate::defaults::expected(&doc, false);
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
            archived_wal: BTreeMap::new(),
            commits: Vec::new(),
            conns: BTreeMap::new(),
            conn_ids: 0,
            foreigner: None,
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
            failure_is_known: false,
            conditions: Default::default(),
            promotions: 0,
            events: 0,
            faults: Rc::default(),
            hits: BTreeMap::new(),
            people: crate::operators::Requests::default(),
            poolers: Vec::new(),
            quiet: false,
            faults_last: false,
            bare: false,
            use_rewind: true,
            wipe: true,
        };
        for i in 0..n {
            let wait = world.rng.u64(0..200) * super::clock::MS;
            world.after(wait, Ev::AgentStart { n: i });
        }
        if world.config.standby_cluster.is_some() {
            world.add_remote_primary();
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

    /// Sets the timer of a member loop, replacing the previous one.
    pub fn wake_at(&mut self, n: usize, t: T, tok: u64) {
        let inc = self.inc(n);
        self.queue.set_timer(n, t.max(self.now), inc, tok);
    }

    pub fn after(&mut self, wait: T, ev: Ev) {
        self.push(self.now + wait, ev);
    }

    /// Schedules an event for the current agent process. A restarted agent does not receive it.
    pub fn agent_after(&mut self, n: usize, wait: T, what: ToAgent) {
        let inc = self.inc(n);
        self.after(wait, Ev::Agent { n, inc, what });
    }

    pub fn local(&self, n: usize) -> MonoTime {
        self.nodes[n].clock.local(self.now)
    }

    /// How much longer a packet travels between these machines because one of them is in another region.
    pub fn distance(&self, a: usize, b: usize) -> T {
        match self.conditions.distant {
            Some((far, round_trip)) if (a == far) != (b == far) => round_trip / 2,
            _ => 0,
        }
    }

    /// The time that one message takes.
    pub fn latency(&mut self, plane: Plane, a: usize, b: usize) -> T {
        self.net.latency(plane, &mut self.rng) + self.distance(a, b)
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
        if self.bare || self.failed.is_some() {
            return;
        }
        let what = what.into();
        self.note(Tag::Check, || format!("FAILED {what}"));
        if let Some(defect) = crate::defects::recognise(self, &what) {
            self.note(Tag::Check, || format!("known defect: {}", defect.name));
            self.cover(defect.name);
            if !defect.fatal {
                return;
            }
            self.failure_is_known = true;
        }
        self.failed = Some(what);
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

    /// Whether this incarnation of the agent is still running.
    pub fn lives(&self, n: usize, inc: u32) -> bool {
        self.nodes[n].inc == inc && self.nodes[n].agent.is_some()
    }

    pub fn agent(&mut self, n: usize) -> &mut Agent {
        self.nodes[n].agent.as_mut().expect("checked by the caller")
    }
}
