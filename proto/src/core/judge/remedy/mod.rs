//! Decides how a member rejoins a leader: it streams, waits, compares timelines, is rewound, is
//! reinitialized, or is left alone. Only [`remedy`] chooses. The rules carry the choice out, and the job checks
//! [`Allowed`] again before it removes files. A member that is left alone for long enough falls to [`auto_reinit`].

pub mod auto_reinit;
pub mod divergence;

use crate::config::Settings;
use crate::core::seen::ControlData;
use crate::core::seen::{
    DataDir, Failure, JobEnd, LeftoverKind, Lineage, LocalPostgres, Process, Rejoin, RewindState,
};
use crate::time::MonoTime;
use divergence::{Divergence, can_rewind};
use std::time::Duration;

/// The delay after a failed rewind. It doubles each time, up to about ten minutes.
const REWIND_PAUSE: Duration = Duration::from_secs(10);

/// What is to be done with the local data directory, and why.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Remedy {
    /// No divergence is known, so the standby streams.
    Stream,
    /// The leader must be asked for its timelines first.
    Ask,
    /// Divergence cannot be determined yet: a server that is down is started without an upstream, to find out.
    Undecided,
    /// `pg_rewind`.
    Rewind {
        /// What has diverged.
        why: String,
    },
    /// The data directory is reinitialized, subject to the safety checks of guarantee S7.
    CopyAnew {
        /// The problem, and the setting that allows the removal.
        why: String,
    },
    /// The data directory is neither removed nor rewound, since the settings do not allow it (the rules `diverged` and
    /// `left-alone`).
    LeaveAlone {
        /// The problem, and why the directory may not be removed.
        why: String,
    },
}

/// What a member that wants to follow a leader knows.
#[derive(Clone, Copy, Debug)]
pub struct RejoinFacts<'a> {
    /// The current time.
    pub now: MonoTime,
    /// The settings, which say whether the data directory may be rewound or removed.
    pub settings: &'a Settings,
    /// The local server.
    pub local: &'a LocalPostgres,
    /// The leader's timelines, as far as they are known.
    pub lineage: Option<&'a Lineage>,
    /// This member is the leader of a standby cluster, and `lineage` is that of the remote primary.
    pub leads: bool,
    /// See [`OwnWal::forked`](crate::core::seen::OwnWal::forked).
    pub forked: bool,
}

/// Chooses how this member rejoins the leader. The result of the timeline comparison is cached in `rejoin`.
pub fn remedy(facts: &RejoinFacts<'_>, rejoin: &mut Rejoin) -> Remedy {
    let RejoinFacts {
        settings, local, ..
    } = *facts;
    if let DataDir::Unfinished(what) = &local.data_dir {
        if matches!(what.kind(), LeftoverKind::Replaced | LeftoverKind::Recovery) {
            return Remedy::LeaveAlone {
                why: what.to_string(),
            };
        }
        let trouble = Trouble::of(&local.data_dir);
        let why = match trouble {
            Trouble::Damaged if what.kind() == LeftoverKind::NoControlFile => {
                "global/pg_control is missing".to_owned()
            }
            Trouble::Damaged | Trouble::OwnWork => what.to_string(),
            Trouble::RewindFailed | Trouble::Diverged => "pg_rewind did not end on it".to_owned(),
        };
        return copy_or_keep(settings, trouble, why);
    }
    if facts.forked {
        let why = "this server has run as a primary on older data, and pg_rewind cannot find where that WAL begins";
        return copy_or_keep(settings, Trouble::Diverged, why.into());
    }
    match rejoin.state() {
        RewindState::Initial | RewindState::NotNeeded | RewindState::Done => Remedy::Stream,
        RewindState::Check => compared(facts, rejoin),
        // A new leader may have the WAL that the previous one lacked.
        RewindState::Need
            if facts
                .lineage
                .is_some_and(|lineage| divergence::check(local, lineage) == Divergence::Same) =>
        {
            rejoin.compared(false);
            Remedy::Stream
        }
        RewindState::Need => diverged(settings, local, "diverged".into()),
        RewindState::Failed => after_failure(facts, rejoin),
    }
}

fn compared(facts: &RejoinFacts<'_>, rejoin: &mut Rejoin) -> Remedy {
    let RejoinFacts {
        settings, local, ..
    } = *facts;
    let Some(lineage) = facts.lineage else {
        return Remedy::Ask;
    };
    match divergence::check(local, lineage) {
        Divergence::Same => {
            rejoin.compared(false);
            Remedy::Stream
        }
        Divergence::Need { why } => {
            rejoin.compared(true);
            diverged(settings, local, why.to_string())
        }
        Divergence::Unknown { .. } => {
            // The end of a stopped server's WAL is unknown. In a standby cluster the server is started anyway and
            // checked again.
            let stopped = !matches!(local.process, Process::Alive { .. });
            if stopped && settings.cluster.standby_cluster.is_some() {
                rejoin.postpone();
            }
            Remedy::Undecided
        }
    }
}

/// Whether this member rejoins without an operator if it diverges.
pub fn is_automatic(s: &Settings, control: Option<&ControlData>) -> bool {
    (can_rewind(s, control) || Allowed::from(s).on_divergence)
        && !s.cluster.native.rewind_needs_approval
}

fn diverged(s: &Settings, local: &LocalPostgres, why: String) -> Remedy {
    if can_rewind(s, local.control.as_ref()) {
        return Remedy::Rewind { why };
    }
    copy_or_keep(s, Trouble::Diverged, why)
}

/// If the directory may not be removed, retries `pg_rewind` after a delay. The failed attempt has
/// changed nothing, and the cause may have been temporary, such as an unavailable archive.
fn after_failure(facts: &RejoinFacts<'_>, rejoin: &mut Rejoin) -> Remedy {
    let why = "pg_rewind failed".to_owned();
    let found = match copy_or_keep(facts.settings, Trouble::RewindFailed, why) {
        // If the clone failed, each successor would remove its data in turn, and the site would lose all its copies.
        Remedy::CopyAnew { .. } if facts.leads => Remedy::LeaveAlone {
            why: "pg_rewind failed; the data of a standby leader is never removed automatically"
                .into(),
        },
        found => found,
    };
    let due = rejoin.next_rewind().is_some_and(|at| facts.now >= at);
    if due && matches!(found, Remedy::LeaveAlone { .. }) {
        rejoin.retry();
        return compared(facts, rejoin);
    }
    found
}

fn copy_or_keep(s: &Settings, trouble: Trouble, why: String) -> Remedy {
    let forbids = match Allowed::from(s).removal(trouble) {
        Err(forbids) => forbids,
        Ok(_) if s.cluster.pause => "nothing is thrown away in pause",
        Ok(allows) => {
            let why = format!("{why}; {allows}");
            return Remedy::CopyAnew { why };
        }
    };
    Remedy::LeaveAlone {
        why: format!("{why}; {forbids}"),
    }
}

/// Takes note of how a rewind ended.
pub fn note_rewind(end: &JobEnd, now: MonoTime, rejoin: &mut Rejoin) {
    match end {
        JobEnd::Done => rejoin.rewound(),
        JobEnd::Failed(Failure::SourceUnavailable(_)) | JobEnd::Cancelled => {
            rejoin.retry();
        }
        JobEnd::Failed(_) | JobEnd::StillStarting | JobEnd::Stopped { .. } => {
            rejoin.rewind_failed(now, REWIND_PAUSE);
        }
    }
}

/// What is wrong with a data directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Trouble {
    /// A clone or bootstrap by this agent was interrupted. The directory holds nothing else.
    OwnWork,
    /// An incomplete data directory that the agent did not leave in this state.
    Damaged,
    /// `pg_rewind` failed on the directory, or was interrupted.
    RewindFailed,
    /// The directory's WAL is on no timeline of the leader, and `pg_rewind` cannot be used.
    Diverged,
}

impl Trouble {
    /// Classifies a data directory by its state alone. A complete directory counts as
    /// `RewindFailed`, which either `remove_data_directory_*` setting allows to be removed. The
    /// decision that ordered the removal has already checked the specific setting.
    pub fn of(dir: &DataDir) -> Self {
        match dir {
            DataDir::Unfinished(_) if dir.abandoned() => Self::OwnWork,
            DataDir::Unfinished(_) if !dir.half_rewound() => Self::Damaged,
            _ => Self::RewindFailed,
        }
    }
}

/// The settings that allow removing a data directory automatically.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Allowed {
    /// `remove_data_directory_on_rewind_failure`.
    pub on_rewind_failure: bool,
    /// `remove_data_directory_on_diverged_timelines`.
    pub on_divergence: bool,
}

impl From<&Settings> for Allowed {
    /// A standby cluster never removes data merely because it has diverged from its remote primary.
    fn from(s: &Settings) -> Self {
        Self {
            on_rewind_failure: s.wipe_on_rewind_failure,
            on_divergence: s.wipe_on_divergence && s.cluster.standby_cluster.is_none(),
        }
    }
}

impl Allowed {
    /// Whether the data directory may be removed, with the reason in either case.
    pub fn removal(self, trouble: Trouble) -> Result<&'static str, &'static str> {
        match trouble {
            Trouble::OwnWork => Ok("it holds nothing but what this agent had begun to make"),
            Trouble::Damaged => Err("only its owner can tell what it is"),
            Trouble::RewindFailed if self.on_rewind_failure => {
                Ok("remove_data_directory_on_rewind_failure is on")
            }
            Trouble::RewindFailed | Trouble::Diverged if self.on_divergence => {
                Ok("remove_data_directory_on_diverged_timelines is on")
            }
            Trouble::RewindFailed => Err("remove_data_directory_on_rewind_failure is off"),
            Trouble::Diverged => Err("remove_data_directory_on_diverged_timelines is off"),
        }
    }
}

#[cfg(test)]
mod tests;
