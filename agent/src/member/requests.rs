//! Handles operators' REST requests: restart, reinitialize and reload. The REST server has already
//! made the checks that it can make alone. Here a request either gets its response, or becomes an
//! input of the decision rules.

use super::{Member, moment};
use crate::rest::{ReplyTo, RestRequest};
use garden_report::rest::RestartBody;
use garden_report::rest::requests::ReinitBody;
use proto::core::decision::{OperatorRequest, RequestOutcome};
use proto::core::seen::{
    FailsafeCaller, Job, Process, RequestedReinit, RequestedRestart, ScheduledRestart, Sql,
};
use proto::dcs::{ClusterView, PlannedChange};

impl Member {
    pub(super) fn rest_request(&mut self, request: RestRequest) {
        match request {
            RestRequest::Reload => self.reload(),
            RestRequest::Wake | RestRequest::Unpark => {}
            RestRequest::Park => self.park(),
            RestRequest::Abstain(wanted) => self.abstain(wanted),
            RestRequest::Sample => self.postgres.probe_now(),
            RestRequest::Restart { body, reply } => self.restart(body, reply),
            RestRequest::CancelScheduledRestart { reply } => respond(reply, self.cancel_restart()),
            RestRequest::Reinitialize { body, reply } => self.reinitialize(&body, reply),
            RestRequest::Failsafe { caller, reply } => self.failsafe(caller, reply),
        }
    }

    /// Restores a restart that was scheduled before the agent restarted. The member key keeps it for `ttl` after the
    /// previous agent exited.
    pub(super) fn inherit_scheduled_restart(&mut self, view: &ClusterView) {
        let key = view.member(&self.settings.me);
        let stored = key.and_then(|key| key.scheduled_restart.as_ref()?.as_object());
        let requests = &mut self.observation.requests;
        let Some(mut fields) = stored
            .filter(|_| requests.scheduled_restart.is_none())
            .cloned()
        else {
            return;
        };
        // The decision rules use the postmaster's start time to cancel the scheduled restart if
        // PostgreSQL has been restarted meanwhile.
        let started = fields.shift_remove("postmaster_start_time");
        let started = started.and_then(|time| time.as_str().map(str::to_owned));
        let body = RestartBody::parse(&fields, false, crate::clock::wall()).ok();
        requests.scheduled_restart = body.and_then(|body| scheduled(body, started));
        match &requests.scheduled_restart {
            Some(restart) => {
                tracing::info!("the restart at {} is still scheduled", restart.schedule)
            }
            None => tracing::warn!(
                "a scheduled restart was dropped: its time passed while no agent was running"
            ),
        }
    }

    /// Cancels the restart that is being prepared, or else the scheduled one.
    fn cancel_restart(&mut self) -> (u16, String) {
        let requests = &mut self.observation.requests;
        let requested = requests.restart.as_ref().map(|request| request.id);
        if let Some(id) = requested.filter(|_| self.memory.prepares(PlannedChange::Restart)) {
            let text = String::from("restart cancelled");
            self.answer(
                OperatorRequest::Restart(id),
                RequestOutcome::Refused(text.clone()),
            );
            return (200, text);
        }
        match requests.scheduled_restart.take() {
            Some(_) => (200, String::from("scheduled restart deleted")),
            None => (404, String::from("no restarts are scheduled")),
        }
    }

    fn busy(&self) -> Option<(u16, String)> {
        let job = self.observation.job.as_ref()?;
        // Allow the request during `StartStandby`. That job only waits for the standby to start,
        // and an operator must be able to restart a standby whose start hangs.
        if matches!(job.job, Job::StartStandby { .. }) {
            return None;
        }
        Some((503, format!("{} already in progress", job.job.label())))
    }

    fn restart(&mut self, body: RestartBody, reply: ReplyTo) {
        if let Some(restart) = scheduled(body.clone(), self.postmaster_start_time()) {
            if self.observation.requests.scheduled_restart.is_some() {
                return respond(reply, (409, "Another restart is already scheduled".into()));
            }
            self.observation.requests.scheduled_restart = Some(restart);
            return respond(reply, (202, "Restart scheduled".into()));
        }
        if let Some(busy) = self.busy() {
            return respond(reply, busy);
        }
        if self.observation.requests.restart.is_some() {
            return respond(reply, (503, "restart already in progress".into()));
        }
        self.next_request += 1;
        let id = self.next_request;
        self.observation.requests.restart = Some(RequestedRestart {
            id,
            timeout: body.timeout,
            now: body.raw.get("now") == Some(&true.into()),
            wait: body.raw.get("wait") == Some(&true.into()),
        });
        self.replies.insert(id, reply);
    }

    /// Restarts a standby that is still starting when `restore_command` has changed. The standby
    /// could otherwise wait forever for a file that the old command cannot fetch, and it accepts no
    /// connection to reload its configuration. The standby has no clients yet.
    pub(super) fn start_with_new_archive(&mut self) {
        let postgres = &self.observation.postgres;
        let starts = matches!(postgres.process, Process::Alive { .. })
            && matches!(postgres.sql, Sql::Rejecting)
            && postgres.signal_file;
        if !starts || self.busy().is_some() || self.observation.requests.restart.is_some() {
            return;
        }
        tracing::info!(
            "restarting PostgreSQL, which is still starting, with the new restore_command"
        );
        self.next_request += 1;
        self.observation.requests.restart = Some(RequestedRestart {
            id: self.next_request,
            timeout: None,
            now: false,
            wait: false,
        });
    }

    fn postmaster_start_time(&self) -> Option<String> {
        match &self.observation.postgres.sql {
            Sql::Sample(sample) => Some(sample.postmaster_start_time.clone()),
            _ => None,
        }
    }

    fn reinitialize(&mut self, body: &ReinitBody, reply: ReplyTo) {
        if let Some(job) = &mut self.observation.job {
            if !body.force {
                let text = format!("{} already in progress", job.job.label());
                return respond(reply, (503, text));
            }
            job.cancelled = true;
            self.postgres.cancel(job.id);
        }
        self.next_request += 1;
        self.observation.requests.reinitialize = Some(RequestedReinit {
            id: self.next_request,
            from_leader: body.from_leader,
            skip_source_check: body.skip_source_check,
        });
        if body.skip_source_check {
            self.postgres.skip_source_check(self.next_request);
        }
        // The client gets its answer when the clone begins, or when it is clear that it cannot begin.
        self.replies.insert(self.next_request, reply);
    }

    /// Responds to a primary that cannot reach etcd and asks whether it may continue (`failsafe_mode`).
    fn failsafe(&mut self, caller: FailsafeCaller, reply: ReplyTo) {
        let (o, now) = (&mut self.observation, moment());
        let kept = match self.grant.ask(o, &self.memory, &self.settings, caller, now) {
            Ok(kept) => kept,
            Err(why) => return respond(reply, (500, why)),
        };
        let accepted = (200, String::from("Accepted"));
        if !kept {
            return respond(reply, accepted);
        }
        let postgres = self.postgres.clone();
        tokio::spawn(async move {
            let kept = postgres.store_grant(now.boot).await;
            let refused = |why| {
                (
                    500,
                    format!("this member cannot store its failsafe grant: {why}"),
                )
            };
            respond(reply, kept.map_or_else(refused, |()| accepted));
        });
    }
}

/// Converts a restart request into a scheduled restart; `None` if the request has no schedule.
fn scheduled(body: RestartBody, postmaster_start_time: Option<String>) -> Option<ScheduledRestart> {
    let (schedule, at) = body.schedule?;
    Some(ScheduledRestart {
        schedule,
        at,
        postmaster_start_time,
        role: body.role,
        below_version: body.below_version,
        timeout: body.timeout,
        restart_pending: body.restart_pending,
        raw: body.raw,
    })
}

/// Sends the answer. The client may have disconnected, which does not matter.
fn respond(reply: ReplyTo, answer: (u16, String)) {
    let _ = reply.send(answer);
}
