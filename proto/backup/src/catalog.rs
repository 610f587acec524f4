//! What a repository holds, as pgBackRest's `info` describes it.

pub use super::listing::{ArchivedTimeline, Hole};

use proto::ids::SystemId;
use proto::time::WallTime;
use proto::wal::{Lsn, Timeline};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::fmt;

/// What a backup contains.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Kind {
    /// All files.
    Full,
    /// The files that have changed since an earlier backup.
    Incremental,
}

impl fmt::Display for Kind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Full => "full",
            Self::Incremental => "incremental",
        })
    }
}

/// One finished backup.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Backup {
    /// Its name in the repository.
    pub label: String,
    /// Full or incremental.
    pub kind: Kind,
    /// When it began, in whole seconds.
    pub start: WallTime,
    /// When it ended, in whole seconds.
    pub stop: WallTime,
    /// The timeline on which it was made.
    pub timeline: Timeline,
    /// Where its recovery begins.
    pub start_lsn: Lsn,
    /// Where its recovery becomes consistent.
    pub stop_lsn: Lsn,
    /// The first WAL file that it needs.
    pub first_segment: String,
    /// The last WAL file that it needs.
    pub last_segment: String,
    /// The bytes of the restored files.
    pub size: u64,
    /// The bytes that it adds to the repository.
    pub stored: u64,
    /// The system identifier of its data.
    pub system: SystemId,
    /// PostgreSQL's major version.
    pub version: u32,
    /// pgBackRest has found pages with wrong checksums.
    pub has_damaged_pages: bool,
    /// The [`Database::directory`] with its WAL.
    #[serde(default)]
    pub directory: String,
    /// The labels of the earlier backups from which it takes files.
    #[serde(default)]
    pub needs: Vec<String>,
    /// Why it cannot be restored; see [`crate::survey`].
    #[serde(default)]
    pub flaw: Option<Flaw>,
    /// A wrong clock has dated it, so no time can choose it; see [`crate::clock`].
    #[serde(default)]
    pub is_misdated: bool,
}

impl Backup {
    /// Whether nothing is known against it.
    pub fn is_sound(&self) -> bool {
        self.flaw.is_none() && !self.has_damaged_pages
    }

    /// The label of the full backup with which it expires.
    pub fn full_label(&self) -> &str {
        self.label.split('_').next().unwrap_or_default()
    }
}

/// Why a listed backup cannot be restored.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Flaw {
    /// Its manifest is missing, or its files have fewer bytes than it has stored.
    Incomplete,
    /// pgBackRest cannot read its manifest.
    Unreadable,
    /// A verification has found a file that differs from its checksum.
    Corrupt,
    /// It takes files from an incomplete backup.
    Orphaned,
}

impl fmt::Display for Flaw {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Incomplete => "some of its files are missing",
            Self::Unreadable => "pgBackRest cannot read its manifest",
            Self::Corrupt => "some of its files are damaged",
            Self::Orphaned => "it builds on a backup that is incomplete",
        })
    }
}

/// One entry of a stanza's history. Each major upgrade, and each way back, adds one.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Database {
    /// The system identifier.
    pub system: SystemId,
    /// PostgreSQL's major version.
    pub version: u32,
    /// The directory of its WAL below `archive/STANZA`, such as `15-1`.
    pub directory: String,
    /// The lowest name of an archived segment.
    pub first_segment: Option<String>,
    /// The highest name of an archived segment, which may be on a foreign timeline.
    pub last_segment: Option<String>,
}

/// The content of one stanza.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Catalog {
    /// The backups of all databases, oldest first.
    pub backups: Vec<Backup>,
    /// The labels of the backups that have no position in the WAL, and so are never chosen.
    #[serde(default)]
    pub unplaced: Vec<String>,
    /// Oldest first; empty if the stanza does not exist.
    pub databases: Vec<Database>,
}

impl Catalog {
    /// Parses the output of `pgbackrest info --stanza=NAME --output=json`.
    ///
    /// # Errors
    /// pgBackRest's own message if it could not read the repository, which its exit status does not show.
    pub fn parse(json: &str) -> Result<Self, String> {
        let stanza = Stanza::parse(json)?;
        let mut entries: Vec<&Db> = stanza.db.iter().filter(|db| db.key.repo == 1).collect();
        entries.sort_by_key(|db| db.key.id);
        let mut catalog = Self {
            databases: entries.iter().map(|db| db.described(&stanza)).collect(),
            ..Self::default()
        };
        for listed in &stanza.backup {
            let db = entries.iter().find(|db| db.key == listed.database);
            match db.and_then(|db| listed.described(db)) {
                Some(backup) => catalog.backups.push(backup),
                None => catalog.unplaced.push(listed.label.clone()),
            }
        }
        // pgBackRest refuses a label below an earlier one, so labels give the true order even after a wrong clock.
        catalog.backups.sort_by(|a, b| a.label.cmp(&b.label));
        Ok(catalog)
    }

    /// The OIDs of a backup's tablespaces, from the output of `pgbackrest info --set=LABEL --output=json`.
    ///
    /// # Errors
    /// pgBackRest's own message if it could not read the backup's manifest.
    pub fn tablespaces(json: &str) -> Result<BTreeSet<u32>, String> {
        let backup = Stanza::parse(json)?.backup.pop();
        let all = backup.ok_or("the backup is not listed")?.tablespace;
        Ok(all.iter().flatten().map(|space| space.oid).collect())
    }

    /// The files in which pgBackRest has found wrong checksums, from the same output.
    pub fn blamed_files(json: &str) -> Vec<String> {
        let backup = Stanza::parse(json).ok().and_then(|mut it| it.backup.pop());
        backup.and_then(|it| it.blamed).unwrap_or_default()
    }

    /// The labels of all backups.
    pub fn labels(&self) -> impl Iterator<Item = &String> {
        let placed = self.backups.iter().map(|backup| &backup.label);
        placed.chain(&self.unplaced)
    }

    /// The database for which the stanza accepts WAL and backups.
    pub fn current(&self) -> Option<&Database> {
        self.databases.last()
    }

    /// Whether the stanza has ever accepted this system.
    pub fn knows(&self, system: SystemId) -> bool {
        self.databases.iter().any(|db| db.system == system)
    }

    /// The age of the oldest backup in days, rounded up; zero without one.
    pub fn days(&self, now: WallTime) -> u32 {
        let ages = self
            .backups
            .iter()
            .map(|backup| backup.stop.millis_until(now));
        let days = ages.max().map_or(0, |millis| millis / 86_400_000 + 1);
        u32::try_from(days).unwrap_or_default()
    }

    /// Whether there is neither a backup nor WAL.
    pub fn is_empty(&self) -> bool {
        self.backups.is_empty() && self.databases.iter().all(|db| db.last_segment.is_none())
    }
}

/// pgBackRest's codes for "ok", "missing stanza path", "no valid backups" and "missing stanza data".
const READABLE: [u32; 4] = [0, 1, 2, 3];

#[derive(Deserialize)]
struct Stanza {
    archive: Vec<Range>,
    backup: Vec<Listed>,
    db: Vec<Db>,
    repo: Vec<Repo>,
}

#[derive(Deserialize)]
struct Repo {
    status: Status,
}

#[derive(Deserialize)]
struct Status {
    code: u32,
    message: String,
}

#[derive(Deserialize, PartialEq)]
struct DbKey {
    id: u32,
    #[serde(rename = "repo-key")]
    repo: u32,
}

#[derive(Deserialize)]
struct Db {
    #[serde(flatten)]
    key: DbKey,
    #[serde(rename = "system-id")]
    system: SystemId,
    version: String,
}

#[derive(Deserialize)]
struct Range {
    database: DbKey,
    min: Option<String>,
    max: Option<String>,
}

#[derive(Deserialize)]
struct Span<T> {
    start: T,
    stop: T,
}

#[derive(Deserialize)]
struct Listed {
    label: String,
    #[serde(rename = "type")]
    kind: String,
    database: DbKey,
    archive: Span<Option<String>>,
    lsn: Option<Span<String>>,
    timestamp: Span<i64>,
    info: Sizes,
    error: Option<bool>,
    #[serde(rename = "error-list")]
    blamed: Option<Vec<String>>,
    reference: Option<Vec<String>>,
    tablespace: Option<Vec<Tablespace>>,
}

#[derive(Deserialize)]
struct Tablespace {
    oid: u32,
}

#[derive(Deserialize)]
struct Sizes {
    size: u64,
    repository: Stored,
}

#[derive(Deserialize)]
struct Stored {
    delta: u64,
}

impl Stanza {
    fn parse(json: &str) -> Result<Self, String> {
        // A message may quote what a wrong passphrase has decrypted, without escaping it.
        let [stanza]: [Self; 1] = serde_json::from_str(&json.replace(char::is_control, " "))
            .map_err(|error| format!("the output of pgbackrest info is not understood: {error}"))?;
        for status in stanza.repo.iter().map(|repo| &repo.status) {
            if !READABLE.contains(&status.code) {
                return Err(status.message.clone());
            }
        }
        Ok(stanza)
    }
}

impl Db {
    fn directory(&self) -> String {
        format!("{}-{}", self.version, self.key.id)
    }

    fn major(&self) -> u32 {
        let major = self.version.split('.').next().unwrap_or_default();
        major.parse().unwrap_or_default()
    }

    fn described(&self, stanza: &Stanza) -> Database {
        let range = stanza.archive.iter().find(|wal| wal.database == self.key);
        Database {
            system: self.system,
            version: self.major(),
            directory: self.directory(),
            first_segment: range.and_then(|range| range.min.clone()),
            last_segment: range.and_then(|range| range.max.clone()),
        }
    }
}

impl Listed {
    /// `None` for a backup of a stopped server, and for one from before pgBackRest 2.38: neither has positions in
    /// the WAL, so its place in the history is unknown.
    fn described(&self, db: &Db) -> Option<Backup> {
        let (first_segment, lsn) = (self.archive.start.clone()?, self.lsn.as_ref()?);
        Some(Backup {
            label: self.label.clone(),
            kind: match self.kind.as_str() {
                "full" => Kind::Full,
                _ => Kind::Incremental,
            },
            start: WallTime(self.timestamp.start.saturating_mul(1000)),
            stop: WallTime(self.timestamp.stop.saturating_mul(1000)),
            timeline: Timeline(u32::from_str_radix(first_segment.get(..8)?, 16).ok()?),
            start_lsn: lsn.start.parse().ok()?,
            stop_lsn: lsn.stop.parse().ok()?,
            first_segment,
            last_segment: self.archive.stop.clone()?,
            size: self.info.size,
            stored: self.info.repository.delta,
            system: db.system,
            version: db.major(),
            has_damaged_pages: self.error == Some(true),
            directory: db.directory(),
            needs: self.reference.clone().unwrap_or_default(),
            flaw: None,
            is_misdated: false,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_output_of_pgbackrest_is_read() {
        let json = r#"[{"archive":[{"database":{"id":1,"repo-key":1},"id":"15-1","max":"000000020000000000000004",
            "min":"000000010000000000000001"}],"backup":[{"archive":{"start":"000000020000000000000002",
            "stop":"000000020000000000000003"},"database":{"id":1,"repo-key":1},"error":false,
            "info":{"delta":229,"repository":{"delta":28,"size":28},"size":229},"label":"20270105-134039F",
            "lsn":{"start":"0/2000028","stop":"0/3000100"},"timestamp":{"start":7,"stop":9},"type":"full"}],
            "db":[{"id":1,"repo-key":1,"system-id":7727318041894789137,"version":"15"},
            {"id":2,"repo-key":1,"system-id":5,"version":"18"}],"repo":[{"status":{"code":0,"message":"ok"}}]}]"#;
        let catalog = Catalog::parse(json).expect("readable");
        let [backup] = catalog.backups.as_slice() else {
            panic!("{catalog:?}")
        };
        assert_eq!(
            (backup.timeline, backup.stop_lsn, backup.stop, backup.system),
            (
                Timeline(2),
                Lsn(0x0300_0100),
                WallTime(9000),
                SystemId(7727318041894789137)
            )
        );
        let current = catalog.current().expect("a database");
        assert_eq!(
            (&*current.directory, &current.last_segment),
            ("18-2", &None)
        );
    }

    #[test]
    fn an_unreadable_repository_is_not_an_empty_one() {
        let info = |code: u32| {
            let repo = format!(
                r#"{{"status":{{"code":{code},"message":"no{}access"}}}}"#,
                '\u{1}'
            );
            Catalog::parse(&format!(
                r#"[{{"archive":[],"backup":[],"db":[],"repo":[{repo}]}}]"#
            ))
        };
        assert_eq!(info(1), Ok(Catalog::default()));
        assert_eq!(info(99), Err("no access".into()));
        assert!(Catalog::parse("[]").is_err());
    }
}
