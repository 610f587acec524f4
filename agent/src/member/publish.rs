//! What the REST server gets from the member loop.

use super::Member;
use crate::clock;
use crate::rest::{RestRequest, RestState};
use proto::core::{Decision, Reason};
use proto::rest::Published;
use proto::time::MonoTime;
use std::sync::Arc;
use tokio::sync::mpsc;

impl Member {
    /// What the REST server reads and asks.
    pub(super) fn rest_state(&self, requests: mpsc::Sender<RestRequest>) -> RestState {
        RestState {
            published: self.published.subscribe(),
            requests,
            etcd: Arc::new(self.etcd.clone()),
            peers: self.peers.clone(),
            config: self.config.subscribe(),
            not_reloaded: self.not_reloaded.subscribe(),
            journal: self.journal.reader(),
            postgres: self.context.clone(),
        }
    }

    /// The sentence of a rule, with what PostgreSQL waits for, or why it does not start. The rules do not know that.
    pub(super) fn sentence(&self, reason: &Reason) -> String {
        let no_start = matches!(
            reason,
            Reason::StartBackoff { .. } | Reason::ReleasedForStart | Reason::StartTooSlow { .. }
        );
        let failure = self.context.failure.text().filter(|_| no_start);
        let waiting = self.waiting.as_ref();
        let waiting = waiting.map(|waiting| waiting.sentence(self.observation.now));
        match waiting.or(failure) {
            Some(why) => format!("{reason}: {why}"),
            None => reason.to_string(),
        }
    }

    /// Publishes what `/patroni`, the health checks and the metrics show, after each decision.
    pub(super) fn publish(&mut self, decision: &Decision, began: MonoTime) {
        let o = &self.observation;
        let age = o.now.since(o.dcs.confirmed_at);
        let fresh = o.dcs.confirmed || age < self.settings.cluster.timing.ttl();
        let current = o.dcs.view.as_ref().filter(|_| fresh);
        let before = self.published.borrow().last_view.clone();
        let changed = current.filter(|view| before.as_deref() != Some(view));
        let last_view = changed.map(|view| Arc::new(view.clone())).or(before);
        let standing = &decision.standing;
        let micros = clock::now().since(began).as_micros();
        let reason = self.state_log.with_trouble(self.sentence(&decision.reason));
        let snapshot = Published {
            at: o.now,
            settings: Arc::clone(&self.settings),
            view: last_view.clone().filter(|_| current.is_some()),
            last_view,
            dcs_last_seen: self.last_seen,
            postgres: Arc::new(o.postgres.clone()),
            state: standing.state,
            role: standing.role,
            leader_until: standing.leader_until,
            lease_until: standing.lease_until,
            writable: standing.writable,
            hold_back: standing.hold_back.clone(),
            paused: self.settings.cluster.pause,
            failsafe_active: standing.failsafe_active,
            // Either keeps this member from leading, so the others must not leave the lock to it.
            watchdog_failed: o.watchdog_failed || !o.guardian.fit,
            epoch: standing.epoch,
            wishes: o.wishes.clone(),
            job: o.job.as_ref().map(|job| job.job.label()),
            refused: self.memory.leader_request.refused.clone(),
            system_id: o
                .postgres
                .control
                .as_ref()
                .map(|c| c.system_id)
                .filter(|id| id.0 != 0),
            next_run: decision.wake_at,
            rule: decision.reason.rule().to_owned(),
            reason,
            goal: Some(standing.goal.clone()),
            trouble: self.memory.trouble,
            longest_stall: self.memory.stalls.longest,
            cycle_micros: u64::try_from(micros).unwrap_or(u64::MAX),
        };
        self.published.send_replace(Arc::new(snapshot));
    }
}
