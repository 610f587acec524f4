//! What both commands do alike: continue after an interruption, go back, and finish.

use super::run::{Run, primary, stored};
use super::{commit, status};
use crate::access::cluster::Cluster;
use crate::access::session::Session;
use crate::args::{Course, Group};
use crate::error::{CtlError, CtlResult, chain, declined, says};
use crate::output::console::confirm;
use crate::say;
use garden_client::procedure::{Goal, Procedure, Stage, Step};
use proto::ids::{MemberName, SystemId};

/// What a command line finds.
pub enum Found<'a> {
    /// No procedure is in progress.
    Nothing(Box<Cluster>),
    /// One that this run continues towards its goal.
    Begun(Box<Run<'a>>),
    /// `--back`, `--finish` or `--dry-run` was carried out.
    Handled,
}

/// Reads the cluster, and takes over its procedure. `name` is the command, and `goal` its `--to`.
pub async fn open<'a>(
    session: &'a Session,
    course: &'a Course,
    name: &str,
    goal: Option<Goal>,
) -> CtlResult<Found<'a>> {
    let read = || session.cluster_or(course.cluster_name.as_deref(), Group { group: None });
    let (cluster, goal) = (
        read().await?,
        goal.filter(|_| !course.back && !course.finish),
    );
    super::plan::refuse_running(&cluster, course)?;
    let Some(mut procedure) = stored(&cluster)? else {
        return match (goal, course.back) {
            (Some(_), _) => Ok(Found::Nothing(Box::new(cluster))),
            (None, true) => says(
                format!("cluster {} has no {name} to go back from", cluster.scope),
                "it has not begun, or it was cancelled or finished",
            ),
            (None, false) => {
                say!(
                    "Nothing to do: cluster {} has no unfinished {name}.",
                    cluster.scope
                );
                Ok(Found::Handled)
            }
        };
    };
    let is_early = course.finish && !matches!(procedure.stage, Stage::Done | Stage::Finish);
    let revoked = revocable(course, &procedure).filter(|_| goal == Some(procedure.goal));
    let revokes = revoked.is_some();
    if procedure.goal.command() != name
        || course.dry_run
        || is_early
        || goal.is_some_and(|goal| !revokes && !continues(&procedure, goal))
    {
        return says(
            format!("`{}` is not finished", status::command(procedure.goal)),
            status::next(&procedure),
        );
    }
    procedure.goal = goal.unwrap_or(procedure.goal);
    if goal.is_some() && procedure.back && !revokes {
        keep_new_data(&cluster, &mut procedure);
    }
    // The question comes before the claim, which ends a command that is still running.
    let turns = course.back && gives_up_writes(&cluster, course, &procedure)?;
    let mut run = Run::claim(session, course, cluster, procedure).await?;
    let result = match (goal, revoked) {
        (None, _) if course.back => run.back(turns).await,
        (None, _) => run.finish().await,
        (Some(_), Some(new_data)) => run.revoke_back(new_data).await,
        (Some(_), None) => run.settle().await,
    };
    run.advised(result)?;
    Ok(match (goal, run.procedure.stage) {
        (None, _) => Found::Handled,
        (Some(_), Stage::Finish) => Found::Nothing(Box::new(read().await?)),
        (Some(_), _) => Found::Begun(Box::new(run)),
    })
}

/// Whether a command for `goal` may take over. A restore can try another time until the cluster stops.
fn continues(procedure: &Procedure, goal: Goal) -> bool {
    procedure.abandoned.is_none()
        && (procedure.goal == goal || (!goal.is_upgrade() && procedure.stage == Stage::Prepare))
}

/// Cancels a `--back` that has not committed.
fn keep_new_data(cluster: &Cluster, procedure: &mut Procedure) {
    (procedure.stage, procedure.back) = (Stage::Start, false);
    procedure.leader = last_leader(cluster, procedure);
}

/// The member that has led last with the new data, or that was to lead first.
pub fn last_leader(cluster: &Cluster, procedure: &Procedure) -> MemberName {
    let record = cluster.view.record.as_ref().map(|entry| &entry.record);
    let since = record.filter(|record| Some(record.epoch) != procedure.stopped);
    since
        .map_or(&procedure.leader, |record| &record.owner)
        .clone()
}

/// The identifier and the last leader of the new data, if `--to` may cancel a `--back` that has committed. The member
/// that was to lead with the old data must be given up.
pub fn revocable(course: &Course, procedure: &Procedure) -> Option<(SystemId, MemberName)> {
    let is_out = |name: &MemberName| course.without.contains(&name.to_string());
    let waits = matches!(procedure.stage, Stage::Stop | Stage::Start) && is_out(&procedure.leader);
    let new_data = procedure.new_data.clone();
    new_data.filter(|(_, last)| waits && !is_out(last))
}

/// Whether `--back` needs a commit of its own. The operator must agree to that.
fn gives_up_writes(cluster: &Cluster, course: &Course, procedure: &Procedure) -> CtlResult<bool> {
    let has_lost_reserve = procedure.stage == Stage::Start
        && course.without.contains(&procedure.leader.to_string())
        && primary(cluster).is_none();
    if !matches!(procedure.stage, Stage::Start | Stage::Done)
        || (procedure.back && !has_lost_reserve)
    {
        return Ok(false);
    }
    say!(
        "Going back gives up all writes since the {}, and empties unlogged tables.",
        procedure.goal.command()
    );
    let mut config = cluster.config.clone();
    config.synchronous_mode_strict ^= procedure.strict_meanwhile.is_some();
    super::plan::without_standby(&config).inspect(|text| say!("{text}"));
    match course.force.force || confirm("Are you sure you want to go back?")? {
        true => Ok(true),
        false => declined("Aborted, nothing was changed"),
    }
}

impl Run<'_> {
    /// Adds the operator's next command to an error.
    pub fn advised(&self, result: CtlResult<()>) -> CtlResult<()> {
        match result {
            Err(err) if self.procedure.stage != Stage::Finish => match err.advice() {
                Some(advice) => says(
                    chain(&err),
                    format!("{advice}. Then {}", status::next(&self.procedure)),
                ),
                None => Err(err),
            },
            other => other,
        }
    }

    /// Asks the operator, unless `--force` is given.
    pub fn approved(&self, question: &str) -> CtlResult<bool> {
        Ok(self.course.force.force || confirm(question)?)
    }

    /// Completes an interrupted cancellation. An upgrade whose leader was replaced meanwhile must begin again, too.
    async fn settle(&mut self) -> CtlResult<()> {
        if self.procedure.stage == Stage::Undo || self.has_lost_origin() {
            self.undo().await?;
        }
        if self.procedure.stage == Stage::Finish {
            self.end().await?;
        }
        Ok(())
    }

    /// Commits the new data again, if all members that take part still have it.
    async fn revoke_back(&mut self, (system, leader): (SystemId, MemberName)) -> CtlResult<()> {
        let reports = self.agents.all(Step::Status, None).await?;
        if let Some((name, _)) = reports.iter().find(|(_, report)| !report.has_new) {
            return says(
                format!("{name} has returned to its old data already"),
                "repair a member that has the old data",
            );
        }
        self.until_unlocked().await?;
        // The commit of `--back` has deleted the timelines, so this one was reserved for a promotion of the old data.
        if self.cluster.view.highest_timeline().is_some() {
            let lost = &self.procedure.leader;
            if !self.procedure.goal.is_upgrade() {
                return says(
                    format!(
                        "{lost} may have archived a later timeline than that of the restored data"
                    ),
                    "repair a member that has the old data",
                );
            }
            say!("{lost} may have accepted writes since --back. They will be lost.");
            if !self.approved("Are you sure you want to return to the new data?")? {
                return declined("Aborted, no data was changed");
            }
        }
        let urls = self.procedure.members.clone();
        let change = |next: &mut Procedure| {
            (next.stage, next.back, next.leader) = (Stage::Start, false, leader.clone());
            (next.abandoned, next.new_data) = (None, None);
        };
        self.save_with(change, |cluster| {
            Ok(commit::adopt(cluster, system, (&leader, &urls), None))
        })
        .await
    }

    /// Carries out the stages from `Stop` to `Done`.
    pub async fn complete(&mut self) -> CtlResult<()> {
        crate::output::console::AFTER_INTERRUPT.get_or_init(
            || "writes may stay stopped until you run the command again, or with --back",
        );
        if self.procedure.stage == Stage::Stop
            && let Err(err) = self.stop().await
        {
            self.after_failed_stop(err).await?;
        }
        match self.procedure.stage {
            Stage::Start => self.start().await,
            // A member that was left out may have returned.
            _ => self.join(self.agents.urls.keys()).await,
        }
    }

    /// A failure before the commit leads back. Only etcd knows whether the commit has happened.
    async fn after_failed_stop(&mut self, err: CtlError) -> CtlResult<()> {
        if self.procedure.back || self.refresh().await.is_err() {
            return Err(err);
        }
        if self.procedure.stage == Stage::Start {
            return Ok(());
        }
        say!("Failed: {}", chain(&err));
        self.enter(Stage::Undo).await?;
        self.settle().await?;
        let name = self.procedure.goal.command();
        says(
            format!("the {name} has failed, and the cluster has its old data"),
            err.advice().unwrap_or("correct the cause"),
        )
    }

    async fn back(&mut self, turns: bool) -> CtlResult<()> {
        let name = self.procedure.goal.command();
        match (self.procedure.stage, self.procedure.back) {
            (Stage::Finish, _) if self.procedure.stopped.is_some() => {
                return says(
                    "--finish has begun to remove the data",
                    status::next(&self.procedure),
                );
            }
            _ if turns => self.begin_stop(true, true).await?,
            (_, true) => {}
            (stage, false) => {
                if matches!(stage, Stage::Stop | Stage::Undo) {
                    self.undo().await?;
                }
                self.end().await?;
                say!("The {name} is cancelled, and the cluster has its old data.");
                return Ok(());
            }
        }
        self.complete().await?;
        say!(
            "The cluster runs with its old data. Make a full backup; {}.",
            status::next(&self.procedure)
        );
        Ok(())
    }

    async fn finish(&mut self) -> CtlResult<()> {
        if self.procedure.stage == Stage::Done {
            if primary(&self.cluster).is_none() {
                return says(
                    "the cluster has no primary, so the data that was set aside may still be needed",
                    "see `gardenctl explain`",
                );
            }
            if !self.approved(
                "Are you sure you want to remove the data that was set aside on all members?",
            )? {
                return declined("Aborted, nothing was removed");
            }
            self.complete().await?;
        }
        self.end().await?;
        say!(
            "The {} data is removed.",
            if self.procedure.back {
                "abandoned"
            } else {
                "old"
            }
        );
        Ok(())
    }

    /// Carries out the stage `Finish`.
    pub async fn end(&mut self) -> CtlResult<()> {
        self.enter(Stage::Finish).await?;
        super::plan::print_notes(&self.agents.all(Step::End, None).await?);
        self.close().await
    }
}
