//! Logs the state of this member, in the words that Patroni uses: when it changes, and once in each
//! `loop_wait` as a sign of life. Nothing else is logged from here, because
//! `log.deduplicate_heartbeat_logs` works only if these lines are consecutive.

use crate::log::Pauses;
use proto::core::reason::{Cause, Class, Diagnosis, advice, with_advice};
use proto::core::seen::{Sql, Upstream};
use proto::core::{Observation, Reason};
use proto::ids::MemberName;
use proto::time::MonoTime;
use std::time::Duration;
use tokio::sync::oneshot;

/// How long a standby may go without streaming before the agent investigates why. Short
/// interruptions are normal, for example after a new leader was elected.
const PATIENCE: Duration = Duration::from_secs(3);

/// Advice is appended to the first line about a state, and again at this interval, so that it is near the end of the
/// log during a long incident.
const ADVICE_EVERY: Duration = Duration::from_secs(300);

/// Receives the reason why a standby gets no WAL.
pub(super) type Answer = oneshot::Receiver<Diagnosis>;

/// How long a WAL receiver must exist to count as streaming. A receiver that the upstream refuses also exists briefly.
const SETTLED: Duration = Duration::from_secs(1);

/// Tracks which states were logged, and what is known about a broken replication connection.
#[derive(Default)]
pub(super) struct StateLog {
    told: Pauses,
    /// States whose advice was logged lately.
    advised: Pauses,
    /// Since when this standby should stream and does not.
    broken_since: Option<MonoTime>,
    /// Since when this standby streams again.
    back_since: Option<MonoTime>,
    /// Why this standby does not stream, if querying the upstream server revealed the reason.
    why: Option<Diagnosis>,
    answer: Option<Answer>,
    asked_at: MonoTime,
}

impl StateLog {
    /// Logs `sentence` for the decision if it is new, or if the last line is older than `every`. Advice on a problem is
    /// appended, but not to every line. Calls `ask` to find out why a standby gets no WAL.
    pub(super) fn note(
        &mut self,
        reason: &Reason,
        sentence: Diagnosis,
        observation: &Observation,
        (scope, me): (&str, &MemberName),
        every: Duration,
        ask: impl FnOnce(Upstream) -> Answer,
    ) {
        self.look_at_stream(reason, observation, every, ask);
        let Diagnosis {
            cause,
            text: sentence,
        } = self.with_trouble(sentence);
        let now = observation.now;
        if let Reason::JobRunning { job, .. } = reason {
            // The start of a job and its phases are logged elsewhere, so only a long job is mentioned here.
            let began = observation.job.as_ref().map(|job| job.started);
            let long = began.is_some_and(|began| now.since(began) >= every);
            if !self.told.state(job, now, every) || !long {
                return;
            }
        } else if !self.told.state(&sentence, now, every) {
            return;
        }
        let view = observation.dcs.view.as_ref();
        if let Some(view) = view.filter(|_| observation.dcs.confirmed) {
            // In an election, `/leader` may still name a member whose lease has expired.
            let owner = view
                .leader_name()
                .filter(|_| !reason.kind().is(Class::Race))
                .map_or("None", MemberName::as_str);
            let line = format!("Lock owner: {owner}; I am {me}");
            // Always emit this line before "no action": the log writer may drop it there
            // (`log.deduplicate_heartbeat_logs`).
            if is_idle(reason) || self.told.state(&line, now, every) {
                tracing::info!("{line}");
            }
        }
        let advice = advice(reason.rule(), cause, scope, me.as_str())
            .filter(|_| self.advised.state(&sentence, now, ADVICE_EVERY));
        tracing::info!("{}", with_advice(&sentence, advice.as_deref()));
    }

    /// Whether this standby gets no WAL because its source has removed it; `None` while no cause is known.
    pub(super) fn is_wal_removed(&self) -> Option<bool> {
        Some(self.why.as_ref()?.cause? == Cause::WalRemoved)
    }

    /// Extends the state message with the reason why this standby gets no WAL, if that is known.
    pub(super) fn with_trouble(&self, sentence: Diagnosis) -> Diagnosis {
        match &self.why {
            Some(why) => why
                .clone()
                .after(format!("{}, but not streaming", sentence.text)),
            None => sentence,
        }
    }

    /// Finds out from the upstream server why this standby is not streaming, at most once in `every`.
    fn look_at_stream(
        &mut self,
        reason: &Reason,
        observation: &Observation,
        every: Duration,
        ask: impl FnOnce(Upstream) -> Answer,
    ) {
        let now = observation.now;
        let streams = streams(reason, observation);
        if streams == Some(true) && self.broken_since.is_some() {
            let back = *self.back_since.get_or_insert(now);
            if now.since(back) < SETTLED {
                return;
            }
        }
        self.back_since = None;
        if streams != Some(false) {
            (self.broken_since, self.why, self.answer) = (None, None, None);
            return;
        }
        let since = *self.broken_since.get_or_insert(now);
        if let Some(answer) = &mut self.answer {
            match answer.try_recv() {
                Ok(why) => self.why = Some(why),
                Err(oneshot::error::TryRecvError::Empty) => return,
                Err(oneshot::error::TryRecvError::Closed) => {}
            }
            self.answer = None;
        } else if now.since(since) >= PATIENCE
            && (self.why.is_none() || now.since(self.asked_at) >= every)
        {
            self.answer = Some(ask(observation.postgres.upstream().clone()));
            self.asked_at = now;
        }
    }
}

/// Whether this decision is logged with Patroni's message "no action".
fn is_idle(reason: &Reason) -> bool {
    matches!(
        reason,
        Reason::Leading { .. }
            | Reason::Following { .. }
            | Reason::StandbyLeading { .. }
            | Reason::PausedLeading { .. }
            | Reason::PausedFollowing { .. }
            | Reason::PausedFree
    )
}

/// Whether this standby receives WAL by streaming; `None` if it is not expected to stream now.
fn streams(reason: &Reason, observation: &Observation) -> Option<bool> {
    let settled = matches!(
        reason,
        Reason::Following { .. } | Reason::StandbyLeading { .. } | Reason::PausedFollowing { .. }
    );
    let Sql::Sample(sample) = &observation.postgres.sql else {
        return None;
    };
    let follows = sample.in_recovery && observation.postgres.upstream().streams();
    let streams = sample
        .receiver
        .as_ref()
        .is_some_and(|receiver| receiver.streams());
    (settled && follows).then_some(streams)
}

#[cfg(test)]
mod tests {
    use super::*;
    use proto::core::seen::{Receiver, SqlSample};
    use proto::dcs::{ClusterView, LeaderRecord};
    use proto::ids::{LeaseId, Revision};
    use std::sync::{Arc, Mutex};
    use tracing::field::{Field, Visit};
    use tracing::{Event, Subscriber};
    use tracing_subscriber::Layer;
    use tracing_subscriber::layer::{Context, SubscriberExt as _};

    /// Collects the messages of all events.
    #[derive(Clone, Default)]
    struct Messages(Arc<Mutex<Vec<String>>>);

    impl<S: Subscriber> Layer<S> for Messages {
        fn on_event(&self, event: &Event<'_>, _: Context<'_, S>) {
            event.record(&mut self.clone());
        }
    }

    impl Visit for Messages {
        fn record_debug(&mut self, field: &Field, value: &dyn std::fmt::Debug) {
            assert_eq!(field.name(), "message");
            self.0.lock().expect("no panic").push(format!("{value:?}"));
        }
    }

    const EVERY: Duration = Duration::from_secs(10);

    fn standby(status: &str) -> Observation {
        let mut observation = Observation::default();
        observation.dcs.confirmed = true;
        observation.dcs.view = Some(ClusterView {
            leader: Some(LeaderRecord {
                name: "n0".into(),
                lease: LeaseId(1),
                created: Revision(1),
                modified: Revision(1),
            }),
            ..ClusterView::default()
        });
        observation.postgres.conf.get_or_insert_default().upstream = Upstream::Member {
            name: "n0".into(),
            conn_url: String::new(),
        };
        observation.postgres.sql = Sql::Sample(Box::new(SqlSample {
            in_recovery: true,
            receiver: Some(Receiver {
                status: status.into(),
                ..Receiver::default()
            }),
            ..SqlSample::default()
        }));
        observation
    }

    fn following() -> Reason {
        Reason::Following {
            me: "n1".into(),
            leader: "n0".into(),
        }
    }

    /// The lines that are logged within this many seconds, each with its second.
    fn written(reason: &Reason, observation: &mut Observation, seconds: u64) -> Vec<String> {
        let messages = Messages::default();
        let subscriber = tracing_subscriber::registry().with(messages.clone());
        let dispatch = tracing::Dispatch::new(subscriber);
        let mut log = StateLog::default();
        let mut all = Vec::new();
        for second in 0..seconds {
            observation.now = MonoTime((100 + second) * 1_000_000_000);
            tracing::dispatcher::with_default(&dispatch, || {
                let (text, me) = (reason.to_string(), "n1".into());
                let told = Diagnosis { cause: None, text };
                log.note(reason, told, observation, ("demo", &me), EVERY, |_| {
                    let (tell, answer) = oneshot::channel();
                    tell.send(Diagnosis::new(Cause::WrongPassword, "no password (28P01)"))
                        .expect("a listener");
                    answer
                });
            });
            let new = std::mem::take(&mut *messages.0.lock().expect("no panic"));
            all.extend(new.iter().map(|line| format!("{second}: {line}")));
        }
        all
    }

    #[test]
    fn a_standby_logs_its_state_once_per_loop_wait() {
        let state = "no action. I am (n1), a secondary, and following a leader (n0)";
        let owner = "Lock owner: n0; I am n1";
        assert_eq!(
            written(&following(), &mut standby("streaming"), 15),
            [
                format!("0: {owner}"),
                format!("0: {state}"),
                format!("10: {owner}"),
                format!("10: {state}"),
            ]
        );
    }

    #[test]
    fn a_standby_without_a_stream_says_why() {
        let lines = written(&following(), &mut standby("stopped"), 12);
        let state = "no action. I am (n1), a secondary, and following a leader (n0)";
        let states: Vec<&String> = lines.iter().filter(|line| line.contains(state)).collect();
        let [healthy, trouble] = states.as_slice() else {
            panic!("{states:?}");
        };
        assert_eq!(**healthy, format!("0: {state}"));
        let why = format!("4: {state}, but not streaming: no password (28P01). Write the password");
        assert!(trouble.starts_with(&why), "{trouble}");
        assert!(trouble.ends_with("`gardenctl reload demo`"), "{trouble}");
    }
    #[test]
    fn advice_is_logged_once_and_then_every_five_minutes() {
        let paused = Reason::PausedFollowing { me: "n1".into() };
        let lines = written(&paused, &mut standby("streaming"), 320);
        let state = "PAUSE: no action. I am (n1), a member without the leader lock";
        let mut states: Vec<&String> = lines.iter().filter(|line| line.contains(state)).collect();
        assert_eq!(states.len(), 32, "one in each loop_wait");
        states.retain(|line| !line.ends_with(state));
        let advice = "`gardenctl explain` ends with the next step";
        assert_eq!(
            states,
            [
                &format!("0: {state}. {advice}"),
                &format!("300: {state}. {advice}")
            ]
        );
    }
}
