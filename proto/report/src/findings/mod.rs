//! What an operator must know about the backups: the one judgement behind `doctor`, the status page and the metrics.
//!
//! Only the leader's [`State`] shows that all is well. Worst case: a cluster whose owner has set `garden.backup.check`
//! to `false` has no backup, and no finding says so.

mod reply;
mod repository;

pub use reply::{Replies, Reply};
pub use repository::{damage, upkeep};

use crate::rest::progress::{size, time};
use crate::text::utc;
use garden_backup::{Access, Backup, State, Work};
use proto::core::reason::with_advice;
use proto::ids::MemberName;
use proto::time::WallTime;

const HOUR_MS: i64 = 3_600_000;
const DAY_MS: i64 = 24 * HOUR_MS;

/// Work that is due may wait this long for other work, or for its next attempt.
const DELAY_MS: i64 = HOUR_MS;

/// Work that is running counts as overdue only after this long.
const DURATION_MS: i64 = DAY_MS;

/// Without a schedule, the owner is expected to make a backup every week, and a trial restore every month.
const UNSCHEDULED_MS: (i64, i64) = (8 * DAY_MS, 35 * DAY_MS);

/// A disk that fills within this many seconds cannot wait until the morning. The alert `WalFillsDisk` has the same limit.
const SOON: u64 = 6 * 3600;

/// The advice while no repository is set.
pub const SET_REPOSITORY: &str = "Run `gardenctl edit-config -s garden.backup.repository=/mnt/backups` with a directory that all \
     members share, or with s3://BUCKET/PATH";

/// What a [`Finding`] is about.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Topic {
    /// There is no backup that can be restored.
    Missing,
    /// The next backup is overdue.
    Old,
    /// No trial restore has succeeded, or the next one is overdue.
    Unproved,
    /// The last backup has failed.
    BackupFailed,
    /// The last trial restore has failed.
    TrialFailed,
    /// The last backup has copied pages with wrong checksums, or a backup cannot be restored.
    Damaged,
    /// The archive lacks WAL.
    Gap,
    /// Archiving begins with the next start of PostgreSQL.
    Restart,
    /// The owner's `archive_mode` prevents all backups.
    Off,
    /// The repository cannot be read or written.
    Unusable,
    /// The repository belongs to another cluster.
    Reader,
    /// A member would not continue the backups if it led.
    Differs,
    /// WAL that cannot be archived fills the disk.
    Disk,
    /// The repository has no room for the next backup.
    Full,
    /// The repository is on the disk of the leader's data.
    SameDisk,
    /// Backups do not expire as the settings say.
    Expiry,
    /// The newest backup is dated in the future.
    Clock,
    /// A setting is ignored.
    Ignored,
    /// The repository has not been read yet, so the other findings may be incomplete.
    Unchecked,
}

impl Topic {
    /// The label in the metrics.
    pub fn id(self) -> &'static str {
        match self {
            Self::Missing => "missing",
            Self::Old => "old",
            Self::Unproved => "unproved",
            Self::BackupFailed => "backup-failed",
            Self::TrialFailed => "trial-failed",
            Self::Damaged => "damaged",
            Self::Gap => "gap",
            Self::Restart => "restart",
            Self::Off => "archive-off",
            Self::Unusable => "unusable",
            Self::Reader => "reader",
            Self::Differs => "differs",
            Self::Disk => "disk",
            Self::Full => "full",
            Self::SameDisk => "same-disk",
            Self::Expiry => "expiry",
            Self::Clock => "clock",
            Self::Ignored => "ignored",
            Self::Unchecked => "unchecked",
        }
    }
}

/// Something about the backups that needs an operator.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Finding {
    /// What it is about.
    pub topic: Topic,
    /// Whether it needs attention now.
    pub is_urgent: bool,
    /// The fact, which may quote messages from outside.
    pub fact: String,
    /// The advice, which quotes nothing.
    pub action: String,
}

impl Finding {
    fn new(topic: Topic, fact: impl Into<String>, action: impl Into<String>) -> Self {
        let fact: String = fact.into();
        Self {
            topic,
            is_urgent: false,
            fact: fact.trim_end_matches(['.', '\n']).to_owned(),
            action: action.into(),
        }
    }

    fn urgent_if(self, is_urgent: bool) -> Self {
        Self { is_urgent, ..self }
    }

    /// The fact and the advice, without a final full stop.
    pub fn text(&self) -> String {
        with_advice(&self.fact, Some(&self.action))
    }
}

/// The findings from the replies of all members. A member that has not replied has none.
pub fn of_cluster(
    replies: &Replies,
    leader: Option<&MemberName>,
    is_standby_cluster: bool,
    now: WallTime,
) -> Vec<Finding> {
    let states = || replies.values().filter_map(Reply::state);
    let led = leader.and_then(|name| replies.get(name)?.state());
    let is_in_use = states().any(|state| state.repository.is_some());
    let mut found = Vec::new();
    for (name, reply) in replies {
        let program = match reply {
            Reply::State(state) if Some(name) == leader => {
                let own = as_one(of_leader(name, state, is_standby_cluster, now));
                found.splice(0..0, own);
                continue;
            }
            Reply::State(state) => {
                // One cause is one finding. Its wording depends on the request that has met it.
                let is_shared = led
                    .is_some_and(|led| led.error.is_some() && led.repository == state.repository);
                let differs = led.and_then(|led| difference(name, state, led));
                found.extend(differs.or_else(|| unusable(name, state).filter(|_| !is_shared)));
                continue;
            }
            Reply::Patroni => "Patroni",
            Reply::Older => "an older agent",
            Reply::Unanswered(_) => continue,
        };
        let fact = format!(
            "{name} runs {program}, which ignores garden.backup: it makes no backups while it leads, and archives only with an \
             archive_command of your own"
        );
        let action = "Install this version of garden-agent on all members";
        found.extend(is_in_use.then(|| Finding::new(Topic::Differs, fact, action)));
    }
    found
}

/// Adds the filling disk to its cause. The metrics keep both labels.
fn as_one(found: Vec<Finding>) -> Vec<Finding> {
    match found.as_slice() {
        [disk, cause] if (disk.topic, cause.topic) == (Topic::Disk, Topic::Unusable) => {
            let fact = format!("{}. {}", cause.fact, disk.fact);
            vec![Finding {
                fact,
                ..cause.clone()
            }]
        }
        _ => found,
    }
}

/// The findings from the state of the leader.
pub fn of_leader(
    name: &MemberName,
    state: &State,
    is_standby_cluster: bool,
    now: WallTime,
) -> Vec<Finding> {
    let mut found = Vec::from_iter(disk(state));
    found.extend(repository::full(state));
    let is_read =
        state.read_at.is_some() && (is_standby_cluster || state.access != Access::Unknown);
    if let Some(obstacle) = obstacle(name, state) {
        // The other site makes the backups of a standby cluster.
        let is_expected = is_standby_cluster && obstacle.topic == Topic::Reader;
        let is_wanted = state.check || obstacle.topic != Topic::Missing;
        found.extend((is_wanted && !is_expected).then_some(obstacle));
    } else if !state.leads || (state.repository.is_some() && !is_read) {
        let fact = format!("the backups are not checked, because {name} has not read them yet");
        let action = "If this lasts, see the log of its agent";
        found.push(Finding::new(Topic::Unchecked, fact, action));
    } else if is_standby_cluster {
        let fact = "a standby cluster makes no backups, and no other cluster is known to make them";
        let action = "Give both sites the same garden.backup.repository, and let the primary site write to it";
        found.extend(
            state
                .check
                .then(|| Finding::new(Topic::Missing, fact, action)),
        );
    } else if state.is_unjudged {
        let fact = format!("the backups are not checked, because {name} does not run as a primary");
        found.push(Finding::new(
            Topic::Unchecked,
            fact,
            "That says nothing against them",
        ));
    } else {
        found.extend(damage(state, now));
        found.extend(damaged(state));
        found.extend(upkeep(state, now));
        found.extend(backup_failed(state));
        found.extend(trial_failed(state));
        found.extend(lack(state, now).filter(|_| state.check));
    }
    found
}

/// What keeps the leader from making a backup or a trial restore.
pub fn obstacle(name: &MemberName, state: &State) -> Option<Finding> {
    if let Some(unusable) = unusable(name, state) {
        return Some(unusable);
    }
    let Some(repository) = &state.repository else {
        let fact = "the cluster makes no backups, because garden.backup.repository is not set";
        let action = format!(
            "{SET_REPOSITORY}. If something else makes the backups, set garden.backup.check to false"
        );
        return (!state.restore_method).then(|| Finding::new(Topic::Missing, fact, action));
    };
    if let Access::Reads { owner } = &state.access {
        let fact = format!(
            "{repository} belongs to another cluster, named {owner}, so this cluster only reads it, and has no backups. Unless it was replaced as the writer, its WAL waits on its disk"
        );
        let action = "If this cluster replaces the other one, run `gardenctl backup take-over`. Otherwise set another garden.backup.repository";
        return Some(Finding::new(Topic::Reader, fact, action).urgent_if(state.check));
    }
    if state.archive_mode_is_off {
        let fact = "no WAL is archived and no backup is made, because archive_mode is set to off";
        let action = "Remove that setting from the dynamic configuration, the members' files or ALTER SYSTEM, and then run `gardenctl roll`";
        return Some(Finding::new(Topic::Off, fact, action).urgent_if(true));
    }
    let fact = "no WAL is archived and no backup is made until PostgreSQL is restarted with archive_mode on";
    state
        .awaits_restart
        .then(|| Finding::new(Topic::Restart, fact, "Run `gardenctl roll`"))
}

/// The error of the repository on one member.
pub fn unusable(name: &MemberName, state: &State) -> Option<Finding> {
    let error = state.error.as_ref()?;
    // The setting itself may be invalid.
    let repository = state.repository.as_deref().unwrap_or("of garden.backup");
    let fact = format!("{name} cannot use the repository {repository}: {error}");
    let action =
        "Remove that cause, or correct garden.backup. The agents then continue by themselves";
    Some(Finding::new(Topic::Unusable, fact, action).urgent_if(true))
}

fn difference(name: &MemberName, state: &State, led: &State) -> Option<Finding> {
    let shown = |state: &State| state.repository.clone().unwrap_or_else(|| "not set".into());
    let fact = format!(
        "garden.backup.repository is {} on {name}, but {} on the leader, so a failover would interrupt the archive",
        shown(state),
        shown(led)
    );
    let action =
        "Remove the setting from the members' own files, and set it with `gardenctl edit-config`";
    // The error names a setting that cannot be read.
    let is_mistake = |state: &State| state.repository.is_none() && state.error.is_some();
    (state.repository != led.repository && !is_mistake(state) && !is_mistake(led))
        .then(|| Finding::new(Topic::Differs, fact, action))
}

fn disk(state: &State) -> Option<Finding> {
    let seconds = state.disk_full_in?;
    let fact = format!(
        "{} of WAL cannot be archived, and the leader's disk is full in about {}",
        size(state.waiting_wal_bytes),
        time(seconds)
    );
    let action = "Repair the archive; `gardenctl doctor` shows its error";
    Some(Finding::new(Topic::Disk, fact, action).urgent_if(seconds < SOON))
}

/// A day after a backup has followed the gap, only the [`summary`] mentions it, because nothing can be done. A damaged
/// file is reported until it is removed.
fn gap(state: &State, now: WallTime) -> Option<Finding> {
    let is_recent = state
        .restorable
        .is_none_or(|period| period.from.millis_until(now) < DAY_MS);
    let gap = state
        .gap
        .as_ref()
        .filter(|gap| !gap.has_backup_after || is_recent || gap.is_damage)?;
    let fact = format!(
        "the archive has a gap after the backup of {}, which no restore can pass: {}",
        utc(gap.at),
        gap.cause
    );
    let action = match gap.has_backup_after {
        true if gap.is_damage => {
            "Later times can be restored. Check the repository's storage, and remove that file to end this finding"
        }
        true => "A backup has been made since, so later commits can be restored again",
        false => {
            "Later commits cannot be restored until a new backup has succeeded: `gardenctl backup now`"
        }
    };
    Some(Finding::new(Topic::Gap, fact, action).urgent_if(!gap.has_backup_after))
}

/// The newest backup of the cluster's present history.
fn newest(state: &State) -> Option<&Backup> {
    state
        .backups
        .iter()
        .rfind(|backup| !state.abandoned.contains(&backup.label))
}

/// Pages with wrong checksums in the last backup.
pub fn damaged(state: &State) -> Option<Finding> {
    let backup = newest(state).filter(|backup| backup.has_damaged_pages)?;
    let fact = format!(
        "the backup {} has copied pages with wrong checksums from the leader",
        backup.label
    );
    let action = "The last sound backup does not expire, and restores use it. Check the leader's disk and tables, and make a full backup from an undamaged member";
    Some(Finding::new(Topic::Damaged, fact, action).urgent_if(true))
}

fn backup_failed(state: &State) -> Option<Finding> {
    state.repository.as_ref()?;
    let attempt = state.last_backup_attempt.as_ref()?;
    let error = attempt.error.as_ref()?;
    let fact = format!("the last backup failed at {}: {error}", utc(attempt.at));
    Some(Finding::new(
        Topic::BackupFailed,
        fact,
        after_failure(state),
    ))
}

/// The advice after a backup has failed.
pub fn after_failure(state: &State) -> &'static str {
    match state.own_archive_command {
        true => {
            "Your own archive_command must write to the repository; remove it to let the agents archive. Then run `gardenctl backup now`"
        }
        false => "Remove the cause, and run `gardenctl backup now`",
    }
}

/// The failure of the last trial restore.
pub fn trial_failed(state: &State) -> Option<Finding> {
    let trial = state.last_trial.as_ref()?;
    let (member, at, error) = (&trial.member, utc(trial.at), trial.error.as_ref()?);
    let fact = format!("the last trial restore failed on {member} at {at}: {error}");
    let action = match trial.no_room {
        true => {
            "That says nothing about the backup. Free space on a member, and run `gardenctl backup verify`"
        }
        false => {
            "The backups may not restore. Remove the cause or make a full backup, and run `gardenctl backup verify`"
        }
    };
    Some(Finding::new(Topic::TrialFailed, fact, action).urgent_if(!trial.no_room))
}

/// A missing, old or unproved backup.
fn lack(state: &State, now: WallTime) -> Option<Finding> {
    let runs = |work| state.running.as_ref().is_some_and(|one| one.what == work);
    let is_overdue = |work, next: Option<WallTime>, last: WallTime, unscheduled| match next {
        Some(next) if runs(work) => next.millis_until(now) > DURATION_MS,
        Some(next) => next.millis_until(now) > DELAY_MS,
        None => last.millis_until(now) > unscheduled,
    };
    if state.repository.is_some() {
        let action = match runs(Work::Backup) {
            true => "A backup is running: `gardenctl backup list` shows its progress",
            false => "Run `gardenctl backup now`",
        };
        let Some(newest) = newest(state).filter(|_| state.restorable.is_some()) else {
            let fact = "the repository has no backup from which this cluster can be restored";
            return Some(Finding::new(Topic::Missing, fact, action));
        };
        if is_overdue(
            Work::Backup,
            state.next_backup,
            newest.stop,
            UNSCHEDULED_MS.0,
        ) {
            let fact = format!(
                "a backup is overdue; the last one is from {}",
                utc(newest.stop)
            );
            return Some(Finding::new(Topic::Old, fact, action));
        }
    }
    // A requested trial is never overdue by its schedule.
    let running = state.running.as_ref().filter(|one| one.what == Work::Trial);
    let stuck = running.filter(|one| one.since.millis_until(now) > DURATION_MS);
    let fact = match state.last_proved {
        _ if let Some(one) = stuck => {
            let (member, since, activity) = (&one.member, utc(one.since), &one.activity);
            format!("a trial restore has been running on {member} since {since}: {activity}")
        }
        None => String::from("no trial restore has proved the backups yet"),
        Some(at) if is_overdue(Work::Trial, state.next_trial, at, UNSCHEDULED_MS.1) => {
            format!(
                "a trial restore is overdue; the backups were last proved at {}",
                utc(at)
            )
        }
        Some(_) => return None,
    };
    let action = match running {
        Some(_) => "A trial is running: `gardenctl backup list` shows its progress",
        None => "Run `gardenctl backup verify`",
    };
    Some(Finding::new(Topic::Unproved, fact, action))
}

/// What can be restored and when that was last proved, according to the leader; without a final full stop.
pub fn summary(state: &State) -> String {
    let proved = match state.last_proved {
        Some(at) => format!("last proved at {}", utc(at)),
        None => String::from("never proved"),
    };
    let Some(repository) = &state.repository else {
        return match (state.restore_method, state.check) {
            (true, _) => format!("backups are restored by garden.restore_method; {proved}"),
            (false, true) => String::from("no repository is set"),
            (false, false) => String::from("no repository is set, and garden.backup.check is off"),
        };
    };
    let period = match (state.restorable, state.read_at) {
        (Some(period), _) => format!("restorable from {} to {}", utc(period.from), utc(period.to)),
        (None, Some(_)) if state.is_unjudged => {
            String::from("the restorable period is unknown until a primary runs")
        }
        (None, Some(_)) => String::from("nothing is restorable"),
        (None, None) => return format!("{repository} has not been read"),
    };
    let checked = state.read_at.map(|at| format!("; checked at {}", utc(at)));
    let checked = checked.unwrap_or_default();
    match (
        &state.access,
        state.read_at.filter(|_| state.error.is_some()),
    ) {
        (_, Some(read)) => format!("as of {}: {period}; {proved}", utc(read)),
        (Access::Reads { owner }, _) => {
            format!("the cluster {owner} writes to {repository}, and this one only reads")
        }
        _ if state.gap.is_some() => format!("{period}; {proved}; the archive has a gap{checked}"),
        _ => format!("{period}; {proved}{checked}"),
    }
}

/// What the last verification has read, without a final full stop.
pub fn verification(state: &State) -> Option<String> {
    let last = state.last_verification.as_ref()?;
    let what = match last.is_whole {
        true => "All files of the repository were",
        false => "A share of the repository's files was",
    };
    Some(format!(
        "{what} verified at {}, in {}",
        utc(last.at),
        time(last.seconds)
    ))
}

/// The backup or trial restore that is running, with its progress.
pub fn activity(state: &State) -> Option<String> {
    let running = state.running.as_ref()?;
    let (done, total) = (size(running.done_bytes), running.total_bytes.map(size));
    let amount = match (running.done_bytes, total) {
        (_, Some(total)) => format!(", {done} of {total}"),
        (0, None) => String::new(),
        (_, None) => format!(", {done}"),
    };
    Some(format!("{}: {}{amount}", running.member, running.activity))
}

#[cfg(test)]
mod tests;
