//! `./deploy/demo`: starts a three-node cluster on this machine, breaks it in four ways, and prints a table. With
//! `--keep` the cluster stays, so that you can look at it and break it yourself.

use anyhow::{Context, Result};
use chaos_tests::cluster::{last_words, stop_kept};
use chaos_tests::demo::{self, PREFIX};
use chaos_tests::demo_state::{self, DemoState};
use chaos_tests::ports::Ports;
use chaos_tests::{Binaries, Builder};
use clap::{Args, Parser};
use std::path::PathBuf;
use std::process::ExitCode;

/// Runs a three-node PostgreSQL cluster behind HAProxy, and injects failures while a client writes.
#[derive(Debug, Parser)]
#[command(version)]
struct Cli {
    /// Leave the cluster running, and print how to use it.
    #[arg(long)]
    keep: bool,
    /// Directory of the PostgreSQL binaries.
    #[arg(long, value_name = "DIR")]
    postgres: Option<PathBuf>,
    /// Use a block of ports that begins at this port, instead of 5000, 5001, 7000 and the nodes' default ports.
    #[arg(long, value_name = "FIRST")]
    ports: Option<u16>,
    #[command(flatten)]
    left: Left,
}

/// What you can do with a cluster that `--keep` has left running.
#[derive(Debug, Args)]
#[group(multiple = false, conflicts_with_all = ["keep", "postgres", "ports"])]
struct Left {
    /// Kill every process of a node. The default is the leader's node.
    #[arg(long, value_name = "NODE", num_args = 0..=1, default_missing_value = "leader")]
    crash: Option<String>,
    /// Kill only the agent of a node. The default is the leader's node.
    #[arg(long, value_name = "NODE", num_args = 0..=1, default_missing_value = "leader")]
    kill_agent: Option<String>,
    /// Start the agents that are not running.
    #[arg(long)]
    start: bool,
    /// Stop the cluster and remove its directory.
    #[arg(long)]
    stop: bool,
}

fn main() -> ExitCode {
    match run(&Cli::parse()) {
        Ok(true) => ExitCode::SUCCESS,
        Ok(false) => ExitCode::FAILURE,
        Err(error) => {
            eprintln!("{}\nerror: {error:#}", last_words());
            ExitCode::FAILURE
        }
    }
}

fn run(cli: &Cli) -> Result<bool> {
    let runtime = chaos_tests::runtime()?;
    if let Some(done) = runtime.block_on(later(&cli.left))? {
        println!("{done}");
        return Ok(true);
    }
    let mut binaries = Binaries::find()?;
    if let Some(postgres) = &cli.postgres {
        binaries = binaries.with_postgres(postgres).context("--postgres")?;
    }
    let ports = cli.ports.map_or(Ports::DEMO, Ports::block);
    let builder = Builder::new(binaries)
        .defaults()
        .ports(ports)
        .prefix(PREFIX);
    let outcome = runtime.block_on(demo::run(builder))?;
    if outcome.clean {
        println!("No acknowledged row is missing.");
    } else {
        println!("FAILED: acknowledged rows are missing.");
    }
    if cli.keep {
        println!("\n{}", demo_state::leave(outcome.cluster)?);
    }
    Ok(outcome.clean)
}

/// Carries out a command on the cluster that was left running, and returns what it did.
async fn later(left: &Left) -> Result<Option<String>> {
    Ok(Some(if let Some(node) = &left.crash {
        DemoState::find(PREFIX)?.crash(node).await?
    } else if let Some(node) = &left.kill_agent {
        DemoState::find(PREFIX)?.kill_agent(node).await?
    } else if left.start {
        match DemoState::find(PREFIX)?.start().await?.as_slice() {
            [] => "all agents are already running".to_owned(),
            names => format!("back again: {}", names.join(", ")),
        }
    } else if left.stop {
        format!("{} cluster(s) stopped and removed", stop_kept(PREFIX)?)
    } else {
        return Ok(None);
    }))
}
