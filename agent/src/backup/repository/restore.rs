//! Restores the files of a backup.

use super::Repository;
use super::copy::{Progress, copy, path_option};
use super::run::Failed;
use anyhow::{Error, Result, bail};
use garden_config::Location;
use std::path::Path;
use tokio_util::sync::CancellationToken;

/// pgBackRest's exit status for an option that it does not know.
const UNKNOWN_OPTION: i32 = 31;

/// Its exit statuses for a file with a wrong checksum or format, for a missing file, for a backup that is gone, and for a
/// file that cannot be decrypted.
const BAD_FILE: [i32; 5] = [26, 29, 55, 75, 95];

/// Those for a file that cannot be opened or read. With S3, they stand for a broken connection.
const IO_ERROR: [i32; 2] = [41, 42];

/// Where and how the files of a backup are restored.
pub struct Destination<'a> {
    /// An empty directory.
    pub dir: &'a Path,
    /// Tablespaces go below this directory, or else to their original places.
    pub tablespaces: Option<&'a Path>,
    /// A directory that no other restore uses. Since version 2.56, a restore locks the whole stanza there.
    pub locks: &'a Path,
    /// Pages that were damaged at the time of the backup are restored, too.
    pub accept_damage: bool,
}

/// A file of the backup is missing or damaged. The text is pgBackRest's.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct Unreadable(pub String);

fn status(error: &Error) -> Option<i32> {
    error.downcast_ref::<Failed>()?.0
}

impl Repository {
    /// Writes the files of a backup, with recovery settings that the caller must replace.
    ///
    /// # Errors
    /// When the files are not complete: [`Unreadable`] if that is this backup's fault.
    pub async fn restore(
        &self,
        label: &str,
        to: &Destination<'_>,
        progress: &(dyn Fn(Progress) + Sync),
        cancel: &CancellationToken,
    ) -> Result<()> {
        // Newer versions would compare the backup with the latest timeline, which may be foreign.
        let set = format!("--set={label}");
        let mut call = self
            .call(&["restore", &set, "--target-timeline=current"])
            .await?;
        let places = [
            ("pg1-path", Some(to.dir)),
            ("tablespace-map-all", to.tablespaces),
            ("lock-path", Some(to.locks)),
        ];
        let places = places.map(|(name, path)| path.map(|path| path_option(name, path)));
        call.tool.args.extend(places.into_iter().flatten());
        let run = |more: &[&str]| copy(call.with(more), progress, &|_| {}, cancel);
        let restored = match to.accept_damage {
            // Versions before 2.60 do not know the option, and restore such pages anyway.
            true => match run(&["--no-checksum-page-error"]).await {
                Err(error) if status(&error) == Some(UNKNOWN_OPTION) => run(&[]).await,
                restored => restored,
            },
            false => run(&[]).await,
        };
        match restored {
            Ok(()) => Ok(()),
            Err(error) if self.is_fault_of_backup(&error, cancel).await => {
                Err(Unreadable(error.to_string()).into())
            }
            Err(error) => bail!("cannot restore {label} from {}: {error:#}", self.location),
        }
    }

    /// All files are missing or unreadable if a share is lost, so the repository itself must still be there.
    async fn is_fault_of_backup(&self, error: &Error, cancel: &CancellationToken) -> bool {
        let is_directory = matches!(self.location, Location::Directory(_));
        let is_about_file =
            |code| BAD_FILE.contains(&code) || is_directory && IO_ERROR.contains(&code);
        status(error).is_some_and(is_about_file)
            && (self.catalog(cancel).await).is_ok_and(|catalog| !catalog.backups.is_empty())
    }
}
