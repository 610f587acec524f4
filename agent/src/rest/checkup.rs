//! The routes of the diagnosis and of its messages.

use super::answer::Answer;
use super::extract::{Body, Now};
use super::shared::Shared;
use crate::checkup::host::examine;
use axum::extract::State;
use proto::ids::MemberName;
use serde_json::{Value, json};
use std::sync::Arc;

/// The longest name that is remembered, in bytes.
const NAME_MAX: usize = 256;

/// `GET /garden/host`.
pub(super) async fn host(State(shared): State<Arc<Shared>>, Now(published): Now) -> Answer {
    let host = examine(&shared.config(), &published).await;
    Answer::json(200, json!({ "host": host }).to_string())
}

/// `DELETE /garden/diagnosis`.
pub(super) async fn outdate(State(shared): State<Arc<Shared>>) -> Answer {
    shared.state.checkup.outdate();
    Answer::text(200, "noted")
}

/// `GET /garden/notify`.
pub(super) async fn voice(State(shared): State<Arc<Shared>>, Now(published): Now) -> Answer {
    let config = shared.config();
    let voice = shared.state.checkup.voice(&config, &published);
    Answer::json(
        200,
        json!({"name": config.name, "scope": config.scope, "voice": voice}).to_string(),
    )
}

/// `POST /garden/notify`.
pub(super) async fn test(State(shared): State<Arc<Shared>>) -> Answer {
    let config = shared.config();
    if config.garden.doctor_interval == 0 {
        return Answer::text(409, "it sends nothing, because garden.doctor_interval is 0");
    }
    // A receiver with a mistake is ignored, so the test of the others would pass.
    if let Some(warning) = config
        .warnings
        .iter()
        .find(|text| text.contains("garden.notify"))
    {
        return Answer::text(409, warning);
    }
    match shared.state.checkup.test(&config).await {
        None => Answer::text(409, "it is still sending another test"),
        Some(attempts) if attempts.is_empty() => Answer::text(
            409,
            "it has no receiver: set garden.notify.webhook, command or heartbeat in its file, and run `gardenctl reload`",
        ),
        Some(attempts) => Answer::json(200, json!(attempts).to_string()),
    }
}

/// `POST /garden/leave`.
pub(super) async fn leave(State(shared): State<Arc<Shared>>, Body(body): Body) -> Answer {
    let name = body
        .get("member")
        .and_then(Value::as_str)
        .map(MemberName::from);
    // Its key may be gone before this request arrives.
    match name.filter(|name| name.as_str().len() <= NAME_MAX) {
        Some(name) => {
            shared.state.checkup.note_leave(name, &shared.config());
            Answer::text(200, "noted")
        }
        None => Answer::text(400, "member must be the name of a member"),
    }
}
