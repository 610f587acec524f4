//! Checks before a restart that PostgreSQL would start again with its current configuration files.
//!
//! If a file has an error, a running server keeps its old settings, but a stopped server does not start. `postgres -C`
//! checks the settings, and the running server checks `pg_hba.conf`. `trial` finds values that are valid but prevent a
//! start.

mod data;
mod installed;
pub mod libraries;
mod trial;

pub use installed::Installed;

use super::start;
use crate::postgres::conf::hba;
use crate::postgres::conf::settings;
use crate::postgres::conf::{self, ConfState};
use crate::postgres::connect;
use crate::postgres::context::{PgContext, SHORT_PROGRAM_LIMIT};
use crate::postgres::shared::{JobCx, JobError, ProcessSet};
use garden_client::disk;
use garden_config::AgentConfig;
use proto::core::seen::Upstream;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError, Weak};

/// Shows that a restart in this role and with this configuration was checked before its preparation.
pub struct Passed {
    config: Arc<AgentConfig>,
    standby: bool,
}

/// The last such check. It counts only while its request holds it.
static PASSED: Mutex<Weak<Passed>> = Mutex::new(Weak::new());

/// Runs the checks of a restart while clients still work. After the checkpoints, they would lengthen both the pause of
/// the poolers and the shutdown.
///
/// # Errors
/// The message for the operator, if PostgreSQL would not start again.
pub async fn check_in_advance(ctx: &PgContext, state: &ConfState) -> Result<Arc<Passed>, String> {
    let (config, standby) = (ctx.config(), state.standby);
    if let Some(what) = start_obstacle(ctx, state).await {
        return Err(refusal(&what));
    }
    let passed = Arc::new(Passed { config, standby });
    *PASSED.lock().unwrap_or_else(PoisonError::into_inner) = Arc::downgrade(&passed);
    Ok(passed)
}

fn has_passed(ctx: &PgContext, standby: bool) -> bool {
    let last = PASSED
        .lock()
        .unwrap_or_else(PoisonError::into_inner)
        .upgrade();
    last.is_some_and(|last| last.standby == standby && Arc::ptr_eq(&last.config, &ctx.config()))
}

fn refusal(what: &str) -> String {
    format!(
        "PostgreSQL would not start again with its configuration, so it was not stopped: {what}"
    )
}

/// Fails if PostgreSQL would not start again. Call it before stopping the server.
pub(crate) async fn check(job: &JobCx, standby: bool, follow: &Upstream) -> Result<(), JobError> {
    let state = job.shared.conf_state(standby, follow);
    let obstacle = async {
        match job.shared.process_set() {
            // Only the quick checks are repeated, for a file that was edited during the preparation.
            ProcessSet::Alive(_) if has_passed(job.ctx(), standby) => {
                let (directory, setting) =
                    tokio::join!(bad_directory(job.ctx()), bad_setting(job.ctx()));
                directory.or(setting)
            }
            ProcessSet::Alive(_) => start_obstacle(job.ctx(), &state).await,
            // PostgreSQL is already down, so check only the files. The start itself tests the values.
            _ => bad_setting(job.ctx()).await,
        }
    };
    let refused = job.cancel.run_until_cancelled(obstacle).await;
    match refused.ok_or(JobError::Cancelled)? {
        None => Ok(()),
        Some(what) => Err(JobError::other(refusal(&what))),
    }
}

/// Why PostgreSQL would not start again with the configuration for `state`. `None` if no reason is found.
pub async fn start_obstacle(ctx: &PgContext, state: &ConfState) -> Option<String> {
    // The checks run concurrently, because a pooler may be holding clients meanwhile.
    let (directory, setting, rule, value) = tokio::join!(
        bad_directory(ctx),
        bad_setting(ctx),
        bad_access_rule(ctx, settings::conf_role(state)),
        trial::obstacle(ctx, state)
    );
    directory.or(setting).or(rule).or(value)
}

async fn bad_directory(ctx: &PgContext) -> Option<String> {
    start::conditions(ctx)
        .await
        .err()
        .map(|err| err.to_string())
}

/// The first error in a file that the agent does not write. The agent's own file is rewritten before the start.
async fn bad_setting(ctx: &PgContext) -> Option<String> {
    let config = ctx.config();
    let main = conf::main_file(&config.postgresql);
    let dir = config.postgresql.data_dir.to_string_lossy().into_owned();
    let file = format!("config_file={}", main.display());
    // Override the log settings, so that errors go to standard error in English.
    let args = [
        "-C",
        "data_directory",
        "-D",
        &dir,
        "-c",
        &file,
        "-c",
        "log_destination=stderr",
        "-c",
        "log_line_prefix=",
        "-c",
        "log_min_messages=warning",
        "-c",
        "lc_messages=C",
    ];
    let printed = ctx.run_any_status("postgres", &args, SHORT_PROGRAM_LIMIT);
    let printed = printed.await.ok().filter(|p| !p.status.success())?;
    let error = FileError::parse(&printed.stderr)?;
    let work = move || {
        // A missing base file is also recreated before the start.
        let written = error.file == main || conf::is_missing_base(&config.postgresql, &error.file);
        (!written).then(|| error.with_line())
    };
    disk::on_disk(work).await?
}

/// An error that `postgres -C` reports about a configuration file.
#[derive(Debug, PartialEq, Eq)]
struct FileError {
    file: PathBuf,
    text: String,
}

impl FileError {
    /// Messages of `guc-file.l`, PostgreSQL 14 to 18, untranslated. Other failures are not about a file.
    fn parse(stderr: &str) -> Option<Self> {
        let after = |mark: &'static str| {
            let mut lines = stderr.lines();
            lines.find_map(|line| Some(line.split_once(mark)?.1.trim()))
        };
        let outer = after("FATAL:")?
            .strip_prefix("configuration file \"")?
            .strip_suffix("\" contains errors")?;
        let text = after("LOG:").unwrap_or("it contains errors");
        // For a syntax error in an included file, the FATAL line names the including file.
        let named = |mark| text.split_once(mark)?.1.split('"').next();
        let file = named(" in file \"").or_else(|| named("configuration file \""));
        Some(Self {
            file: PathBuf::from(file.unwrap_or(outer)),
            text: text.to_owned(),
        })
    }

    /// The message with file and line. PostgreSQL reports the line for an unknown parameter, but not for an invalid
    /// value.
    fn with_line(self) -> String {
        let Self { file, text } = self;
        if text.contains(" in file ") || text.contains("configuration file") {
            return text;
        }
        let name = text.split('"').nth(1).unwrap_or_default();
        let line = line_of(&file, name).map_or_else(String::new, |line| format!(" line {line}"));
        format!("{text} in file \"{}\"{line}", file.display())
    }
}

/// The number of the last line that sets `name`, counted from 1.
fn line_of(file: &Path, name: &str) -> Option<usize> {
    let text = disk::read_small(file).ok()??;
    let text = String::from_utf8_lossy(&text);
    let sets = |line: &str| {
        let word = line
            .trim_start()
            .split(|c: char| c == '=' || c.is_whitespace());
        word.into_iter()
            .next()
            .is_some_and(|word| word.eq_ignore_ascii_case(name))
    };
    let last = text
        .lines()
        .enumerate()
        .filter(|(_, line)| sets(line))
        .last();
    last.map(|(index, _)| index + 1)
}

/// The first error in `pg_hba.conf`, unless the agent is about to replace that file.
async fn bad_access_rule(ctx: &PgContext, role: garden_config::ConfRole) -> Option<String> {
    let config = ctx.config();
    if let Some(ours) = hba::hba(&config.postgresql, role) {
        let path = settings::hba_file(&config.postgresql);
        let there = disk::on_disk(move || disk::read_small(&path)).await?;
        if there.ok().flatten().as_deref() != Some(ours.as_bytes()) {
            return None;
        }
    }
    let client = connect::superuser(ctx).await.ok()?;
    // Only `type` shows whether a rule was accepted: `error` can be a mere warning, or be missing.
    // From version 16 on, a rule may be in an included file.
    let query = "SELECT pg_catalog.concat(COALESCE(error, 'invalid rule'), ' in file \"', \
        COALESCE(pg_catalog.to_jsonb(r)->>'file_name', pg_catalog.current_setting('hba_file')), \
        '\" line ', line_number) FROM pg_catalog.pg_hba_file_rules r WHERE type IS NULL LIMIT 1";
    client.query_opt(query, &[]).await.ok()??.try_get(0).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The messages are those of PostgreSQL 15.
    #[test]
    fn an_error_is_reported_with_its_file_and_line() {
        let temp = tempfile::tempdir().expect("a temporary directory");
        let file = temp.path().join("postgresql.conf");
        std::fs::write(&file, "# x\nwork_mem = 4MB\nShared_Buffers='much'\n").expect("write");
        let at = file.display();
        let fatal = format!("FATAL:  configuration file \"{at}\" contains errors\n");
        let unknown =
            format!("unrecognized configuration parameter \"work_men\" in file \"{at}\" line 1");
        let refused = "invalid value for parameter \"shared_buffers\": \"much\"";
        let broken = format!("syntax error in file \"{at}\" line 1, near token \"=\"");
        for (said, told) in [
            (unknown.as_str(), unknown.clone()),
            (broken.as_str(), broken.clone()),
            (refused, format!("{refused} in file \"{at}\" line 3")),
        ] {
            let error = FileError::parse(&format!("LOG:  {said}\n{fatal}")).expect("understood");
            assert_eq!(error.file, file);
            assert_eq!(error.with_line(), told);
        }
        let outer = "FATAL:  configuration file \"/outer.conf\" contains errors";
        let included = FileError::parse(&format!("LOG:  {broken}\n{outer}"));
        assert_eq!(included.expect("understood").file, file);
        assert_eq!(
            FileError::parse("FATAL:  could not map anonymous shared memory"),
            None
        );
    }
}
