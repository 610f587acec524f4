//! `GET /garden/profile`.

use super::answer::Answer;
use super::extract::Parameters;
use super::shared::Shared;
use axum::extract::State;
use garden_report::rest::profile::Profile;
use std::sync::Arc;
use std::time::Duration;

const LIMIT: Duration = Duration::from_secs(6);

/// With `max_age`, what was found in the databases may be that many seconds old. With `databases=0`, they are not
/// examined.
pub(super) async fn show(
    State(shared): State<Arc<Shared>>,
    Parameters(query): Parameters,
) -> Answer {
    let seconds = query.get("max_age").and_then(|text| text.parse().ok());
    let examines = query.get("databases") != Some("0");
    match own(&shared, examines.then(|| seconds.unwrap_or(0))).await {
        Some(profile) => Answer::json(200, serde_json::json!({ "profile": profile }).to_string()),
        None => Answer::text(503, "PostgreSQL does not respond"),
    }
}

pub(super) async fn own(shared: &Shared, max_age_seconds: Option<u64>) -> Option<Profile> {
    let work = async {
        let mut databases = shared.databases.lock().await;
        crate::preflight::profile::collect(
            &shared.state.postgres,
            &mut databases,
            max_age_seconds.map(Duration::from_secs),
        )
        .await
    };
    tokio::time::timeout(LIMIT, work).await.ok()?
}
