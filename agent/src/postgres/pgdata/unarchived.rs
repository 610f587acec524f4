//! `DATA_DIR.garden/unarchived`: the ledger of the archive, and copies of the WAL that the archive lacks. PostgreSQL
//! overwrites recycled segments, so hard links would not do. All functions do blocking I/O.

use super::files::{copy_durably, has_room, remove_durably, sync_parent, write_durably};
use super::wal_end;
use proto::archive::{Ledger, WalFile};
use proto::wal::{Lsn, Timeline, TimelineHistory};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::fs::{self, DirBuilder};
use std::io;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::sync::{Mutex, PoisonError};
use std::time::Duration;
use tokio_util::sync::CancellationToken;

/// The directory in `pg_wal` from which `archive_command` reads a copy. Some tools refuse any path outside the data directory.
const OFFERED: &str = "garden.offered";

/// The ledger's file among the copies.
const LEDGER: &str = "ledger.json";

/// Held while the ledger's file is read and rewritten.
static UPDATE: Mutex<()> = Mutex::new(());

#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
struct Stored {
    ledger: Ledger,
    /// The timeline that this server has written, while its `.done` files mean "archived". On a standby, and after a
    /// rewind, they only mean "complete".
    wrote: Option<Timeline>,
    /// Copies whose originals a rewind or a clone has removed. They may exist nowhere else.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pinned: BTreeSet<WalFile>,
}

/// The WAL files of a member.
#[derive(Clone, Debug)]
pub(crate) struct Unarchived {
    wal: PathBuf,
    pub copies: PathBuf,
    /// No further segment is copied once this has fired.
    pub cancel: CancellationToken,
}

fn list(dir: &Path, ledger: &Ledger, suffix: &str) -> io::Result<BTreeSet<WalFile>> {
    let mut found = BTreeSet::new();
    for entry in fs::read_dir(dir)? {
        let name = entry?.file_name();
        found.extend(
            name.to_str()
                .and_then(|name| ledger.parse(name.strip_suffix(suffix)?)),
        );
    }
    Ok(found)
}

impl Unarchived {
    pub fn of(data_dir: &Path) -> Self {
        Self {
            wal: data_dir.join("pg_wal"),
            copies: crate::journal::path(data_dir).with_file_name("unarchived"),
            cancel: CancellationToken::new(),
        }
    }

    fn create(&self) -> io::Result<()> {
        DirBuilder::new()
            .recursive(true)
            .mode(0o700)
            .create(&self.copies)
    }

    /// Removes the ledger and the copies, except that pinned ones are left to the operator.
    pub fn clear(&self) -> io::Result<()> {
        let text = fs::read(self.copies.join(LEDGER)).unwrap_or_default();
        let stored: Stored = serde_json::from_slice(&text).unwrap_or_default();
        for file in &stored.pinned {
            self.leave(&stored.ledger.name(*file))?;
        }
        match self.copies.exists() {
            true => fs::remove_dir_all(&self.copies),
            false => Ok(()),
        }
    }

    /// Moves a pinned copy that no agent will archive to `unarchived.left`. Its name may come to stand for other WAL, so
    /// each minute has its own directory.
    fn leave(&self, name: &str) -> io::Result<()> {
        let from = self.copies.join(name);
        if !from.try_exists()? {
            return Ok(());
        }
        let dir = self.copies.with_extension("left");
        let dir = dir.join(crate::clock::wall().0.div_euclid(60_000).to_string());
        DirBuilder::new().recursive(true).mode(0o700).create(&dir)?;
        let to = dir.join(name);
        fs::rename(from, &to)?;
        to.ancestors().take(3).try_for_each(sync_parent)?;
        tracing::warn!(
            "no agent will archive {}, which may exist nowhere else: archive it by hand if you need it, and delete it",
            to.display()
        );
        Ok(())
    }

    fn update(&self, change: impl FnOnce(&mut Stored) -> io::Result<()>) -> io::Result<()> {
        let _turn = UPDATE.lock().unwrap_or_else(PoisonError::into_inner);
        let path = self.copies.join(LEDGER);
        // The other members replace a ledger that is lost.
        let before: Stored =
            serde_json::from_slice(&fs::read(&path).unwrap_or_default()).unwrap_or_default();
        let mut stored = before.clone();
        change(&mut stored)?;
        if stored == before {
            return Ok(());
        }
        self.create()?;
        write_durably(&path, &serde_json::to_vec(&stored)?, 0o600)
    }

    /// Adds the stored ledger and the progress of the local archiver to `ledger`, and stores the result. `writes` is the
    /// position of a running primary.
    pub fn record(
        &self,
        ledger: &mut Ledger,
        history: &TimelineHistory,
        writes: Option<Lsn>,
    ) -> io::Result<()> {
        self.update(|stored| {
            if !ledger.is_of_same_cluster(&stored.ledger) {
                *stored = Stored::default();
                self.clear()?;
            }
            let wrote = writes.map(|_| history.timeline);
            if stored.wrote != wrote {
                self.close(stored)?;
            }
            let replaced = [stored.ledger.follow(history), ledger.follow(history)].concat();
            for file in self
                .copied(ledger)
                .into_iter()
                .filter(|file| replaced.contains(&file.timeline))
            {
                match stored.pinned.remove(&file) {
                    true => self.leave(&ledger.name(file))?,
                    false => self.remove(&ledger.name(file))?,
                }
            }
            ledger.merge(&stored.ledger);
            if let Some(position) = writes {
                ledger.archiver_reached(history.timeline, position, &self.waiting(ledger)?);
            }
            ledger.follow(history);
            (stored.ledger, stored.wrote) = (ledger.clone(), wrote);
            stored.pinned.retain(|file| !ledger.is_settled(*file));
            Ok(())
        })
    }

    /// Adds to `ledger` what is stored, and what the server has archived before it stopped. Writes nothing, because the
    /// disk may be full.
    pub fn recall(&self, ledger: &mut Ledger, history: &TimelineHistory) -> io::Result<()> {
        let text = fs::read(self.copies.join(LEDGER)).unwrap_or_default();
        let mut stored: Stored = serde_json::from_slice(&text).unwrap_or_default();
        self.close(&mut stored)?;
        stored.ledger.follow(history);
        ledger.follow(history);
        ledger.merge(&stored.ledger);
        ledger.follow(history);
        Ok(())
    }

    /// Stores what this former primary has archived in its last seconds.
    pub fn before_rewind(&self) -> io::Result<()> {
        self.update(|stored| self.close(stored))
    }

    fn close(&self, stored: &mut Stored) -> io::Result<()> {
        let (Some(timeline), ledger) = (stored.wrote.take(), &mut stored.ledger) else {
            return Ok(());
        };
        let done = list(&self.wal.join("archive_status"), ledger, ".done")?;
        if let Some(last) = done
            .iter()
            .rfind(|file| file.timeline == timeline)
            .and_then(|file| file.segment)
        {
            let ready = self.ready(ledger)?;
            ledger.archiver_reached(timeline, Lsn((last + 1) * ledger.segment_bytes()), &ready);
        }
        Ok(())
    }

    /// The files that a primary has not archived. A power cut can lose a `.ready` file, which PostgreSQL recreates much
    /// later. Before the first report, a segment without a status is from the time without archiving.
    fn waiting(&self, ledger: &Ledger) -> io::Result<BTreeSet<WalFile>> {
        let mut unmarked = &list(&self.wal, ledger, "")?
            - &list(&self.wal.join("archive_status"), ledger, ".done")?;
        unmarked.retain(|file| {
            file.segment.is_some() && ledger.tracks(file.timeline) && !ledger.is_settled(*file)
        });
        Ok(&unmarked | &self.ready(ledger)?)
    }

    /// The files that PostgreSQL archives when it runs as a primary.
    pub fn ready(&self, ledger: &Ledger) -> io::Result<BTreeSet<WalFile>> {
        list(&self.wal.join("archive_status"), ledger, ".ready")
    }

    /// The segments and history files in `pg_wal`.
    pub fn present(&self, ledger: &Ledger) -> io::Result<BTreeSet<WalFile>> {
        list(&self.wal, ledger, "")
    }

    /// Removes an archived segment from `pg_wal`, unless a checkpoint was quicker. Without its status, a segment would
    /// be archived again, so that goes last.
    pub fn discard(&self, name: &str) -> io::Result<()> {
        remove_durably(&self.wal.join(name))?;
        remove_durably(&self.wal.join(format!("archive_status/{name}.done")))
    }

    /// Whether `pg_wal` lacks room for two more segments. `false` if that is unknown.
    pub fn is_full(&self) -> bool {
        let Ok(disk) = nix::sys::statvfs::statvfs(&self.wal) else {
            return false;
        };
        let free = disk.blocks_available().saturating_mul(disk.fragment_size());
        // Segments have at most 1 GB, so a larger space spares the look at the directory.
        let is_small = || free < 2 * super::segment_bytes(&self.wal).max(16 << 20);
        disk.blocks() > 0 && free < 2 << 30 && is_small()
    }

    /// Whether `pg_wal` has less than the disk's reserve.
    pub fn is_crowded(&self) -> bool {
        !has_room(&self.wal, 0).unwrap_or(true)
    }

    /// Keeps PostgreSQL from archiving a file again, which many commands refuse for ever.
    pub fn mark_done(&self, name: &str) {
        let status = |suffix| self.wal.join(format!("archive_status/{name}.{suffix}"));
        // The archiver or a restartpoint may have been quicker.
        let _ = fs::rename(status("ready"), status("done"));
    }

    /// The partial segments that have waited for the archiver for longer than `limit`.
    pub fn stuck_partials(&self, limit: Duration) -> io::Result<Vec<String>> {
        let mut stuck = Vec::new();
        for entry in fs::read_dir(self.wal.join("archive_status"))? {
            let mark = entry?.file_name().to_string_lossy().into_owned();
            if mark.ends_with(".partial.ready")
                && (limit..Duration::MAX).contains(&self.age(&format!("archive_status/{mark}")))
            {
                stuck.extend(mark.strip_suffix(".ready").map(str::to_owned));
            }
        }
        Ok(stuck)
    }

    /// The files in `pg_wal` that are complete if the server's position is past them. A recycled segment has a valid name
    /// too, but no status file. Nor has a switched segment whose primary died while it sent the padding.
    pub fn complete(&self, ledger: &Ledger) -> io::Result<BTreeSet<WalFile>> {
        let known =
            &self.ready(ledger)? | &list(&self.wal.join("archive_status"), ledger, ".done")?;
        let mut files = list(&self.wal, ledger, "")?;
        let is_written = |file: WalFile| {
            wal_end::written(&self.wal, &ledger.name(file), ledger.segment_bytes()).is_some()
        };
        files.retain(|file| file.segment.is_none() || known.contains(file) || is_written(*file));
        Ok(files)
    }

    pub fn copied(&self, ledger: &Ledger) -> BTreeSet<WalFile> {
        list(&self.copies, ledger, "").unwrap_or_default()
    }

    /// The time since a file in `pg_wal` was last written; the maximum if that is unknown.
    pub fn age(&self, name: &str) -> Duration {
        let written = fs::metadata(self.wal.join(name)).and_then(|meta| meta.modified());
        written
            .ok()
            .and_then(|at| at.elapsed().ok())
            .unwrap_or(Duration::MAX)
    }

    /// Whether the disk has this many bytes to spare.
    pub fn has_room(&self, bytes: u64) -> bool {
        has_room(&self.copies, bytes).unwrap_or(false)
    }

    /// Copies aside each complete segment before `fork` that the archive is not known to have, as the data directory
    /// is about to be given up. Fails if the copies would exceed `limit` bytes. `ledger` is an empty one of this cluster.
    /// Returns whether the agents know that they owe all of them: Patroni, for one, reports nothing on its timelines.
    pub fn copy_all(
        &self,
        mut ledger: Ledger,
        fork: Option<(Timeline, Lsn)>,
        limit: u64,
    ) -> io::Result<bool> {
        // A lost ledger would count every segment of a standby as archived.
        match fs::read(self.copies.join(LEDGER)) {
            Err(err) if err.kind() == io::ErrorKind::NotFound => {}
            read => drop(serde_json::from_slice::<Stored>(&read?)?),
        }
        self.update(|stored| {
            self.close(stored)?;
            ledger.merge(&stored.ledger);
            Ok(())
        })?;
        let size = ledger.segment_bytes();
        // On a standby, `.done` only means "complete".
        let mut lacking = list(&self.wal.join("archive_status"), &ledger, ".done")?;
        lacking.retain(|file| ledger.tracks(file.timeline));
        lacking.extend(self.ready(&ledger)?);
        let is_shared = |file: &WalFile| {
            let before = |(timeline, at): (Timeline, Lsn)| {
                file.timeline <= timeline && file.segment < Some(at.0 / size)
            };
            file.segment.is_some() && fork.is_none_or(before)
        };
        lacking.retain(|file| is_shared(file) && !ledger.is_settled(*file));
        let (copied, needed) = (
            self.copied(&ledger),
            &lacking & &list(&self.wal, &ledger, "")?,
        );
        let are_owed = needed.iter().all(|file| ledger.tracks(file.timeline));
        self.update(|stored| {
            stored.pinned.extend(&needed);
            // The pins need the size of a segment for their names.
            if !needed.is_empty() && stored.ledger == Ledger::default() {
                stored.ledger.clone_from(&ledger);
            }
            Ok(())
        })?;
        let lacking = &needed - &copied;
        if lacking.is_empty() {
            return Ok(are_owed);
        }
        if (copied.len() + lacking.len()) as u64 * size > limit {
            let why = "it is larger than garden.unarchived_wal_max_mb";
            return Err(io::Error::other(why));
        }
        self.create()?;
        if !self.has_room((lacking.len() as u64 + 1) * size) {
            return Err(io::Error::other("the disk has too little free space"));
        }
        let mut names = lacking.into_iter().map(|file| ledger.name(file));
        names.try_for_each(|name| self.copy(&name))?;
        Ok(are_owed)
    }

    /// The copies that stay until they are archived, even if the disk is crowded.
    pub fn pinned(&self) -> io::Result<BTreeSet<WalFile>> {
        let mut pinned = BTreeSet::new();
        self.update(|stored| {
            pinned.clone_from(&stored.pinned);
            Ok(())
        })?;
        Ok(pinned)
    }

    pub fn copy(&self, name: &str) -> io::Result<()> {
        // A job and the background task use the same temporary file.
        static COPY: Mutex<()> = Mutex::new(());
        let _turn = COPY.lock().unwrap_or_else(PoisonError::into_inner);
        if self.cancel.is_cancelled() {
            return Err(io::ErrorKind::Interrupted.into());
        }
        self.copy_to(name, &self.copies.join(name))
    }

    fn copy_to(&self, name: &str, to: &Path) -> io::Result<()> {
        let from = self.wal.join(name);
        // PostgreSQL renames a segment before it overwrites it.
        copy_durably(&from, to, || fs::metadata(&from).map(drop))
    }

    /// Puts a file for `archive_command` into a directory of its own, and returns its path relative to the data directory.
    pub fn offer(&self, name: &str) -> io::Result<String> {
        let dir = self.wal.join(OFFERED);
        self.withdraw();
        fs::create_dir(&dir)?;
        // Asynchronous pgBackRest looks for status files there.
        fs::create_dir(dir.join("archive_status"))?;
        fs::write(dir.join(format!("archive_status/{name}.ready")), "")?;
        let (copy, offered) = (self.copies.join(name), dir.join(name));
        match copy.exists() {
            // `pg_wal` may be on another file system.
            true => {
                fs::hard_link(&copy, &offered).or_else(|_| fs::copy(&copy, &offered).map(drop))?
            }
            false => self.copy_to(name, &offered)?,
        }
        Ok(format!("pg_wal/{OFFERED}/{name}"))
    }

    /// Whether `pg_wal` still has this file.
    pub fn is_in_place(&self, name: &str) -> bool {
        self.wal.join(name).exists()
    }

    /// The last segment of this timeline that the local primary has archived, unless it is recycled already.
    pub fn last_archived(&self, ledger: &Ledger, timeline: Timeline) -> Option<WalFile> {
        let done = list(&self.wal.join("archive_status"), ledger, ".done").ok()?;
        done.into_iter()
            .rfind(|file| file.timeline == timeline && file.segment.is_some())
    }

    /// Removes the offered file, if there is one.
    pub fn withdraw(&self) {
        let _ = fs::remove_dir_all(self.wal.join(OFFERED));
    }

    pub fn remove(&self, name: &str) -> io::Result<()> {
        fs::remove_file(self.copies.join(name))
    }
}

#[cfg(test)]
mod tests {
    use super::super::scratch::touch;
    use super::*;
    use proto::ids::SystemId;

    #[test]
    fn unarchived_segments_before_the_fork_are_all_copied_or_the_data_is_kept() {
        let root = tempfile::tempdir().expect("a temporary directory");
        let name = |number: u32| format!("00000001{number:016X}");
        for (number, status) in [(1, "done"), (2, "ready"), (3, "ready"), (4, "ready")] {
            let name = name(number);
            touch(&root, &format!("data/pg_wal/{name}"));
            touch(
                &root,
                &format!("data/pg_wal/archive_status/{name}.{status}"),
            );
        }
        let (files, size) = (Unarchived::of(&root.path().join("data")), 1 << 20);
        let ledger = Ledger::new(SystemId(7), size);
        let fork = Some((Timeline(1), Lsn(4 * size + 40)));
        assert!(files.copy_all(ledger.clone(), fork, size).is_err());
        files
            .copy_all(ledger.clone(), fork, 2 * size)
            .expect("copied");
        let copied = files.copied(&ledger).into_iter();
        let copied: Vec<_> = copied.map(|file| ledger.name(file)).collect();
        assert_eq!(copied, [name(2), name(3)]);
    }

    #[test]
    fn a_ledger_that_cannot_be_read_does_not_count_as_an_empty_one() {
        let root = tempfile::tempdir().expect("a temporary directory");
        let name = "000000010000000000000001";
        touch(&root, &format!("data/pg_wal/{name}"));
        touch(&root, &format!("data/pg_wal/archive_status/{name}.done"));
        let files = Unarchived::of(&root.path().join("data"));
        let copy_all = || files.copy_all(Ledger::new(SystemId(7), 1 << 20), None, u64::MAX);
        copy_all().expect("nothing is owed without a ledger");
        let path = files.copies.join(LEDGER);
        fs::create_dir_all(&path).expect("created");
        assert!(copy_all().is_err(), "an unreadable file");
        fs::remove_dir(&path).expect("removed");
        fs::write(&path, "{").expect("written");
        assert!(copy_all().is_err(), "a damaged file");
    }
}
