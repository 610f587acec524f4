//! What the local primary has archived, and what waits. This holds for any `archive_command`.

use crate::clock;
use crate::postgres::pgdata::history;
use crate::postgres::pgdata::unarchived::Unarchived;
use crate::postgres::{PgContext, connect};
use garden_backup::State;
use garden_backup::coverage::Lineage;
use garden_backup::mark::Mark;
use garden_backup::ownership::Dropped;
use garden_backup::waiting::Growth;
use garden_client::disk;
use garden_report::rest::Published;
use garden_report::rest::status::sample;
use proto::archive::WalFile;
use proto::core::seen::SqlSample;
use proto::ids::SystemId;
use proto::time::{MonoTime, WallTime};
use proto::wal::{Lsn, Timeline, TimelineHistory};
use std::collections::BTreeSet;
use std::io;
use std::path::Path;
use std::time::Duration;

const MODE: &str = "SELECT pg_catalog.current_setting('archive_mode') <> 'off', \
    pg_catalog.pg_size_bytes(pg_catalog.current_setting('wal_segment_size'))";

/// What a reload can change: `archive_command`, and whether `ALTER SYSTEM` keeps `archive_mode` off.
const RELOADED: &str = "SELECT pg_catalog.current_setting('archive_command'), \
    CASE WHEN pg_catalog.current_setting('archive_mode') <> 'off' THEN false ELSE EXISTS (\
    SELECT FROM pg_catalog.pg_file_settings WHERE name = 'archive_mode' AND sourcefile LIKE '%/postgresql.auto.conf' \
    AND pg_catalog.lower(setting) IN ('off', 'false', 'no', '0')) END";

const SQL_LIMIT: Duration = Duration::from_secs(5);

/// How long a new leader waits to learn whether its predecessor has archived everything.
const HANDOVER_LIMIT: Duration = Duration::from_secs(60);

/// One run of PostgreSQL as the primary.
pub(super) struct Server {
    pub lineage: Lineage,
    /// `archive_mode` is not `off`.
    pub archives: bool,
    /// It archives with something else than the agent's command, whichever file says so.
    pub has_own_command: bool,
    /// `ALTER SYSTEM` has set `archive_mode` to `off`.
    pub is_altered_to_off: bool,
    /// Since when this agent has seen it.
    pub since: WallTime,
    /// No WAL below this position waits for the archiver.
    pub archived: Lsn,
    /// The last archived segment, and when it was written.
    pub mark: Option<Mark>,
    seen_at: MonoTime,
    postmaster_start_time: String,
    last_archived: Option<WalFile>,
    waiting_bytes: u64,
    free_bytes: u64,
    fails_since: Option<WallTime>,
    growth: Growth,
    full_in: Option<u64>,
}

/// The local server, while it is the primary and its archive is of interest.
#[derive(Default)]
pub(super) struct Primary(Option<Server>);

/// One look at `pg_wal`.
struct Files {
    waiting: u64,
    /// The first waiting segment of the present timeline.
    first: Option<u64>,
    /// When the oldest waiting file was written.
    oldest: Option<WallTime>,
    /// The last archived segment, and when it was written.
    last: Option<(WalFile, WallTime)>,
    tablespaces: BTreeSet<u32>,
    free_bytes: u64,
}

impl Files {
    fn read(data_dir: &Path, lineage: &Lineage) -> io::Result<Self> {
        let (files, names) = (Unarchived::of(data_dir), lineage.names());
        let written = |file: WalFile| {
            let now = clock::wall();
            let age = i64::try_from(files.age(&names.name(file)).as_millis()).ok()?;
            Some(WallTime(now.0.saturating_sub(age)))
        };
        let timeline = lineage.history.timeline;
        let last = files.last_archived(&names, timeline);
        let ready = files.ready(&names)?;
        let own = ready.iter().filter(|file| file.timeline == timeline);
        let first = own.filter_map(|file| file.segment).next();
        let last = last.filter(|last| first.is_none() || last.segment < first);
        let disk = nix::sys::statvfs::statvfs(&data_dir.join("pg_wal"))?;
        let links = std::fs::read_dir(data_dir.join("pg_tblspc"))?.flatten();
        Ok(Self {
            tablespaces: links
                .filter_map(|link| link.file_name().to_str()?.parse().ok())
                .collect(),
            waiting: ready.iter().filter_map(|file| file.segment).count() as u64,
            first,
            oldest: ready.first().copied().and_then(written),
            last: last.and_then(|file| Some((file, written(file)?))),
            free_bytes: disk.blocks_available().saturating_mul(disk.fragment_size()),
        })
    }
}

impl Server {
    async fn find(ctx: &PgContext, system: SystemId, sample: &SqlSample) -> Option<Self> {
        let query = async {
            let client = connect::superuser(ctx).await.ok()?;
            client.query_one(MODE, &[]).await.ok()
        };
        let row = tokio::time::timeout(SQL_LIMIT, query).await.ok()??;
        let (dir, timeline) = (ctx.data_dir(), sample.timeline?);
        let history = match timeline {
            Timeline::FIRST => TimelineHistory::first(),
            _ => disk::on_disk(move || history::of(&dir, timeline)).await??,
        };
        Some(Self {
            lineage: Lineage {
                system,
                history,
                segment_bytes: row.try_get::<_, i64>(1).ok()?.unsigned_abs().max(1),
                tablespaces: BTreeSet::new(),
            },
            archives: row.try_get(0).ok()?,
            has_own_command: false,
            is_altered_to_off: false,
            since: clock::wall(),
            archived: Lsn::NONE,
            mark: None,
            seen_at: clock::now(),
            postmaster_start_time: sample.postmaster_start_time.clone(),
            last_archived: None,
            waiting_bytes: 0,
            free_bytes: 0,
            fails_since: None,
            growth: Growth::default(),
            full_in: None,
        })
    }

    /// Keeps the last values if the server does not respond.
    async fn read_settings(&mut self, ctx: &PgContext) -> Option<()> {
        let client = ctx.kept.session()?;
        let query = client.query_typed(RELOADED, &[]);
        let row = tokio::time::timeout(SQL_LIMIT, query)
            .await
            .ok()?
            .ok()?
            .pop()?;
        self.has_own_command =
            self.archives && !crate::backup::repository::is_gate(row.try_get(0).ok()?);
        self.is_altered_to_off = row.try_get(1).ok()?;
        Some(())
    }

    /// `position` is older than the files, so each segment before it has a status file, and later ones may.
    fn note(&mut self, files: &Files, position: Lsn, fails: bool) {
        let size = self.lineage.segment_bytes;
        let done = files.last.and_then(|(file, _)| file.segment);
        let complete = done.map_or(0, |last| last + 1).max(position.0 / size);
        let next = complete.min(files.first.unwrap_or(u64::MAX));
        self.archived = Lsn(next * size);
        if let Some((file, at)) = files.last
            && self.last_archived.replace(file) != Some(file)
        {
            self.mark = file.segment.map(|number| Mark {
                system: self.lineage.system,
                timeline: file.timeline,
                position: Lsn(number * size + 1),
                at,
            });
        }
        self.waiting_bytes = files.waiting.saturating_mul(size);
        self.free_bytes = files.free_bytes;
        self.lineage.tablespaces.clone_from(&files.tablespaces);
        let since = self.fails_since.or(files.oldest);
        self.fails_since = since.filter(|_| fails && files.oldest.is_some());
        self.full_in = self
            .growth
            .note(clock::now(), self.waiting_bytes, files.free_bytes);
    }

    /// A position that each recovery to the end passes: just inside the last archived segment. A record may continue
    /// beyond that segment's end.
    pub fn must_reach(&self) -> Option<Lsn> {
        let start = self.archived.0.checked_sub(self.lineage.segment_bytes);
        start.filter(|_| self.archives).map(|start| Lsn(start + 1))
    }

    /// Whether the archiver is beyond this segment. One that an earlier server has dropped may be of any history.
    pub fn has_passed(&self, dropped: &Dropped) -> bool {
        let file = self.lineage.names().parse(&dropped.segment);
        let next = self.archived.0 / self.lineage.segment_bytes;
        dropped.at < self.since || file.and_then(|file| file.segment) < Some(next)
    }

    /// Whether WAL of the former leaders may be about to reach the archive; see [`crate::backup::archive`].
    pub fn awaits_handover(&self, ctx: &PgContext) -> bool {
        let (state, timeline) = (ctx.archiving.state(), self.lineage.history.timeline);
        let is_known = state.complete_before == Some(timeline) || state.gap.is_some();
        let has_predecessor = self.archives && !state.report.is_off && timeline > Timeline::FIRST;
        has_predecessor && !is_known && clock::now().since(self.seen_at) < HANDOVER_LIMIT
    }
}

impl Primary {
    pub fn server(&self) -> Option<&Server> {
        self.0.as_ref()
    }

    pub fn lineage(&self) -> Option<&Lineage> {
        self.server().map(|server| &server.lineage)
    }

    /// Returns whether a run as the primary has begun or ended.
    pub async fn observe(
        &mut self,
        ctx: &PgContext,
        status: &Published,
        has_backups: bool,
    ) -> bool {
        if !super::is_primary(status) {
            return self.0.take().is_some();
        }
        let sample = sample(status).filter(|sample| !sample.in_recovery);
        let Some((sample, system)) = sample.zip(status.system_id) else {
            return false;
        };
        let has_ended = |server: &mut Server| {
            server.postmaster_start_time != sample.postmaster_start_time
                || Some(server.lineage.history.timeline) != sample.timeline
        };
        let mut is_new = self.0.take_if(has_ended).is_some();
        let fails = ctx.archiving.trouble().is_some();
        let is_archiving = ctx.archiving.state().report.ledger.system().is_some();
        if self.0.is_none() && (has_backups || is_archiving || fails) {
            self.0 = Server::find(ctx, system, sample).await;
            is_new |= self.0.is_some();
        }
        if let Some(server) = &mut self.0 {
            if ctx.config().backup.is_wanted {
                server.read_settings(ctx).await;
            }
            let (dir, lineage) = (ctx.data_dir(), server.lineage.clone());
            // The checks of the machine report a disk that fails.
            if let Some(Ok(files)) = disk::on_disk(move || Files::read(&dir, &lineage)).await {
                server.note(&files, sample.flush_lsn, fails);
            }
        }
        is_new
    }

    /// `wal_limit` is the amount above which waiting WAL is dropped.
    pub fn describe(&self, state: &mut State, wal_limit: Option<u64>) {
        let Some(server) = self.server().filter(|server| server.archives) else {
            return;
        };
        let room = server.waiting_bytes.saturating_add(server.free_bytes);
        let can_fill = server.fails_since.is_some() && wal_limit.is_none_or(|limit| limit >= room);
        state.waiting_wal_bytes = server.waiting_bytes;
        state.archiving_fails_since = server.fails_since;
        state.disk_full_in = server.full_in.filter(|_| can_fill);
    }
}
