//! Which cluster writes to a repository.
//!
//! The repository has an [`OwnerRecord`] with a random token, and the cluster keeps that token in its [`Claim`]. A
//! backup does not contain the token, so a copy cannot pass for the original.
//!
//! [`next`] chooses each step of a member's round, and [`gate::next`] decides what becomes of a WAL file.
//!
//! A promoted site and a cluster from a backup may be a rehearsal, or may replace the writer. Only the operator knows,
//! so they neither write nor give up WAL: see [`Claim::keeps_wal`].
//!
//! The worst cases: such a cluster fills its disk if nobody heeds the warnings. And a snapshot of a member's whole
//! machine has the token. If it is started with the same `scope` and another etcd, it looks like the cluster after the
//! loss of etcd's keys, and writes.

mod facts;
pub mod gate;
mod round;

pub use facts::{Change, Disk, Facts, Keys, Read, Refusal, Settings, Step, Task};
pub use round::next;

use super::catalog::Catalog;
use super::listing::ArchivedTimeline;
use proto::archive::{Ledger, WalFile};
use proto::ids::SystemId;
use proto::time::WallTime;
use proto::wal::{Lsn, Timeline, TimelineHistory};
use serde::{Deserialize, Serialize};

/// The file in the repository that names the writing cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct OwnerRecord {
    /// Tells this repository from another one at the same path. A take-over keeps it.
    pub id: String,
    /// The writing cluster's token.
    pub token: String,
    /// The writing cluster's name.
    pub scope: String,
    /// The timelines of that cluster, including those that a restore has abandoned, in the order in which they began.
    pub led: Vec<Led>,
    /// WAL from before this time may be missing, because of a take-over or `wal_limit`. A backup must begin after it.
    pub complete_since: Option<WallTime>,
    /// How far back the backups went that the first writer has found. Without `keep`, they go on to reach that far.
    #[serde(default)]
    pub inherited_days: u32,
}

/// One timeline of the writing cluster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Led {
    /// The system identifier. Timelines begin again after a major upgrade.
    pub system: SystemId,
    /// The number.
    pub timeline: Timeline,
    /// When its history file was written; zero for timeline 1.
    pub began: WallTime,
}

/// `/backup_token` in etcd.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Claim {
    /// The cluster's token; `None` if it has never written to a repository.
    pub token: Option<String>,
    /// The [`OwnerRecord::id`] of the repository to which it has written last.
    pub repository: Option<String>,
    /// The settings with which the leader has last found the repository. Each member with the same ones must find it, too.
    pub place: Option<String>,
    /// When `repository` or `place` has changed last. It always grows, also when `keeps_wal` is set, so an etcd from a
    /// backup is recognized.
    pub changed: WallTime,
    /// The token of the writer, if the leader has found that to be another cluster; empty for a writer without one.
    pub reads: Option<String>,
    /// The token of the writer that this cluster replaces, after `gardenctl switchover-site` or `init --restore-from`.
    pub inherits: Option<String>,
    /// As a reader, the cluster keeps its WAL, because it may yet take over. This lasts until it becomes a writer. So
    /// only a writer that a take-over has replaced discards WAL, and a reader that has done so in an earlier version.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub keeps_wal: bool,
}

/// The member's copy of `/backup_token`, which outlives etcd's keys.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Note {
    /// The value of that key.
    pub claim: Claim,
    /// The token is valid only for this cluster name.
    pub scope: String,
    /// The token is valid only for these data.
    pub system: Option<SystemId>,
    /// This member's settings at the time when it learnt of the claim's repository.
    pub place: String,
    /// The last timeline on which this member was a standby of its own cluster's primary.
    pub followed: Option<Timeline>,
    /// The cluster replicates another one.
    #[serde(default)]
    pub is_standby_cluster: bool,
}

/// The last segment that `wal_limit` has kept from the archive.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Dropped {
    /// Its name.
    pub segment: String,
    /// When it was dropped.
    pub at: WallTime,
}

/// What a repository's record means to a cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Standing {
    /// The record names this cluster.
    Owner,
    /// The record names another cluster.
    Reader,
    /// There is no record, and none is expected.
    Unclaimed,
    /// This is not the repository to which the cluster has written.
    Elsewhere,
}

impl Claim {
    /// The new value of a standby cluster's key, when the site with the key `source` hands its primary over. `None`
    /// unless that site is a writer.
    pub fn handed_over(source: &str, target: Option<&str>) -> Option<String> {
        let source: Self = serde_json::from_str(source).ok()?;
        let token = source.token.filter(|_| source.reads.is_none())?;
        let mut target: Self = serde_json::from_str(target.unwrap_or("{}")).ok()?;
        target.inherits = Some(token);
        serde_json::to_string(&target).ok()
    }

    /// The claim with which a cluster that was restored after the loss of all hosts replaces this writer. `None` once it
    /// has a token, so that it never takes the repository back from a later writer.
    pub fn succeeding(&self, writer: &str) -> Option<Self> {
        self.token.is_none().then(|| Self {
            inherits: Some(writer.to_owned()),
            ..self.clone()
        })
    }

    /// The claim that follows `before`, after the leader has found the repository at this place.
    pub fn found_at(mut self, place: String, before: &Self, now: WallTime) -> Self {
        self.place = Some(place);
        self.changed = match (&self.place, &self.repository) == (&before.place, &before.repository)
        {
            true => before.changed,
            false => now.max(WallTime(before.changed.0.saturating_add(1))),
        };
        self
    }

    fn keep_wal(&mut self) {
        if !std::mem::replace(&mut self.keeps_wal, true) {
            self.changed.0 = self.changed.0.saturating_add(1);
        }
    }

    /// `has_moved`: the operator has changed the place of the repository, so another one is expected there.
    pub fn standing(&self, scope: &str, record: Option<&OwnerRecord>, has_moved: bool) -> Standing {
        let expected = self.repository.as_ref().filter(|_| !has_moved);
        match record {
            _ if expected.is_some_and(|id| record.is_none_or(|found| found.id != *id)) => {
                Standing::Elsewhere
            }
            None => Standing::Unclaimed,
            Some(found) if self.token.as_ref() == Some(&found.token) && found.scope == scope => {
                Standing::Owner
            }
            Some(_) => Standing::Reader,
        }
    }
}

/// A primary, as far as it matters to an archive.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Primary {
    /// The system identifier.
    pub system: SystemId,
    /// PostgreSQL's major version.
    pub version: u32,
    /// Its timeline.
    pub history: TimelineHistory,
    /// The name of the segment that it writes.
    pub segment: String,
    /// The size of a segment.
    pub segment_bytes: u64,
}

impl Primary {
    /// Whether the stanza is of this database, or of an older version that an upgrade may have replaced.
    pub fn fits(&self, catalog: &Catalog) -> bool {
        let current = catalog.current();
        catalog.knows(self.system) || current.is_none_or(|db| db.version < self.version)
    }

    /// Its ancestors and its own timeline, oldest first.
    pub fn timelines(&self) -> impl Iterator<Item = Timeline> {
        let parents = self.history.switches.iter().map(|switch| switch.parent);
        parents.chain([self.history.timeline])
    }

    /// A number that means one timeline to this server and another to the archive. A recovery would mix the two.
    pub fn collision(&self, archive: &[ArchivedTimeline]) -> Option<Timeline> {
        let forks = |history: &TimelineHistory, before: Timeline| -> Vec<(Timeline, Lsn)> {
            let earlier = history.switches.iter().filter(|s| s.parent < before);
            earlier.map(|s| (s.parent, s.switch)).collect()
        };
        let differs = |theirs: &ArchivedTimeline| {
            let number = theirs.timeline;
            let history = theirs.history.as_ref();
            let is_ahead =
                number == self.history.timeline && theirs.last.as_ref() >= Some(&self.segment);
            is_ahead || history.is_some_and(|h| forks(h, number) != forks(&self.history, number))
        };
        let mut shared = archive
            .iter()
            .filter(|theirs| self.timelines().any(|own| own == theirs.timeline));
        shared
            .find(|theirs| differs(theirs))
            .map(|theirs| theirs.timeline)
    }

    /// Whether this cluster has written an archive that has no record. A copy from that archive also descends from it,
    /// so descent is not enough. `followed` is the last timeline on which this member was a standby in its cluster.
    pub fn continues(&self, archive: &[ArchivedTimeline], followed: Option<Timeline>) -> bool {
        if self.collision(archive).is_some() {
            return false;
        }
        let is_own = |theirs: &&ArchivedTimeline| self.timelines().any(|t| t == theirs.timeline);
        let Some(newest) = archive.iter().rfind(is_own) else {
            return archive.is_empty();
        };
        let Some(fork) = self.history.switch_point(newest.timeline) else {
            return true;
        };
        // A copy cannot have more WAL of that timeline than the archive, apart from a partial segment.
        let end = newest.last.as_deref().and_then(|last| self.number(last));
        let is_beyond = end.is_some_and(|end| fork.0 / self.segment_bytes.max(1) > end + 1);
        is_beyond || followed == Some(newest.timeline)
    }

    /// The archive's last segment, if it is of an earlier timeline of this server, and the segments from there to the
    /// server's promotion are missing. A site that is lost leaves such a gap, and its standby cluster has those segments.
    pub fn last_before_gap(&self, catalog: &Catalog) -> Option<WalFile> {
        let database = catalog.current().filter(|db| db.system == self.system)?;
        let names = Ledger::new(self.system, self.segment_bytes);
        let last = names.parse(database.last_segment.as_deref()?)?;
        self.history.switch_point(last.timeline)?;
        let promoted = self.history.switches.last()?.switch.0 / names.segment_bytes();
        (last.segment?.saturating_add(1) < promoted).then_some(last)
    }

    fn number(&self, segment: &str) -> Option<u64> {
        let hex = |at: usize| u64::from_str_radix(segment.get(at..at + 8)?, 16).ok();
        Some((hex(8)? << 32).checked_div(self.segment_bytes)? + hex(16)?)
    }
}

impl OwnerRecord {
    /// Whether this timeline is the writing cluster's own.
    pub fn has_led(&self, system: SystemId, timeline: Timeline) -> bool {
        let mut led = self.led.iter();
        led.any(|led| (led.system, led.timeline) == (system, timeline))
    }

    /// Adds the primary's timeline and its ancestors. `began` says when a timeline began, if that is known.
    pub fn note(
        &mut self,
        primary: &Primary,
        began: impl Fn(Timeline) -> Option<WallTime>,
        now: WallTime,
    ) {
        let (system, known) = (primary.system, self.led.len());
        let mut successor = now;
        for timeline in Vec::from_iter(primary.timelines()).into_iter().rev() {
            if self.has_led(system, timeline) {
                continue;
            }
            // A clone's copy of a history file is younger than its timeline.
            successor = match timeline {
                Timeline::FIRST => WallTime(0),
                _ => began(timeline).unwrap_or(successor).min(successor),
            };
            let led = Led {
                system,
                timeline,
                began: successor,
            };
            self.led.insert(known, led);
        }
    }

    /// Notes that WAL from before `at` may be missing. A time after `now` comes from a wrong clock, and would hide each
    /// real one until then.
    pub fn note_gap(&mut self, at: WallTime, now: WallTime) {
        if at <= now {
            let known = self.complete_since.filter(|since| *since <= now);
            self.complete_since = known.max(Some(at));
        }
    }

    /// Forgets the former writer's timelines after the primary's history has left them.
    pub fn keep_shared(&mut self, primary: &Primary) {
        let is_own = |timeline| primary.timelines().any(|own| own == timeline);
        let shared = self.led.iter().filter(|led| led.system == primary.system);
        let last = shared.map(|led| led.timeline).filter(|t| is_own(*t)).max();
        self.led
            .retain(|led| led.system != primary.system || Some(led.timeline) <= last);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn history(timeline: u32, text: &str) -> TimelineHistory {
        TimelineHistory::parse(Timeline(timeline), text).expect("valid")
    }

    fn primary(timeline: u32, text: &str) -> Primary {
        Primary {
            system: SystemId(7),
            version: 15,
            history: history(timeline, text),
            segment: format!("{timeline:08X}0000000000000020"),
            segment_bytes: 16 << 20,
        }
    }

    fn archived(timeline: u32, text: &str, last: u32) -> ArchivedTimeline {
        ArchivedTimeline {
            timeline: Timeline(timeline),
            history: (timeline > 1).then(|| history(timeline, text)),
            last: Some(format!("{timeline:08X}00000000{last:08X}")),
            ..Default::default()
        }
    }

    #[test]
    fn a_cluster_that_has_written_accepts_only_that_repository() {
        let claim = Claim {
            token: Some("ours".into()),
            repository: Some("one".into()),
            ..Claim::default()
        };
        for (found, moved, expected) in [
            (Some(("one", "ours", "a")), false, Standing::Owner),
            (Some(("one", "ours", "b")), false, Standing::Reader),
            (Some(("one", "theirs", "a")), false, Standing::Reader),
            (Some(("two", "ours", "a")), false, Standing::Elsewhere),
            (Some(("two", "theirs", "a")), false, Standing::Elsewhere),
            (None, false, Standing::Elsewhere),
            (None, true, Standing::Unclaimed),
            (Some(("two", "ours", "a")), true, Standing::Owner),
        ] {
            let record = found.map(|(id, token, scope)| OwnerRecord {
                id: id.into(),
                token: token.into(),
                scope: scope.into(),
                ..Default::default()
            });
            let standing = claim.standing("a", record.as_ref(), moved);
            assert_eq!(standing, expected, "{found:?}");
        }
    }

    #[test]
    fn a_copy_does_not_continue_the_archive_but_a_former_standby_does() {
        let archive = [archived(1, "", 5)];
        assert!(primary(1, "").continues(&archive, None));
        let promoted = primary(2, "1 0/6000000 x");
        assert!(!promoted.continues(&archive, None));
        assert!(promoted.continues(&archive, Some(Timeline(1))));
        let after_failover = primary(3, "1 0/6000000 x\n2 0/6100000 x");
        assert!(!after_failover.continues(&archive, Some(Timeline(2))));
        assert!(primary(2, "1 0/9000000 x").continues(&archive, None));
        let with_stray = [archived(1, "", 5), archived(2, "1 0/3000000 x", 4)];
        assert!(primary(1, "").continues(&with_stray, None));
        assert!(!promoted.continues(&with_stray, Some(Timeline(1))));
    }

    #[test]
    fn a_time_in_the_future_hides_no_gap() {
        for (known, dropped, expected) in [
            (None, 5, Some(5)),
            (Some(7), 5, Some(7)),
            (Some(99), 5, Some(5)),
            (Some(7), 99, Some(7)),
            (Some(98), 99, Some(98)),
        ] {
            let mut record = OwnerRecord {
                complete_since: known.map(WallTime),
                ..OwnerRecord::default()
            };
            record.note_gap(WallTime(dropped), WallTime(10));
            assert_eq!(record.complete_since, expected.map(WallTime), "{known:?}");
        }
    }

    #[test]
    fn a_number_with_two_meanings_is_a_collision() {
        let archive = [archived(1, "", 9), archived(2, "1 0/9000000 x", 0x1F)];
        let own = primary(3, "1 0/9000000 y\n2 0/A000000 z");
        assert_eq!(own.collision(&archive), None);
        let other = primary(3, "1 0/5000000 x\n2 0/A000000 z");
        assert_eq!(other.collision(&archive), Some(Timeline(2)));
        let ahead = [archived(1, "", 0x20)];
        assert_eq!(primary(1, "").collision(&ahead), Some(Timeline(1)));
    }

    #[test]
    fn the_record_keeps_abandoned_timelines_and_loses_those_of_a_former_writer() {
        let numbers = |record: &OwnerRecord| -> Vec<(u32, i64)> {
            let led = record.led.iter();
            led.map(|led| (led.timeline.0, led.began.0)).collect()
        };
        let mut record = OwnerRecord::default();
        record.note(&primary(2, "1 0/5 x"), |_| Some(WallTime(10)), WallTime(11));
        let restored = primary(4, "1 0/3 x\n3 0/4 x");
        let began = |timeline: Timeline| Some(WallTime(60 - 10 * i64::from(timeline.0)));
        record.note(&restored, began, WallTime(50));
        assert_eq!(numbers(&record), [(1, 0), (2, 10), (3, 20), (4, 20)]);
        record.keep_shared(&primary(5, "1 0/5 x\n2 0/6 x"));
        assert_eq!(numbers(&record), [(1, 0), (2, 10)]);
    }
}
