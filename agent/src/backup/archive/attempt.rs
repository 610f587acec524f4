//! One attempt to get owed files into the archive.

use super::blocking;
use super::fetch::{Found, fetch};
use crate::clock;
use crate::postgres::jobs::archive;
use crate::postgres::pgdata::unarchived::Unarchived;
use crate::postgres::{PgContext, connect};
use proto::archive::{Debt, Ledger, WalFile};
use std::collections::BTreeSet;
use std::time::Duration;

/// No further file is begun after this time, so that the other members learn of the progress.
const LIMIT: Duration = Duration::from_secs(8);

/// More files than a tool uploads ahead of the oldest that waits.
const IN_TRANSIT: u64 = 256;

/// The agent cannot call an `archive_library`.
const COMMANDS: &str = "SELECT CASE WHEN pg_catalog.current_setting('archive_library', true) <> '' THEN '' \
    ELSE pg_catalog.current_setting('archive_command') END, pg_catalog.current_setting('restore_command')";

const ONLY_IN_PLACE: &str = "Without %p, archive_command reads only what is still in pg_wal";

fn takes_copies(command: &str) -> bool {
    command.contains("%p") || archive::is_placeholder(command)
}

/// What one attempt passes on to the next.
#[derive(Clone, Default)]
pub(super) struct Course {
    /// The last file that was tried. The next attempt goes on after it, since it may be a refused duplicate.
    tried: Option<WalFile>,
    /// The last file that was looked for, of those that no member has.
    asked: Option<WalFile>,
    /// What the operator must do, without a command's output, which is not for everybody to read.
    pub advice: Option<String>,
    /// Why the copies cannot be archived by the agents, however long they try.
    pub limit: Option<&'static str>,
    logged: bool,
}

pub(super) struct Attempt {
    pub ctx: PgContext,
    pub files: Unarchived,
    pub ledger: Ledger,
    /// The files that are left to PostgreSQL's archiver.
    pub queued: BTreeSet<WalFile>,
    /// The files that some member has.
    pub held: BTreeSet<WalFile>,
    /// The leader has archived a file of its own, so a refusal of an older one is no outage of the archive.
    pub command_works: bool,
    pub is_primary: bool,
    pub course: Course,
}

impl Attempt {
    /// Archives the files in `own`, and asks the archive for the `missing` ones, which a lost member may have archived.
    /// Returns the ledger if it has grown.
    pub async fn run(
        mut self,
        mut own: Vec<WalFile>,
        missing: Vec<Debt>,
    ) -> (Option<Ledger>, Course) {
        let before = self.ledger.clone();
        let Ok(Some((store, restore))) = tokio::time::timeout(LIMIT, self.commands()).await else {
            return (None, self.course);
        };
        self.course.limit = match store.as_str() {
            // A standby may get its command only with a promotion.
            "" if self.is_primary => Some("They have no archive_command to run"),
            "" => None,
            command => (!takes_copies(command)).then_some(ONLY_IN_PLACE),
        };
        self.look_for(&restore, &missing).await;
        let (until, tried) = (clock::now() + LIMIT, self.course.tried);
        own.retain(|file| !self.ledger.is_settled(*file));
        own.sort_by_key(|file| Some(*file) <= tried);
        for file in own.into_iter().take_while(|_| clock::now() < until) {
            self.course.tried = Some(file);
            if self.archive(&store, &restore, file).await {
                self.ledger.settle(file, file);
            }
        }
        (
            Some(self.ledger).filter(|ledger| *ledger != before),
            self.course,
        )
    }

    async fn commands(&self) -> Option<(String, String)> {
        let row = connect::superuser(&self.ctx)
            .await
            .ok()?
            .query_one(COMMANDS, &[])
            .await
            .ok()?;
        // A cluster that only reads its repository finds none of its own files there.
        if crate::backup::repository::only_reads(&self.ctx.config()).await {
            return Some((row.try_get(0).ok()?, String::new()));
        }
        Some((
            row.try_get(0).ok()?,
            archive::restore_command(&self.ctx).or(row
                .try_get(1)
                .ok()
                .map(crate::postgres::conf::limited::owners))?,
        ))
    }

    /// Asks for every file, because parallel uploads can leave a hole anywhere.
    async fn look_for(&mut self, restore: &str, missing: &[Debt]) {
        if restore.is_empty() {
            return;
        }
        let until = clock::now() + LIMIT;
        let done = self.course.asked.take();
        for debt in missing {
            self.settle_long_run(restore, *debt).await;
            for file in debt.files() {
                if Some(file) <= done || self.ledger.is_settled(file) || self.held.contains(&file) {
                    continue;
                }
                if self.is_archived(restore, file).await {
                    self.ledger.settle(file, file);
                }
                if clock::now() >= until {
                    self.course.asked = Some(file);
                    return;
                }
            }
        }
    }

    /// A timeline that no member has followed, such as another site's, is too long to fetch. Only its end was in transit.
    async fn settle_long_run(&mut self, restore: &str, debt: Debt) {
        if debt.count() <= IN_TRANSIT || self.ledger.tracks(debt.first.timeline) {
            return;
        }
        let last = WalFile {
            segment: debt.last.segment.map(|last| last - IN_TRANSIT),
            ..debt.last
        };
        if self.is_archived(restore, last).await && self.is_archived(restore, debt.first).await {
            self.ledger.settle(debt.first, last);
        }
    }

    /// A primary that dies during `cp` leaves a short file, which does not count.
    async fn is_archived(&mut self, restore: &str, file: WalFile) -> bool {
        if restore.is_empty() {
            return false;
        }
        let name = self.ledger.name(file);
        let found = fetch(&self.ctx.data_dir(), restore, &name, self.ledger.system()).await;
        self.course.advice = Some(match found {
            Ok(Found::Whole) => return true,
            Ok(Found::Nothing) | Err(_) => return false,
            Ok(Found::Short(bytes)) => {
                format!("The archive has only {bytes} bytes of {name}: delete that file there")
            }
            Ok(Found::Foreign) => format!("The archive's {name} belongs to another cluster"),
        });
        false
    }

    /// Returns whether the archive is known to have the file afterwards. That it can be fetched is not enough, because
    /// the command may have several destinations.
    async fn archive(&mut self, command: &str, restore: &str, file: WalFile) -> bool {
        if self.queued.contains(&file) && !self.is_archived(restore, file).await {
            return false;
        }
        let name = self.ledger.name(file);
        let stored = self.store(command, &name).await;
        let is_there = self.is_archived(restore, file).await;
        let error = match stored {
            Ok(()) if is_there || restore.is_empty() || archive::is_placeholder(command) => {
                tracing::info!(file = name, "archived a WAL file of a former leader");
                return true;
            }
            Ok(()) => String::from(
                "archive_command has succeeded, but restore_command does not fetch the whole file",
            ),
            Err(error) if is_there && self.command_works => {
                tracing::warn!(
                    error,
                    file = name,
                    "archive_command refuses a WAL file that the archive has already; if it has several destinations, check each"
                );
                return true;
            }
            Err(error) => error,
        };
        if !std::mem::replace(&mut self.course.logged, true) {
            tracing::warn!(
                error,
                file = name,
                "cannot archive a WAL file of a former leader; the agent will retry"
            );
        }
        false
    }

    async fn store(&mut self, command: &str, name: &str) -> Result<(), String> {
        // On the primary, a placeholder means that the cluster wants no archive.
        if command.is_empty() || (!self.is_primary && archive::is_placeholder(command)) {
            return Err(String::from("this member has no archive_command"));
        }
        let (files, offered) = (self.files.clone(), name.to_owned());
        let takes_copies = takes_copies(command);
        let offer = move || {
            (takes_copies || files.is_in_place(&offered))
                .then(|| files.offer(&offered))
                .transpose()
        };
        let Some(path) = blocking(offer).await.map_err(|error| error.to_string())? else {
            return Err(ONLY_IN_PLACE.into());
        };
        let stored = archive::store(&self.ctx.data_dir(), command, &path, name).await;
        let files = self.files.clone();
        let _ = tokio::task::spawn_blocking(move || files.withdraw()).await;
        stored
    }
}
