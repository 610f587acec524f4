//! `garden-agent archive-push`: the `archive_command` that lets only the writing cluster reach pgBackRest.
//!
//! It reads the repository's record before each file, or shortly before. So a former writer stops by the end of a
//! take-over, and a directory that is not mounted gets nothing.
//! A file is discarded only if the agent has confirmed that another cluster writes, if
//! the server is a standby cluster's or a copy in another directory, or above `wal_limit`. In any doubt it fails, and PostgreSQL keeps the file.
//!
//! The worst case: a file that is in transit during a take-over still arrives, on the former writer's timeline.

use super::copy::path_option;
use super::permit::Permit;
use super::run::{self, Call};
use super::{home, notes, read};
use anyhow::{Context, Result, bail};
use garden_backup::ownership::{Dropped, Standing};
use proto::time::WallTime;
use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use tokio_util::sync::CancellationToken;

/// The command line.
#[derive(Clone, Debug, PartialEq, Eq, clap::Args)]
pub struct Args {
    /// The name of the cluster
    #[arg(long)]
    scope: String,
    /// Its name in the repository
    #[arg(long)]
    stanza: String,
    /// Drop the file if more bytes than this wait to be archived
    #[arg(long)]
    limit: Option<u64>,
    /// DATA_DIR.garden/pgbackrest.conf
    conf: PathBuf,
    /// The file to archive
    file: PathBuf,
}

/// Runs in the data directory, as PostgreSQL does it.
pub fn main(args: &Args) -> ExitCode {
    match push(args) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!(
                "garden-agent: {} is not archived: {error:#}",
                args.file.display()
            );
            ExitCode::FAILURE
        }
    }
}

fn push(args: &Args) -> Result<()> {
    let beside = args.conf.parent().unwrap_or(Path::new(""));
    let data_dir = beside.with_extension("");
    if home(&data_dir) != beside {
        bail!("{} is not beside a data directory", args.conf.display());
    }
    let identity = |dir: &Path| fs::metadata(dir).map(|meta| (meta.dev(), meta.ino()));
    let member = identity(&data_dir).with_context(|| format!("{}", data_dir.display()))?;
    if identity(Path::new("."))? != member {
        eprintln!(
            "garden-agent: this server is a copy of {}, and archives nothing",
            data_dir.display()
        );
        return Ok(());
    }
    if let Some(limit) = args.limit
        && drops(beside, &args.file, limit)?
    {
        return Ok(());
    }
    let permit = Permit::new(beside, &data_dir, &args.stanza, crate::clock::now());
    let note = notes::note(beside)?.filter(|note| note.scope == args.scope);
    let note = note
        .context("the agent has not confirmed the repository yet: see `gardenctl backup list`")?;
    // With `archive_mode = always`, a standby cluster offers the other site's WAL. A former writer may have its own left.
    let is_relayed = note.is_standby_cluster && Path::new("standby.signal").try_exists()?;
    if is_relayed && note.claim.repository.is_none() {
        return Ok(());
    }
    let mut runtime = tokio::runtime::Builder::new_current_thread();
    let (runtime, cancel) = (runtime.enable_all().build()?, CancellationToken::new());
    let call = Call::new(run::program(beside, &args.stanza), &[]);
    // A call that hangs must end, or PostgreSQL would never ask again, and `wal_limit` would not hold.
    let store = || {
        let mut call = call.with(&["archive-push"]);
        call.tool = call
            .tool
            .arg(path_option("pg1-path", &data_dir))
            .arg(&args.file);
        runtime.block_on(call.text(&cancel)).map(drop)
    };
    if permit.is_granted() {
        return store();
    }
    let record = runtime.block_on(read::record(&call, &args.stanza, &cancel))?;
    let record = record.map(|(record, _)| record);
    let owner = record.as_ref().map_or("", |record| &record.token);
    match note.claim.standing(&args.scope, record.as_ref(), false) {
        Standing::Owner if note.claim.repository.is_some() => {
            permit.grant();
            store()
        }
        Standing::Reader if is_relayed => Ok(()),
        _ if notes::reader(beside)?.as_deref() == Some(owner) => Ok(()),
        Standing::Elsewhere => bail!(
            "the repository is not the one that the cluster writes to. Is it mounted, and shared?"
        ),
        _ => bail!(
            "this cluster is not confirmed as the repository's writer: see `gardenctl backup list`"
        ),
    }
}

/// Drops a segment if the archiver's queue is above the limit. History files are small, and later backups need them.
fn drops(home: &Path, file: &Path, limit: u64) -> Result<bool> {
    let segment = file.file_name().unwrap_or_default().to_string_lossy();
    if segment.len() != 24 {
        return Ok(false);
    }
    let is_waiting = |entry: &fs::DirEntry| {
        let name = entry.file_name();
        name.len() == 30 && name.as_encoded_bytes().ends_with(b".ready")
    };
    let waiting = fs::read_dir("pg_wal/archive_status")?
        .flatten()
        .filter(is_waiting);
    if (waiting.count() as u64).saturating_mul(fs::metadata(file)?.len()) <= limit {
        return Ok(false);
    }
    let dropped = Dropped {
        segment: segment.into_owned(),
        at: WallTime(jiff::Timestamp::now().as_millisecond()),
    };
    // The note comes first, so that no gap goes unreported.
    notes::write(
        home,
        notes::DROPPED,
        Some(&serde_json::to_string(&dropped)?),
    )?;
    eprintln!(
        "garden-agent: dropped {}, because more WAL than garden.backup.wal_limit waits for the archive",
        dropped.segment
    );
    Ok(true)
}
