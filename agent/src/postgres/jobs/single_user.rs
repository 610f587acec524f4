//! Runs PostgreSQL in single-user mode, in which no client can connect.

use crate::postgres::conf;
use crate::postgres::shared::tool::{Output, Tool};
use crate::postgres::shared::{JobCx, JobError};
use proto::core::seen::Upstream;
use std::ffi::OsString;

/// Replays the WAL with these additional settings, and writes a shutdown checkpoint.
pub(super) async fn recover(job: &JobCx, settings: &[&str]) -> Result<Output, JobError> {
    let state = job.shared.conf_state(false, &Upstream::None);
    let mut words = conf::command_line(job.ctx(), &state).await?.into_iter();
    let program = words
        .next()
        .ok_or_else(|| JobError::other("no command to start PostgreSQL"))?;
    let mut args = vec![OsString::from("--single")];
    args.extend(words);
    for setting in settings {
        args.extend(["-c", setting].map(OsString::from));
    }
    args.push("template1".into());
    job.tool(Tool::new(program, args).dies_with_us()).await
}
