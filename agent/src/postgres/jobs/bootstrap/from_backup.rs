//! Bootstraps from a backup: by `garden-agent recover`, or by the recovery that a custom method has prepared.

use crate::postgres::jobs::archive;
use crate::postgres::shared::tool::Tool;
use crate::postgres::shared::{JobCx, JobError};
use crate::postgres::{conf, fetch_wal, pgdata};
use garden_client::disk;
use garden_config::layout::beside;
use garden_config::{CustomMethod, env};
use serde_json::{Map, Value};
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};

const COMMAND: &str = "restore_command";

/// The command of the method `backup`. It reads the agent's own configuration, and leaves the data shut down.
pub(super) fn recover(method: &CustomMethod, dir: &Path) -> Tool {
    let arguments = std::env::args_os().skip(1);
    let config = arguments.filter(|word| !word.as_encoded_bytes().starts_with(b"-"));
    let mut tool = Tool::new(
        garden_guardian::this_program(),
        ["recover", "--bootstrap", "--into"],
    )
    .arg(dir);
    tool.args.extend(config);
    tool.args.extend(method.command.iter().map(Into::into));
    let variables = env::capture().into_iter();
    tool.envs(variables.map(|(name, value)| (name.into(), value.into())))
}

/// Whether the method makes a staging cluster.
pub(super) fn is_staging(method: &CustomMethod) -> bool {
    method.recovers && method.command.iter().any(|word| word == "--staging")
}

/// Where `fetch-wal` keeps the archive's last error.
fn work(job: &JobCx) -> PathBuf {
    beside(&job.ctx().data_dir(), "bootstrap")
}

/// Keeps a custom method's recovery from taking an error of the archive for its end. Returns the method's
/// `recovery_conf`, with its command wrapped.
pub(super) async fn be_patient(
    job: &JobCx,
    method: &CustomMethod,
) -> Result<Option<Map<String, Value>>, JobError> {
    let (dir, work) = (job.ctx().data_dir(), work(job));
    let mut recovery = method.recovery_conf.clone();
    if recovery.is_none() && !method.keep_existing_recovery_conf {
        return Ok(None);
    }
    let made = work.clone();
    job.blocking(move || {
        // It may have the error of an earlier attempt.
        let _ = std::fs::remove_dir_all(&made);
        std::fs::DirBuilder::new()
            .recursive(true)
            .mode(0o700)
            .create(made)
    })
    .await?;
    let mut configured = false;
    if let Some(Value::String(command)) = recovery.as_mut().and_then(|map| map.get_mut(COMMAND)) {
        (*command, configured) = (fetch_wal::patient(command, &work), true);
    }
    if !method.keep_existing_recovery_conf {
        return Ok(recovery);
    }
    let file = dir.join("postgresql.auto.conf");
    let path = file.clone();
    let mut text = job
        .blocking(move || disk::read_small(&path))
        .await?
        .unwrap_or_default();
    let written = match last_command(&String::from_utf8_lossy(&text)) {
        None if !configured => archive::setting(job, COMMAND).await,
        written => written,
    };
    if let Some(command) = written.filter(|command| !command.is_empty()) {
        let command = conf::escape(&fetch_wal::patient(&conf::limited::owners(&command), &work));
        text.extend(format!("\n{COMMAND} = '{command}'\n").bytes());
        job.blocking(move || pgdata::write_durably(&file, &text, pgdata::file_mode(&dir)))
            .await?;
    }
    Ok(recovery)
}

/// The last `restore_command` in a configuration file.
fn last_command(file: &str) -> Option<String> {
    let mut lines = file.lines().rev();
    lines.find_map(|line| pgdata::conf_line::text_of(COMMAND, line))
}

/// Replaces the error of a failed start if the archive has caused it.
pub(super) async fn explained(job: &JobCx, error: JobError) -> JobError {
    let work = work(job);
    match disk::on_disk(move || fetch_wal::failure(&work))
        .await
        .flatten()
    {
        Some(cause) if !matches!(error, JobError::Cancelled) => {
            JobError::other(format!("the archive has failed: {cause}"))
        }
        _ => error,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_last_command_is_read_with_its_quotes() {
        let file = "restore_command = 'old'\nrestore_command = 'get ''a b'' \\\\ \"%p\"' # it's new\n#restore_command = 'x'\n";
        assert_eq!(last_command(file).as_deref(), Some(r#"get 'a b' \ "%p""#));
        let escaped = last_command(r"Restore_Command 'a\0401\'\t'");
        assert_eq!(escaped.as_deref(), Some("a 1'\t"));
        assert_eq!(last_command("work_mem = '1MB'"), None);
    }
}
