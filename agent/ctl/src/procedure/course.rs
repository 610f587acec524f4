//! What both commands do alike: carry out the work that [`next`] chooses, until it is done or refused.

use super::run::{Run, facts, keys, stored};
use super::{plan, status};
use crate::access::cluster::Cluster;
use crate::access::session::Session;
use crate::args::{Course, Group};
use crate::error::{CtlError, CtlResult, declined, lists, says};
use crate::output::console::{AFTER_INTERRUPT, confirm};
use crate::say;
use jiff::Timestamp;
use proto::ids::{MemberName, SystemId};
use proto::procedure::{Command, Event, Goal, Procedure, Refusal, Stage, Step, Work, commit, next};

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
    let cluster = read().await?;
    let command = match goal {
        _ if course.back => Command::Back,
        Some(goal) if !course.finish => Command::To(goal),
        _ => Command::Finish,
    };
    plan::refuse_running(&cluster, course)?;
    let Some(procedure) = stored(&cluster)? else {
        return without_procedure(cluster, command, name);
    };
    let facts = facts(&cluster, &course.without);
    let is_ours = procedure.goal.command() == name && !course.dry_run;
    let first = if is_ours {
        next(&procedure, command, &facts)
    } else {
        Err(Refusal::Unfinished)
    };
    let first = first.or_else(|refusal| {
        let mut advice = status::next(&procedure, &facts);
        if procedure.goal.is_upgrade() && name == "restore" {
            advice += &format!(". To get data back meanwhile, see {}", plan::by_hand(name));
        }
        says(status::refused(&procedure, refusal), advice)
    })?;
    // The question comes before the claim, which ends a command that is still running.
    if first == Work::Turn {
        confirm_way_back(&cluster, course, &procedure)?;
    }
    let mut run = Run::claim(session, course, cluster, procedure).await?;
    let result = match command {
        Command::To(_) => run.settle(command).await,
        Command::Back | Command::Finish => run.conclude(command, first).await,
    };
    run.advised(result)?;
    Ok(match (command, run.procedure.stage) {
        (Command::Back | Command::Finish, _) => Found::Handled,
        (Command::To(_), Stage::Finish) => Found::Nothing(Box::new(read().await?)),
        (Command::To(_), _) => Found::Begun(Box::new(run)),
    })
}

fn without_procedure<'a>(cluster: Cluster, command: Command, name: &str) -> CtlResult<Found<'a>> {
    let scope = &cluster.scope;
    match command {
        Command::To(_) => Ok(Found::Nothing(Box::new(cluster))),
        Command::Back => says(
            format!("cluster {scope} has no {name} to go back from"),
            "it has not begun, or it was cancelled or finished",
        ),
        Command::Finish => {
            say!("Nothing to do: cluster {scope} has no unfinished {name}.");
            Ok(Found::Handled)
        }
    }
}

fn confirm_way_back(cluster: &Cluster, course: &Course, procedure: &Procedure) -> CtlResult<()> {
    let time = procedure
        .committed
        .and_then(|at| Timestamp::from_millisecond(at.0).ok());
    let date = time.map_or_else(String::new, |time| {
        time.strftime(" of %F %T UTC").to_string()
    });
    say!(
        "Going back gives up all writes since the {}{date}, and empties unlogged tables.",
        procedure.goal.command()
    );
    let mut config = cluster.config.clone();
    config.synchronous_mode_strict ^= procedure.strict_meanwhile.is_some();
    plan::without_standby(&config).inspect(|text| say!("{text}"));
    match course.force.force || confirm("Are you sure you want to go back?")? {
        true => Ok(()),
        false => declined("Aborted, nothing was changed"),
    }
}

impl Run<'_> {
    /// What the operator can do next.
    pub fn advice(&self) -> String {
        status::next(&self.procedure, &self.facts)
    }

    /// Adds the operator's next command to an error.
    pub fn advised(&self, result: CtlResult<()>) -> CtlResult<()> {
        match result {
            Err(err) if self.procedure.stage != Stage::Finish => match err.advice() {
                Some(advice) if advice != self.advice() => {
                    let (text, lines) = err.parts();
                    lists(text, lines, format!("{advice}. Then {}", self.advice()))
                }
                _ => Err(err),
            },
            other => other,
        }
    }

    /// Asks the operator, unless `--force` is given.
    pub fn approved(&self, question: &str) -> CtlResult<bool> {
        Ok(self.course.force.force || confirm(question)?)
    }

    /// Updates the facts, and returns the next work of this command.
    async fn choose(&mut self, command: Command) -> CtlResult<Work> {
        self.refresh().await?;
        // Otherwise clients wait, and nothing depends on a primary.
        if self.stopped_at.is_none() || self.procedure.stage == Stage::Done {
            self.agents.session.refresh(&mut self.cluster).await;
        }
        self.facts = facts(&self.cluster, &self.course.without);
        if let Ok(Work::Turn | Work::StopBack(_)) = next(&self.procedure, command, &self.facts) {
            let mut reports = self.agents.all(Step::Status, None).await?;
            reports.retain(|_, report| !report.has_old);
            self.facts.lack_old = reports.into_keys().collect();
        }
        next(&self.procedure, command, &self.facts)
            .or_else(|refusal| says(status::refused(&self.procedure, refusal), self.advice()))
    }

    /// Completes what an earlier command has left in the way of `--to`, such as a cancellation.
    async fn settle(&mut self, command: Command) -> CtlResult<()> {
        loop {
            match self.choose(command).await? {
                Work::Record(event) => self.record(event).await?,
                Work::RevokeBack(system, leader) => self.revoke_back(system, leader).await?,
                Work::Undo => self.undo().await?,
                Work::End => return self.end().await,
                _ => return Ok(()),
            }
        }
    }

    /// Carries out `--to`. `prepare` creates the new data, and begins the stop.
    pub async fn complete(
        &mut self,
        prepare: impl AsyncFn(&mut Self) -> CtlResult<()>,
    ) -> CtlResult<()> {
        loop {
            match self.choose(Command::To(self.procedure.goal)).await? {
                Work::Prepare => prepare(self).await?,
                Work::Stop => {
                    warn_on_interrupt();
                    if let Err(err) = self.stop(None).await {
                        self.after_failed_stop(err).await?;
                    }
                }
                Work::Start => {
                    warn_on_interrupt();
                    self.start().await?;
                }
                Work::Join => return self.join(self.agents.urls.keys()).await,
                // After `settle`, only a change of leader can make `next` turn round.
                _ => {
                    let text = format!("{} is no longer the leader", self.procedure.origin);
                    let advice = String::from("run the command again");
                    return self
                        .after_failed_stop(CtlError::Says { text, advice })
                        .await;
                }
            }
        }
    }

    /// A failure before the commit leads back. Only etcd knows whether the commit has happened.
    async fn after_failed_stop(&mut self, err: CtlError) -> CtlResult<()> {
        if self.refresh().await.is_err() {
            return Err(err);
        }
        if self.procedure.stage == Stage::Start {
            return Ok(());
        }
        let (text, lines) = err.parts();
        say!("Failed: {text}");
        lines.iter().for_each(|line| say!("{line}"));
        self.record(Event::Cancelled).await?;
        self.settle(Command::To(self.procedure.goal)).await?;
        let name = self.procedure.goal.command();
        says(
            format!("the {name} has failed, and the cluster has its old data"),
            err.advice().unwrap_or("correct the cause"),
        )
    }

    /// Carries out `--back` or `--finish`. The operator has agreed to the work `first`.
    async fn conclude(&mut self, command: Command, first: Work) -> CtlResult<()> {
        loop {
            match self.choose(command).await? {
                Work::Record(event) => self.record(event).await?,
                Work::Undo => self.undo().await?,
                Work::Turn if first == Work::Turn => self.begin_stop(true).await?,
                Work::StopBack(reserve) => {
                    warn_on_interrupt();
                    self.stop(Some(reserve)).await?;
                }
                Work::Start => {
                    warn_on_interrupt();
                    self.start().await?;
                }
                Work::Join => {
                    self.join(self.agents.urls.keys()).await?;
                    say!(
                        "The cluster runs with its old data. Make a full backup; {}.",
                        self.advice()
                    );
                    return Ok(());
                }
                Work::Release => self.release().await?,
                Work::End => break,
                _ => {
                    return says(
                        "the cluster has changed meanwhile",
                        "check it with `gardenctl list`",
                    );
                }
            }
        }
        self.end().await?;
        match (self.procedure.stopped, self.procedure.back) {
            (None, _) => say!(
                "The {} is cancelled, and the cluster has its old data.",
                self.procedure.goal.command()
            ),
            (Some(_), true) => say!("The abandoned data is removed."),
            (Some(_), false) => say!("The old data is removed."),
        }
        Ok(())
    }

    /// Commits the new data again, if all members that take part still have it.
    async fn revoke_back(&mut self, system: SystemId, leader: MemberName) -> CtlResult<()> {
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
        self.record_with(Event::NewDataKept(leader.clone()), |cluster| {
            Ok(commit::adopt(keys(cluster), system, (&leader, &urls), None))
        })
        .await
    }

    /// Names what `--finish` deletes, and asks.
    async fn release(&mut self) -> CtlResult<()> {
        // A member that was replaced has nothing to report, and one that is down fails below.
        let results = self.agents.each(Step::Status, None).await.into_iter();
        let reports = results
            .filter_map(|(name, report)| Some((name, report.ok()?)))
            .collect();
        if let Some(obstacles) = plan::obstacles(&reports) {
            return lists(
                "a member would not start again:",
                obstacles,
                "correct its file",
            );
        }
        plan::print_notes(&reports);
        if !self.approved(
            "Are you sure you want to remove the data that was set aside on all members?",
        )? {
            return declined("Aborted, nothing was removed");
        }
        self.join(self.agents.urls.keys()).await?;
        self.record(Event::Finishing).await
    }

    async fn end(&mut self) -> CtlResult<()> {
        plan::print_notes(&self.agents.all(Step::End, None).await?);
        self.close().await
    }
}

fn warn_on_interrupt() {
    AFTER_INTERRUPT
        .get_or_init(|| "writes may stay stopped until you run the command again, or with --back");
}
