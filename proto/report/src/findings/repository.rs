//! The findings about what a repository holds, and about its upkeep.

use super::{Finding, Topic, gap, newest};
use crate::rest::progress::size;
use crate::text::utc;
use garden_backup::clock::is_future;
use garden_backup::{Kind, State};
use proto::time::WallTime;

/// A repository without room for WAL, or for another full backup.
pub(super) fn full(state: &State) -> Option<Finding> {
    let (repository, room) = (state.repository.as_ref()?, state.room?);
    let last = state.backups.iter().rfind(|it| it.kind == Kind::Full);
    let needed = last.map_or(0, |backup| backup.stored);
    let (free, all) = (size(room.free), size(room.size));
    let fact = match room.lacks(0) {
        true => format!("the repository {repository} is full: {free} of {all} are free"),
        false => format!(
            "the repository {repository} is nearly full: {free} of {all} are free, and a full backup takes {}",
            size(needed)
        ),
    };
    let action = "Enlarge it, or lower garden.backup.keep, which applies without a new backup";
    room.lacks(needed)
        .then(|| Finding::new(Topic::Full, fact, action).urgent_if(room.lacks(0)))
}

/// The files that are missing or damaged, and a verification that has not ended.
pub fn damage(state: &State, now: WallTime) -> Vec<Finding> {
    let mut found = Vec::from_iter(gap(state, now));
    let own = state
        .backups
        .iter()
        .filter(|it| !state.abandoned.contains(&it.label));
    let mut flawed = own.filter_map(|backup| Some((&backup.label, backup.flaw?)));
    if let Some((label, flaw)) = flawed.next() {
        let more = match flawed.count() {
            0 => String::new(),
            count => format!(". Nor can {count} more; see `gardenctl backup list`"),
        };
        let fact = format!("the backup {label} cannot be restored, because {flaw}{more}");
        let is_newest = newest(state).is_some_and(|it| it.flaw.is_some());
        let action = match is_newest {
            true => "Check the repository's storage, and run `gardenctl backup now --full`",
            false => {
                "Later backups are not affected. Check the repository's storage. To end this finding, remove that backup's directory, and run `gardenctl backup now`"
            }
        };
        found.push(Finding::new(Topic::Damaged, fact, action).urgent_if(is_newest));
    }
    found.extend(state.verification_error.as_ref().map(|error| {
        let fact = format!("the files of the repository are not verified: {error}");
        Finding::new(
            Topic::Unproved,
            fact,
            "Remove the cause, and run `gardenctl backup verify`",
        )
    }));
    found
}

/// What keeps a repository from working as its settings say.
pub fn upkeep(state: &State, now: WallTime) -> Vec<Finding> {
    let mut found = Vec::from_iter(expiry(state));
    for (name, advice) in &state.ignored_options {
        let fact = format!(
            "garden.backup.options.{name} is ignored, because it would change the meaning of the backups"
        );
        found.push(Finding::new(
            Topic::Ignored,
            fact,
            format!("Remove it: {advice}"),
        ));
    }
    if let Some(backup) = newest(state).filter(|backup| is_future(backup.stop, now)) {
        let fact = format!(
            "the backup {} is dated {}, in the future, so no later time can be restored",
            backup.label,
            utc(backup.stop)
        );
        let action = "Correct the clocks of all members, and run `gardenctl backup now --full`";
        found.push(Finding::new(Topic::Clock, fact, action).urgent_if(true));
    }
    if !state.same_disk && state.room.is_some_and(|room| room.is_beside_data) {
        let fact = "the repository is on the disk of the leader's data, so the loss of that disk loses the backups, too";
        let action = "Check that the share is mounted, or set another garden.backup.repository. If this is intended, set garden.backup.same_disk to true";
        found.push(Finding::new(Topic::SameDisk, fact, action));
    }
    found
}

fn expiry(state: &State) -> Option<Finding> {
    let (fact, action) = if let Some(error) = &state.expiry_error {
        (
            format!("the upkeep of the repository fails: {error}"),
            "Remove that cause. The leader then continues by itself",
        )
    } else if state.awaits_keep {
        (
            "no backup expires, because the intended retention is unknown".into(),
            "Set garden.backup.keep",
        )
    } else if state.expiry_is_held {
        (
            "backups beyond garden.backup.keep stay, because no later one is both sound and proved"
                .into(),
            "The repository grows until `gardenctl backup now --full` and `gardenctl backup verify` succeed",
        )
    } else {
        let kept = state.retention.filter(|_| state.keep_is_ignored)?;
        (
            format!(
                "the repository keeps {kept}, as another cluster or member has set, and so more than garden.backup.keep says"
            ),
            "Set garden.backup.keep to the same value on all members. To shorten the retention, change it while the leader runs",
        )
    };
    Some(Finding::new(Topic::Expiry, fact, action))
}
