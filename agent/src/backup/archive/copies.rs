//! Decides which WAL files are copied aside before a checkpoint recycles them, and which copies are removed.

use super::Server;
use crate::postgres::pgdata::unarchived::Unarchived;
use proto::archive::{Ledger, WalFile};
use std::collections::BTreeSet;
use std::io;
use std::sync::Once;
use std::time::Duration;

/// A working archiver is done with a segment within this time, so younger ones of the current timeline are not copied.
const PATIENCE: Duration = Duration::from_secs(10);

/// How long the partial segment of a promotion may hold up the archiver.
const PARTIAL_LIMIT: Duration = Duration::from_secs(30);

/// Two members that are promoted from one segment both archive it as `.partial`. Most commands refuse the second file,
/// and the archiver never gets past it. No recovery reads such a file, so the worst case is an archive without it.
fn skip_stuck_partials(files: &Unarchived) -> io::Result<()> {
    for name in files.stuck_partials(PARTIAL_LIMIT)? {
        tracing::warn!(
            "{name} is not archived, and holds up later WAL: skipping it, because no recovery needs it"
        );
        files.mark_done(&name);
    }
    Ok(())
}

/// Keeps copies of the oldest owed files, of `limit` bytes at most. Returns the owed files of ended timelines that
/// this member has, in `pg_wal` or as a copy. Does blocking I/O.
pub(super) fn adjust(
    files: &Unarchived,
    ledger: &Ledger,
    server: &Server,
    limit: u64,
) -> io::Result<BTreeSet<WalFile>> {
    let (current, size) = (server.history.timeline, ledger.segment_bytes());
    let debts = ledger.debts(&server.history, server.position);
    let is_owed = |file: &WalFile| debts.iter().any(|debt| debt.contains(*file));
    let mut ready = files.ready(ledger)?;
    for file in ready
        .iter()
        .filter(|file| file.timeline < current && ledger.is_settled(**file))
    {
        files.mark_done(&ledger.name(*file));
    }
    if server.is_primary {
        skip_stuck_partials(files)?;
    }
    // A primary recycles nothing that waits for its archiver.
    ready.retain(|_| server.is_primary);
    // A restarted standby's position is too low at first, so the end of its timeline is unknown.
    let is_obsolete =
        |file: &WalFile| ledger.is_settled(*file) || (file.timeline < current && !is_owed(file));
    let mut copied = evict(files, ledger, limit, is_obsolete)?;
    if debts.is_empty() {
        return Ok(BTreeSet::new());
    }
    let mut present = files.complete(ledger)?;
    present.retain(|file| is_owed(file) && file.segment < Some(server.position.0 / size));
    for file in (&present - &copied)
        .difference(&ready)
        .filter(|file| file.segment.is_some())
    {
        let name = ledger.name(*file);
        let is_young = file.timeline == current && files.age(&name) < PATIENCE;
        if is_young || (copied.len() as u64 + 1) * size > limit || !files.has_room(2 * size) {
            break;
        }
        match files.copy(&name) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => continue,
            result => result?,
        }
        copied.insert(*file);
    }
    Ok(present
        .union(&copied)
        .filter(|file| file.timeline < current)
        .copied()
        .collect())
}

/// Removes obsolete copies, and the newest ones beyond `limit` bytes or on a crowded disk. Returns the others.
///
/// A pinned copy stays until it is settled, also if the agents do not know that they owe it. The worst case: it never is,
/// and takes a part of `limit` until the operator deletes it.
pub(super) fn evict(
    files: &Unarchived,
    ledger: &Ledger,
    limit: u64,
    is_obsolete: impl Fn(&WalFile) -> bool,
) -> io::Result<BTreeSet<WalFile>> {
    static WARNED: Once = Once::new();
    let mut pinned = files.pinned()?;
    pinned.retain(|file| !ledger.is_settled(*file));
    let (mut obsolete, mut copied): (BTreeSet<_>, BTreeSet<_>) =
        files.copied(ledger).into_iter().partition(is_obsolete);
    for file in obsolete.extract_if(.., |file| pinned.contains(file)) {
        WARNED.call_once(|| warn_of_copies(files));
        copied.insert(file);
    }
    for file in obsolete {
        files.remove(&ledger.name(file))?;
    }
    let mut spare = &copied - &pinned;
    while (copied.len() as u64 * ledger.segment_bytes() > limit || !files.has_room(0))
        && let Some(file) = spare.pop_last()
    {
        copied.remove(&file);
        files.remove(&ledger.name(file))?;
    }
    Ok(copied)
}

/// Removes the directory once `archive_mode` is no longer `on`. Copies stay unless the mode `is_off`, because the
/// archive may still need them. Does blocking I/O.
pub(super) fn retire(files: &Unarchived, is_off: bool) -> io::Result<()> {
    if is_off || files.copied(&Ledger::default()).is_empty() {
        return files.clear();
    }
    warn_of_copies(files);
    Ok(())
}

fn warn_of_copies(files: &Unarchived) {
    tracing::warn!(
        "{} has WAL that the archive may lack: archive it by hand, and delete it",
        files.copies.display()
    );
}

#[cfg(test)]
mod tests {
    use super::*;
    use proto::ids::SystemId;
    use std::fs;

    fn name(number: u32) -> String {
        format!("00000001{number:016X}")
    }

    /// Copies of the segments 1 and 2, of which the second is pinned.
    fn copies(root: &tempfile::TempDir) -> (Unarchived, Ledger) {
        let wal = root.path().join("data/pg_wal");
        fs::create_dir_all(wal.join("archive_status")).expect("created");
        for file in [
            name(1),
            name(2),
            format!("archive_status/{}.ready", name(2)),
        ] {
            fs::write(wal.join(file), "").expect("written");
        }
        let files = Unarchived::of(&root.path().join("data"));
        let ledger = Ledger::new(SystemId(7), 1 << 20);
        let are_owed = files.copy_all(ledger.clone(), None, u64::MAX);
        assert!(!are_owed.expect("copied"), "no primary has reported");
        files.copy(&name(1)).expect("copied");
        (files, ledger)
    }

    #[test]
    fn a_copy_whose_original_is_given_up_stays_until_it_is_archived() {
        // The disk lacks space, or the agents do not know that they owe the files.
        for (limit, is_obsolete) in [(0, false), (u64::MAX, true)] {
            let root = tempfile::tempdir().expect("a temporary directory");
            let (files, mut ledger) = copies(&root);
            let kept = evict(&files, &ledger, limit, |_| is_obsolete).expect("evicted");
            let names: Vec<_> = kept.iter().map(|file| ledger.name(*file)).collect();
            assert_eq!(names, [name(2)]);
            kept.iter().for_each(|file| ledger.settle(*file, *file));
            evict(&files, &ledger, limit, |_| true).expect("evicted");
            assert!(files.copied(&ledger).is_empty());
        }
    }

    #[test]
    fn such_a_copy_outlasts_the_end_of_archiving_and_of_its_cluster() {
        let ends: [fn(&Unarchived) -> io::Result<()>; 2] = [
            |files| retire(files, true),
            |files| {
                let mut other = Ledger::new(SystemId(8), 1 << 20);
                files.record(&mut other, &proto::wal::TimelineHistory::first(), None)
            },
        ];
        for end in ends {
            let root = tempfile::tempdir().expect("a temporary directory");
            let (files, ledger) = copies(&root);
            end(&files).expect("ended");
            assert!(files.copied(&ledger).is_empty());
            let left = fs::read_dir(files.copies.with_extension("left")).expect("listed");
            let left =
                left.flat_map(|dir| fs::read_dir(dir.expect("read").path()).expect("listed"));
            let left: Vec<_> = left.map(|file| file.expect("read").file_name()).collect();
            assert_eq!(left, [name(2).as_str()]);
        }
    }
}
