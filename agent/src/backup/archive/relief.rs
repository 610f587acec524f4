//! Makes room on a disk that is full of WAL. PostgreSQL archives only while it runs as a primary, and removes WAL only
//! after a checkpoint; both need room. So the agent runs `archive_command`, and removes what [`FullDisk::spare`] allows.
//!
//! The worst cases: a member that lags must fetch from the archive what its slot had kept. A server that starts meanwhile
//! may archive one file at the same time as the agent. If no checkpoint has ended since the WAL began to pile up, or a
//! foreign slot keeps it, nothing can be removed.

use super::{Keeper, blocking};
use crate::backup::repository::{is_gate, only_reads};
use crate::clock;
use crate::postgres::PgContext;
use crate::postgres::jobs::archive;
use crate::postgres::pgdata::unarchived::Unarchived;
use crate::postgres::pgdata::{self, controldata, history, slots};
use anyhow::{Context, Result, anyhow, ensure};
use garden_backup::outage::{FullDisk, Slot};
use garden_report::rest::Published;
use proto::archive::{Ledger, WalFile};
use proto::core::seen::DataDir;
use proto::dcs::ClusterView;
use proto::ids::MemberName;
use proto::time::MonoTime;
use proto::wal::{Timeline, TimelineHistory};
use std::io;
use std::path::Path;
use std::time::Duration;
use tokio::task::JoinHandle;

/// The pause between two attempts.
const PAUSE: Duration = Duration::from_secs(5);

/// A leader starts when this many bytes are free, and then archives the rest itself. Any other member archives all
/// first, because it would discard the rest as a standby.
const ENOUGH: u64 = 1 << 30;

/// How many segments of another primary are archived in one attempt.
const FOREIGN_FILES: usize = 8;

#[derive(Default)]
pub(super) struct Relief {
    /// A hung archive must not delay the rounds.
    running: Option<JoinHandle<(Ledger, Result<()>)>>,
    due: Option<MonoTime>,
    has_warned: bool,
}

impl Keeper {
    /// Begins an attempt if the disk is full, and goes on until one has succeeded or the disk has its reserve again.
    pub(super) async fn relieve(&mut self, published: &Published) {
        if self.mode.as_ref().is_some_and(|(_, size)| size.is_none()) {
            self.ctx.archiving.state().is_making_room = false;
            return;
        }
        let files = self.files.clone();
        let room = blocking(move || Ok((files.is_full(), files.is_crowded()))).await;
        let (is_full, is_crowded) = room.unwrap_or_default();
        if let Some(ended) = self.relief.running.take_if(|task| task.is_finished()) {
            let aborted = |error| (Ledger::default(), Err(anyhow::Error::from(error)));
            let (ledger, result) = ended.await.unwrap_or_else(aborted);
            self.conclude(ledger, &result);
        }
        if self.relief.running.is_some() {
            return;
        }
        let goes_on = is_crowded && self.ctx.archiving.state().is_making_room;
        // In a pause, the data directory is the operator's.
        let cluster = &published.settings.cluster;
        let may_act = !cluster.pause && cluster.standby_cluster.is_none();
        let is_wanted = may_act && (is_full || goes_on);
        let Some(view) = published.last_view.as_ref().filter(|_| is_wanted) else {
            self.ctx.archiving.state().is_making_room = false;
            self.relief = Relief::default();
            return;
        };
        if self.relief.due > Some(clock::now()) {
            return;
        }
        self.relief.due = Some(clock::now() + PAUSE);
        let Some(history) = self.recall().await else {
            self.ctx.archiving.state().is_making_room = false;
            return;
        };
        let me = &published.settings.me;
        self.ask(view, history.timeline, |name| name != me).await;
        self.ctx.archiving.state().is_making_room = true;
        let attempt = Attempt {
            ctx: self.ctx.clone(),
            files: self.files.clone(),
            ledger: self.ledger.clone(),
            view: ClusterView::clone(view),
            me: me.clone(),
        };
        self.relief.running = Some(tokio::spawn(attempt.run()));
    }

    fn conclude(&mut self, ledger: Ledger, result: &Result<()>) {
        self.ledger.merge(&ledger);
        let mut state = self.ctx.archiving.state();
        // The other members may remove their copies of what this one has archived.
        state.report.ledger = self.ledger.clone();
        state.is_making_room = result.is_err();
        if let Err(error) = result
            && !std::mem::replace(&mut self.relief.has_warned, true)
        {
            tracing::warn!(
                error = format!("{error:#}"),
                "the disk is full, and its WAL cannot be archived and removed yet; the agent will retry"
            );
        }
    }

    /// Completes the ledger from the disk, and returns the server's history; `None` if it keeps no ledger.
    async fn recall(&mut self) -> Option<TimelineHistory> {
        let control = controldata::read_all(&self.ctx).await.ok()?;
        let mut ledger = Ledger::new(control.data.system_id, control.wal_segment);
        ledger.merge(&self.ledger);
        let (files, dir) = (self.files.clone(), self.ctx.data_dir());
        let read = blocking(move || {
            let history = history_of(&dir, control.data.last_timeline())?;
            files.recall(&mut ledger, &history)?;
            Ok((ledger, history))
        });
        let (ledger, history) = read.await.ok()?;
        let timelines = history.switches.iter().map(|switch| switch.parent);
        let mut timelines = timelines.chain([history.timeline]);
        timelines.any(|it| ledger.lists(it)).then_some(())?;
        self.ledger = ledger;
        Some(history)
    }
}

fn history_of(data_dir: &Path, timeline: Timeline) -> io::Result<TimelineHistory> {
    match timeline {
        Timeline::FIRST => Ok(TimelineHistory::first()),
        _ => history::read(data_dir, timeline),
    }
}

/// Fails once a rewind or a clone has begun to replace the files.
fn still_whole(data_dir: &Path) -> io::Result<()> {
    match pgdata::look(data_dir) {
        DataDir::Initialised => Ok(()),
        other => Err(io::Error::other(pgdata::describe(&other))),
    }
}

struct Attempt {
    ctx: PgContext,
    files: Unarchived,
    ledger: Ledger,
    view: ClusterView,
    me: MemberName,
}

impl Attempt {
    async fn run(mut self) -> (Ledger, Result<()>) {
        let result = self.make_room().await;
        (self.ledger, result)
    }

    async fn setting(&self, name: &str) -> Result<String> {
        let value = archive::setting_of(&self.ctx, name).await;
        value.with_context(|| format!("cannot read {name}"))
    }

    async fn make_room(&mut self) -> Result<()> {
        if self.setting("archive_mode").await? != "on" {
            return Ok(());
        }
        let command = self.setting("archive_command").await?;
        let disk = self.survey(&command).await?;
        let leads = self.view.leader_name() == Some(&self.me) && disk.fork().is_none();
        let mut files = disk.to_archive();
        if leads {
            files.truncate(usize::try_from(ENOUGH / self.ledger.segment_bytes())?);
        }
        let is_primary = |name: &MemberName| self.view.member(name).is_some_and(|m| m.is_primary());
        // Their primary may be lost. It takes the oldest first if it is not, and only pgBackRest is known to accept a
        // file twice.
        if is_gate(&command) && !self.view.members.keys().any(is_primary) {
            files.extend(disk.owed_by_others().iter().rev().take(FOREIGN_FILES));
        }
        for file in files {
            if self.has_archiver().await? {
                break;
            }
            self.archive(&command, file).await?;
        }
        self.remove(self.survey(&command).await?.spare()).await
    }

    /// Whether PostgreSQL runs as a primary, and so archives by itself.
    async fn has_archiver(&self) -> Result<bool> {
        let dir = self.ctx.data_dir();
        let look = blocking(move || {
            still_whole(&dir)?;
            let runs = pgdata::running_postmaster(&dir).is_some() && !pgdata::is_starting(&dir);
            Ok(runs && !pgdata::has_signal_file(&dir))
        });
        Ok(look.await?)
    }

    async fn archive(&mut self, command: &str, file: WalFile) -> Result<()> {
        let name = self.ledger.name(file);
        // Many commands refuse a file that another member has archived.
        if !self.ledger.is_settled(file) {
            // On a standby, a placeholder does not mean that the cluster wants no archive.
            ensure!(
                !archive::is_placeholder(command),
                "this member has no archive_command that stores files"
            );
            let (dir, path) = (self.ctx.data_dir(), format!("pg_wal/{name}"));
            let stored = archive::store(&dir, command, &path, &name).await;
            stored.map_err(|error| anyhow!("archive_command fails for {name}: {error}"))?;
            self.ledger.settle(file, file);
        }
        let files = self.files.clone();
        Ok(tokio::task::spawn_blocking(move || files.mark_done(&name)).await?)
    }

    async fn survey(&self, command: &str) -> Result<FullDisk> {
        let control = controldata::read_all(&self.ctx).await?;
        let megabytes: u64 = self.setting("wal_keep_size").await?.parse()?;
        let config = self.ctx.config();
        let has_restore = archive::restore_command(&self.ctx).is_some()
            || self.ctx.archiving.state().included_restore.is_some();
        // Before version 15, `pg_rewind` finds that command only in the data directory.
        let rewind_finds_it = config.postgresql.config_dir == config.postgresql.data_dir
            || self.ctx.major_version().await? >= 15;
        let is_kept = !archive::is_placeholder(command) && !only_reads(&config).await;
        let mut members = self.view.status.retain_slots.clone();
        members.extend(self.view.members.keys().map(MemberName::slot_name));
        let (files, ledger, dir) = (self.files.clone(), self.ledger.clone(), self.ctx.data_dir());
        let ended = self.view.history.lines.clone();
        let read = blocking(move || {
            still_whole(&dir)?;
            let mut data = control.data;
            data.is_backup = control.in_backup || dir.join("backup_label").try_exists()?;
            let slots = slots::read(&dir)?.into_iter().map(|slot| Slot {
                restart: slot.restart,
                is_of_member: slot.is_physical && members.contains(&slot.name),
            });
            Ok(FullDisk {
                history: history_of(&dir, data.last_timeline())?,
                control: data,
                ended,
                present: files.present(&ledger)?,
                ready: files.ready(&ledger)?,
                slots: slots.collect(),
                keep_bytes: megabytes.saturating_mul(1 << 20),
                is_readable: has_restore && rewind_finds_it && is_kept,
                ledger,
            })
        });
        Ok(read.await?)
    }

    async fn remove(&self, spare: Vec<WalFile>) -> Result<()> {
        let (files, ledger, dir) = (self.files.clone(), self.ledger.clone(), self.ctx.data_dir());
        let count = spare.len();
        blocking(move || {
            for file in spare {
                still_whole(&dir)?;
                files.discard(&ledger.name(file))?;
            }
            let mut copies = files.copied(&ledger);
            copies.retain(|file| ledger.is_settled(*file));
            for file in copies {
                files.remove(&ledger.name(file))?;
            }
            Ok(())
        })
        .await?;
        if count > 0 {
            tracing::warn!(
                files = count,
                "removed archived WAL from pg_wal, because the disk was full"
            );
        }
        Ok(())
    }
}
