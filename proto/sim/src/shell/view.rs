//! What the loop knows of etcd: reads, the watch, own commits. The real [`Watch`](proto::lease::watch::Watch) and
//! [`Trust`](proto::lease::trust::Trust) judge them.

use super::super::clock::{MS, T, nanos};
use super::super::mutation::Mutation;
use super::super::reader::Reader;
use super::super::wire::{For, Req};
use super::super::world::{ToAgent, World};
use super::Agent;
use crate::trace::Tag;
use proto::config::ClusterConfig;
use proto::dcs::txn::Txn;
use proto::dcs::{ClusterView, Key, Snapshot};
use proto::fence::Moment;
use proto::ids::{LeaseId, Revision};
use proto::lease::ATTEMPT_LIMIT;
use proto::lease::reading::Reading;
use proto::lease::watch::{Listing, Verdict, WAIT_MAX};
use proto::time::MonoTime;
use std::rc::Rc;
use std::time::Duration;

impl World {
    /// The timeout of a request: `limit`, or more while etcd is slow.
    pub fn patient(&mut self, n: usize, limit: Duration) -> T {
        let now = self.local(n);
        nanos(self.agent(n).patience.stretch(limit, now))
    }

    pub(super) fn list(&mut self, n: usize) {
        let agent = self.agent(n);
        agent.watched.keys.gap();
        (agent.check_at, agent.watch) = (None, 0);
        self.request(n, Req::Read, nanos(ATTEMPT_LIMIT), For::List);
    }

    pub fn list_failed(&mut self, n: usize) {
        let (now, dice) = (self.local(n), self.rng.u64(..));
        let pause = self.agent(n).patience.pause(now, dice);
        self.check_at(n, now + pause.max(Duration::from_nanos(200 * MS)));
    }

    pub fn listed(&mut self, n: usize, snapshot: &Snapshot, log: usize) {
        let (now, dice) = (self.local(n), self.rng.u64(..));
        self.watches += 1;
        let watch = self.watches;
        let agent = self.agent(n);
        let (was, is) = (agent.cluster_id, snapshot.cluster_id);
        let replaced = was != is
            && agent
                .watched
                .is_replaced((was, is), &[(true, Some(is))], now);
        let listing = agent.watched.listing(snapshot.revision);
        if listing == Listing::Stale {
            self.cover("read-of-the-past");
            return self.list_failed(n);
        }
        let same_world = !replaced && listing == Listing::Current;
        if !same_world {
            agent.cluster_id = is;
            agent.trust.replaced(&mut agent.o.dcs);
            self.tell(n, Tag::Etcd, || "etcd is another cluster".into());
            let inc = self.inc(n);
            self.decide(n);
            if !self.lives(n, inc) {
                return;
            }
        }
        let agent = self.agent(n);
        agent.watch = watch;
        agent.watch_broken = false;
        agent.cursor = log;
        agent
            .watched
            .listed(snapshot.clone(), same_world, now, dice);
        agent.o.dcs.view = Some(ClusterView::read(agent.watched.keys.snapshot()));
        self.plan_check(n);
        // Changes that were committed while the watch was being opened are delivered at once.
        self.tell_watches();
        self.new_view(n, now);
    }

    pub fn watch_brings(&mut self, n: usize, watch: u32, upto: usize) {
        let now = self.local(n);
        if !self.agent(n).watched.keys.is_live() || self.agent(n).watch != watch {
            return;
        }
        let from = self.agent(n).cursor;
        let Some(changes) = self.store.log.get(from..upto.max(from)) else {
            return;
        };
        let changes = changes.to_vec();
        let Self { nodes, reader, .. } = self;
        let Some(agent) = nodes[n].agent.as_mut() else {
            return;
        };
        agent.cursor = upto.max(from);
        let mut news = false;
        for change in changes {
            let changed = match &change.entry {
                Some(entry) => agent.watched.keys.put(&change.suffix, entry),
                None => agent.watched.keys.delete(&change.suffix, change.revision),
            };
            if changed {
                news = true;
                patch(agent, &change.suffix, reader);
            }
        }
        if news {
            self.new_view(n, now);
        }
    }

    /// Applies the member's own commit to its cached copy of etcd's keys before the watch delivers it.
    pub fn fold_own(&mut self, n: usize, txn: &Txn, session: LeaseId, revision: Revision) {
        let now = self.local(n);
        let Self { nodes, reader, .. } = self;
        let Some(agent) = nodes[n].agent.as_mut() else {
            return;
        };
        if !agent.watched.keys.own(txn, session, revision) {
            return;
        }
        for op in &txn.then {
            patch(agent, &op.key().to_string(), reader);
        }
        self.new_view(n, now);
    }

    pub(super) fn new_view(&mut self, n: usize, now: MonoTime) {
        let hasty = self.has(Mutation::WaitHalved);
        let agent = self.agent(n);
        let Some(view) = agent.o.dcs.view.as_mut() else {
            return;
        };
        view.revision = agent.watched.keys.snapshot().revision;
        view.cluster_id = agent.watched.keys.snapshot().cluster_id;
        let half = view
            .record
            .as_ref()
            .map_or(0, |entry| entry.record.w_ms / 2);
        let watching = agent.o.dcs.watching_since.is_some();
        let seen = now - Duration::from_millis(if hasty && watching { half } else { 0 });
        agent.trust.snapshot(
            &mut agent.o.dcs,
            Moment {
                boot: seen,
                raw: seen,
            },
        );
        let orders = agent.holder.adopt(&mut agent.o, &agent.s.me);
        if !orders.is_empty() {
            self.cover("own-record-adopted");
        }
        self.lease_as_ordered(n, orders);
        self.dynamic_may_have_changed(n);
        self.decide(n);
    }

    pub(super) fn dynamic_may_have_changed(&mut self, n: usize) {
        let agent = self.agent(n);
        let Some(view) = agent.o.dcs.view.as_ref() else {
            return;
        };
        // Revisions of different etcd clusters are not comparable.
        let seen = view.config.modified().map(|at| (agent.cluster_id, at));
        if seen == agent.config_seen {
            return;
        }
        let is_first = std::mem::replace(&mut agent.config_seen, seen).is_none();
        if let Some(document) = view.config.document().cloned() {
            self.reads_the_configuration(n);
            self.note_written_mode(&document);
            let agent = self.agent(n);
            let was_paused = agent.s.cluster.pause;
            agent.s.cluster = ClusterConfig::parse(&document);
            agent.s.dynamic = document;
            if was_paused || (is_first && self.checks.by_hand.contains_key(&n)) {
                self.checks.believed_in_pause.insert(n, self.now);
            }
        }
    }

    /// Schedules the next check of the etcd watch, unless an earlier one is scheduled.
    fn check_at(&mut self, n: usize, at: MonoTime) {
        let wait = self.nodes[n].clock.truth(at).saturating_sub(self.now);
        let timer = &mut self.agent(n).check_at;
        if timer.is_none_or(|set| at < set) {
            *timer = Some(at);
            self.agent_after(n, wait + 1, ToAgent::Check);
        }
    }

    pub(super) fn plan_check(&mut self, n: usize) {
        let watched = &self.agent(n).watched;
        if let Some(at) = watched.next_check().filter(|_| watched.keys.is_live()) {
            self.check_at(n, at);
        }
    }

    pub fn check_watch(&mut self, n: usize) {
        let now = self.local(n);
        let agent = self.agent(n);
        if agent.check_at.take_if(|at| *at <= now).is_none() {
            return;
        }
        if !agent.watched.keys.is_live() {
            self.list(n);
        } else if agent.watched.begin_check(now) {
            let what = For::Check(agent.watch);
            self.request(n, Req::Header, nanos(ATTEMPT_LIMIT), what);
        } else {
            self.plan_check(n);
        }
    }

    /// Whether a read that was sent at this moment is still awaited.
    pub fn awaits_read(&mut self, n: usize, sent_at: MonoTime, is_check: bool) -> bool {
        let now = self.local(n);
        let (agent, waited) = (self.agent(n), now.since(sent_at));
        waited + ATTEMPT_LIMIT / 2 < agent.patience.stretch(ATTEMPT_LIMIT, now)
            || (is_check && waited < WAIT_MAX && agent.watched.keeps_waiting(now).is_some())
    }

    pub fn checked(&mut self, n: usize, read: &Reading) {
        let (now, dice) = (self.local(n), self.rng.u64(..));
        let impatient = self.has(Mutation::SlowEtcdIsAbsent);
        let agent = self.agent(n);
        // A broken connection reports an error soon after the network recovers.
        if agent.watch_broken || read.cluster_id != agent.cluster_id {
            return self.lose_watch(n);
        }
        let backoff = agent.patience.check_pause(now, dice);
        match agent.watched.checked(read, now, backoff) {
            Verdict::Confirmed(took) if took.is_zero() || !impatient => {
                agent.trust.confirm(now, took)
            }
            Verdict::Confirmed(_) | Verdict::Open => {}
            Verdict::Stuck => return self.lose_watch(n),
        }
        self.plan_check(n);
        self.decide(n);
    }

    /// Handles the result of the leader's read; `None` if the read failed.
    pub fn heard_reading(&mut self, n: usize, reading: Option<Reading>) {
        let now = self.local(n);
        let agent = self.agent(n);
        if agent.watched.heard(reading, now) {
            agent.trust.confirm(now, Duration::ZERO);
        }
        self.plan_check(n);
    }

    pub fn lose_watch(&mut self, n: usize) {
        let agent = self.agent(n);
        agent.trust.interrupted(&mut agent.o.dcs);
        self.tell(n, Tag::Etcd, || "the watch is lost".into());
        self.list(n);
        self.decide(n);
    }

    pub fn check_unanswered(&mut self, n: usize) {
        let (now, dice) = (self.local(n), self.rng.u64(..));
        let agent = self.agent(n);
        agent
            .watched
            .unanswered(now, agent.patience.pause(now, dice));
        self.plan_check(n);
    }
}

/// Updates one key of the agent's parsed cluster state from the snapshot, with the same result as a full read.
fn patch(agent: &mut Agent, suffix: &str, reader: &Reader) {
    let Some(view) = agent.o.dcs.view.as_mut() else {
        return;
    };
    let Some(key) = Key::parse(suffix) else {
        return;
    };
    let fresh = match agent.watched.keys.snapshot().entries.get(suffix) {
        Some(entry) => reader.read(suffix, entry),
        None => Rc::default(),
    };
    match key {
        Key::Leader => view.leader = fresh.leader.clone(),
        Key::Member(name) => match fresh.members.get(&name) {
            Some(entry) => {
                view.members.insert(name, entry.clone());
            }
            None => {
                view.members.remove(&name);
            }
        },
        Key::Initialize => view.initialize = fresh.initialize.clone(),
        Key::Config => view.config = fresh.config.clone(),
        Key::Status => view.status = fresh.status.clone(),
        Key::LegacyOptime => {}
        Key::History => view.history = fresh.history.clone(),
        Key::Timeline => view.timeline = fresh.timeline.clone(),
        Key::Failover => {
            view.failover = fresh.failover.clone();
            view.failover_modified = fresh.failover_modified;
        }
        Key::Sync => view.sync = fresh.sync.clone(),
        Key::Procedure | Key::Rehearsal | Key::Backup | Key::BackupToken | Key::Events(_) => {}
        Key::Hosts | Key::Patch => {}
        Key::Joined => view.joined = fresh.joined.clone(),
        Key::Forgotten => view.forgotten = fresh.forgotten.clone(),
        Key::Hold => view.hold = fresh.hold.clone(),
        Key::Failsafe => view.failsafe = fresh.failsafe.clone(),
        Key::Record => {
            view.record = fresh.record.clone();
            view.record_garbled = fresh.record_garbled;
        }
        Key::Fence(name) => match fresh.fences.get(&name) {
            Some(entry) => {
                view.fences.insert(name, entry.clone());
            }
            None => {
                view.fences.remove(&name);
            }
        },
    }
    view.garbled.retain(|g| g.key != suffix);
    view.garbled.extend(fresh.garbled.iter().cloned());
}
