//! The commands of `gardenctl`: those of `patronictl` with the same output, and additional ones such as `explain`,
//! `doctor`, `timeline`, `lost` and `roll`.
//!
//! This crate is a client of etcd, of the members' REST API and of PostgreSQL. It is not a separate
//! program: the `garden-agent` executable calls [`main`]. It takes no part in elections, and it
//! does not judge the cluster itself: failover forecasts and reports on lost commits come from
//! [`garden_report::overview`]. The command line and the output are stable; the Rust API is not.
//!
//! | modules | purpose |
//! |---|---|
//! | `args`, `access`, `output` | the command line; etcd, the agents and the poolers; the terminal |
//! | `reports`, `doctor`, `query` | diagnosis, and SQL |
//! | `actions`, `keys` | single changes, through an agent or in etcd |
//! | `backup` | requests for backups and trial restores, which the agents carry out |
//! | [`proxy`] | HAProxy and PgBouncer on this host |
//! | `setup` | hosts with systemd: `init`, `join`, `replace`, `add`, `retire`, `patch`, `install` and `make-certs` |
//! | `roll`, `sites`, `procedure` | jobs with a plan: `roll`, `switchover-site`, `upgrade` and `restore` |
//!
//! Commands that show the state of the cluster work while either the agents or etcd are down. When an agent refuses a
//! request, the command prints `Failed: …` as `patronictl` does, because scripts read the text. Unlike `patronictl`, it
//! then exits with status 1: see `outcome`.

mod access;
mod actions;
#[cfg(test)]
mod agreement;
mod args;
mod backup;
mod copy;
mod doctor;
mod error;
mod keys;
pub mod manual;
mod outcome;
mod output;
mod procedure;
pub mod proxy;
mod query;
mod reports;
mod roll;
mod setup;
mod sites;

pub use output::{console, moment};
pub use reports::timeline;
pub use setup::{Bundle, outdated_units, secrets_in_use};

/// The checks of `doctor`, as an agent runs them.
pub mod unattended {
    pub use crate::access::session::Unattended;
    pub use crate::doctor::unattended::diagnosis;
}

use access::session::Session;
use actions::{handover, member_actions, pause, remove};
use args::{Cli, Command};
use clap::{CommandFactory, Parser};
use error::{CtlError, CtlResult};
use garden_config::LogConfig;
use keys::{adopt_upgrade, copy_keys, edit, forget, show};
use proto::version::{PATRONI_VERSION, VERSION};
use reports::{explain, lost, members};
use serde_json::Value;
use std::path::Path;
use std::process::ExitCode;

/// Prints one line on standard output. Control characters are escaped, including line breaks.
macro_rules! say {
    ($($arg:tt)*) => { $crate::output::console::line(&format!($($arg)*)) };
}
/// Prints a table or a document as it is. Whatever has rendered it must have escaped its values.
macro_rules! sayn {
    ($($arg:tt)*) => { $crate::output::console::write(&format!($($arg)*)) };
}
/// As `say!`, but wrapped to the width of the terminal.
macro_rules! prose {
    ($($arg:tt)*) => { $crate::output::console::write(&$crate::output::terminal::Screen::of_output().prose(&format!($($arg)*))) };
}
/// Prints a line about a failure on standard output, and makes the exit status 1. The command may continue.
macro_rules! failed {
    ($($arg:tt)*) => {{ $crate::outcome::fail(); $crate::say!($($arg)*) }};
}
use {failed, prose, say, sayn};

/// The number of tokio worker threads, in addition to the thread that runs the command.
const WORKERS: usize = 1;

/// The definition of the command line.
pub fn command() -> clap::Command {
    Cli::command()
}

/// Runs the command line and prints its error.
///
/// `start_log` sets up the log. Its result is dropped before the error is printed, which flushes the log.
pub fn main<Log>(start_log: impl FnOnce(&LogConfig) -> Log) -> ExitCode {
    let cli = match Cli::try_parse() {
        Ok(cli) => cli,
        // Prints the help, or the usage error; exit code 0 or 2.
        Err(err) => err.exit(),
    };
    let log = start_log(&log_config());
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(WORKERS)
        .enable_all()
        .build();
    let result = match runtime {
        Ok(runtime) => {
            let result = runtime.block_on(async {
                // A prompt blocks its thread, so another thread waits for Ctrl-C.
                tokio::spawn(abort_on_interrupt());
                run(cli).await
            });
            runtime.shutdown_background();
            result
        }
        Err(source) => Err(CtlError::Io {
            what: String::from("failed to start the runtime"),
            source,
        }),
    };
    drop(log);
    match &result {
        // The findings have been printed.
        Ok(()) | Err(CtlError::Failed) => {}
        Err(CtlError::Usage(err)) => err.exit(),
        Err(CtlError::Aborted) => eprintln!("Aborted!"),
        Err(err) => {
            let (text, lines) = err.parts();
            console::complain(&format!("Error: {text}"));
            lines.iter().for_each(|line| console::complain(line));
            if let Some(advice) = err.advice() {
                console::hint(advice);
            }
        }
    }
    outcome::status(&result)
}

async fn abort_on_interrupt() {
    if tokio::signal::ctrl_c().await.is_ok() {
        eprintln!("Aborted!");
        console::AFTER_INTERRUPT
            .get()
            .inspect(|text| console::hint(text));
        std::process::exit(1);
    }
}

/// The log goes to standard error. The first of the listed variables that is set gives the level; the default is
/// WARNING.
fn log_config() -> LogConfig {
    let variables = ["PATRONI_LOG_LEVEL", "PATRONI_LOGLEVEL", "LOGLEVEL"];
    let level = variables.iter().find_map(|name| std::env::var(name).ok());
    LogConfig {
        level: level.unwrap_or_else(|| String::from("WARNING")),
        format: Value::from("%(asctime)s - %(levelname)s - %(message)s"),
        ..LogConfig::default()
    }
}

/// The version line. If the program is invoked as `patronictl`, it reports the compatible Patroni version, for scripts.
fn own_version() -> String {
    let name = std::env::args_os().next();
    let name = name.as_deref().map(Path::new).and_then(Path::file_stem);
    match name.and_then(|name| name.to_str()) {
        Some("patronictl") => format!("patronictl version {PATRONI_VERSION}"),
        _ => format!("gardenctl version {VERSION} (compatible with patronictl {PATRONI_VERSION})"),
    }
}

async fn run(cli: Cli) -> CtlResult<()> {
    if let Command::Version(args) = &cli.command
        && args.cluster_name.is_none()
    {
        return show::version(None, args.clone(), &own_version()).await;
    }
    if let Command::FollowMembers(args) = cli.command {
        return tokio::select! {
            ended = proxy::follow_members(args) => ended,
            never = setup::follow_cluster() => never,
            never = setup::follow_patches() => never,
        };
    }
    let written = match &cli.command {
        Command::Completion(args) => Some(manual::complete(command(), args.shell)),
        Command::Man(args) => Some(manual::pages(command(), &args.directory)),
        _ => None,
    };
    if let Some(written) = written {
        return written.map_err(|source| CtlError::Io {
            what: String::from("failed to write"),
            source,
        });
    }
    match &cli.command {
        Command::Init(args) => setup::init(args),
        Command::CheckKept(args) => setup::check_kept(args),
        Command::Join(args) => setup::join(args).await,
        Command::Replace(args) => setup::replace(args).await,
        Command::Add(args) => setup::add(args).await,
        Command::Patch(args) => setup::patch(&cli.global, args).await,
        Command::Install(args) => setup::install(args).await,
        Command::Rotate(args) => setup::rotate(args).await,
        Command::MakeCerts(args) => setup::make_certs(args),
        _ => run_on_cluster(cli).await,
    }
}

async fn run_on_cluster(cli: Cli) -> CtlResult<()> {
    let session = Session::open(&cli.global)?;
    let session = &session;
    match cli.command {
        Command::List(args) => members::list(session, args).await,
        Command::Topology(args) => members::topology(session, args).await,
        Command::Dsn(args) => keys::dsn::dsn(session, args).await,
        Command::Query(args) => query::query(session, args).await,
        Command::Restart(args) => member_actions::restart(session, args).await,
        Command::Roll(args) => roll::roll(session, args).await,
        Command::Upgrade(args) => procedure::upgrade(session, args).await,
        Command::Backup(args) => backup::backup(session, args).await,
        Command::Restore(args) if args.copy.copy => copy::copy(session, args).await,
        Command::Restore(args) => procedure::restore(session, args).await,
        Command::AdoptUpgrade(args) => adopt_upgrade::adopt_upgrade(session, args).await,
        Command::Reload(args) => member_actions::reload(session, args).await,
        Command::Reinit(args) => member_actions::reinit(session, args).await,
        Command::Switchover(args) => handover::switchover(session, args).await,
        Command::Failover(args) => handover::failover(session, args).await,
        Command::Flush(args) => member_actions::flush(session, args).await,
        Command::Pause(args) => pause::pause(session, args).await,
        Command::Resume(args) => pause::resume(session, args).await,
        Command::ShowConfig(args) => show::show_config(session, args).await,
        Command::EditConfig(args) => edit::edit(session, args).await,
        Command::History(args) => show::history(session, args).await,
        Command::Version(args) => show::version(Some(session), args, &own_version()).await,
        Command::Forget(args) => forget::forget(session, args).await,
        Command::Retire(args) => setup::retire(session, &args).await,
        Command::Remove(args) => remove::remove(session, args).await,
        Command::CopyKeys(args) => copy_keys::copy_keys(session, args).await,
        Command::UnappliedSettings => keys::unapplied::print(session),
        Command::SwitchoverSite(args) => sites::switchover(session, &cli.global, args).await,
        Command::DemoteCluster(args) => pause::demote(session, args).await,
        Command::PromoteCluster(args) => pause::promote(session, args).await,
        Command::Timeline(args) => timeline::timeline(session, args).await,
        Command::Events(args) => reports::events::events(session, args).await,
        Command::Lost(args) => lost::lost(session, args).await,
        Command::Explain(args) => explain::explain(session, args).await,
        Command::Doctor(args) => doctor::doctor(session, args).await,
        Command::ReleaseReserve(args) => actions::reserve::release_reserve(session, args).await,
        Command::NotifyTest(args) => actions::notify_test::notify_test(session, args).await,
        Command::Monitoring(args) => reports::monitoring::monitoring(session, args).await,
        // `run` handles these commands, because they need no configuration.
        Command::Completion(_) | Command::Man(_) | Command::FollowMembers(_) => Ok(()),
        Command::Init(_) | Command::Join(_) | Command::Replace(_) | Command::Add(_) => Ok(()),
        Command::CheckKept(_)
        | Command::Install(_)
        | Command::Rotate(_)
        | Command::Patch(_)
        | Command::MakeCerts(_) => Ok(()),
    }
}
