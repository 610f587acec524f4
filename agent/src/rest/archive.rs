//! What this member knows about the WAL archive.

use super::answer::Answer;
use super::shared::Shared;
use axum::extract::State;
use serde_json::json;
use std::sync::Arc;

/// `GET /garden/archive`.
pub(super) async fn report(State(shared): State<Arc<Shared>>) -> Answer {
    let report = shared.state.postgres.archiving.state().report.clone();
    Answer::json(200, json!(report).to_string())
}

/// `GET /garden/archiver`.
pub(super) async fn archiver(State(shared): State<Arc<Shared>>) -> Answer {
    let awaited = crate::postgres::observe::archiver::awaited_files(&shared.state.postgres).await;
    Answer::json(200, json!({ "awaited_files": awaited }).to_string())
}

/// `DELETE /garden/archive`: gives up the files that are reported as a gap.
pub(super) async fn accept_gap(State(shared): State<Arc<Shared>>) -> Answer {
    let mut state = shared.state.postgres.archiving.state();
    if state.gap.take().is_none() {
        return Answer::text(404, "this member knows of no gap in the archive");
    }
    state.accepted = true;
    Answer::text(200, "the gap in the archive is accepted")
}
