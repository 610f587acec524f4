//! Recognizes the temporary `pg_hba.conf` of a custom bootstrap.

use std::path::Path;

/// The first line of that file.
pub const BOOTSTRAP_HEADER: &str = "# Written by garden-agent for the time of the bootstrap only.";

/// Whether this is that file. Does blocking I/O.
pub fn is_bootstrap_hba(path: &Path) -> bool {
    let text = garden_client::disk::read_small(path).ok().flatten();
    text.is_some_and(|text| text.starts_with(BOOTSTRAP_HEADER.as_bytes()))
}
