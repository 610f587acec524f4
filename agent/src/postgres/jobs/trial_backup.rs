//! Reads a source whole with a base backup that is discarded. That verifies every page checksum, and opens every file.
//!
//! From PostgreSQL 15 on, the source discards the data itself, so only its disk works. A clone beside the old data would
//! read the source once instead of twice, but it needs twice the space, and is impossible with tablespaces, on a mount
//! point, and for a custom method.
//!
//! The worst case: the clone begins that much later, while commits in strict mode may wait for this member. An operator
//! can skip the trial. The agent's own retries keep a large source busy for at most a fifth of the time.

use super::replace;
use super::wipe::By;
use crate::postgres::connect::{self, ConninfoKind, Role};
use crate::postgres::context::chain;
use crate::postgres::context::progress::Meter;
use crate::postgres::shared::tool::{self, Tool};
use crate::postgres::shared::{JobCx, Trial};
use garden_report::rest::progress::Kind;
use proto::core::seen::Upstream;
use std::ffi::OsString;
use std::fs;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// How long the source may take for its checkpoint, before it reads the first file.
const CHECKPOINT_LIMIT: Duration = Duration::from_secs(3600);

/// How long the source may read nothing after that.
const STALL_LIMIT: Duration = Duration::from_secs(300);

/// How often the progress is looked at, and the files of PostgreSQL 14 are emptied.
const POLL: Duration = Duration::from_millis(50);

/// The agent repeats a trial by itself only after this many times its duration.
const REST: u32 = 4;

/// After a shorter trial, the usual delay between two attempts is rest enough.
const LONG: Duration = Duration::from_secs(10);

/// Reads `source`, or says why that has failed.
pub(super) async fn run(job: &JobCx, source: &Upstream, by: By<'_>) -> Result<(), String> {
    let last = job.shared.last_trial.borrow().clone();
    match last.filter(|last| last.source == *source && Instant::now() < last.rests_until) {
        Some(last) if by == By::Agent => return last.result,
        Some(last) if by != By::Operator => {
            // `garden.auto_reinit` needs a source that has just been read.
            let soon = "it was read whole a while ago, and is not read again so soon";
            return last.result.and(Err(soon.into()));
        }
        _ => {}
    }
    tracing::info!("reading the source with a trial backup, before any data is removed");
    let began = Instant::now();
    let result = read(job, source).await;
    let trial = (began.elapsed() >= LONG).then(|| Trial {
        source: source.clone(),
        rests_until: Instant::now() + began.elapsed() * REST,
        result: result.clone(),
    });
    job.shared.last_trial.send_replace(trial);
    result
}

async fn read(job: &JobCx, source: &Upstream) -> Result<(), String> {
    let (ctx, config) = (job.ctx(), job.ctx().config());
    let conninfo = connect::conninfo(ctx, source, ConninfoKind::Basebackup).await;
    let conninfo = conninfo.map_err(|err| chain(&err))?;
    let (mut args, sink) = target(job, source).await?;
    // Without any WAL, the backup would wait for the source's archiver.
    let common = [
        "--wal-method=fetch",
        "--no-manifest",
        "--no-password",
        "--checkpoint=fast",
        "--progress",
    ];
    let owners = config.postgresql.basebackup_options.iter();
    // Only the source can tell whether it supports a compression.
    let kept = ["--max-rate", "--checkpoint", "--compress=server-"];
    let owners = owners.filter(|option| kept.iter().any(|name| option.starts_with(name)));
    args.extend(common.map(OsString::from));
    args.extend(owners.map(OsString::from));
    let trial = Tool::new(ctx.bin("pg_basebackup"), args)
        .arg(format!("--dbname={conninfo}"))
        .envs(connect::environment(&config.postgresql, Role::Replication))
        .env("LC_ALL", "C")
        .measured(&ctx.progress)
        .dies_with_us();
    ctx.progress.begin(Kind::Check);
    let output = tokio::select! {
        output = tool::run(trial) => output.map_err(|err| chain(&err))?,
        why = stall(&ctx.progress) => return Err(why),
        () = Sink::drain(sink.as_ref()) => return Err("the trial backup cannot be discarded".into()),
    };
    if output.status.success() || lacks_only_wal(&String::from_utf8_lossy(&output.stderr)) {
        return Ok(());
    }
    let said = output.last_words();
    let said = said.trim_start_matches("waiting for checkpoint | ");
    Err(format!("a trial backup cannot read it whole: {said}"))
}

/// The options that send the backup nowhere.
async fn target(job: &JobCx, source: &Upstream) -> Result<(Vec<OsString>, Option<Sink>), String> {
    let version = job.ctx().major_version().await;
    if version.map_err(|err| chain(&err))? >= 15 {
        return Ok((vec!["--target=blackhole".into()], None));
    }
    // PostgreSQL 14 must send the data. Without tablespaces it fits in the standard output, which is not kept.
    let tablespaces = replace::tablespaces(job, source).await;
    if tablespaces.map_err(|err| chain(&err))?.is_empty() {
        return Ok((vec!["--format=tar".into(), "--pgdata=-".into()], None));
    }
    let dir = crate::journal::path(&job.ctx().data_dir()).with_file_name("trial_backup");
    let args = ["--format=tar", "--no-sync", "--pgdata"].map(OsString::from);
    let args = args.into_iter().chain([dir.clone().into()]).collect();
    let sink = job.blocking(move || Sink::create(dir)).await;
    Ok((args, Some(sink.map_err(|err| chain(&err))?)))
}

/// Returns when the source has read nothing for too long.
async fn stall(meter: &Meter) -> String {
    let (mut done, mut since) = (0, Instant::now());
    loop {
        sleep(POLL).await;
        let now = meter.progress().map_or(0, |progress| progress.done_bytes);
        if now != done {
            (done, since) = (now, Instant::now());
        }
        let limit = if done == 0 {
            CHECKPOINT_LIMIT
        } else {
            STALL_LIMIT
        };
        if since.elapsed() >= limit {
            let limit = proto::time::human(limit);
            return format!("a trial backup has made no progress for {limit}");
        }
    }
}

/// Whether the only complaint names a WAL segment. The source may have recycled it, as the WAL follows the last file; a
/// clone streams it instead. That error hides the one for wrong checksums, but each of those has had a warning, on a
/// line without the program's name. The server's words are not read, because they may be in any language.
fn lacks_only_wal(stderr: &str) -> bool {
    let is_segment = |word: &str| word.len() == 24;
    let lines = stderr.lines().map(str::trim);
    let mut lines = lines.filter(|line| !["", "waiting for checkpoint"].contains(line));
    let mut words = stderr.split(|c: char| !c.is_ascii_hexdigit());
    lines.all(|line| line.starts_with("pg_basebackup: ")) && words.any(is_segment)
}

/// A directory whose files are emptied while `pg_basebackup` appends to them, so that they take next to no space.
struct Sink(PathBuf);

impl Sink {
    /// Does blocking I/O.
    fn create(dir: PathBuf) -> std::io::Result<Self> {
        // An agent that was killed has left it behind.
        let _ = fs::remove_dir_all(&dir);
        let mut builder = fs::DirBuilder::new();
        builder.recursive(true).mode(0o700).create(&dir)?;
        Ok(Self(dir))
    }

    /// Returns only if a file cannot be emptied.
    async fn drain(sink: Option<&Self>) {
        let Some(Self(dir)) = sink else {
            return std::future::pending().await;
        };
        loop {
            sleep(POLL).await;
            let dir = dir.clone();
            match tokio::task::spawn_blocking(move || empty_files(&dir)).await {
                Ok(Ok(())) => {}
                // `pg_basebackup` removes its files after an error.
                Ok(Err(err)) if err.kind() == std::io::ErrorKind::NotFound => {}
                _ => return,
            }
        }
    }
}

fn empty_files(dir: &Path) -> std::io::Result<()> {
    let open = |entry: fs::DirEntry| fs::File::options().write(true).open(entry.path());
    fs::read_dir(dir)?.try_for_each(|entry| open(entry?)?.set_len(0))
}

impl Drop for Sink {
    fn drop(&mut self) {
        let _ = fs::remove_dir_all(&self.0);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn recycled_wal_does_not_hide_a_damaged_page() {
        let removed = "waiting for checkpoint\npg_basebackup: error: could not read COPY data: \
            FEHLER:  das angeforderte WAL-Segment 000000010000000000000003 wurde schon entfernt\n";
        assert!(lacks_only_wal(removed));
        let damaged = "WARNUNG:  Prüfsummenfehler in Datei »./base/5/16384«, Block 0\n";
        assert!(!lacks_only_wal(&format!("{damaged}{removed}")));
        let unreadable =
            "pg_basebackup: error: could not read COPY data: ERROR:  could not open file \"./x\"\n";
        assert!(!lacks_only_wal(unreadable));
        assert!(!lacks_only_wal(""));
    }

    #[tokio::test(start_paused = true)]
    async fn a_trial_ends_only_when_its_source_has_stopped_reading() {
        let (meter, began) = (Meter::default(), Instant::now());
        meter.begin(Kind::Check);
        let reads = async {
            for step in 1..=3 {
                meter.sift(&mut format!("{step}/9 kB (1%), 0/1 tablespace\n").into_bytes());
                sleep(STALL_LIMIT / 2).await;
            }
        };
        tokio::join!(reads, stall(&meter));
        assert!((STALL_LIMIT * 2..CHECKPOINT_LIMIT).contains(&began.elapsed()));
    }
}
