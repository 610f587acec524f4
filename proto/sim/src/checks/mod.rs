//! Invariants that must hold at all times.

mod commits;
mod harm;
mod restored;
mod reverted;
mod settled;
mod writes;

pub use writes::is_clear_cut;

use super::clock::{SEC, T, nanos};
use super::network::{CLIENT, Plane};
use super::postgres::Branch;
use super::world::World;
use proto::core::seen::DataDir;
use proto::dcs::{RecordState, SyncRecord};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

#[derive(Clone, Debug, Default)]
pub struct Checks {
    /// The node that most recently became writable.
    latest: Option<usize>,
    /// Epochs that began because enough standbys disconnected from the leader. The previous primary may still run, but
    /// without standbys.
    fenced: BTreeSet<u64>,
    highest_epoch: u64,
    /// When a page was last damaged, found or repaired.
    pub pages_changed_at: T,
    /// An operator has removed the lock of a running primary: the lease record and `/leader`, or an unreadable record.
    pub lease_broken: bool,
    /// Until this time, lease violations are tolerated because of a current or recent pause.
    pub paused_until: T,
    /// When each agent last had reason to assume that the cluster is paused.
    pub believed_in_pause: BTreeMap<usize, T>,
    /// The first end of a pause that each agent has not read yet.
    pub pause_end_unread: BTreeMap<usize, T>,
    /// Primaries whose agents read the end of a pause only after the other members had stopped waiting for them.
    overstayed: BTreeSet<usize>,
    /// A manual promotion reused a timeline number, so the two timelines cannot be distinguished.
    pub twins: bool,
    /// WAL branches that began with a manual promotion, and on which no member has led since.
    pub hand_made: BTreeSet<usize>,
    /// The branches that backups have written when an operator tried them.
    pub tried: BTreeSet<usize>,
    /// Servers that an operator promoted manually.
    pub by_hand: BTreeMap<usize, T>,
    /// Primaries whose agents were stopped during a pause. Nothing stops these primaries when the pause ends.
    pub left_alone: BTreeSet<usize>,
    /// Members whose agents stay stopped, while an operator runs their primaries.
    pub started_alone: BTreeSet<usize>,
    /// Primaries whose etcd lease was revoked while it was their leader lock. They may overlap with the next primary
    /// until they have stopped (S1 holds only with the lease record).
    pub lease_gone: BTreeSet<usize>,
    /// System identifiers that were written to `/initialize`.
    systems: BTreeSet<String>,
    /// etcd was replaced by an empty one, or restored from a snapshot.
    pub wiped: bool,
    pub restored: bool,
    /// The last epoch before the restore.
    restored_after: u64,
    /// The owner of the unreleased `/record` that the last claim has replaced. An expired `/leader` looks like a released one.
    taken_from: Option<proto::ids::MemberName>,
    /// When that claim was committed.
    taken_at: T,
    /// The members whose disks remembered the last state when etcd was restored.
    informed: BTreeSet<usize>,
    /// The members that were down at the restore, and whose disks do not show that the lease has grown since the snapshot.
    unaware_of_lease: BTreeSet<usize>,
    /// When a fault last began or ended.
    pub changed_at: T,
    /// A member could not detect that etcd was restored from a snapshot.
    pub forgotten: bool,
    /// An operator's failover is under way that may lose synchronous commits, also those that are still to come.
    pub accepts_loss: bool,
    /// An operator has taken a member out of `/failsafe`.
    pub list_shrank: bool,
    /// The primary that must stay writable while etcd is out of space.
    pub spared: Option<usize>,
    /// The last commit, or the last moment at which none could be expected.
    pub writes_due_from: T,
    harm: harm::Harm,
    reverted: reverted::Reverted,
    pub clean_claims: u64,
    pub acks: u64,
    pub strict_acks: u64,
    pub epochs: u64,
    /// When the last commit was acknowledged, and the longest time between two.
    acked_at: T,
    pub longest_pause: T,
}

impl Checks {
    /// The node that most recently became writable.
    pub fn last_primary(&self) -> Option<usize> {
        self.latest
    }

    /// The system identifier of the cluster, once it is bootstrapped.
    pub fn system(&self) -> Option<String> {
        self.systems.first().cloned()
    }
}

/// The time that the agents have to restore the invariants after the end of a pause or a manual promotion.
const GRACE: T = 15 * SEC;

impl World {
    fn paused(&self) -> bool {
        self.config.pause || self.now < self.checks.paused_until
    }

    pub fn pause_ended(&mut self) {
        self.checks.paused_until = self.now + GRACE;
        for n in 0..self.nodes.len() {
            self.checks.pause_end_unread.entry(n).or_insert(self.now);
        }
    }

    /// Called before an agent applies a new dynamic configuration.
    pub fn reads_the_configuration(&mut self, n: usize) {
        if self.missed_the_end_of_a_pause(n) && self.nodes[n].pg.writable() {
            self.checks.overstayed.insert(n);
        } else if self.config.pause {
            self.checks.overstayed.remove(&n);
        }
        self.checks.pause_end_unread.remove(&n);
    }

    /// Whether a primary that missed the end of a pause has neither stopped nor got a deadline yet.
    fn overstays(&self, n: usize) -> bool {
        let guard = self.nodes[n].guard.as_ref();
        self.checks.overstayed.contains(&n) && guard.is_none_or(|g| g.clock.armed().is_none())
    }

    /// Whether a primary runs on after a pause, because its agent is down or has not seen the pause end. The standbys
    /// must assume the same of a leader that was frozen as the pause ended, if its kernel accepts connections.
    fn a_primary_outlasts_the_pause(&self) -> bool {
        self.nodes.iter().enumerate().any(|(n, node)| {
            let runs = node.pg.writable()
                && (self.checks.left_alone.contains(&n) || self.missed_the_end_of_a_pause(n));
            let froze_in_time = self.checks.pause_end_unread.contains_key(&n);
            runs || (node.frozen > 0 && node.accepts && froze_in_time)
        })
    }

    fn excused(&self, n: usize) -> bool {
        let left_alone = self.checks.left_alone.contains(&n) || self.checks.lease_gone.contains(&n);
        left_alone
            || self.missed_the_end_of_a_pause(n)
            || self.promoted_behind_its_agent(n)
            || self
                .checks
                .by_hand
                .get(&n)
                .is_some_and(|at| self.now < at + GRACE)
    }

    /// Whether the server was promoted manually while its agent was down or frozen. Nothing stops the server until the
    /// agent runs again (`docs/explanation/guarantees.md`).
    fn promoted_behind_its_agent(&self, n: usize) -> bool {
        let node = &self.nodes[n];
        let away = node.agent.is_none() || node.agent_frozen + node.stalled > 0;
        away && self.checks.hand_made.contains(&node.disk.branch)
    }

    /// Called when the agent runs again. Its grace period for handling a manual promotion starts now.
    pub fn agent_is_back(&mut self, n: usize) {
        if self.nodes[n].pg.writable() && self.checks.by_hand.contains_key(&n) {
            self.checks.by_hand.insert(n, self.now);
        }
    }

    /// In pause a primary has no deadline, and the takeover wait of the other members begins when the pause ends. A
    /// primary whose agent has not seen the end of the pause by then stays writable (`docs/explanation/guarantees.md`).
    fn missed_the_end_of_a_pause(&self, n: usize) -> bool {
        // An agent that was stopped in the pause, and has not reached etcd since its start, does not know either.
        let restarted =
            self.checks.by_hand.contains_key(&n) && self.checks.pause_end_unread.contains_key(&n);
        let agent = self.nodes[n].agent.as_ref();
        // The next pause may begin before the successor's promotion has ended.
        let unaware = (!self.config.pause || self.checks.pause_end_unread.contains_key(&n))
            && agent.is_some_and(|a| a.s.cluster.pause || (restarted && a.o.dcs.view.is_none()));
        // If `/leader` is the lock, no member waits: as with Patroni, the key may have expired during the pause.
        let native = self
            .record()
            .is_some_and(|r| r.state != RecordState::Compatible);
        let ended = self.checks.pause_end_unread.get(&n).copied();
        let ended = ended.unwrap_or(self.checks.paused_until.saturating_sub(GRACE));
        let waited = self.now >= ended + self.shortest_takeover_wait();
        unaware && (waited || !native)
    }

    /// Called when an agent starts.
    pub fn agent_began(&mut self, n: usize) {
        self.agent_is_back(n);
        if self.checks.left_alone.remove(&n) {
            self.checks.by_hand.insert(n, self.now);
        }
    }

    /// Called when an operator has deleted a key. The members wait out a deleted `/record`. A `/leader` that has taken
    /// its place has only Patroni's guarantees.
    pub fn key_taken(&mut self) {
        let has = |key| self.store.get(key).is_some();
        let remembers = |node: &crate::world::Node| {
            node.disk
                .remembered
                .as_ref()
                .is_some_and(|known| known.record.is_some())
        };
        let mut primaries = self.nodes.iter().filter(|node| node.pg.writable());
        let waits = primaries.all(remembers);
        // After a restore `/leader` may name another member than the primary.
        let lock = has("record") || (!self.checks.restored && (waits || has("leader")));
        self.checks.lease_broken |= !lock && self.nodes.iter().any(|node| node.pg.writable());
    }

    // --- writable servers -------------------------------------------------------------------------

    pub fn became_writable(&mut self, n: usize, how: &str) {
        self.nodes[n].pg.writable_since = Some(self.now);
        self.nodes[n].pg.is_newly_promoted = how == "promoted";
        self.checks.overstayed.remove(&n);
        self.note_unnoticed_revert(n);
        if self.excused(n) {
            return;
        }
        self.trace.reach("writable");
        if self.config.standby_cluster.is_some() {
            return self.fail(format!("S2x: n{n} {how} in a standby cluster"));
        }
        if self.is_stranger(n) {
            self.trace.reach("stranger-starts");
            return;
        }
        let replaced = self.lock_holder().is_some_and(|holder| holder != n) && how != "promoted";
        if self.is_cut_off(n) || (self.checks.lease_broken && replaced) {
            // The standbys have disconnected from this old primary, or an operator has deleted its lock, and it restarts
            // within its lease. It may serve stale reads until the lease expires, but acknowledges no synchronous commit.
            self.trace.reach("old-primary-restarts");
            return;
        }
        let others: Vec<usize> = (0..self.nodes.len())
            .filter(|m| *m != n && self.nodes[*m].pg.writable() && !self.excused(*m))
            .filter(|m| !self.is_being_ended(*m))
            .collect();
        let same_system = |m: &usize| self.nodes[*m].disk.system == self.nodes[n].disk.system;
        if let Some(other) = others.iter().find(|m| same_system(m)).copied() {
            if self.is_cut_off(other) {
                self.trace.reach("old-primary-cut-off");
            } else if !self.is_paused_by_patronis_rules(other) && !self.checks.lease_broken {
                let names = (&self.names[n], &self.names[other]);
                self.fail(format!(
                    "S2x: {} {how} while {} is still writable",
                    names.0, names.1
                ));
            }
        }
        self.checks.latest = Some(n);
        self.holds_everything(n);
    }

    /// In pause a primary has no deadline, and without a lease record no member can tell whether `/leader` was released
    /// or has expired.
    fn is_paused_by_patronis_rules(&self, n: usize) -> bool {
        let guard = self.nodes[n].guard.as_ref();
        let native = self
            .record()
            .is_some_and(|r| r.state != RecordState::Compatible);
        self.paused() && !native && guard.is_none_or(|g| g.clock.armed().is_none())
    }

    /// Whether the guardian has died and its witness (a helper process) is killing PostgreSQL on a frozen machine. The
    /// killed processes never run again.
    fn is_being_ended(&self, n: usize) -> bool {
        let node = &self.nodes[n];
        let dead = node.guard.as_ref().is_none_or(|guard| !guard.alive);
        node.frozen > 0 && dead && node.pg.run == super::postgres::Run::Orphans
    }

    /// Whether the node has the data of a cluster that lost the bootstrap race and was never published.
    fn is_stranger(&self, n: usize) -> bool {
        let system = self.nodes[n].disk.system;
        let ours = self.checks.systems.first();
        ours.is_some_and(|ours| ours.parse() != Ok(system))
    }

    /// Whether a later leader took over because enough standbys had disconnected from this server. No standby
    /// acknowledges this server's commits then, even if the winner has released the lock long before this server's
    /// deadline.
    fn is_cut_off(&self, n: usize) -> bool {
        // During fencing, and after the guardian has died, the server's processes still belong to the last epoch.
        let Some(epoch) = self.nodes[n].armed_last else {
            return false;
        };
        // A restore of etcd may bring back the record of the replaced leader.
        let is_restored = |epoch: u64| self.checks.restored && epoch < self.checks.restored_after;
        let leads = self
            .record()
            .is_some_and(|r| r.owner == self.names[n] && !is_restored(r.epoch.0));
        !leads && self.checks.fenced.range(epoch.0 + 1..).next().is_some()
    }

    pub fn no_longer_writable(&mut self, n: usize) {
        if self.nodes[n].pg.writable_since.take().is_some() {
            self.cover("primary-stopped");
        }
        self.checks.lease_gone.remove(&n);
    }

    /// S4: no two promotions create the same timeline number. Manual promotions are exempt: they reserve no number.
    pub fn number_is_new(&mut self, n: usize) {
        let ours = self.nodes[n].disk.branch;
        let number = self.branches[ours].tli;
        let made = |b: &Branch| b.parent.is_some_and(|(p, _)| self.branches[p].tli != b.tli);
        let taken = self.branches[..ours]
            .iter()
            .any(|b| b.tli == number && made(b));
        // Timeline numbers are reserved in etcd by member name, so a lost etcd or a cloned member may reuse one.
        let lost = self.checks.restored || self.checks.wiped;
        let cloned = self.nodes.iter().any(|node| node.is_copy);
        if taken && self.checks.by_hand.is_empty() && !lost && !cloned {
            self.fail(format!(
                "S4: {} makes timeline {number} a second time",
                self.names[n]
            ));
        }
    }

    /// S3: a new primary has every commit that was acknowledged synchronously.
    fn holds_everything(&mut self, n: usize) {
        self.excuse_unpublished_commits(n);
        let disk = &self.nodes[n].disk;
        let lost = self
            .commits
            .iter()
            .position(|c| c.strict && !self.holds(disk.branch, disk.flush, (c.branch, c.lsn)));
        if let Some(lost) = lost {
            let commit = &self.commits[lost];
            let what = format!(
                "S3: {} became the primary without commit {lost} at {} of branch {} (timeline {}), which {} had acknowledged",
                self.names[n],
                commit.lsn,
                commit.branch,
                self.branches[commit.branch].tli,
                self.names[commit.node],
            );
            self.fail(what);
        }
    }

    /// S2: a server commits only until its lease expires, plus the time that killing it may take.
    pub fn commit_is_guarded(&mut self, n: usize) {
        // An agent that finds a primary from a pause cannot know before it reaches etcd whether the pause has ended.
        let unaware = self.nodes[n].agent.as_ref().is_some_and(|a| {
            a.s.cluster.pause || (a.o.dcs.view.is_none() && self.checks.by_hand.contains_key(&n))
        });
        // An agent that learns late that the pause has ended needs a new session and the lock before it has a deadline.
        let learned = self.checks.believed_in_pause.get(&n);
        let tries = nanos(self.config.timing.retry_timeout()) + 3 * SEC;
        let unaware = unaware || learned.is_some_and(|at| self.now < at + tries);
        if self.paused() || unaware || self.excused(n) || self.is_stranger(n) {
            return;
        }
        let now = self.local(n);
        let bound = Duration::from_millis(self.fence_ms());
        let armed = self.nodes[n].guard.as_ref().and_then(|g| g.clock.armed());
        let killing = self.nodes[n].guard.as_ref().is_some_and(|g| g.killing);
        match armed {
            Some(armed) if now > armed.deadline + bound => {
                self.fail(format!("S2: {} writes after its deadline", self.names[n]));
            }
            None if !killing && !self.may_be_unarmed(n) => {
                self.fail(format!("S2: {} writes without a deadline", self.names[n]));
            }
            _ => {}
        }
    }

    /// Whether the server may run without a deadline: a bootstrapping server that was never published is not a second
    /// primary, and orphaned backends are being killed.
    fn may_be_unarmed(&self, n: usize) -> bool {
        let node = &self.nodes[n];
        let unknown = node.disk.dir.never_presented();
        let young = node
            .pg
            .writable_since
            .is_none_or(|at| self.now < at + 3 * SEC);
        let orphans = node.pg.run == super::postgres::Run::Orphans;
        let no_guard = node.guard.as_ref().is_none_or(|g| !g.alive);
        unknown || (young && self.promotions == 0) || orphans || no_guard
    }

    // --- acknowledgements -------------------------------------------------------------------------

    pub fn sync_key(&self) -> SyncRecord {
        self.store
            .get("sync")
            .map(|entry| self.reader.sync(entry))
            .unwrap_or_default()
    }

    /// Called when PostgreSQL acknowledges a commit to its client.
    pub fn acknowledge(&mut self, n: usize, commit: usize) {
        self.checks.writes_due_from = self.now;
        if !self.net.ok(Plane::Client, n, CLIENT) {
            return;
        }
        self.commits[commit].acked_at = Some(self.now);
        self.checks.acks += 1;
        let pause = self.now - std::mem::replace(&mut self.checks.acked_at, self.now);
        self.checks.longest_pause = self.checks.longest_pause.max(pause);
        // Synchronous mode is in effect if both the primary and etcd have it enabled.
        let strict = self.config.is_synchronous() && self.sync_key().is_active();
        // The voters of an election disconnect from a primary without an agent, so its commits are protected.
        let is_alone = self.checks.left_alone.contains(&n)
            && !self.checks.hand_made.contains(&self.commits[commit].branch);
        let excused =
            (self.excused(n) && !is_alone) || self.overstays(n) || self.may_be_confirmed_falsely(n);
        let excused = excused || self.checks.accepts_loss;
        if !strict || self.checks.forgotten || excused || self.is_stranger(n) {
            return;
        }
        self.commits[commit].strict = true;
        self.checks.strict_acks += 1;
        self.check_other_site(n, commit);
        let place = (self.commits[commit].branch, self.commits[commit].lsn);
        if self.checks.hand_made.contains(&place.0) && self.announced(n) {
            self.checks.hand_made.remove(&place.0);
        }
        let others = |l: &usize| *l != n && !self.is_stranger(*l);
        let Some(latest) = self.checks.latest.filter(others) else {
            return;
        };
        let newer = self.nodes[latest].pg.writable_since > self.nodes[n].pg.writable_since;
        if newer && self.nodes[latest].pg.writable() && !self.node_holds(latest, place) {
            self.fail(format!(
                "S3: {} acknowledged commit {commit}, which {} lacks, the primary since {:.3}",
                self.names[n],
                self.names[latest],
                self.nodes[latest].pg.writable_since.unwrap_or(0) as f64 / SEC as f64
            ));
        }
    }

    /// Readers that go through HAProxy see what crash recovery made visible (S9): if clients may read only replicated
    /// commits, these commits count as acknowledged.
    pub fn read_recovered(&mut self, n: usize) {
        let Some(upto) = self.nodes[n].pg.recovered else {
            return;
        };
        let node = &self.nodes[n];
        let strict = self.config.is_synchronous() && self.sync_key().is_active();
        let strict = strict && !self.checks.forgotten;
        if !node.pg.writable() || node.frozen > 0 || !strict || !self.announced(n) {
            return;
        }
        let branch = node.disk.branch;
        let seen: Vec<usize> = (0..self.commits.len())
            .filter(|i| {
                let c = &self.commits[*i];
                !c.strict && c.lsn <= upto && self.holds(branch, upto, (c.branch, c.lsn))
            })
            .collect();
        for i in seen {
            self.commits[i].strict = true;
        }
        self.nodes[n].pg.recovered = None;
        self.trace.reach("read-after-crash");
    }

    // --- data -------------------------------------------------------------------------------------

    /// S7: the last good copy of the data is never removed.
    pub fn about_to_wipe(&mut self, n: usize, source: usize) {
        self.trace.reach("wipe");
        self.check_last_sound_copy(n);
        let lost = self.commits.iter().position(|c| {
            let place = (c.branch, c.lsn);
            c.strict
                && self.node_holds(n, place)
                && !(0..self.nodes.len()).any(|m| m != n && self.node_holds(m, place))
        });
        let good = self.nodes[source].disk.dir == DataDir::Initialised;
        let kind = &self.nodes[source].pg;
        if kind.run != super::postgres::Run::Running || !self.is_source_of_copies(source) {
            let names = (&self.names[n], &self.names[source]);
            return self.fail(format!(
                "S7: {} throws its data away for a copy of {}, which is no primary",
                names.0, names.1
            ));
        }
        // Commits that a manually promoted source lacks were lost by the operator, not by the agent.
        let lost = lost.filter(|_| !self.checks.by_hand.contains_key(&source));
        if lost.is_some() || !good {
            self.fail(format!(
                "S7: {} throws away the last copy of commit {lost:?}",
                self.names[n]
            ));
        }
    }
}
