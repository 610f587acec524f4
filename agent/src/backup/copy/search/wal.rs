//! Fetches archived WAL one segment at a time, lists its records, and hands it to a standby up to any record.

use crate::backup::recovery::Programs;
use crate::postgres::fetch_wal;
use crate::postgres::jobs::archive;
use crate::postgres::pgdata::{self, wal_end};
use crate::postgres::tool::{self, Tool};
use anyhow::{Context, Result, bail, ensure};
use garden_backup::copy::records::Record;
use proto::wal::{Lsn, Timeline, TimelineHistory};
use std::fs::{self, File, OpenOptions};
use std::io::{self, Read, Seek, SeekFrom};
use std::path::{Path, PathBuf};
use std::process::Stdio;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, BufReader};
use tokio::process::{Child, ChildStdout};

/// The most bytes read as one line. A commit record lists all files that it deletes.
const LINE_MAX: u64 = 4 << 20;

/// The WAL of one history, from a position on.
pub(super) struct Wal {
    /// Those of the standby.
    programs: Programs,
    history: TimelineHistory,
    segment_bytes: u64,
    restore_command: String,
    /// The directory of the fetched segments. All have the name of timeline 1, because `pg_waldump` reads one timeline.
    dir: PathBuf,
    /// The numbers of the segments in `dir`.
    fetched: std::ops::Range<u64>,
    /// The standby has the WAL before this position.
    given: Lsn,
}

impl Wal {
    /// Removes all that the standby, which must be stopped, has of the segment of `start` and of later ones.
    pub fn new(
        programs: &Programs,
        history: TimelineHistory,
        (start, segment_bytes): (Lsn, u64),
        restore_command: String,
        dir: PathBuf,
    ) -> Result<Self> {
        let first = start.0.saturating_sub(1) / segment_bytes;
        let wal = Self {
            programs: programs.clone(),
            history,
            segment_bytes,
            restore_command,
            dir,
            fetched: first..first,
            given: Lsn(first * segment_bytes),
        };
        fs::create_dir_all(&wal.dir)?;
        let lowest = wal.name(Timeline::FIRST, first);
        for name in wal_end::segments(&wal.pg_wal()).context("pg_wal cannot be read")? {
            if name.get(8..) >= lowest.get(8..) {
                fs::remove_file(wal.pg_wal().join(name))?;
            }
        }
        Ok(wal)
    }

    fn pg_wal(&self) -> PathBuf {
        self.programs.ctx.data_dir().join("pg_wal")
    }

    fn name(&self, timeline: Timeline, number: u64) -> String {
        wal_end::segment(
            timeline,
            Lsn(number * self.segment_bytes),
            self.segment_bytes,
        )
    }

    /// The name in the archive. The segment in which a timeline begins has a copy of its parent's part.
    fn archived_name(&self, number: u64) -> String {
        let mut switches = self.history.switches.iter();
        let ending_later = switches.find(|end| end.switch.0 / self.segment_bytes > number);
        self.name(
            ending_later.map_or(self.history.timeline, |end| end.parent),
            number,
        )
    }

    fn path(&self, number: u64) -> PathBuf {
        self.dir.join(self.name(Timeline::FIRST, number))
    }

    /// The end of the fetched WAL.
    pub fn end(&self) -> Lsn {
        Lsn(self.fetched.end * self.segment_bytes)
    }

    /// The name of the next segment.
    pub fn next_name(&self) -> String {
        self.archived_name(self.fetched.end)
    }

    /// Fetches the next segment. Returns `false` if the archive does not have it. `work` is that of the recovery.
    pub async fn fetch(&mut self, work: &Path) -> Result<bool> {
        const DESTINATION: &str = "pg_wal/garden.fetched";
        let (name, data_dir) = (self.next_name(), self.programs.ctx.data_dir());
        let script = Tool {
            limit: None,
            ..archive::script(&data_dir, &self.restore_command, DESTINATION, &name)
        };
        pgdata::remove_durably(&data_dir.join(DESTINATION))?;
        let output = tool::run(script.hiding(&self.restore_command).dies_with_us()).await?;
        match output.status.code() {
            Some(0) => {}
            Some(1) => return Ok(false),
            _ => {
                let why = fetch_wal::failure(work).unwrap_or_else(|| output.last_words());
                bail!("{name} cannot be fetched from the archive: {why}");
            }
        }
        let path = self.path(self.fetched.end);
        fs::rename(data_dir.join(DESTINATION), &path)?;
        let bytes = path.metadata()?.len();
        ensure!(
            bytes == self.segment_bytes,
            "{name} has {bytes} bytes in the archive"
        );
        self.fetched.end += 1;
        Ok(true)
    }

    /// Lists the complete records from `from` on, which must be in a segment that is still kept.
    pub fn records(&self, from: Lsn) -> Result<Records> {
        let tool = self
            .programs
            .tool("pg_waldump", &[&format!("--start={from}")]);
        let tool = tool
            .arg(self.path(from.0 / self.segment_bytes))
            .arg(self.path(self.fetched.end.saturating_sub(1)));
        let mut command = tool.env("LC_ALL", "C").env("TZ", "UTC0").command();
        command.stdout(Stdio::piped()).stderr(Stdio::piped());
        let mut child = command
            .kill_on_drop(true)
            .spawn()
            .context("could not start pg_waldump")?;
        let stdout = child.stdout.take().context("pg_waldump has no output")?;
        Ok(Records {
            child,
            stdout: BufReader::with_capacity(1 << 16, stdout),
            line: Vec::new(),
        })
    }

    /// The beginning of the oldest segment that is kept.
    pub fn beginning(&self) -> Lsn {
        Lsn(self.fetched.start * self.segment_bytes)
    }

    /// Gives the standby the WAL before `to`. As while streaming, zeros follow it, at which the standby waits.
    pub fn give(&mut self, to: Lsn) -> Result<()> {
        while self.given < to {
            let (number, offset) = (
                self.given.0 / self.segment_bytes,
                self.given.0 % self.segment_bytes,
            );
            let bytes = to
                .bytes_ahead_of(self.given)
                .min(self.segment_bytes - offset);
            let path = self.pg_wal().join(self.archived_name(number));
            let mut target = OpenOptions::new()
                .write(true)
                .create(true)
                .truncate(false)
                .open(path)?;
            target.set_len(self.segment_bytes)?;
            let mut source = File::open(self.path(number))?;
            source.seek(SeekFrom::Start(offset))?;
            target.seek(SeekFrom::Start(offset))?;
            io::copy(&mut source.take(bytes), &mut target)?;
            self.given.0 += bytes;
        }
        Ok(())
    }

    /// Removes the fetched segments that end before `needed`, and that the standby has.
    pub fn forget(&mut self, needed: Lsn) -> Result<()> {
        while self.fetched.start < needed.min(self.given).0 / self.segment_bytes {
            fs::remove_file(self.path(self.fetched.start))?;
            self.fetched.start += 1;
        }
        Ok(())
    }
}

/// A running `pg_waldump`.
pub(super) struct Records {
    child: Child,
    stdout: BufReader<ChildStdout>,
    line: Vec<u8>,
}

impl Records {
    /// The next record.
    pub async fn next(&mut self) -> Result<Option<Record>> {
        loop {
            self.line.clear();
            let mut limited = (&mut self.stdout).take(LINE_MAX);
            if limited.read_until(b'\n', &mut self.line).await? == 0 {
                return Ok(None);
            }
            if let Some(record) = Record::parse(&String::from_utf8_lossy(&self.line)) {
                return Ok(Some(record));
            }
        }
    }

    /// Fails unless all records were listed.
    pub async fn finish(self) -> Result<()> {
        let output = self.child.wait_with_output().await?;
        let said = String::from_utf8_lossy(&output.stderr);
        // The first segment may hold only parts of records.
        ensure!(
            output.status.success() || said.contains(wal_end::NO_RECORD),
            "the archived WAL cannot be read: {}",
            said.trim()
        );
        Ok(())
    }
}
