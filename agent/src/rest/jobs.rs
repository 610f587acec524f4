//! Requests that the HA loop carries out: restart, reinitialize, reload, failsafe. A request that
//! the member's current status rules out is refused here.

use super::answer::Answer;
use super::extract::{Body, InFailsafeMode, MaybeBody, Now};
use super::shared::Shared;
use super::{ReplyTo, RestRequest};
use crate::clock;
use crate::lease::peers::ADDRESSEE;
use axum::extract::State;
use axum::http::header::{HeaderMap, USER_AGENT};
use garden_report::rest::RestartBody;
use garden_report::rest::requests::{ReinitBody, failsafe_caller, failsafe_obstacle};
use garden_report::rest::status::sample;
use proto::lease::peer::{ClusterIdentity, Identity};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::oneshot;

/// The timeout for a request to which the HA loop can respond without running a job.
const LOOP_LIMIT: Duration = Duration::from_secs(10);

/// The timeout for the HA loop's response to `/failsafe`. The caller waits only two seconds, so a
/// later response would be useless.
const FAILSAFE_REPLY_LIMIT: Duration = Duration::from_millis(1800);

/// The response when the HA loop does not accept or complete a request in time.
const BUSY: &str = "the agent is busy: try again in a few seconds";

/// Sends a request to the HA loop and waits for the response; `None` after a timeout.
async fn ask_loop(
    shared: &Shared,
    request: impl FnOnce(ReplyTo) -> RestRequest,
    limit: Duration,
) -> Option<(u16, String)> {
    let (reply, answer) = oneshot::channel();
    shared.state.requests.try_send(request(reply)).ok()?;
    tokio::time::timeout(limit, answer).await.ok()?.ok()
}

fn answer_or(reply: Option<(u16, String)>, code: u16, text: &str) -> Answer {
    match reply {
        Some((code, text)) => Answer::text(code, text),
        None => Answer::text(code, text),
    }
}

/// `POST /restart`.
pub(super) async fn restart(
    State(shared): State<Arc<Shared>>,
    Now(published): Now,
    headers: HeaderMap,
    MaybeBody(mut body): MaybeBody,
) -> Answer {
    // `gardenctl` always waits. It cannot say so in the body, because Patroni and older agents refuse unknown keys.
    let program = headers.get(USER_AGENT);
    if program.is_some_and(|name| name.as_bytes().starts_with(b"garden-agent/"))
        && !body.contains_key("schedule")
    {
        body.insert("wait".into(), true.into());
    }
    let body = match RestartBody::parse(&body, published.paused, clock::wall()) {
        Ok(body) => body,
        Err(reply) => return reply.into(),
    };
    if let Some(reply) = body.obstacle(&published) {
        return reply.into();
    }
    let checked = match body.schedule {
        None => super::maintenance::check_restart(&shared, &published).await,
        Some(_) => Ok(None),
    };
    let _passed = match checked {
        Ok(passed) => passed,
        Err(why) => {
            tracing::warn!("not restarting: {why}");
            return Answer::text(503, why);
        }
    };
    // The HA loop responds when the restart has ended. The time of its checkpoints grows with the database.
    let limit = if body.schedule.is_some() {
        LOOP_LIMIT
    } else {
        Duration::MAX
    };
    let reply = ask_loop(&shared, |reply| RestRequest::Restart { body, reply }, limit).await;
    answer_or(reply, 503, "postgres is still starting")
}

/// `DELETE /restart`.
pub(super) async fn cancel_restart(
    State(shared): State<Arc<Shared>>,
    Now(published): Now,
) -> Answer {
    if published.requests.scheduled_restart.is_none() && published.preparation.is_none() {
        return Answer::text(404, "no restarts are scheduled");
    }
    let request = |reply| RestRequest::CancelScheduledRestart { reply };
    answer_or(ask_loop(&shared, request, LOOP_LIMIT).await, 503, BUSY)
}

/// `POST /reinitialize`.
pub(super) async fn reinitialize(
    State(shared): State<Arc<Shared>>,
    Now(published): Now,
    MaybeBody(body): MaybeBody,
) -> Answer {
    let body = ReinitBody::parse(&body);
    if let Some(reply) = body.obstacle(&published) {
        return reply.into();
    }
    let request = |reply| RestRequest::Reinitialize { body, reply };
    // The HA loop responds after the job's checks, which read the whole source. A timeout would not stop the job.
    answer_or(ask_loop(&shared, request, Duration::MAX).await, 503, BUSY)
}

/// `POST /reload`.
pub(super) async fn reload(State(shared): State<Arc<Shared>>) -> Answer {
    match shared.state.requests.try_send(RestRequest::Reload) {
        Ok(()) => Answer::text(202, "reload scheduled"),
        Err(_) => Answer::text(503, BUSY),
    }
}

/// `POST /wakeup`.
pub(super) async fn wakeup(State(shared): State<Arc<Shared>>) -> Answer {
    shared.wake();
    Answer::text(200, "OK")
}

/// `POST /sigterm`: kept for compatibility; does nothing.
pub(super) async fn sigterm() -> Answer {
    Answer::text(202, "shutdown scheduled")
}

/// `POST /citus` and `POST /mpp`: kept for compatibility; do nothing.
pub(super) async fn other_clusters(_: Body) -> Answer {
    Answer::text(200, "OK")
}

/// `POST /failsafe`.
pub(super) async fn failsafe(
    State(shared): State<Arc<Shared>>,
    InFailsafeMode(published): InFailsafeMode,
    Body(body): Body,
) -> Answer {
    let Some(caller) = failsafe_caller(&body, clock::now()) else {
        return Answer::page(400);
    };
    let (me, scope) = (&published.settings.me, &published.settings.scope);
    let meant = Identity::of_request(&body);
    let cluster = ClusterIdentity::of(scope, published.last_view.as_deref());
    if meant
        .as_ref()
        .is_some_and(|meant| !cluster.is_member(me, meant))
    {
        let why = format!("the request is meant for another member: this is {me} of {scope}");
        return Answer::text(500, why);
    }
    if let Some(reply) = failsafe_obstacle(&published) {
        return reply.into();
    }
    let request = |reply| RestRequest::Failsafe { caller, reply };
    let answer = answer_or(
        ask_loop(&shared, request, FAILSAFE_REPLY_LIMIT).await,
        503,
        BUSY,
    );
    let answer = match meant {
        Some(_) => answer.with(ADDRESSEE, "checked"),
        None => answer,
    };
    let position = sample(&published).map(|s| s.receive_lsn.max(s.replay_lsn).0);
    match position.filter(|lsn| *lsn != 0) {
        Some(lsn) => answer.with("lsn", lsn),
        None => answer,
    }
}
