//! The status page, `GET /garden/ui`. It only displays the assessment that `garden_report::overview` makes.
//!
//! Only a request for the page causes requests to the other members, and all viewers share their responses.

mod backups;
mod change;
mod collect;
mod events;
mod page;
mod survey;

use super::answer::Answer;
use super::shared::Shared;
use crate::clock;
use axum::extract::State;
use axum::http::{HeaderMap, Method, Uri, header};
use collect::Journals;
use garden_report::diagnosis::{Check, Level};
use garden_report::overview::{Facts, Overview, Severity};
use page::Page;
use proto::ids::MemberName;
use proto::time::MonoTime;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Mutex;

/// How long collected responses are cached. The time counts from the last response, so that viewers
/// who waited during the collection reuse the result.
const REUSE_FOR: Duration = Duration::from_secs(1);

/// How long a page that looks healthy waits for the checks of `doctor`, before it says that they are running.
const DIAGNOSIS_WAIT: Duration = Duration::from_millis(2500);

/// The cache that all viewers share. The request that collects holds the lock.
#[derive(Clone, Default)]
pub(super) struct Cache(Arc<Mutex<Cached>>);

#[derive(Default)]
struct Cached {
    last: Option<Collection>,
    journals: Journals,
    survey: survey::Survey,
    backups: backups::Backups,
    /// The last assessment, and since when it has been the same.
    assessment: Option<(Assessment, MonoTime)>,
}

/// The leader, and the check, level and member of each problem.
type Assessment = (Option<MemberName>, Vec<(Check, Level, Option<MemberName>)>);

impl Cached {
    /// The overview with the findings of `doctor`. Those from before its last change would contradict it.
    async fn diagnosed(&mut self, shared: &Shared, facts: &Facts) -> Overview {
        let overview = Overview::of(facts);
        let problems = overview
            .problems
            .iter()
            .map(|one| (one.check, one.level, one.member.clone()));
        let assessment = (facts.leader().cloned(), problems.collect());
        let kept = self
            .assessment
            .take()
            .filter(|(before, _)| *before == assessment);
        let (_, changed) = *self
            .assessment
            .insert(kept.unwrap_or((assessment, clock::now())));
        // A page that has bad news must not wait with it.
        let patience = match overview.severity {
            Severity::Ok => DIAGNOSIS_WAIT,
            Severity::Warning | Severity::Critical => Duration::ZERO,
        };
        overview.with(
            shared
                .state
                .checkup
                .current(changed, patience)
                .await
                .as_deref(),
        )
    }
}

#[derive(Clone)]
struct Collection {
    page: Arc<Page>,
    began: MonoTime,
    ended: MonoTime,
}

/// `GET /garden/ui`.
pub(super) async fn show(State(shared): State<Arc<Shared>>, cache: Cache) -> Answer {
    let Some(collection) = current(shared, cache).await else {
        return Answer::page(500);
    };
    match collection.page.html(clock::now().since(collection.began)) {
        Ok(html) => Answer::text(200, html)
            .with("content-security-policy", &*page::POLICY)
            .with("x-content-type-options", "nosniff")
            .with("referrer-policy", "no-referrer")
            .with("cache-control", "no-store"),
        Err(err) => Answer::page_because(500, err.to_string()),
    }
}

async fn current(shared: Arc<Shared>, cache: Cache) -> Option<Collection> {
    let mut cached = cache.0.lock_owned().await;
    let is_fresh = |last: &&Collection| clock::now().since(last.ended) < REUSE_FOR;
    if let Some(last) = cached.last.as_ref().filter(is_fresh) {
        return Some(last.clone());
    }
    // Collect in a separate task: otherwise a viewer that disconnects would cancel the requests,
    // and the next viewer would repeat them.
    let collecting = tokio::spawn(async move {
        let began = clock::now();
        let published = shared.published();
        let mut facts = collect::facts(&shared, &published).await;
        cached.survey.complete(&shared, &mut facts).await;
        cached.backups.complete(&shared, &mut facts).await;
        let change = cached.journals.last_change(&shared, &mut facts).await;
        let log = shared.state.etcd.events();
        let overview = cached.diagnosed(&shared, &facts).await;
        let page = Arc::new(Page::new(
            &published,
            &facts,
            overview,
            change,
            &log,
            clock::wall(),
        ));
        let ended = clock::now();
        cached
            .last
            .insert(Collection { page, began, ended })
            .clone()
    });
    collecting.await.ok()
}

/// Redirects a browser from `/` to the status page. `/` is the health check for the primary, and
/// some load balancers also accept `text/html`, so the status code and the body must not change.
/// Only browsers act on `Refresh`.
pub(super) fn point(check: Answer, method: &Method, uri: &Uri, headers: &HeaderMap) -> Answer {
    let accept = headers.get(header::ACCEPT).and_then(|v| v.to_str().ok());
    let wants_html = accept.is_some_and(|types| types.contains("text/html"));
    if wants_html && method == Method::GET && uri.path() == "/" && uri.query().is_none() {
        // Relative, so that it also works below the prefix of a reverse proxy.
        return check.with("refresh", "0; url=garden/ui");
    }
    check
}
