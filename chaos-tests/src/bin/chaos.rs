//! Injects faults into a real cluster: random ones, or those that `--row` names.
//!
//! ```text
//! chaos --minutes 60 --seed 7 --json run.json --html run.html
//! chaos --minutes 60 --nodes 2 --long-faults
//! chaos --minutes 60 --busy --mode on
//! chaos --minutes 60 --soak
//! chaos --row node-loss,network --runs 10 --mode on
//! chaos --patroni --row node-loss --runs 5 --json patroni.json
//! chaos report run.json patroni.json
//! chaos compare --stories 50
//! chaos compare --cases
//! chaos backups --stories 40
//! ```

use anyhow::{Context, Result, ensure};
use chaos_tests::chaos::{self, Chaos, ETCDS, Mode, Options, Row, Session, report};
use chaos_tests::netns::Network;
use chaos_tests::stories::{self, Story, search::Search};
use chaos_tests::{Binaries, disks};
use clap::{Parser, Subcommand};
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Duration;

/// Injects faults into a local cluster under load, and checks the results that its clients got.
#[derive(Debug, Parser)]
#[command(version)]
struct Args {
    #[command(subcommand)]
    command: Option<Sub>,
    /// Faults by name instead of a random schedule, separated by commas; `all` for all of them.
    #[arg(long, value_delimiter = ',')]
    row: Vec<String>,
    /// Runs of each fault.
    #[arg(long, default_value_t = 3)]
    runs: usize,
    /// Length of a random schedule.
    #[arg(long, default_value_t = 10.0)]
    minutes: f64,
    /// Seed of the random schedule, to repeat an earlier run.
    #[arg(long)]
    seed: Option<u64>,
    /// How commits are replicated.
    #[arg(long, value_enum, default_value = "quorum")]
    mode: Mode,
    /// Number of members. There are always three etcd servers.
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u16).range(2..=3))]
    nodes: u16,
    /// Set `ttl` to 20 s, and let random faults last 1.5 to 3 times as long (those of `--row`: twice).
    #[arg(long)]
    long_faults: bool,
    /// Wait before each fault until the leader has its usual lease. The lease is longer for a while after a failover or
    /// a stall.
    #[arg(long)]
    rested: bool,
    /// Directory of PostgreSQL's programs.
    #[arg(long, value_name = "DIR")]
    postgres: Option<PathBuf>,
    /// Path of the etcd server program.
    #[arg(long, value_name = "FILE")]
    etcd: Option<PathBuf>,
    /// Use the released Patroni as the agent (GARDEN_PATRONI, or what `./deploy/test` has installed).
    #[arg(long)]
    patroni: bool,
    /// Put each data directory on a small separate file system, as the disk faults require. Implied if --row names one.
    #[arg(long)]
    disks: bool,
    /// Use a busy database: slow disks, bulk loads, long transactions, an archive, and more power cuts. Implies --disks.
    #[arg(long)]
    busy: bool,
    /// Turn `garden.auto_reinit` on, add faults that need it, and fail if an operator is needed. Implies --disks.
    #[arg(long, conflicts_with_all = ["patroni", "nodes", "long_faults", "busy"])]
    soak: bool,
    /// Write the results to this file as JSON, and update it during the run.
    #[arg(long, value_name = "FILE")]
    json: Option<PathBuf>,
    /// Write an HTML page with the throughput over time and the faults.
    #[arg(long, value_name = "FILE")]
    html: Option<PathBuf>,
    /// Copy the agents' logs into this directory when a check fails.
    #[arg(long, value_name = "DIR")]
    logs: Option<PathBuf>,
    /// First port of a free block of 100.
    #[arg(long, default_value_t = 31_000)]
    ports: u16,
    /// List the faults and do nothing else.
    #[arg(long)]
    list: bool,
}

#[derive(Debug, Subcommand)]
enum Sub {
    /// Run the same stories on garden-agent and on Patroni, and compare what the clients saw.
    Compare(Search),
    /// Run one story of `compare` on one program, and print the outcome as JSON.
    Play { story: Story },
    /// Run random stories about backups, and compare restores from the reported range with the acknowledged rows.
    Backups(stories::backups::Search),
    /// Run one story of `backups`.
    PlayBackups { seed: u64 },
    /// Make one table of the results of several runs.
    Report {
        /// Files that `--json` has written.
        files: Vec<PathBuf>,
        /// Write an HTML page with the throughput and faults of all runs.
        #[arg(long, value_name = "FILE")]
        html: Option<PathBuf>,
    },
}

fn main() -> ExitCode {
    let args = Args::parse();
    let done = match &args.command {
        Some(Sub::Report { files, html }) => merged(files, html.as_deref()),
        Some(Sub::Compare(search)) => search.run(),
        Some(Sub::Play { story }) => play(&args, story),
        Some(Sub::Backups(search)) => search.run(),
        Some(Sub::PlayBackups { seed }) => play_backups(&args, *seed),
        None => run(&args),
    };
    match done {
        Ok(true) => ExitCode::SUCCESS,
        Ok(false) => ExitCode::FAILURE,
        Err(error) => {
            eprintln!("error: {error:#}");
            ExitCode::FAILURE
        }
    }
}

fn merged(files: &[PathBuf], html: Option<&Path>) -> Result<bool> {
    let sessions = report::read(files)?;
    println!("{}", report::table(&sessions));
    page(html, &sessions)?;
    Ok(sessions.iter().all(Session::clean))
}

fn page(html: Option<&Path>, sessions: &[Session]) -> Result<()> {
    let Some(file) = html else {
        return Ok(());
    };
    std::fs::write(file, chaos::html(sessions)).with_context(|| format!("write {}", file.display()))
}

fn play(args: &Args, story: &Story) -> Result<bool> {
    Network::enter()?;
    disks::enter()?;
    let played = stories::play::play(story, binaries(args)?, args.logs.as_deref());
    let outcomes = chaos_tests::runtime()?.block_on(played)?;
    println!("{}", serde_json::to_string(&outcomes)?);
    Ok(true)
}

fn play_backups(args: &Args, seed: u64) -> Result<bool> {
    Network::enter()?;
    disks::enter()?;
    let played = stories::backups::play(seed, binaries(args)?, args.logs.as_deref());
    println!("{}", chaos_tests::runtime()?.block_on(played)?);
    Ok(true)
}

fn binaries(args: &Args) -> Result<Binaries> {
    let mut binaries = Binaries::find()?;
    if args.patroni {
        binaries = binaries.all_patroni()?;
    }
    if let Some(directory) = &args.postgres {
        binaries = binaries.with_postgres(directory)?;
    }
    if let Some(etcd) = &args.etcd {
        binaries.etcd.clone_from(etcd);
    }
    Ok(binaries)
}

fn run(args: &Args) -> Result<bool> {
    let mut options = Options {
        binaries: binaries(args)?,
        mode: args.mode,
        nodes: args.nodes,
        long_faults: args.long_faults,
        rested: args.rested,
        ports: args.ports,
        disks: args.disks || args.busy || args.soak,
        soak: args.soak,
        busy: args.busy,
        logs: args.logs.clone(),
    };
    options.disks |= chaos::all(options.lease())
        .iter()
        .any(|row| row.trouble.needs_disks() && args.row.iter().any(|name| name == row.name));
    if args.list {
        for row in chaos::all(options.lease()) {
            println!("{:26}{}", row.name, row.what);
        }
        return Ok(true);
    }
    // This must come first, while the process has only one thread.
    let apart = Network::enter();
    if options.disks {
        disks::enter()?;
    }
    let _turn = chaos_tests::turn()?;
    let network = match apart {
        Ok(()) => Some(Network::with_etcd_hosts(
            &Chaos::ports(&options),
            args.nodes,
            ETCDS,
        )?),
        Err(error) => {
            println!(
                "could not create a network namespace, so network faults are skipped: {error:#}"
            );
            None
        }
    };
    let rows = chosen(&args.row, &options, network.is_some())?;
    let session = chaos_tests::runtime()?.block_on(session(args, options, network, &rows))?;
    let sessions = [session];
    println!("\n{}", report::table(&sessions));
    for look in sessions.iter().flat_map(|session| &session.post_mortem) {
        println!("post-mortem: {look}");
    }
    page(args.html.as_deref(), &sessions)?;
    Ok(sessions.iter().all(Session::clean))
}

async fn session(
    args: &Args,
    options: Options,
    network: Option<Network>,
    rows: &[Row],
) -> Result<Session> {
    let seed = args.seed.unwrap_or_else(|| fastrand::u64(..));
    let mut chaos = Chaos::start(options, network, seed, args.json.clone()).await?;
    if args.row.is_empty() {
        println!("random faults for {} minutes, --seed {seed}", args.minutes);
        let time = Duration::from_secs_f64(args.minutes.max(0.0) * 60.0);
        chaos.random(rows, time).await?;
    } else {
        for row in rows {
            println!("{}: {}", row.name, row.what);
            chaos.row(row, args.runs).await?;
        }
    }
    chaos.finish().await
}

/// The faults with these names, or all faults. Those that the options do not allow are reported and left out.
fn chosen(names: &[String], options: &Options, network: bool) -> Result<Vec<Row>> {
    let known = chaos::all(options.lease());
    let names: Vec<&str> = match names.is_empty() || names.iter().any(|name| name == "all") {
        true => known.iter().map(|row| row.name).collect(),
        false => names.iter().map(String::as_str).collect(),
    };
    let (possible, mut rows) = (options.rows(network), Vec::new());
    for name in names {
        let row = known.iter().find(|row| row.name == name);
        let row = row.with_context(|| format!("there is no fault {name}; see --list"))?;
        if let Some(why) = options.obstacle(row, network) {
            println!("skipped: {name} {why}");
        }
        rows.extend(possible.iter().find(|row| row.name == name).copied());
    }
    ensure!(!rows.is_empty(), "all faults were skipped");
    Ok(rows)
}
