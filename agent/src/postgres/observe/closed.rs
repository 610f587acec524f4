//! Samples a standby that is consistent and waits for WAL, but accepts no connection, or none of the agent
//! ([`SqlSample::closed`]).
//!
//! The end of its WAL is read in the background, and is reported for as long as no file in `pg_wal` changes.

use super::receiver::STREAMING;
use crate::postgres::context::PgContext;
use crate::postgres::pgdata::last_record::{self, LastRecord};
use crate::postgres::pgdata::{self, children, wal_end};
use garden_client::disk;
use proto::core::seen::{Receiver, ReceiverStatus, SqlSample};
use std::collections::BTreeMap;
use std::path::Path;
use std::time::{Duration, SystemTime};
use tokio::task::JoinSet;
use tokio::time::Instant;

/// The WAL is read when the startup process was idle, and `pg_wal` unchanged, at two checks this far apart. A later write
/// then changes a modification time, even if the file system stores only seconds.
const QUIET: Duration = Duration::from_secs(1);

/// The longest pause between two readings of the same files.
const PAUSE_MAX: Duration = Duration::from_secs(300);

/// The state between two samples of one server that rejects connections.
#[derive(Debug, Default)]
pub(crate) struct Closed {
    next_check: Option<Instant>,
    /// The startup process, by pid and start time.
    startup: (i32, u64),
    quiet: Option<Quiet>,
    /// The result of the last reading, from which the next one continues.
    last: Option<LastRecord>,
    warned: bool,
}

/// A period in which `pg_wal` has not changed.
#[derive(Debug)]
struct Quiet {
    segments: BTreeMap<String, SystemTime>,
    reading: JoinSet<Result<Option<LastRecord>, String>>,
    read_at: Instant,
    pause: Duration,
    end: Option<LastRecord>,
    /// The pid of a WAL receiver that has received nothing, and when it was first seen.
    connecting: Option<(i32, Instant)>,
}

/// What the disk and the process list show of a standby.
struct Facts {
    startup: (i32, u64),
    /// The startup process sleeps, and runs no `restore_command`.
    idle: bool,
    streams: bool,
    receiver: Option<i32>,
    segments: BTreeMap<String, SystemTime>,
}

impl Facts {
    /// `None` unless the server is starting as a standby. Does blocking I/O.
    fn read(dir: &Path, postmaster: i32) -> Option<Self> {
        let status = pgdata::read_postmaster_pid(dir).ok()??.status?;
        (status != "stopping" && dir.join("standby.signal").exists()).then_some(())?;
        let all = children::of(postmaster);
        let titled = |title: &str| all.iter().find(|p| children::title(p.pid).contains(title));
        let (startup, wal) = (titled(": startup ")?, dir.join("pg_wal"));
        let modified = |name: String| {
            let time = std::fs::metadata(wal.join(&name)).ok()?.modified().ok()?;
            Some((name, time))
        };
        Some(Self {
            startup: (startup.pid, startup.start),
            idle: children::sleeps(startup)? && children::of(startup.pid).is_empty(),
            streams: titled(STREAMING).is_some(),
            receiver: titled(": walreceiver ").map(|receiver| receiver.pid),
            segments: wal_end::segments(&wal)?
                .into_iter()
                .map(modified)
                .collect::<Option<_>>()?,
        })
    }
}

impl Closed {
    /// The state of a server that rejects connections; `None` while it may still open by itself, or the end of its WAL
    /// is unknown. The caller fills in the settings.
    pub(crate) async fn sample(&mut self, ctx: &PgContext, postmaster: i32) -> Option<SqlSample> {
        if Instant::now() < *self.next_check.get_or_insert(Instant::now() + QUIET / 2) {
            return None;
        }
        // Collect first, so that the files are compared after they were read.
        let found = self
            .quiet
            .as_mut()
            .and_then(|q| q.reading.try_join_next()?.ok());
        let dir = ctx.data_dir();
        let facts = disk::on_disk(move || Facts::read(&dir, postmaster))
            .await
            .flatten();
        let same = |f: &Facts| {
            f.startup == self.startup
                && self
                    .quiet
                    .as_ref()
                    .is_some_and(|q| q.segments == f.segments)
        };
        if !facts.as_ref().is_some_and(same) {
            self.begin(facts);
            return None;
        }
        let (facts, quiet) = (facts?, self.quiet.as_mut()?);
        match found {
            Some(Ok(Some(end))) => (quiet.end, self.last) = (Some(end), Some(end)),
            Some(Err(why)) if !std::mem::replace(&mut self.warned, true) => tracing::warn!(
                "PostgreSQL accepts no connection, and the end of its WAL is unknown, so this member cannot be elected: {why}"
            ),
            _ => {}
        }
        if quiet.end.is_none() && quiet.reading.is_empty() {
            if facts.idle && quiet.read_at.elapsed() >= quiet.pause {
                (quiet.read_at, quiet.pause) = (Instant::now(), (quiet.pause * 2).min(PAUSE_MAX));
                let (ctx, earlier) = (ctx.clone(), self.last);
                quiet
                    .reading
                    .spawn(async move { last_record::read(&ctx, earlier).await });
            } else {
                self.next_check = Some(Instant::now() + QUIET);
            }
        }
        quiet.connecting = facts.receiver.filter(|_| !facts.streams).map(|pid| {
            let known = quiet.connecting.filter(|(known, _)| *known == pid);
            known.unwrap_or((pid, Instant::now()))
        });
        quiet.end.map(|last| SqlSample {
            closed: true,
            connecting: quiet.connecting.map(|(_, since)| since.elapsed()),
            in_recovery: true,
            timeline: Some(last.timeline),
            replay_lsn: last.end,
            receiver: facts.streams.then(|| Receiver {
                status: ReceiverStatus::Streaming,
                ..Receiver::default()
            }),
            ..SqlSample::default()
        })
    }

    /// Starts a new period, and cancels a running reading.
    fn begin(&mut self, facts: Option<Facts>) {
        if let Some(facts) = facts.as_ref().filter(|facts| facts.startup != self.startup) {
            (self.startup, self.last) = (facts.startup, None);
        }
        self.quiet = facts.filter(|facts| facts.idle).map(|facts| Quiet {
            segments: facts.segments,
            reading: JoinSet::new(),
            read_at: Instant::now(),
            pause: QUIET,
            end: None,
            connecting: None,
        });
        self.next_check = Some(Instant::now() + QUIET);
    }
}
