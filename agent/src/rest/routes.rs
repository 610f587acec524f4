//! Which handler a request goes to: the method and the first segment of the path decide. Each operation is listed here
//! once, with everything that the OpenAPI document says about it. Health checks are in `garden_report::rest::health`.

use super::access::{self, Access, Gate};
use super::answer::{self, Answer};
use super::extract::{BODY_BYTES_MAX, Parameters};
use super::report;
use super::shared::{Caller, Shared};
use super::{
    archive, backup, checkup, config, copy, handover, heartbeats, jobs, lost, maintenance, openapi,
    procedure, profile, read, recent, targets, ui,
};
use axum::Router;
use axum::extract::{DefaultBodyLimit, Extension, State};
use axum::handler::Handler;
use axum::http::{HeaderMap, Method, Uri};
use axum::middleware::from_fn_with_state;
use axum::routing::{MethodFilter, MethodRouter, any};
use std::collections::BTreeMap;
use std::sync::Arc;

/// Whether a request has a body.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum BodyRule {
    None,
    Optional,
    Mandatory,
}

/// One operation of the interface.
#[derive(Clone, Copy, Debug)]
pub(super) struct Operation {
    pub(super) method: &'static str,
    /// The path without its first slash. More segments may follow.
    pub(super) segment: &'static str,
    pub(super) access: Access,
    pub(super) body: BodyRule,
    pub(super) codes: &'static [u16],
    pub(super) summary: &'static str,
}

const fn operation(
    method: &'static str,
    segment: &'static str,
    access: Access,
    body: BodyRule,
    codes: &'static [u16],
    summary: &'static str,
) -> Operation {
    Operation {
        method,
        segment,
        access,
        body,
        codes,
        summary,
    }
}

/// All operations, for the OpenAPI document.
pub(super) type Operations = Arc<[Operation]>;

use Access::{Checked, Leader, Members, Open};
use BodyRule::{Mandatory, None as NoBody, Optional};

/// Builds the router with all routes of the REST API.
#[rustfmt::skip]
pub(super) fn router(shared: Arc<Shared>) -> Router {
    let cache = ui::Cache::default();
    let liveness = operation("GET", "liveness", Open, NoBody, &[200, 503], "The agent works: its main loop makes progress.");
    let step = operation("POST", "garden/procedure", Checked, Mandatory, &[200, 202, 400, 401, 403, 409, 411, 503], "Carry out a step of the upgrade or restore that etcd shows.");
    if shared.state.parked {
        return Table::new(shared).on(liveness, procedure::alive).on(step, procedure::step).into_router();
    }
    Table::new(shared)
        .on(liveness, read::liveness)
        .on(operation("GET", "readiness", Open, NoBody, &[200, 503], "This member is the leader, or a standby that streams with little lag."), read::readiness)
        .on(operation("GET", "patroni", Open, NoBody, &[200], "The status of this member."), read::status)
        .on(operation("GET", "cluster", Open, NoBody, &[200, 503], "All members."), read::cluster)
        .on(operation("GET", "history", Open, NoBody, &[200, 503], "One line for each finished timeline."), read::history)
        .on(operation("GET", "config", Open, NoBody, &[200, 502, 503], "The dynamic configuration. Its free text is hidden from callers who may not change it."), read::config)
        .on(operation("GET", "metrics", Open, NoBody, &[200], "Metrics for Prometheus."), read::metrics)
        .on(operation("GET", "garden/targets", Open, NoBody, &[200, 503], "The agents, etcd servers and HAProxies of this cluster, for Prometheus' HTTP service discovery."), targets::show)
        .on(operation("GET", "failsafe", Open, NoBody, &[200, 502], "The members that must all agree before a primary continues without etcd."), read::failsafe)
        .on(operation("GET", "garden", Open, NoBody, &[200], "The last decision of this member, and its reason."), report::garden)
        .on(operation("GET", "garden/ui", Open, NoBody, &[200], "The status page of the cluster, for a browser."), move |state| ui::show(state, cache))
        .on(operation("GET", "garden/records", Open, NoBody, &[200, 503], "The records of the cluster as this member last read them from etcd."), read::records)
        .on(operation("GET", "garden/journal", Open, NoBody, &[200, 400], "The latest decisions as JSON lines, at most `limit` of them."), read::journal)
        .on(operation("GET", "garden/logins", Checked, NoBody, &[200, 401, 403, 503], "Tests whether this member can log in to PostgreSQL on all members, as a failover needs it. With `max_age`, the result may be that many seconds old."), recent::logins)
        .on(operation("GET", "garden/restart", Checked, NoBody, &[200, 400, 401, 403], "Whether PostgreSQL has loaded the configuration up to `revision` of etcd, and whether it would start again. With `max_age`, the result may be that many seconds old."), recent::outlook)
        .on(operation("POST", "garden/drain", Checked, Mandatory, &[200, 400, 401, 403, 411], "Treat this standby for `seconds`, at most 60, as if it had the tag noloadbalance."), maintenance::drain)
        .on(operation("POST", "garden/checkpoint", Checked, NoBody, &[200, 401, 403, 503], "Run CHECKPOINT, and respond when it has ended."), maintenance::checkpoint)
        .on(operation("POST", "garden/scan", Checked, NoBody, &[202, 401, 403], "Scan all databases for damaged pages, unless that has just been done. A member whose clone fails on checksums sends this."), maintenance::scan)
        .on(operation("DELETE", "garden/reserve", Checked, NoBody, &[200, 401, 403, 409, 503], "Release the reserve of the data directory's disk, if that is short of space. 409: a disk is still full."), maintenance::release_reserve)
        .on(operation("POST", "garden/analyze", Checked, NoBody, &[200, 401, 403, 503], "Run ANALYZE in all databases, and respond when it has ended."), maintenance::analyze)
        .on(step, procedure::step)
        .on(operation("GET", "garden/copy", Checked, NoBody, &[200, 401, 403], "The restored copy that this member keeps or makes, or null."), copy::status)
        .on(operation("POST", "garden/copy", Checked, Mandatory, &[202, 400, 401, 403, 409, 411, 503], "Begin a copy of the data at a time, or before the drop of a table."), copy::begin)
        .on(operation("DELETE", "garden/copy", Checked, NoBody, &[202, 400, 401, 403], "Remove the copy; with `id`, only that one."), copy::remove)
        .on(operation("POST", "garden/copy/archive", Checked, NoBody, &[200, 401, 403, 409], "Let this primary archive all its WAL, and respond with its position."), copy::archive)
        .on(operation("POST", "garden/copy/dump", Checked, Mandatory, &[202, 400, 401, 403, 409, 411], "Begin to dump a table of the copy. It needs a password or a client certificate."), copy::dump)
        .on(operation("GET", "garden/copy/dump", Checked, NoBody, &[200, 400, 401, 403, 409], "Up to 4 MB of the dump `id`, from `offset` on. It needs a password or a client certificate."), copy::part)
        .on(operation("GET", "garden/archive", Open, NoBody, &[200], "Which WAL files are known to be archived, and which of the others this member has."), archive::report)
        .on(operation("GET", "garden/archiver", Checked, NoBody, &[200, 401, 403], "For how many WAL files a shutdown would wait."), archive::archiver)
        .on(operation("DELETE", "garden/archive", Checked, NoBody, &[200, 401, 403, 404], "Accept the reported gap in the WAL archive."), archive::accept_gap)
        .on(operation("GET", "backup", Open, NoBody, &[200, 403, 503], "The state of backups and trial restores. With `fresh=1`, which is protected, the leader reads the repository first."), backup::show)
        .on(operation("POST", "backup", Checked, Optional, &[202, 400, 401, 403, 409, 503], "Make a backup that begins after this request. Only the leader accepts it."), backup::start)
        .on(operation("POST", "backup/verify", Checked, Optional, &[202, 400, 401, 403, 409, 503], "Run a trial restore. Only the leader accepts it."), backup::verify)
        .on(operation("POST", "backup/take-over", Checked, NoBody, &[202, 401, 403, 409, 503], "Make this cluster the one that writes to the repository. Only the leader accepts it."), backup::take_over)
        .on(operation("GET", "garden/profile", Members, NoBody, &[200, 401, 403, 503], "The settings, access rules and certificate with which this member would lead."), profile::show)
        .on(operation("GET", "garden/host", Members, NoBody, &[200, 401, 403], "Logs in through this member's proxies, and reads the free space of its disks."), checkup::host)
        .on(operation("DELETE", "garden/diagnosis", Members, NoBody, &[200, 401, 403], "The status page must not show the findings of earlier checks. `gardenctl doctor` sends this when it has findings."), checkup::outdate)
        .on(operation("GET", "garden/notify", Members, NoBody, &[200, 401, 403], "Whether this member can send messages, and what the owner has been told."), checkup::voice)
        .on(operation("POST", "garden/notify", Members, NoBody, &[200, 401, 403, 409], "Send a test to each receiver in garden.notify, and respond with the results."), checkup::test)
        .on(operation("POST", "garden/leave", Members, Mandatory, &[200, 400, 401, 403, 411], "The agent of `member` is stopped on purpose, so its absence is not told for a while. An agent sends this."), checkup::leave)
        .on(operation("GET", "garden/lost", Checked, NoBody, &[200, 401, 403], "The diverged WAL that this member has discarded, with its commits by table."), lost::list)
        .on(operation("POST", "garden/lost", Checked, NoBody, &[200, 401, 403, 409], "Allow this member to discard the commits for which it awaits approval."), lost::approve)
        .on(operation("GET", "garden/heartbeats", Leader, NoBody, &[101, 401, 403, 426, 503], "The leader opens the connection for its heartbeats."), heartbeats::open)
        .on(operation("GET", "openapi.json", Open, NoBody, &[200], "This document."), openapi::document)
        .on(operation("PATCH", "config", Checked, Mandatory, &[200, 400, 401, 403, 409, 411, 503], "Merge into the dynamic configuration."), config::patch)
        .on(operation("PUT", "config", Checked, Mandatory, &[200, 400, 401, 403, 411, 502], "Replace the dynamic configuration."), config::put)
        .on(operation("POST", "reload", Checked, NoBody, &[202, 401, 403, 503], "Read the local configuration again."), jobs::reload)
        .on(operation("POST", "wakeup", Checked, NoBody, &[200, 401, 403], "Check the cluster now. A new leader that runs Patroni sends this."), jobs::wakeup)
        .on(operation("POST", "sigterm", Checked, NoBody, &[202, 401, 403], "Kept for compatibility; does nothing."), jobs::sigterm)
        .on(operation("POST", "restart", Checked, Optional, &[200, 202, 400, 401, 403, 409, 422, 500, 503], "Restart PostgreSQL, now or at a scheduled time."), jobs::restart)
        .on(operation("DELETE", "restart", Checked, NoBody, &[200, 401, 403, 404, 503], "Cancel a restart that is scheduled or being prepared."), jobs::cancel_restart)
        .on(operation("POST", "reinitialize", Checked, Optional, &[200, 400, 401, 403, 503], "Delete the data directory and clone it again."), jobs::reinitialize)
        .on(operation("POST", "switchover", Checked, Mandatory, &[200, 202, 400, 401, 403, 411, 412, 422, 503], "Make another member the leader, now or at a scheduled time."), handover::switchover)
        .on(operation("POST", "failover", Checked, Mandatory, &[200, 202, 400, 401, 403, 411, 412, 422, 503], "Make a candidate the leader, also when there is no leader."), handover::failover)
        .on(operation("DELETE", "switchover", Checked, NoBody, &[200, 401, 403, 404, 409, 503], "Cancel a switchover that is scheduled, or that this leader is preparing."), handover::cancel)
        .on(operation("POST", "failsafe", Leader, Mandatory, &[200, 400, 401, 403, 411, 500, 502, 503], "A primary asks whether it may continue without etcd."), jobs::failsafe)
        .on(operation("POST", "citus", Checked, Mandatory, &[200, 400, 401, 403, 411], "Kept for compatibility; does nothing."), jobs::other_clusters)
        .on(operation("POST", "mpp", Open, Mandatory, &[200, 400, 411], "Kept for compatibility; does nothing."), jobs::other_clusters)
        .into_router()
}

/// Collects the operations from which the router is built.
struct Table {
    shared: Arc<Shared>,
    operations: Vec<Operation>,
    segments: BTreeMap<&'static str, MethodRouter<Arc<Shared>>>,
}

impl Table {
    fn new(shared: Arc<Shared>) -> Self {
        Self {
            shared,
            operations: Vec::new(),
            segments: BTreeMap::new(),
        }
    }

    /// Adds an operation. Its access is checked before its handler sees the request.
    fn on<H, T>(mut self, operation: Operation, handler: H) -> Self
    where
        H: Handler<T, Arc<Shared>>,
        T: 'static,
    {
        let filter = match operation.method {
            "GET" => MethodFilter::GET,
            "POST" => MethodFilter::POST,
            "PUT" => MethodFilter::PUT,
            "PATCH" => MethodFilter::PATCH,
            _ => MethodFilter::DELETE,
        };
        let gate = Gate {
            shared: self.shared.clone(),
            access: operation.access,
        };
        let methods = self.segments.remove(operation.segment);
        // HEAD has no operations of its own, and must not fall back to GET as it does by default.
        let methods = methods.unwrap_or_else(|| any(anything_else).head(anything_else));
        let methods = match operation.access {
            Open => methods.on(filter, handler),
            Checked | Members | Leader => methods.on(
                filter,
                handler.layer(from_fn_with_state(gate, access::guard)),
            ),
        };
        self.segments.insert(operation.segment, methods);
        self.operations.push(operation);
        self
    }

    fn into_router(self) -> Router {
        let mut router = Router::new();
        for (segment, methods) in self.segments {
            router = router
                .route(&format!("/{segment}"), methods.clone())
                .route(&format!("/{segment}/"), methods.clone())
                .route(&format!("/{segment}/{{*rest}}"), methods);
        }
        router
            .fallback(anything_else)
            .layer(DefaultBodyLimit::max(BODY_BYTES_MAX))
            .layer(Extension(Operations::from(self.operations)))
            .layer(from_fn_with_state(self.shared.clone(), answer::finish))
            .with_state(self.shared)
    }
}

/// All other requests: a health check, whatever its path, or the error page of 501.
async fn anything_else(
    method: Method,
    uri: Uri,
    headers: HeaderMap,
    State(shared): State<Arc<Shared>>,
    Extension(caller): Extension<Caller>,
    Parameters(query): Parameters,
) -> Answer {
    if method == Method::OPTIONS && super::checkers::seeks_primary(uri.path()) {
        shared.checkers.note(caller.address, crate::clock::now());
    }
    if shared.state.parked {
        return procedure::parked();
    }
    // Wait only with OPTIONS, which HAProxy uses. If GET waited too, a script that
    // queries the members in turn could see first the old primary and then the new primary, and
    // report two primaries.
    if method == Method::OPTIONS {
        read::until_passed(&shared, uri.path(), &query, &headers).await;
    }
    if [Method::GET, Method::HEAD, Method::OPTIONS].contains(&method) {
        let check = read::health(&shared.published(), &method, uri.path(), &query);
        return ui::point(check, &method, &uri, &headers);
    }
    Answer::page_saying(501, &format!("Unsupported method ('{method}')"))
}
