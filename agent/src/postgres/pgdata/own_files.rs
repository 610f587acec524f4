//! The operator's files in a data directory: configuration, certificates, scripts. All functions do blocking I/O.

use super::files::{remove_durably, sync_parent, write_durably};
use garden_config::PostgresConfig;
use garden_config::layout::{Move, OWN_FILES, beside, with_suffix};
use std::collections::BTreeSet;
use std::ffi::{OsStr, OsString};
use std::fs;
use std::io;
use std::os::unix::fs::{MetadataExt, symlink};
use std::path::{Path, PathBuf};

/// Larger files are linked or moved instead of copied, because clients may wait meanwhile.
pub(super) const BYTES_MAX: u64 = 1 << 20;

/// Entries that belong to the root of a file system and must stay. PostgreSQL tolerates them, but `initdb` and
/// `pg_basebackup` require an empty directory.
pub(crate) const OF_FILE_SYSTEMS: [&str; 4] = ["lost+found", ".snapshot", ".snapshots", ".zfs"];

/// What PostgreSQL, `pg_upgrade`, storage extensions and the agent keep in a data directory.
const DATA: &str = "PG_VERSION backup_label backup_label.old backup_manifest base current_logfiles global lost+found \
    pg_commit_ts pg_dynshmem pg_logical pg_multixact pg_notify pg_replslot pg_serial pg_snapshots pg_stat pg_stat_tmp \
    pg_subtrans pg_tblspc pg_twophase pg_wal pg_xact pgsql_tmp postmaster.opts postmaster.pid recovery.signal standby.signal \
    tablespace_map tablespace_map.old autoprewarm.blocks pg_upgrade_output.d pg_foreign_file pg_tde orioledb_data orioledb_undo \
    garden.cluster garden.rewinding garden.state garden.unfinished";

/// The usual values of `log_directory`.
pub(crate) const LOGS: [&str; 2] = ["log", "pg_log"];

fn is_data(name: &str) -> bool {
    DATA.split(' ').any(|known| known == name) || name.starts_with(".s.PGSQL")
}

/// Whether a procedure does not copy this entry of a data directory. It moves the log instead.
pub(crate) fn stays(name: &str) -> bool {
    is_data(name) || LOGS.contains(&name)
}

/// The names in a data directory that only its server writes.
pub(crate) fn of_server() -> impl Iterator<Item = &'static str> {
    DATA.split(' ')
        .filter(|name| !OF_FILE_SYSTEMS.contains(name))
}

/// Whether this entry of the data directory holds the server's log.
pub(super) fn is_log(pg: &PostgresConfig, name: &OsStr) -> bool {
    let configured = pg.parameters.get("log_directory");
    let configured = configured.and_then(|dir| Some(pg.data_dir.join(dir.as_str()?)));
    LOGS.iter().any(|log| name == *log) || configured == Some(pg.data_dir.join(name))
}

/// Whether a rewind or a clone takes this entry from its source, as with Patroni: the main configuration files with
/// their backups, and the files that control a recovery.
fn comes_from_source(pg: &PostgresConfig, name: &str) -> bool {
    let (main, base) = (
        &pg.config_base_name,
        format!("{}.base", pg.config_base_name),
    );
    let stems = [
        main,
        &base,
        "postgresql.auto",
        "pg_hba",
        "pg_ident",
        "recovery",
    ];
    let is_configuration = name.split_once(".conf").is_some_and(|(stem, suffix)| {
        stems.contains(&stem) && ["", ".backup", ".new", ".real", ".tmp"].contains(&suffix)
    });
    is_configuration
        || is_data(name)
        || super::is_ours(name)
        || OF_FILE_SYSTEMS.contains(&name)
        || name.starts_with("pgsql_tmp")
        || ["promote", "backup.manifest"].contains(&name)
}

/// The entries of the data directory that a member keeps in a rewind or a clone, including its log.
pub(super) fn of_member(pg: &PostgresConfig) -> io::Result<Vec<OsString>> {
    let dir = pg.data_dir.canonicalize()?;
    // A tablespace or the WAL may be anywhere below the data directory.
    let tablespaces = fs::read_dir(dir.join("pg_tblspc")).into_iter().flatten();
    let links = tablespaces.flatten().map(|link| link.path());
    let targets = |link: PathBuf| [link.canonicalize(), link.read_link().map(|to| dir.join(to))];
    let data: Vec<PathBuf> = (links.chain([dir.join("pg_wal")]))
        .flat_map(targets)
        .flatten()
        .collect();
    let mut own = Vec::new();
    for entry in fs::read_dir(&dir)? {
        let name = entry?.file_name();
        let (text, path) = (name.to_string_lossy(), dir.join(&name));
        let has_data = [&path, &pg.data_dir.join(&name)]
            .iter()
            .any(|path| data.iter().any(|target| target.starts_with(path)));
        // Old files of an extension would not match the new data.
        let is_of_extension = || {
            text.starts_with("pg_")
                && !text.contains("log")
                && path.is_dir()
                && !keys(&path).is_ok_and(|keys| !keys.is_empty())
        };
        if !(comes_from_source(pg, &text) || has_data || is_of_extension()) {
            own.push(name);
        }
    }
    Ok(own)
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
    first_unreadable(dir, stays)
}

/// Like [`unreadable`], for a copy that includes the log.
pub(crate) fn unreadable_for_copy(dir: &Path) -> Option<PathBuf> {
    first_unreadable(dir, |name| is_data(name) || OF_FILE_SYSTEMS.contains(&name))
}

fn first_unreadable(dir: &Path, skips: fn(&str) -> bool) -> Option<PathBuf> {
    let entries = fs::read_dir(dir).ok()?.flatten();
    entries
        .filter(|entry| !skips(&entry.file_name().to_string_lossy()))
        .find_map(|entry| {
            let kind = entry
                .file_type()
                .ok()
                .filter(|kind| kind.is_dir() || kind.is_file())?;
            match fs::File::open(entry.path()) {
                Err(error) if error.kind() == io::ErrorKind::PermissionDenied => Some(entry.path()),
                Ok(_) if kind.is_dir() => first_unreadable(&entry.path(), |_| false),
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
        let content = with_new_paths(fs::read(source)?, moved);
        write_durably(target, &content, mode_of_copy(&meta))
    }
}

/// PostgreSQL accepts a group-readable key only from root, and a copy belongs to this user.
pub(super) fn mode_of_copy(original: &fs::Metadata) -> u32 {
    original.mode() & if original.uid() == 0 { 0o700 } else { 0o777 }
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
    keys(dir)?.iter().try_for_each(|key| remove_durably(key))
}

/// The private keys among the operator's files below `dir`.
pub(crate) fn keys(dir: &Path) -> io::Result<Vec<PathBuf>> {
    let mut found = Vec::new();
    for entry in fs::read_dir(dir)? {
        let entry = entry?;
        let (path, meta) = (entry.path(), entry.metadata()?);
        if stays(&entry.file_name().to_string_lossy()) {
            continue;
        }
        if meta.is_dir() {
            found.extend(keys(&path)?);
        } else if meta.is_file()
            && meta.len() <= BYTES_MAX
            && String::from_utf8_lossy(&fs::read(&path)?).contains("PRIVATE KEY-----")
        {
            found.push(path);
        }
    }
    Ok(found)
}
