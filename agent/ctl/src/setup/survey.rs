//! Reads a repository without a cluster. This program does it in its other role, as the agent.

use super::files::failed;
use crate::error::{CtlResult, says};
use garden_backup::contents::Contents;
use garden_config::{env, merge};
use garden_report::text::utc;
use nix::unistd::{self, User};
use serde_json::{Map, Value, json};
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Command, Stdio};

/// The file of this process, which a user may run who cannot reach its directory.
const PROGRAM: &str = "/proc/self/exe";

/// Whose rights are used.
#[derive(Clone, Copy, PartialEq)]
pub enum By {
    /// Those of this process.
    Caller,
    /// Those of the agent. A share may deny root what it allows `postgres`.
    Postgres,
}

/// `garden-agent`, without the variables that would override its configuration.
pub fn agent(by: By) -> CtlResult<Command> {
    let mut command = Command::new(PROGRAM);
    command.arg0("garden-agent").stdin(Stdio::null());
    for name in env::capture().keys() {
        command.env_remove(name);
    }
    if by == By::Caller {
        return Ok(command);
    }
    let user = User::from_name("postgres").ok().flatten();
    let groups = |user: &User| unistd::getgrouplist(c"postgres", user.gid).ok();
    let Some((groups, user)) = user.as_ref().and_then(groups).zip(user) else {
        return says("there is no user postgres", "install PostgreSQL first");
    };
    command.current_dir("/").env_remove("TMPDIR");
    // SAFETY: between fork and exec, the closure makes only system calls, and allocates nothing.
    unsafe {
        command.pre_exec(move || {
            unistd::setgroups(&groups)?;
            unistd::setgid(user.gid)?;
            Ok(unistd::setuid(user.uid)?)
        });
    }
    Ok(command)
}

/// What the command has printed, or its error.
pub fn output(command: &mut Command) -> CtlResult<Result<String, String>> {
    let output = command
        .output()
        .map_err(failed("run", Path::new(PROGRAM)))?;
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).trim().to_owned();
    Ok(match output.status.success() {
        true => Ok(text(&output.stdout)),
        false => Err(match text(&output.stderr).lines().next_back() {
            Some(line) => line.to_owned(),
            None => format!("garden-agent has ended with {}", output.status),
        }),
    })
}

/// One `garden.backup`, in which each section overrides those before it.
pub fn merged<'a>(sections: impl IntoIterator<Item = &'a Value>) -> Value {
    let mut backup = Map::new();
    for section in sections.into_iter().filter_map(Value::as_object) {
        merge::patch(&mut backup, section);
    }
    backup.into()
}

/// The contents of the repository, or why they are unknown. `backup` must name its secrets by their files.
pub fn read(scope: &str, backup: &Value, by: By) -> CtlResult<Result<Contents, String>> {
    let config = json!({"scope": scope, "garden": {"backup": backup}});
    let mut command = agent(by)?;
    command.arg("survey");
    let printed = output(command.env("PATRONI_CONFIGURATION", config.to_string()))?;
    Ok(printed.and_then(|text| serde_json::from_str(&text).map_err(|err| err.to_string())))
}

/// How recent the data is, as part of a sentence; `None` without a sound backup.
pub fn recency(contents: &Contents) -> Option<String> {
    let newest = contents.backups.iter().rfind(|backup| backup.is_sound())?;
    Some(format!(
        "the newest sound backup is {}, of PostgreSQL {}, and the archive reaches at least {}",
        newest.label,
        newest.version,
        utc(contents
            .archived
            .map_or(newest.stop, |at| at.max(newest.stop)))
    ))
}
