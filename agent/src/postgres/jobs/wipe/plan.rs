//! Determines which directories belong to a cluster, checks that they are safe to empty, and empties them.

use super::Refused;
use crate::postgres::pgdata;
use crate::postgres::pgdata::own_files::OF_FILE_SYSTEMS;
use crate::postgres::pgdata::places::{is_wal_name, remove_entries};
use std::fs;
use std::io;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

/// The directories to empty.
#[derive(Debug)]
pub struct Plan {
    /// The data directory, symbolic links resolved.
    pub dir: PathBuf,
    /// A WAL directory that `pg_wal` points to.
    pub wal: Option<PathBuf>,
    /// Directories of this cluster in tablespaces.
    pub tablespaces: Vec<PathBuf>,
    /// Unrelated entries in the tablespace directories. They are not removed, and make `pg_basebackup` fail.
    pub beside: Vec<PathBuf>,
    /// Why the removal is allowed, for the log.
    pub why: &'static str,
}

impl Plan {
    /// The files that will not be removed, and that would make `pg_basebackup` fail if it fills these directories. Does
    /// blocking I/O.
    pub fn in_the_way(&self, wal: Option<&Path>, tablespaces: &[PathBuf]) -> Vec<PathBuf> {
        let entries = tablespaces
            .iter()
            .flat_map(fs::read_dir)
            .flatten()
            .flatten();
        let stays = |entry: &PathBuf| {
            fs::canonicalize(entry).is_ok_and(|entry| !self.tablespaces.contains(&entry))
        };
        let mut found = self.beside.clone();
        found.extend(entries.map(|entry| entry.path()).filter(stays));
        found.extend(wal.and_then(|wal| self.beside_wal(wal)));
        found
    }

    fn beside_wal(&self, wal: &Path) -> Option<PathBuf> {
        let wal = fs::canonicalize(wal).ok()?;
        let emptied = self.wal.as_ref() == Some(&wal);
        let mut entries = fs::read_dir(wal).ok()?.flatten();
        let stays =
            entries.find(|entry| !(emptied && is_wal_name(&entry.file_name().to_string_lossy())));
        stays.map(|entry| entry.path())
    }
}

/// Top-level system directories (Filesystem Hierarchy Standard). Other top-level directories are allowed, because they
/// are often data volumes.
const SYSTEM: [&str; 16] = [
    "bin", "boot", "dev", "etc", "home", "lib", "lib32", "lib64", "libx32", "proc", "root", "run",
    "sbin", "sys", "tmp", "usr",
];

/// Checks the data directory, its WAL directory and its tablespaces. With `marked`, the directory is unfinished and
/// needs no control file. It may be a mount point, because only its content is removed, but nothing may be mounted
/// below it.
pub fn plan(configured: &Path, marked: bool) -> Result<Plan, Refused> {
    let refuse = |why| Refused::Place {
        path: configured.to_owned(),
        why,
    };
    let plain = configured.components().all(|c| {
        matches!(
            c,
            std::path::Component::RootDir | std::path::Component::Normal(_)
        )
    });
    if !configured.is_absolute() || !plain {
        return Err(refuse("it is not an absolute path without `..`"));
    }
    let look = |source| Refused::Look {
        path: configured.to_owned(),
        source,
    };
    let dir = fs::canonicalize(configured).map_err(look)?;
    let meta = fs::symlink_metadata(&dir).map_err(look)?;
    let top = dir.components().nth(1).map(|c| c.as_os_str());
    let systems = top.is_none_or(|top| SYSTEM.iter().any(|name| top == *name));
    if systems && dir.components().count() < 3 {
        return Err(refuse("it is a system directory"));
    }
    if meta.uid() != nix::unistd::geteuid().as_raw() {
        return Err(refuse("it belongs to another user"));
    }
    if has_mount_below(&dir) {
        return Err(refuse("something else is mounted below it"));
    }
    if !marked && !dir.join("global/pg_control").is_file() {
        return Err(refuse("it holds no cluster"));
    }
    let wal = external_wal(&dir)?;
    let (tablespaces, beside) = tablespaces(&dir)?;
    Ok(Plan {
        dir,
        wal,
        tablespaces,
        beside,
        why: "",
    })
}

/// Whether anything is mounted below `dir`, including bind mounts (proc(5), `mountinfo`). Such files are not the
/// agent's to remove. Returns `true` if the mount table cannot be read.
fn has_mount_below(dir: &Path) -> bool {
    let Ok(table) = fs::read("/proc/self/mountinfo") else {
        return true;
    };
    let mut inside = dir.as_os_str().as_bytes().to_vec();
    if !inside.ends_with(b"/") {
        inside.push(b'/');
    }
    table.split(|b| *b == b'\n').any(|line| {
        let point = line.split(|b| *b == b' ').nth(4).unwrap_or_default();
        unescape(point).starts_with(&inside)
    })
}

/// Undoes the octal escapes of blanks in `mountinfo`.
pub(crate) fn unescape(field: &[u8]) -> Vec<u8> {
    let mut plain = Vec::with_capacity(field.len());
    let mut rest = field;
    while let Some((first, tail)) = rest.split_first() {
        let octal = |digits: &&[u8]| digits.iter().all(|digit| (b'0'..=b'7').contains(digit));
        let code = tail.get(..3).filter(|_| *first == b'\\').filter(octal);
        let byte = code
            .and_then(|digits| std::str::from_utf8(digits).ok())
            .and_then(|digits| u8::from_str_radix(digits, 8).ok());
        match byte {
            Some(byte) => {
                plain.push(byte);
                rest = tail.get(3..).unwrap_or_default();
            }
            None => {
                plain.push(*first);
                rest = tail;
            }
        }
    }
    plain
}

/// The target of `pg_wal`, if it is a symbolic link. Only files with WAL file names are removed there.
fn external_wal(dir: &Path) -> Result<Option<PathBuf>, Refused> {
    let link = dir.join("pg_wal");
    if !link.is_symlink() {
        return Ok(None);
    }
    let look = |source| Refused::Look {
        path: link.clone(),
        source,
    };
    let target = match fs::canonicalize(&link) {
        Ok(target) => target,
        Err(err) if err.kind() == io::ErrorKind::NotFound => return Ok(None),
        Err(err) => return Err(look(err)),
    };
    if dir.starts_with(&target) || target.starts_with(dir) {
        return Err(Refused::Place {
            path: target,
            why: "pg_wal points into or above the data directory",
        });
    }
    Ok(Some(target))
}

/// Returns this major version's directories in all tablespaces, and the other entries there, such as leftovers of an
/// upgrade.
fn tablespaces(dir: &Path) -> Result<(Vec<PathBuf>, Vec<PathBuf>), Refused> {
    let Some(version) = pgdata::pg_version(dir) else {
        return Ok(<_>::default());
    };
    let links = dir.join("pg_tblspc");
    let look = |source| Refused::Look {
        path: links.clone(),
        source,
    };
    let entries = match fs::read_dir(&links) {
        Ok(entries) => entries,
        Err(err) if err.kind() == io::ErrorKind::NotFound => return Ok(<_>::default()),
        Err(err) => return Err(look(err)),
    };
    let ours = format!("PG_{version}_");
    let (mut found, mut beside) = (Vec::new(), Vec::new());
    for link in entries {
        let link = link.map_err(look)?.path();
        if !link.is_symlink() {
            continue;
        }
        let Ok(target) = fs::canonicalize(&link) else {
            continue;
        };
        if dir.starts_with(&target) || target.starts_with(dir) {
            return Err(Refused::Place {
                path: target,
                why: "a tablespace overlaps the data directory",
            });
        }
        for entry in fs::read_dir(&target).map_err(look)? {
            let entry = entry.map_err(look)?;
            let is_dir = entry.file_type().is_ok_and(|kind| kind.is_dir());
            if is_dir && entry.file_name().to_string_lossy().starts_with(&ours) {
                found.push(entry.path());
            } else {
                beside.push(entry.path());
            }
        }
    }
    Ok((found, beside))
}

/// Removes the files of the plan. The data directory itself stays, with its mode and owner. A marker file is written
/// first and removed last, so that a partly removed directory is never started.
pub fn empty(plan: &Plan) -> io::Result<()> {
    if !plan.dir.join(pgdata::UNFINISHED_FILE).exists() {
        // A full disk still has room for an empty marker file.
        pgdata::mark_unfinished(&plan.dir, "removal of the data directory")
            .or_else(|_| pgdata::mark_unfinished(&plan.dir, ""))?;
    }
    // Remove the rewind marker first. Otherwise an interrupted removal would look like a failed rewind, which may need
    // an operator.
    pgdata::clear_rewinding(&plan.dir)?;
    for dir in &plan.tablespaces {
        fs::remove_dir_all(dir)?;
    }
    if let Some(wal) = &plan.wal {
        remove_entries(wal, is_wal_name)?;
    }
    remove_entries(&plan.dir, |name| {
        name != pgdata::UNFINISHED_FILE && !OF_FILE_SYSTEMS.contains(&name)
    })?;
    pgdata::clear_unfinished(&plan.dir)
}

#[cfg(test)]
mod tests {
    use super::*;
    use proto::core::seen::DataDir;
    use std::os::unix::fs::symlink;

    /// A fake data directory `data`, and an unrelated directory `outside`.
    struct Scratch(tempfile::TempDir);

    impl Scratch {
        fn new() -> Self {
            let temp = tempfile::tempdir().expect("a temporary directory");
            let root = temp.path();
            fs::create_dir_all(root.join("data/global")).expect("create");
            fs::create_dir_all(root.join("data/pg_tblspc")).expect("create");
            fs::create_dir_all(root.join("outside")).expect("create");
            fs::write(root.join("data/global/pg_control"), "x").expect("write");
            fs::write(root.join("data/PG_VERSION"), "15\n").expect("write");
            Self(temp)
        }

        fn data(&self) -> PathBuf {
            self.0.path().join("data")
        }
    }

    fn why(refused: Refused) -> String {
        refused.to_string()
    }

    #[test]
    fn only_a_plain_directory_with_a_cluster_is_emptied() {
        let scratch = Scratch::new();
        for bad in ["/", "/tmp", "relative", "/proc/sys", "/etc/../etc"] {
            assert!(plan(Path::new(bad), false).is_err(), "{bad}");
            assert!(
                plan(Path::new(bad), true).is_err() || bad == "/proc/sys",
                "{bad} marked"
            );
        }
        // A volume may be mounted right below the root.
        assert!(!why(plan(Path::new("/srv"), false).expect_err("no cluster")).contains("system"));
        let dotted = scratch.0.path().join("outside/../data");
        assert!(why(plan(&dotted, false).expect_err("dots")).contains("absolute path"));
        let outside = plan(&scratch.0.path().join("outside"), false).expect_err("no cluster");
        assert!(why(outside).contains("holds no cluster"));
        let planned = plan(&scratch.data(), false).expect("allowed");
        empty(&planned).expect("emptied");
        assert_eq!(pgdata::look(&scratch.data()), DataDir::Empty);
        assert!(scratch.data().is_dir());
    }

    #[test]
    fn directories_with_mounts_inside_are_left_alone() {
        assert!(has_mount_below(Path::new("/")));
        assert!(!has_mount_below(&Scratch::new().data()));
        assert_eq!(unescape(b"/a\\040b\\"), b"/a b\\");
    }

    #[test]
    fn links_out_of_the_directory_are_not_followed() {
        let scratch = Scratch::new();
        let outside = scratch.0.path().join("outside");
        fs::write(outside.join("precious"), "x").expect("write");
        symlink(&outside, scratch.data().join("elsewhere")).expect("link");
        empty(&plan(&scratch.data(), false).expect("allowed")).expect("emptied");
        assert!(outside.join("precious").exists());
    }

    #[test]
    fn of_an_external_wal_directory_only_wal_is_removed() {
        let scratch = Scratch::new();
        let outside = scratch.0.path().join("outside");
        fs::write(outside.join("000000010000000000000001"), "x").expect("write");
        fs::write(outside.join("00000002.history"), "x").expect("write");
        fs::write(outside.join("notes.txt"), "x").expect("write");
        symlink(&outside, scratch.data().join("pg_wal")).expect("link");
        empty(&plan(&scratch.data(), false).expect("allowed")).expect("emptied");
        let left: Vec<_> = fs::read_dir(&outside).expect("listed").flatten().collect();
        assert_eq!(left.len(), 1);
        assert!(outside.join("notes.txt").exists());
    }

    #[test]
    fn a_wal_link_to_above_the_directory_is_refused() {
        let scratch = Scratch::new();
        symlink(scratch.0.path(), scratch.data().join("pg_wal")).expect("link");
        assert!(plan(&scratch.data(), false).is_err());
    }

    #[test]
    fn of_a_tablespace_only_this_versions_part_is_removed() {
        let scratch = Scratch::new();
        let outside = scratch.0.path().join("outside");
        for name in ["PG_15_202209061", "PG_16_202307071"] {
            fs::create_dir(outside.join(name)).expect("create");
        }
        fs::write(outside.join("precious"), "x").expect("write");
        symlink(&outside, scratch.data().join("pg_tblspc/16384")).expect("link");
        let planned = plan(&scratch.data(), false).expect("allowed");
        assert_eq!(planned.beside.len(), 2, "{planned:?}");
        empty(&planned).expect("emptied");
        let mut left: Vec<_> = fs::read_dir(&outside)
            .expect("listed")
            .map(|e| e.expect("entry").file_name().to_string_lossy().into_owned())
            .collect();
        left.sort();
        assert_eq!(left, ["PG_16_202307071", "precious"]);
    }
}
