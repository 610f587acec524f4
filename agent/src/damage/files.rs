//! Lists and reads the files of relations. They may be truncated, extended or removed at any moment.

use super::page::{self, Reading};
use crate::postgres::PgContext;
use crate::postgres::context::damage::{Page, Scope};
use crate::postgres::context::{SHORT_PROGRAM_LIMIT, chain};
use nix::errno::Errno;
use std::fs::File;
use std::io::{self, ErrorKind};
use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::path::PathBuf;

/// The OIDs of the tablespaces `pg_default` and `pg_global`.
const DEFAULT_TABLESPACE: u32 = 1663;
const GLOBAL_TABLESPACE: u32 = 1664;

/// What the path of a relation's file says.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Relation {
    /// Zero for a shared catalog.
    pub database: u32,
    pub tablespace: u32,
    pub filenode: u32,
    segment: u32,
}

impl Relation {
    /// `None` for any other file, including those of temporary tables, which end with their session.
    pub fn of(path: &str) -> Option<Self> {
        let (tablespace, database, name) = match Vec::from_iter(path.split('/'))[..] {
            ["global", name] => (GLOBAL_TABLESPACE, 0, name),
            ["base", database, name] => (DEFAULT_TABLESPACE, number(database)?, name),
            ["pg_tblspc", tablespace, _, database, name] => {
                (number(tablespace)?, number(database)?, name)
            }
            _ => return None,
        };
        let (fork, segment) = name.split_once('.').unwrap_or((name, "0"));
        let filenode = match fork.split_once('_') {
            Some((filenode, "fsm" | "vm" | "init")) => filenode,
            _ => fork,
        };
        Some(Self {
            database,
            tablespace,
            filenode: number(filenode)?,
            segment: number(segment)?,
        })
    }
}

fn number(text: &str) -> Option<u32> {
    let is_plain = text.bytes().all(|byte| byte.is_ascii_digit());
    text.parse().ok().filter(|_| is_plain)
}

/// A data directory whose pages have checksums. Its methods do blocking I/O.
#[derive(Clone, Debug)]
pub(super) struct Directory {
    path: PathBuf,
    page_bytes: u32,
    pages_per_file: u32,
    /// A tablespace may also hold the directories of other major versions, which have another one.
    catalog_version: u32,
}

impl Directory {
    /// `None` if the pages have no checksums that we could verify.
    pub async fn of(ctx: &PgContext) -> io::Result<Option<Self>> {
        let path = ctx.data_dir();
        let args = ["-D", &path.to_string_lossy()];
        let printed = ctx.run("pg_controldata", &args, SHORT_PROGRAM_LIMIT).await;
        let printed = printed.map_err(|err| io::Error::other(chain(&err)))?;
        super::blocking(move || Self::parse(path, &printed.stdout)).await
    }

    fn parse(path: PathBuf, control: &str) -> io::Result<Option<Self>> {
        let field = |name: &str| {
            let value = control
                .lines()
                .find_map(|line| line.strip_prefix(name)?.strip_prefix(':'));
            let value = value.and_then(|value| number(value.trim()));
            value
                .ok_or_else(|| io::Error::other(format!("pg_controldata does not show \"{name}\"")))
        };
        // The extension pg_tde encrypts a page after its checksum was computed.
        if field("Data page checksum version")? != 1 || path.join("pg_tde").try_exists()? {
            return Ok(None);
        }
        Ok(Some(Self {
            path,
            page_bytes: field("Database block size")?,
            pages_per_file: field("Blocks per segment of large relation")?,
            catalog_version: field("Catalog version number")?,
        }))
    }

    /// The paths of the relations' files, in all tablespaces.
    pub fn list(&self, scope: Scope) -> io::Result<Vec<String>> {
        let mut parents = vec![String::from("base")];
        let suffix = format!("_{}", self.catalog_version);
        for tablespace in self.entries("pg_tblspc")? {
            let versions = self.entries(&tablespace)?.into_iter();
            parents.extend(versions.filter(|path| path.ends_with(&suffix)));
        }
        let mut databases = vec![String::from("global")];
        for parent in parents {
            databases.extend(self.entries(&parent)?);
        }
        let mut files = Vec::new();
        for database in databases {
            let is_wanted = Relation::of(&format!("{database}/1"))
                .is_some_and(|any| [Scope::All, Scope::Database(any.database)].contains(&scope));
            if is_wanted {
                files.extend(self.entries(&database)?);
            }
        }
        files.retain(|path| Relation::of(path).is_some());
        Ok(files)
    }

    fn entries(&self, dir: &str) -> io::Result<Vec<String>> {
        let entries = match std::fs::read_dir(self.path.join(dir)) {
            Err(err) if [ErrorKind::NotFound, ErrorKind::NotADirectory].contains(&err.kind()) => {
                return Ok(Vec::new());
            }
            entries => entries.map_err(|err| at(dir, &err))?,
        };
        entries
            .map(|entry| Ok(format!("{dir}/{}", entry?.file_name().display())))
            .collect()
    }

    /// Reads these pages of a file. The result is shorter if the file ends before.
    pub fn read(&self, path: &str, blocks: Range<u32>) -> io::Result<Vec<Reading>> {
        let Some(relation) = Relation::of(path) else {
            return Ok(Vec::new());
        };
        let file = match File::open(self.path.join(path)) {
            Err(err) if err.kind() == ErrorKind::NotFound => return Ok(Vec::new()),
            file => file.map_err(|err| at(path, &err))?,
        };
        let length = file.metadata().map_err(|err| at(path, &err))?.len();
        let first = relation.segment.wrapping_mul(self.pages_per_file);
        let (mut page, mut readings) = (vec![0; self.page_bytes as usize], Vec::new());
        let offset = |block| u64::from(block) * u64::from(self.page_bytes);
        for block in blocks.take_while(|block| offset(*block) < length) {
            readings.push(match file.read_exact_at(&mut page, offset(block)) {
                Ok(()) => page::judge(&mut page, first.wrapping_add(block)),
                Err(err) if err.kind() == ErrorKind::UnexpectedEof => break,
                // A bad sector, or a wrong checksum of the file system.
                Err(err) if err.raw_os_error() == Some(Errno::EIO as i32) => Reading::Wrong(0),
                Err(err) => return Err(at(path, &err)),
            });
        }
        Ok(readings)
    }

    /// Reads one page.
    pub fn reread(&self, page: &Page) -> io::Result<Reading> {
        let readings = self.read(&page.file, page.block..page.block.saturating_add(1))?;
        Ok(readings.first().copied().unwrap_or(Reading::Absent))
    }
}

fn at(path: &str, err: &io::Error) -> io::Error {
    io::Error::new(err.kind(), format!("{path}: {err}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    const CONTROL: &str = "Catalog version number:   202209061\nDatabase block size:   8192\n\
        Blocks per segment of large relation: 131072\nData page checksum version:   1\n";

    fn directory(files: &[(&str, &[u8])]) -> (tempfile::TempDir, Directory) {
        let dir = tempfile::tempdir().expect("a directory");
        for (path, content) in files {
            let path = dir.path().join(path);
            std::fs::create_dir_all(path.parent().expect("a parent")).expect("created");
            std::fs::write(path, content).expect("written");
        }
        let parsed = Directory::parse(dir.path().into(), CONTROL).expect("parsed");
        (dir, parsed.expect("checksums"))
    }

    #[test]
    fn a_scan_covers_the_forks_and_tablespaces_of_its_database_and_nothing_else() {
        let own = [
            "base/5/10",
            "base/5/10.1",
            "base/5/10_vm",
            "pg_tblspc/9/PG_15_202209061/5/11_fsm.2",
        ];
        let others = ["base/6/10", "global/1262"];
        let never = [
            "base/5/t3_10",
            "base/5/pg_internal.init",
            "base/5/PG_VERSION",
            "base/5/10.bak",
            "base/5/+10",
            "base/pgsql_tmp/1",
            "base/7",
            "global/pg_control",
            "pg_tblspc/9/PG_14_202107181/5/11",
        ];
        let all = own.iter().chain(&others).chain(&never);
        let (_dir, data) = directory(&Vec::from_iter(all.map(|path| (*path, &[][..]))));
        let list = |scope| {
            let mut files = data.list(scope).expect("listed");
            files.sort();
            files
        };
        assert_eq!(list(Scope::Database(5)), own);
        assert_eq!(list(Scope::Database(0)), ["global/1262"]);
        assert!(list(Scope::Database(8)).is_empty());
        assert_eq!(list(Scope::All).len(), own.len() + others.len());
    }

    #[test]
    fn only_a_whole_page_with_data_can_be_wrong() {
        let first = 131_072;
        let mut without_header = page::valid(7, first + 3);
        without_header[..512].fill(0);
        let (moved, half) = (page::valid(7, 2), vec![7; 4096]);
        let file = [
            page::valid(7, first),
            vec![0; 8192],
            moved,
            without_header,
            half,
        ]
        .concat();
        let (_dir, data) = directory(&[("base/5/10.1", &file)]);
        let readings = data.read("base/5/10.1", 0..9).expect("read");
        use Reading::{Absent, Valid, Wrong};
        assert!(
            matches!(readings[..], [Valid, Absent, Wrong(a), Wrong(b)] if a != b),
            "{readings:?}"
        );
        assert_eq!(data.read("base/5/11", 0..9).expect("dropped"), []);
    }

    #[test]
    fn without_checksums_nothing_is_judged() {
        let (dir, _) = directory(&[]);
        let off = CONTROL.replace("version:   1", "version:   0");
        assert!(
            Directory::parse(dir.path().into(), &off)
                .expect("parsed")
                .is_none()
        );
        assert!(Directory::parse(dir.path().into(), "").is_err());
    }
}
