//! The leader's part in a trial restore: it orders one when it is due, chooses the member, and replaces one that fails.

use super::Service;
use crate::clock;
use garden_backup::record::{Assignment, Choice, Decline, Record, Standby, TrialOrder};
use garden_backup::{Running, State, Work};
use proto::dcs::ClusterView;
use proto::ids::MemberName;
use proto::time::{MonoTime, WallTime, human};
use serde::Deserialize;
use std::time::Duration;

/// How long a member has to start. An agent of version 0.5.0 never does.
const START_LIMIT: Duration = Duration::from_secs(30);

/// A trial that shows the same activity for longer is taken to hang. Reading one table is one activity.
const WORK_LIMIT: Duration = Duration::from_hours(48);

/// Timeout of the request for a member's progress.
const ASK_LIMIT: Duration = Duration::from_secs(1);

/// With only `garden.restore_method`, nothing says when the owner's first backup is there.
const GRACE_MILLIS: i64 = 3_600_000;

#[derive(Default)]
pub(super) struct Director {
    /// The order as it was last seen, and since when it has been so.
    stage: Option<(TrialOrder, MonoTime)>,
    /// What the assigned member has last reported.
    progress: Option<Running>,
    /// The last known activity of the trial, and since when it has been so.
    activity: Option<(String, MonoTime)>,
}

impl Director {
    /// For how long the trial has not moved on. `own` is its activity if it runs on this member.
    fn stalled(&mut self, own: Option<String>, now: MonoTime) -> Duration {
        let reported = own.or_else(|| Some(self.progress.as_ref()?.activity.clone()));
        if let Some(text) = reported {
            self.activity.take_if(|(seen, _)| *seen != text);
            self.activity.get_or_insert((text, now));
        }
        let since = self.activity.as_ref().map(|(_, since)| now.since(*since));
        since.unwrap_or(Duration::MAX)
    }
}

/// When the first trial of a primary without a repository is due.
pub(super) fn after_grace(since: WallTime) -> WallTime {
    WallTime(since.0.saturating_add(GRACE_MILLIS))
}

impl Service {
    /// The label of the backup that a trial would restore now.
    pub(super) fn newest_backup(&self) -> Option<String> {
        Some(self.coverage.as_ref()?.usable.last()?.label.clone())
    }

    /// A backup goes first, so that the trial proves the newest one.
    fn can_try(&self) -> bool {
        let has_backup = match self.config.backup.repository {
            Some(_) => self.reader.is_settled() && self.newest_backup().is_some(),
            None => self.is_configured(),
        };
        let server = self.primary.server();
        has_backup
            && server.is_some_and(|server| !server.awaits_handover(&self.ctx))
            && !self.maker.is_running()
            && !self.keeper.is_expiring()
            && !self.store.in_procedure
    }

    /// Whether a trial has no backup, and none is about to be made.
    fn lacks_backup(&self) -> bool {
        let is_due = self
            .next_backup()
            .is_some_and(|(at, _)| at <= clock::wall());
        let is_coming = is_due || self.store.record.backup.is_some() || self.maker.is_running();
        let is_known = self.coverage.is_some() && self.reader.is_settled();
        is_known && !is_coming && self.newest_backup().is_none()
    }

    pub(super) async fn direct_trial(&mut self) {
        let is_director = self.is_configured() && self.primary.server().is_some();
        let Some(view) = self.status.view.clone().filter(|_| is_director) else {
            self.director = Director::default();
            return;
        };
        self.store
            .update(|record| record.redate(clock::wall()))
            .await;
        let is_due = self.next_trial().is_some_and(|at| at <= clock::wall());
        if is_due && self.store.record.trial.is_none() && self.can_try() {
            let order = TrialOrder {
                id: self.store.new_id(),
                ..TrialOrder::default()
            };
            let place = |record: &mut Record| {
                record.trial.get_or_insert_with(|| order.clone());
            };
            self.store.update(place).await;
        }
        let order = self.store.record.trial.clone();
        if let Some(order) = order
            .as_ref()
            .filter(|it| it.assigned.is_none() && self.lacks_backup())
        {
            let why = Decline::Unable("no sound backup reaches the end of the archive".into());
            let last = (self.status.settings.me.clone(), why);
            return self.give_up(order, Some(last)).await;
        }
        let Some(order) = order.filter(|order| order.assigned.is_some() || self.can_try()) else {
            self.director = Director::default();
            return;
        };
        let (now, stage) = (clock::now(), &mut self.director.stage);
        stage.take_if(|(seen, _)| *seen != order);
        let waited = now.since(stage.get_or_insert_with(|| (order.clone(), now)).1);
        match &order.assigned {
            Some(assigned) => self.supervise(&view, &order, assigned, waited).await,
            None => self.assign(&view, &order, waited).await,
        }
    }

    /// Changes the record unless the order has changed meanwhile.
    async fn change_order(&mut self, order: &TrialOrder, change: impl Fn(&mut Record)) -> bool {
        let if_same = |record: &mut Record| {
            if record.trial.as_ref() == Some(order) {
                change(record);
            }
        };
        self.store.update(if_same).await
    }

    async fn assign(&mut self, view: &ClusterView, order: &TrialOrder, waited: Duration) {
        let (me, Some(server)) = (self.status.settings.me.clone(), self.primary.server()) else {
            return;
        };
        let timeline = server.lineage.history.timeline;
        let agents = view.members.iter();
        let agents = agents.filter(|(name, m)| **name != me && m.record.capabilities.is_some());
        let standbys = Vec::from_iter(agents.map(|(name, member)| Standby {
            name: name.clone(),
            is_ready: member.record.is_running() && member.record.timeline == Some(timeline),
        }));
        match order.choose(&me, &standbys, waited) {
            Choice::Wait => {}
            Choice::Member(member) => {
                let assigned = Some(Assignment {
                    on_leader: member == me,
                    member,
                    timeline,
                    must_reach: server.must_reach(),
                    backup: self.newest_backup(),
                    started: None,
                });
                let new = Some(TrialOrder {
                    assigned,
                    ..order.clone()
                });
                self.change_order(order, |record| record.trial.clone_from(&new))
                    .await;
            }
            Choice::Nobody => self.give_up(order, None).await,
        }
    }

    /// Ends the trial as a failure, after one more member has declined it.
    async fn give_up(&mut self, order: &TrialOrder, last: Option<(MemberName, Decline)>) {
        let mut declined = order.clone();
        declined.declined.extend(last);
        let failure = declined.failure(&self.status.settings.me, clock::wall());
        let end = |record: &mut Record| record.end_trial(failure.clone());
        if self.change_order(order, end).await {
            let why = failure.error.unwrap_or_default();
            tracing::warn!("no member could run the trial restore: {why}");
        }
    }

    async fn supervise(
        &mut self,
        view: &ClusterView,
        order: &TrialOrder,
        assigned: &Assignment,
        waited: Duration,
    ) {
        let is_own = assigned.member == self.status.settings.me;
        let stalled = self.director.stalled(self.runner.activity(), clock::now());
        let why = match view.member(&assigned.member) {
            None => Decline::Interrupted,
            // This agent starts as soon as it has removed an earlier copy.
            Some(_) if assigned.started.is_none() && waited >= START_LIMIT && !is_own => {
                Decline::Unable("its agent has not started the trial".into())
            }
            Some(_) if waited.min(stalled) >= WORK_LIMIT => {
                let why = format!("the trial has made no progress for {}", human(WORK_LIMIT));
                let last = (assigned.member.clone(), Decline::Unable(why));
                return self.give_up(order, Some(last)).await;
            }
            Some(member) => {
                if assigned.started.is_some() && !is_own {
                    let url = member.api_url.as_deref().unwrap_or_default();
                    let document = self.peers.document(url, "backup", ASK_LIMIT).await;
                    let state = document.and_then(|found| State::deserialize(found).ok());
                    self.director.progress = state.and_then(|state| state.running);
                }
                return;
            }
        };
        self.change_order(order, |record| record.decline(why.clone()))
            .await;
    }

    /// The trial that runs on any member.
    pub(super) fn running_trial(&self) -> Option<Running> {
        let order = self.store.record.trial.as_ref()?;
        let assigned = order.assigned.as_ref()?;
        let reported = self.director.progress.as_ref();
        let reported = reported.filter(|r| r.id == order.id && r.member == assigned.member);
        let activity = self.runner.activity();
        let activity = activity.or_else(|| reported.map(|running| running.activity.clone()));
        Some(Running {
            id: order.id,
            what: Work::Trial,
            member: assigned.member.clone(),
            since: assigned.started?,
            activity: activity.unwrap_or_else(|| "trial restore".into()),
            done_bytes: 0,
            total_bytes: None,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_trial_that_does_not_move_on_is_stalled() {
        let (mut director, start) = (Director::default(), clock::now());
        let mut on_day = |day: u64, activity: Option<&str>| {
            let now = start + Duration::from_secs(day * 86_400);
            director.stalled(activity.map(str::to_owned), now) >= WORK_LIMIT
        };
        assert!(!on_day(0, Some("reading a")) && !on_day(3, Some("reading b")));
        // A member that does not respond for a moment has not moved on.
        assert!(!on_day(4, None) && on_day(5, Some("reading b")));
    }
}
