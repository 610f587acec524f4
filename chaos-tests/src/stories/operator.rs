//! An operator who runs the commands that `gardenctl explain` names.

use super::play::RECOVERY_LIMIT;
use super::stage::Stage;
use crate::advice::remedy;
use anyhow::{Context, Result};
use serde::{Deserialize, Serialize};

/// How often the operator waits again for a job. A clone or a rewind takes minutes on a network that loses packets.
const WAITS_FOR_A_JOB: usize = 4;

/// What the operator has done, and achieved.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Repair {
    pub commands: Vec<String>,
    /// Whether the advice said that commits may be lost.
    pub was_warned: bool,
    /// Acknowledged rows that were missing only afterwards.
    pub lost: usize,
    /// Why the cluster is not healthy afterwards.
    pub failure: Option<String>,
}

fn has_job(explained: &str) -> bool {
    explained.contains("[job-running]")
}

async fn recovery(stage: &Stage) -> Result<()> {
    for _ in 0..WAITS_FOR_A_JOB {
        let Err(error) = stage.healthy(RECOVERY_LIMIT).await else {
            return Ok(());
        };
        let (_, explained) = stage.cluster.ctl(&["explain"]).await?;
        if !has_job(&explained) {
            return Err(error);
        }
    }
    stage.healthy(RECOVERY_LIMIT).await.map(drop)
}

impl Repair {
    /// Follows the advice until the cluster is healthy. Each member may need one command.
    pub async fn of(stage: &Stage) -> Self {
        let mut repair = Self::default();
        for _ in stage.all() {
            repair.failure = match repair.follow_advice(stage).await {
                Ok(()) => recovery(stage).await.err(),
                Err(error) => Some(error),
            }
            .map(|error| format!("{error:#}"));
            if repair.failure.is_none() {
                break;
            }
        }
        repair
    }

    async fn follow_advice(&mut self, stage: &Stage) -> Result<()> {
        let (_, explained) = stage.cluster.ctl(&["explain"]).await?;
        let words = remedy(&explained);
        if words.is_none() && has_job(&explained) {
            return Ok(());
        }
        let mut words = words.with_context(|| format!("explain names no command:\n{explained}"))?;
        self.was_warned |= explained.contains("commits may be lost");
        self.commands.push(words.join(" "));
        if words.first() != Some(&"resume") {
            words.push("--force");
        }
        let done = stage.cluster.ctl_asks(&words).await;
        done.map(drop).context(explained.clone())
    }
}
