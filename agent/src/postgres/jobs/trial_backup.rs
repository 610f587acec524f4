//! Checks that `pg_basebackup` can read all files of its source, before the local data is removed for it.
//!
//! SQL finds an unreadable file quickly, but cannot tell whether a symbolic link leads to it, as to a log volume with
//! `lost+found`. A base backup skips such links. So only a backup that is discarded decides.
//!
//! The worst case: the source reads its data twice, for as long as it has such a file.

use super::replace;
use crate::postgres::connect::{self, ConninfoKind, Role};
use crate::postgres::shared::tool::{self, Tool};
use crate::postgres::shared::{JobCx, JobError};
use proto::core::seen::Upstream;

/// Fails if a base backup of `source` would stop at an unreadable file.
pub(super) async fn check(job: &JobCx, source: &Upstream) -> Result<(), JobError> {
    let Some(suspected) = replace::unreadable(job, source).await? else {
        return Ok(());
    };
    tracing::warn!(
        "the source reports: {suspected}. A trial backup now shows whether pg_basebackup needs that file"
    );
    job.phase("trial backup").await;
    let conninfo = connect::conninfo(job.ctx(), source, ConninfoKind::Basebackup).await;
    let conninfo = conninfo.map_err(|err| JobError::source(&err))?;
    let config = job.ctx().config();
    let pg = &config.postgresql;
    // PostgreSQL 14 must send the data, and can do so only without tablespaces. The output is not kept.
    let nowhere: &[&str] = match job.ctx().major_version().await? {
        ..15 => &["--format=tar", "--pgdata=-"],
        _ => &["--target=blackhole"],
    };
    // Without any WAL, the backup would wait for the source's archiver.
    let common = [
        "--wal-method=fetch",
        "--no-manifest",
        "--no-password",
        "--checkpoint=fast",
    ];
    let owners = pg.basebackup_options.iter().map(String::as_str);
    let kept = ["--max-rate", "--checkpoint", "--no-verify-checksums"];
    let owners = owners.filter(|option| kept.iter().any(|name| option.starts_with(name)));
    let args = nowhere.iter().copied().chain(common).chain(owners);
    let trial = Tool::new(job.ctx().bin("pg_basebackup"), args)
        .arg(format!("--dbname={conninfo}"))
        .envs(connect::environment(pg, Role::Replication))
        .dies_with_us();
    let output = tool::run_until(trial, &job.cancel).await?;
    let said = output.last_words();
    // The WAL follows the last file, and the real backup streams it instead.
    if output.status.success() || said.contains("has already been removed") {
        return Ok(());
    }
    Err(replace::refusal(&format!(
        "a trial backup has failed ({said}), and the source reports: {suspected}"
    )))
}
