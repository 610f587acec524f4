//! How long a repository keeps its backups.
//!
//! The repository records that, so a cluster that has lost its settings, or a member with an outdated file, cannot
//! shorten it. The worst case: an etcd from a backup brings an older `keep` back, which looks like a change by the owner.

use crate::{Catalog, Kind};
use proto::time::WallTime;
use proto::typed::Unit;
use serde::{Deserialize, Serialize};
use std::fmt;
use std::str::FromStr;

/// One day, in milliseconds.
pub(crate) const DAY: i64 = 86_400_000;

/// A value of `garden.backup.keep`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Keep {
    /// Everything that a restore to this many days ago needs.
    Days(u32),
    /// This many full backups, and what depends on them.
    Full(u32),
}

impl Keep {
    /// The default.
    pub const USUAL_DAYS: u32 = 14;
}

impl FromStr for Keep {
    type Err = ();

    fn from_str(text: &str) -> Result<Self, ()> {
        let is_plain = text.trim().parse::<u64>().is_ok();
        let number = Unit::Days.count(text).and_then(|n| u32::try_from(n).ok());
        let number = number.filter(|n| (1..=700_000).contains(n)).ok_or(())?;
        Ok(if is_plain {
            Self::Full(number)
        } else {
            Self::Days(number)
        })
    }
}

/// Several values of [`Keep`] at once: a backup stays while either number demands that. Zero demands nothing.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Retention {
    /// See [`Keep::Days`].
    pub days: u32,
    /// See [`Keep::Full`].
    pub full: u32,
}

impl Retention {
    /// This retention, extended so that it keeps all that `keep` does.
    #[must_use]
    pub fn and(mut self, keep: Keep) -> Self {
        match keep {
            Keep::Days(days) => self.days = self.days.max(days),
            Keep::Full(count) => self.full = self.full.max(count),
        }
        self
    }
}

impl From<Keep> for Retention {
    fn from(keep: Keep) -> Self {
        Self::default().and(keep)
    }
}

impl fmt::Display for Retention {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let parts = [(self.days, "day"), (self.full, "full backup")];
        let parts = parts.iter().filter(|(count, _)| *count > 0);
        let parts = parts.map(|(count, unit)| match count {
            1 => format!("1 {unit}"),
            _ => format!("{count} {unit}s"),
        });
        f.write_str(&Vec::from_iter(parts).join(", and at least "))
    }
}

/// What a leader's settings say about the retention.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Setting {
    /// `garden.backup.keep`.
    pub keep: Option<Keep>,
    /// Names the cluster, and also the member if `keep` is in its own file.
    pub source: String,
    /// `garden.backup.options` has options for pgBackRest's own expiry, whose meaning is in doubt.
    pub has_options: bool,
    /// The retention that pgBackRest has derived from those options.
    pub of_options: Option<Keep>,
    /// One of those options has switched the expiry off, whatever `keep` said.
    pub is_switched_off: bool,
}

/// The retention in a repository's logbook.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Recorded {
    /// `None`: nothing expires until `keep` is set.
    pub applied: Option<Retention>,
    /// The last [`Setting::source`].
    source: String,
    /// The last [`Setting::keep`].
    keep: Option<Keep>,
}

impl Recorded {
    /// The record that follows `before`. Only a new value from the same source shortens the retention. `found_days`
    /// counts if nothing was recorded or set.
    pub fn next(before: Option<&Self>, setting: &Setting, found_days: u32) -> Self {
        let is_changed =
            before.is_some_and(|it| it.source == setting.source && it.keep != setting.keep);
        let usual = Keep::Days(Keep::USUAL_DAYS);
        let applied = match (setting.keep, before.map(|it| it.applied)) {
            (Some(keep), _) if is_changed => Some(keep.into()),
            (None, _) if setting.has_options => None,
            (_, None | Some(None)) if setting.is_switched_off => None,
            (keep, Some(Some(recorded))) => Some(recorded.and(keep.unwrap_or(usual))),
            (Some(keep), _) => Some(Retention::from(keep).and(setting.of_options.unwrap_or(keep))),
            (None, Some(None)) => None,
            (None, None) => Some(Retention::from(usual).and(Keep::Days(found_days))),
        };
        Self {
            applied,
            source: setting.source.clone(),
            keep: setting.keep,
        }
    }
}

/// How many days a repository without a recorded retention has evidently kept its backups; zero if the default explains
/// its content. A retention by time keeps one full backup that is older than its days, but not two.
pub fn evident_days(catalog: &Catalog, now: WallTime) -> u32 {
    let mut full = catalog.backups.iter().filter(|it| it.kind == Kind::Full);
    let limit = i64::from(Keep::USUAL_DAYS + 1) * DAY;
    match full.nth(1) {
        Some(second) if second.stop.millis_until(now) > limit => catalog.days(now),
        _ => 0,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keep_is_whole_days_or_a_plain_number_of_backups() {
        for text in ["28d", "28D", "28 days", "4 Weeks"] {
            assert_eq!(text.parse(), Ok(Keep::Days(28)), "{text}");
        }
        assert_eq!("4".parse(), Ok(Keep::Full(4)));
        for text in ["0", "0d", "3m", "3M", "3 months", "12h", "1.5", "-4"] {
            assert_eq!(text.parse::<Keep>(), Err(()), "{text}");
        }
    }

    /// Each step is `SOURCE:KEEP`. An exclamation mark adds options that have meant 30 days.
    fn applied(steps: &str) -> String {
        let mut recorded = None;
        for step in steps.split(' ') {
            let (source, keep) = step.trim_end_matches('!').split_once(':').unwrap();
            let setting = Setting {
                keep: keep.parse().ok(),
                source: source.into(),
                has_options: step.ends_with('!'),
                of_options: step.ends_with('!').then_some(Keep::Days(30)),
                is_switched_off: source == "off",
            };
            recorded = Some(Recorded::next(recorded.as_ref(), &setting, 0));
        }
        let applied = recorded.unwrap().applied;
        applied.map_or("everything".into(), |it| it.to_string())
    }

    #[test]
    fn only_a_change_of_keep_shortens_the_retention() {
        for (steps, expected) in [
            ("a:", "14 days"),
            ("a:90d a:7d", "7 days"),
            ("a:90d a:1", "1 full backup"),
            ("a:90d a:", "90 days"),
            ("a:90d b:", "90 days"),
            ("a:90d b:7d b:7d a:90d", "90 days"),
            ("a:90d b:2", "90 days, and at least 2 full backups"),
            ("a:90d b:7d b: b:7d", "7 days"),
            ("a:7d b:90d", "90 days"),
            ("a:!", "everything"),
            ("a:! a:", "everything"),
            ("a:! a:4!", "4 full backups"),
            ("a:7d!", "30 days"),
            ("off:7d off:7d", "everything"),
            ("off:7d off:8d off:8d", "8 days"),
        ] {
            assert_eq!(applied(steps), expected, "{steps}");
        }
    }
}
