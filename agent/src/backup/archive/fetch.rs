//! Finds out with `restore_command` whether the archive has a file.

use super::blocking;
use crate::postgres::jobs::archive;
use crate::postgres::tool;
use proto::ids::SystemId;
use std::fs::{self, File};
use std::io;
use std::os::unix::fs::FileExt;
use std::path::Path;
use tokio::sync::Mutex;
use tokio_util::sync::CancellationToken;

/// The destination. WAL-G's daemon can write only below the data directory.
const DIR: &str = "pg_wal/garden.fetched";

/// Where the first page of a segment has the system identifier, and the size of a segment.
const SYSTEM_OFFSET: u64 = 24;
const SIZE_OFFSET: u64 = 32;

/// Held while [`DIR`] is in use.
static TURN: Mutex<()> = Mutex::const_new(());

/// What the archive has under a name.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Found {
    Nothing,
    /// A truncated file of this many bytes.
    Short(u64),
    /// A segment of another cluster, such as this one before a major upgrade.
    Foreign,
    Whole,
}

/// Fetches a file of the cluster `system`, and removes it again. Fails if the local disk does.
pub(crate) async fn fetch(
    data_dir: &Path,
    restore: &str,
    name: &str,
    system: Option<SystemId>,
) -> io::Result<Found> {
    let _turn = TURN.lock().await;
    let dir = data_dir.join(DIR);
    let created = dir.clone();
    blocking(move || {
        remove(&created);
        fs::create_dir(&created).or_else(|error| created.is_dir().then_some(()).ok_or(error))
    })
    .await?;
    let script = archive::script(data_dir, restore, &format!("{DIR}/{name}"), name);
    let succeeded = tool::succeed(script, &CancellationToken::new())
        .await
        .is_ok();
    let file = dir.join(name);
    blocking(move || {
        let found = match succeeded && file.exists() {
            true => examine(&file, system),
            false => Ok(Found::Nothing),
        };
        remove(&dir);
        found
    })
    .await
}

fn examine(path: &Path, system: Option<SystemId>) -> io::Result<Found> {
    let file = File::open(path)?;
    let bytes = file.metadata()?.len();
    if path.extension().is_some() && bytes > 0 {
        return Ok(Found::Whole);
    }
    let mut size = [0; 4];
    if file.read_exact_at(&mut size, SIZE_OFFSET).is_err()
        || bytes < u64::from(u32::from_ne_bytes(size))
    {
        return Ok(Found::Short(bytes));
    }
    let mut id = [0; 8];
    file.read_exact_at(&mut id, SYSTEM_OFFSET)?;
    Ok(match system {
        Some(system) if system != SystemId(u64::from_ne_bytes(id)) => Found::Foreign,
        _ => Found::Whole,
    })
}

/// Removes what WAL-G has prefetched after its command had ended. Does blocking I/O.
pub(super) fn sweep(data_dir: &Path) {
    if let Ok(_turn) = TURN.try_lock() {
        remove(&data_dir.join(DIR));
    }
}

fn remove(dir: &Path) {
    // The next sweep removes what is still being written.
    let _ = fs::remove_dir_all(dir);
}
