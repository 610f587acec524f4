//! `/garden/copy`: the requests of `gardenctl restore --copy`.

use super::answer::Answer;
use super::extract::{Body, Parameters};
use super::shared::Shared;
use axum::extract::State;
use axum::response::{IntoResponse, Response};
use serde::de::DeserializeOwned;
use serde_json::{Map, Value, json};
use std::fs::File;
use std::io::{self, Read, Seek, SeekFrom};
use std::sync::Arc;

/// The most bytes of a dump in one response, so that the agent's memory does not grow with the table.
const PART_BYTES: u64 = 4 << 20;

/// An address admits every user of that machine, which is not enough for the content of tables.
const NEEDS_IDENTITY: &str = "a table is sent only to callers with a password or a client certificate. Set \
    restapi.authentication, or open the copy without --dump and run pg_dump on the member";

fn read<T: DeserializeOwned>(body: Map<String, Value>) -> Result<T, Answer> {
    serde_json::from_value(Value::Object(body))
        .map_err(|err| Answer::text(400, format!("invalid request: {err}")))
}

fn refusal(err: anyhow::Error) -> Answer {
    Answer::text(409, format!("{err:#}"))
}

fn check_identity(shared: &Shared) -> Result<(), Answer> {
    match shared.config().restapi.identifies_callers() {
        true => Ok(()),
        false => Err(Answer::text(409, NEEDS_IDENTITY)),
    }
}

fn number(query: &garden_report::rest::Query, name: &str) -> Result<Option<u64>, Answer> {
    let parsed = query.get(name).map(str::parse).transpose();
    parsed.map_err(|_| Answer::text(400, format!("{name} must be a number")))
}

/// `GET /garden/copy`.
pub(super) async fn status(State(shared): State<Arc<Shared>>) -> Answer {
    Answer::json(200, json!(shared.copies.status()).to_string())
}

/// `POST /garden/copy`.
pub(super) async fn begin(
    State(shared): State<Arc<Shared>>,
    Body(body): Body,
) -> Result<Answer, Answer> {
    let request = read(body)?;
    let view = shared.last_seen();
    let view = view.ok_or_else(|| Answer::text(503, "its agent has not read etcd yet"))?;
    let status = shared.copies.begin(&shared.state.postgres, view, request);
    Ok(Answer::json(
        202,
        json!(status.map_err(refusal)?).to_string(),
    ))
}

/// `DELETE /garden/copy`.
pub(super) async fn remove(
    State(shared): State<Arc<Shared>>,
    Parameters(query): Parameters,
) -> Result<Answer, Answer> {
    shared.copies.remove(number(&query, "id")?);
    Ok(Answer::text(202, "the copy is being removed"))
}

/// `POST /garden/copy/archive`.
pub(super) async fn archive(State(shared): State<Arc<Shared>>) -> Result<Answer, Answer> {
    let archived = crate::procedure::archive_now(&shared.state.postgres).await;
    Ok(Answer::json(
        200,
        json!(archived.map_err(refusal)?).to_string(),
    ))
}

/// `POST /garden/copy/dump`.
pub(super) async fn dump(
    State(shared): State<Arc<Shared>>,
    Body(body): Body,
) -> Result<Answer, Answer> {
    check_identity(&shared)?;
    shared.copies.dump(read(body)?).map_err(refusal)?;
    Ok(Answer::text(202, "the dump has begun"))
}

/// `GET /garden/copy/dump`. Without `id` the response is empty, and shows that the caller could get a dump.
pub(super) async fn part(
    State(shared): State<Arc<Shared>>,
    Parameters(query): Parameters,
) -> Result<Response, Answer> {
    check_identity(&shared)?;
    let offset = number(&query, "offset")?.unwrap_or(0);
    let Some(id) = number(&query, "id")? else {
        return Ok(Answer::text(200, "").into_response());
    };
    let path = shared.copies.dump_file(id);
    let path = path.ok_or_else(|| Answer::text(409, "this dump was removed or replaced"))?;
    let read = tokio::task::spawn_blocking(move || -> io::Result<Vec<u8>> {
        let (mut file, mut bytes) = (File::open(path)?, Vec::new());
        file.seek(SeekFrom::Start(offset))?;
        file.take(PART_BYTES).read_to_end(&mut bytes).map(|_| bytes)
    });
    match read.await.unwrap_or_else(|panic| Err(panic.into())) {
        Ok(bytes) => Ok(bytes.into_response()),
        Err(err) => Err(Answer::text(409, format!("the dump cannot be read: {err}"))),
    }
}
