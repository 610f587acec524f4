//! Which backups may be removed. A full backup expires together with those that build on it, and the WAL before the
//! oldest remaining one.
//!
//! The worst case: while no new backup can be proved, the last proved one stays, and the WAL after it grows.

use crate::retention::{DAY, Retention};
use crate::{Backup, Kind, Survey, clock};
use proto::time::WallTime;

/// What an expiry does now.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Plan {
    /// The labels of the full backups to remove, oldest first.
    pub expired: Vec<String>,
    /// More would expire if this backup were proved.
    pub awaits_proof: Option<String>,
    /// Backups beyond the retention stay, because no later one is both sound and proved.
    pub is_held: bool,
}

/// `sound` has the backups that can restore the cluster's present history, oldest first.
pub fn plan(survey: &Survey, sound: &[Backup], now: WallTime) -> Plan {
    let recorded = survey.logbook.retention.as_ref();
    let Some(retention) = recorded.and_then(|it| it.applied) else {
        return Plan::default();
    };
    let old = beyond(survey, retention, now);
    let without = |proved: Option<&Backup>| {
        let stay = [proved, sound.last()].map(|backup| backup.map(Backup::full_label));
        let may_go = |label: &&String| proved.is_some() && !stay.contains(&Some(label.as_str()));
        Vec::from_iter(old.iter().filter(may_go).cloned())
    };
    let expired = without(sound.iter().rfind(|it| survey.logbook.is_proved(&it.label)));
    let would_help = without(sound.last()).len() > expired.len();
    Plan {
        awaits_proof: sound
            .last()
            .filter(|_| would_help)
            .map(|it| it.label.clone()),
        is_held: expired.len() < old.len(),
        expired,
    }
}

/// The full backups that the retention does not need.
fn beyond(survey: &Survey, retention: Retention, now: WallTime) -> Vec<String> {
    let all = &survey.catalog.backups;
    let ends = Vec::from_iter(all.iter().map(|backup| backup.stop));
    let counts = |backup: &Backup| backup.kind == Kind::Full && backup.flaw.is_none();
    let newest_first = all.iter().enumerate().rev().filter(|(_, it)| counts(it));
    let is_enough = |(count, (index, backup)): &(u32, (usize, &Backup))| {
        let age = clock::sure_age(&ends[*index..], now);
        let is_old = !backup.is_misdated && age >= i64::from(retention.days) * DAY;
        *count >= retention.full && (retention.days == 0 || is_old)
    };
    let Some((_, (index, first))) = (1..).zip(newest_first).find(is_enough) else {
        return Vec::new();
    };
    // The beginning of the period needs a sound backup, and for a time, one with a true date.
    let earlier = || {
        all[..=index]
            .iter()
            .filter(|it| counts(it) && it.is_sound())
    };
    let base = earlier().rfind(|it| retention.days == 0 || !it.is_misdated);
    let base = base.or(earlier().next_back()).map(|it| &it.label);
    let full = survey.catalog.labels().filter(|label| !label.contains('_'));
    let old = full.filter(|label| **label < first.label && Some(*label) != base);
    let mut old = Vec::from_iter(old.cloned());
    old.sort();
    old
}

/// How many full backups must keep their WAL: all. `None` if pgBackRest may find one more than it lists, and would
/// then remove the WAL of the oldest.
pub fn backups_with_wal(survey: &Survey) -> Option<usize> {
    let mut unlisted = survey.shelf.unlisted(&survey.catalog);
    let full = survey.catalog.labels().filter(|label| !label.contains('_'));
    Some(full.count()).filter(|count| *count > 0 && !unlisted.any(|(_, it)| it.has_manifest))
}
