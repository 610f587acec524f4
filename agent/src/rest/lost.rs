//! The WAL that this member has discarded, and the operator's approval for that.

use super::RestRequest;
use super::answer::Answer;
use super::shared::Shared;
use axum::extract::State;
use garden_report::rest::json::to_text;
use serde_json::json;
use std::sync::Arc;

/// `GET /garden/lost`: the reports on this member's discarded WAL ([`garden_report::lost::Tail`]).
pub(super) async fn list(State(shared): State<Arc<Shared>>) -> Answer {
    Answer::json(200, to_text(&json!(shared.state.postgres.lost.tails())))
}

/// `POST /garden/lost`: approves discarding diverged WAL, and responds with the reports on that WAL.
pub(super) async fn approve(State(shared): State<Arc<Shared>>) -> Answer {
    let ctx = &shared.state.postgres;
    let approved = ctx.lost.approve(ctx).await;
    if approved.is_empty() {
        return Answer::text(409, "this member does not wait for an approval");
    }
    // If the queue is full, the next regular sample of PostgreSQL's state is sufficient.
    let _ = shared.state.requests.try_send(RestRequest::Sample);
    Answer::json(200, to_text(&json!(approved)))
}
