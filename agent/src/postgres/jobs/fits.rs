//! Checks that what a replica method has restored can follow the leader. A backup may belong to another cluster, or to
//! a branch that a restore has abandoned.
//!
//! The worst cases: one useless download. And if the leader or the archive does not respond, what they would show is
//! left to PostgreSQL's start, so that a long download is not repeated for that.

use super::archive;
use crate::postgres::connect::lineage;
use crate::postgres::context::chain;
use crate::postgres::observe::waits;
use crate::postgres::pgdata::{controldata, wal_end};
use crate::postgres::shared::{JobCx, JobError, tool};
use garden_client::disk::read_small;
use proto::core::seen::Upstream;
use proto::ids::MemberName;
use proto::wal::{Lsn, Timeline};
use std::path::PathBuf;

/// Fails if the data directory is known not to fit the history of `leader`.
pub(super) async fn check(job: &JobCx, leader: &Upstream) -> Result<(), JobError> {
    if !leader.streams() {
        return Ok(());
    }
    // The start reports a control file that cannot be read.
    let Ok(control) = controldata::read_all(job.ctx()).await else {
        return Ok(());
    };
    let theirs = match lineage::ask(job.ctx(), MemberName::from("leader"), leader).await {
        Ok(theirs) => theirs,
        Err(error) => {
            let error = chain(&error);
            tracing::warn!(error, "cannot compare the copy with the leader's history");
            return Ok(());
        }
    };
    let (ours, cluster) = (control.data.system_id, theirs.system_id);
    if ours != cluster {
        return Err(JobError::other(format!(
            "the copy belongs to the cluster {ours}, not to {cluster}"
        )));
    }
    // Without a label, this is the copy of a stopped server, which can be rewound.
    let label = read(job, job.ctx().data_dir().join("backup_label")).await?;
    let Some((timeline, start)) = point(&label, "START") else {
        return Ok(());
    };
    let history = &theirs.history;
    // A standby may not have reached the backup's timeline yet.
    if timeline == history.timeline || (!theirs.is_primary && timeline > history.timeline) {
        return Ok(());
    }
    let mut end = (timeline, start.max(control.data.checkpoint));
    if history.contains(end.0, end.1) {
        let name = wal_end::segment(timeline, start, control.wal_segment);
        let name = format!("{name}.{:08X}.backup", start.0 % control.wal_segment.max(1));
        end = point(&archived(job, &name).await?, "STOP").unwrap_or(end);
    }
    match history.contains(end.0, end.1) {
        true => Ok(()),
        false => Err(JobError::other(format!(
            "the backup reaches {} on timeline {}, which is not in the history of the leader's timeline {}",
            end.1, end.0, history.timeline
        ))),
    }
}

/// A small file's text, which is empty if there is no file.
async fn read(job: &JobCx, path: PathBuf) -> Result<String, JobError> {
    let bytes = job.blocking(move || read_small(&path)).await?;
    Ok(String::from_utf8_lossy(&bytes.unwrap_or_default()).into_owned())
}

/// The text of a backup history file, which alone has the end of the backup. Empty if it cannot be fetched.
async fn archived(job: &JobCx, name: &str) -> Result<String, JobError> {
    let Some(restore) = waits::command_in_force(job.ctx()) else {
        return Ok(String::new());
    };
    let dir = job.ctx().data_dir();
    let script = archive::script(&dir, &restore, archive::LOOK, name);
    let fetched = tool::succeed(script, &job.cancel).await.is_ok();
    job.check()?;
    let path = dir.join(archive::LOOK);
    let text = read(job, path.clone()).await;
    // The file exists only if the archive has it.
    let _ = tokio::fs::remove_file(path).await;
    Ok(text.ok().filter(|_| fetched).unwrap_or_default())
}

/// The `START` or `STOP` of a backup, in its label or history file.
fn point(text: &str, which: &str) -> Option<(Timeline, Lsn)> {
    let value = |name: &str| {
        let key = format!("{which} {name}: ");
        let rest = text.lines().find_map(|line| line.strip_prefix(&key))?;
        rest.split_whitespace().next()
    };
    let timeline = Timeline(value("TIMELINE")?.parse().ok()?);
    Some((timeline, value("WAL LOCATION")?.parse().ok()?))
}
