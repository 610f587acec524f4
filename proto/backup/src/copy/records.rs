//! Finds the commits that delete files in the output of `pg_waldump`, which must run with `LC_ALL=C` and `TZ=UTC0`.
//!
//! Every drop of a table with rows is such a commit. So are `TRUNCATE`, a rewrite and the drop of an index.

use jiff::Timestamp;
use proto::wal::Lsn;
use std::collections::BTreeSet;

/// A WAL record.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Record {
    /// Where it begins.
    pub lsn: Lsn,
    /// Where the record before it begins.
    pub previous: Lsn,
    /// Set if it is a commit that deletes files.
    pub deletion: Option<Deletion>,
}

/// A commit that deletes files.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Deletion {
    /// The time of the commit.
    pub time: Timestamp,
    /// The OIDs of the databases of the files.
    pub databases: BTreeSet<u32>,
}

impl Record {
    /// Reads one line; `None` if it is not a record.
    pub fn parse(line: &str) -> Option<Self> {
        let (manager, rest) = line.strip_prefix("rmgr: ")?.split_once(' ')?;
        let (lsn, rest) = rest.split_once(" lsn: ")?.1.split_once(", prev ")?;
        let (previous, description) = rest.split_once(", desc: ")?;
        let is_commit = manager == "Transaction" && description.starts_with("COMMIT");
        Some(Self {
            lsn: lsn.parse().ok()?,
            previous: previous.parse().ok()?,
            deletion: is_commit.then(|| deletion(description)).flatten(),
        })
    }
}

/// Reads `COMMIT 2026-11-25 04:05:06.123456 UTC; rels: base/5/16384 …`. `COMMIT_PREPARED` has a number before the time.
fn deletion(description: &str) -> Option<Deletion> {
    let (head, rest) = description.split_once(" UTC")?;
    let files = rest.split_once("; rels: ")?.1.split(';').next()?;
    let mut words = head.rsplit(' ');
    let (time, day) = (words.next()?, words.next()?);
    let database = |file: &str| file.rsplit('/').nth(1)?.parse().ok();
    Some(Deletion {
        time: format!("{day}T{time}Z").parse().ok()?,
        databases: files.split_whitespace().filter_map(database).collect(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(manager: &str, description: &str) -> Record {
        let line = format!(
            "rmgr: {manager:11} len (rec/tot):    469/   469, tx:        735, lsn: 0/0301F2A8, prev 0/0301F270, desc: {description}\n"
        );
        Record::parse(&line).expect("a record")
    }

    #[test]
    fn a_commit_that_deletes_files_has_its_time_and_databases() {
        for kind in ["COMMIT", "COMMIT_PREPARED 735:"] {
            let record = read(
                "Transaction",
                &format!(
                    "{kind} 2026-11-25 04:05:06.123456 UTC; rels: base/5/16384 pg_tblspc/16400/PG_15_202209061/7/16390; \
                     dropped stats: 2/9/16384; inval msgs: catcache 80 relcache 16384"
                ),
            );
            assert_eq!((record.lsn.0, record.previous.0), (0x301F2A8, 0x301F270));
            let deletion = record.deletion.expect("a deletion");
            assert_eq!(deletion.time.to_string(), "2026-11-25T04:05:06.123456Z");
            assert_eq!(deletion.databases, BTreeSet::from([5, 7]));
        }
    }

    #[test]
    fn other_records_delete_nothing() {
        let time = "2026-11-25 04:05:06.123456 UTC";
        for (manager, description) in [
            ("Transaction", format!("COMMIT {time}")),
            ("Transaction", format!("ABORT {time}; rels: base/5/16384")),
            ("XLOG", format!("COMMIT {time}; rels: base/5/16384")),
        ] {
            assert_eq!(read(manager, &description).deletion, None);
        }
        assert_eq!(Record::parse("first record is after 0/3000000"), None);
    }
}
