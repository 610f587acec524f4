//! Which timeline a cluster used at a given time.

use super::replacement::{is_restore, last_unrecorded, left_out, recorded};
use super::{Archive, Branch, History, Refusal};
use jiff::Timestamp;
use proto::wal::{Lsn, Timeline, TimelineHistory};

/// The timelines that one cluster has led.
pub(super) struct Lineage<'a> {
    archive: &'a Archive,
    whose: &'a History,
    /// The last of them.
    pub present: TimelineHistory,
    /// Each with when it began, as far as that is known.
    led: Vec<(Timeline, Timestamp)>,
    /// The archive has another timeline under the number of the present one.
    is_displaced: bool,
}

/// The archive's timelines, without the placeholders for skipped numbers, which fork before all WAL.
pub(super) fn real(archive: &Archive) -> impl DoubleEndedIterator<Item = &Branch> {
    let forks = |branch: &Branch| branch.history.as_ref().and_then(fork) > Some(Lsn(1));
    let all = archive.branches.iter();
    all.filter(move |branch| forks(branch) || branch.last.is_some())
}

fn fork(history: &TimelineHistory) -> Option<Lsn> {
    history.switches.last().map(|last| last.switch)
}

fn archived(archive: &Archive, timeline: Timeline) -> Option<&TimelineHistory> {
    let branch = real(archive).find(|branch| branch.timeline == timeline)?;
    branch.history.as_ref()
}

/// The history of `timeline`. An archive lacks the files from before it was used, but `known` may descend from it.
fn history_of(
    archive: &Archive,
    known: Option<&TimelineHistory>,
    timeline: Timeline,
) -> TimelineHistory {
    let known = known.filter(|known| known.contains(timeline, Lsn::NONE));
    let switches = known.iter().flat_map(|known| &known.switches);
    let inherited = TimelineHistory {
        timeline,
        switches: switches.filter(|s| s.parent < timeline).cloned().collect(),
    };
    archived(archive, timeline).cloned().unwrap_or(inherited)
}

impl<'a> Lineage<'a> {
    pub fn of(archive: &'a Archive, whose: &'a History) -> Result<Self, Refusal> {
        let (mut led, mut is_displaced) = (archive.led.clone(), false);
        let of_backups = || archive.backups.iter().map(|backup| backup.timeline);
        let present = match whose {
            History::Own { history, .. } => {
                let theirs = archived(archive, history.timeline);
                let (mine, other) = (fork(history), theirs.and_then(fork));
                is_displaced = mine.is_some() && other.is_some() && mine != other;
                if is_displaced || led.iter().all(|(number, _)| *number != history.timeline) {
                    led.clear();
                }
                led.retain(|(number, _)| *number <= history.timeline);
                theirs.filter(|_| !is_displaced).unwrap_or(history).clone()
            }
            History::Named(named) => {
                let numbers = real(archive).map(|branch| branch.timeline);
                if numbers.chain(of_backups()).all(|number| number != *named) {
                    return Err(Refusal::Unknown(*named, real(archive).cloned().collect()));
                }
                history_of(archive, None, *named)
            }
            History::FromArchive if led.is_empty() => {
                let began = |branch: &Branch| branch.began.unwrap_or(Timestamp::MIN);
                led.extend(real(archive).map(|branch| (branch.timeline, began(branch))));
                let last = led.iter().map(|(number, _)| *number).chain(of_backups());
                history_of(archive, None, last.max().unwrap_or(Timeline::FIRST))
            }
            History::FromArchive => {
                // The last leader may have been lost before it has archived anything.
                let exists = |number: &Timeline| real(archive).any(|has| has.timeline == *number);
                led.retain(|(number, _)| exists(number));
                let last = led.last().map(|(number, _)| *number).or(of_backups().max());
                history_of(archive, None, last.unwrap_or(Timeline::FIRST))
            }
        };
        Ok(Self {
            archive,
            whose,
            present,
            led,
            is_displaced,
        })
    }

    /// The timeline to follow to `target`, and whether that is a guess.
    pub fn in_use(
        &self,
        target: Option<Timestamp>,
        too_late: Option<Timeline>,
    ) -> Result<(TimelineHistory, bool), Refusal> {
        if let History::Named(_) = self.whose {
            return Ok((self.present.clone(), false));
        }
        let by_record = target.and_then(|target| self.led_at(target));
        let mut history = match (too_late, by_record) {
            (Some(later), _) => self.before(later),
            (None, Some(then)) => self.continuation(then),
            (None, None) => self.present.clone(),
        };
        while let Some(replaced) = target.and_then(|target| replaced_after(&history, target)) {
            history = self.history(replaced);
        }
        if self.is_displaced && history.timeline == self.present.timeline {
            return Err(Refusal::Foreign(history.timeline));
        }
        if self.is_contested(&history, target) {
            return Err(Refusal::Ambiguous(real(self.archive).cloned().collect()));
        }
        Ok((history, target.is_some() && by_record.is_none()))
    }

    fn history(&self, timeline: Timeline) -> TimelineHistory {
        match timeline == self.present.timeline {
            true => self.present.clone(),
            false => history_of(self.archive, Some(&self.present), timeline),
        }
    }

    /// A leader records its timeline some time after it has begun, so a restore's own record comes first.
    fn led_at(&self, target: Timestamp) -> Option<Timeline> {
        let had_begun = |(number, began): &&(Timeline, Timestamp)| {
            let exact = self.history(*number).switches.last().and_then(recorded);
            exact.map_or(*began, |(_, at)| at) <= target
        };
        let then = self.led.iter().rfind(had_begun)?.0;
        // A record that was made after a restore by version 0.5.0 lacks what that restore has abandoned.
        let is_incomplete = last_unrecorded(&self.present, target) > Some(then);
        (self.archive.led.is_empty() || !is_incomplete).then_some(then)
    }

    /// The last timeline that has all of `then`. The last segment of `then` is archived only under its successor's name.
    fn continuation(&self, then: Timeline) -> TimelineHistory {
        let later = self
            .led
            .iter()
            .rev()
            .map(|(number, _)| self.history(*number));
        let continues = |history: &TimelineHistory| {
            let after = || history.switches.iter().skip_while(|s| s.parent != then);
            after().next().is_some() && !after().any(is_restore)
        };
        let mut found = later.filter(continues);
        found.next().unwrap_or_else(|| self.history(then))
    }

    /// A restore numbers its timeline above all others, so the next lower one was in use before it.
    fn before(&self, later: Timeline) -> TimelineHistory {
        let ancestors = self.present.switches.iter().map(|switch| switch.parent);
        let numbers = real(self.archive).map(|branch| branch.timeline);
        let lower = numbers.chain(ancestors).filter(|number| *number < later);
        self.history(lower.max().unwrap_or(Timeline::FIRST))
    }

    /// Whether the archive alone leaves open that another timeline was the cluster's.
    fn is_contested(&self, history: &TimelineHistory, target: Option<Timestamp>) -> bool {
        if *self.whose != History::FromArchive {
            return false;
        }
        let mut others = real(self.archive).filter(|other| other.timeline != history.timeline);
        if self.archive.led.is_empty() {
            return others.any(|other| self.has_outlived(other, history));
        }
        // A new leader may have been lost before it has recorded its timeline. A recovery to a time would notice that.
        let own = real(self.archive).find(|branch| branch.timeline == history.timeline);
        let last = own.and_then(|own| own.last);
        let succeeds = |other: &Branch| {
            let file = other.history.as_ref();
            let fork = file.and_then(|file| file.switch_point(history.timeline));
            fork.is_some() && last < fork && other.last.is_some()
        };
        target.is_none() && others.any(succeeds)
    }

    /// Whether `other` has archived WAL outside `history` after that history had left it behind.
    fn has_outlived(&self, other: &Branch, history: &TimelineHistory) -> bool {
        let ancestors = history.switches.iter().map(|switch| switch.parent);
        let mut numbers = ancestors.chain([history.timeline]);
        let Some(successor) = numbers.find(|number| *number > other.timeline) else {
            return false;
        };
        let began = real(self.archive)
            .find(|branch| branch.timeline == successor)
            .and_then(|branch| {
                // The archive's times are whole seconds, so a restore's own record can tell more.
                let fork = branch
                    .history
                    .as_ref()
                    .and_then(|file| file.switches.last());
                let exact = fork.and_then(recorded).map(|(_, at)| at);
                branch.began.max(exact)
            });
        let is_outside = other.last.is_some() && other.last >= history.switch_point(other.timeline);
        is_outside && (other.last_at.zip(began)).is_none_or(|(last, began)| last >= began)
    }
}

/// The timeline that a restore in `history` has replaced only after `target`, unless that restore has kept all commits up
/// to the target.
fn replaced_after(history: &TimelineHistory, target: Timestamp) -> Option<Timeline> {
    history.switches.iter().find_map(|switch| {
        let (replaced, at) = recorded(switch)?;
        let has_lost = left_out(switch).is_none_or(|first| first <= target);
        (at > target && has_lost && replaced < history.timeline).then_some(replaced)
    })
}
