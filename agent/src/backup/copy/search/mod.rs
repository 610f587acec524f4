//! Finds the commit that has dropped a table.
//!
//! The WAL names files, not tables, and the table may have been created, renamed or rewritten after the backup. So a
//! standby replays the archive, and stops at each commit that deletes files. If its catalog has the table before that
//! commit and not after it, the commit has dropped the table. The newest backup is searched first.
//!
//! Nothing shows beforehand whether a name has ever existed. At worst, a misspelled one makes the search restore as
//! many backups as the order allows.

mod scout;
mod wal;

use super::dump::{self, Found};
use crate::backup::recovery::{self, Attempts, Programs, Request, Target};
use anyhow::{Context, Result, ensure};
use garden_backup::copy::Table;
use garden_backup::copy::records::Record;
use jiff::{SignedDuration, Timestamp};
use proto::wal::Lsn;
use scout::Scout;

/// How many drops are kept, which bounds the memory if a job creates and drops the table all day.
const DROPS_MAX: usize = 6;

/// A commit that drops the table, or may do so.
#[derive(Clone, Debug)]
pub(super) struct Commit {
    /// The table as it was before the commit.
    pub found: Found,
    /// The OID of its database.
    database: u32,
    pub time: Timestamp,
    /// Where the commit's record begins.
    pub lsn: Lsn,
    /// Where the record before it begins.
    pub previous: Lsn,
}

/// The result of a search.
pub(super) struct Drops {
    pub last: Commit,
    /// Some earlier drops of the same name.
    pub earlier: Vec<Commit>,
    /// The time from which the backup before the last drop can be used.
    pub backup: Timestamp,
    /// Where the archive has ended, if that was accepted although the primary had written more.
    pub short: Option<Lsn>,
}

/// What to search for, and how far.
pub(super) struct Order<'a> {
    pub wanted: &'a Table,
    /// The archive must reach this position.
    pub must_reach: Option<Lsn>,
    /// The most backups to restore.
    pub backups: u32,
    /// Gets a sentence before the search turns to an earlier backup.
    pub tell: &'a dyn Fn(String),
}

impl Order<'_> {
    /// Fails if no further backup may be searched. Returns the error for the case that there is none.
    fn go_on(&self, searched: u32, since: Timestamp) -> Result<String> {
        let (wanted, most) = (self.wanted, self.backups);
        let read_as = match (&wanted.schema, &wanted.database) {
            (Some(_), None) => " (the dot follows a schema; a database goes into --database)",
            _ => "",
        };
        let nothing = format!("no table {wanted} was dropped since {since}{read_as}");
        ensure!(
            searched < most,
            "{nothing}. Check the name, or search further back with --backups {}",
            most.saturating_mul(2)
        );
        (self.tell)(format!(
            "No table {wanted} was dropped since {since}. Searching backup {} of at most {most}.",
            searched + 1
        ));
        Ok(format!("{nothing}, and no earlier backup can be searched"))
    }
}

/// Finds the last drop before the end of the archive. Leaves `request.dir` absent.
pub(super) async fn search(
    programs: &Programs,
    request: &mut Request,
    order: &Order<'_>,
) -> Result<Drops> {
    let (wanted, must_reach, mut searched) = (order.wanted, order.must_reach, 0);
    let (mut until, mut short) = (None::<Lsn>, None);
    let mut attempts = Attempts::default();
    let mut nothing = format!("the search for the drop of {wanted} has failed");
    loop {
        recovery::create_private(&request.dir)?;
        let laid_out = recovery::lay_out(programs, request, &mut attempts).await;
        let (server, plan) = laid_out.with_context(|| nothing.clone())?;
        let scanned = recovery::guarded(&request.dir, async {
            let mut scout = Scout::open(server, plan.history).await?;
            ensure!(
                until.is_none_or(|until| scout.start < until),
                nothing.clone()
            );
            let drops = scan(programs, &mut scout, wanted, until).await?;
            Ok((drops, scout.start, scout.wal.end(), scout.wal.next_name()))
        });
        let (mut drops, start, end, missing) = scanned.await?;
        recovery::discard(programs, &request.dir).await?;
        // The part that is missing may have a later drop.
        if Some(end) < until.or(must_reach)
            || plan
                .archived
                .is_some_and(|last| until.is_none() && end <= last)
        {
            ensure!(
                request.accept_short,
                "the archive lacks the WAL file {missing}, so the last drop of {wanted} cannot be found. \
                 Add --accept-short to search the rest"
            );
            short = Some(end);
        }
        let backup = plan.backup.from;
        if let Some(last) = drops.pop() {
            return Ok(Drops {
                last,
                earlier: drops,
                backup,
                short,
            });
        }
        searched += 1;
        nothing = order.go_on(searched, backup)?;
        (until, request.target) = (
            Some(start),
            Target::Time(backup - SignedDuration::from_secs(1)),
        );
    }
}

/// The drops from the scout's backup to `until`, or to the end of the archive.
async fn scan(
    programs: &Programs,
    scout: &mut Scout,
    wanted: &Table,
    until: Option<Lsn>,
) -> Result<Vec<Commit>> {
    let (mut drops, mut suspects) = (Vec::new(), Vec::new());
    let mut last: Option<Lsn> = None;
    loop {
        let mut records = scout.wal.records(last.unwrap_or(scout.wal.beginning()))?;
        while let Some(record) = records.next().await? {
            // Each listing repeats a record, and a name with a line break can look like one.
            if last.is_some_and(|last| record.previous != last) {
                continue;
            }
            last = Some(record.lsn);
            if !suspects.is_empty() {
                scout.replay(record.lsn, record.previous).await?;
                confirm(scout, &mut suspects, &mut drops).await?;
            }
            if record.lsn >= scout.start && until.is_none_or(|until| record.lsn < until) {
                suspects = suspects_of(scout, &record, wanted).await?;
            }
        }
        records.finish().await?;
        if let Some(last) = last {
            // All complete records have been examined.
            scout.replay(scout.wal.end(), last).await?;
            confirm(scout, &mut suspects, &mut drops).await?;
            scout.wal.forget(last)?;
        }
        programs.doing(format!("searching {}", scout.wal.next_name()));
        if until.is_some_and(|until| scout.wal.end() >= until) || !scout.fetch().await? {
            return Ok(drops);
        }
    }
}

/// The tables of the wanted name that this record may drop.
async fn suspects_of(scout: &mut Scout, record: &Record, wanted: &Table) -> Result<Vec<Commit>> {
    let mut suspects = Vec::new();
    let Some(deletion) = &record.deletion else {
        return Ok(suspects);
    };
    scout.replay(record.lsn, record.previous).await?;
    for &database in &deletion.databases {
        let tables = scout.tables(database, wanted).await?;
        suspects.extend(tables.into_iter().map(|found| Commit {
            found,
            database,
            time: deletion.time,
            lsn: record.lsn,
            previous: record.previous,
        }));
    }
    Ok(suspects)
}

/// Moves the suspects whose table is gone now to `drops`, and forgets the others.
async fn confirm(
    scout: &mut Scout,
    suspects: &mut Vec<Commit>,
    drops: &mut Vec<Commit>,
) -> Result<()> {
    for suspect in suspects.drain(..) {
        if !scout.still_has(suspect.database, &suspect.found).await? {
            drops.push(suspect);
            dump::refuse_several(drops.iter().map(|drop| &drop.found.table))?;
            drops.drain(..drops.len().saturating_sub(DROPS_MAX));
        }
    }
    Ok(())
}
