//! The backups from which a recovery can start, and their order.
//!
//! PostgreSQL stops at the first commit that is dated after the target. A misdated backup shows that the clock was
//! wrong around it, so a recovery to a time that passes it may stop early. At worst, this refuses a fallback although
//! no commit has a wrong date; the operator can then name the backup.

use crate::Backup;
use jiff::Timestamp;
use proto::wal::{Lsn, Timeline, TimelineHistory};
use std::cmp::Reverse;

/// A backup from which a recovery can start.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Base {
    /// Its name.
    pub label: String,
    /// The timeline on which it was made.
    pub timeline: Timeline,
    /// The position at which it has ended.
    pub end: Lsn,
    /// The earliest target that it can reach.
    pub from: Timestamp,
    /// The size of its data.
    pub bytes: u64,
    /// What is wrong with it; `None` if it is sound.
    pub damage: Option<Damage>,
    /// A wrong clock has dated it, so `from` means nothing.
    pub is_misdated: bool,
}

/// What is wrong with a backup, as a phrase.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Damage {
    /// A recovery that accepts damage may still succeed.
    Known(String),
    /// This recovery has tried the backup, and no option would help.
    Failed(String),
}

impl From<&Backup> for Base {
    fn from(backup: &Backup) -> Self {
        let flaw = backup.flaw.as_ref().map(ToString::to_string);
        let pages = (backup.has_damaged_pages).then(|| "it has pages with wrong checksums".into());
        // pgBackRest rounds the end down to seconds.
        let from = Timestamp::from_millisecond(backup.stop.0.saturating_add(1000));
        Self {
            label: backup.label.clone(),
            timeline: backup.timeline,
            end: backup.stop_lsn,
            from: from.unwrap_or(Timestamp::MAX),
            bytes: backup.size,
            damage: flaw.or(pages).map(Damage::Known),
            is_misdated: backup.is_misdated,
        }
    }
}

impl Base {
    /// Names the backup and its damage; `None` if it is sound.
    pub fn problem(&self) -> Option<String> {
        let (Damage::Known(text) | Damage::Failed(text)) = self.damage.as_ref()?;
        Some(format!("{} ({text})", self.label))
    }

    pub(super) fn is_in(&self, history: &TimelineHistory) -> bool {
        history.contains(self.timeline, self.end)
    }
}

/// Names the damage of these backups, and the option that accepts it if there is one.
pub fn damage_of(backups: &[Base]) -> String {
    let list = Vec::from_iter(backups.iter().filter_map(Base::problem)).join(", ");
    let may_accept = |backup: &Base| matches!(backup.damage, Some(Damage::Known(_)));
    match backups.iter().any(may_accept) {
        true => format!("{list}. To try such a backup, and keep its damage, add --accept-damage"),
        false => list,
    }
}

/// The sound backups from which a recovery along `history` may reach `target`, or else the end. The best is first.
pub fn starts<'a>(
    backups: &'a [Base],
    history: &TimelineHistory,
    target: Option<Timestamp>,
) -> Vec<&'a Base> {
    let mut all = reaching(backups, history, target);
    all.retain(|backup| backup.damage.is_none());
    all
}

/// Like [`starts`], but with the damaged backups.
pub(super) fn reaching<'a>(
    backups: &'a [Base],
    history: &TimelineHistory,
    target: Option<Timestamp>,
) -> Vec<&'a Base> {
    let mut all = Vec::from_iter(backups.iter().filter(|backup| backup.is_in(history)));
    all.sort_by_key(|backup| Reverse((backup.end, backup.from)));
    let Some(target) = target else {
        return all;
    };
    all.into_iter()
        .skip_while(|backup| backup.is_misdated || backup.from > target)
        .take_while(|backup| !backup.is_misdated)
        .filter(|backup| backup.from <= target)
        .collect()
}

/// The first misdated backup that a recovery from `start` to `target` may have to pass. That can be `start` itself.
pub(super) fn misdated_from<'a>(
    backups: &'a [Base],
    history: &TimelineHistory,
    start: &Base,
    target: Timestamp,
) -> Option<&'a Base> {
    let later = backups.iter().filter(|backup| backup.end >= start.end);
    let stops = later.filter(|it| it.is_in(history) && (it.is_misdated || it.from > target));
    stops.min_by_key(|it| it.end).filter(|it| it.is_misdated)
}
