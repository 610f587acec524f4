//! Takes one sample of the local PostgreSQL: data directory, process, monitoring query and control file.
//!
//! A sample distinguishes whether the process is running, accepts connections, and responds to a query. The session
//! stays open between samples, has a statement timeout, is excluded from statistics extensions, and writes nothing. A
//! sample takes at most [`SQL_LIMIT`] plus three times [`disk::DISK_LIMIT`], even if PostgreSQL or the disk hangs.

use super::backlog::Backlog;
use super::closed::Closed;
use super::control::{ControlFile, Server};
use super::monitor::{self, MonitorError};
use super::pending::PendingRestart;
use super::refusals::Refusals;
use super::reloaded::{Emptied, Evidence};
use super::timeline;
use crate::clock;
use crate::postgres::connect;
use crate::postgres::context::PgContext;
use crate::postgres::context::monitor_connection::Loaded;
use crate::postgres::pgdata::{self, DurableState, FoundState, KeptTime};
use crate::postgres::pgdata::{history, replaced};
use garden_client::disk;
use garden_client::postgres::ConnectError;
use garden_guardian::directory;
use proto::core::seen::{
    AppliedConf, CommitWait, DISK_SILENT, DataDir, LocalPostgres, Process, Sql, SqlSample,
};
use proto::ids::Epoch;
use proto::time::MonoTime;
use proto::wal::{Timeline, TimelineHistory};
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};
use tokio::task::JoinHandle;

/// The timeout for connecting and querying together.
pub const SQL_LIMIT: Duration = Duration::from_secs(2);

/// The maximum age of the cached timeline history while no new timeline appears. A refresh lists all of `pg_wal`.
const HISTORY_AGE_MAX: Duration = Duration::from_secs(10);

/// The state between two samples. The caller keeps the public fields up to date.
#[derive(Debug, Default)]
pub struct ProbeState {
    /// The postmaster's PID according to the guardian. With `None`, `postmaster.pid` is read.
    pub postmaster: Option<i32>,
    /// The session id of our guardian, which distinguishes its lock on the data directory from that of another.
    pub guardian_session: Option<String>,
    /// Processes of a dead postmaster are left.
    pub orphans: bool,
    /// The configuration that is in force; copied into the sample.
    pub conf: Option<AppliedConf>,
    /// This sample was explicitly requested, so the backoff after rejected logins is ignored.
    pub asked_for: bool,
    /// The HA loop has requested frequent samples, because it is waiting for a state change.
    pub hurried: bool,
    /// The numeric `recovery_target_timeline` with which the server was started.
    pub(crate) target_timeline: Option<Timeline>,
    /// The newest timeline that a leader had.
    pub(crate) led: Option<Timeline>,
    /// Where a primary writes its WAL, according to the last sample.
    pub(crate) wal_file: Option<String>,
    /// When PostgreSQL last read its configuration.
    loaded: String,
    session: Option<monitor::Session>,
    disk: Option<JoinHandle<DiskFacts>>,
    last_disk: Option<DiskFacts>,
    control: ControlFile,
    history: Option<History>,
    pending: PendingRestart,
    last: Option<SqlSample>,
    backlog: Backlog,
    refusals: Refusals,
    evidence: Evidence,
    emptied: Emptied,
    closed: Closed,
}

/// The newest history file with its time, if there is one.
type Newest = Result<Option<(TimelineHistory, String)>, history::Unreadable>;

/// The cached content of the newest history file.
#[derive(Debug)]
struct History {
    found: Newest,
    at: MonoTime,
    timeline: Option<Timeline>,
}

/// Everything that a sample reads from disk.
#[derive(Clone, Debug)]
struct DiskFacts {
    data_dir: DataDir,
    running: Option<i32>,
    starting: bool,
    signal_file: bool,
    awaits_advance: bool,
    state: FoundState,
    last_reinit: proto::core::seen::LastReinit,
    control_modified: Option<SystemTime>,
    history: Option<Newest>,
}

impl DiskFacts {
    /// Reads the data directory, with blocking I/O. The timeline history is known up to `newest`, and is read again
    /// only if the next timeline has a file. That test suffices, because a standby fetches the history files of all
    /// intermediate numbers.
    fn read(dir: &Path, main_file: &Path, known: Option<i32>, newest: Option<Timeline>) -> Self {
        let with_history = newest
            .is_none_or(|newest| history::is_there(dir, Timeline(newest.0.saturating_add(1))));
        let alive = known.filter(|pid| pgdata::is_alive(*pid));
        let control = std::fs::metadata(dir.join("global/pg_control"));
        let mut facts = Self {
            data_dir: pgdata::look_with_config(dir, main_file),
            running: alive.or_else(|| pgdata::running_postmaster(dir)),
            starting: pgdata::is_starting(dir),
            signal_file: pgdata::has_signal_file(dir),
            awaits_advance: pgdata::advance::is_owed(dir),
            state: pgdata::read_state(dir),
            last_reinit: pgdata::auto_reinit::last(dir),
            control_modified: control.and_then(|meta| meta.modified()).ok(),
            history: with_history.then(|| history::try_newest(dir)),
        };
        // This is checked last, so that no fact from another directory is reported as the server's.
        if facts.data_dir != DataDir::Empty && alive.is_some_and(|pid| replaced::is_under(pid, dir))
        {
            // The stop that follows writes the marker file again, and reports a failure.
            let _ = replaced::mark(dir);
            facts.data_dir = DataDir::Unfinished(replaced::text().into());
        }
        facts
    }
}

/// Takes a sample.
pub async fn sample(ctx: &PgContext, state: &mut ProbeState) -> LocalPostgres {
    let dir = ctx.data_dir();
    let main_file = pgdata::main_file(&ctx.config().postgresql);
    let disk = state.look_at_disk(&dir, &main_file).await;
    let process = state.process(disk.as_ref());
    let starting = disk.as_ref().is_some_and(|disk| disk.starting);
    let (sql, sql_at) = match process {
        Process::Alive { .. } if starting => (Sql::Rejecting, clock::now()),
        Process::Alive { pid } => state.ask(ctx, pid).await,
        Process::Unknown | Process::Gone | Process::Orphans => {
            state.forget_server();
            (Sql::None, clock::now())
        }
    };
    (ctx.vitals).with(|found| found.monitoring.clone_from(&state.refusals.lasting));
    let sql = state.or_from_disk(ctx, process, sql).await;
    let readable = disk
        .as_ref()
        .is_some_and(|d| d.data_dir == DataDir::Initialised);
    if let Some(disk) = disk.as_ref().filter(|_| readable) {
        let server = Server {
            process,
            starting,
            standby: disk.signal_file,
        };
        state
            .control
            .refresh(ctx, server, disk.control_modified)
            .await;
    } else if disk.is_some() {
        state.control = ControlFile::default();
    }
    let cut_off = match disk.as_ref().map(|d| d.state) {
        Some(found) => found.or_strictest(),
        None => state
            .last_disk
            .as_ref()
            .map_or(NOTHING_KNOWN, |d| d.state.or_strictest()),
    };
    let hung = || DataDir::Unreadable(DISK_SILENT.into());
    LocalPostgres {
        recovers: disk.as_ref().is_some_and(|disk| !disk.signal_file)
            && super::crash::recovers(process, &sql),
        data_dir: disk.as_ref().map_or_else(hung, |d| d.data_dir.clone()),
        process,
        sql,
        sql_at,
        control: state.control.data().cloned(),
        signal_file: disk
            .as_ref()
            .or(state.last_disk.as_ref())
            .is_some_and(|d| d.signal_file),
        major_version: ctx.major_version().await.unwrap_or(0),
        conf: state.conf.clone(),
        history: state.history.as_ref().and_then(|h| h.found.clone().ok()?),
        history_unknown: readable && state.history.as_ref().is_none_or(|h| h.found.is_err()),
        cut_off_epoch: cut_off.cut_off_epoch,
        wal_epoch: cut_off.wal_epoch,
        led: cut_off.led,
        stored_grant: KeptTime::now(cut_off.stored_grant),
        unguarded: false,
        awaits_advance: disk.as_ref().is_some_and(|disk| disk.awaits_advance),
        clean_stop: Default::default(),
        last_reinit: disk.as_ref().map(|d| d.last_reinit).unwrap_or_default(),
        damaged: ctx.damage.is_confirmed(),
        scans: ctx.damage.is_open(),
        awaits_approval: ctx.lost.awaits_approval() && ctx.cluster().native.rewind_needs_approval,
    }
}

/// The content of the agent's state file that is assumed until the disk has responded; see
/// [`FoundState::or_strictest`].
const NOTHING_KNOWN: DurableState = DurableState {
    cut_off_epoch: Some(Epoch::UNKNOWN),
    wal_epoch: Epoch(0),
    led: None,
    stored_grant: None,
};

impl ProbeState {
    /// Reads the data directory. Returns `None` while the disk does not respond. If an earlier read
    /// still hangs, no new read is started, so at most one thread blocks.
    async fn look_at_disk(&mut self, dir: &Path, main_file: &Path) -> Option<DiskFacts> {
        let mut job = self
            .disk
            .take()
            .unwrap_or_else(|| self.send_to_disk(dir.to_owned(), main_file.to_owned()));
        match tokio::time::timeout(disk::DISK_LIMIT, &mut job).await {
            Ok(Ok(facts)) => {
                if let Some(found) = &facts.history {
                    let timeline = self.timeline();
                    let found = found.clone();
                    self.history = Some(History {
                        found,
                        at: clock::now(),
                        timeline,
                    });
                }
                // The state file may be incomplete while pg_rewind copies it. That is no error: it is rewritten before
                // the start.
                if self.last_disk.as_ref().map(|last| &last.state) != Some(&facts.state)
                    && facts.state == FoundState::Unknown
                    && facts.data_dir == DataDir::Initialised
                {
                    tracing::error!(
                        file = %dir.join(pgdata::STATE_FILE).display(),
                        "the state file cannot be read. It may record that this member disconnected from an old leader for a failover, so this \
                         member does not replicate until the agent has cancelled that disconnection or the file is removed"
                    );
                }
                self.last_disk = Some(facts.clone());
                Some(facts)
            }
            Ok(Err(_)) => None,
            Err(_) => {
                self.disk = Some(job);
                None
            }
        }
    }

    fn send_to_disk(&self, dir: PathBuf, main_file: PathBuf) -> JoinHandle<DiskFacts> {
        let now = clock::now();
        let fresh = self
            .history
            .as_ref()
            .filter(|h| now.since(h.at) < HISTORY_AGE_MAX && h.timeline == self.timeline());
        let newest = fresh.and_then(|h| {
            let found = h
                .found
                .as_ref()
                .ok()?
                .as_ref()
                .map(|(history, _)| history.timeline);
            Some(found.max(h.timeline).unwrap_or(Timeline::FIRST))
        });
        let (known, session) = (self.postmaster, self.guardian_session.clone());
        tokio::task::spawn_blocking(move || {
            let mut facts = DiskFacts::read(&dir, &main_file, known, newest);
            // A postmaster in another container is invisible, but its guardian's lock is not.
            if facts.running.is_none()
                && session.is_some_and(|own| directory::is_locked_by_another(&dir, &own))
            {
                facts.data_dir = DataDir::Unreadable(format!("it {}", directory::IN_USE));
            }
            facts
        })
    }

    /// The last known timeline, from SQL or else from the control file.
    fn timeline(&self) -> Option<Timeline> {
        let sql = self.last.as_ref().and_then(|sample| sample.timeline);
        sql.or_else(|| self.control.data().map(|control| control.timeline))
    }

    fn process(&self, disk: Option<&DiskFacts>) -> Process {
        // Check the process in `/proc`, which is readable even when the disk hangs.
        let known = self.postmaster.filter(|pid| pgdata::is_alive(*pid));
        match (known.or_else(|| disk.and_then(|d| d.running)), disk) {
            (Some(pid), _) => Process::Alive { pid },
            // The guardian reports the end of its postmaster only a moment later, and that of the children after it.
            (None, _) if self.orphans || self.postmaster.is_some() => Process::Orphans,
            (None, Some(_)) => Process::Gone,
            (None, None) => Process::Unknown,
        }
    }

    /// Replaces the rejection of a standby that cannot open by itself with what its disk shows. A standby cluster
    /// promotes no member, and gets the missing WAL from its remote primary.
    async fn or_from_disk(&mut self, ctx: &PgContext, process: Process, sql: Sql) -> Sql {
        let promotes = ctx.cluster().standby_cluster.is_none();
        let locked_out = sql == Sql::Silent && self.refusals.denied && self.needs_upstream();
        let (Process::Alive { pid }, true) =
            (process, promotes && (locked_out || sql == Sql::Rejecting))
        else {
            self.closed = Closed::default();
            return sql;
        };
        let found = self.closed.sample(ctx, pid).await;
        let Some(mut sample) = found.filter(|sample| !locked_out || sample.receiver.is_none())
        else {
            return sql;
        };
        sample.synchronous_standby_names = self.conf.clone().unwrap_or_default().sync_names;
        sample.locked_out = locked_out;
        sample.commit_wait = ctx.commit_proof.of(pid);
        sample.target_timeline = self.target_timeline;
        Sql::Sample(Box::new(sample))
    }

    /// Whether the standby gets no WAL, and so no changed password, until it has been compared with the leader.
    fn needs_upstream(&self) -> bool {
        self.led > self.timeline()
            || self
                .conf
                .as_ref()
                .is_some_and(|conf| !conf.upstream.streams())
    }

    /// Whether PostgreSQL has denied the last login.
    pub(crate) fn is_denied(&self) -> bool {
        self.refusals.denied
    }

    fn forget_server(&mut self) {
        self.session = None;
        self.last = None;
        self.pending.forget();
        self.refusals.forget();
    }

    /// Runs the monitoring query. A broken session is reopened once, so that a restarted server is not reported as
    /// unresponsive.
    async fn ask(&mut self, ctx: &PgContext, postmaster: i32) -> (Sql, MonoTime) {
        let started = clock::now();
        let rests = self.refusals.rests(started);
        if let Some(verdict) = rests.filter(|_| !self.asked_for) {
            return (verdict, started);
        }
        let deadline = tokio::time::Instant::now() + SQL_LIMIT;
        let answer = tokio::time::timeout_at(deadline, self.ask_twice(ctx, postmaster)).await;
        let sql = match answer {
            Ok(Ok(sample)) => {
                self.last = Some(sample.clone());
                self.refusals.over();
                return (Sql::Sample(Box::new(sample)), started);
            }
            Ok(Err(err)) => {
                tracing::debug!(error = %err, "the monitoring query failed");
                let verdict = verdict(&err);
                self.refusals
                    .note(&err, &verdict, &ctx.config().postgresql, started);
                verdict
            }
            Err(_) => Sql::Silent,
        };
        // Drop the session after any error, because its state is unknown.
        self.session = None;
        (sql, started)
    }

    async fn ask_twice(
        &mut self,
        ctx: &PgContext,
        postmaster: i32,
    ) -> Result<SqlSample, MonitorError> {
        if let Some(session) = self.session.take() {
            match self.ask_over(ctx, &session, postmaster).await {
                Ok(sample) => {
                    self.session = Some(session);
                    return Ok(sample);
                }
                Err(err) if !err.may_be_stale() => return Err(err),
                Err(_) => {}
            }
        }
        let client = connect::superuser(ctx).await?;
        ctx.kept.note(&client);
        let session = monitor::Session::open(client).await?;
        let sample = self.ask_over(ctx, &session, postmaster).await?;
        self.session = Some(session);
        Ok(sample)
    }

    async fn ask_over(
        &mut self,
        ctx: &PgContext,
        session: &monitor::Session,
        postmaster: i32,
    ) -> Result<SqlSample, MonitorError> {
        let (mut sample, details) = session.sample().await?;
        self.wal_file = details.wal_file;
        if self.loaded != details.loaded {
            self.loaded = details.loaded;
            self.pending.reloaded(self.hurried);
        }
        let started = &sample.postmaster_start_time;
        if (self.last.as_ref()).is_none_or(|last| last.postmaster_start_time != *started) {
            self.pending.forget();
        }
        if sample.in_recovery {
            let (received, replayed) = (sample.receive_lsn, sample.replay_lsn);
            let end = (self.backlog).received(ctx, received, replayed, details.startup);
            (sample.lower_bound, sample.receive_lsn) = (end.is_none(), end.unwrap_or(received));
        }
        self.settle_timeline(ctx, session, &mut sample).await?;
        self.confirm_sync_names(ctx, &mut sample).await?;
        self.prove_commit_wait(ctx, session, postmaster, &mut sample)
            .await?;
        sample.pending_restart = self
            .pending
            .settings(
                session,
                self.conf.as_ref().map_or(0, |conf| conf.generation),
            )
            .await?;
        Ok(sample)
    }

    /// Fills in the timeline of a standby without a WAL receiver. The timeline never decreases while the server runs.
    async fn settle_timeline(
        &self,
        ctx: &PgContext,
        session: &monitor::Session,
        sample: &mut SqlSample,
    ) -> Result<(), MonitorError> {
        if !sample.in_recovery {
            return Ok(());
        }
        let last = self.last.as_ref().filter(|last| {
            last.in_recovery && last.postmaster_start_time == sample.postmaster_start_time
        });
        let ends = [sample.receive_lsn, sample.replay_lsn];
        let has_moved = last.is_none_or(|last| [last.receive_lsn, last.replay_lsn] != ends);
        if sample.timeline.is_none() && has_moved {
            let found = timeline::of_standby(ctx, session.client(), ends).await;
            sample.timeline = Some(found.map_err(MonitorError::Timeline)?);
        }
        sample.timeline = sample.timeline.max(last.and_then(|last| last.timeline));
        Ok(())
    }

    /// Accepts a changed `synchronous_standby_names` only when a new session sees it too. The monitoring session shows
    /// only that its own process has reloaded. A new session shows that the postmaster has reloaded and signalled all
    /// its children.
    async fn confirm_sync_names(
        &self,
        ctx: &PgContext,
        sample: &mut SqlSample,
    ) -> Result<(), MonitorError> {
        let seen = Loaded {
            at: self.loaded.clone(),
            names: sample.synchronous_standby_names.clone(),
        };
        let unchanged = self.last.as_ref().is_some_and(|last| {
            last.postmaster_start_time == sample.postmaster_start_time
                && last.synchronous_standby_names == seen.names
        });
        if !unchanged && !ctx.kept.is_confirmed(&seen) {
            let fresh = connect::superuser_even_if_full(ctx).await?;
            sample.synchronous_standby_names = monitor::sync_names(&fresh).await?;
        }
        if sample.synchronous_standby_names == seen.names {
            ctx.kept.confirm(seen);
        }
        Ok(())
    }

    /// Fills in `commit_wait`. If that or the names have changed on a primary, its position is read again, so that it
    /// includes every commit that was acknowledged under the previous setting.
    async fn prove_commit_wait(
        &mut self,
        ctx: &PgContext,
        session: &monitor::Session,
        postmaster: i32,
        sample: &mut SqlSample,
    ) -> Result<(), MonitorError> {
        let proof = &ctx.commit_proof;
        if sample.synchronous_standby_names.is_empty() {
            proof.saw_empty();
        } else if proof.of(postmaster) != CommitWait::Proved
            && let Some(period) = proof.period(postmaster)
            && self
                .evidence
                .suffices(session.client(), postmaster, period)
                .await?
        {
            proof.prove(period);
        }
        sample.commit_wait = proof.of(postmaster);
        if self
            .emptied
            .lingers(session.client(), postmaster, sample)
            .await?
        {
            sample.commit_wait = CommitWait::Lingering;
        }
        let unchanged = self.last.as_ref().is_some_and(|last| {
            last.commit_wait == sample.commit_wait
                && last.synchronous_standby_names == sample.synchronous_standby_names
        });
        if !unchanged && !sample.in_recovery {
            let (later, _) = session.sample().await?;
            (sample.flush_lsn, sample.wal_senders) = (later.flush_lsn, later.wal_senders);
        }
        Ok(())
    }
}

/// What an error says about the server.
fn verdict(err: &MonitorError) -> Sql {
    match err {
        MonitorError::Connect(ConnectError::Refused(_)) => Sql::Refused,
        MonitorError::Connect(ConnectError::Rejecting(_)) => Sql::Rejecting,
        // These errors do not show that the server is down: after a wrong password, for example, it still serves other
        // clients.
        MonitorError::Connect(
            ConnectError::Silent(_)
            | ConnectError::Full(_)
            | ConnectError::Cancelled(_)
            | ConnectError::Denied(..)
            | ConnectError::Other(_)
            | ConnectError::NoAddress(_),
        )
        | MonitorError::Answer(_)
        | MonitorError::Timeline(_) => Sql::Silent,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A standby may switch timelines and lose its WAL receiver between two samples. Only the history file then shows
    /// the switch.
    #[tokio::test]
    async fn a_new_history_file_is_seen_in_the_next_sample() {
        let temp = tempfile::tempdir().expect("a temporary directory");
        let dir = temp.path().to_path_buf();
        std::fs::create_dir_all(dir.join("pg_wal")).expect("create");
        let (mut state, mut switches) = (ProbeState::default(), String::new());
        let main_file = dir.join("postgresql.conf");
        for number in [2, 3] {
            state
                .look_at_disk(&dir, &main_file)
                .await
                .expect("an answer");
            let again = state
                .look_at_disk(&dir, &main_file)
                .await
                .expect("an answer");
            assert!(again.history.is_none(), "pg_wal was listed without need");
            switches += &format!("{}\t0/{number}000000\twhy\n", number - 1);
            let file = dir.join("pg_wal").join(history::name(Timeline(number)));
            std::fs::write(file, &switches).expect("write");
            state
                .look_at_disk(&dir, &main_file)
                .await
                .expect("an answer");
            let found = state.history.as_ref().and_then(|h| h.found.clone().ok()?);
            assert_eq!(found.map(|(h, _)| h.timeline), Some(Timeline(number)));
        }
    }
}
