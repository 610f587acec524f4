//! `backup`: asks the leader for a backup, a trial restore or the repository, and reports the result that it has checked.
//!
//! The agents do the work, and keep each request in etcd. Worst case: the command is interrupted or gives up, and the
//! work is still done.

mod edit;
mod leader;
mod list;

pub use edit::{after_edit, after_promotion};

use crate::access::cluster::Cluster;
use crate::access::session::Session;
use crate::args::{Backup, BackupAction, OneCluster};
use crate::error::{CtlResult, declined, says};
use crate::output::console::{AFTER_INTERRUPT, confirm};
use crate::{prose, say};
use garden_backup::state::{Accepted, BackupRequest, TrialRequest};
use garden_backup::{Access, Kind, State, Work};
use garden_report::findings::{self, Finding, Topic};
use garden_report::rest::progress::time;
use leader::{Leader, Watch, refuse};
use serde_json::json;

/// `backup`.
pub async fn backup(session: &Session, args: Backup) -> CtlResult<()> {
    let (BackupAction::Now { cluster, .. }
    | BackupAction::List { cluster, .. }
    | BackupAction::Verify { cluster, .. }
    | BackupAction::TakeOver { cluster, .. }) = &args.action;
    let OneCluster {
        cluster_name,
        group,
    } = cluster;
    let cluster = &session.cluster_or(cluster_name.as_deref(), *group).await?;
    let watch = Watch { session, cluster };
    match args.action {
        BackupAction::Now { full, .. } => now(watch, full.then_some(Kind::Full)).await,
        BackupAction::List { check: true, .. } => list::check(session, cluster).await,
        BackupAction::List { format, .. } => list::list(watch, format).await,
        BackupAction::Verify { member, .. } => verify(watch, member).await,
        BackupAction::TakeOver { force, .. } => take_over(watch, force.force).await,
    }
}

async fn now(watch: Watch<'_>, kind: Option<Kind>) -> CtlResult<()> {
    let leader = watch.ready().await?;
    needs_repository(&leader.state)?;
    let id = request(watch, "backup", json!(BackupRequest { kind })).await?;
    let has_ended = |state: &State| state.last_backup_attempt.clone().filter(|one| one.id >= id);
    let (leader, attempt) = watch.follow("backup", Some(Work::Trial), has_ended).await?;
    if let Some(error) = attempt.error {
        let advice = findings::after_failure(&leader.state);
        return says(format!("the backup has failed: {error}"), advice);
    }
    if let Some(unusable) = findings::unusable(&leader.name, &leader.state) {
        return refuse(unusable);
    }
    let (state, label) = (leader.state, attempt.backup.unwrap_or_default());
    let is_listed = state
        .backups
        .iter()
        .any(|backup| backup.label == label && backup.flaw.is_none());
    if !is_listed || state.abandoned.contains(&label) {
        return says(
            format!(
                "the backup {label} has ended, but the repository does not list it for this cluster"
            ),
            "see `gardenctl backup list`, and repeat the command",
        );
    }
    if let Some(damage) = findings::damaged(&state) {
        return refuse(damage);
    }
    prose!("Backup {label} is complete: {}.", findings::summary(&state));
    Ok(())
}

async fn verify(watch: Watch<'_>, member: Option<String>) -> CtlResult<()> {
    let member = member.map(|name| known(watch.cluster, &name)).transpose()?;
    let leader = watch.ready().await?;
    let earlier = leader.state.last_backup_attempt.clone();
    let id = request(watch, "backup/verify", json!(TrialRequest { member })).await?;
    // The trial waits for the first backup, which may fail.
    let has_ended = |state: &State| {
        let trial = state.last_trial.clone().filter(|trial| trial.id >= id);
        let attempt = state.last_backup_attempt.as_ref();
        let error = attempt.filter(|_| attempt != earlier.as_ref() && state.restorable.is_none());
        // The verification of the files follows the trial.
        let trial = trial.filter(|it| it.error.is_some() || !state.verification_is_due);
        trial.map(Ok).or_else(|| error?.error.clone().map(Err))
    };
    let (Leader { state, .. }, ended) = watch.follow("trial restore", None, has_ended).await?;
    let trial = ended.or_else(|error| {
        let text = format!("there is no backup to restore, because it has failed: {error}");
        says(text, findings::after_failure(&state))
    })?;
    if let Some(failure) = findings::trial_failed(&state) {
        return refuse(failure);
    }
    let (member, took) = (trial.member, time(trial.seconds));
    let backup = trial
        .backup
        .map_or("a backup".into(), |label| format!("backup {label}"));
    prose!("{member} has restored {backup} and checked the copy, in {took}.");
    if let Some(text) = findings::verification(&state) {
        prose!("{text}.");
    }
    prose!("Backups: {}.", findings::summary(&state));
    let mut damage = findings::damage(&state, watch.cluster.facts().now).into_iter();
    let is_found = |it: &Finding| {
        it.topic != Topic::Gap
            || state
                .gap
                .as_ref()
                .is_some_and(|gap| gap.is_damage || !gap.has_backup_after)
    };
    damage.find(is_found).map_or(Ok(()), refuse)
}

async fn take_over(watch: Watch<'_>, is_forced: bool) -> CtlResult<()> {
    let has_access = |state: &State| state.access != Access::Unknown || state.error.is_some();
    let leader = watch
        .find(|state| has_access(state) || state.repository.is_none())
        .await?;
    let repository = needs_repository(&leader.state)?;
    match &leader.state.access {
        Access::Writes if leader.state.error.is_none() => {
            say!("This cluster already writes to {repository}.");
            return Ok(());
        }
        Access::Reads { owner } => prose!(
            "The cluster {owner} writes to {repository}. If this cluster takes over, the other one stops archiving and \
             making backups, and its backups expire in favour of this cluster's."
        ),
        Access::Writes | Access::Unknown => {}
    }
    if !is_forced && !confirm("Take over the repository?")? {
        return declined("the repository was not taken over");
    }
    watch.post("backup/take-over", None).await?;
    let writes =
        |state: &State| (state.access == Access::Writes && state.error.is_none()).then_some(());
    let (leader, ()) = watch.follow("take-over", None, writes).await?;
    say!("This cluster now writes to {repository}.");
    match findings::obstacle(&leader.name, &leader.state) {
        Some(restart) if restart.topic == Topic::Restart => {
            say!("Next: `gardenctl roll`, because archive_mode needs a restart.")
        }
        Some(off) if off.topic == Topic::Off => prose!("Warning: {}.", off.text()),
        _ => say!("`gardenctl backup verify` waits for a backup, and proves it."),
    }
    Ok(())
}

/// Sends a request for work, and returns its id.
async fn request(watch: Watch<'_>, endpoint: &str, body: serde_json::Value) -> CtlResult<u64> {
    let document = watch.post(endpoint, Some(body.to_string())).await?;
    let Ok(Accepted { id }) = serde_json::from_value(document) else {
        return says(
            "the leader has accepted the request, but its response cannot be read",
            "use the gardenctl of the agents' version; `gardenctl backup list` shows the result",
        );
    };
    let _ = AFTER_INTERRUPT.set("the agents continue; `gardenctl backup list` shows the result");
    Ok(id)
}

fn needs_repository(state: &State) -> CtlResult<&str> {
    match &state.repository {
        Some(repository) => Ok(repository),
        None => says(leader::NO_REPOSITORY, findings::SET_REPOSITORY),
    }
}

fn known(cluster: &Cluster, name: &str) -> CtlResult<proto::ids::MemberName> {
    match cluster.member(name) {
        Some((name, _)) => Ok(name.clone()),
        None => says(
            format!("{name} is not a member"),
            format!("name one of: {}", cluster.names()),
        ),
    }
}
