//! Everything that only reads: health checks, documents, metrics. Only [`until_passed`] and [`until_sampled`] wait,
//! and [`metrics`] after commits were discarded.

use super::RestRequest;
use super::answer::Answer;
use super::extract::{Now, Parameters, Reader};
use super::shared::Shared;
use crate::clock;
use crate::lease::peers::FRESH_POSITION;
use axum::extract::State;
use axum::http::{HeaderMap, Method};
use garden_report::metrics as metrics_of;
use garden_report::rest::cluster::history_document;
use garden_report::rest::health::{alive, passes_soon, ready, verdict};
use garden_report::rest::json::to_text;
use garden_report::rest::records as records_of;
use garden_report::rest::{Published, Query, cluster_document, peer, status_document};
use proto::core::judge::defaults;
use proto::dcs::{ConfigRecord, Key};
use proto::time::MonoTime;
use serde_json::json;
use std::sync::Arc;
use std::time::Duration;

/// Entries of the journal in one answer, unless the request names another number.
const JOURNAL_LINES: usize = 200;

/// How long a health check waits to pass: longer than a switchover takes, and shorter than the one second that load
/// balancers allow.
const CHECK_WAIT: Duration = Duration::from_millis(700);

/// The most checks that wait only because their server is down. Anybody may send one, and it keeps a connection busy.
pub(super) const WAITING_CHECKS_MAX: usize = 128;

/// The header of HAProxy's `http-check send-state`.
const SERVER_STATE: &str = "x-haproxy-server-state";

/// How long `GET /patroni` waits for a fresh WAL position, which normally takes a few milliseconds. The requesting
/// candidate allows 300 ms, including the network.
const SAMPLE_WAIT: Duration = Duration::from_millis(40);

/// Delays a 503 response that changes nothing for the proxy: that of a standby that is about to be promoted, and any
/// to an HAProxy for which this server is already down. HAProxy then detects a new primary at once instead of at its
/// next check, and sends far fewer checks. If it times out first, the check fails, as it would have with the 503.
pub(super) async fn until_passed(shared: &Shared, path: &str, query: &Query, headers: &HeaderMap) {
    let is_expected = passes_soon(&shared.published(), path, clock::now());
    let state = headers.get(SERVER_STATE);
    let is_down = state.is_some_and(|state| state.as_bytes().starts_with(b"DOWN"));
    let permit = is_down.then(|| shared.waiting_checks.try_acquire().ok());
    let permit = permit.flatten();
    if !is_expected && permit.is_none() {
        return;
    }
    let mut published = shared.state.published.clone();
    let ends = published.wait_for(|status| {
        let now = clock::now();
        // When a switchover begins, make way for a check whose whole wait is still ahead.
        let is_named = passes_soon(status, path, now) && !status.holds_lock(now);
        verdict(status, path, query, now) || (is_named && !is_expected)
    });
    // The response uses the status after the wait, even after a timeout.
    let limited = tokio::time::timeout(CHECK_WAIT, ends);
    let _ = shared.stop.run_until_cancelled(limited).await;
}

/// A health check: the status line alone for `HEAD` and `OPTIONS`, the status document for `GET`.
pub(super) fn health(published: &Published, method: &Method, path: &str, query: &Query) -> Answer {
    let code = if verdict(published, path, query, clock::now()) {
        200
    } else {
        503
    };
    if method == Method::GET {
        Answer::json(code, to_text(&status_document(published)))
    } else {
        Answer::bare(code)
    }
}

/// Asks for a sample of PostgreSQL, and waits a moment for one that began after `came`.
async fn until_sampled(shared: &Shared, came: MonoTime) {
    let requests = &shared.state.requests;
    // This request needs no authentication, so it must leave room in the queue for operators' requests.
    if requests.capacity() > requests.max_capacity() / 2 {
        let _ = requests.try_send(RestRequest::Sample);
    }
    let mut published = shared.state.published.clone();
    let sampled = published.wait_for(|now| now.postgres.sql_at >= came);
    // After a timeout, the response has the previous WAL position and its age.
    let _ = tokio::time::timeout(SAMPLE_WAIT, sampled).await;
}

/// `GET /patroni`.
pub(super) async fn status(State(shared): State<Arc<Shared>>, headers: HeaderMap) -> Answer {
    let came = clock::now();
    if headers.contains_key(FRESH_POSITION) {
        until_sampled(&shared, came).await;
    }
    let published = shared.published();
    let status = published.peer_status(came, clock::now());
    let answer = Answer::json(200, to_text(&status_document(&published)));
    peer::headers(&status).fold(answer, |answer, (name, value)| answer.with(name, value))
}

/// `GET /liveness`.
pub(super) async fn liveness(Now(published): Now) -> Answer {
    Answer::bare(if alive(&published, clock::now()) {
        200
    } else {
        503
    })
}

/// `GET /readiness`.
pub(super) async fn readiness(Now(published): Now, Parameters(query): Parameters) -> Answer {
    Answer::bare(if ready(&published, &query, clock::now()) {
        200
    } else {
        503
    })
}

/// `GET /cluster`.
pub(super) async fn cluster(Now(published): Now) -> Answer {
    let Some(view) = published.view.as_deref() else {
        return Answer::page(503);
    };
    let in_etcd = defaults::of_view(view);
    let config = in_etcd.as_ref().unwrap_or(&published.settings.cluster);
    Answer::json(
        200,
        to_text(&cluster_document(view, config, &published.settings.scope)),
    )
}

/// `GET /history`.
pub(super) async fn history(Now(published): Now) -> Answer {
    match published.view.as_deref() {
        Some(view) => Answer::json(200, to_text(&history_document(view))),
        None => Answer::page(503),
    }
}

/// `GET /config`.
pub(super) async fn config(reader: Reader, Now(published): Now) -> Answer {
    match published.view.as_deref().map(|view| &view.config) {
        Some(ConfigRecord::Document { document, .. }) => {
            Answer::json(200, to_text(&reader.shown(document)))
        }
        Some(ConfigRecord::Absent) => {
            Answer::page_because(502, "there is no configuration in etcd")
        }
        Some(ConfigRecord::Garbled { problem, .. }) => {
            Answer::page_because(502, format!("/config in etcd: {problem}"))
        }
        None => Answer::page(503),
    }
}

/// `GET /failsafe`: the last known list, also while etcd is unavailable, which is when it is needed.
pub(super) async fn failsafe(State(shared): State<Arc<Shared>>) -> Answer {
    match shared.failsafe() {
        Some(record) => Answer::json(200, to_text(&record.members)),
        None => Answer::page_because(502, "there is no list of members for failsafe mode"),
    }
}

/// `GET /metrics`.
pub(super) async fn metrics(State(shared): State<Arc<Shared>>, Now(published): Now) -> Answer {
    let me = &published.settings.me;
    let listed = shared
        .failsafe()
        .is_some_and(|record| record.members.contains_key(me));
    let lost = super::lost_commits::count(&shared, published.last_view.as_deref()).await;
    let mut page = metrics_of::page(&published, listed, lost, clock::now());
    if let Some(until) = *shared.certificate_end.borrow() {
        page.push_str(&metrics_of::certificate(&published, until));
    }
    let backups = shared.state.backup.state();
    page.push_str(&metrics_of::backups(&published, &backups, clock::wall()));
    if let Some(checkup) = shared.state.checkup.scrape(&shared.config()) {
        page.push_str(&metrics_of::doctor::series(&published, &checkup));
    }
    if let Some(targets) = super::targets::known(&shared) {
        page.push_str(&metrics_of::targets::series(&published, &targets));
    }
    Answer::plain(page)
}

/// `GET /garden/records`: the last known etcd keys, which `gardenctl` shows when etcd does not
/// respond.
pub(super) async fn records(reader: Reader, State(shared): State<Arc<Shared>>) -> Answer {
    let Some(seen) = shared.last_seen() else {
        let why = "this agent has not reached etcd since it was started";
        return Answer::page_because(503, why);
    };
    // The age is measured from the last contact with etcd, because the cached keys are still
    // published for a while after etcd has stopped responding.
    let age = clock::wall().0 - shared.published().dcs_last_seen.0;
    let age = age.max(0) / 1000;
    let mut texts = records_of::texts(&seen);
    if let Some(document) = seen.config.document() {
        let text = json!(reader.shown(document)).to_string();
        texts.insert(Key::Config.to_string(), text.into());
    }
    let events = shared.state.etcd.events().texts().into_iter();
    texts.extend(events.map(|(key, text)| (key.to_string(), text.into())));
    let doc = json!({"age_seconds": age, "records": texts});
    Answer::json(200, to_text(&doc))
}

/// `GET /garden/journal`: what `gardenctl timeline` shows. Without `limit`, [`JOURNAL_LINES`] at most.
pub(super) async fn journal(
    State(shared): State<Arc<Shared>>,
    Parameters(query): Parameters,
) -> Answer {
    match query.get("limit").map(str::parse) {
        None => Answer::plain(shared.state.journal.lines(JOURNAL_LINES)),
        Some(Ok(limit)) => Answer::plain(shared.state.journal.lines(limit)),
        Some(Err(_)) => Answer::page(400),
    }
}

pub(super) fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}
