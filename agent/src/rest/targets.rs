//! `GET /garden/targets`: Prometheus' HTTP service discovery.

use super::answer::Answer;
use super::shared::Shared;
use axum::extract::State;
use garden_report::metrics::targets::{Target, groups};
use std::collections::BTreeSet;
use std::sync::{Arc, PoisonError};

/// After an error Prometheus keeps its last list, whereas an empty list would remove the targets.
pub(super) async fn show(State(shared): State<Arc<Shared>>) -> Answer {
    match known(&shared) {
        Some(targets) => Answer::json(200, groups(&shared.config().scope, &targets).to_string()),
        None => Answer::page_because(503, "this agent has not reached etcd since it was started"),
    }
}

/// The targets according to the keys that were read last; `None` before the first read.
pub(super) fn known(shared: &Shared) -> Option<BTreeSet<Target>> {
    let published = shared.published();
    let (view, servers) = (published.last_view.as_ref()?, shared.state.etcd.servers());
    let mut roster = shared.roster.lock().unwrap_or_else(PoisonError::into_inner);
    roster.update(view, &published.settings.cluster);
    Some(roster.targets(servers.iter().map(AsRef::as_ref)))
}
