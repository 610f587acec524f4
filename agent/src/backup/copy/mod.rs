//! `gardenctl restore --copy`: a restored copy of the data beside this member's server, for queries and dumps.
//!
//! A member has at most one copy, in `DATA_DIR.garden/copy`. No rule, job or procedure knows of it. One thread owns the
//! copy from its request to its removal, and removes it on request, after a day, or when the disk gets crowded. The
//! next agent removes what an earlier one has left.
//!
//! At worst, a restart of the agent discards hours of recovery, and a copy takes a standby's room for a day.

mod dump;
mod make;
mod privileges;
mod search;

use crate::backup::recovery::{self, Leash, PORT, Place, Private, Programs};
use crate::postgres::{PgContext, pgdata};
use anyhow::{Error, Result, anyhow, bail};
use garden_backup::copy::{DumpRequest, Request, Stage, Status, Table};
use garden_config::layout::beside;
use jiff::Timestamp;
use proto::dcs::ClusterView;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tokio::sync::{mpsc, watch};

/// How long a copy stays open after it was made or dumped.
const LIFETIME: Duration = Duration::from_hours(24);

/// Held by the thread that uses the directory of copies.
static DIRECTORY: tokio::sync::Mutex<()> = tokio::sync::Mutex::const_new(());

/// This member's copy, or the last one that it has had.
#[derive(Default)]
pub struct Copies(Mutex<Option<Current>>);

struct Current {
    life: Life,
    dumps: mpsc::Sender<Table>,
}

/// What the thread of a copy shares with the requests.
#[derive(Clone)]
struct Life {
    programs: Programs,
    status: watch::Sender<Status>,
    /// The directory of everything that belongs to the copy.
    work: PathBuf,
}

impl Copies {
    fn current(&self) -> MutexGuard<'_, Option<Current>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The state of the copy, from memory.
    pub fn status(&self) -> Option<Status> {
        self.current().as_ref().map(|current| current.life.status())
    }

    /// Begins a copy.
    ///
    /// # Errors
    /// This member has a copy already.
    pub fn begin(
        &self,
        ctx: &PgContext,
        view: Arc<ClusterView>,
        request: Request,
    ) -> Result<Status> {
        let mut current = self.current();
        if current
            .as_ref()
            .is_some_and(|old| old.life.status().exists())
        {
            bail!("it has a copy already");
        }
        let status = Status {
            id: fastrand::u64(1..1 << 53),
            point: request.point.clone(),
            timeline: request.timeline,
            accept_short: request.accept_short,
            backup: request.backup,
            accept_damage: request.accept_damage,
            stage: Stage::Working(String::new()),
            notes: Vec::new(),
            searched: Vec::new(),
            dropped: None,
            dump: None,
        };
        let life = Life {
            programs: Programs::new(ctx.clone()),
            status: watch::Sender::new(status.clone()),
            work: directory(&ctx.data_dir()),
        };
        let (dumps, requested) = mpsc::channel(1);
        *current = Some(Current {
            life: life.clone(),
            dumps,
        });
        let runtime = tokio::runtime::Handle::current();
        // The work blocks on the disk, which must not stall health checks.
        tokio::task::spawn_blocking(move || runtime.block_on(life.run(&view, &request, requested)));
        Ok(status)
    }

    /// Begins a dump, whose result will be in the status.
    ///
    /// # Errors
    /// The copy is not open.
    pub fn dump(&self, request: DumpRequest) -> Result<()> {
        let current = self.current();
        let Some(Current { life, dumps }) = current.as_ref().filter(|current| {
            let status = current.life.status();
            status.id == request.id && matches!(status.stage, Stage::Open { .. })
        }) else {
            bail!("its copy is busy, or was removed");
        };
        life.set_stage(Stage::Working(String::new()));
        Ok(dumps.try_send(request.table)?)
    }

    /// The file of a complete dump.
    pub fn dump_file(&self, id: u64) -> Option<PathBuf> {
        let life = self.current().as_ref()?.life.clone();
        let dump = life.status().dump?.ok()?;
        (dump.id == id).then(|| dump::file(&life.work, id))
    }

    /// Begins to remove the copy. With `id`, another copy is left alone.
    pub fn remove(&self, id: Option<u64>) {
        if let Some(Current { life, .. }) = self.current().as_ref()
            && id.is_none_or(|id| id == life.status().id)
        {
            life.programs.cancel.cancel();
        }
    }
}

impl Life {
    fn status(&self) -> Status {
        let mut status = self.status.borrow().clone();
        let is_in_use = matches!(status.stage, Stage::Working(_) | Stage::Open { .. });
        if is_in_use && self.programs.cancel.is_cancelled() {
            status.stage = Stage::Working("removing the copy".into());
        } else if let Stage::Working(activity) = &mut status.stage {
            activity.clone_from(&self.programs.activity.borrow());
        }
        status
    }

    fn set_stage(&self, stage: Stage) {
        self.status.send_modify(|status| status.stage = stage);
    }

    async fn run(&self, view: &ClusterView, request: &Request, dumps: mpsc::Receiver<Table>) {
        let _turn = DIRECTORY.lock().await;
        let why = tokio::select! {
            biased;
            () = self.programs.cancel.cancelled() => anyhow!("it was removed on request"),
            Err(why) = self.serve(view, request, dumps) => why,
            why = disk_is_crowded(&self.work) => why,
        };
        self.programs.cancel.cancel();
        // A copy whose files remain must not count as removed.
        while let Err(err) = clear(&self.programs.ctx, &self.work).await {
            tracing::error!("the restored copy cannot be removed: {err:#}");
            self.set_stage(Stage::Stuck(format!("{err:#}")));
            tokio::time::sleep(Duration::from_secs(60)).await;
        }
        tracing::info!("the restored copy is gone: {why:#}");
        self.set_stage(Stage::Removed(format!("{why:#}")));
    }

    /// Makes the copy, and then the dumps. The error is the reason for its removal.
    async fn serve(
        &self,
        view: &ClusterView,
        request: &Request,
        mut dumps: mpsc::Receiver<Table>,
    ) -> Result<!> {
        clear(&self.programs.ctx, &self.work).await?;
        let _leash = Leash::on(&make::data_dir(&self.work))?;
        let tell = |note| self.status.send_modify(|status| status.searched.push(note));
        let made = make::make(&self.programs, view, request, &self.work, &tell).await?;
        self.status.send_modify(|status| {
            (status.notes, status.dropped) = (made.notes, made.dropped);
        });
        tracing::info!("a restored copy is open in {}", self.work.display());
        loop {
            let until = Timestamp::now().checked_add(LIFETIME)?;
            self.set_stage(Stage::Open {
                psql: psql(&made.server, self.status().dropped.as_ref()),
                until: until.strftime("%F %R UTC").to_string(),
            });
            let table = tokio::select! {
                Some(table) = dumps.recv() => table,
                () = tokio::time::sleep(LIFETIME) => bail!("it has been open for a day"),
                () = made.server.stopped() => bail!("its server has stopped"),
            };
            let earlier = self.status().dump.and_then(Result::ok);
            if let Some(earlier) = earlier {
                pgdata::remove_durably(&dump::file(&self.work, earlier.id))?;
            }
            let dumped = dump::write(&made.server, &table, &self.work).await;
            let dumped = dumped.map_err(|err| format!("{err:#}"));
            self.status.send_modify(|status| status.dump = Some(dumped));
        }
    }
}

fn directory(data_dir: &Path) -> PathBuf {
    beside(data_dir, "copy")
}

/// Removes the copy of an earlier agent, in the background. The caller must know that this agent is the only one.
pub fn remove_leftover(ctx: &PgContext) {
    let (ctx, runtime) = (ctx.clone(), tokio::runtime::Handle::current());
    // Taken now, so that no later request can come first.
    let Ok(turn) = DIRECTORY.try_lock() else {
        return;
    };
    tokio::task::spawn_blocking(move || {
        let (work, _turn) = (directory(&ctx.data_dir()), turn);
        if work.exists() {
            match runtime.block_on(clear(&ctx, &work)) {
                Ok(()) => {
                    tracing::info!("removed the restored copy that an earlier agent has left")
                }
                Err(err) => tracing::error!("the restored copy cannot be removed: {err:#}"),
            }
        }
    });
}

async fn clear(ctx: &PgContext, work: &Path) -> Result<()> {
    recovery::discard(&Programs::new(ctx.clone()), &make::data_dir(work)).await?;
    recovery::remove(work)
}

/// Returns when the disk has only its reserve left, whatever has filled it.
async fn disk_is_crowded(work: &Path) -> Error {
    let place = Place {
        dir: work.to_owned(),
        wal_dir: None,
    };
    place.crowded().await;
    anyhow!(
        "the disk of {} was nearly full. Make room, or use --member",
        work.display()
    )
}

/// The shell command that connects to the copy.
fn psql(server: &Private, dropped: Option<&Table>) -> String {
    let word = |text: &str| match text
        .chars()
        .all(|c| c.is_ascii_alphanumeric() || "/._-".contains(c))
    {
        true => text.to_owned(),
        false => format!("'{}'", text.replace('\'', r"'\''")),
    };
    let config = server.programs.ctx.config();
    let database = dropped.and_then(|table| table.database.as_ref());
    let database = database.unwrap_or(&config.postgresql.database);
    // `-d` takes a name with `=` for a connection string.
    let database = match database.contains(['=', ':']) {
        true => format!(
            "dbname='{}'",
            database.replace('\\', r"\\").replace('\'', r"\'")
        ),
        false => database.clone(),
    };
    format!(
        "psql -h {} -p {PORT} -U {} -d {}",
        word(&server.work.to_string_lossy()),
        word(&server.superuser()),
        word(&database)
    )
}
