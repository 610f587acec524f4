//! The state of backups, and the requests for a backup, a trial restore or a take-over of the repository.

use super::answer::Answer;
use super::extract::{MaybeBody, Parameters, Reader};
use super::shared::Shared;
use crate::backup::schedule::{Refusal, Request};
use axum::extract::State;
use garden_backup::Kind;
use garden_backup::state::{Accepted, BackupRequest, TrialRequest};
use serde::de::DeserializeOwned;
use serde_json::{Map, Value, json};
use std::sync::Arc;
use std::time::Duration;

/// How long a request waits for the task, and for a listing of the repository.
const LIMIT: Duration = Duration::from_secs(120);

async fn ask(shared: &Shared, request: Request) -> Result<u64, Answer> {
    match tokio::time::timeout(LIMIT, shared.state.backup.ask(request)).await {
        Ok(Ok(id)) => Ok(id),
        Ok(Err(Refusal::Conflict(why))) => Err(Answer::text(409, why)),
        Ok(Err(Refusal::Unavailable(why))) => Err(Answer::text(503, why)),
        Err(_) => Err(Answer::text(503, "the repository does not respond")),
    }
}

async fn accept(shared: &Shared, request: Request) -> Result<Answer, Answer> {
    let id = ask(shared, request).await?;
    Ok(Answer::json(202, json!(Accepted { id }).to_string()))
}

fn parse<T: DeserializeOwned>(body: Map<String, Value>) -> Result<T, Answer> {
    serde_json::from_value(Value::Object(body))
        .map_err(|error| Answer::text(400, error.to_string()))
}

/// `GET /backup`. A listing costs requests to S3, so `fresh` is for the callers of protected routes.
pub(super) async fn show(
    State(shared): State<Arc<Shared>>,
    Parameters(query): Parameters,
    reader: Reader,
) -> Result<Answer, Answer> {
    if query.get("fresh").is_some_and(|value| value != "0") {
        if !reader.sees_secrets {
            let why = "Access is denied: fresh=1 needs what the protected routes need";
            return Err(Answer::text(403, why));
        }
        ask(&shared, Request::Refresh).await?;
    }
    let state = shared.state.backup.state();
    Ok(Answer::json(200, json!(*state).to_string()))
}

/// `POST /backup`. The router also sends unknown paths below it here, and a misspelt one must not start a backup.
pub(super) async fn start(
    State(shared): State<Arc<Shared>>,
    uri: axum::http::Uri,
    MaybeBody(body): MaybeBody,
) -> Result<Answer, Answer> {
    if uri.path().trim_end_matches('/') != "/backup" {
        return Err(Answer::page(404));
    }
    let kind = parse::<BackupRequest>(body)?.kind;
    accept(&shared, Request::Backup(kind.unwrap_or(Kind::Incremental))).await
}

/// `POST /backup/verify`.
pub(super) async fn verify(
    State(shared): State<Arc<Shared>>,
    MaybeBody(body): MaybeBody,
) -> Result<Answer, Answer> {
    accept(&shared, Request::Trial(parse::<TrialRequest>(body)?.member)).await
}

/// `POST /backup/take-over`.
pub(super) async fn take_over(State(shared): State<Arc<Shared>>) -> Result<Answer, Answer> {
    accept(&shared, Request::TakeOver).await
}
