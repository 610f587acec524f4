//! Ends the wait for a WAL file that the repository delivers, but that is damaged. The recovery then meets a gap. Any
//! other error of the archive is still repeated.
//!
//! The worst case: a storage that fails every second request for one file is taken for damage. The recovery then
//! refuses to end there, unless the owner has accepted a short one.

use super::{Private, Request, Source};
use crate::postgres::conf::limited::quoted;
use crate::postgres::fetch_wal;
use std::convert::Infallible;
use std::path::Path;
use std::time::Duration;

const EVERY: Duration = Duration::from_millis(500);

/// A file in the work directory whose name begins so makes that segment count as missing.
const PREFIX: &str = "damaged-";

/// `command`, which reports a damaged segment as missing.
pub(super) fn skipping(command: &str, work: &Path) -> String {
    let prefix = work.join(PREFIX).to_string_lossy().replace('%', "%%");
    format!("test ! -e {}%f && {command}", quoted(&prefix))
}

/// Examines each file for which the recovery waits.
pub(super) async fn watch(copy: &Private, request: &Request) -> Infallible {
    loop {
        tokio::time::sleep(EVERY).await;
        let (Source::Repository(repository), Some(name)) =
            (&request.source, fetch_wal::failing(&copy.work))
        else {
            continue;
        };
        let verdict = copy.work.join(format!("{PREFIX}{name}"));
        if !verdict.exists()
            && repository
                .is_damaged(&name, &request.dir, &copy.programs.cancel)
                .await
        {
            // Without the file, the recovery only waits longer, and fails with the archive's message.
            let _ = std::fs::write(verdict, "");
        }
    }
}

/// The names of the damaged segments that the recovery has met.
pub(super) fn found(work: &Path) -> Vec<String> {
    let entries = std::fs::read_dir(work).into_iter().flatten().flatten();
    let name = |entry: std::fs::DirEntry| {
        Some(entry.file_name().to_str()?.strip_prefix(PREFIX)?.to_owned())
    };
    entries.filter_map(name).collect()
}

/// Forgets the verdicts of an earlier recovery, because a file may have been repaired.
pub(super) fn forget(work: &Path) -> std::io::Result<()> {
    let mut all = found(work).into_iter();
    all.try_for_each(|name| std::fs::remove_file(work.join(format!("{PREFIX}{name}"))))
}
