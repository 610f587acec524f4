//! Lets the disk write a clone while it arrives. Linux would keep up to a tenth of the memory for the final sync, during
//! which the link and the source are idle.
//!
//! The worst case: a page that changes after it was written is written twice. Nothing here makes the clone durable.
#![expect(unsafe_code, reason = "nix and rustix lack sync_file_range")]

use crate::postgres::pgdata;
use nix::libc;
use std::fs::File;
use std::os::fd::AsRawFd;
use std::path::Path;

/// Smaller files are many, and hold little of the data.
const BYTES_MIN: u64 = 1 << 20;

/// Starts to write the large files below `dir`, and returns the size of all files. Does blocking I/O.
pub(super) fn start(dir: &Path) -> u64 {
    pgdata::measure(dir, |entry, meta| {
        if meta.is_file()
            && meta.len() >= BYTES_MIN
            && let Ok(file) = File::open(entry.path())
        {
            // An `fsync`, or a flag that waits, would take a write error away from the final sync, which must report it.
            // SAFETY: the descriptor is open, and the call uses no memory of this process.
            unsafe { libc::sync_file_range(file.as_raw_fd(), 0, 0, libc::SYNC_FILE_RANGE_WRITE) };
        }
    })
}
