//! What the REST server gets from the HA loop.

use super::Member;
use crate::backup::schedule::Handle;
use crate::clock;
use crate::rest::{RestRequest, RestState};
use garden_report::rest::Published;
use proto::core::judge::remedy::auto_reinit;
use proto::core::judge::senders;
use proto::core::reason::{Cause, Diagnosis};
use proto::core::{Decision, Reason};
use proto::time::MonoTime;
use std::sync::Arc;
use tokio::sync::mpsc;

impl Member {
    /// The state and channels that the REST server uses.
    pub(super) fn rest_state(
        &self,
        requests: mpsc::Sender<RestRequest>,
        backup: Handle,
    ) -> RestState {
        RestState {
            published: self.published.subscribe(),
            parked: false,
            requests,
            etcd: Arc::new(self.etcd.clone()),
            peers: self.peers.clone(),
            config: self.config.subscribe(),
            not_reloaded: self.not_reloaded.subscribe(),
            journal: self.journal.reader(),
            postgres: self.context.clone(),
            loader: Some(self.loader.clone()),
            backup,
            checkup: crate::checkup::spawn(
                self.loader.clone(),
                self.config.subscribe(),
                self.published.subscribe(),
                self.peers.clone(),
                self.etcd.clone(),
            ),
        }
    }

    /// The message for a decision, extended by what PostgreSQL is waiting for or what has failed.
    /// The decision rules do not have these details.
    pub(super) fn sentence(&self, reason: &Reason) -> Diagnosis {
        let now = self.observation.now;
        let waiting = self.waiting.as_ref();
        let waiting = waiting.map(|w| Diagnosis::new(Cause::RestoreHangs, w.sentence(now)));
        let (job, reload) = (
            self.context.failure.diagnosis(),
            self.context.reloads.failure(),
        );
        let refused = self.context.vitals.refusal();
        let mut sentence = refused
            .and_then(|why| without_sessions(reason, why))
            .unwrap_or_else(|| explained(reason, waiting, job, reload));
        if matches!(reason, Reason::NotBest { .. } | Reason::CheckLineage { .. })
            && let Some(host) = self.postgres.unresolved_host()
        {
            sentence.text = format!("{}; the DNS lookup of {host} fails", sentence.text);
        }
        sentence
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
        let reason = with_outlook(reason, auto_reinit::outlook(o, &self.memory.rejoin));
        let failovers = self.published.borrow().failovers;
        let replay = self.published.borrow().replay.after(&o.postgres);
        let unconfirmed = self.published.borrow().unconfirmed.after(&o.postgres);
        let (known, config) = (&self.memory.senders, &self.settings.cluster);
        let attributed = senders::attributed(&o.postgres, o.dcs.view.as_ref(), known, config);
        let plain = Published::after(o, Arc::clone(&self.settings), standing);
        let snapshot = Published {
            postgres: attributed.map_or_else(|| Arc::clone(&plain.postgres), Arc::new),
            foreign_senders: senders::barred(known),
            guardian_version: Some(self.guardian.release()),
            unconfirmed,
            newer_settings: self.past.newer.clone(),
            view: last_view.clone().filter(|_| current.is_some()),
            last_view,
            dcs_last_seen: self.last_seen,
            preparation: self.memory.preparation.clone(),
            replay,
            refused: self.memory.leader_request.refused().cloned(),
            next_run: decision.wake_at,
            rule: decision.reason.rule().to_owned(),
            reason: reason.text,
            cause: reason.cause,
            trouble: self.memory.trouble,
            longest_stall: self.memory.stalls.longest(),
            failovers: failovers.after(&decision.reason, standing.role),
            archiving_failed: self.context.archiving.trouble().is_some()
                || self.context.archiving.gap().is_some(),
            cycle_micros: u64::try_from(micros).unwrap_or(u64::MAX),
            ..plain
        };
        self.published.send_replace(Arc::new(snapshot));
    }
}

/// Appends when this member reinitializes itself, or why it does not. The log omits that, because the time left changes.
fn with_outlook(message: Diagnosis, outlook: Option<Result<String, String>>) -> Diagnosis {
    let text = &message.text;
    match outlook {
        None => message,
        Some(Ok(left)) => Diagnosis::new(
            Cause::ReinitPending,
            format!("{text}; automatic reinit in {left}"),
        ),
        Some(Err(missing)) => Diagnosis {
            text: format!("{text}; no automatic reinit: {missing}"),
            cause: message.cause,
        },
    }
}

/// The message of a rule that would hide that new sessions fail. The rules take a server without a session as starting.
fn without_sessions(reason: &Reason, why: Diagnosis) -> Option<Diagnosis> {
    let fact = "but new sessions of the agent fail";
    match reason {
        Reason::Starting => Some(why.after(format!("PostgreSQL runs, {fact}"))),
        Reason::Leading { .. }
        | Reason::Following { .. }
        | Reason::StandbyLeading { .. }
        | Reason::PausedLeading { .. }
        | Reason::PausedFollowing { .. } => Some(why.after(format!("{reason}, {fact}"))),
        _ => None,
    }
}

/// The message of a decision rule, followed by the failure that explains it, if there is one.
fn explained(
    reason: &Reason,
    waiting: Option<Diagnosis>,
    job: Option<Diagnosis>,
    reload: Option<Diagnosis>,
) -> Diagnosis {
    let job = job.filter(|failure| match reason {
        Reason::StartBackoff { .. }
        | Reason::ReleasedForStart
        | Reason::StartTooSlow { .. }
        | Reason::CopyBackoff { .. } => true,
        Reason::Diverged { .. } | Reason::LeftAlone { .. } => failure.cause.is_some(),
        _ => false,
    });
    let settled = matches!(
        reason,
        Reason::Leading { .. }
            | Reason::Following { .. }
            | Reason::StandbyLeading { .. }
            | Reason::PreparePromotion { .. }
    );
    match (waiting.or(job), reload.filter(|_| settled)) {
        (Some(why), _) => why.after(reason),
        (None, Some(why)) => why.after(format!(
            "{reason}, but PostgreSQL's configuration is not reloaded"
        )),
        (None, None) => Diagnosis {
            cause: reason.cause(),
            text: reason.to_string(),
        },
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_failure_follows_the_sentence_that_it_explains() {
        let failure = || {
            Some(Diagnosis::new(
                Cause::DirectoryNotEmpty,
                "/space is not empty",
            ))
        };
        let copying = explained(&Reason::CopyBackoff { failed: 2 }, None, failure(), None);
        assert!(
            copying.text.ends_with("attempt: /space is not empty"),
            "{copying:?}"
        );
        assert_eq!(copying.cause, Some(Cause::DirectoryNotEmpty));
        let leading = Reason::Leading { me: "a".into() };
        assert_eq!(explained(&leading, None, failure(), None).cause, None);
        let reload = Some(Diagnosis::new(Cause::Certificate, "wrong name"));
        let said = explained(&leading, None, None, reload);
        assert!(
            said.text.ends_with("is not reloaded: wrong name"),
            "{said:?}"
        );
        assert_eq!(said.cause, Some(Cause::Certificate));
    }
}
