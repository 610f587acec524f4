//! `POST /garden/procedure`: the steps of `gardenctl upgrade` and `gardenctl restore`.
//!
//! Access to the REST API alone cannot replace any data: a step that changes anything must match `/procedure` or
//! `/rehearsal` in etcd.

use super::RestRequest;
use super::answer::Answer;
use super::extract::Body;
use super::shared::Shared;
use crate::procedure::{self, Order, Progress};
use axum::extract::State;
use proto::dcs::{ClusterView, Snapshot};
use proto::ids::MemberName;
use proto::procedure::{Procedure, RUNNING, Report, Request, Step};
use serde_json::{Value, json};
use std::sync::Arc;

pub(super) async fn step(State(shared): State<Arc<Shared>>, Body(body): Body) -> Answer {
    let request: Request = match serde_json::from_value(Value::Object(body)) {
        Ok(request) => request,
        Err(err) => return Answer::text(400, format!("invalid request: {err}")),
    };
    // The lock covers the read of etcd, so that a delayed request cannot overtake those of a later run.
    let mut guard = shared.procedure.lock().await;
    let Some(worker) = guard.as_mut() else {
        return Answer::text(RUNNING, shared.published().reason.clone());
    };
    let (Some(snapshot), Some(loader)) = (
        shared.state.etcd.read(shared.etcd_limit()).await,
        shared.state.loader.clone(),
    ) else {
        return Answer::text(503, "its agent cannot read etcd");
    };
    let procedure = match admit(&snapshot, request, &shared.published().settings.me) {
        Ok(procedure) => procedure,
        Err(why) => return Answer::text(409, why),
    };
    let (step, parked, ctx) = (request.step, shared.state.parked, &shared.state.postgres);
    let mut report = Report::default();
    match step {
        Step::Abstain => {}
        Step::Position => report = procedure::position(ctx).await.unwrap_or_default(),
        Step::Park if !parked && shared.published().paused => {
            return Answer::text(
                409,
                "the cluster is paused, so PostgreSQL would keep running",
            );
        }
        _ => {
            let view = ClusterView::read(&snapshot);
            match worker
                .advance(
                    ctx,
                    request.run,
                    Order {
                        step,
                        procedure,
                        view,
                        loader,
                        parked,
                    },
                )
                .await
            {
                Progress::Running(activity) => return Answer::text(RUNNING, activity),
                Progress::Ended(Err(why)) => return Answer::text(409, why),
                Progress::Ended(Ok(done)) => report = done,
            }
        }
    }
    if let Some(next) = follow_up(step, parked) {
        let restarts = matches!(next, RestRequest::Park | RestRequest::Unpark);
        if shared.state.requests.try_send(next).is_err() {
            return Answer::text(503, "its agent is busy");
        }
        if restarts {
            // Only the next process can confirm the step.
            *guard = None;
            return Answer::text(RUNNING, "restarting the agent");
        }
    }
    Answer::json(200, json!(report).to_string())
}

/// What the agent's main loop must do after a step.
fn follow_up(step: Step, parked: bool) -> Option<RestRequest> {
    match (step, parked) {
        (Step::Park, false) => Some(RestRequest::Park),
        (Step::Unpark, true) => Some(RestRequest::Unpark),
        (Step::Abstain | Step::Unpark, false) => Some(RestRequest::Abstain(step == Step::Abstain)),
        (Step::Begin | Step::End, false) => Some(RestRequest::Reload),
        _ => None,
    }
}

fn admit(
    snapshot: &Snapshot,
    request: Request,
    me: &MemberName,
) -> Result<Option<Procedure>, String> {
    match Procedure::read(snapshot)? {
        None if request.only_inspects() || request.is_permitted_survey(snapshot) => Ok(None),
        None if matches!(request.step, Step::Survey(_)) => {
            Err("etcd does not permit this rehearsal: another command has taken over".into())
        }
        None => Err("etcd shows no upgrade or restore in progress".into()),
        Some(procedure) if procedure.run != request.run => Err(format!(
            "another `gardenctl {}` has taken over",
            procedure.goal.command()
        )),
        Some(procedure) if procedure.allows(request.step, me) => Ok(Some(procedure)),
        Some(procedure) => Err(format!(
            "step {:?} does not belong to stage {:?}",
            request.step, procedure.stage
        )),
    }
}

/// Every other request to a parked member. It has no status document, so that it cannot count as a vote.
pub(super) fn parked() -> Answer {
    Answer::text(
        503,
        "this member is parked by `gardenctl upgrade` or `gardenctl restore`",
    )
}

/// `GET /liveness` of a parked member, so that a container is not restarted.
pub(super) async fn alive() -> Answer {
    Answer::bare(200)
}
