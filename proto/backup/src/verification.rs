//! Which files a verification reads, and what pgBackRest says about them.
//!
//! The worst case: before version 2.55, pgBackRest can only verify a whole repository. The following verifications then
//! skip the backups until the average is within the share.

use crate::{Backup, Flaw, Survey};
use std::collections::{BTreeMap, BTreeSet};

/// A share has at least this many bytes, or twice as many as the largest backup.
pub const LEAST_SHARE: u64 = 32 << 30;

/// Even an empty segment costs about as much to read as this many bytes.
pub const LEAST_SEGMENT: u64 = 1 << 20;

/// What one verification reads.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Scope {
    /// The whole repository.
    Whole,
    /// These backups, and this many bytes of WAL after the cursor.
    Share(Vec<String>, u64),
}

/// The bytes that one verification should read.
pub fn share(survey: &Survey, least: u64) -> u64 {
    let stored = survey.catalog.backups.iter().map(|backup| backup.stored);
    stored.max().unwrap_or(0).saturating_mul(2).max(least)
}

/// The bytes of a backup, with those that it takes from others.
pub fn cost(survey: &Survey, label: &str) -> u64 {
    let all = &survey.catalog.backups;
    let needs = all.iter().find(|it| it.label == label).map(|it| &it.needs);
    let is_part = |it: &&Backup| it.label == label || needs.is_some_and(|n| n.contains(&it.label));
    let stored = all.iter().filter(is_part).map(|it| it.stored);
    stored.fold(0, u64::saturating_add)
}

/// The bytes of all backups and of the WAL.
pub fn total(survey: &Survey, wal_bytes: u64) -> u64 {
    let stored = survey.catalog.backups.iter().map(|backup| backup.stored);
    stored.fold(wal_bytes, u64::saturating_add)
}

/// Half of a share is for the WAL, and half for the backups that have waited longest. `urgent` is read in any case.
pub fn scope(survey: &Survey, wal_bytes: u64, share: u64, urgent: Option<&str>) -> Scope {
    if total(survey, wal_bytes) <= share {
        return Scope::Whole;
    }
    let logbook = &survey.logbook;
    let has_files = |it: &&Backup| matches!(it.flaw, None | Some(Flaw::Corrupt));
    let labels = survey.catalog.backups.iter().filter(has_files);
    let mut waiting = Vec::from_iter(labels.map(|backup| backup.label.as_str()));
    // The newest of a set reads the files of its full backup, too, and stays longest.
    waiting.reverse();
    waiting.sort_by_key(|label| {
        let verified_in = logbook.backups.get(*label).map(|it| it.verified_in);
        (Some(*label) != urgent, verified_in, label.contains('_'))
    });
    let mut spent = logbook.verification.as_ref().map_or(0, |it| it.overdrawn);
    let fits = |label: &&str| {
        let has_room = spent < share / 2 || Some(*label) == urgent;
        spent = spent.saturating_add(cost(survey, label));
        has_room
    };
    let chosen = waiting.into_iter().take_while(fits).map(str::to_owned);
    Scope::Share(chosen.collect(), share / 2)
}

/// The output of `pgbackrest verify --output=text --verbose`, with its log at the level `info`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Report {
    /// Whether each backup is intact. One that is still being made is left out.
    pub backups: BTreeMap<String, bool>,
    /// The segments that the log names. They may only have expired, or have met an error, so they are read again.
    pub suspects: BTreeSet<String>,
}

impl Report {
    /// Reads one line.
    pub fn add(&mut self, line: &str) {
        let backup = line.trim_start().strip_prefix("backup: ");
        if let Some((label, rest)) = backup.and_then(|it| it.split_once(", status: ")) {
            let status = rest.split(',').next().unwrap_or_default();
            if status != "in-progress" {
                self.backups.insert(label.to_owned(), status == "valid");
            }
        }
        let words = line.split(|c: char| !c.is_ascii_alphanumeric());
        let is_segment = |it: &&str| it.len() == 24 && it.bytes().all(|b| b.is_ascii_hexdigit());
        self.suspects
            .extend(words.filter(is_segment).map(str::to_owned));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::logbook::Verification;
    use proto::ids::SystemId;
    use proto::wal::Lsn;

    #[test]
    fn shares_reach_each_backup_in_turn() {
        let backup = |number: u64| {
            let fields = serde_json::json!({"label": format!("{number}F"), "kind": "full", "start": 0, "stop": 0, "timeline": 1,
                "start_lsn": Lsn(1), "stop_lsn": Lsn(2), "first_segment": "", "last_segment": "", "size": 9, "stored": 10,
                "system": SystemId(7), "version": 15, "has_damaged_pages": false});
            serde_json::from_value(fields).unwrap()
        };
        let mut survey = Survey::default();
        survey.catalog.backups = (1..=5).map(backup).collect();
        assert_eq!(scope(&survey, 10, 60, None), Scope::Whole);
        let mut read = |number: u64, urgent| {
            let Scope::Share(labels, 20) = scope(&survey, 10, 40, urgent) else {
                panic!("a share")
            };
            for label in &labels {
                survey
                    .logbook
                    .backups
                    .entry(label.clone())
                    .or_default()
                    .verified_in = number;
            }
            labels.join(" ")
        };
        assert_eq!(
            [read(1, None), read(2, None), read(3, Some("3F"))],
            ["5F 4F", "3F 2F", "3F 1F"]
        );
        let overdrawn = Verification {
            overdrawn: 20,
            ..Verification::default()
        };
        survey.logbook.verification = Some(overdrawn);
        assert_eq!(scope(&survey, 10, 40, None), Scope::Share(Vec::new(), 20));

        survey.catalog.backups[0].stored = u64::MAX;
        survey.catalog.backups[1].needs = vec!["1F".into()];
        assert_eq!(cost(&survey, "2F"), u64::MAX);
    }

    #[test]
    fn the_report_of_pgbackrest_is_read() {
        let mut report = Report::default();
        for line in [
            "P01   INFO: invalid result 15-1/0000000100000000/00000001000000000000000A-87e2b934edb7715209a620f82995ef71e6fb515a.zst: [29]",
            "  archiveId: 15-1, total WAL checked: 8, total valid WAL: 7",
            "  backup: 20270108-213611F, status: invalid, total files checked: 964, total valid files: 963",
            "  backup: 20270109-213611F, status: valid, total files checked: 964, total valid files: 964",
            "  backup: 20270110-213611F, status: in-progress, total files checked: 0, total valid files: 0",
        ] {
            report.add(line);
        }
        assert_eq!(Vec::from_iter(report.backups.into_values()), [false, true]);
        assert_eq!(
            Vec::from_iter(report.suspects),
            ["00000001000000000000000A"]
        );
    }
}
