//! One attempt to get owed files into the archive.

use super::blocking;
use crate::clock;
use crate::postgres::jobs::archive;
use crate::postgres::pgdata::unarchived::Unarchived;
use crate::postgres::{PgContext, connect};
use proto::archive::{Debt, Ledger, WalFile};
use std::collections::BTreeSet;
use std::time::Duration;
use tokio_util::sync::CancellationToken;

/// No further file is begun after this time, so that the other members learn of the progress.
const LIMIT: Duration = Duration::from_secs(8);

/// The agent cannot call an `archive_library`.
const COMMANDS: &str = "SELECT CASE WHEN pg_catalog.current_setting('archive_library', true) <> '' THEN '' \
    ELSE pg_catalog.current_setting('archive_command') END, pg_catalog.current_setting('restore_command')";

/// What one attempt passes on to the next.
#[derive(Clone, Copy, Default)]
pub(super) struct Course {
    /// The last file that was tried. The next attempt goes on after it, since it may be a refused duplicate.
    tried: Option<WalFile>,
    logged: bool,
}

pub(super) struct Attempt {
    pub ctx: PgContext,
    pub files: Unarchived,
    pub ledger: Ledger,
    /// The files that are left to PostgreSQL's archiver.
    pub queued: BTreeSet<WalFile>,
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
        for debt in missing {
            // PostgreSQL archives in order, so the files between them are there too.
            if self.is_archived(&restore, debt.last).await
                && self.is_archived(&restore, debt.first).await
            {
                self.ledger.settle(debt.first, debt.last);
            }
        }
        let (until, tried) = (clock::now() + LIMIT, self.course.tried);
        own.retain(|file| !self.ledger.is_settled(*file));
        own.sort_by_key(|file| Some(*file) <= tried);
        for file in own.into_iter().take_while(|_| clock::now() < until) {
            self.course.tried = Some(file);
            if self.is_archived(&restore, file).await
                || (!self.queued.contains(&file) && self.archive(&store, file).await)
            {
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
        Some((
            row.try_get(0).ok()?,
            archive::restore_command(&self.ctx).or(row.try_get(1).ok())?,
        ))
    }

    /// A primary that dies during `cp` leaves a short file, which does not count.
    async fn is_archived(&self, restore: &str, file: WalFile) -> bool {
        let (dir, name, never) = (
            self.ctx.data_dir(),
            self.ledger.name(file),
            CancellationToken::new(),
        );
        let to = self
            .files
            .copies
            .join("fetched")
            .to_string_lossy()
            .into_owned();
        let least = file.segment.map_or(1, |_| self.ledger.segment_bytes());
        let fetch =
            archive::fetched_bytes(&dir, restore, (&name, &to), archive::ONE_FILE_LIMIT, &never);
        !restore.is_empty() && fetch.await.is_ok_and(|bytes| bytes >= Some(least))
    }

    async fn archive(&mut self, command: &str, file: WalFile) -> bool {
        let name = self.ledger.name(file);
        let stored = self.store(command, &name).await;
        match &stored {
            Ok(()) => tracing::info!(file = name, "archived a WAL file of a former leader"),
            Err(error) if !std::mem::replace(&mut self.course.logged, true) => tracing::warn!(
                error,
                file = name,
                "cannot archive a WAL file of a former leader; the agent will retry"
            ),
            Err(_) => {}
        }
        stored.is_ok()
    }

    async fn store(&self, command: &str, name: &str) -> Result<(), String> {
        // On the primary, a placeholder means that the cluster wants no archive.
        if command.is_empty() || (!self.is_primary && archive::is_placeholder(command)) {
            return Err(String::from("this member has no archive_command"));
        }
        let (files, offered) = (self.files.clone(), name.to_owned());
        let path = blocking(move || files.offer(&offered))
            .await
            .map_err(|error| error.to_string())?;
        let stored = archive::store(&self.ctx.data_dir(), command, &path, name).await;
        let files = self.files.clone();
        let _ = tokio::task::spawn_blocking(move || files.withdraw()).await;
        stored
    }
}
