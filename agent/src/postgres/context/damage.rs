//! What is known of damaged pages. Everything that meets a checksum failure reports it here, and `crate::damage` finds out
//! whether a page is damaged.

use crate::clock;
use proto::core::seen::{Job, JobEnd, Upstream};
use proto::ids::MemberName;
use proto::time::MonoTime;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use tokio::sync::watch;

/// The pause between two scans of a member that is known to be damaged, whose clients keep raising the counters.
const RESCAN_PAUSE: Duration = Duration::from_secs(600);

/// A page of a table or an index.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct Page {
    /// The path below the data directory.
    pub file: String,
    /// The page's number within that file.
    pub block: u32,
}

/// What a scan reads.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Scope {
    /// The database with this OID. Zero stands for the shared catalogs, as in `pg_stat_database`.
    Database(u32),
    /// All databases, and the shared catalogs.
    All,
}

/// The state of the search, which is stored beside the data directory.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Findings {
    /// The pages that are confirmed to be damaged.
    pub confirmed: BTreeSet<Page>,
    /// The pages that had a wrong checksum when they were read last.
    pub suspects: BTreeSet<Page>,
    /// A scan has found more pages than are kept here.
    pub is_partial: bool,
    /// The scans that have yet to begin.
    pub due: BTreeSet<Scope>,
    /// The scan that has begun.
    pub running: Option<Scope>,
    /// By database, the time of the last counted failure that has caused a scan, in microseconds.
    pub counted: BTreeMap<u32, i64>,
    /// When a counter or a clone has last caused a scan.
    #[serde(skip)]
    pub counted_at: Option<MonoTime>,
    /// Why the last scan is incomplete.
    #[serde(skip)]
    pub failure: Option<String>,
    /// The member on whose checksums our clone has failed, until it has been asked for a scan.
    #[serde(skip)]
    pub source: Option<MemberName>,
}

impl Findings {
    /// Whether a failure has been neither confirmed nor ruled out.
    pub fn is_open(&self) -> bool {
        self.running.is_some() || !self.due.is_empty() || !self.suspects.is_empty()
    }

    /// Whether a further failure is probably that of a page which a recent scan has found.
    fn explains_failures(&self, now: MonoTime) -> bool {
        let is_recent = |at: MonoTime| now.since(at) < RESCAN_PAUSE;
        let is_known = !self.confirmed.is_empty() || !self.suspects.is_empty();
        is_known && self.counted_at.is_some_and(is_recent)
    }

    fn note_failed_clone(&mut self, now: MonoTime) {
        if self.running != Some(Scope::All) && !self.explains_failures(now) {
            self.due.insert(Scope::All);
            self.counted_at = Some(now);
        }
    }

    fn note_counters(&mut self, last_failures: BTreeMap<u32, i64>, now: MonoTime) {
        if self.explains_failures(now) {
            return;
        }
        for (database, at) in &last_failures {
            if self.counted.get(database) != Some(at) {
                self.due.insert(Scope::Database(*database));
                self.counted_at = Some(now);
            }
        }
        self.counted = last_failures;
    }
}

/// The shared findings about damaged pages.
#[derive(Clone, Debug, Default)]
pub struct Damage(watch::Sender<Findings>);

impl Damage {
    /// Requests a scan of the database with this OID, or with `None` of all. It is no alarm by itself.
    pub fn suspect(&self, database: Option<u32>) {
        let scope = database.map_or(Scope::All, Scope::Database);
        self.change(|found| found.due.insert(scope));
    }

    /// Whether this member has confirmed damaged pages.
    pub fn is_confirmed(&self) -> bool {
        !self.0.borrow().confirmed.is_empty()
    }

    /// Whether a failure has been neither confirmed nor ruled out.
    pub(crate) fn is_open(&self) -> bool {
        self.0.borrow().is_open()
    }

    /// Requests a scan of each database whose last checksum failure is new. The times are compared, because the counters
    /// begin again after a crash or a reset.
    pub(crate) fn note_counters(&self, last_failures: BTreeMap<u32, i64>) {
        self.change(|found| found.note_counters(last_failures, clock::now()));
    }

    /// Requests a scan for another member, whose clone of this one has failed. A clone is retried, and so is its request.
    pub(crate) fn note_failed_clone(&self) {
        self.change(|found| found.note_failed_clone(clock::now()));
    }

    /// Notes the source of a clone or a trial backup that has failed on its checksums. The source counts that only if one
    /// file has several wrong pages, and `pg_basebackup` has no exit status for it. A false match costs only a scan.
    pub(in crate::postgres) fn note_job(&self, job: &Job, end: &JobEnd) {
        let (Job::Clone {
            source: Some(source),
            ..
        }
        | Job::Reinitialize { source, .. }) = job
        else {
            return;
        };
        if let (Upstream::Member { name, .. }, JobEnd::Failed(why)) = (source, end)
            && ["checksum error", "checksum verification"]
                .iter()
                .any(|words| why.to_string().contains(words))
        {
            self.change(|found| found.source = Some(name.clone()));
        }
    }

    /// The findings at this moment.
    pub(crate) fn findings(&self) -> Findings {
        self.0.borrow().clone()
    }

    /// Follows the findings.
    pub(crate) fn subscribe(&self) -> watch::Receiver<Findings> {
        self.0.subscribe()
    }

    /// Changes the findings, and wakes those who follow them if anything is different.
    pub(crate) fn change<T>(&self, change: impl FnOnce(&mut Findings) -> T) {
        self.0.send_if_modified(|found| {
            let before = found.clone();
            change(found);
            *found != before
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn scans(found: &mut Findings, counters: &[(u32, i64)], second: u64) -> Vec<Scope> {
        let now = MonoTime::default() + Duration::from_secs(second);
        found.note_counters(counters.iter().copied().collect(), now);
        Vec::from_iter(std::mem::take(&mut found.due))
    }

    #[test]
    fn each_new_failure_causes_one_scan_of_its_database() {
        let (mut found, db) = (Findings::default(), Scope::Database);
        assert_eq!(scans(&mut found, &[(0, 7), (5, 7)], 0), [db(0), db(5)]);
        assert_eq!(scans(&mut found, &[(0, 7), (5, 7)], 1), []);
        // The clock may have gone back.
        assert_eq!(scans(&mut found, &[(0, 7), (5, 6)], 2), [db(5)]);
        assert_eq!(scans(&mut found, &[], 3), []);
    }

    #[test]
    fn failures_on_a_damaged_member_are_postponed_and_not_forgotten() {
        let mut found = Findings::default();
        scans(&mut found, &[(5, 1)], 0);
        let file = "base/5/16384".into();
        found.confirmed.insert(Page { file, block: 0 });
        assert_eq!(scans(&mut found, &[(5, 2)], 599), []);
        assert_eq!(scans(&mut found, &[(5, 2)], 600), [Scope::Database(5)]);
    }
}
