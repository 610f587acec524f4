//! The agent around the real `decide`: what `agent/src/member/` does with events, orders and responses.

mod cut_offs;
mod heartbeats;
mod orders;
mod peers;
mod view;

pub use heartbeats::Question;

use super::clock::{MS, SEC, T, nanos};
use super::jobs::JobRun;
use super::keeper::Keeper;
use super::mistakes::pretend_as_much;
use super::mutation::Mutation;
use super::wire::Sent;
use super::world::{Ev, ToAgent, World};
use crate::trace::Tag;
use proto::config::{ClusterConfig, Settings, Tags};
use proto::core::decision::{Standing, WantedConf};
use proto::core::seen::{AppliedConf, Led, PeerAnswer, Sql, Task, TaskResult, Upstream};
use proto::core::{Memory, Observation};
use proto::dcs::PgRole;
use proto::fence::Moment;
use proto::ids::{Epoch, MemberName, Revision};
use proto::lease::heartbeat::Listener;
use proto::lease::holder::Holder;
use proto::lease::peer::Grant;
use proto::lease::timeouts::Patience;
use proto::lease::trust::Trust;
use proto::lease::watch::Watch;
use proto::time::MonoTime;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

const COMMIT_LIMIT: Duration = Duration::from_secs(2);
/// How long the agent waits for a reload to take effect, and for a standby's final WAL position after a disconnection.
const RELOAD_LIMIT: T = 2 * SEC;
const CUT_OFF_LIMIT: T = 10 * SEC;
/// More decisions in one second than this indicate a busy loop.
const DECISIONS_MAX: u32 = 900;

/// A request to several peers.
#[derive(Clone, Debug)]
pub struct Asking {
    id: u64,
    at: MonoTime,
    left: BTreeSet<usize>,
    answers: BTreeMap<MemberName, PeerAnswer>,
}

#[derive(Clone, Debug)]
pub struct Agent {
    pub o: Observation,
    pub m: Memory,
    pub s: Settings,
    pub standing: Option<Standing>,
    /// The cause that the last decision reports.
    pub cause: Option<proto::core::reason::Cause>,
    pub wake_tok: u64,
    pub probe_tok: u64,
    probe_every: Duration,
    probe_at: T,
    /// The pending requests to etcd, with their numbers.
    pub pending: Vec<(u64, Sent)>,
    // The state of the etcd watch.
    pub watched: Watch,
    trust: Trust,
    pub patience: Patience,
    /// When the timer for the next check of the watch ends.
    check_at: Option<MonoTime>,
    pub watch: u32,
    pub watch_broken: bool,
    pub watch_last: T,
    cursor: usize,
    pub cluster_id: u64,
    /// The connections for heartbeats, by the node that sends them.
    listeners: BTreeMap<usize, Listener>,
    pub keeper: Keeper,
    holder: Holder,
    grant: Grant,
    pub tenure_epoch: Epoch,
    // The PostgreSQL driver.
    pub job: Option<JobRun>,
    pub next_job: u64,
    /// The contents of `garden.cluster` that are being written.
    storing: Option<Box<proto::core::seen::Remembered>>,
    pub applied: AppliedConf,
    pub archive_wait: proto::archive_wait::State,
    pub wanted: Option<WantedConf>,
    peers: Option<Asking>,
    /// Status requests that are still open after their task has ended.
    late: Vec<Asking>,
    failsafe: Option<Asking>,
    /// When the standby disconnected from the leader to prepare a failover.
    cut_since: T,
    config_seen: Option<(u64, Revision)>,
    rule: String,
    decisions: (T, u32),
}

impl Agent {
    /// Removes and returns the pending request with this number.
    pub fn answer_of(&mut self, id: u64) -> Option<Sent> {
        let at = self.pending.iter().position(|(asked, _)| *asked == id)?;
        Some(self.pending.swap_remove(at).1)
    }
}

impl World {
    pub fn start_agent(&mut self, n: usize) {
        let node = &self.nodes[n];
        if node.agent.is_some() || !node.powered || node.kept_down > 0 {
            return;
        }
        if self.nodes[n].guard.as_ref().is_none_or(|g| !g.alive) {
            self.spawn_guard(n);
        }
        let forgets = self.has(Mutation::CutOffForgotten);
        let node = &mut self.nodes[n];
        node.inc += 1;
        let now = node.clock.local(self.now);
        let mut o = Observation::default();
        let guard = node.guard.as_ref().expect("it was started above");
        let armed = guard.clock.armed();
        let holder = Holder::inherit(&mut o, guard.session(), armed, &guard.kept);
        if forgets {
            node.disk.cut_off_epoch = None;
        }
        let remembers = !node.patroni;
        o.remembered = node.disk.remembered.clone().filter(|_| remembers);
        let s = self.settings_of(n);
        let ttl = s.cluster.timing.ttl();
        let agent = Agent {
            o,
            m: Memory::at_start(now),
            s,
            standing: None,
            cause: None,
            wake_tok: 0,
            probe_tok: 0,
            probe_every: Duration::from_secs(1),
            probe_at: 0,
            pending: Vec::new(),
            watched: Watch::default(),
            trust: Trust::default(),
            patience: Patience::default(),
            check_at: None,
            watch: 0,
            watch_broken: false,
            watch_last: 0,
            cursor: 0,
            cluster_id: self.store.snap.cluster_id,
            listeners: BTreeMap::new(),
            keeper: Keeper::new(now, ttl),
            holder,
            grant: Grant::default(),
            tenure_epoch: armed.map_or(Epoch(0), |armed| armed.epoch),
            job: None,
            next_job: 0,
            storing: None,
            applied: AppliedConf::default(),
            archive_wait: Default::default(),
            wanted: None,
            peers: None,
            late: Vec::new(),
            failsafe: None,
            cut_since: 0,
            config_seen: None,
            rule: String::new(),
            decisions: (0, 0),
        };
        self.nodes[n].agent = Some(agent);
        self.tell(n, Tag::Order, || "agent starts".into());
        self.agent_began(n);
        self.list(n);
        self.nudge_keeper(n);
        self.probe_now(n);
    }

    /// Addresses belong to the machine, whatever its member is called.
    fn settings_of(&self, n: usize) -> Settings {
        let machine = MemberName::new(format!("n{n}"));
        Settings {
            me: self.names[n].clone(),
            tags: self.nodes[n].tags.clone(),
            site: self.site_of(n),
            ..settings(&machine, &self.doc, self.use_rewind, self.wipe)
        }
    }

    /// The agent's process exits. The guardian and PostgreSQL keep running.
    pub fn end_agent(&mut self, n: usize) {
        if let Some(agent) = self.nodes[n].agent.take() {
            self.nodes[n].inc += 1;
            self.end_heartbeats(n);
            let node = &self.nodes[n];
            let recovers = node.pg.run == super::postgres::Run::Starting && !node.disk.signal;
            let will_write = node.pg.writable() || recovers || node.pg.promoting;
            if (self.config.pause || agent.s.cluster.pause) && will_write {
                self.checks.left_alone.insert(n);
            }
        }
    }

    // --- deciding ---------------------------------------------------------------------------------

    fn look(&mut self, n: usize) {
        let now = self.local(n);
        let dice = self.rng.u64(..);
        let trusts = self.has(Mutation::StaleViewTrusted);
        let anybody = self.has(Mutation::LsnOrderOnly);
        let hand = self.has(Mutation::HandPromotionTrusted);
        let uncompared = self.has(Mutation::ConnectedUncompared);
        let guard = self.nodes[n].guard.as_ref();
        let alive = guard.is_some_and(|g| g.alive);
        let armed = guard.and_then(super::guardian::Guard::shown);
        let epoch = guard.map_or(Epoch(0), |g| g.clock.highest());
        let session = guard
            .map(super::guardian::Guard::session)
            .unwrap_or_default();
        let killing_since = guard.filter(|g| g.alive).and_then(|g| g.killing_since);
        let fencing = Some(std::time::Duration::from_nanos(self.conditions.fencing));
        let health = self.health(n);
        let watchdog_failed = self.nodes[n].watchdog_failed > 0;
        if self.has(Mutation::RequestsKept) {
            self.agent(n).m.requests.observe(None, None, now);
        }
        let wall = super::clock::wall(self.now);
        let agent = self.agent(n);
        let o = &mut agent.o;
        o.now = now;
        o.wall = wall;
        o.dice = dice;
        o.archive_silent = agent.archive_wait.is_quiet(now);
        if anybody && let Some(entry) = o.dcs.view.as_ref().and_then(|v| v.record.as_ref()) {
            o.postgres.wal_epoch = entry.record.epoch;
        }
        if hand && o.postgres.led.is_none() {
            let epoch = o.postgres.wal_epoch;
            o.postgres.led = Some(Led {
                epoch,
                native: false,
            });
        }
        if uncompared {
            pretend_as_much(o, &agent.s.me);
        }
        agent.trust.update(
            &mut o.dcs,
            Moment {
                boot: now,
                raw: now,
            },
        );
        o.dcs.confirmed |= trusts && o.dcs.view.is_some();
        o.watchdog_failed = watchdog_failed;
        (o.guardian.alive, o.guardian.killing_since) = (alive, killing_since);
        o.health = health;
        proto::core::judge::fencing::note_self_test(&mut o.guardian, fencing, &agent.s.cluster);
        o.guardian.armed = armed;
        o.guardian.session = session;
        o.guardian.epoch = epoch;
    }

    pub fn decide(&mut self, n: usize) {
        if self.nodes[n].agent.is_none() || self.nodes[n].stalled > 0 || self.failed.is_some() {
            return;
        }
        self.look(n);
        self.apply_defaults(n);
        let inc = self.inc(n);
        let (patroni, mutation) = (self.nodes[n].patroni, self.mutation);
        let agent = self.agent(n);
        let (o, m, s) = (&agent.o, &agent.m, &agent.s);
        let (decision, memory) = match mutation {
            _ if patroni => super::patroni::decide(o, m, s),
            Some(mutation) => super::former::decide_with(mutation, (o, m, s)),
            None => proto::core::decide(o, m, s),
        };
        // A deliberate mistake must be found by the harm that it does.
        let is_shipped = !patroni && mutation.is_none();
        if is_shipped && let Err(violation) = proto::core::check(o, &memory, s, &decision) {
            let what = format!(
                "invariant: {}: {violation} [{}]",
                s.me,
                decision.reason.rule()
            );
            return self.fail(what);
        }
        (agent.archive_wait).follow(o, &memory, s, &decision.standing);
        agent.m = memory;
        let remember = decision.standing.remember.clone().filter(|_| !patroni);
        agent.standing = Some(decision.standing);
        agent.cause = decision.reason.cause();
        agent.keeper.progress = agent.o.now;
        agent.probe_every = decision.probe_every;
        agent.wake_tok += 1;
        let tok = agent.wake_tok;
        let rule = decision.reason.rule();
        self.trace.reach(rule);
        self.trace
            .mix(rule.len() as u64 ^ u64::from(rule.as_bytes()[0]) << 8 ^ self.now);
        if self.trace.told {
            let sentence = decision.reason.to_string();
            if self.agent(n).rule != sentence {
                self.tell(n, Tag::Rule, || format!("[{rule}] {sentence}"));
                self.agent(n).rule = sentence;
            }
        }
        if rule == "step-aside" {
            self.leader_requests_failover();
        }
        self.at_rest(n, rule);
        self.remember(n, remember);
        self.note_rule(n, rule);
        self.note_preparation(n);
        let wake = self.nodes[n].clock.truth(decision.wake_at);
        self.wake_at(n, wake, tok);
        for action in decision.actions {
            if !self.lives(n, inc) {
                return;
            }
            self.order(n, action);
        }
        self.probe_sooner(n);
    }

    fn at_rest(&mut self, n: usize, rule: &str) {
        let second = self.now / SEC;
        let seen = &mut self.agent(n).decisions;
        if seen.0 == second {
            seen.1 += 1;
        } else {
            *seen = (second, 1);
        }
        if seen.1 > DECISIONS_MAX {
            self.fail(format!("busy: n{n} does not come to rest in rule {rule}"));
        }
    }

    /// Passes information from the lease renewal thread to the member loop, which processes it when it next runs.
    pub fn loop_fact(&mut self, n: usize, fact: impl FnOnce(&mut Agent)) {
        fact(self.agent(n));
        self.decide(n);
    }

    // --- probes -----------------------------------------------------------------------------------

    pub fn probe_now(&mut self, n: usize) {
        self.probe_in(n, MS);
    }

    fn probe_in(&mut self, n: usize, wait: T) {
        let inc = self.inc(n);
        let at = self.now + wait;
        let Some(agent) = self.nodes[n].agent.as_mut() else {
            return;
        };
        agent.probe_tok += 1;
        agent.probe_at = at;
        let tok = agent.probe_tok;
        self.push(
            at,
            Ev::Agent {
                n,
                inc,
                what: ToAgent::Probe { tok },
            },
        );
    }

    fn probe_interval(&mut self, n: usize) -> T {
        let agent = self.agent(n);
        let every = nanos(agent.probe_every);
        if agent.job.is_some() {
            every.min(50 * MS)
        } else {
            every
        }
    }

    fn probe_sooner(&mut self, n: usize) {
        if self.nodes[n].agent.is_none() {
            return;
        }
        let wait = self.probe_interval(n);
        if self.agent(n).probe_at > self.now + wait {
            self.probe_in(n, wait);
        }
    }

    /// The driver reports the end of its work after a fresh sample of PostgreSQL's state.
    fn fresh_sample(&mut self, n: usize) {
        let local = self.look_at_postgres(n);
        self.agent(n).o.postgres = local;
    }

    pub fn probe(&mut self, n: usize) {
        self.pin_address(n);
        let local = self.look_at_postgres(n);
        self.agent(n).o.postgres = local;
        let wait = self.probe_interval(n);
        self.probe_in(n, wait);
        self.decide(n);
    }

    // --- configuration ----------------------------------------------------------------------------

    pub fn configured(&mut self, n: usize) {
        let standby = self.nodes[n].disk.signal;
        let upstream = self.agent(n).applied.upstream.clone();
        let mut conf = self.conf_state(n, standby, &upstream);
        if let Some(order) = self.agent(n).wanted.clone() {
            let settings = &self.agent(n).s;
            let generation = settings.conf_generation;
            let with = WantedConf::at_start(Some(&order), generation, &settings.cluster, standby);
            let order = order.carried_out(with);
            conf.as_primary = order.as_primary;
            conf.sync_names = order.sync_names().unwrap_or_default().to_owned();
            conf.generation = order.generation;
        }
        let mut result = TaskResult::Done;
        match self.nodes[n].pg.run {
            super::postgres::Run::Running => {
                if self.reload(n, &conf.sync_names, &conf.upstream) {
                    self.applied(n, conf);
                } else {
                    let unseen = TaskResult::Failed("the reload was not seen".into());
                    return self.task_after(n, RELOAD_LIMIT, Task::Configure, unseen);
                }
            }
            super::postgres::Run::Gone => self.agent(n).applied = conf,
            _ => result = TaskResult::Failed("the reload was not seen".into()),
        }
        self.fresh_sample(n);
        self.task_done(n, Task::Configure, result, None);
    }

    /// The running server has loaded this configuration.
    pub fn applied(&mut self, n: usize, conf: AppliedConf) {
        self.nodes[n].pg.archive_off = conf.archive_off;
        self.agent(n).applied = conf;
        self.pin_address(n);
    }

    pub fn conf_state(&mut self, n: usize, standby: bool, follow: &Upstream) -> AppliedConf {
        let is_cut_off = self.nodes[n].disk.cut_off_epoch.is_some();
        let agent = self.agent(n);
        let (order, settings) = (agent.wanted.as_ref(), &agent.s);
        let generation = settings.conf_generation;
        let conf = WantedConf::at_start(order, generation, &settings.cluster, standby);
        AppliedConf {
            generation: conf.generation,
            upstream: follow.allowed(standby, is_cut_off),
            archive_off: standby
                && (is_cut_off || agent.standing.as_ref().is_some_and(|s| s.archive_off)),
            sync_names: conf.sync_names().unwrap_or_default().to_owned(),
            as_primary: conf.as_primary,
        }
    }

    /// Whether the REST health check would route writers to this member.
    pub fn announced(&self, n: usize) -> bool {
        let now = self.local(n);
        let ignores = self.has(Mutation::UnreadyIgnored);
        self.answers_rest(n)
            && self.nodes[n].agent.as_ref().is_some_and(|a| {
                a.standing.as_ref().is_some_and(|s| {
                    s.leader_until.is_some_and(|until| until > now)
                        && (s.unready.is_none() || ignores)
                        && s.role == PgRole::Primary
                }) && matches!(&a.o.postgres.sql, Sql::Sample(s) if !s.in_recovery)
            })
    }
}

pub fn index_of(name: &MemberName) -> Option<usize> {
    name.as_str().get(1..)?.parse().ok()
}

fn conn_url(name: &MemberName) -> String {
    format!("postgres://{name}:5432/postgres")
}

fn api_url(name: &MemberName) -> String {
    format!("http://{name}:8008/patroni")
}

/// What a member is configured with.
pub fn settings(
    me: &MemberName,
    doc: &serde_json::Map<String, serde_json::Value>,
    use_rewind: bool,
    wipe: bool,
) -> Settings {
    Settings {
        me: me.clone(),
        scope: "sim".into(),
        version: "4.1.0".into(),
        conn_url: conn_url(me),
        api_url: api_url(me),
        proxy_url: None,
        tags: Tags::default(),
        site: None,
        cluster: ClusterConfig::parse(doc),
        dynamic: doc.clone(),
        own: Default::default(),
        can_bootstrap: true,
        can_clone_without_leader: false,
        use_pg_rewind: use_rewind,
        wipe_on_rewind_failure: wipe,
        wipe_on_divergence: wipe,
        has_pre_promote: false,
        watchdog_required: false,
        conf_generation: 1,
    }
}
