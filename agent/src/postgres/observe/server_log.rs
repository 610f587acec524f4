//! Reads the end of PostgreSQL's log. That is possible only with `logging_collector`; otherwise the messages go to the
//! standard error of the guardian, which nobody can read back. All functions do blocking I/O.

use garden_client::disk;
use std::io::{Read, Seek, SeekFrom};
use std::path::Path;
use std::time::SystemTime;

/// How many bytes are read.
const TAIL: u64 = 16 << 10;

/// The last lines, unless nothing was written after `since`.
pub(crate) fn tail(data_dir: &Path, since: SystemTime) -> Option<String> {
    // A line looks like "stderr log/postgresql.log"; see "Error Reporting and Logging" in PostgreSQL's manual.
    let named = disk::read_small(&data_dir.join("current_logfiles")).ok()??;
    let named = String::from_utf8_lossy(&named);
    let path = named
        .lines()
        .find_map(|line| line.strip_prefix("stderr "))?;
    let mut file = std::fs::File::open(data_dir.join(path)).ok()?;
    let meta = file.metadata().ok()?;
    if meta.modified().ok()? < since {
        return None;
    }
    file.seek(SeekFrom::Start(meta.len().saturating_sub(TAIL)))
        .ok()?;
    let mut bytes = Vec::new();
    file.take(TAIL).read_to_end(&mut bytes).ok()?;
    Some(String::from_utf8_lossy(&bytes).into_owned())
}
