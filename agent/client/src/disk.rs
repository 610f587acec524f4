//! File access with a time limit, so that a stalled disk does not stall the caller.

use std::fs::File;
use std::io::{self, Read};
use std::path::Path;
use std::time::Duration;

/// Timeout for an access to the data directory, after which the disk counts as stalled.
pub const DISK_LIMIT: Duration = Duration::from_secs(2);

/// Runs blocking disk I/O in another thread. Returns `None` after [`DISK_LIMIT`]; the thread then stays blocked until
/// the disk responds.
pub async fn on_disk<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> Option<T> {
    let job = tokio::task::spawn_blocking(work);
    tokio::time::timeout(DISK_LIMIT, job).await.ok()?.ok()
}

/// Size limit for files that are read into memory at once.
const SMALL_FILE_BYTES_MAX: u64 = 4 << 20;

/// Reads a file of at most 4 MiB; `None` if the file does not exist. A larger file is an error.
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
