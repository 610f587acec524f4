//! Keeps a change of leader from leaving a gap in the WAL archive; see [`proto::archive`].
//!
//! ```text
//! ledgers of the disk and the members ─▶ owed files ─▶ copied aside ─▶ archived, if their timeline has ended
//! ```
//!
//! The agent runs `archive_command` itself. PostgreSQL's archiver would stop for ever at a file that the old primary
//! had archived in its last second, with a command that refuses to overwrite. No rule waits for this task, and no job but the
//! rewind of a full disk, on which [`relief`] makes room.
//!
//! The worst case: while the archive is behind, each standby writes the WAL twice, up to
//! `garden.unarchived_wal_max_mb`. Beyond that, or on a crowded disk, a change of leader leaves a gap, which is reported.

mod attempt;
mod copies;
pub(crate) mod fetch;
mod relief;
mod repair;

use crate::lease::peers::Peers;
use crate::postgres::pgdata::history;
use crate::postgres::pgdata::unarchived::Unarchived;
use crate::postgres::{PgContext, connect};
use garden_report::rest::Published;
use garden_report::rest::status::sample;
use proto::archive::{Ledger, Report, WalFile};
use proto::core::seen::SqlSample;
use proto::dcs::ClusterView;
use proto::ids::MemberName;
use proto::wal::{Lsn, Timeline, TimelineHistory};
use serde::Deserialize;
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;

const EVERY: Duration = Duration::from_secs(3);

/// Timeout of a request to a member.
const ASK_LIMIT: Duration = Duration::from_secs(2);

const MODE: &str = "SELECT pg_catalog.current_setting('archive_mode'), \
    pg_catalog.pg_size_bytes(pg_catalog.current_setting('wal_segment_size'))";

/// The local server at the beginning of a round.
#[derive(Clone)]
struct Server {
    history: TimelineHistory,
    position: Lsn,
    is_primary: bool,
}

struct Keeper {
    ctx: PgContext,
    peers: Peers,
    files: Unarchived,
    ledger: Ledger,
    /// The start time of the postmaster, and its segment size if `archive_mode` is `on`.
    mode: Option<(String, Option<u64>)>,
    /// The files that waited for the local primary's archiver in the last round.
    queued: BTreeSet<WalFile>,
    repair: repair::Repair,
    relief: relief::Relief,
}

/// Runs until the agent exits.
pub(crate) async fn keep_whole(
    ctx: PgContext,
    peers: Peers,
    mut published: watch::Receiver<Arc<Published>>,
) {
    let files = Unarchived::of(&ctx.data_dir());
    let mut keeper = Keeper {
        ctx,
        peers,
        files,
        ledger: Ledger::default(),
        mode: None,
        queued: BTreeSet::new(),
        repair: Default::default(),
        relief: Default::default(),
    };
    let (mut alarm, mut logged) = (crate::alarm::Alarm::default(), None);
    loop {
        // The first round does not wait: until then, no other member knows which WAL the leader owes.
        let awaits_server =
            keeper.ledger.system().is_none() && usable_sample(&published.borrow()).is_none();
        let server_runs = async {
            published
                .wait_for(|now| usable_sample(now).is_some())
                .await
                .is_ok()
        };
        tokio::select! {
            _ = alarm.sleep(EVERY) => {}
            true = server_runs, if awaits_server => {}
        }
        let now = published.borrow().clone();
        let failure = keeper.round(&now).await.err();
        if let Some(error) = failure
            .as_ref()
            .filter(|error| logged != Some(error.kind()))
        {
            tracing::warn!(%error, "cannot keep unarchived WAL in {}, so a change of leader may leave a gap in the archive", keeper.files.copies.display());
        }
        logged = failure.map(|error| error.kind());
        keeper.relieve(&now).await;
    }
}

/// The sample of a server whose WAL can be followed. A standby cluster has no primary that could archive.
fn usable_sample(published: &Published) -> Option<&SqlSample> {
    let is_settled = (published.job.is_none() || published.only_checks)
        && published.system_id.is_some()
        && published.settings.cluster.standby_cluster.is_none();
    sample(published).filter(|sample| is_settled && !sample.closed && sample.timeline.is_some())
}

/// There is no timeout, so at most one thread waits for a hung disk.
async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> io::Result<T> + Send + 'static,
) -> io::Result<T> {
    tokio::task::spawn_blocking(work).await?
}

impl Keeper {
    async fn round(&mut self, published: &Published) -> io::Result<()> {
        let (Some(server), Some(view)) = (self.server(published).await, &published.last_view)
        else {
            return self.rest().await;
        };
        let (me, current) = (&published.settings.me, server.history.timeline);
        // Without its directory, a member still tells the others what it knows.
        let stored = self.record(&server).await;
        let debts = self.ledger.debts(&server.history, server.position);
        let asks_all =
            self.repair.is_new(current) || debts.iter().any(|debt| debt.first.timeline < current);
        let asks_leader = !debts.is_empty() || !self.ledger.tracks(current);
        let mut reports = self
            .ask(view, current, |name| {
                name != me && (asks_all || (asks_leader && view.leader_name() == Some(name)))
            })
            .await;
        let (files, ledger, at) = (self.files.clone(), self.ledger.clone(), server.clone());
        let limit = self
            .ctx
            .cluster()
            .native
            .unarchived_wal_max_mb
            .saturating_mul(1 << 20);
        let data_dir = self.ctx.data_dir();
        let (holds, last_archived) = blocking(move || {
            fetch::sweep(&data_dir);
            let last = at.is_primary.then(|| files.last_archived(&ledger, current));
            Ok((copies::adjust(&files, &ledger, &at, limit), last.flatten()))
        })
        .await?;
        let own = Report {
            last_archived,
            is_off: false,
            ledger: self.ledger.clone(),
            holds: holds.as_ref().cloned().unwrap_or_default(),
        };
        self.ctx.archiving.state().report = own.clone();
        reports.insert(me.clone(), own);
        // Only the leader's history says which WAL counts.
        let leads = |name: &&MemberName| {
            view.member(name)
                .is_some_and(|record| record.timeline == Some(current))
        };
        if let Some(leader) = view.leader_name().filter(leads) {
            self.repair(&server, (me, leader), &reports).await;
        }
        stored.and(holds.map(drop))
    }

    /// Withdraws what this member cannot keep up to date, so that the others neither wait for it nor repeat it.
    async fn rest(&mut self) -> io::Result<()> {
        self.queued.clear();
        {
            let mut state = self.ctx.archiving.state();
            (state.gap, state.accepted, state.report.holds) = Default::default();
            state.leaders_last = None;
        }
        if self.ledger == Ledger::default() {
            return Ok(());
        }
        let (files, ledger) = (self.files.clone(), self.ledger.clone());
        blocking(move || copies::evict(&files, &ledger, u64::MAX, |_| false).map(drop)).await
    }

    /// `None` unless the server runs with `archive_mode = on`.
    async fn server(&mut self, published: &Published) -> Option<Server> {
        let sample = usable_sample(published)?;
        let mut ledger = Ledger::new(published.system_id?, self.segment_bytes(sample).await?);
        ledger.merge(&self.ledger);
        self.ledger = ledger;
        let (dir, timeline) = (self.ctx.data_dir(), sample.timeline?);
        let history = blocking(move || Ok(history::of(&dir, timeline)))
            .await
            .ok()?;
        Some(Server {
            history: history
                .or(Some(TimelineHistory::first()).filter(|first| first.timeline == timeline))?,
            position: proto::core::judge::lag::position(sample),
            is_primary: !sample.in_recovery,
        })
    }

    /// Queries each postmaster once, because `archive_mode` changes only in a restart.
    async fn segment_bytes(&mut self, sample: &SqlSample) -> Option<u64> {
        let started = &sample.postmaster_start_time;
        if self.mode.as_ref().is_none_or(|(known, _)| known != started) {
            let query = async {
                connect::superuser(&self.ctx)
                    .await
                    .ok()?
                    .query_one(MODE, &[])
                    .await
                    .ok()
            };
            let row = tokio::time::timeout(5 * ASK_LIMIT, query).await.ok()??;
            let (mode, bytes): (&str, i64) = (row.try_get(0).ok()?, row.try_get(1).ok()?);
            self.mode = Some((
                started.clone(),
                (mode == "on").then_some(bytes.unsigned_abs()),
            ));
            self.queued.clear();
            self.ctx.archiving.state().report.is_off = mode != "on";
            if mode != "on" {
                self.ledger = Ledger::default();
                let (files, is_off) = (self.files.clone(), mode == "off");
                blocking(move || copies::retire(&files, is_off))
                    .await
                    .ok()?;
            }
        }
        self.mode.as_ref()?.1
    }

    async fn record(&mut self, server: &Server) -> io::Result<()> {
        let (files, mut ledger) = (self.files.clone(), self.ledger.clone());
        let (history, writes) = (
            server.history.clone(),
            server.is_primary.then_some(server.position),
        );
        let (stored, mut ready, ledger) = blocking(move || {
            Ok((
                files.record(&mut ledger, &history, writes),
                files.ready(&ledger)?,
                ledger,
            ))
        })
        .await?;
        self.ledger = ledger;
        // A server that leads again archives what is left of its earlier timelines.
        for file in self.queued.difference(&ready).filter(|_| server.is_primary) {
            self.ledger.settle(*file, *file);
        }
        ready.retain(|_| server.is_primary);
        self.queued = ready;
        stored
    }

    fn learn_from_leader(&mut self, report: &Report, current: Timeline, position: Lsn) {
        if report.is_off && self.ledger.lists(current) {
            self.ledger.cannot_follow(current, position);
        }
        if let Some(file) = report.last_archived {
            self.ctx.archiving.state().leaders_last = Some(report.ledger.name(file));
        }
    }

    /// Merges the ledgers of the chosen members, and returns their reports.
    async fn ask(
        &mut self,
        view: &ClusterView,
        current: Timeline,
        chosen: impl Fn(&MemberName) -> bool,
    ) -> BTreeMap<MemberName, Report> {
        let mut reports = BTreeMap::new();
        for (name, entry) in view.members.iter().filter(|(name, _)| chosen(name)) {
            let (record, url) = (
                &entry.record,
                entry.record.api_url.as_deref().unwrap_or_default(),
            );
            let Some(document) = self.peers.document(url, "garden/archive", ASK_LIMIT).await else {
                if record.is_primary()
                    && record.capabilities.is_some()
                    && record.timeline == Some(current)
                {
                    self.ledger.expect(current);
                }
                continue;
            };
            if let Ok(report) = Report::deserialize(document) {
                self.ledger.merge(&report.ledger);
                if view.leader_name() == Some(name) {
                    self.learn_from_leader(&report, current, record.position().unwrap_or_default());
                }
                reports.insert(name.clone(), report);
            } else if let Some(timeline) = record
                .timeline
                .filter(|_| view.leader_name() == Some(name) && record.is_primary())
            {
                // Patroni and older agents keep no ledger, so their timelines cannot be followed.
                self.ledger
                    .cannot_follow(timeline, record.position().unwrap_or_default());
            }
        }
        reports
    }
}
