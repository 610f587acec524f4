//! Reads the state of the data directory, and maintains the agent's marker and state files in it.
//!
//! [`controldata`] reads the control file, [`history`] the timeline history, and `postmaster` the PID file. `wal_end`,
//! `wal_bound` and `unreplayed` find where the WAL ends. `state` stores what must survive a restart of the agent.
//!
//! The synchronous functions block, forever if the disk hangs. Call them through [`on_disk`], which uses another thread
//! and a timeout.

pub(crate) mod advance;
pub(crate) mod auto_reinit;
pub mod bootstrap_rules;
pub(crate) mod children;
pub(crate) mod conf_line;
pub(crate) mod config_versions;
pub mod controldata;
mod files;
pub mod history;
pub(crate) mod kept;
pub(crate) mod last_record;
pub(super) mod outside;
pub(crate) mod own_files;
pub(crate) mod places;
mod postmaster;
mod recovery_target;
pub(crate) mod replaced;
#[cfg(test)]
pub(super) mod scratch;
pub(crate) mod slots;
mod state;
pub(crate) mod unarchived;
pub(crate) mod unreplayed;
pub(crate) mod wal_bound;
pub(crate) mod wal_end;

pub(in crate::postgres) use files::copy_durably;
pub use files::{file_mode, remove_durably, write_durably};
pub(crate) use files::{has_room, segment_bytes, sync_parent};
use garden_client::disk::read_small;
pub(in crate::postgres) use postmaster::child_of_program;
pub(crate) use postmaster::parse_postmaster_pid;
pub use postmaster::{
    PostmasterPid, is_alive, is_starting, read_postmaster_pid, running_postmaster,
};
pub use state::{
    CLUSTER_FILE, DurableState, FoundState, KeptTime, STATE_FILE, read_cluster, read_state,
    save_cluster, save_state,
};

use super::context::PgContext;
use garden_client::disk::DISK_LIMIT;
use garden_client::disk::on_disk;
use garden_config::PostgresConfig;
use nix::unistd::Uid;
use nix::unistd::User;
use nix::unistd::geteuid;
use proto::core::seen::{DataDir, LeftoverKind};
use serde_json::{Map, Value};
use std::fs::{self, File};
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

/// The marker file of an unfinished clone, bootstrap or removal. It contains the name of the operation (S18).
pub const UNFINISHED_FILE: &str = "garden.unfinished";

/// The marker of a running or interrupted rewind. It is a FIFO, because `pg_rewind` would delete a regular file that
/// the source lacks.
pub const REWINDING_FIFO: &str = "garden.rewinding";

/// The cached dynamic configuration, by the name that Patroni gave it.
pub const DYNAMIC_FILE: &str = "patroni.dynamic.json";

/// Runs [`look_with_config`] in a worker thread. Returns `Unreadable` if the disk does not respond in time.
pub async fn inspect(ctx: &PgContext) -> DataDir {
    let dir = ctx.data_dir();
    let main_file = main_file(&ctx.config().postgresql);
    on_disk(move || look_with_config(&dir, &main_file))
        .await
        .unwrap_or_else(|| {
            DataDir::Unreadable(format!(
                "the disk did not respond within {}",
                proto::time::human(DISK_LIMIT)
            ))
        })
}

/// The state of a data directory, as the end of an error message about that directory.
pub(crate) fn describe(found: &DataDir) -> String {
    match found {
        DataDir::Unknown => "it has not been read yet".into(),
        DataDir::Empty => "it is empty".into(),
        DataDir::Unreadable(why) => format!("it cannot be used ({why})"),
        DataDir::Unfinished(what) => format!("it is incomplete ({what})"),
        DataDir::Initialised => "it contains a database cluster".into(),
    }
}

/// `<config_dir>/postgresql.conf`.
pub fn main_file(pg: &PostgresConfig) -> PathBuf {
    pg.config_dir.join(format!("{}.conf", pg.config_base_name))
}

/// Like [`look`], and also finds an operator's unfinished recovery in the configuration that begins with `main_file`.
/// The agent's own recoveries have a marker file, which takes precedence. Does blocking I/O.
pub fn look_with_config(dir: &Path, main_file: &Path) -> DataDir {
    match look(dir) {
        DataDir::Initialised => recovery_target::pending(dir, main_file)
            .map_or(DataDir::Initialised, DataDir::Unfinished),
        other => other,
    }
}

/// Determines the state of a data directory. Does blocking I/O.
pub fn look(dir: &Path) -> DataDir {
    let unreadable = |what: &str, err: io::Error| DataDir::Unreadable(refused(dir, what, &err));
    if fs::symlink_metadata(dir.join(REWINDING_FIFO)).is_ok() {
        return DataDir::Unfinished(LeftoverKind::Rewind.into());
    }
    // Read the "unfinished" marker outside the data directory before the marker inside it. When a
    // script finishes, the inside marker is written before the outside marker is removed, so this
    // order cannot miss both.
    let script = match outside::read(dir) {
        Ok(script) => script,
        Err(err) => {
            return DataDir::Unreadable(format!("{UNFINISHED_FILE} in DATA_DIR.garden: {err}"));
        }
    };
    match read_small(&dir.join(UNFINISHED_FILE)) {
        Ok(Some(what)) => {
            let what = String::from_utf8_lossy(&what).trim().to_owned();
            return DataDir::Unfinished(what.into());
        }
        Ok(None) => {}
        Err(err) => return unreadable(UNFINISHED_FILE, err),
    }
    match (look_at_files(dir), script) {
        (DataDir::Empty, _) => DataDir::Empty,
        (_, Some(what)) => DataDir::Unfinished(what.into()),
        (found, None) => found,
    }
}

/// The state of a directory, ignoring marker files.
fn look_at_files(dir: &Path) -> DataDir {
    let unreadable = |what: &str, err: io::Error| DataDir::Unreadable(refused(dir, what, &err));
    // The file is opened, because it may be visible but not readable.
    match File::open(dir.join("global/pg_control")) {
        Ok(_) => return DataDir::Initialised,
        Err(err) if err.kind() == io::ErrorKind::NotFound => {}
        Err(err) => return unreadable("global/pg_control", err),
    }
    let entries = match fs::read_dir(dir) {
        Ok(entries) => entries,
        Err(err) if err.kind() == io::ErrorKind::NotFound => return DataDir::Empty,
        Err(err) => return unreadable("", err),
    };
    let mut foreign = None;
    for entry in entries {
        let name = match entry {
            Ok(entry) => entry.file_name().to_string_lossy().into_owned(),
            Err(err) => return unreadable("", err),
        };
        match name.as_str() {
            // `initdb` and base backups write the control file late, so an interruption leaves these entries without
            // it.
            "PG_VERSION" | "base" | "global" | "backup_label" | "pg_wal" => {
                return DataDir::Unfinished(LeftoverKind::NoControlFile.into());
            }
            _ if name.starts_with('.') || is_ours(&name) => {}
            _ => foreign = Some(name),
        }
    }
    match foreign {
        None => DataDir::Empty,
        Some(name) => DataDir::Unreadable(format!(
            "{} holds no cluster, but {name:?}: empty it, or set data_dir to another directory",
            dir.display()
        )),
    }
}

/// Whether a file is ignored when deciding if the directory is empty.
pub(super) fn is_ours(name: &str) -> bool {
    name == "lost+found" || name.starts_with("garden.") || name.starts_with(DYNAMIC_FILE)
}

/// `standby.signal` or `recovery.signal` exists.
pub fn has_signal_file(dir: &Path) -> bool {
    dir.join("standby.signal").exists() || dir.join("recovery.signal").exists()
}

/// Marks the directory as not to be started, before work that leaves it broken when interrupted (S18).
pub fn mark_unfinished(dir: &Path, what: &str) -> io::Result<()> {
    write_durably(&dir.join(UNFINISHED_FILE), what.as_bytes(), file_mode(dir))
}

/// Removes the marker file after the operation has succeeded.
pub fn clear_unfinished(dir: &Path) -> io::Result<()> {
    outside::remove(dir)?;
    remove_durably(&dir.join(UNFINISHED_FILE))
}

/// Marks the directory as being rewound.
pub fn mark_rewinding(dir: &Path) -> io::Result<()> {
    let path = dir.join(REWINDING_FIFO);
    match nix::unistd::mkfifo(&path, nix::sys::stat::Mode::S_IRUSR) {
        Ok(()) | Err(nix::errno::Errno::EEXIST) => sync_parent(&path),
        Err(err) => Err(err.into()),
    }
}

/// Removes the rewind marker.
pub fn clear_rewinding(dir: &Path) -> io::Result<()> {
    remove_durably(&dir.join(REWINDING_FIFO))?;
    auto_reinit::forget_rewind(dir)
}

/// `PG_VERSION`, for example 15.
pub fn pg_version(dir: &Path) -> Option<u32> {
    let text = read_small(&dir.join("PG_VERSION")).ok()??;
    String::from_utf8_lossy(&text).trim().parse().ok()
}

/// The cached dynamic configuration; `None` when there is none or it is broken.
pub fn read_dynamic(dir: &Path) -> Option<Map<String, Value>> {
    let text = read_small(&dir.join(DYNAMIC_FILE)).ok()??;
    serde_json::from_slice(&text).ok()
}

/// Stores the dynamic configuration, atomically; writes nothing if it is unchanged.
///
/// # Errors
/// `NotFound` if the directory has no data yet.
pub fn save_dynamic(dir: &Path, dynamic: &Map<String, Value>) -> io::Result<()> {
    // `pg_basebackup` and `initdb` refuse a directory that is not empty.
    fs::metadata(dir.join("global/pg_control"))?;
    if read_dynamic(dir).as_ref() == Some(dynamic) {
        return Ok(());
    }
    let text = serde_json::to_string(dynamic)?;
    write_durably(&dir.join(DYNAMIC_FILE), text.as_bytes(), file_mode(dir))
}

/// The total size in bytes of the accessible files below a directory. Symbolic links are not followed.
pub fn bytes_below(dir: &Path) -> u64 {
    measure(dir, |_, _| {})
}

/// As [`bytes_below`], and shows each of those files to `visit`.
pub(crate) fn measure(dir: &Path, visit: impl Fn(&fs::DirEntry, &fs::Metadata)) -> u64 {
    let mut total = 0;
    let mut open = vec![dir.to_owned()];
    while let Some(dir) = open.pop() {
        for entry in std::fs::read_dir(dir).into_iter().flatten().flatten() {
            match entry.metadata() {
                Ok(meta) if meta.is_dir() => open.push(entry.path()),
                Ok(meta) => {
                    total += meta.len();
                    visit(&entry, &meta);
                }
                // The file was removed meanwhile.
                Err(_) => {}
            }
        }
    }
    total
}

/// The message for an I/O error on the file `what` in `dir`. For a permission error it includes the command that fixes
/// it.
pub(crate) fn refused(dir: &Path, what: &str, err: &io::Error) -> String {
    let path = match what {
        "" => dir.to_owned(),
        what => dir.join(what),
    };
    let text = format!("{}: {err}", path.display());
    // Find the deepest path whose metadata is readable: its permissions are what denies the access.
    let nearest = |path: &Path| Some((path.to_owned(), fs::metadata(path).ok()?));
    let Some((at, meta)) = path.ancestors().find_map(nearest) else {
        return text;
    };
    if err.kind() != io::ErrorKind::PermissionDenied {
        return text;
    }
    let (at, me) = (at.display(), user(geteuid()));
    if meta.uid() == geteuid().as_raw() {
        let mode = meta.mode() & 0o777;
        return format!("{at} has the mode {mode:04o}: chmod u+rwX {at}");
    }
    let owner = user(Uid::from_raw(meta.uid()));
    format!(
        "{at} belongs to {owner}, and this agent runs as {me}: chown -R {me} {at}, or use another directory"
    )
}

pub(super) fn user(id: Uid) -> String {
    let known = User::from_uid(id).ok().flatten();
    known.map_or_else(|| id.to_string(), |user| user.name)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::postgres::pgdata::scratch::touch;

    #[test]
    fn a_missing_directory_and_one_with_dot_files_are_empty() {
        let dir = tempfile::tempdir().expect("a temporary directory");
        assert_eq!(look(&dir.path().join("missing")), DataDir::Empty);
        assert_eq!(look(dir.path()), DataDir::Empty);
        for name in [".profile", "lost+found/x", DYNAMIC_FILE, STATE_FILE] {
            touch(&dir, name);
        }
        assert_eq!(look(dir.path()), DataDir::Empty);
    }

    #[test]
    fn foreign_files_are_neither_empty_nor_a_cluster() {
        let dir = tempfile::tempdir().expect("a temporary directory");
        touch(&dir, "letters.txt");
        assert!(matches!(look(dir.path()), DataDir::Unreadable(_)));
    }

    #[test]
    fn a_directory_with_a_marker_or_without_a_control_file_is_unfinished() {
        let dir = tempfile::tempdir().expect("a temporary directory");
        touch(&dir, "PG_VERSION");
        assert!(matches!(look(dir.path()), DataDir::Unfinished(_)));
        touch(&dir, "global/pg_control");
        assert_eq!(look(dir.path()), DataDir::Initialised);
        mark_unfinished(dir.path(), "rewind from b").expect("mark");
        assert_eq!(
            look(dir.path()),
            DataDir::Unfinished("rewind from b".into())
        );
        clear_unfinished(dir.path()).expect("clear");
        clear_unfinished(dir.path()).expect("clearing twice is no error");
        assert_eq!(look(dir.path()), DataDir::Initialised);
    }

    #[test]
    fn a_directory_that_awaits_a_clone_stays_empty() {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let refused = save_dynamic(dir.path(), &Map::new()).expect_err("no data");
        assert_eq!(refused.kind(), io::ErrorKind::NotFound);
        assert_eq!(fs::read_dir(dir.path()).expect("list").count(), 0);
    }

    #[test]
    fn dynamic_configuration_comes_back_as_stored() {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let doc = serde_json::json!({"ttl": 30, "postgresql": {"parameters": {"a": null}}});
        let doc = doc.as_object().expect("object").clone();
        assert_eq!(read_dynamic(dir.path()), None);
        touch(&dir, "global/pg_control");
        save_dynamic(dir.path(), &doc).expect("save");
        assert_eq!(read_dynamic(dir.path()), Some(doc));
        fs::write(dir.path().join(DYNAMIC_FILE), "{\"ttl\"").expect("tear");
        assert_eq!(read_dynamic(dir.path()), None);
    }
}
