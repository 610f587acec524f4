//! Measures for how long writes stop in a failover, and what an idle cluster costs. The figures are medians over
//! several rounds. `--patroni` measures the released Patroni, too, and shows the ratio.

use anyhow::{Context, Result};
use chaos_tests::bench::commits::{self, Times};
use chaos_tests::bench::{self, Figures, Part};
use chaos_tests::cluster::last_words;
use chaos_tests::ports::Ports;
use chaos_tests::report::{median, table};
use chaos_tests::{Binaries, Builder};
use clap::Parser;
use std::path::PathBuf;
use std::process::ExitCode;

/// Measures write gaps and resource use of a three-node cluster behind the shipped HAProxy configuration.
#[derive(Debug, Parser)]
#[command(version)]
struct Args {
    /// Rounds of each event.
    #[arg(long, default_value_t = 5)]
    rounds: usize,
    /// Path of the released `patroni` to compare with; `patronictl` must be in the same directory.
    #[arg(long, value_name = "FILE")]
    patroni: Option<PathBuf>,
    /// Rounds of each event with Patroni, whose failovers take half a minute each [default: --rounds].
    #[arg(long, requires = "patroni")]
    patroni_rounds: Option<usize>,
    /// What to measure.
    #[arg(
        long,
        value_delimiter = ',',
        default_value = "quorum,asynchronous,costs"
    )]
    parts: Vec<Part>,
    /// Divides the size, the load and the disk speed of the part `large`, which leaves its times about the same, and the
    /// sizes of the parts `backups` and `reinit`.
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u64).range(1..=16))]
    shrink: u64,
    /// Directory of the PostgreSQL binaries.
    #[arg(long, value_name = "DIR")]
    postgres: Option<PathBuf>,
    /// First port of a free block of 100.
    #[arg(long, value_name = "FIRST")]
    ports: Option<u16>,
    /// Measure commit latency instead: with asynchronous, synchronous and quorum replication.
    #[arg(long, conflicts_with = "patroni")]
    commits: bool,
}

fn main() -> ExitCode {
    match run(&Args::parse()) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("{}\nerror: {error:#}", last_words());
            ExitCode::FAILURE
        }
    }
}

fn run(args: &Args) -> Result<()> {
    let mut ours = Binaries::find()?;
    if let Some(postgres) = &args.postgres {
        ours = ours.with_postgres(postgres).context("--postgres")?;
    }
    if args.parts.iter().any(|part| part.is_large()) {
        chaos_tests::disks::enter()?;
    }
    if args.parts.contains(&Part::Reinit) {
        chaos_tests::netns::Network::enter()?;
    }
    let runtime = chaos_tests::runtime()?;
    let builder = |binaries: Binaries| {
        let builder = Builder::new(binaries);
        match args.ports {
            Some(first) => builder.ports(Ports::block(first)),
            None => builder,
        }
    };
    if args.commits {
        let times = runtime.block_on(commits::run(builder(ours), args.rounds))?;
        print_commits(&times);
        return Ok(());
    }
    let one = |binaries: Binaries, rounds| {
        let mut parts = args.parts.clone();
        // Patroni has no such commands.
        parts.retain(|part| {
            !matches!(
                part,
                Part::Sites
                    | Part::Upgrade
                    | Part::Restore
                    | Part::Backups
                    | Part::BackupCommands
                    | Part::LargeUpgrade
                    | Part::LargeRestore
                    | Part::LargeSlowRestore
                    | Part::LargeSites
            ) || !binaries.is_patroni()
        });
        runtime.block_on(bench::run(builder(binaries), &parts, rounds, args.shrink))
    };
    let mut theirs = None;
    if let Some(patroni) = &args.patroni {
        // The path must be absolute, because each member starts in its own working directory.
        let patroni = std::path::absolute(patroni).context("--patroni")?;
        let mut binaries = ours.clone();
        binaries.ctl = patroni.with_file_name("patronictl");
        binaries.agent = patroni;
        let rounds = args.patroni_rounds.unwrap_or(args.rounds);
        theirs = Some(one(binaries, rounds).context("Patroni")?);
    }
    print_table(&one(ours, args.rounds)?, theirs.as_ref());
    Ok(())
}

fn print_commits(all: &[Times]) {
    let head = ["a commit", "median ms", "99 % within ms", "times as long"];
    let number = |value: Option<f64>| value.map_or("-".to_owned(), |v| format!("{v:.2}"));
    let rows = all.iter().map(|times| {
        let ratio = all.first().and_then(|first| times.ratio(first));
        [
            times.mode.to_owned(),
            number(median(&times.values)),
            number(times.part(0.99)),
            number(ratio),
        ]
    });
    println!(
        "\n{}",
        table(&head.map(str::to_owned), &rows.collect::<Vec<_>>())
    );
}

fn print_table(ours: &Figures, theirs: Option<&Figures>) {
    let head = [
        "median of",
        "rounds",
        "value",
        "range",
        "Patroni",
        "Patroni / ours",
    ];
    let rows = ours.rows.iter().map(|(name, values)| {
        let value = median(values);
        let other = theirs.and_then(|theirs| median(theirs.values(name)));
        let number = |value: Option<f64>| value.map_or("-".to_owned(), |v| format!("{v:.2}"));
        let ratio = value.zip(other).filter(|(value, _)| *value > 0.0);
        let ratio = ratio.map_or("-".to_owned(), |(value, other)| {
            format!("{:.1}", other / value)
        });
        let low = values.iter().copied().reduce(f64::min);
        let high = values.iter().copied().reduce(f64::max);
        let range = format!("{} - {}", number(low), number(high));
        let rounds = values.len().to_string();
        [
            name.clone(),
            rounds,
            number(value),
            range,
            number(other),
            ratio,
        ]
    });
    println!(
        "\n{}",
        table(&head.map(str::to_owned), &rows.collect::<Vec<_>>())
    );
}
