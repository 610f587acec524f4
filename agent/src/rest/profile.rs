//! `GET /garden/profile`.

use super::answer::Answer;
use super::extract::Parameters;
use super::shared::Shared;
use axum::extract::State;
use garden_report::rest::profile::Profile;
use std::sync::Arc;
use std::time::Duration;

const LIMIT: Duration = Duration::from_secs(6);

/// With `max_age`, what was found in the databases may be that many seconds old.
pub(super) async fn show(
    State(shared): State<Arc<Shared>>,
    Parameters(query): Parameters,
) -> Answer {
    let seconds = query.get("max_age").and_then(|text| text.parse().ok());
    match own(&shared, seconds.unwrap_or(0)).await {
        Some(profile) => Answer::json(200, serde_json::json!({ "profile": profile }).to_string()),
        None => Answer::text(503, "PostgreSQL does not respond"),
    }
}

pub(super) async fn own(shared: &Shared, max_age_seconds: u64) -> Option<Profile> {
    let work = async {
        let mut databases = shared.databases.lock().await;
        crate::preflight::profile::collect(
            &shared.state.postgres,
            &mut databases,
            Duration::from_secs(max_age_seconds),
        )
        .await
    };
    tokio::time::timeout(LIMIT, work).await.ok()?
}
