//! The task that writes the events.

use super::outbox::Outbox;
use super::review::{self, Records, Schedule};
use crate::alarm::Alarm;
use crate::clock;
use crate::lease::Etcd;
use crate::lease::peers::Peers;
use garden_report::events::{Event, Log, Survey};
use garden_report::overview::receipt::Sources;
use garden_report::rest::Published;
use garden_report::rest::status::sample;
use proto::core::reason::Class;
use proto::dcs::ClusterView;
use proto::dcs::txn::TxnOutcome;
use proto::ids::Revision;
use proto::time::MonoTime;
use proto::wal::Timeline;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{mpsc, watch};

/// The pause between two rounds.
const ROUND: Duration = Duration::from_secs(2);

/// The timeout of a write. It is repeated in a later round.
const WRITE_LIMIT: Duration = Duration::from_secs(3);

/// A member may write this often at once, and then once in this time. etcd keeps each write until it is compacted.
const BUDGET: (u32, Duration) = (60, Duration::from_secs(60));

pub(super) struct Writer {
    etcd: Etcd,
    peers: Peers,
    outbox: Outbox,
    schedule: Schedule,
    /// The responses of the last review, until its results are in etcd.
    records: Option<(Option<Timeline>, Arc<Records>)>,
    /// The revision of the keys at the leader's last complete round, so that an idle cluster causes no work.
    surveyed: Option<Revision>,
    /// When the budget is whole again.
    refilled: MonoTime,
}

impl Writer {
    pub(super) fn new(etcd: Etcd, peers: Peers, outbox: Outbox) -> Self {
        Self {
            etcd,
            peers,
            outbox,
            schedule: Schedule::default(),
            records: None,
            surveyed: None,
            refilled: MonoTime::default(),
        }
    }

    pub(super) async fn run(
        mut self,
        mut events: mpsc::Receiver<Event>,
        published: watch::Receiver<Arc<Published>>,
    ) {
        let mut alarm = Alarm::default();
        self.outbox.load().await;
        loop {
            tokio::select! {
                () = alarm.sleep(ROUND) => {}
                event = events.recv() => match event {
                    Some(event) => self.outbox.push(event),
                    None => return,
                },
            }
            while let Ok(event) = events.try_recv() {
                self.outbox.push(event);
            }
            self.outbox.save();
            let status = published.borrow().clone();
            let is_leader = timeline_of_leader(&status).is_some();
            let revision = status.view.as_ref().map(|view| view.revision);
            let revision = revision.filter(|_| is_leader);
            let has_work = !self.outbox.events.is_empty()
                || (is_leader && (revision != self.surveyed || self.schedule.is_due()));
            if !has_work {
                continue;
            }
            self.surveyed = None;
            if self.round(&status).await.is_some() {
                self.surveyed = revision;
                self.records = None;
                self.outbox.events.clear();
                self.outbox.save();
            }
        }
    }

    /// Returns `Some` if etcd is known to have all that this member has to record.
    async fn round(&mut self, status: &Published) -> Option<()> {
        let is_spent = clock::now().until(self.refilled) > BUDGET.1 * BUDGET.0;
        // The voters of a failover confirm their keys after each write.
        if is_spent || Class::CutOff.includes(&status.rule) {
            return None;
        }
        let snapshot = self.etcd.watched()?;
        let view = ClusterView::read(&snapshot);
        let is_changing = (view.failover.as_ref()).is_some_and(|it| it.scheduled_at.is_none());
        let leader = view.leader_name().filter(|_| !is_changing)?;
        let timeline = timeline_of_leader(status).filter(|_| *leader == status.settings.me);
        let stored = Log::read(&snapshot);
        let mut log = stored.clone();
        for event in &self.outbox.events {
            log.add(event.clone());
        }
        if let Some(timeline) = timeline {
            log.survey(&Survey {
                snapshot: &snapshot,
                view: &view,
                config: &status.settings.cluster,
                timeline,
                now: clock::wall(),
            });
            // A higher timeline belongs to earlier data, and the leader is about to remove it.
            if view.history.cluster_timeline() <= Some(timeline) {
                log = self.review(log, view, &status.settings.scope).await?;
            }
        }
        let Some(txn) = log.written_over(&stored) else {
            return Some(());
        };
        let outcome = self.etcd.commit(&txn, WRITE_LIMIT).await;
        if outcome != TxnOutcome::Refused {
            self.refilled = self.refilled.max(clock::now()) + BUDGET.1;
        }
        matches!(outcome, TxnOutcome::Committed(_)).then_some(())
    }

    /// Adds what the members know about the changes of leader, if a review is due or was not written.
    async fn review(&mut self, mut log: Log, view: ClusterView, scope: &str) -> Option<Log> {
        let timeline = view.history.cluster_timeline();
        if self.schedule.begins(&log, &view) {
            let records = review::fetch(&self.peers, scope, &view).await;
            self.records = Some((timeline, Arc::new(records)));
        }
        let Some((_, records)) = self.records.clone().filter(|(of, _)| *of == timeline) else {
            return Some(log);
        };
        // Long journals take milliseconds, for which no task of the agent should wait.
        let work = tokio::task::spawn_blocking(move || {
            log.review(&Sources {
                view: &view,
                entries: &records.entries,
                documents: &records.documents,
            });
            log
        });
        work.await.ok()
    }
}

/// The timeline of this member, if it leads and its promotion has ended.
fn timeline_of_leader(status: &Published) -> Option<Timeline> {
    let serves = status.writable || status.settings.cluster.standby_cluster.is_some();
    sample(status)?
        .timeline
        .filter(|_| serves && status.holds_lock(clock::now()))
}
