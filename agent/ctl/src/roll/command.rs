//! Runs the operator's shell commands, such as `--restart-command`.

use crate::error::{CtlResult, says};
use proto::ids::MemberName;
use std::io::{self, Write};
use tokio::process::Command;

/// Runs `command` in a shell, with the member's name in `$1` and with the standard streams of this program.
///
/// # Errors
/// When the shell cannot be started, or exits with a status other than 0.
pub async fn shell(command: &str, member: &MemberName) -> Result<(), String> {
    // Flush first, to keep the output in order. A closed output is no reason to stop.
    let _ = io::stdout().flush();
    let mut shell = Command::new("sh");
    shell.args(["-c", command, "sh", member.as_str()]);
    match shell.status().await {
        Ok(status) if status.success() => Ok(()),
        Ok(status) => Err(status.to_string()),
        Err(err) => Err(format!("sh could not be started: {err}")),
    }
}

/// Runs `--restart-command` for this member. Fails as [`shell`] does.
pub async fn run(command: &str, member: &MemberName) -> CtlResult<()> {
    let Err(why) = shell(command, member).await else {
        return Ok(());
    };
    says(
        format!("the restart command for {member} has failed, so the roll stops: {why}"),
        "correct the cause, wait until `gardenctl list` shows all members, and run the command again",
    )
}
