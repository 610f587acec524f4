//! `garden-agent archive-push`: the `archive_command` that lets only the writing cluster reach pgBackRest.
//!
//! [`garden_backup::ownership::gate`] decides. Nothing here needs a running PostgreSQL or agent.

use super::copy::path_option;
use super::permit::Permit;
use super::run::{self, Call};
use super::{home, notes, read};
use anyhow::{Context, Result, bail};
use garden_backup::ownership::Dropped;
use garden_backup::ownership::gate::{Local, Offer, Read, Step, Verdict, next};
use garden_config::layout::ARCHIVE_ERROR_FILE;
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
            // The agent cannot read PostgreSQL's standard error. Without the note, it only lacks the cause.
            let name = args.file.file_name().unwrap_or_default().to_string_lossy();
            if let Some(beside) = args.conf.parent().filter(|_| args.conf.is_file()) {
                let _ = notes::write(
                    beside,
                    ARCHIVE_ERROR_FILE,
                    Some(&format!("{name}\n{error:#}")),
                );
            }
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
    let name = args.file.file_name().unwrap_or_default().to_string_lossy();
    let mut offer = Offer {
        scope: args.scope.clone(),
        name: name.into_owned(),
        limit: args.limit,
        is_from_copy: identity(Path::new("."))? != member,
        ..Offer::default()
    };
    let permit = Permit::new(beside, &data_dir, &args.stanza, crate::clock::now());
    let mut runtime = tokio::runtime::Builder::new_current_thread();
    let (runtime, cancel) = (runtime.enable_all().build()?, CancellationToken::new());
    // A call that hangs must end, or PostgreSQL would never ask again, and `wal_limit` would not hold.
    let call = Call::new(run::program(beside, &args.stanza), &[]);
    let verdict = loop {
        match next(&offer) {
            Step::Read(Read::Waiting) => offer.waiting_bytes = Some(waiting_bytes(&args.file)?),
            Step::Read(Read::Local) => {
                offer.local = Some(Local {
                    note: notes::note(beside)?,
                    is_standby: Path::new("standby.signal").try_exists()?,
                    has_permit: permit.is_granted(),
                });
            }
            Step::Read(Read::Record) => {
                let found = runtime.block_on(read::record(&call, &args.stanza, &cancel))?;
                offer.record = Some(found.map(|(record, _)| record));
            }
            Step::Read(Read::Reader) => offer.reader = Some(notes::reader(beside)?),
            Step::Done(verdict) => break verdict,
        }
    };
    match verdict {
        Verdict::Store { grants_permit } => {
            if grants_permit {
                permit.grant();
            }
            let mut call = call.with(&["archive-push"]);
            call.tool = call.tool.arg(path_option("pg1-path", &data_dir));
            call.tool = call.tool.arg(&args.file);
            runtime.block_on(call.text(&cancel))?;
        }
        Verdict::Discard if offer.is_from_copy => eprintln!(
            "garden-agent: this server is a copy of {}, and archives nothing",
            data_dir.display()
        ),
        Verdict::Discard => {}
        Verdict::Drop => note_drop(beside, offer.name)?,
        Verdict::Keep(doubt) => bail!("{doubt}"),
    }
    Ok(())
}

/// The size of the archiver's queue. All segments are as large as `segment`.
fn waiting_bytes(segment: &Path) -> Result<u64> {
    let is_waiting = |entry: &fs::DirEntry| {
        let name = entry.file_name();
        name.len() == 30 && name.as_encoded_bytes().ends_with(b".ready")
    };
    let waiting = fs::read_dir("pg_wal/archive_status")?
        .flatten()
        .filter(is_waiting);
    Ok((waiting.count() as u64).saturating_mul(fs::metadata(segment)?.len()))
}

fn note_drop(home: &Path, segment: String) -> Result<()> {
    let dropped = Dropped {
        segment,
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
    Ok(())
}
