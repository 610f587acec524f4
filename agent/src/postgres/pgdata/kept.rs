//! `DATA_DIR.garden/kept_files`: the member's own files and its log, while a rewind or a clone replaces its data.
//!
//! ```text
//! keep ─▶ mark the directory ─▶ rewind or clone ─▶ drop_copied_logs ─▶ remove the marker ─▶ put_back
//! ```
//!
//! Files are moved, which needs no space and keeps their owners. They return only to an unmarked directory, because a
//! marked one may be emptied. Each start calls [`put_back`], so every step may be interrupted. All functions do
//! blocking I/O.

use super::files::{copy_durably, has_room, sync_parent};
use super::own_files::{self, BYTES_MAX};
use super::{bytes_below, look};
use garden_config::PostgresConfig;
use garden_config::layout::beside;
use nix::unistd::{AccessFlags, access};
use proto::core::seen::{DataDir, LeftoverKind};
use std::ffi::OsString;
use std::fs::{self, DirBuilder, File, Permissions};
use std::io::{self, ErrorKind};
use std::os::unix::fs::{DirBuilderExt, MetadataExt, PermissionsExt, symlink};
use std::path::{Path, PathBuf};

fn place(dir: &Path) -> PathBuf {
    beside(dir, "kept_files")
}

fn names(dir: &Path) -> io::Result<Vec<OsString>> {
    fs::read_dir(dir)?
        .map(|entry| Ok(entry?.file_name()))
        .collect()
}

/// Whether files must be copied to get from the data directory `dir` to `DATA_DIR.garden`.
pub(crate) fn is_on_another_disk(dir: &Path) -> bool {
    let device = |path: &Path| Some(path.ancestors().find_map(|at| at.metadata().ok())?.dev());
    device(dir) != device(&place(dir))
}

/// What would stop [`keep`], and also a removal or `pg_rewind`, halfway.
pub(crate) fn obstacle(pg: &PostgresConfig) -> Option<String> {
    let dir = &pg.data_dir;
    let own = own_files::of_member(pg).ok()?;
    let closed = own.iter().find_map(|name| closed(&dir.join(name)));
    let (path, right) = match closed {
        Some(path) => (path, "writable"),
        None if is_on_another_disk(dir) => (own_files::unreadable_for_copy(dir)?, "readable"),
        None => return None,
    };
    Some(format!(
        "{} must be {right} for the agent before this member's data can be rewound or replaced: correct its owner or \
         mode, or move it out of the data directory",
        path.display()
    ))
}

/// A directory at or below `path` whose entries cannot be moved.
fn closed(path: &Path) -> Option<PathBuf> {
    path.symlink_metadata().ok().filter(fs::Metadata::is_dir)?;
    if access(
        path,
        AccessFlags::R_OK | AccessFlags::W_OK | AccessFlags::X_OK,
    )
    .is_err()
    {
        return Some(path.to_owned());
    }
    let mut entries = fs::read_dir(path).ok()?.flatten();
    entries.find_map(|entry| closed(&entry.path()))
}

/// Moves the member's files out of the data directory, unless it has those of an unfinished copy's source. Files for
/// which `DATA_DIR.garden` has no place are left, because they must not keep the member from rejoining.
pub(crate) fn keep(pg: &PostgresConfig) -> io::Result<()> {
    use LeftoverKind::{Bootstrap, Changed, Overwrite, Partial, Rewind};
    let (dir, kept) = (&pg.data_dir, place(&pg.data_dir));
    if let DataDir::Unfinished(what) = look(dir) {
        match what.kind() {
            Bootstrap | Partial => return Ok(()),
            Changed | Overwrite | Rewind if kept.exists() => return Ok(()),
            _ => {}
        }
    }
    let mut own = own_files::of_member(pg)?;
    if own.is_empty() {
        return Ok(());
    }
    match create(&kept) {
        Err(err) if is_unwritable(&err) => {
            tracing::warn!(%err, "cannot create {}, so this member's own files and its log are replaced with its data", kept.display());
            return Ok(());
        }
        created => created?,
    }
    if is_on_another_disk(dir) {
        let mut total = 0;
        own.retain(|name| {
            let bytes = size(&dir.join(name));
            let fits = bytes <= BYTES_MAX || has_room(&kept, total + bytes).unwrap_or(true);
            match fits {
                true => total += bytes,
                false => tracing::warn!(
                    "{} has no room for {}, which is therefore replaced with the data",
                    kept.display(),
                    name.display()
                ),
            }
            fits
        });
    }
    // A file that was kept before an interruption is the original.
    move_all(dir, &kept, own, false)
}

/// Keeps the log for the data directory `to`, after a procedure has moved the data of `from` to `aside`.
pub(crate) fn keep_log(
    pg: &PostgresConfig,
    from: &Path,
    aside: &Path,
    to: &Path,
) -> io::Result<()> {
    let kept = place(to);
    // An unfinished clone has the log of its source.
    let has_own =
        !matches!(look(aside), DataDir::Unfinished(what) if what.kind() == LeftoverKind::Partial);
    // Without a start in `from`, the log is still kept for that directory.
    let sources = [
        has_own.then(|| aside.to_owned()),
        (from != to).then(|| place(from)),
    ];
    for source in sources.into_iter().flatten().filter(|dir| dir.exists()) {
        let mut logs = names(&source)?;
        logs.retain(|name| own_files::is_log(pg, name));
        if !logs.is_empty() {
            create(&kept)?;
            move_all(&source, &kept, logs, false)?;
        }
    }
    Ok(())
}

/// Creates a directory in `DATA_DIR.garden`, or that directory itself, durably.
pub(super) fn create(dir: &Path) -> io::Result<()> {
    if dir.is_dir() {
        return Ok(());
    }
    dir.parent().map_or(Ok(()), create)?;
    DirBuilder::new().recursive(true).mode(0o700).create(dir)?;
    sync_parent(dir)
}

/// Whether the error says that the agent may not write there, which `doctor` reports.
pub(super) fn is_unwritable(err: &io::Error) -> bool {
    matches!(
        err.kind(),
        ErrorKind::PermissionDenied | ErrorKind::ReadOnlyFilesystem
    )
}

fn size(path: &Path) -> u64 {
    match path.symlink_metadata() {
        Ok(meta) if meta.is_dir() => bytes_below(path),
        meta => meta.map_or(0, |meta| meta.len()),
    }
}

/// Leaves copies of the small kept files for a program that works in the old data, and may need an included file, a
/// certificate or a script. They are neither hard nor symbolic links: `pg_rewind` overwrites files in place, and refuses
/// a link where its source has a file.
pub(crate) fn lend(pg: &PostgresConfig) -> io::Result<()> {
    let (dir, kept) = (&pg.data_dir, place(&pg.data_dir));
    if !kept.exists() {
        return Ok(());
    }
    let mut links = Vec::new();
    for name in names(&kept)? {
        if !own_files::is_log(pg, &name) {
            lend_entry(&kept.join(&name), &dir.join(&name), &mut links)?;
        }
    }
    for link in links {
        let Ok(original) = link.canonicalize() else {
            continue;
        };
        if original.is_file() {
            fs::remove_file(&link)?;
            lend_entry(&original, &link, &mut Vec::new())?;
        }
    }
    Ok(())
}

fn lend_entry(from: &Path, to: &Path, links: &mut Vec<PathBuf>) -> io::Result<()> {
    let meta = from.symlink_metadata()?;
    if meta.is_dir() {
        DirBuilder::new().recursive(true).mode(0o700).create(to)?;
        let mut each = names(from)?.into_iter();
        return each.try_for_each(|name| lend_entry(&from.join(&name), &to.join(&name), links));
    }
    if to.symlink_metadata().is_ok() {
        return Ok(());
    }
    if meta.is_symlink() {
        links.push(to.to_owned());
        return symlink(fs::read_link(from)?, to);
    }
    if !meta.is_file() || meta.len() > BYTES_MAX || File::open(from).is_err() {
        return Ok(());
    }
    fs::copy(from, to)?;
    fs::set_permissions(to, Permissions::from_mode(meta.mode() & 0o100 | 0o600))
}

/// Removes the source's log from a complete copy, if the member has a log of its own.
pub(crate) fn drop_copied_logs(pg: &PostgresConfig) {
    for name in names(&place(&pg.data_dir)).unwrap_or_default() {
        if own_files::is_log(pg, &name) {
            // There may be none, and a mount point is only emptied.
            let _ = fs::remove_dir_all(pg.data_dir.join(name));
        }
    }
}

/// Moves the kept files, if there are any, into the data directory `dir`, over those of the same name.
pub(crate) fn put_back(dir: &Path) -> io::Result<()> {
    let kept = place(dir);
    if !kept.exists() {
        return Ok(());
    }
    move_all(&kept, dir, names(&kept)?, true)?;
    fs::remove_dir_all(&kept)?;
    sync_parent(&kept)
}

fn move_all(from: &Path, to: &Path, names: Vec<OsString>, replaces: bool) -> io::Result<()> {
    for name in names {
        let (from, to) = (from.join(&name), to.join(&name));
        let explained = |err: io::Error| match err.raw_os_error() {
            Some(_) => {
                let (from, to) = (from.display(), to.display());
                io::Error::new(err.kind(), format!("could not move {from} to {to}: {err}"))
            }
            None => err,
        };
        move_entry(&from, &to, replaces).map_err(explained)?;
    }
    File::open(to)?.sync_all()?;
    File::open(from)?.sync_all()
}

/// Moves a file, a link or a directory, also to another file system. Two directories are merged.
pub(super) fn move_entry(from: &Path, to: &Path, replaces: bool) -> io::Result<()> {
    let meta = from.symlink_metadata()?;
    let merges = match to.symlink_metadata().map(|there| there.is_dir()) {
        Ok(true) if meta.is_dir() => true,
        Ok(_) if !replaces => return Ok(()),
        Ok(true) => fs::remove_dir_all(to).map(|()| false)?,
        Ok(false) if meta.is_dir() => fs::remove_file(to).map(|()| false)?,
        Ok(false) | Err(_) => false,
    };
    if !merges {
        match fs::rename(from, to) {
            Err(err) if meta.is_dir() || err.kind() == ErrorKind::CrossesDevices => {}
            renamed => return renamed,
        }
    }
    if meta.is_dir() {
        create(to)?;
        // The mode of another user's directory cannot be changed, and a mount point cannot be removed.
        let _ = fs::set_permissions(to, meta.permissions());
        move_all(from, to, names(from)?, replaces)?;
        let _ = fs::remove_dir(from);
        return Ok(());
    }
    if meta.is_symlink() {
        own_files::link(&fs::read_link(from)?, to)?;
    } else if meta.is_file() {
        copy_durably(from, to, || Ok(()))?;
        fs::set_permissions(to, Permissions::from_mode(own_files::mode_of_copy(&meta)))?;
    }
    fs::remove_file(from)
}
