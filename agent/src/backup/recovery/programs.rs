//! Runs PostgreSQL's programs of either version, and the operator's commands.

use crate::postgres::PgContext;
use crate::postgres::pgdata::controldata;
use crate::postgres::tool::{self, Output, Tool};
use anyhow::Result;
use garden_config::layout::Layout;
use garden_config::secret::Secret;
use proto::ids::SystemId;
use proto::wal::Timeline;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

/// Overrides the defaults of roles and databases with which a schema could not be dumped or restored.
const SESSION: &str =
    "-c default_transaction_read_only=off -c statement_timeout=0 -c lock_timeout=0 -c role=none";

/// What a step works with.
#[derive(Clone)]
pub struct Programs {
    pub ctx: PgContext,
    /// Fires when the command asks for another step.
    pub cancel: CancellationToken,
    /// What the step is doing, for the command's progress line.
    pub activity: watch::Sender<String>,
}

impl Programs {
    /// The programs of `ctx`, for work that has not been cancelled.
    pub fn new(ctx: PgContext) -> Self {
        Self {
            ctx,
            cancel: CancellationToken::new(),
            activity: watch::Sender::default(),
        }
    }

    /// The same with the programs of `layout`, and with `data_dir`.
    pub fn at(&self, layout: &Layout, data_dir: &Path) -> Self {
        let mut config = (*self.ctx.config()).clone();
        config.postgresql.bin_dir.clone_from(&layout.bin_dir);
        config.postgresql.config_dir.clone_from(&layout.config_dir);
        config.postgresql.data_dir = data_dir.to_owned();
        let ctx = PgContext::new(watch::channel(Arc::new(config)).1, self.ctx.cluster.clone());
        Self {
            ctx: ctx.patient(),
            ..self.clone()
        }
    }

    pub fn doing(&self, what: impl Into<String>) {
        self.activity.send_replace(what.into());
    }

    /// One of PostgreSQL's programs.
    pub fn tool(&self, name: &str, args: &[&str]) -> Tool {
        // The agent's own working directory may be closed to this user.
        Tool {
            cwd: Some("/".into()),
            ..Tool::new(self.ctx.bin(name), args)
        }
        .env("LC_MESSAGES", "C")
        .env("PGOPTIONS", SESSION)
        .dies_with_us()
    }

    /// Runs a program without a time limit. A nonzero exit status is an error.
    pub async fn run(&self, tool: Tool) -> Result<Output> {
        Ok(tool::succeed(tool, &self.cancel).await?)
    }

    /// Runs a shell command from the member's own configuration, with `DATA_DIR` and one more variable.
    pub async fn run_command(
        &self,
        command: &Secret,
        (name, value): (&str, &str),
    ) -> Result<Output> {
        self.run(self.shell(command).env(name, value)).await
    }

    /// A shell command from the member's own configuration, with `DATA_DIR`.
    pub fn shell(&self, command: &Secret) -> Tool {
        let shell = Tool::new("/bin/sh", ["-c", command.reveal()]);
        shell
            .told()
            .dies_with_us()
            .env("DATA_DIR", self.ctx.data_dir())
    }

    /// Pauses between two checks. Fails if the step is cancelled.
    pub async fn pause(&self) -> Result<()> {
        self.pause_for(Duration::from_millis(100)).await
    }

    /// Like [`Self::pause`], for checks that cost less.
    pub async fn pause_for(&self, time: Duration) -> Result<()> {
        tokio::time::sleep(time).await;
        anyhow::ensure!(!self.cancel.is_cancelled(), "the step was cancelled");
        Ok(())
    }

    /// The system identifier and the timeline of the last checkpoint.
    pub async fn identity(&self) -> Result<(SystemId, Timeline)> {
        let control = controldata::read(&self.ctx).await?;
        Ok((control.system_id, control.timeline))
    }
}
