//! What an operator must do to restore writes or to end a pause, and what that may lose (guarantee L15).
//!
//! [`steps`] alone decides this. The tools print its result with [`sentences`], and the simulator executes it. An operator
//! takes the first step that is possible, and asks again if writes have not returned.

mod candidate;
mod outage;
mod text;

pub use text::{advice, sentences};

use super::shortage::{Shortage, shortage};
use super::{EtcdState, Facts};
use crate::rest::MemberReport;
use crate::rest::live::SILENT;
use proto::core::judge::tenure;
use proto::dcs::{MemberRecord, Trouble};
use proto::ids::MemberName;

/// What the operator wants.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Goal {
    /// Commits succeed.
    Writes,
    /// A paused cluster fails over automatically again. Without a primary, writes come first.
    EndOfPause,
}

/// One thing that an operator can do.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Step {
    /// What to do.
    pub action: Action,
    /// What the members cannot verify, so that the operator must do so first.
    pub verify: Option<Verify>,
    /// The most that the step loses.
    pub may_lose: MayLose,
}

/// What an operator does.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Action {
    /// The members are restoring writes by themselves.
    Wait(Awaited),
    /// Starts the agent of the last leader, whose PostgreSQL may still run.
    StartAgent(MemberName),
    /// Starts or repairs any of these members, which may have commits that the running ones lack.
    StartMembers(Vec<MemberName>),
    /// Starts the last leader, whose name etcd does not know.
    StartLastLeader,
    /// Starts any member that has the data, because none that could be promoted runs.
    StartAnyMember,
    /// Corrects the error that keeps this member's PostgreSQL from working, although its data is intact.
    CorrectError(MemberName),
    /// Gives these members their data directories back.
    MountDisks(Vec<MemberName>),
    /// Frees space on the full disks of these members.
    FreeSpace(Vec<MemberName>),
    /// `gardenctl restart` of the last leader, which only the pause keeps stopped.
    Restart(MemberName),
    /// `gardenctl restart` of a member that is still paused, although etcd has lost the configuration.
    StartServer(MemberName),
    /// `gardenctl resume`.
    Resume,
    /// `gardenctl failover`.
    Failover {
        /// The member that would lose the fewest commits.
        candidate: MemberName,
        /// In strict mode, its commits would wait for a standby, and none runs.
        lacks_standby: bool,
    },
    /// Only members with the tag `nofailover` run; this one has the most WAL.
    RemoveTag(MemberName),
    /// The only members that could lead cannot log in to their PostgreSQL; this one has the most WAL.
    RepairLogin(MemberName),
    /// This standby cannot reach etcd, and a failover would be passed on to it because it has more WAL.
    Reconnect(MemberName),
    /// Stops the agent of such a standby, so that the others no longer wait for it.
    StopAgent(MemberName),
    /// etcd is unavailable or full.
    RepairEtcd,
    /// `/record` cannot be read.
    DeleteRecord,
    /// Commits wait for standbys that are missing, or that confirm nothing.
    RepairStandby(Shortage),
    /// Turns strict mode off.
    AllowCommitsAlone,
    /// Changes `synchronous_cross_site` to `prefer_remote`.
    AllowOneSite,
    /// Changes `synchronous_cross_site` to `prefer_local`.
    AllowOtherSites,
    /// Continues the migration from etcd's v2 store, which ends the pause.
    Migrate,
    /// Removes the cluster from etcd, so that the members create an empty database.
    BeginAgain,
}

/// What the members are doing.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Awaited {
    /// The cluster is being created.
    Creation,
    /// A standby can take over.
    Election,
    /// This member has the lock, and is still a standby.
    Promotion(MemberName),
    /// The last leader is starting PostgreSQL.
    Recovery(MemberName),
    /// No synchronous standby is left, and PostgreSQL notices that after its checkpoint.
    Checkpoint,
}

/// What only an operator can know.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Verify {
    /// PostgreSQL of the last leader, if etcd names one, is down and stays down. The command gets `--old-primary-is-down`.
    LastLeaderIsDown(Option<MemberName>),
    /// No PostgreSQL is a primary.
    NoPrimary,
}

/// Which acknowledged commits a step may lose.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum MayLose {
    /// None.
    Nothing,
    /// Those that did not wait for a standby, as in an automatic failover.
    Asynchronous,
    /// The last ones, even if they were synchronous.
    Synchronous,
    /// All data.
    Everything,
}

/// The steps to the goal, those that lose least first. There are none if the goal is reached.
pub fn steps(facts: &Facts, goal: Goal) -> Vec<Step> {
    let has_primary = has_primary(facts);
    match goal {
        Goal::EndOfPause if !facts.config.pause => Vec::new(),
        Goal::Writes if has_primary => for_waiting_commits(facts),
        // The leader is a Patroni whose lock the agents cannot see, so any other step could create a second primary.
        _ if facts.is_moving_from_v2() => vec![Step::new(Action::Migrate, MayLose::Nothing)],
        _ if has_primary => vec![Step::new(Action::Resume, MayLose::Nothing)],
        _ => outage::steps(facts),
    }
}

/// Whether the leader works, although its commits may wait for standbys.
pub fn has_primary(facts: &Facts) -> bool {
    let leads =
        |record: &MemberRecord| record.is_primary() || facts.config.standby_cluster.is_some();
    // A full etcd keeps the last keys, so only the leader itself can report a failure.
    let is_lock_stuck = facts.etcd == EtcdState::Full || facts.view.record_garbled;
    let fails = |report: &MemberReport| {
        report.trouble.is_some_and(Trouble::is_outage)
            || (is_lock_stuck && report.rule.is_some() && !report.has_lease())
    };
    let report = facts.leader().and_then(|name| facts.report(name));
    let record = facts.leader_record();
    record.is_some_and(|record| record.is_running() && works(record) && leads(record))
        && !report.is_some_and(fails)
}

/// The step that promotes a member, if [`steps`] has one.
pub fn failover(facts: &Facts) -> Option<(MemberName, Step)> {
    let mut steps = steps(facts, Goal::Writes).into_iter();
    steps.find_map(|step| match &step.action {
        Action::Failover { candidate, .. } => Some((candidate.clone(), step)),
        _ => None,
    })
}

/// [`advice`] for commits that wait, even if the leader has other problems.
pub(super) fn advice_for_waiting_commits(facts: &Facts) -> String {
    text::capitalized(&sentences(facts, &for_waiting_commits(facts)))
}

fn for_waiting_commits(facts: &Facts) -> Vec<Step> {
    let full = facts.full_disks();
    let actions = match shortage(facts) {
        None => Vec::new(),
        // The same data fills the leader's disk, so commits without a standby would not last.
        Some(_) if !full.is_empty() => vec![Action::FreeSpace(full)],
        Some((why, _)) if facts.etcd != EtcdState::Available => {
            vec![Action::RepairStandby(why), Action::RepairEtcd]
        }
        Some((Shortage::Silent, _)) if facts.view.sync.standbys.is_empty() => {
            vec![Action::Wait(Awaited::Checkpoint)]
        }
        Some((why @ Shortage::Silent, _)) => vec![Action::RepairStandby(why)],
        Some((why @ Shortage::TooFew, _)) => {
            vec![Action::RepairStandby(why), Action::AllowCommitsAlone]
        }
        Some((why @ Shortage::NoneRemote, _)) => {
            vec![Action::RepairStandby(why), Action::AllowOneSite]
        }
        Some((why @ Shortage::NoneLocal, _)) => {
            vec![Action::RepairStandby(why), Action::AllowOtherSites]
        }
    };
    let step = |action| Step::new(action, MayLose::Nothing);
    actions.into_iter().map(step).collect()
}

impl Step {
    fn new(action: Action, may_lose: MayLose) -> Self {
        Self {
            action,
            verify: None,
            may_lose,
        }
    }

    /// A step after which the members elect a leader.
    fn before_election(action: Action) -> Self {
        Self::new(action, MayLose::Asynchronous)
    }

    fn after(self, verify: Option<Verify>) -> Self {
        Self { verify, ..self }
    }

    /// Requires the check that the last leader is down, if it `may_run`.
    fn unless_running(self, facts: &Facts, may_run: bool) -> Self {
        self.after(may_run.then(|| Verify::LastLeaderIsDown(last_leader(facts).cloned())))
    }

    /// Whether the command has the option `--old-primary-is-down`.
    pub fn overrides(&self) -> bool {
        matches!(self.verify, Some(Verify::LastLeaderIsDown(_)))
    }
}

/// The member that has the lock, or had it last.
fn last_leader(facts: &Facts) -> Option<&MemberName> {
    let view = &facts.view;
    // Patroni may have led since without changing `/record`.
    let record = view.record.as_ref().filter(|_| tenure::is_native(view));
    facts.leader().or(record.map(|entry| &entry.record.owner))
}

fn is_silent(record: &MemberRecord) -> bool {
    record.state.as_deref() == Some(SILENT)
}

fn works(record: &MemberRecord) -> bool {
    !is_silent(record) && !record.trouble.is_some_and(Trouble::is_outage)
}

#[cfg(test)]
mod tests;
