//! Avoidable harm: waits, stops and losses that the faults do not justify, although the cluster recovers from them.

use super::super::clock::{SEC, T, nanos};
use super::super::faults::{Fault, Kind};
use super::super::network::{ETCD, Plane};
use super::super::postgres::Run;
use super::super::world::World;
use proto::config::garden::DEFAULT_PATIENCE;
use proto::core::judge::failsafe;
use proto::core::seen::{Job, Task};
use std::collections::BTreeSet;

/// The time for querying the standbys and stopping the server, once a recovery has lasted too long.
const REACTION: T = 4 * SEC;

/// How long a replaced primary may acknowledge commits that wait for no standby. The manual says "about a second".
const LOCAL_OVERLAP: T = 3 * SEC / 2;

#[derive(Clone, Debug, Default)]
pub struct Harm {
    /// Since when the leader has been recovering beside a good candidate.
    recovering_since: Option<T>,
    /// Since when commits have been waiting in an outage of etcd, although all members run.
    blocked_since: Option<T>,
    /// When the current outage of etcd began, if the primary had suffered no fault.
    outage_since: Option<T>,
    overlap_since: Option<T>,
    /// Since when two servers have acknowledged commits that wait for no standby.
    local_overlap_since: Option<T>,
    /// Since when a primary whose agent stops has taken writes that no standby receives.
    unreplicated_since: Option<T>,
    standby_lost_at: T,
    /// A fault other than an outage of etcd or a lost standby has occurred.
    disturbed: bool,
    /// Members that have reported a divergence, and those that have released the lock after a crash, with their branch.
    diverged: BTreeSet<(usize, usize)>,
    handed_over: BTreeSet<(usize, usize)>,
    /// The servers that were down when a member last sent a claim. A slow etcd may grant it seconds later.
    down_at_claim: BTreeSet<usize>,
}

/// For how long the condition has held without interruption.
fn lasting(since: &mut Option<T>, holds: bool, now: T) -> T {
    *since = holds.then(|| since.unwrap_or(now));
    since.map_or(0, |since| now - since)
}

impl World {
    fn tolerated_stall(&self) -> T {
        nanos(self.config.native.patience.duration())
    }

    /// Called once a second.
    pub fn look_for_harm(&mut self) {
        self.recovery_is_bounded();
        self.standbys_serve_without_etcd();
        self.stop_takes_no_unreplicated_writes();
        let announced = |n: &usize| self.nodes[*n].pg.writable() && self.announced(*n);
        let primaries: Vec<usize> = (0..self.nodes.len()).filter(announced).collect();
        let overlaps = primaries.len() > 1 && primaries.iter().any(|n| self.is_cut_off(*n));
        let overlaps = overlaps && !self.a_primary_outlasts_the_pause();
        // The manual allows about a second. Behind a rejecting firewall the standbys do not wait, and a second fault
        // can hide that from the leader: a dead standby still seems connected. A stalled agent notices nothing, and its
        // health check fails when its patience has run out.
        let notice = match self.conditions.rejecting && self.faults.len() > 1 {
            true if self.faults.iter().any(|f| f.kind == Kind::LoopStall) => self.tolerated_stall(),
            true => self.tolerated_stall() / 2,
            false => 0,
        };
        if lasting(&mut self.checks.harm.overlap_since, overlaps, self.now) >= SEC + notice {
            self.fail(
                "overlap: a primary that was cut off passes the health check beside its successor",
            );
        }
        if let Some(n) = self.primary().filter(|_| primaries.is_empty()) {
            let (pg, agent) = (&self.nodes[n].pg, self.nodes[n].agent.as_ref());
            let job = agent.and_then(|a| a.job.as_ref()).map(|run| &run.job);
            let prepares = agent.is_some_and(|agent| agent.m.preparation.is_some());
            let restarts = (prepares || matches!(job, Some(Job::Restart { .. })))
                && pg.checkpoint_until > self.now + SEC;
            if restarts && self.faults.iter().all(|f| f.kind == Kind::Restart) {
                self.fail(
                    "early refusal: the health check fails during the checkpoint before a restart",
                );
            }
        }
    }

    /// A session with `synchronous_commit = local` commits on each of these servers. Only its agent stops a replaced
    /// primary before the deadline, so the bound needs healthy machines.
    pub fn commit_locally(&mut self, servers: &[usize]) {
        use Kind::*;
        let leaves_agents_alone = |fault: &Fault| {
            matches!(
                fault.kind,
                Isolate
                    | CutAfterWrite
                    | CutEtcd
                    | CutAgents
                    | CutPg
                    | FlapPg
                    | PowerLoss
                    | Shutdown
                    | Switchover
            )
        };
        let overlaps = servers.len() > 1 && self.faults.iter().all(leaves_agents_alone);
        let lasted = lasting(
            &mut self.checks.harm.local_overlap_since,
            overlaps,
            self.now,
        );
        let notice = if self.conditions.rejecting {
            self.tolerated_stall() / 2
        } else {
            0
        };
        if lasted > LOCAL_OVERLAP + notice + self.conditions.fencing {
            self.fail("overlap: two servers acknowledge commits with synchronous_commit = local");
        }
    }

    /// A leader's crash recovery ends in a failover after `primary_start_timeout`. If that is not set, synchronous
    /// standbys take over without it, unless the successor would have no standby.
    fn recovery_is_bounded(&mut self) {
        let recovers = self.lock_holder().is_some_and(|n| {
            let node = &self.nodes[n];
            node.pg.run == Run::Starting && !node.disk.signal && self.could_hand_over(n)
        });
        let took = lasting(&mut self.checks.harm.recovering_since, recovers, self.now);
        let config = &self.config;
        let at_once = config.is_synchronous()
            && !config.primary_start_timeout_chosen
            && self.nodes.len() > 2
            && (self.use_rewind || self.wipe);
        if took > nanos(config.primary_start_timeout) + REACTION {
            self.fail("start timeout: the leader still recovers beside a good candidate");
        } else if at_once && took > self.tolerated_stall() + REACTION && self.faults.len() == 1 {
            self.fail("recovery in place: the leader recovers beside a synchronous standby");
        }
    }

    /// Patroni stops its primary at once, so commits during our preparation must reach a standby.
    fn stop_takes_no_unreplicated_writes(&mut self) {
        let is_orderly = self.faults.iter().all(|f| f.kind == Kind::Shutdown);
        let lingers = self.primary().is_some_and(|n| {
            let agent = self.nodes[n].agent.as_ref();
            agent.is_some_and(|agent| agent.o.requests.shutdown)
                && (0..self.nodes.len()).all(|m| m == n || self.nodes[m].agent.is_none())
        });
        if lasting(
            &mut self.checks.harm.unreplicated_since,
            is_orderly && lingers,
            self.now,
        ) >= SEC
        {
            self.fail("orderly stop: the primary takes writes after all standbys have stopped");
        }
    }

    fn standbys_serve_without_etcd(&mut self) {
        // A standby connects only after it has replayed the WAL that it had at its start.
        let runs = |n: usize| {
            let pg = &self.nodes[n].pg;
            self.answers_rest(n) && pg.run == Run::Running && pg.replays_until.is_none()
        };
        let waits = |n: usize| self.announced(n) && self.nodes[n].pg.waiters.len() > 10;
        let by_grants = self
            .nodes
            .iter()
            .filter_map(|node| node.agent.as_ref())
            .any(|agent| failsafe::is_on(&self.config, agent.o.dcs.view.as_ref()));
        // Without failsafe mode, nothing tells a restarted standby whom to follow, and the primary is about to stop.
        let blocked = self.store.down > 0
            && by_grants
            && !self.checks.harm.disturbed
            && !self.is_busy()
            && (0..self.nodes.len()).all(runs)
            && self.primary().is_some_and(waits);
        if self.tolerated_stall() < lasting(&mut self.checks.harm.blocked_since, blocked, self.now)
        {
            self.fail("blocked: all members run without etcd, and no commit returns");
        }
    }

    /// Called before a fault begins on this node.
    pub fn note_fault(&mut self, fault: &Fault, n: usize) {
        let lost = matches!(fault.kind, Kind::PowerLoss | Kind::Shutdown | Kind::PgCrash);
        if fault.kind == Kind::EtcdDown {
            self.checks.harm.outage_since.get_or_insert(self.now);
        } else if !lost || self.primary().is_none_or(|primary| primary == n) {
            self.checks.harm.disturbed = true;
        } else if fault.kind != Kind::PgCrash {
            self.checks.harm.standby_lost_at = self.now;
        }
    }

    /// Called for each decision, before its orders are executed.
    pub fn note_rule(&mut self, n: usize, rule: &str) {
        let data = (n, self.nodes[n].disk.branch);
        let harm = &mut self.checks.harm;
        match rule {
            "crash-failover" if !self.config.primary_start_timeout_chosen => {
                harm.handed_over.insert(data);
            }
            "diverged" if !self.use_rewind && !self.wipe => {
                harm.diverged.insert(data);
                if harm.handed_over.remove(&data) {
                    self.fail(
                        "member lost: a crashed leader has handed over, and may not be rewound",
                    );
                }
            }
            "race-claim"
                if !self.nodes[n]
                    .agent
                    .as_ref()
                    .is_some_and(|a| a.o.in_flight.contains(&Task::Lock)) =>
            {
                let is_down = |m: &usize| self.nodes[*m].pg.run == Run::Gone;
                harm.down_at_claim = (0..self.nodes.len()).filter(is_down).collect();
            }
            "shutdown-done" => harm.standby_lost_at = self.now,
            "lease-spent" if self.nodes[n].pg.writable() => self.outage_justifies_the_stop(),
            _ => {}
        }
    }

    /// Patroni's primary survives `retry_timeout` without etcd, and in failsafe mode it needs no member that has left.
    fn outage_justifies_the_stop(&mut self) {
        let harm = &self.checks.harm;
        let applies = !harm.disturbed && self.config.native.patience >= DEFAULT_PATIENCE;
        let Some(since) = harm
            .outage_since
            .filter(|_| applies && self.record().is_some())
        else {
            return;
        };
        let has_left =
            |n: usize| self.nodes[n].kept_down > 0 && self.config.failsafe_mode.is_none();
        let (present, absent): (Vec<usize>, Vec<usize>) =
            (0..self.nodes.len()).partition(|n| self.answers_rest(*n));
        if present.len() > 1 && !absent.is_empty() && absent.into_iter().all(has_left) {
            self.fail(
                "maintenance: the primary stops without etcd, because a member was shut down",
            );
        } else if self.now < since + nanos(self.config.timing.retry_timeout())
            && self.could_prepare(since)
        {
            self.fail("short outage: the primary stops within retry_timeout of losing etcd");
        }
    }

    /// Whether the leader had the time to lengthen its lease before the outage, and has standbys for its commits.
    fn could_prepare(&self, outage: T) -> bool {
        let sync = self.sync_key();
        let lost =
            (0..self.nodes.len()).filter(|n| sync.lists(&self.names[*n]) && !self.answers_rest(*n));
        // A new cluster counts as having one member only after a sixth of `ttl`.
        let is_new =
            self.nodes.len() == 1 && outage < 3 * SEC + nanos(self.config.timing.ttl()) / 6;
        !is_new
            && self.checks.harm.standby_lost_at + 3 * SEC <= outage
            && lost.count() <= sync.quorum as usize
    }

    /// Called before an agent promotes its server. Operators' choices are not judged.
    pub fn judge_choice(&mut self, n: usize) {
        let chooses = |f: &Fault| {
            matches!(
                f.kind,
                Kind::Failover
                    | Kind::SwitchoverTo
                    | Kind::Scheduled
                    | Kind::FailoverTag
                    | Kind::Cloned
            )
        };
        if self.faults_last
            || self.faults.iter().any(chooses)
            || self.checks.wiped
            || self.checks.restored
            || self.may_lack_reverted_wal(n)
        {
            return;
        }
        let disk = &self.nodes[n].disk;
        let place = (disk.branch, disk.flush);
        let last = self.commits.iter().rfind(|c| c.acked_at.is_some());
        let lost = last
            .filter(|c| !self.node_holds(n, (c.branch, c.lsn)))
            .map(|c| c.node);
        let recovers = |m: usize| self.is_seen_recovering(m, n);
        let is_ready = |m: usize| {
            let theirs = &self.nodes[m].disk;
            let standby =
                self.is_fit(m) && self.nodes[m].pg.in_recovery && self.checks.latest != Some(m);
            // A member that is being restarted takes no lock, and preferences only delay the others.
            let idle = self.nodes[m]
                .agent
                .as_ref()
                .is_some_and(|a| a.job.is_none());
            standby
                && idle
                && (theirs.branch, theirs.replay) == place
                && self.net.both(Plane::Agent, n, m)
        };
        // A promotion that is repeated after a crash follows no new election.
        let agent = self.nodes[n].agent.as_ref();
        let is_first = agent.is_some_and(|agent| agent.m.candidacy.failed_promotions() == 0);
        let backlog =
            is_first && self.conditions.checkpoint > 0 && disk.replay + (1 << 20) < disk.flush;
        let all_may_lead = self.config.synchronous_mode != proto::config::SyncMode::On;
        // `/history` cannot show that a number was skipped because of a promotion by hand.
        if lost.is_some()
            && !self.checks.hand_made.contains(&disk.branch)
            && !lost.is_some_and(|last| self.brings_back_reverted_commits(n, last))
            && self.checks.harm.diverged.contains(&(n, disk.branch))
        {
            self.fail("diverged leader: a member that has reported its divergence is promoted");
        } else if lost.is_some_and(recovers)
            && lost.is_some_and(|m| self.checks.taken_from.as_ref() == Some(&self.names[m]))
            && self.recovery_had_time_left()
        {
            self.fail("hasty failover: commits are lost while the last leader recovers");
        } else if backlog && all_may_lead && (0..self.nodes.len()).any(is_ready) {
            self.fail("backlog: the promoted standby has yet to replay what another has replayed");
        }
    }

    /// The election waits for a recovery for `primary_start_timeout`, counted from when the lock became free.
    fn recovery_had_time_left(&self) -> bool {
        let limit = nanos(self.config.primary_start_timeout);
        let free_at = self.checks.acked_at + self.shortest_takeover_wait();
        limit > self.conditions.checkpoint && self.checks.taken_at < free_at + limit
    }

    /// Whether member `n` could know, when it took the lock, that the server of `m` was recovering.
    fn is_seen_recovering(&self, m: usize, n: usize) -> bool {
        let reached = self.net.both(Plane::Agent, n, m) && self.net.both(Plane::Etcd, m, ETCD);
        let pg = &self.nodes[m].pg;
        // The leader needs a moment to publish its state.
        reached
                && self
                    .store
                    .get(&format!("members/{}", self.names[m]))
                    .is_some()
                // The choice was made when the lock was taken, which may be long before the promotion.
                && self.checks.taken_at > self.checks.changed_at + REACTION
                && !self.checks.harm.down_at_claim.contains(&m)
                && self.answers_rest(m)
                // A server that hangs is replaced (L14).
                && !self.hangs(m)
                && pg.run == Run::Starting
                && pg.busy_until > self.now
    }
}
