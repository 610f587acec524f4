//! `garden-agent recover`: a recovery into a directory, without a cluster or etcd.

use crate::backup::recovery::{
    self, History, Preference, Programs, Purpose, Recovered, Request, Source, Target, examine,
    staging,
};
use crate::backup::repository::Repository;
use crate::postgres::{PgContext, pgdata};
use anyhow::{Context, Result, bail, ensure};
use garden_config::layout::beside;
use garden_config::{AgentConfig, Loader, Location, env};
use garden_ctl::moment;
use garden_report::text::printable;
use jiff::ZonedDateTime;
use proto::procedure::Label;
use proto::wal::Timeline;
use std::io::Write;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::watch;

/// The shortest time between two lines of progress.
const PROGRESS: Duration = Duration::from_secs(5);

/// Keeps a copy harmless if somebody starts it with the configuration from the backup.
const HARMLESS: &str = "\narchive_mode = off\nmax_worker_processes = 0\n";

/// The arguments.
#[derive(Clone, Debug, PartialEq, Eq, clap::Args)]
pub struct Args {
    /// The agent's configuration file, or a directory of them
    config: Option<PathBuf>,
    /// The new data directory, which must be empty or absent
    #[arg(long, value_name = "DIR")]
    into: PathBuf,
    /// Keep the commits up to this time. Without a zone it is local time. 'latest' is the end of the archive
    #[arg(long, value_name = "TIME", default_value = "latest")]
    to: String,
    /// Follow this timeline of the archive instead of the history of the repository's owner
    #[arg(long, value_name = "NUMBER", value_parser = clap::value_parser!(u32).range(1..))]
    timeline: Option<u32>,
    /// If the archive ends before the target or has a gap, keep the data up to there
    #[arg(long)]
    accept_short: bool,
    /// Use only this backup, as `gardenctl backup list` names it. Default: the newest sound one before the target
    #[arg(long, value_name = "LABEL")]
    backup: Option<Label>,
    /// If no sound backup reaches the target, use a damaged one, and keep its damaged pages
    #[arg(long)]
    accept_damage: bool,
    /// Read this repository instead of the configured one
    #[arg(long, value_name = "REPOSITORY")]
    from: Option<String>,
    /// The stanza in the repository. Default: garden.backup.stanza, or the scope
    #[arg(long, value_name = "NAME")]
    stanza: Option<String>,
    /// PostgreSQL's programs, for a backup of another major version. Default: postgresql.bin_dir
    #[arg(long, value_name = "DIR")]
    bin_dir: Option<PathBuf>,
    /// Only choose the backup
    #[arg(long)]
    dry_run: bool,
    /// Also read every table
    #[arg(long)]
    check: bool,
    /// Run this query in the copy's database postgres, and print its rows. Can be repeated
    #[arg(long, value_name = "SQL")]
    query: Vec<String>,
    /// Leave the server running, on a socket that only this user can reach
    #[arg(long)]
    keep_running: bool,
    /// The data is for the bootstrap of this member
    #[arg(long, hide = true, conflicts_with = "keep_running")]
    bootstrap: bool,
    /// The data is for a staging cluster
    #[arg(long, hide = true)]
    staging: bool,
    /// The script for the staging cluster's data
    #[arg(long, hide = true, requires = "staging")]
    after: Option<PathBuf>,
}

/// Runs the command.
pub fn main(args: &Args) -> Result<()> {
    let target = target(&args.to)?;
    let local = Loader::new(args.config.as_deref(), env::capture())?.load()?;
    // A member's disk has the settings that `edit-config` has made since the bootstrap.
    let cached = local.data_dir().and_then(|dir| pgdata::read_dynamic(&dir));
    let dynamic = cached.or_else(|| local.bootstrap_dcs()).unwrap_or_default();
    let (mut config, _) = local.effective(&dynamic)?;
    // After an upgrade, the old directory in the configuration stands for the new one.
    if let Some(dir) = &args.bin_dir {
        config.postgresql.bin_dir = Some(std::path::absolute(dir)?);
    }
    ensure!(
        args.dry_run || !nix::unistd::geteuid().is_root(),
        "root must not run PostgreSQL: run this command as its user, as with `runuser -u postgres --`"
    );
    let work = recovery::temporary()?;
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()?;
    let result = request(args, &config, target, &work)
        .and_then(|request| runtime.block_on(supervised(args, config, request)));
    recovery::remove(&work.join("repository"))?;
    // An error may refer to the server's log.
    let is_needed = result.as_ref().map_or(true, |()| args.keep_running);
    if !is_needed || !work.join("log").exists() {
        recovery::remove(&work)?;
    }
    result
}

/// Reads the value of `--to`.
pub(super) fn target(text: &str) -> Result<Target> {
    match moment::target(text, &ZonedDateTime::now()) {
        Ok(time) => Ok(time.map_or(Target::Latest, Target::Time)),
        Err((what, advice)) => bail!("{what}: {advice}"),
    }
}

fn request(args: &Args, config: &AgentConfig, target: Target, work: &Path) -> Result<Request> {
    let source = match (&config.commands.restore_method, &args.from) {
        (Some(method), None) if args.stanza.is_none() => Source::Method(method.clone()),
        _ => Source::Repository(repository(args, config, work)?),
    };
    let named = args.timeline.map(Timeline).map(History::Named);
    let dir = std::path::absolute(&args.into)?;
    let config_file = dir.join("postgresql.conf");
    let history = named.unwrap_or(History::FromArchive);
    Ok(Request {
        target,
        accept_short: args.accept_short,
        preference: Preference {
            backup: args.backup.map(String::from),
            accept_damage: args.accept_damage,
        },
        // On the original's host, the original paths of the tablespaces are in use.
        purpose: match args.bootstrap && !args.staging {
            true => Purpose::Cluster,
            false => Purpose::Copy,
        },
        ..Request::new(source, history, dir, work.to_owned(), config_file)
    })
}

fn repository(args: &Args, config: &AgentConfig, work: &Path) -> Result<Repository> {
    let mut settings = config.backup.clone();
    if let Some(text) = &args.from {
        let place = text.parse::<Location>().ok();
        let advice = "the repository must be an absolute path, or s3://bucket/path";
        settings.repository = Some(place.context(advice)?);
    }
    ensure!(
        settings.repository.is_some() || settings.problem.is_some(),
        "no repository is known: set garden.backup.repository or garden.restore_method, or add --from"
    );
    let own = work.join("repository");
    recovery::create_private(&own)?;
    let stanza = args.stanza.as_deref().unwrap_or(&config.backup.stanza);
    Repository::at(&settings, stanza, &own)
}

/// Runs the recovery with lines of progress. A signal cancels it, which removes the copy.
async fn supervised(args: &Args, config: AgentConfig, request: Request) -> Result<()> {
    let (config, cluster) = (Arc::new(config), Arc::default());
    let ctx = PgContext::new(watch::channel(config).1, watch::channel(cluster).1);
    let programs = Programs::new(ctx.patient());
    let mut interrupt = signal(SignalKind::interrupt())?;
    let mut terminate = signal(SignalKind::terminate())?;
    let (mut activity, mut tick) = (
        programs.activity.subscribe(),
        tokio::time::interval(PROGRESS),
    );
    let mut work = std::pin::pin!(run(args, &programs, request));
    loop {
        tokio::select! {
            result = &mut work => return result,
            _ = interrupt.recv() => programs.cancel.cancel(),
            _ = terminate.recv() => programs.cancel.cancel(),
            _ = tick.tick() => {
                if activity.has_changed()? {
                    eprintln!("{}", printable(&activity.borrow_and_update()));
                }
            }
        }
    }
}

fn say(line: &str) -> Result<()> {
    Ok(writeln!(std::io::stdout(), "{}", printable(line))?)
}

async fn run(args: &Args, programs: &Programs, request: Request) -> Result<()> {
    if args.dry_run {
        let notes = recovery::plan(programs, &request).await?;
        return notes.iter().try_for_each(|note| say(note));
    }
    let copy = recovery::recover(programs, request).await?;
    let leash = recovery::Leash::on(&copy.place.dir)?;
    let result = copy.place.watched(programs, finish(args, &copy)).await;
    let result = result.and(leash.release().await);
    if result.is_err() {
        copy.server.abort().await;
        if args.staging {
            // It may still have the original's passwords, and data that was to be masked.
            recovery::discard(programs, &copy.server.programs.ctx.data_dir()).await?;
        }
    }
    result
}

async fn finish(args: &Args, copy: &Recovered) -> Result<()> {
    let (server, dir) = (&copy.server, copy.server.programs.ctx.data_dir());
    if !args.bootstrap {
        let path = dir.join("postgresql.auto.conf");
        let content = [std::fs::read(&path)?, HARMLESS.into()].concat();
        pgdata::write_durably(&path, &content, pgdata::file_mode(&dir))?;
    }
    examine::disable_subscriptions(&server.session().await?).await?;
    say(&format!(
        "Recovered backup {} along timeline {}, up to {}.",
        copy.backup, copy.timeline, copy.position
    ))?;
    copy.notes.iter().try_for_each(|note| say(note))?;
    for query in &args.query {
        let psql = server.psql(&server.superuser());
        let psql = psql
            .arg("-At")
            .arg("--pset=pager=off")
            .arg("--set=ON_ERROR_STOP=1")
            .arg("-c");
        let mut command = psql.arg(query).command();
        let ran = server.programs.cancel.run_until_cancelled(command.status());
        let status = ran.await.context("the query was cancelled")??;
        ensure!(status.success(), "the query has failed: {query}");
    }
    if args.check {
        let checked = recovery::check(copy).await?;
        let checksums = match checked.checksums {
            true => "All checksums are right.",
            false => "The data has no checksums, so its indexes are unchecked.",
        };
        let (tables, databases) = (checked.tables, checked.databases.join(", "));
        say(&format!(
            "Read {tables} tables in the databases {databases}. {checksums}"
        ))?;
    }
    if args.keep_running {
        // Nothing watches the disk from now on, so the server must recycle its WAL.
        server.stop().await?;
        recovery::reopen(server, Purpose::Copy).await?;
        say(&format!("To look at the data, run: {}", server.psql_line()))?;
        return say(&format!(
            "To stop the server, run: pg_ctl stop -D {}",
            dir.display()
        ));
    }
    match args.staging {
        true => {
            let notes = staging::detach(server, args.after.as_deref()).await?;
            notes.iter().try_for_each(|note| say(note))?;
        }
        false => server.stop().await?,
    }
    if args.bootstrap {
        keep_settings(&dir)?;
        recovery::record_replacement(&dir, copy.identity.1, copy.present)?;
    }
    Ok(())
}

/// Keeps the dynamic configuration that the backup has, because the new cluster overwrites it.
fn keep_settings(dir: &Path) -> Result<()> {
    let Some(settings) = pgdata::read_dynamic(dir) else {
        return Ok(());
    };
    let path = beside(dir, "restored-settings.json");
    recovery::create_private(path.parent().unwrap_or(dir))?;
    Ok(pgdata::write_durably(
        &path,
        &serde_json::to_vec_pretty(&settings)?,
        0o600,
    )?)
}
