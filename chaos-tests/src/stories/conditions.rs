//! Imposes the conditions of an act, and lifts them.

use super::stage::{Cast, POLL, Stage, backup_source};
use super::story::Condition;
use crate::operate::NOTICED;
use crate::{Member, ports, process, session, wait};
use anyhow::Result;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use serde_json::{Value, json};
use std::path::PathBuf;
use std::process::Stdio;
use std::time::Duration;
use tokio::time::sleep;

/// How long the leader's checkpoint lasts, from the beginning of the event.
const CHECKPOINT: Duration = Duration::from_secs(6);

/// How long a lagging standby gets no WAL before the event, and again as long after its beginning.
const LAG: Duration = Duration::from_secs(3);

/// One `loop_wait` and a reload. Patroni shows in no other way that it has read a change of its file.
const RELOADED: Duration = Duration::from_secs(12);

/// What must be undone at the end of an act.
#[derive(Default)]
pub struct Imposed {
    sessions: Vec<tokio_postgres::Client>,
    backup: Option<tokio::process::Child>,
    files: Vec<PathBuf>,
    standby_checkpointer: Option<Pid>,
    leader_checkpointer: Option<Pid>,
    has_wrong_settings: bool,
    is_paused: bool,
    delayed: Option<usize>,
}

/// Suspends the member's process whose title has these words.
fn suspend(member: &Member, words: &[&str]) -> Option<Pid> {
    let is_it = |pid: &i32| {
        let title = process::arguments(*pid).concat();
        words.iter().all(|word| title.contains(word))
    };
    let pid = Pid::from_raw(process::below(&member.dir).into_iter().find(is_it)?);
    kill(pid, Signal::SIGSTOP).is_ok().then_some(pid)
}

fn resume_after(time: Duration, process: Option<Pid>) {
    tokio::spawn(async move {
        sleep(time).await;
        resume(process);
    });
}

fn resume(process: Option<Pid>) {
    if let Some(pid) = process {
        // The event may have killed it.
        let _ = kill(pid, Signal::SIGCONT);
    }
}

/// Changes the section `postgresql` in every member's file, and reloads the agents that run.
fn reconfigure(stage: &Stage, section: Value) -> Result<()> {
    for member in stage.cluster.members() {
        member.edit(&json!({ "postgresql": section }))?;
        if member.agent().is_some() {
            member.signal_agent(Signal::SIGHUP)?;
        }
    }
    Ok(())
}

fn delay_replay(member: &Member, delay: &str) -> Result<()> {
    let recovery = json!({ "recovery_min_apply_delay": delay });
    member.edit(&json!({ "postgresql": { "recovery_conf": recovery } }))?;
    member.signal_agent(Signal::SIGHUP)
}

pub async fn set_pause(stage: &Stage, pause: bool) -> Result<()> {
    wait::until("the change of pause", 2 * NOTICED, || async {
        sleep(POLL).await;
        let written = stage.cluster.patch(json!({ "pause": pause })).await;
        written.map_err(|error| format!("{error:#}"))
    })
    .await
}

/// Returns when all members are paused.
pub async fn pause(stage: &Stage) -> Result<()> {
    set_pause(stage, true).await?;
    for member in stage.cluster.members() {
        wait::until("the pause", NOTICED, || async {
            sleep(POLL / 2).await;
            let status = member.document("/patroni").await.unwrap_or_default();
            status.get("pause").map(drop).ok_or(status.to_string())
        })
        .await?;
    }
    Ok(())
}

impl Imposed {
    pub async fn all(stage: &Stage, cast: Cast, conditions: &[Condition]) -> Result<Self> {
        let mut imposed = Self::default();
        for condition in conditions {
            imposed.add(stage, cast, *condition).await?;
        }
        if imposed.has_wrong_settings {
            sleep(RELOADED).await;
        }
        if conditions.contains(&Condition::StandbyLags) {
            let standby = ports::host(stage.member(cast.standby)?.postgres_port).to_string();
            let sender = suspend(stage.member(cast.leader)?, &["walsender", &standby]);
            resume_after(2 * LAG, sender);
            sleep(LAG).await;
        }
        resume_after(CHECKPOINT, imposed.leader_checkpointer.take());
        Ok(imposed)
    }

    async fn add(&mut self, stage: &Stage, cast: Cast, condition: Condition) -> Result<()> {
        let (leader, standby) = (stage.member(cast.leader)?, stage.member(cast.standby)?);
        match condition {
            Condition::Paused => {
                self.is_paused = true;
                pause(stage).await?;
            }
            Condition::Maintenance => stage.shut_down(&[cast.spare])?,
            Condition::StandbyRestartpoint if standby.postmaster().is_some() => {
                leader.sql("CHECKPOINT").await?;
                sleep(POLL).await;
                standby.sql("CHECKPOINT").await?;
            }
            // The lag begins just before the event.
            Condition::StandbyRestartpoint | Condition::StandbyLags => {}
            Condition::Delayed => {
                let spare = stage.member(cast.spare)?;
                self.delayed = Some(cast.spare);
                delay_replay(spare, "1h")?;
                let shown = "SHOW recovery_min_apply_delay";
                spare.sql_until(shown, "1h").await?;
                sleep(LAG).await;
            }
            Condition::StandbyFull => self.fill(standby).await,
            Condition::LeaderFull => self.fill(leader).await,
            Condition::StandbyCheckpoint => {
                self.standby_checkpointer = suspend(standby, &["checkpointer"])
            }
            Condition::LeaderCheckpoint => {
                self.leader_checkpointer = suspend(leader, &["checkpointer"])
            }
            Condition::PromotionRefused => self.create(standby.dir.join("promotion-refused"))?,
            Condition::CallbacksFail => {
                for member in stage.cluster.members() {
                    self.create(member.dir.join("callbacks-fail"))?;
                }
            }
            Condition::Backup => {
                let program = stage.cluster.binaries().postgres.join("pg_basebackup");
                let mut command = tokio::process::Command::new(program);
                command.args(["-D-", "-Ft", "-Xnone", "-cfast", "--max-rate=64k"]);
                command.arg(backup_source(leader)).kill_on_drop(true);
                self.backup = Some(
                    command
                        .stdout(Stdio::null())
                        .stderr(Stdio::null())
                        .spawn()?,
                );
            }
            Condition::WrongParameter => {
                self.has_wrong_settings = true;
                reconfigure(
                    stage,
                    json!({ "parameters": { "work_mem": "8 megabytes" } }),
                )?;
            }
            Condition::WrongAccess => {
                self.has_wrong_settings = true;
                reconfigure(stage, json!({ "pg_hba": stage.access_rules(false) }))?;
            }
        }
        Ok(())
    }

    async fn fill(&mut self, member: &Member) {
        // A test login of the agent may hold the last connection for a moment.
        for _ in 0..2 {
            while let Ok(session) = session::client(member.postgres_port).await {
                self.sessions.push(session);
            }
            sleep(POLL / 2).await;
        }
    }

    fn create(&mut self, file: PathBuf) -> Result<()> {
        std::fs::write(&file, "")?;
        self.files.push(file);
        Ok(())
    }

    /// Ends the conditions, and boots the machines that are off.
    pub async fn lift(self, stage: &Stage) -> Result<()> {
        drop((self.sessions, self.backup));
        resume(self.standby_checkpointer);
        self.files.iter().try_for_each(std::fs::remove_file)?;
        if self.has_wrong_settings {
            let right =
                json!({ "parameters": { "work_mem": "8MB" }, "pg_hba": stage.access_rules(true) });
            reconfigure(stage, right)?;
        }
        if let Some(index) = self.delayed {
            delay_replay(stage.member(index)?, "0")?;
        }
        stage.boot_all()?;
        if self.is_paused {
            set_pause(stage, false).await?;
        }
        Ok(())
    }
}
