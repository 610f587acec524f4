//! The extractors of the handlers. They run in the order of a handler's parameters, with the body last.

use super::answer::Answer;
use super::shared::{Caller, Shared};
use axum::body::Bytes;
use axum::extract::{FromRequest, FromRequestParts, Request};
use axum::http::StatusCode;
use axum::http::header::{CONTENT_LENGTH, TRANSFER_ENCODING};
use axum::http::request::Parts;
use garden_report::rest::{Published, Query};
use proto::core::judge::failsafe;
use serde_json::{Map, Value};
use std::sync::Arc;
use std::time::Duration;

/// Size limit of a request body, far above any document of the REST API.
pub(super) const BODY_BYTES_MAX: usize = 1 << 20;

/// How long a client may take to send a body.
const BODY_LIMIT: Duration = Duration::from_secs(10);

/// The currently published status.
pub(super) struct Now(pub(super) Arc<Published>);

impl FromRequestParts<Arc<Shared>> for Now {
    type Rejection = !;

    async fn from_request_parts(_: &mut Parts, shared: &Arc<Shared>) -> Result<Self, !> {
        Ok(Self(shared.published()))
    }
}

/// Decides how much of the dynamic configuration an open route shows to its caller.
pub(super) struct Reader {
    /// The caller would pass the protected routes.
    pub(super) sees_secrets: bool,
}

impl Reader {
    /// The document as this caller may see it.
    pub(super) fn shown(&self, document: &Map<String, Value>) -> Map<String, Value> {
        match self.sees_secrets {
            true => document.clone(),
            false => garden_config::hidden::hide(document),
        }
    }
}

impl FromRequestParts<Arc<Shared>> for Reader {
    type Rejection = !;

    async fn from_request_parts(parts: &mut Parts, shared: &Arc<Shared>) -> Result<Self, !> {
        let sees_secrets = match parts.extensions.get::<Caller>() {
            Some(caller) => super::access::sees_secrets(shared, caller, &parts.headers).await,
            None => false,
        };
        Ok(Self { sees_secrets })
    }
}

/// The query parameters.
pub(super) struct Parameters(pub(super) Query);

impl FromRequestParts<Arc<Shared>> for Parameters {
    type Rejection = !;

    async fn from_request_parts(parts: &mut Parts, _: &Arc<Shared>) -> Result<Self, !> {
        Ok(Self(Query::parse(parts.uri.query().unwrap_or_default())))
    }
}

/// The currently published status. Rejects the request with 502 unless `failsafe_mode` is on.
pub(super) struct InFailsafeMode(pub(super) Arc<Published>);

impl FromRequestParts<Arc<Shared>> for InFailsafeMode {
    type Rejection = Answer;

    async fn from_request_parts(_: &mut Parts, shared: &Arc<Shared>) -> Result<Self, Answer> {
        let published = shared.published();
        let config = &published.settings.cluster;
        let on = match shared.last_seen() {
            Some(seen) => failsafe::is_on(config, Some(&seen)),
            // etcd has not been read yet. Accepting a failsafe request is harmless, so refuse only if the mode is
            // explicitly off.
            None => config.failsafe_mode != Some(false),
        };
        if on {
            Ok(Self(published))
        } else {
            Err(Answer::page_because(502, "failsafe_mode is off"))
        }
    }
}

/// A required request body: a non-empty JSON object.
pub(super) struct Body(pub(super) Map<String, Value>);

impl FromRequest<Arc<Shared>> for Body {
    type Rejection = Answer;

    async fn from_request(request: Request, shared: &Arc<Shared>) -> Result<Self, Answer> {
        if !announced(&request) {
            return Err(Answer::page(411));
        }
        match object(&collect(request, shared).await?) {
            Some(map) if !map.is_empty() => Ok(Self(map)),
            Some(_) | None => Err(Answer::page_because(
                400,
                "the body must be a JSON object with at least one key",
            )),
        }
    }
}

/// An optional request body: a JSON object.
pub(super) struct MaybeBody(pub(super) Map<String, Value>);

impl FromRequest<Arc<Shared>> for MaybeBody {
    type Rejection = Answer;

    async fn from_request(request: Request, shared: &Arc<Shared>) -> Result<Self, Answer> {
        if !announced(&request) {
            return Ok(Self(Map::new()));
        }
        let bytes = collect(request, shared).await?;
        if bytes.is_empty() {
            return Ok(Self(Map::new()));
        }
        let wrong = || Answer::page_because(400, "the body must be a JSON object, or empty");
        object(&bytes).map(Self).ok_or_else(wrong)
    }
}

/// Whether a body follows. axum's `Json` is not used: Patroni ignores `Content-Type`, and a missing
/// `Content-Length` needs a separate error.
fn announced(request: &Request) -> bool {
    let headers = request.headers();
    headers.contains_key(CONTENT_LENGTH) || headers.contains_key(TRANSFER_ENCODING)
}

/// Reads the body. The router limits its size to [`BODY_BYTES_MAX`].
async fn collect(request: Request, shared: &Arc<Shared>) -> Result<Bytes, Answer> {
    match tokio::time::timeout(BODY_LIMIT, Bytes::from_request(request, shared)).await {
        Ok(Ok(bytes)) => Ok(bytes),
        Ok(Err(refused)) if refused.status() == StatusCode::PAYLOAD_TOO_LARGE => {
            let why = format!("the body may have {BODY_BYTES_MAX} bytes at most");
            Err(Answer::page_because(413, why))
        }
        Ok(Err(_)) => Err(Answer::page_because(400, "the body is not complete")),
        Err(_) => {
            let why = format!("the body did not arrive within {} s", BODY_LIMIT.as_secs());
            Err(Answer::page_because(400, why))
        }
    }
}

fn object(bytes: &[u8]) -> Option<Map<String, Value>> {
    match serde_json::from_slice(bytes) {
        Ok(Value::Object(map)) => Some(map),
        Ok(_) | Err(_) => None,
    }
}
