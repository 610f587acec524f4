//! File access with a time limit, so that a stalled disk does not stall the caller.

use std::fs::File;
use std::io::{self, Read};
use std::path::Path;
use std::time::Duration;

/// How long a look at the data directory may take before the disk counts as hung.
pub const DISK_LIMIT: Duration = Duration::from_secs(2);

/// Runs blocking work on the disk in another thread; `None` when it did not end within the limit (the
/// thread then stays behind until the disk answers).
pub async fn on_disk<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> Option<T> {
    let job = tokio::task::spawn_blocking(work);
    tokio::time::timeout(DISK_LIMIT, job).await.ok()?.ok()
}

/// No small file of ours, and none of PostgreSQL's that we read whole, is longer.
const SMALL_FILE_BYTES_MAX: u64 = 4 << 20;

/// The content of a small file; `None` when there is none.
pub fn read_small(path: &Path) -> io::Result<Option<Vec<u8>>> {
    let file = match File::open(path) {
        Ok(file) => file,
        Err(err) if err.kind() == io::ErrorKind::NotFound => return Ok(None),
        Err(err) => return Err(err),
    };
    let mut content = Vec::new();
    file.take(SMALL_FILE_BYTES_MAX + 1)
        .read_to_end(&mut content)?;
    if content.len() as u64 > SMALL_FILE_BYTES_MAX {
        return Err(io::Error::new(
            io::ErrorKind::InvalidData,
            "unreasonably long",
        ));
    }
    Ok(Some(content))
}
