//! `garden-agent checkup`: one run of the checks, which prints the diagnosis as JSON.

use crate::postgres::tool::{self, Output, Tool};
use garden_config::{Loader, Source, env};
use garden_ctl::unattended::{self, Unattended};
use garden_guardian::note::chain;
use garden_report::diagnosis::Diagnosis;
use std::error::Error;
use std::io::Write as _;
use std::path::PathBuf;
use std::time::Duration;
use tokio_util::sync::CancellationToken;

/// The running program, also after a package has replaced its file. `replace-agent` recognizes the child by this path
/// and the first argument.
const PROGRAM: &str = "/proc/self/exe";

/// The command line.
#[derive(Clone, Debug, PartialEq, Eq, clap::Args)]
pub struct Args {
    #[command(flatten)]
    options: Unattended,
    /// The agent's configuration, unless it comes from variables
    configfile: Option<PathBuf>,
}

/// Runs the checks in this process.
///
/// # Errors
/// When the configuration cannot be read, or etcd refuses the login.
pub fn main(args: &Args) -> Result<(), Box<dyn Error>> {
    let local = Loader::new(args.configfile.as_deref(), env::capture())?.load_any()?;
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()?;
    let diagnosis = runtime.block_on(unattended::diagnosis(local, args.options));
    // A DNS lookup may still hang.
    runtime.shutdown_background();
    let text = serde_json::to_string(&diagnosis?)?;
    Ok(writeln!(std::io::stdout(), "{text}")?)
}

/// Runs the checks in a child process, which is killed after `limit`.
pub(super) async fn run(
    source: &Source,
    options: Unattended,
    limit: Duration,
) -> Result<Diagnosis, String> {
    let variables = env::capture().into_iter();
    let mut tool = Tool::new(PROGRAM, ["checkup", "--max-age"])
        .arg(options.max_age.to_string())
        .envs(variables.map(|(name, value)| (name.into(), value.into())))
        .limit(limit)
        .dies_with_us();
    if options.probe_etcd {
        tool = tool.arg("--probe-etcd");
    }
    if let Source::File(path) | Source::Directory(path) = source {
        tool = tool.arg("--").arg(path);
    }
    serde_json::from_slice(&aside(tool).await?.stdout).map_err(|err| chain(&err))
}

/// Runs a program. Starting it waits for the disk, and the runtime's only worker also serves the health checks.
pub(super) async fn aside(tool: Tool) -> Result<Output, String> {
    let runtime = tokio::runtime::Handle::current();
    let work = move || runtime.block_on(tool::succeed(tool, &CancellationToken::new()));
    let ended = tokio::task::spawn_blocking(work).await;
    ended.map_err(|err| chain(&err))?.map_err(|err| chain(&err))
}
