//! What `gardenctl upgrade` and `gardenctl restore` exchange with the agents: the key `/procedure` in etcd, and the
//! requests to `POST /garden/procedure`. Neither contains a path or a command.
//!
//! [`next`] chooses what a command does, [`Procedure::after`] changes the stage, and [`Procedure::allows`] ties the
//! agents' steps to it.

pub mod commit;
mod course;
mod event;
mod label;

pub use course::{Command, Facts, Refusal, Work, advice, next};
pub use event::Event;
pub use label::Label;

use crate::dcs::{Key, Snapshot};
use crate::ids::{Epoch, MemberName, SystemId};
use crate::time::WallTime;
use crate::wal::{Lsn, Timeline};
use serde::{Deserialize, Serialize};
use serde_json::Value;
use std::collections::BTreeMap;
use std::time::Duration;

/// How long [`Step::Abstain`] lasts, so that failovers work again if the command dies.
pub const ABSTENTION: Duration = Duration::from_secs(15);

/// The status of a response that asks for the same request again, because the step is still running.
pub const RUNNING: u16 = 202;

/// The target of `restore --to latest`: the end of the archive.
pub const LATEST: i64 = i64::MAX;

/// What replaces the data of the cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Goal {
    /// The same data in this major version of PostgreSQL.
    Upgrade(u32),
    /// The data as of this time, in microseconds since 1970 in UTC, or [`LATEST`].
    Restore(i64),
}

impl Goal {
    /// The name of the command.
    pub fn command(self) -> &'static str {
        match self {
            Self::Upgrade(_) => "upgrade",
            Self::Restore(_) => "restore",
        }
    }

    /// Whether this is an upgrade.
    pub fn is_upgrade(self) -> bool {
        matches!(self, Self::Upgrade(_))
    }
}

/// How far a procedure has come. The way back after the commit passes through `Stop`, `Start` and `Done` again.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Stage {
    /// The new data directory is prepared beside the running cluster.
    Prepare,
    /// The members are parked. The commit ends this stage.
    Stop,
    /// The members start again with their old data, because `Stop` has failed or was cancelled.
    Undo,
    /// The members start with the data that the commit has chosen.
    Start,
    /// The cluster runs, and the other data is kept.
    Done,
    /// The data that is not in use is removed.
    Finish,
}

impl Stage {
    /// Whether members may be parked in this stage.
    pub fn parks(self) -> bool {
        matches!(self, Self::Stop | Self::Undo | Self::Start)
    }
}

/// The value of `/procedure`. No rule of the election reads it.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Procedure {
    /// Identifies the procedure on the members' disks.
    pub id: u64,
    /// Identifies the latest run of the command. Agents refuse the requests of other runs.
    pub run: u64,
    /// What the operator has asked for.
    pub goal: Goal,
    /// The current stage.
    pub stage: Stage,
    /// The operator has asked for the way back after the commit.
    pub back: bool,
    /// Set by the commit of the way back: the highest timeline that the abandoned data has used.
    pub abandoned: Option<Timeline>,
    /// Set by the commit of the way back: the system identifier of the new data, and its last leader.
    pub new_data: Option<(SystemId, MemberName)>,
    /// The REST URLs of all members. A parked member has no key in etcd.
    pub members: BTreeMap<MemberName, String>,
    /// The member that creates the new data directory.
    pub origin: MemberName,
    /// The member that leads after the latest commit.
    pub leader: MemberName,
    /// The members whose tags allow them to lead.
    pub eligible: Vec<MemberName>,
    /// The members whose old data has every commit up to the stop.
    pub reserves: Vec<MemberName>,
    /// The epoch of the last leader, for which `reserves` holds.
    pub stopped: Option<Epoch>,
    /// The system identifier of the old data.
    pub system: SystemId,
    /// The poolers that the command pauses, in the command's own format; null while none is paused.
    pub poolers: Value,
    /// The value of `synchronous_mode_strict` from the commit until a standby is synchronous, if it differs.
    pub strict_meanwhile: Option<bool>,
    /// `synchronous_mode_strict` was not set before, so it is removed again.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub strict_unset: bool,
    /// When the new data replaced the old. Version 0.3.0 has not recorded that.
    pub committed: Option<WallTime>,
}

impl Procedure {
    /// The value that `synchronous_mode_strict` gets back, if the procedure changes it. Null removes the key.
    pub fn strict_afterwards(&self) -> Option<Value> {
        self.strict_meanwhile
            .map(|meanwhile| match self.strict_unset {
                true => Value::Null,
                false => Value::Bool(!meanwhile),
            })
    }

    /// Reads `/procedure`, if the key exists.
    ///
    /// # Errors
    /// The value has an unknown format.
    pub fn read(snapshot: &Snapshot) -> Result<Option<Self>, String> {
        let Some(entry) = snapshot.entries.get(&Key::Procedure.to_string()) else {
            return Ok(None);
        };
        match serde_json::from_str(&entry.value) {
            Ok(procedure) => Ok(Some(procedure)),
            Err(err) => Err(format!("/procedure in etcd cannot be read: {err}")),
        }
    }

    /// Whether `member` may carry out `step` now. This is the only place that ties steps to the commit.
    pub fn allows(&self, step: Step, member: &MemberName) -> bool {
        use Stage::{Done, Finish, Prepare, Start, Stop, Undo};
        let creates = *member == self.origin && !self.back;
        match (step, self.stage) {
            (Step::Begin, Prepare) | (Step::Abstain | Step::Park, Stop) => true,
            (Step::Create | Step::Recover(_) | Step::Seal, Prepare) | (Step::Convert, Stop) => {
                creates
            }
            (Step::Switch, Stop) => creates && self.goal.is_upgrade(),
            (Step::Switch, Start | Done) => !self.back,
            (Step::SwitchBack, Start | Done) => self.back,
            (Step::SwitchBack, Undo) | (Step::Unpark, Undo | Start | Done) => true,
            (Step::Review, Start) | (Step::End, Finish) => true,
            (Step::Commits(_), Prepare | Stop) => true,
            (Step::Room(_) | Step::Archive | Step::Position | Step::Status, _) => true,
            _ => false,
        }
    }
}

/// A step on one member. Each can be repeated after an interruption at any point.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Step {
    /// Look for obstacles, and rehearse an upgrade. This step comes before `/procedure` exists; it needs
    /// `/rehearsal` instead.
    Survey(Goal),
    /// Find the backup for a restore to this time. It changes nothing, and precedes `/procedure`, too.
    Plan(i64, Recovery),
    /// Confirm that the member takes part, and report which data it has.
    Status,
    /// Record the old and the new paths.
    Begin,
    /// Fail unless the disk can take this many more bytes.
    Room(u64),
    /// Wait until the archive has all WAL up to now.
    Archive,
    /// Create the new data directory: empty for an upgrade, or recovered to the target of a restore.
    Create,
    /// [`Self::Create`] for a restore, with options.
    Recover(Recovery),
    /// Count the commits of the old data from this transaction ID on. The member is the primary, or has parked as such.
    Commits(u64),
    /// Stop the server that shows the restored data.
    Seal,
    /// Behave as if the tag `nofailover` were set, for [`ABSTENTION`].
    Abstain,
    /// Report the end of the WAL on this standby's disk, and whether its replay is delayed.
    Position,
    /// Shut down as usual, and then serve only these requests.
    Park,
    /// Complete the new data directory, and report its identity. An upgrade runs `pg_upgrade` here.
    Convert,
    /// Set the old data directory aside, and use the new one.
    Switch,
    /// Reverse [`Self::Convert`] and [`Self::Switch`].
    SwitchBack,
    /// Run as a member again.
    Unpark,
    /// Collect statistics, and report what is left for the operator.
    Review,
    /// Remove the data that is not in use.
    End,
}

/// The options of a restore's recovery.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Recovery {
    /// The timeline to follow instead of the cluster's own history.
    pub timeline: Option<Timeline>,
    /// Keep a copy that ends early, because the archive does or has a gap.
    pub accept_short: bool,
    /// The primary has archived its WAL up to here.
    pub must_reach: Option<Lsn>,
    /// The only backup that may be used.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub backup: Option<Label>,
    /// Keep a copy with damaged pages.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub accept_damage: bool,
    /// The copy must lack no commit, so count its [`Commits`] from this transaction ID on.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub count_from: Option<u64>,
}

/// How many transactions have committed. A copy that has as many as its original lacks none.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Commits {
    /// The first transaction ID that is counted, with its epoch.
    pub from: u64,
    /// The committed transactions and subtransactions.
    pub count: u64,
}

/// The body of `POST /garden/procedure`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Request {
    /// [`Procedure::run`].
    pub run: u64,
    /// What to do.
    pub step: Step,
}

impl Request {
    /// Whether this is the survey or the plan for a restore. It starts no rehearsal, so it needs no key in etcd, which `gardenctl`
    /// 0.3.0 would not write.
    pub fn only_inspects(self) -> bool {
        matches!(self.step, Step::Survey(Goal::Restore(_)) | Step::Plan(..))
    }

    /// Whether this is the survey that `/rehearsal` permits.
    pub fn is_permitted_survey(self, snapshot: &Snapshot) -> bool {
        let entry = snapshot.entries.get(&Key::Rehearsal.to_string());
        let permitted = entry.and_then(|entry| serde_json::from_str(&entry.value).ok());
        matches!(self.step, Step::Survey(_)) && permitted == Some(self)
    }
}

/// The result of a step. Each step fills the fields that apply to it.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Report {
    /// Why the procedure must not begin, each with its remedy.
    pub obstacles: Vec<String>,
    /// Sentences for the operator.
    pub notes: Vec<String>,
    /// The logical replication slots that the procedure would lose.
    pub lost_slots: Vec<String>,
    /// The seconds that `pg_upgrade`, or the restore method and recovery, have taken.
    pub seconds: f64,
    /// The size of the data without WAL, in bytes.
    pub bytes: u64,
    /// The end of the WAL.
    pub position: Option<Lsn>,
    /// Replay waits for `recovery_min_apply_delay`.
    pub is_delayed: bool,
    /// The system identifier and the timeline of the new data.
    pub identity: Option<(SystemId, Timeline)>,
    /// Whether the old data and its programs still exist.
    pub has_old: bool,
    /// Whether the member has the new data or waits for it, and has not returned to the old.
    pub has_new: bool,
    /// All transactions below this ID had ended before the WAL was archived.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub oldest_open: Option<u64>,
    /// The commits of the old data, or those of a copy that must lack none of them.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub commits: Option<Commits>,
}
