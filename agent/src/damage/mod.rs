//! Finds the damaged pages of this member, and notices their repair.
//!
//! ```text
//! counter, backup, clone ─▶ scan ─▶ suspect ─▶ same wrong bytes after a checkpoint ─▶ confirmed ─▶ published
//!                                      └── valid, zero or gone at any later check: forgotten ──┘
//! ```
//!
//! The agent reads the files itself. That takes no lock and no buffer, also covers indexes and databases that refuse
//! logins, and does not raise the counters. `page` judges one page, `files` lists and reads them, `scan` goes through a
//! database, and `review` confirms and forgets. What follows from a finding is decided in `proto`.
//!
//! The worst case: failures are counted again and again for which no page is found, as in a temporary table, or a file
//! stays unreadable. The member
//! then keeps reading that database at the rate of a scan.

mod files;
mod page;
mod review;
mod scan;

pub(crate) use files::Relation;
pub(crate) use scan::are_intact;

use crate::lease::peers::Peers;
use crate::postgres::PgContext;
use crate::postgres::context::damage::{Findings, Scope};
use crate::postgres::pgdata;
use garden_client::disk::read_small;
use garden_client::http::sibling_url;
use garden_report::rest::Published;
use hyper::Method;
use proto::core::seen::{DataDir, Process, Sql};
use proto::dcs::PgState;
use proto::ids::MemberName;
use proto::wal::Lsn;
use std::io;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

type Status = tokio::sync::watch::Receiver<Arc<Published>>;

/// The pause after the findings could not be stored.
const STORE_PAUSE: Duration = Duration::from_secs(60);

/// The timeout of the request for a scan.
const REQUEST_LIMIT: Duration = Duration::from_secs(10);

/// A server that accepts connections. Its data is consistent, so its replay has passed every interrupted write.
#[derive(Clone, Copy, Debug)]
struct Server {
    postmaster: i32,
    is_standby: bool,
    /// The WAL position that its pages have reached.
    position: Lsn,
}

impl Server {
    fn of(status: &Published) -> Option<Self> {
        let postgres = &status.postgres;
        let (Process::Alive { pid }, Sql::Sample(sample)) = (postgres.process, &postgres.sql)
        else {
            return None;
        };
        let position = match sample.in_recovery {
            true => sample.replay_lsn,
            false => sample.flush_lsn,
        };
        let is_settled =
            status.state == PgState::Running && postgres.data_dir == DataDir::Initialised;
        (is_settled && !sample.closed).then_some(Self {
            postmaster: pid,
            is_standby: sample.in_recovery,
            position: position.some()?,
        })
    }
}

/// Outside the data directory, so that no clone and no backup takes it to another member.
fn stored_at(ctx: &PgContext) -> PathBuf {
    garden_config::layout::beside(&ctx.data_dir(), "damage.json")
}

/// Adds the findings of the previous agent, with blocking I/O. If they are unreadable, a scan finds the pages again.
pub(crate) fn recall(ctx: PgContext) -> PgContext {
    let path = stored_at(&ctx);
    match load(&path) {
        Ok(stored) => ctx.damage.change(|found| *found = stored),
        // Without its directory, no agent has stored anything.
        Err(_) if !path.exists() => {}
        Err(error) => {
            tracing::warn!(
                "{} cannot be read, so all pages are checked: {error}",
                path.display()
            );
            ctx.damage.change(|found| found.due.insert(Scope::All));
        }
    }
    ctx
}

fn load(path: &Path) -> io::Result<Findings> {
    let Some(text) = read_small(path)? else {
        return Ok(Findings::default());
    };
    let mut found: Findings = serde_json::from_slice(&text)?;
    found.due.extend(found.running.take());
    Ok(found)
}

fn store(path: &Path, found: &Findings) -> io::Result<()> {
    if let Some(parent) = path.parent() {
        std::fs::DirBuilder::new()
            .recursive(true)
            .mode(0o700)
            .create(parent)?;
    }
    pgdata::write_durably(path, &serde_json::to_vec(found)?, 0o600)
}

/// Scans, confirms and stores for as long as the agent runs. Nothing waits for this task.
pub(crate) async fn watch(ctx: PgContext, peers: Peers, status: Status) {
    tokio::join!(
        scan::run(&ctx, status.clone()),
        review::run(&ctx, &peers, &status),
        keep_stored(&ctx),
        warn_sources(&ctx, &peers, &status)
    );
}

/// Asks each member for a scan on whose checksums our clone fails. If the request is lost, the next clone repeats it.
async fn warn_sources(ctx: &PgContext, peers: &Peers, status: &Status) {
    let mut findings = ctx.damage.subscribe();
    while findings
        .wait_for(|found| found.source.is_some())
        .await
        .is_ok()
    {
        let mut source = None;
        ctx.damage.change(|found| source = found.source.take());
        if let Some(source) = source {
            post(peers, status, &source, "garden/scan", REQUEST_LIMIT).await;
        }
    }
}

/// Whether the agent of this member has carried out a request. Patroni knows none of our routes.
async fn post(
    peers: &Peers,
    status: &Status,
    member: &MemberName,
    route: &str,
    limit: Duration,
) -> bool {
    let view = status.borrow().view.clone();
    let address = view
        .as_ref()
        .and_then(|view| view.member(member)?.api_url.as_deref());
    let Some(url) = address.and_then(|address| sibling_url(address, route).ok()) else {
        return false;
    };
    let client = peers.client();
    let response = client.request(Method::POST, &url, None, limit).await;
    response.is_ok_and(|response| response.status.is_success())
}

async fn keep_stored(ctx: &PgContext) {
    let mut findings = ctx.damage.subscribe();
    if *findings.borrow() != Findings::default() {
        findings.mark_changed();
    }
    while findings.changed().await.is_ok() {
        let (path, found) = (stored_at(ctx), findings.borrow_and_update().clone());
        if let Err(error) = blocking(move || store(&path, &found)).await {
            tracing::warn!("the findings about damaged pages cannot be stored: {error}");
            tokio::time::sleep(STORE_PAUSE).await;
            findings.mark_changed();
        }
    }
}

/// There is no timeout, so a disk that hangs blocks only one thread for each caller.
async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> io::Result<T> + Send + 'static,
) -> io::Result<T> {
    tokio::task::spawn_blocking(work).await?
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::postgres::context::damage::Page;

    #[test]
    fn a_restart_keeps_the_pages_and_repeats_an_interrupted_scan() {
        let dir = tempfile::tempdir().expect("a directory");
        let path = dir.path().join("data.garden/damage.json");
        assert_eq!(load(&path).expect("nothing"), Findings::default());
        let file = "base/5/16384".into();
        let found = Findings {
            confirmed: [Page { file, block: 3 }].into(),
            running: Some(Scope::Database(5)),
            counted: [(5, 7)].into(),
            ..Findings::default()
        };
        store(&path, &found).expect("stored");
        let expected = Findings {
            running: None,
            due: [Scope::Database(5)].into(),
            ..found
        };
        assert_eq!(load(&path).expect("loaded"), expected);
        std::fs::write(&path, "{").expect("written");
        assert!(load(&path).is_err());
    }
}
