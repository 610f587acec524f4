//! One run of the owner's command.

use crate::postgres::shared::tool::{Tool, kill_group};
use std::fs::File;
use std::io;
use std::process::ExitStatus;
use tokio::process::Child;

/// Kills the command's process group when it is dropped before the command has ended, so that nothing writes to the
/// destination afterwards.
struct Running(Child);

impl Drop for Running {
    fn drop(&mut self) {
        kill_group(&self.0);
    }
}

/// Runs the command as PostgreSQL does. `output` gets its messages, in English. It is no pipe, because WAL-G's
/// prefetching processes keep it open.
pub(super) async fn run(command: &str, output: Option<File>) -> io::Result<ExitStatus> {
    let mut shell = Tool::new("/bin/sh", ["-c", command])
        .dies_with_us()
        .command();
    if let Some(output) = output {
        shell.env_remove("LC_ALL").env("LC_MESSAGES", "C");
        shell.stdout(output.try_clone()?).stderr(output);
    }
    let mut running = Running(shell.spawn()?);
    running.0.wait().await
}
