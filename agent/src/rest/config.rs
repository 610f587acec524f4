//! `PATCH` and `PUT /config`.

use super::answer::Answer;
use super::extract::Body;
use super::shared::Shared;
use axum::extract::State;
use garden_config::merge::{patch as merge, same_map};
use garden_config::{limits, rules};
use garden_report::rest::json::to_text;
use proto::dcs::txn::TxnOutcome;
use proto::dcs::{ClusterView, Compare, ConfigRecord, Key, Op, Txn};
use proto::ids::Revision;
use serde_json::{Map, Value};
use std::sync::Arc;

/// The error for `PATCH /config` when etcd has no configuration.
const NOTHING_TO_MERGE_INTO: &str = "there is no configuration in etcd to merge into: use PUT";

fn stored(document: &Map<String, Value>) -> Op {
    Op::put(Key::Config, Value::Object(document.clone()).to_string())
}

fn refusal(before: &Map<String, Value>, after: &Map<String, Value>) -> Option<String> {
    let excess = limits::refusal(before, after).map(|excess| excess.to_string());
    excess.or_else(|| rules::refusal(before, after))
}

/// The response to a write whose outcome is unknown, with etcd's error.
pub(super) fn unconfirmed(code: u16, why: &str) -> Answer {
    Answer::page_because(code, format!("etcd has not confirmed the change: {why}"))
}

/// The settings in force, if the `/config` of this revision comes from a backup. Without a leader that writes them back,
/// a pause or its end would otherwise confirm all the old settings.
fn newer_than(shared: &Shared, modified: Revision) -> Option<Map<String, Value>> {
    let published = shared.published();
    let is_judged = published.last_view.as_ref()?.config.modified() == Some(modified);
    (is_judged && !published.newer_settings.is_empty()).then(|| published.settings.dynamic.clone())
}

/// Merges the changes into the dynamic configuration in etcd. The result is stored only if the
/// configuration was not changed concurrently.
pub(super) async fn patch(State(shared): State<Arc<Shared>>, Body(mut changes): Body) -> Answer {
    let limit = shared.etcd_limit();
    let Some(snapshot) = shared.state.etcd.read(limit).await else {
        return Answer::page(503);
    };
    let ConfigRecord::Document { document, modified } = ClusterView::read(&snapshot).config else {
        return Answer::page_because(503, NOTHING_TO_MERGE_INTO);
    };
    let newer = newer_than(&shared, modified);
    let replaces = newer.is_some();
    let mut document = newer.unwrap_or_else(|| Arc::unwrap_or_clone(document));
    if let Err(why) = garden_config::hidden::keep(&document, &mut changes) {
        return Answer::text(400, why);
    }
    let before = document.clone();
    if merge(&mut document, &changes) || replaces {
        if let Some(why) = refusal(&before, &document) {
            return Answer::text(400, why);
        }
        let when = vec![Compare::Unchanged(Key::Config, modified)];
        let txn = Txn::when(when, vec![stored(&document)]);
        match shared.state.etcd.commit(&txn, limit).await {
            TxnOutcome::Committed(_) => shared.wake(),
            TxnOutcome::Refused | TxnOutcome::LeaseGone => return Answer::page(409),
            TxnOutcome::Unknown(why) => return unconfirmed(503, &why),
        }
    }
    Answer::json(200, to_text(&document))
}

/// Replaces the whole document, unless the stored one is the same. Responds with the request's document.
pub(super) async fn put(State(shared): State<Arc<Shared>>, Body(mut document): Body) -> Answer {
    let limit = shared.etcd_limit();
    let Some(snapshot) = shared.state.etcd.read(limit).await else {
        return Answer::page(502);
    };
    let view = ClusterView::read(&snapshot);
    let old = view.config.document();
    if let Err(why) = garden_config::hidden::keep(old.unwrap_or(&Map::new()), &mut document) {
        return Answer::text(400, why);
    }
    if let Some(why) = refusal(old.unwrap_or(&Map::new()), &document) {
        return Answer::text(400, why);
    }
    if !old.is_some_and(|old| same_map(old, &document)) {
        let txn = Txn::always(vec![stored(&document)]);
        match shared.state.etcd.commit(&txn, limit).await {
            TxnOutcome::Committed(_) => {}
            TxnOutcome::Refused | TxnOutcome::LeaseGone => return Answer::page(502),
            TxnOutcome::Unknown(why) => return unconfirmed(502, &why),
        }
    }
    Answer::json(200, to_text(&document))
}
