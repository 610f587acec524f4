//! The operator's files in a data directory: configuration, certificates, scripts. All functions do blocking I/O.

use super::files::{remove_durably, sync_parent, write_durably};
use garden_config::layout::{Move, OWN_FILES, beside, with_suffix};
use std::collections::BTreeSet;
use std::fs;
use std::io;
use std::os::unix::fs::{MetadataExt, symlink};
use std::path::{Path, PathBuf};

/// Larger files are linked instead of copied, because clients wait meanwhile.
const BYTES_MAX: u64 = 1 << 20;

/// What PostgreSQL, `pg_upgrade`, storage extensions and the agent keep in a data directory.
const DATA: &str = "PG_VERSION backup_label backup_label.old backup_manifest base current_logfiles global lost+found \
    pg_commit_ts pg_dynshmem pg_logical pg_multixact pg_notify pg_replslot pg_serial pg_snapshots pg_stat pg_stat_tmp \
    pg_subtrans pg_tblspc pg_twophase pg_wal pg_xact pgsql_tmp postmaster.opts postmaster.pid recovery.signal standby.signal \
    tablespace_map tablespace_map.old autoprewarm.blocks pg_upgrade_output.d pg_foreign_file pg_tde orioledb_data orioledb_undo \
    garden.cluster garden.rewinding garden.state garden.unfinished";

/// The usual values of `log_directory`.
const LOGS: [&str; 2] = ["log", "pg_log"];

fn is_data(name: &str) -> bool {
    DATA.split(' ').any(|known| known == name) || name.starts_with(".s.PGSQL")
}

/// Whether an entry of a data directory stays with the data.
pub(crate) fn stays(name: &str) -> bool {
    is_data(name) || LOGS.contains(&name)
}

/// The logs in the data directory `dir`, and those of the operator's entries that `other` lacks.
pub(crate) fn only_in(dir: &Path, other: &Path) -> Vec<String> {
    if !dir.join("PG_VERSION").exists() {
        return Vec::new();
    }
    let entries = fs::read_dir(dir).into_iter().flatten().flatten();
    let mut names: Vec<String> = entries
        .map(|entry| entry.file_name().to_string_lossy().into_owned())
        .collect();
    names.retain(|name| {
        !is_data(name) && (stays(name) || other.join(name).symlink_metadata().is_err())
    });
    names.sort_unstable();
    names
}

/// One of the operator's files below `dir` that could not be copied.
pub(crate) fn unreadable(dir: &Path) -> Option<PathBuf> {
    let entries = fs::read_dir(dir).ok()?.flatten();
    entries
        .filter(|entry| !stays(&entry.file_name().to_string_lossy()))
        .find_map(|entry| {
            let kind = entry
                .file_type()
                .ok()
                .filter(|kind| kind.is_dir() || kind.is_file())?;
            match fs::File::open(entry.path()) {
                Err(error) if error.kind() == io::ErrorKind::PermissionDenied => Some(entry.path()),
                Ok(_) if kind.is_dir() => unreadable(&entry.path()),
                _ => None,
            }
        })
}

/// Creates or replaces a symbolic link atomically.
pub(crate) fn link(target: &Path, link: &Path) -> io::Result<()> {
    let temporary = with_suffix(link, "linking");
    remove_durably(&temporary)?;
    symlink(target, &temporary)?;
    fs::rename(temporary, link)?;
    sync_parent(link)
}

/// Copies a directory without the entries that it `skips`. Paths in the files and links are changed as in `moved`.
pub(crate) fn copy(
    from: &Path,
    to: &Path,
    moved: Option<&Move>,
    skips: fn(&str) -> bool,
) -> io::Result<()> {
    fs::create_dir_all(to)?;
    let names = fs::read_dir(from)?.map(|entry| Ok(entry?.file_name()));
    // In this order, the temporary file `X.new` is gone before the operator's own arrives.
    for name in names.collect::<io::Result<BTreeSet<_>>>()? {
        if !skips(&name.to_string_lossy()) {
            let copied = copy_entry(&from.join(&name), &to.join(&name), moved);
            copied.map_err(|error| {
                io::Error::new(error.kind(), format!("{}: {error}", name.display()))
            })?;
        }
    }
    sync_parent(to)
}

fn copy_entry(source: &Path, target: &Path, moved: Option<&Move>) -> io::Result<()> {
    let meta = source.symlink_metadata()?;
    if meta.is_dir() {
        return copy(source, target, moved, |_| false);
    }
    if target.symlink_metadata().is_ok_and(|meta| meta.is_dir()) {
        fs::remove_dir_all(target)?;
    }
    if meta.is_symlink() {
        link(&new_target(source, moved)?, target)
    } else if !meta.is_file() {
        Ok(())
    } else if meta.len() > BYTES_MAX {
        remove_durably(target)?;
        // The kernel refuses to link another user's file.
        fs::hard_link(source, target).or_else(|_| fs::copy(source, target).map(drop))
    } else {
        // PostgreSQL accepts a group-readable key only from root, and the copy belongs to this user.
        let mode = meta.mode() & if meta.uid() == 0 { 0o700 } else { 0o777 };
        write_durably(target, &with_new_paths(fs::read(source)?, moved), mode)
    }
}

fn new_target(link: &Path, moved: Option<&Move>) -> io::Result<PathBuf> {
    let target = fs::read_link(link)?;
    let mut changes = moved.into_iter().flat_map(Move::changes);
    let changed = changes.find_map(|(_, from, to)| Some(to.join(target.strip_prefix(from).ok()?)));
    Ok(changed.unwrap_or(target))
}

fn with_new_paths(content: Vec<u8>, moved: Option<&Move>) -> Vec<u8> {
    let mut text = match String::from_utf8(content) {
        Ok(text) => text,
        Err(binary) => return binary.into_bytes(),
    };
    for (_, from, to) in moved.into_iter().flat_map(Move::changes) {
        for end in ['/', '\''] {
            text = text.replace(
                &format!("'{}{end}", from.display()),
                &format!("'{}{end}", to.display()),
            );
        }
    }
    text.into_bytes()
}

/// Gives a new clone the files that an upgrade or a restore has saved, if there are any.
pub(crate) fn put_back(data_dir: &Path) -> io::Result<()> {
    let saved = beside(data_dir, OWN_FILES);
    if !saved.exists() {
        return Ok(());
    }
    remove_keys(data_dir)?;
    copy(&saved, data_dir, None, |_| false)
}

/// Removes the saved files after a complete clone, because they would be outdated at the next one.
pub(crate) fn forget(data_dir: &Path) -> io::Result<()> {
    let saved = beside(data_dir, OWN_FILES);
    match saved.exists() {
        true => fs::remove_dir_all(saved),
        false => Ok(()),
    }
}

/// Removes the private keys that a clone or a backup has brought from its source.
pub(crate) fn remove_keys(dir: &Path) -> io::Result<()> {
    for entry in fs::read_dir(dir)? {
        let entry = entry?;
        let (path, meta) = (entry.path(), entry.metadata()?);
        if stays(&entry.file_name().to_string_lossy()) {
            continue;
        }
        if meta.is_dir() {
            remove_keys(&path)?;
        } else if meta.is_file()
            && meta.len() <= BYTES_MAX
            && String::from_utf8_lossy(&fs::read(&path)?).contains("PRIVATE KEY-----")
        {
            remove_durably(&path)?;
        }
    }
    Ok(())
}
