//! Records events from etcd, the guardian and PostgreSQL in the observation, the input of the decision rules. Nothing
//! is decided here.

use super::{Done, Member, label, moment};
use crate::clock;
use crate::guardian::GuardianEvent;
use crate::lease::{EtcdEvent, LeaseEvent};
use crate::postgres::PgEvent;
use proto::core::judge::fencing;
use proto::core::judge::{names, transactions};
use proto::core::seen::{Armed, Job, Outcome, Sql, Task, TaskResult};
use proto::dcs::{ClusterView, Snapshot};
use proto::fence::Moment;
use proto::ids::Epoch;
use proto::lease::holder;
use proto::time::{MonoTime, human};
use std::sync::Arc;
use std::time::Duration;

/// The pause between the first two log lines about the same failure; it doubles each time.
pub(super) const PROBLEM_PAUSE: Duration = Duration::from_secs(10);

/// The first pause between log lines about a PostgreSQL that cannot finish its start.
const WAITING_PAUSE: Duration = Duration::from_secs(60);

impl Member {
    pub(super) fn etcd_event(&mut self, event: EtcdEvent) {
        let now = clock::now();
        match event {
            EtcdEvent::Snapshot(snapshot) => self.new_view(&snapshot),
            EtcdEvent::Alive => self.confirmed(now, Duration::ZERO),
            EtcdEvent::Slow(took) => self.confirmed(now, took),
            EtcdEvent::Gap => self.trust.interrupted(&mut self.observation.dcs),
            // The agent itself has just stalled, which may have caused the timeout, so ignore the
            // event. If etcd is really unavailable, the event is repeated.
            EtcdEvent::Unreachable(_) if self.memory.stalls.has_just_ended(now) => {}
            EtcdEvent::Unreachable(why) => {
                let text = format!("Error communicating with DCS: {why}");
                if self.problems.problem(&text, now, PROBLEM_PAUSE) {
                    tracing::error!("{text}");
                    self.etcd_logged_away = true;
                }
            }
            EtcdEvent::OtherCluster { was, is } => {
                let how = if was == is {
                    String::from("its revision is lower than before")
                } else {
                    format!("cluster id {was:x} became {is:x}")
                };
                tracing::error!("etcd was replaced or restored from a backup: {how}");
                self.trust.replaced(&mut self.observation.dcs);
            }
            EtcdEvent::Lease(event) => self.lease_event(event),
        }
    }

    fn confirmed(&mut self, now: MonoTime, took: Duration) {
        self.trust.confirm(now, took);
        // Update `dcs_last_seen` even if no key has changed: alerts check its age, and keys may stay the same for
        // hours.
        self.last_seen = clock::wall();
        if std::mem::take(&mut self.etcd_logged_away) {
            tracing::info!("etcd answers again");
        }
    }

    fn lease_event(&mut self, event: LeaseEvent) {
        let dcs = &mut self.observation.dcs;
        match event {
            LeaseEvent::Session(session) => dcs.session = Some(session),
            LeaseEvent::SessionLost(id) => {
                if dcs.session.is_some_and(|session| session.id == id) {
                    tracing::warn!(
                        "our etcd lease is gone: it has expired or was revoked; requesting a new lease"
                    );
                    dcs.session = None;
                }
            }
            LeaseEvent::Record(held) => {
                let orders = holder::renewed(&mut self.observation, held);
                self.lease_as_ordered(orders);
            }
            LeaseEvent::RecordLost { epoch, why } => {
                tracing::error!("this member has lost the leader lock of epoch {epoch}: {why}");
                holder::lost(&mut self.observation, epoch);
            }
            LeaseEvent::Heartbeat(leader, Some(seen)) => {
                self.observation.heartbeats.insert(leader, seen);
            }
            LeaseEvent::Heartbeat(leader, None) => {
                self.observation.heartbeats.remove(&leader);
            }
            LeaseEvent::Refused(why) => {
                tracing::warn!(
                    "cannot renew the leader key, which is missing or was replaced: {why}"
                );
            }
        }
    }

    fn new_view(&mut self, snapshot: &Snapshot) {
        let view = ClusterView::read(snapshot);
        let major = self.observation.postgres.major_version;
        for clash in names::clashes(&view, &self.settings.cluster, major) {
            if self.noted.insert(clash.clone()) {
                tracing::error!("{clash}");
            }
        }
        // Restore a scheduled restart only from the first snapshot. Later, the member key may still
        // show a restart that was cancelled.
        if self.last_seen == proto::time::WallTime::default() {
            self.inherit_scheduled_restart(&view);
        }
        self.leave_if_replaced(snapshot);
        self.postgres.note_hosts(&view);
        self.postgres.leaderless(view.leader.is_none());
        self.observation.dcs.view = Some(view);
        self.trust.snapshot(&mut self.observation.dcs, moment());
        let orders = self.holder.adopt(&mut self.observation, &self.settings.me);
        self.lease_as_ordered(orders);
        self.last_seen = clock::wall();
        self.config_was_read();
    }

    pub(super) fn guardian_event(&mut self, event: GuardianEvent) {
        self.postgres.guardian_event(&event);
        match event {
            GuardianEvent::Armed(_) | GuardianEvent::Disarmed | GuardianEvent::Empty => {}
            GuardianEvent::PostmasterFound(pid) => {
                tracing::info!(
                    "the guardian now monitors a PostgreSQL that was started outside the agent (process {pid})"
                );
            }
            GuardianEvent::PostmasterExited { pid, status } => {
                postgres_ended(pid, status);
            }
            GuardianEvent::Orphans(count) => {
                tracing::warn!(
                    "killing {count} processes of PostgreSQL that outlived the postmaster"
                );
            }
            GuardianEvent::Fenced { count: 0, .. } => {
                tracing::info!("the guardian found no process of PostgreSQL left to kill");
            }
            GuardianEvent::Fenced { took, .. } => {
                tracing::error!(
                    "the guardian killed PostgreSQL; all its processes had exited after {}",
                    human(took)
                );
            }
            GuardianEvent::Refused(why) => tracing::warn!("the guardian refused a request: {why}"),
            GuardianEvent::Silent => {
                tracing::warn!("the guardian has not responded for several seconds")
            }
            GuardianEvent::Back => tracing::info!("the guardian answers again"),
            GuardianEvent::Lost => {
                tracing::error!("the guardian process has died, which also kills PostgreSQL");
            }
            GuardianEvent::Attached(hello) => {
                tracing::info!("connected to the guardian (process {})", hello.pid);
            }
            GuardianEvent::Replaced => {
                self.exit = Some((1, "another agent manages this data directory now".into()));
            }
        }
    }

    pub(super) fn postgres_event(&mut self, event: PgEvent) {
        match event {
            PgEvent::Sample(sample) => {
                let mut sample = Arc::unwrap_or_clone(sample);
                if let (Sql::Sample(sql), Some(view)) =
                    (&mut sample.sql, &self.observation.dcs.view)
                {
                    names::from_server(sql, view);
                    let is_member = |name: &str| view.members.keys().any(|m| m.same_standby(name));
                    self.postgres.note_senders(&sql.wal_senders, is_member);
                }
                self.observation.postgres = sample;
            }
            PgEvent::JobPhase { id, phase } => {
                self.answer_for_copy(id, None);
                if let Some(job) = self.observation.job.as_mut().filter(|job| job.id == id) {
                    tracing::info!("{}: {phase}", job.job.label());
                    let promotes = phase.is_promoting() && !job.phase.is_promoting();
                    job.phase = phase;
                    if promotes {
                        self.wake_patroni_members();
                    }
                }
            }
            PgEvent::WalEnded { id, end } => {
                if let Some(job) = self.observation.job.as_mut().filter(|job| job.id == id) {
                    job.ended = Some(end);
                }
            }
            PgEvent::JobEnded(finished) => {
                self.answer_for_copy(finished.id, Some(&finished.end));
                if self
                    .observation
                    .job
                    .as_ref()
                    .is_some_and(|job| job.id == finished.id)
                {
                    self.observation.job = None;
                    self.observation.finished = Some(finished);
                }
            }
            PgEvent::TaskEnded(task, result) => self.task_done(Done::plain(task, result)),
            PgEvent::Cloned(source, _taken) => self.learn_from_clone(&source),
            PgEvent::Health(health) => self.observation.health = health,
            PgEvent::Lineage(lineage) => self.observation.lineage = Some(lineage),
            PgEvent::Waiting(found) => {
                let now = clock::now();
                let text = found.as_ref().map(|waiting| waiting.sentence(now));
                if let Some(text) =
                    text.filter(|text| self.problems.problem(text, now, WAITING_PAUSE))
                {
                    tracing::warn!("PostgreSQL cannot finish its start: {text}");
                }
                self.waiting = found;
            }
        }
    }

    /// Whether a job stops PostgreSQL, or did so within the last second: a task may report its failure after the job.
    fn is_stopping_postgres(&self) -> bool {
        let running = self.observation.job.iter().map(|running| &running.job);
        let finished = self.observation.finished.iter();
        let recent = finished.filter(|last| clock::now().since(last.at) < Duration::from_secs(1));
        running
            .chain(recent.map(|last| &last.job))
            .any(|job| matches!(job, Job::Stop { .. } | Job::Restart { .. }))
    }

    pub(super) fn task_done(&mut self, done: Done) {
        let Done {
            task,
            result,
            peers,
            late,
            record,
            positions,
            mut problems,
        } = done;
        for (name, position) in positions {
            // WAL positions from failsafe responses are newer than the positions in the member
            // keys, which no member can update without etcd.
            let view = self.observation.dcs.view.as_mut();
            if let Some(member) = view.and_then(|view| view.members.get_mut(&name)) {
                member.record.xlog_location = Some(position);
            }
        }
        if let Some(answers) = peers {
            self.observation.note_answers(answers, clock::now());
        }
        if late {
            return;
        }
        if let Some(claim) = record {
            let (o, me) = (&mut self.observation, &self.settings.me);
            let orders = self.holder.written(o, me, claim, &result);
            self.lease_as_ordered(orders);
        }
        if let TaskResult::Failed(why) | TaskResult::Refused(why) = &result {
            problems.push(format!("{}: {why}", label(task)));
        }
        // While one of the agent's jobs stops or starts PostgreSQL, rejected connections
        // (`cannot_connect_now`) are expected, and are logged only at DEBUG.
        let own_job = self.observation.job.is_some();
        // A stop also breaks the connections of a reload in progress. The next start loads the files anyway.
        let interrupted = task == Task::Configure && self.is_stopping_postgres();
        for text in problems {
            if interrupted || (own_job && text.contains("(57P03)")) {
                tracing::debug!("{text}");
            } else if self.problems.problem(&text, clock::now(), PROBLEM_PAUSE) {
                tracing::warn!("{text}");
            }
        }
        if let TaskResult::CutOff(cut_off) = &result {
            // This standby has disconnected from the leader and recorded that on disk. Only now may
            // it publish the disconnection (its cut-off) in etcd (S19).
            if let Some(view) = &self.observation.dcs.view {
                let txn = transactions::cut_off(view, &self.settings, cut_off);
                return self.commit(Task::CutOff, txn);
            }
        }
        self.observation.in_flight.remove(&task);
        self.observation.outcomes.insert(
            task,
            Outcome {
                at: clock::now(),
                result,
            },
        );
    }

    /// Refreshes the facts that must be current at each decision, such as the time.
    pub(super) fn look(&mut self, now: MonoTime) {
        let o = &mut self.observation;
        o.now = now;
        let raw = clock::raw();
        self.trust.update(&mut o.dcs, Moment { boot: now, raw });
        self.grant.update(o, Moment { boot: now, raw });
        o.wall = clock::wall();
        o.dice = fastrand::u64(..);
        let hello = self.guardian.hello();
        o.guardian.alive = self.guardian.is_alive();
        fencing::note_self_test(&mut o.guardian, hello.fencing, &self.settings.cluster);
        self.etcd
            .keeper()
            .set_fencing_time(fencing::time(o, &self.settings));
        o.guardian.killing_since = self.guardian.killing_since();
        o.guardian.armed = hello.armed.map(|armed| Armed {
            epoch: armed.epoch,
            deadline: armed.deadline,
        });
        let armed = o.guardian.armed.map_or(Epoch(0), |armed| armed.epoch);
        o.guardian.epoch = o.guardian.epoch.max(armed);
        o.guardian.session = hello.session;
        let timing = self.settings.cluster.timing;
        o.watchdog_failed = !self.watchdog.is_healthy(timing.ttl(), timing.loop_wait());
    }
}

/// Warns unless PostgreSQL has exited cleanly.
fn postgres_ended(pid: i32, status: Option<i32>) {
    let how = match status {
        // The status is unknown if PostgreSQL was started externally, because then the guardian is not its parent.
        Some(0) | None => return tracing::info!("PostgreSQL (process {pid}) has exited"),
        // The status has the format of wait(2).
        Some(status) if status & 0x7f == 0 => {
            format!("has exited with status {}", status >> 8 & 0xff)
        }
        Some(status) => format!("was terminated by signal {}", status & 0x7f),
    };
    tracing::warn!("PostgreSQL (process {pid}) {how}");
}
