//! The steps as sentences. Nothing here decides what to do.

use super::{Action, Awaited, Goal, MayLose, Shortage, Step, Verify, steps};
use crate::overview::Facts;
use proto::ids::MemberName;

/// The steps to the goal as sentences that can follow a full stop, without a final one.
pub fn advice(facts: &Facts, goal: Goal) -> String {
    capitalized(&sentences(facts, &steps(facts, goal)))
}

/// These steps as sentences that can follow a colon, without a final full stop.
pub fn sentences(facts: &Facts, steps: &[Step]) -> String {
    let mut text = String::new();
    let mut before: Option<&Step> = None;
    for step in steps {
        text.extend(before.map(|earlier| otherwise(&earlier.action)));
        text.push_str(&step.check());
        text.push_str(&step.instruction(facts));
        text.extend(step.outcome(facts).map(|outcome| format!(". {outcome}")));
        before = Some(step);
    }
    text
}

pub(super) fn capitalized(text: &str) -> String {
    let mut chars = text.chars();
    let first = chars.next().map(|first| first.to_ascii_uppercase());
    first.into_iter().chain(chars).collect()
}

/// What leads from this action to the next step.
fn otherwise(action: &Action) -> &'static str {
    match action {
        Action::Wait(Awaited::Election) => ". Only if none does: ",
        Action::Wait(_) => ". Only if that takes too long: ",
        Action::Restart(_) => ". Only if that fails: ",
        Action::StartServer(_) => ". If no member leads then: ",
        Action::Resume => ". Only if no member takes over, or the pause must continue: ",
        Action::RepairStandby(_) => ", or ",
        _ => ". If that is impossible, ",
    }
}

fn joined(names: &[MemberName], word: &str) -> String {
    Vec::from_iter(names.iter().map(MemberName::as_str)).join(word)
}

impl Step {
    /// The command of `gardenctl` that takes this step, in backticks; empty if there is none.
    pub(in crate::overview) fn command(&self, scope: &str) -> String {
        let set = |setting: &str| format!("edit-config {scope} --set {setting}");
        let words = match &self.action {
            Action::Restart(name) | Action::StartServer(name) => format!("restart {scope} {name}"),
            Action::Resume => format!("resume {scope}"),
            Action::Failover { candidate, .. } => {
                format!("failover {scope} --candidate {candidate}")
            }
            Action::RemoveTag(name) => format!("reload {scope} {name}"),
            Action::AllowCommitsAlone => set("synchronous_mode_strict=false"),
            Action::AllowOneSite => set("synchronous_cross_site=prefer_remote"),
            Action::AllowOtherSites => set("synchronous_cross_site=prefer_local"),
            Action::BeginAgain => format!("remove {scope}"),
            _ => return String::new(),
        };
        match self.overrides() {
            true => format!("`gardenctl {words} --old-primary-is-down`"),
            false => format!("`gardenctl {words}`"),
        }
    }

    fn check(&self) -> String {
        match &self.verify {
            None => String::new(),
            Some(Verify::NoPrimary) => "make sure that no PostgreSQL is a primary, then ".into(),
            Some(Verify::LastLeaderIsDown(name)) => {
                let name = name.as_ref().map(|name| format!(" ({name})"));
                format!(
                    "make sure that PostgreSQL of the last leader{} is down and stays down, then ",
                    name.unwrap_or_default()
                )
            }
        }
    }

    fn instruction(&self, facts: &Facts) -> String {
        let command = self.command(&facts.scope);
        let has_agent = |name: &MemberName| facts.report(name).is_some();
        match &self.action {
            Action::Wait(awaited) => awaited.instruction(),
            Action::StartAgent(name) => {
                format!("start the agent of {name}, because its PostgreSQL may still take writes")
            }
            Action::StartMembers(names) if names.iter().any(has_agent) => {
                format!("start or repair {}", joined(names, " or "))
            }
            Action::StartMembers(names) => format!("start {} again", joined(names, " or ")),
            Action::StartLastLeader => "start the last leader".into(),
            Action::StartAnyMember => "start or repair a member that has the data, because none can be promoted now. If all are lost, restore a backup".into(),
            Action::CorrectError(name) => {
                format!("correct the error that {name} reports, because that member has its data")
            }
            Action::MountDisks(names) => format!(
                "mount the disk with the data, because the data directory of {} is empty",
                joined(names, " and ")
            ),
            Action::FreeSpace(names) => format!(
                "enlarge the full disk of {}, or remove other files from it, but nothing in pg_wal; `gardenctl release-reserve` makes room to drop a table",
                joined(names, " and ")
            ),
            Action::Restart(name) => format!(
                "run {command}, because {name} has led last, and is not started in pause"
            ),
            Action::StartServer(name) => format!("run {command}, because {name} is still paused"),
            Action::Resume if self.may_lose == MayLose::Nothing => {
                format!("{command} ends the pause")
            }
            Action::Resume => {
                format!("run {command}, so that the agents start PostgreSQL and elect a leader")
            }
            Action::Failover { .. } => format!("run {command}"),
            Action::RemoveTag(name) => format!(
                "remove the tag nofailover or failover_priority from the file of {name}, then run {command}"
            ),
            Action::RepairLogin(name) => format!(
                "give the agent of {name} the password that its database has, in postgresql.authentication.superuser.password or \
                 PATRONI_SUPERUSER_PASSWORD, and restart that agent. Its log shows why the login is rejected"
            ),
            Action::Reconnect(name) => {
                format!("repair the connection from {name} to etcd, because it has the most WAL")
            }
            Action::StopAgent(name) => {
                format!("stop the agent of {name}, and run `gardenctl explain` again")
            }
            Action::RepairEtcd if self.may_lose == MayLose::Nothing => {
                "repair etcd, without which neither the synchronous standbys nor the settings can change".into()
            }
            Action::RepairEtcd => "repair etcd, as `gardenctl doctor` shows. If it still has its data, the members then elect a leader".into(),
            Action::DeleteRecord => "delete the cluster's key `record` with `etcdctl del`. The members then elect a leader".into(),
            Action::RepairStandby(Shortage::TooFew) => "repair a standby".into(),
            Action::RepairStandby(Shortage::NoneRemote | Shortage::NoneLocal) => "repair a standby there".into(),
            Action::RepairStandby(Shortage::Silent) => {
                "check their logs, their disks, and the network to them".into()
            }
            Action::AllowCommitsAlone => format!("allow commits without one: {command}"),
            Action::AllowOneSite => format!("allow commits within one site: {command}"),
            Action::AllowOtherSites => format!("let standbys in other sites fill in: {command}"),
            Action::Migrate => "run `migrate-node` on the remaining nodes, because the leader lock is still in etcd's v2 store. \
                 Do not resume the cluster: `migrate-node` does that after the last node".into(),
            Action::BeginAgain => format!(
                "restore a backup. To begin again with an empty database, run {command} and restart the agents"
            ),
        }
    }

    /// What the step may lose. Waiting, or starting a member, gives up nothing that an operator could still save.
    fn outcome(&self, facts: &Facts) -> Option<String> {
        let loss = match self.may_lose {
            MayLose::Nothing => "No commit is lost",
            MayLose::Asynchronous if facts.are_keys_unknown() => {
                "It is not known whether commits were synchronous"
            }
            MayLose::Asynchronous if facts.config.is_synchronous() => {
                "No synchronous commit is lost"
            }
            MayLose::Asynchronous => "Commits are asynchronous, so the last ones may be lost",
            MayLose::Synchronous | MayLose::Everything => "Acknowledged commits may be lost",
        };
        match &self.action {
            Action::Failover { lacks_standby, .. } => {
                let mut text = String::from(loss);
                text.extend(
                    facts
                        .config
                        .pause
                        .then_some(", and the cluster stays paused"),
                );
                text.extend(lacks_standby.then_some(
                    ". Commits then wait for a standby, so run `gardenctl explain` again",
                ));
                Some(text)
            }
            Action::Resume | Action::RepairEtcd if self.may_lose == MayLose::Nothing => None,
            Action::Resume
            | Action::Restart(_)
            | Action::StartServer(_)
            | Action::RemoveTag(_)
            | Action::RepairLogin(_)
            | Action::RepairEtcd
            | Action::DeleteRecord => Some(loss.into()),
            _ => None,
        }
    }
}

impl Awaited {
    fn instruction(&self) -> String {
        match self {
            Self::Creation => "wait until the cluster has been created".into(),
            Self::Election => "wait, because a standby can take over".into(),
            Self::Promotion(name) => format!("wait, because {name} is being promoted"),
            Self::Recovery(name) => {
                format!("wait, because {name} is starting again and may have the last commits")
            }
            Self::Checkpoint => {
                "none is left, but PostgreSQL stops waiting only when its running checkpoint ends"
                    .into()
            }
        }
    }
}
