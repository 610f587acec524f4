//! Counts the transactions in the output of `pg_waldump`, one line at a time.
//!
//! The program must run with `LC_ALL=C` and `TZ=UTC0`. Its output should begin a little before the
//! timelines fork: the transaction IDs there show which transactions had begun already.

use super::{Table, Tail};
use proto::time::WallTime;
use proto::wal::Lsn;
use std::collections::{BTreeMap, BTreeSet};

/// Lower file numbers belong to system catalogs (`FirstNormalObjectId`).
const FIRST_USER_FILE: u32 = 16384;

/// The catalog `pg_largeobject`, which holds user data.
const LARGE_OBJECTS: u32 = 2613;

/// The maximum size of each collection. Beyond it, commits are still counted, but their tables are unknown.
const ENTRIES_MAX: usize = 100_000;

/// The maximum number of tables listed in a report of discarded WAL, a [`Tail`].
const TABLES_MAX: usize = 1000;

/// The file of a relation.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct RelationFile {
    /// The OID of the tablespace.
    pub tablespace: u32,
    /// The OID of the database.
    pub database: u32,
    /// The filenode.
    pub number: u32,
}

impl RelationFile {
    /// Reads [`Table::file`].
    pub fn parse(text: &str) -> Option<Self> {
        let mut numbers = text.splitn(3, '/').map(|number| number.parse().ok());
        Some(Self {
            tablespace: numbers.next()??,
            database: numbers.next()??,
            number: numbers.next()??,
        })
    }
}

/// Inserted, updated and deleted rows.
type Rows = [u64; 3];

fn add(sum: &mut Rows, rows: Rows) {
    for (sum, rows) in sum.iter_mut().zip(rows) {
        *sum = sum.saturating_add(rows);
    }
}

/// One line of the output.
struct Record<'a> {
    manager: &'a str,
    xid: u32,
    lsn: Lsn,
    /// The first word of the description.
    kind: &'a str,
    details: &'a str,
}

impl<'a> Record<'a> {
    fn parse(line: &'a str) -> Option<Self> {
        let (head, description) = line.strip_prefix("rmgr: ")?.split_once(", desc: ")?;
        let field = |name| Some(head.split_once(name)?.1.split(',').next()?.trim());
        let (kind, details) = description.split_once(' ').unwrap_or((description, ""));
        Some(Self {
            manager: head.split(' ').next()?,
            xid: field(" tx:")?.parse().ok()?,
            lsn: field(" lsn:")?.parse().ok()?,
            kind: kind.trim_end_matches("+INIT"),
            details: details.trim_end(),
        })
    }

    /// The relation and the row counts that this heap WAL record changes.
    fn change(&self) -> Option<(RelationFile, Rows)> {
        let rows = match self.kind {
            "INSERT" => [1, 0, 0],
            "UPDATE" | "HOT_UPDATE" => [0, 1, 0],
            "DELETE" => [0, 0, 1],
            "MULTI_INSERT" => {
                // "3 tuples" until PostgreSQL 15, then "ntuples: 3,".
                let count = self.details.trim_start_matches("ntuples: ");
                [count.split([' ', ',']).next()?.parse().ok()?, 0, 0]
            }
            "INPLACE" => [0, 0, 0],
            _ => return None,
        };
        let file = self.details.split_once("blkref #0: rel ")?.1;
        Some((RelationFile::parse(file.split(' ').next()?)?, rows))
    }
}

/// Accumulates the counts while `pg_waldump`'s output is read. Its size is bounded, however long
/// the output is.
#[derive(Debug, Default)]
pub struct Counter {
    fork: Lsn,
    /// The newest transaction ID in the WAL before the timelines fork.
    newest_before: Option<u32>,
    /// Changes of transactions and subtransactions that have not ended.
    open: BTreeMap<u32, BTreeMap<RelationFile, Rows>>,
    /// The number of commits and changed rows for each table.
    tables: BTreeMap<RelationFile, (u64, Rows)>,
    /// Filenodes that were allocated after the timelines forked.
    created: BTreeSet<u32>,
    overflowed: bool,
    /// Transactions that were prepared after the fork and have not ended.
    prepared: BTreeSet<u32>,
    counts: Tail,
}

impl Counter {
    /// Counts the records that begin at `fork` or later.
    pub fn new(fork: Lsn) -> Self {
        Self {
            fork,
            ..Self::default()
        }
    }

    /// Processes one line. Returns `false` if the line is not a WAL record.
    pub fn read(&mut self, line: &str) -> bool {
        let Some(record) = Record::parse(line) else {
            return false;
        };
        if record.lsn < self.fork {
            if record.xid != 0 && !self.began_before(record.xid) {
                self.newest_before = Some(record.xid);
            }
            return true;
        }
        self.counts.end = self.counts.end.max(record.lsn);
        match (record.manager, record.kind) {
            ("Heap" | "Heap2", _) => self.changed(&record),
            ("Transaction", "COMMIT") => self.ended(record.xid, record.details, true),
            ("Transaction", "ABORT") => self.ended(record.xid, record.details, false),
            ("Transaction", "COMMIT_PREPARED" | "ABORT_PREPARED") => {
                let (xid, details) = record.details.split_once(": ").unwrap_or_default();
                let committed = record.kind == "COMMIT_PREPARED";
                self.ended(xid.parse().unwrap_or(0), details, committed);
            }
            ("Transaction", "PREPARE") if self.prepared.len() < ENTRIES_MAX => {
                self.prepared.insert(record.xid);
            }
            ("Storage", "CREATE") => {
                let number = record.details.rsplit('/').next().unwrap_or_default();
                self.overflowed |= self.created.len() >= ENTRIES_MAX;
                if !self.overflowed {
                    self.created.extend(number.parse::<u32>());
                }
            }
            _ => {}
        }
        true
    }

    /// Whether the transaction began before the timelines forked. Transaction IDs wrap around, so
    /// they are compared as in PostgreSQL.
    fn began_before(&self, xid: u32) -> bool {
        let newest = self.newest_before;
        newest.is_some_and(|newest| newest.wrapping_sub(xid) < 1 << 31)
    }

    fn changed(&mut self, record: &Record<'_>) {
        let Some((file, rows)) = record.change().filter(|_| record.xid != 0) else {
            return;
        };
        self.overflowed |= self.open.len().max(self.tables.len()) >= ENTRIES_MAX;
        if !self.overflowed {
            let changes = self.open.entry(record.xid).or_default();
            add(changes.entry(file).or_default(), rows);
            self.overflowed = changes.len() >= ENTRIES_MAX;
        }
    }

    /// Counts a commit or rollback. `details` has the form `TIME; rels: FILES; subxacts: IDS`. It
    /// lists only subtransactions that were not rolled back.
    fn ended(&mut self, xid: u32, details: &str, committed: bool) {
        self.prepared.remove(&xid);
        let part = |name| details.split("; ").find_map(|part| part.strip_prefix(name));
        let children = part("subxacts: ").unwrap_or_default().split(' ');
        let mut changes = BTreeMap::<RelationFile, Rows>::new();
        for id in children.filter_map(|id| id.parse().ok()).chain([xid]) {
            for (file, rows) in self.open.remove(&id).unwrap_or_default() {
                add(changes.entry(file).or_default(), rows);
            }
        }
        if !committed {
            return;
        }
        // `TRUNCATE` and `DROP` remove files, and log no rows.
        let unknown = self.began_before(xid)
            || changes.is_empty()
            || part("rels: ").is_some()
            || self.overflowed;
        changes.retain(|file, _| file.number >= FIRST_USER_FILE || file.number == LARGE_OBJECTS);
        let counts = &mut self.counts;
        counts.commits += 1;
        counts.commits_with_unknown_tables += u64::from(unknown);
        counts.catalog_commits += u64::from(!unknown && changes.is_empty());
        let time = details.split_once(" UTC");
        let time = time.and_then(|(time, _)| WallTime::parse(&format!("{time}Z")));
        counts.first_commit = counts.first_commit.into_iter().chain(time).min();
        counts.last_commit = counts.last_commit.max(time);
        for (file, rows) in changes {
            let (commits, sum) = self.tables.entry(file).or_default();
            *commits += 1;
            add(sum, rows);
        }
    }

    /// Whether the relation file existed before the timelines forked. A newer filenode may belong
    /// to a different table on the leader.
    pub fn is_shared(&self, file: RelationFile) -> bool {
        !self.overflowed && !self.created.contains(&file.number)
    }

    /// The report of the discarded WAL, with `fork`, `end`, the counts, the times and the tables. `end` is `0/0` if no
    /// record follows the fork.
    pub fn tail(&self) -> Tail {
        let table = |(file, (commits, rows)): (&RelationFile, &(u64, Rows))| Table {
            file: format!("{}/{}/{}", file.tablespace, file.database, file.number),
            name: None,
            commits: *commits,
            inserts: rows[0],
            updates: rows[1],
            deletes: rows[2],
        };
        let mut tables: Vec<Table> = self.tables.iter().map(table).collect();
        tables.sort_by_key(|table| std::cmp::Reverse(table.commits));
        tables.truncate(TABLES_MAX);
        Tail {
            fork: self.fork,
            prepared: u64::try_from(self.prepared.len()).unwrap_or(u64::MAX),
            tables,
            ..self.counts.clone()
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The output of `pg_waldump` 14 to 18 for one workload. Two earlier transactions are followed
    /// by: an insert into `a`; an update and a delete in `a`; a rollback; into `b` two rows with
    /// savepoints (a third is rolled back), one row by `COMMIT PREPARED`, one by
    /// `ROLLBACK PREPARED`, three by `COPY`; `ANALYZE`; `INSERT ... ON CONFLICT` into `a`;
    /// `TRUNCATE`; and a transaction that stays prepared.
    const OUTPUTS: [&str; 5] = [
        include_str!("../../../tests/corpus/waldump/postgresql_14"),
        include_str!("../../../tests/corpus/waldump/postgresql_15"),
        include_str!("../../../tests/corpus/waldump/postgresql_16"),
        include_str!("../../../tests/corpus/waldump/postgresql_17"),
        include_str!("../../../tests/corpus/waldump/postgresql_18"),
    ];

    fn count(output: &str, fork: Lsn) -> Counter {
        let mut counter = Counter::new(fork);
        for line in output.lines() {
            assert!(counter.read(line), "{line}");
        }
        counter
    }

    #[test]
    fn only_committed_transactions_count_in_every_version() {
        for output in OUTPUTS {
            let counter = count(output, Lsn(1));
            let tail = counter.tail();
            let unknown = tail.commits_with_unknown_tables;
            assert_eq!((tail.commits, tail.catalog_commits, unknown), (10, 1, 3));
            let rows = |t: &Table| (t.commits, t.inserts, t.updates, t.deletes);
            let tables: Vec<_> = tail.tables.iter().map(rows).collect();
            assert_eq!(tables, [(3, 2, 1, 1), (3, 6, 0, 0)]);
            assert!(tail.first_commit.is_some() && tail.first_commit < tail.last_commit);
            assert_eq!(tail.prepared, 1);
        }
    }

    #[test]
    fn a_prepared_transaction_alone_counts_as_a_possible_loss() {
        let mut tail = count(OUTPUTS[0], Lsn(0x016A_6628)).tail();
        tail.complete = true;
        assert_eq!((tail.commits, tail.prepared), (0, 1));
        assert!(tail.may_hold_commits());
    }

    #[test]
    fn a_transaction_that_spans_the_fork_has_unknown_tables() {
        // The timelines fork between the update and the delete of one transaction.
        let tail = count(OUTPUTS[0], Lsn(0x016A_1DE8)).tail();
        assert_eq!((tail.commits, tail.commits_with_unknown_tables), (7, 2));
        let first = WallTime::parse("2026-12-27T20:23:35.104Z");
        assert_eq!((tail.first_commit, tail.end), (first, Lsn(0x016A_6628)));
        assert_eq!(count(OUTPUTS[0], Lsn(1 << 32)).tail().end, Lsn::NONE);
    }

    #[test]
    fn a_file_that_was_created_after_the_fork_is_not_the_leaders() {
        let counter = count(OUTPUTS[0], Lsn(1));
        let shared = |file| counter.is_shared(RelationFile::parse(file).expect("a file"));
        assert!(shared("1663/12972/16384") && !shared("1663/12972/16397"));
    }

    #[test]
    fn large_objects_are_listed_like_a_table() {
        let tail = count(&OUTPUTS[0].replace("/16384 ", "/2613 "), Lsn(1)).tail();
        assert_eq!((tail.catalog_commits, tail.tables.len()), (1, 2));
    }
}
