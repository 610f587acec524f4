//! L11: while a good candidate and etcd reach each other, commits succeed within a bound, also while faults last.

use super::super::clock::{SEC, T, nanos};
use super::super::faults::{Fault, Kind};
use super::super::network::{ETCD, Plane};
use super::super::postgres::Run;
use super::super::world::World;
use proto::core::seen::DataDir;
use proto::dcs::RecordState;

/// Whether the fault disables a machine or a link completely, or does not hinder commits. While any other fault lasts,
/// a leader may be alive and unable to commit.
pub fn is_clear_cut(kind: Kind) -> bool {
    use Kind::*;
    let machine = [PowerLoss, Shutdown, AgentCrash, NodeFreeze, AgentFreeze];
    let links = [Isolate, CutAfterWrite, CutEtcd, CutAgents, CutPg, FlapPg];
    let momentary = [PgCrash, GuardianKilled, WatchLost, LeaseRevoked, Restart];
    let requests = [Switchover, SwitchoverTo, Failover, Scheduled, Forget];
    let changes = [FailoverTag, Renamed, FailsafeMode, SyncMode, Patroni];
    let refusals = [PromotionRefused, LoginsRefused, PgSilent, SlowReload];
    let others = [
        AddressReused,
        EtcdLate,
        BackendKilled,
        Joins,
        DiskLost,
        OlderDisk,
        OlderData,
        RemoteLost,
        ClusterPromoted,
    ];
    [
        &machine[..],
        &links,
        &momentary,
        &requests,
        &changes,
        &refusals,
        &others,
    ]
    .iter()
    .any(|kinds| kinds.contains(&kind))
}

impl World {
    /// Fails the run if no commit has succeeded for too long. Called once a second while the faults last. `more` is
    /// added to the time that a failover may take.
    pub fn expect_writes(&mut self, more: T) {
        let spared = self.checks.spared;
        if spared.is_some_and(|n| !self.nodes[n].pg.writable()) {
            self.fail("L5: etcd is full, and the primary has stopped");
        }
        let lingers = (0..self.nodes.len()).any(|n| self.waits_for_its_checkpoint(n));
        let excused =
            lingers || self.is_busy() || self.standby_leader().is_some() || self.lock_is_occupied();
        let is_due = || self.faults_are_clear_cut() && self.has_good_candidate();
        if excused || !(is_due() || self.only_the_primarys_agent_is_stopped()) {
            self.checks.writes_due_from = self.now;
        }
        let waited = self.now - self.checks.writes_due_from;
        let has_had_no_fault = self.checks.changed_at == 0;
        if has_had_no_fault && self.conditions.lasting.lookup.is_some() && waited > 2 * SEC {
            self.fail("L7: commits wait, although only DNS and the archive have failed");
        }
        // A member that the lease record does not list waits longer, because the listed members may extend the leader's
        // lease by confirming its heartbeats.
        let unnamed = nanos(self.config.timing.loop_wait()) * 5 / 4;
        if waited > self.patience() + unnamed + more {
            let why = self.leader().err().unwrap_or_default();
            self.fail(format!("L11: no commit for {} s: {why}", waited / SEC));
        }
    }

    /// A primary that was started by hand keeps its standbys, or they elect another.
    fn only_the_primarys_agent_is_stopped(&self) -> bool {
        let is_alone = |n| self.checks.started_alone.contains(&n) && self.nodes[n].pg.writable();
        let mut lasting = self.hits.keys().map(|index| self.faults[*index].kind);
        let others = || (0..self.nodes.len()).filter(|n| !is_alone(*n));
        let leads = |n: usize| self.nodes[n].pg.writable();
        // Strict mode lets the elected one commit only with a standby, which the agentless primary cannot become.
        let lacks_standby = self.config.is_synchronous()
            && self.config.synchronous_mode_strict
            && others().any(leads)
            && others().all(|n| leads(n) || (self.has_diverged(n) && !self.may_repair_itself()));
        (0..self.nodes.len()).any(is_alone)
            && !lacks_standby
            && (0..self.nodes.len()).all(|n| is_alone(n) || self.is_fit(n))
            && lasting.all(|kind| kind == Kind::StartedAlone)
    }

    /// PostgreSQL stops waiting for its last standby only when an immediate checkpoint has ended (L8), and a rewind
    /// needs that checkpoint, too. The agent must not begin one if it can foresee the wait.
    fn waits_for_its_checkpoint(&self, n: usize) -> bool {
        let (agent, pg) = (self.nodes[n].agent.as_ref(), &self.nodes[n].pg);
        let prepares = agent.is_some_and(|agent| agent.m.preparation.is_some());
        let is_alone = || !self.conns.values().any(|conn| conn.primary == n);
        let is_ours =
            pg.checkpoint_until > self.now && (prepares || (pg.waits_were_wanted && pg.writable()));
        let starts_alone = pg.is_newly_promoted
            && self.config.synchronous_mode == proto::config::SyncMode::On
            && !self.config.synchronous_mode_strict
            && self.faults.iter().all(|fault| fault.kind != Kind::SyncMode);
        let is_busy = self.nodes[n].slow_reload_until > self.now && pg.writable() && !starts_alone;
        (is_ours || is_busy) && (pg.shown.is_empty() || is_alone())
    }

    fn faults_are_clear_cut(&self) -> bool {
        // A member whose watchdog has failed is no candidate, but it votes.
        let counts = |kind| match kind {
            Kind::WatchdogFails | Kind::Foreigner => true,
            // Other programs do not limit the command.
            Kind::RestoreHangs => self.faults.iter().all(|f| f.kind != Kind::Patroni),
            _ => is_clear_cut(kind),
        };
        let mut lasting = self.hits.keys().map(|index| self.faults[*index].kind);
        !self.config.pause
            && !self.a_primary_outlasts_the_pause()
            && !self.asynchronous_leader_was_lost_in_pause()
            && lasting.all(counts)
    }

    /// S2x: the standbys cannot tell such a leader from one that is isolated, and still acknowledges commits.
    fn asynchronous_leader_was_lost_in_pause(&self) -> bool {
        let holder = self.record().filter(|r| r.state == RecordState::Held);
        let holder = holder.and_then(|record| crate::shell::index_of(&record.owner));
        let waits = self.config.is_synchronous() && !self.sync_key().standbys.is_empty();
        !waits && holder.is_some_and(|n| self.checks.pause_end_unread.contains_key(&n))
    }

    /// S2x: the same, if the leader has come back under another name.
    pub fn asynchronous_leader_was_renamed(&self) -> bool {
        let holder = self.record().filter(|r| r.state == RecordState::Held);
        !self.config.is_synchronous() && holder.is_some_and(|r| !self.names.contains(&r.owner))
    }

    /// Whether the end of a fault is postponed, because commits are overdue.
    pub fn repairs_wait(&self) -> bool {
        self.conditions.unattended && self.now > self.checks.writes_due_from + 8 * SEC
    }

    /// Whether this leader, whose server accepts no connections, reaches etcd and a good candidate.
    pub(super) fn could_hand_over(&self, n: usize) -> bool {
        let reaches = |m: usize| self.net.both(Plane::Agent, n, m);
        let sync = self.sync_key();
        self.answers_rest(n)
            && self.net.both(Plane::Etcd, n, ETCD)
            && (0..self.nodes.len()).all(reaches)
            && (!self.config.is_synchronous() || sync.is_active())
            && self
                .nodes
                .iter()
                .all(|node| node.pg.replays_until.is_none())
            && self.faults_are_clear_cut()
            && self.has_good_candidate()
    }

    /// L5: notes which primary must stay writable while etcd is full, even if standbys are lost. That applies if the
    /// cluster was healthy and etcd still accepts the leader's checks of its lock.
    pub fn watch_full_etcd(&mut self, fault: &Fault, n: usize, begins: bool) {
        let lost = matches!(fault.kind, Kind::PowerLoss | Kind::Shutdown);
        if fault.kind == Kind::EtcdFull && begins && self.hits.len() == 1 {
            let quiet = self
                .record()
                .is_some_and(|record| record.challenge_ms.is_some() && record.challenger.is_none());
            let checks = quiet && !fault.dice.is_multiple_of(2);
            let first = self.faults.iter().all(|other| other.at >= fault.at);
            self.checks.spared = self
                .leader()
                .ok()
                .filter(|n| checks && first && self.nodes[*n].pg.writable());
        } else if !lost || self.checks.spared == Some(n) {
            self.checks.spared = None;
        }
    }

    /// Whether the member's agent and PostgreSQL run, and it reaches etcd.
    pub fn is_fit(&self, n: usize) -> bool {
        let node = &self.nodes[n];
        let stays = node.agent.as_ref().is_some_and(|a| !a.o.requests.shutdown);
        let runs = node.pg.run == Run::Running && node.disk.dir == DataDir::Initialised;
        let reaches_etcd = self.answers_rest(n) && self.net.both(Plane::Etcd, n, ETCD);
        stays && runs && reaches_etcd && !self.is_silent(n) && !node.disk.was_tried
    }

    fn is_silent(&self, n: usize) -> bool {
        self.nodes[n].logins_refused > 0 || self.nodes[n].pg.silent_until > self.now
    }

    fn has_good_candidate(&self) -> bool {
        let fit: Vec<usize> = (0..self.nodes.len()).filter(|n| self.is_fit(*n)).collect();
        let linked =
            |a, b| a == b || (self.net.both(Plane::Agent, a, b) && self.net.both(Plane::Pg, a, b));
        let connected = fit.iter().all(|a| fit.iter().all(|b| linked(*a, *b)));
        let strict = self.config.is_synchronous() && self.config.synchronous_mode_strict;
        let streams = |n: &&usize| self.nodes[**n].pg.conn.is_some() || self.may_repair_itself();
        let confirms = |n: &&usize| self.nodes[**n].pg.writable() || !self.name_is_taken(**n);
        let standbys = fit.iter().filter(streams).filter(confirms).count();
        let enough = !strict || standbys > self.config.synchronous_node_count as usize;
        connected
            && enough
            && self.has_enough_sites(&fit)
            && fit.iter().any(|n| self.may_lead(*n, &fit))
    }

    /// A leader that reaches etcd is not replaced, whatever keeps it from committing, unless it is still a standby.
    fn lock_is_occupied(&self) -> bool {
        let owner = self.store.get("leader").map(|entry| entry.value.as_str());
        let holds = |n: usize| {
            Some(self.names[n].as_str()) == owner
                && self.answers_rest(n)
                && self.net.ok(Plane::Etcd, n, ETCD)
        };
        let must_give_way = |n: usize| {
            let pg = &self.nodes[n].pg;
            pg.run == Run::Running && pg.in_recovery && self.is_silent(n)
        };
        (0..self.nodes.len()).any(|n| holds(n) && !self.is_fit(n) && !must_give_way(n))
    }

    fn may_repair_itself(&self) -> bool {
        self.use_rewind && self.wipe
    }

    fn may_lead(&self, n: usize, fit: &[usize]) -> bool {
        if self.nodes[n].pg.writable() {
            return true;
        }
        let place = |n: usize| {
            let disk = &self.nodes[n].disk;
            (self.branches[disk.branch].tli, disk.flush)
        };
        // As in Patroni, the election waits for a member that reports more WAL, even if that member cannot reach etcd.
        let ahead = |m: usize| {
            let answers = self.answers_rest(m) && self.net.both(Plane::Agent, n, m);
            let more = place(m) > place(n) || self.nodes[m].disk.flush > self.nodes[n].disk.flush;
            // The WAL of a voter that cannot lead is fetched from there.
            let lends = self.nodes[m].tags.nofailover()
                && fit.contains(&m)
                && self.config.synchronous_mode == proto::config::SyncMode::Quorum
                && self.sync_key().lists(&self.names[m])
                && self.nodes[m].disk.branch == self.nodes[n].disk.branch;
            answers && more && self.nodes[m].pg.in_recovery && !lends
        };
        let sync = self.sync_key();
        let votes = |m: &&usize| sync.lists(&self.names[**m]);
        // A candidate that refuses its promotion must not keep `/sync` to itself.
        let leaves_it_to_us = |m: &usize| {
            sync.leader.as_ref() == Some(&self.names[*m])
                && self.config.synchronous_mode == proto::config::SyncMode::On
                && self.nodes[*m].script_fails > 0
                && self.nodes[*m].pg.in_recovery
                && place(*m) == place(n)
        };
        let has_everything = match self.config.is_synchronous() && sync.is_active() {
            true if fit.iter().any(leaves_it_to_us) => true,
            true => votes(&&n) && fit.iter().filter(votes).count() > self.votes_needed(),
            false => !self.exceeds_the_maximum_lag(n) && !self.has_diverged(n),
        };
        !self.nodes[n].tags.nofailover()
            && self.nodes[n].watchdog_failed == 0
            && self.nodes[n].script_fails == 0
            && !self.is_unknown_to_the_leader(n)
            && !self.may_lack_reverted_wal(n)
            && !self.lacks_commits_without_sync_key(n)
            && !(0..self.nodes.len()).any(ahead)
            && has_everything
    }

    /// Whether synchronous mode was turned on, no leader has written `/sync` since, and the member lacks commits that
    /// `/status` protects (S3).
    fn lacks_commits_without_sync_key(&self, n: usize) -> bool {
        if !self.config.is_synchronous() || self.sync_key().is_active() {
            return false;
        }
        let entry = self.store.get("status");
        let confirmed = entry.and_then(|entry| self.reader.read("status", entry).status.confirmed);
        let Some(confirmed) = confirmed else {
            return false;
        };
        self.commits.iter().any(|commit| {
            self.branches[commit.branch].tli == confirmed.timeline.0
                && commit.lsn <= confirmed.lsn.0
                && !self.node_holds(n, (commit.branch, commit.lsn))
        })
    }

    fn votes_needed(&self) -> usize {
        let sync = self.sync_key();
        let all = if self.config.use_slots {
            0
        } else {
            sync.standbys.len().saturating_sub(1)
        };
        all.max(sync.quorum as usize)
    }

    /// Whether the member has WAL that the last primary lacked.
    pub fn has_diverged(&self, n: usize) -> bool {
        let led = (0..self.branches.len()).rfind(|branch| !self.checks.tried.contains(branch));
        let (disk, last) = (&self.nodes[n].disk, led.unwrap_or(0));
        !self.holds(last, self.branches[last].end, (disk.branch, disk.flush))
    }

    fn exceeds_the_maximum_lag(&self, n: usize) -> bool {
        let published = self
            .store
            .get("status")
            .and_then(|entry| self.reader.read("status", entry).status.optime);
        published.is_some_and(|lsn| {
            lsn.0 > self.nodes[n].disk.flush + self.config.maximum_lag_on_failover
        })
    }

    /// Whether the member has a new name, and the last leader, which may continue with other members, has not listed it
    /// in `/failsafe`.
    pub fn is_unknown_to_the_leader(&self, n: usize) -> bool {
        let Some(entry) = self.store.get("failsafe") else {
            return false;
        };
        let view = self.reader.read("failsafe", entry);
        let list = view.failsafe.clone().unwrap_or_default().members;
        let chosen = self.config.failsafe_mode == Some(true);
        let joined = self.faults.iter().any(|f| f.kind == Kind::Joins);
        let is_new = joined || self.checks.list_shrank || !self.names[n].as_str().starts_with('n');
        let released = self.record().map(|r| r.state) == Some(RecordState::Released);
        let unlisted = !list.contains_key(&self.names[n]);
        // With `failsafe_mode: true` a member is removed from `/failsafe` when its member key expires.
        let was_chosen = self.first_doc.get("failsafe_mode") == Some(&true.into())
            || self.faults.iter().any(|f| f.kind == Kind::FailsafeMode);
        let renamed = |name: &proto::ids::MemberName| {
            // The others learn the new name from its member key.
            let has_key = |m| self.answers_rest(m) && self.net.both(Plane::Etcd, m, ETCD);
            crate::shell::index_of(name).is_some_and(|m| self.names[m] != *name && has_key(m))
        };
        let all_renamed = list.len() > 1 && list.keys().all(renamed);
        // The leader has missed a `forget`, and may still get grants from the forgotten member.
        let missed = self.checks.list_shrank && self.record().is_some_and(|r| r.vouch_ms.is_some());
        unlisted
            && !all_renamed
            && (chosen || !released)
            && (chosen || was_chosen || missed || (is_new && list.len() > 1))
    }
}
