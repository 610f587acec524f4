//! `garden-agent fetch-wal`: the wrapper in which PostgreSQL runs any `restore_command`.
//!
//! PostgreSQL takes each exit status up to 125 for "no such file", and waits for the command without a limit.
//!
//! * A recovery would end at the archive's first error, so it runs the command in [`patient()`] mode.
//! * A member would wait for an archive that it does not need. Its wrapper (`bounded`) asks the agent (`calls`), which
//!   ends the call when [`proto::archive_wait`] says so. The limit thus changes without a reload, and ends with the agent.

mod answer;
mod attempt;
mod bounded;
mod calls;
mod patient;
mod trial;

pub(crate) use answer::{Answer, is_about_an_option};
pub(crate) use calls::serve;
pub use patient::{failing, failure, patient};
pub(crate) use trial::{FILE, PATH, Source};

use crate::postgres::shared::tool::Tool;
use std::path::PathBuf;
use std::process::ExitCode;
use tokio::signal::unix::{SignalKind, signal};

/// The exit status for a file that the archive does not have.
const MISSING: u8 = 1;

/// The exit status after which a member's `restore_command` runs the command without the wrapper.
const UNWRAPPED: u8 = 2;

/// An exit status that aborts recovery (`RestoreArchivedFile`), and that names neither a signal nor a shell's error.
const ABORT: u8 = 200;

/// The arguments, which the agent writes into `restore_command`.
#[derive(Clone, Debug, PartialEq, Eq, clap::Args)]
pub struct Args {
    /// Repeat errors, and keep the last one in this directory
    #[arg(long, required_unless_present = "agent")]
    patient: Option<PathBuf>,
    /// Give up when the agent on this socket says so
    #[arg(long, conflicts_with = "patient")]
    agent: Option<String>,
    /// The name of the file in the archive
    name: String,
    /// The shell command, with PostgreSQL's placeholders expanded
    command: String,
    /// Where the command writes the file
    destination: Option<PathBuf>,
}

impl Args {
    fn shell(&self) -> Tool {
        Tool::new("/bin/sh", ["-c", self.command.as_str()])
    }
}

/// Fetches one file.
pub fn main(args: &Args) -> ExitCode {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build();
    let status = runtime.and_then(|runtime| runtime.block_on(until_signal(args)));
    ExitCode::from(status.unwrap_or_else(|error| {
        eprintln!("fetch-wal: cannot run restore_command: {error}");
        args.patient.as_ref().map_or(UNWRAPPED, |_| ABORT)
    }))
}

/// PostgreSQL signals the process group of its startup process, which the command has left. Dropping the attempt kills
/// the command, and PostgreSQL reads the status as it reads a shell's.
async fn until_signal(args: &Args) -> std::io::Result<u8> {
    let mut terminate = signal(SignalKind::terminate())?;
    let mut quit = signal(SignalKind::quit())?;
    let fetch = async {
        match &args.patient {
            Some(work) => patient::fetch(args, work).await,
            None => bounded::fetch(args, args.agent.as_deref().unwrap_or_default()).await,
        }
    };
    tokio::select! {
        status = fetch => status,
        _ = terminate.recv() => Ok(128 + 15),
        _ = quit.recv() => Ok(128 + 3),
    }
}
