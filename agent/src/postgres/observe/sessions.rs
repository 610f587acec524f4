//! Decides when to test whether PostgreSQL accepts new sessions. An open session does not show that.
//!
//! A test connection finds a postmaster that hangs, and a test login finds backends that fail at their start. Each
//! costs a process, and log lines with `log_connections`, so both are rare unless the kernel gives a reason.

use super::counters;
use super::monitor::QUIET;
use super::probe::SQL_LIMIT;
use crate::clock;
use crate::postgres::connect;
use crate::postgres::context::{PgContext, vitals};
use crate::postgres::pgdata::{self, children};
use garden_client::disk;
use garden_client::postgres::ConnectError;
use garden_report::rest::wraparound::Shortage;
use proto::time::MonoTime;
use std::time::Duration;
use tokio_postgres::Client;

/// The interval of both tests on a server that is idle and seems healthy.
const IDLE_EVERY: Duration = Duration::from_secs(30);

/// The interval between test connections if the kernel does not show where a process sleeps.
const BLIND_EVERY: Duration = Duration::from_secs(6);

/// The interval between test logins while clients connect.
const BUSY_EVERY: Duration = Duration::from_secs(10);

/// The interval between test logins while the agent's credentials are rejected, which PostgreSQL logs each time.
const DENIED_EVERY: Duration = Duration::from_secs(120);

/// The interval between test logins on an idle server. A standby must notice a fault that all members have before the
/// primary hands over to it.
fn idle_pause(stall_timeout: Duration) -> Duration {
    match stall_timeout.is_zero() {
        true => IDLE_EVERY,
        false => (stall_timeout / 2).clamp(BUSY_EVERY, IDLE_EVERY),
    }
}

/// Where a process sleeps. A healthy postmaster sleeps only in its main loop.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Sleep {
    /// The kernel function, whose name depends on the versions of Linux and PostgreSQL.
    function: Option<String>,
    /// Before version 16, the postmaster blocks signals everywhere but in the sleep of its main loop.
    blocked_signals: String,
}

impl Sleep {
    /// `None` if the process runs, is suspended or waits for a disk.
    fn of(pid: i32) -> Option<Self> {
        let read = |file| std::fs::read_to_string(format!("/proc/{pid}/{file}")).ok();
        let status = read("status")?;
        let field = |key| {
            status
                .lines()
                .find_map(|line| line.strip_prefix(key))
                .map(str::trim)
        };
        field("State:").filter(|state| state.starts_with('S'))?;
        Some(Self {
            function: read("wchan").filter(|name| name != "0"),
            blocked_signals: field("SigBlk:").unwrap_or_default().to_owned(),
        })
    }
}

/// The tests of one postmaster.
#[derive(Debug)]
pub(super) struct Tests {
    pub postmaster: i32,
    /// Since when all test logins have failed through a fault of the server.
    pub failing_since: Option<MonoTime>,
    /// The sleeps at the last two checks, the newer one first.
    seen: [Option<Sleep>; 2],
    /// The sleep from which the postmaster is known to respond.
    healthy: Option<Sleep>,
    connected_at: MonoTime,
    login_at: MonoTime,
    denied: bool,
    /// How often the postmaster had woken up at the first check after the last test login.
    wakeups: Option<i64>,
}

impl Tests {
    pub fn new(postmaster: i32) -> Self {
        Self {
            postmaster,
            failing_since: None,
            seen: [None, None],
            healthy: None,
            connected_at: clock::now(),
            login_at: clock::now(),
            denied: false,
            wakeups: None,
        }
    }

    /// Checks the process, and returns whether a test connection is due.
    pub fn needs_connection(&mut self) -> bool {
        self.seen = [Sleep::of(self.postmaster), self.seen[0].take()];
        let pause = match &self.seen[0] {
            now if *now != self.healthy => Duration::ZERO,
            None => Duration::ZERO,
            Some(Sleep { function: None, .. }) => BLIND_EVERY,
            Some(_) => IDLE_EVERY,
        };
        clock::now().since(self.connected_at) >= pause
    }

    /// Records the end of a test connection. A sleep that was seen only once may have been a short stall.
    pub fn connected(&mut self, promptly: bool) {
        self.connected_at = clock::now();
        if promptly && self.seen[0].is_some() && self.seen[0] == self.seen[1] {
            self.healthy.clone_from(&self.seen[0]);
        }
    }

    /// Makes a test login if one is due.
    pub async fn log_in(&mut self, ctx: &PgContext) {
        let now = clock::now();
        let wakeups = children::status(self.postmaster, "voluntary_ctxt_switches:");
        self.wakeups = self.wakeups.or(wakeups);
        let pause = match self.failing_since {
            Some(since) => (now.since(since) / 10).min(IDLE_EVERY),
            None if self.denied => DENIED_EVERY,
            None if self.wakeups != wakeups => BUSY_EVERY,
            None => idle_pause(ctx.cluster().native.primary_stall_timeout.duration()),
        };
        if now.since(self.login_at) < pause {
            return;
        }
        (self.login_at, self.wakeups) = (now, None);
        let dir = ctx.data_dir();
        if disk::on_disk(move || pgdata::is_starting(&dir)).await == Some(true) {
            return;
        }
        let failure = match connect::superuser_to(ctx, None, "Patroni heartbeat").await {
            Ok(client) => {
                // A query that hangs must not delay the other tests.
                let _ = tokio::time::timeout(SQL_LIMIT, query(ctx, &client)).await;
                None
            }
            Err(err) => {
                note_failure(ctx, Some(&err));
                Some(err)
            }
        };
        self.denied = matches!(failure, Some(ConnectError::Denied(..)));
        match failure.as_ref().and_then(ConnectError::server_fault) {
            Some(text) if self.failing_since.is_none() => {
                tracing::warn!("PostgreSQL runs, but new sessions fail: {text}");
                self.failing_since = Some(now);
            }
            Some(_) => {}
            None => self.failing_since = None,
        }
    }
}

/// Runs the session's first query, which loads the libraries of some extensions. Its failure causes no failover, because
/// it may concern only the agent's database.
async fn query(ctx: &PgContext, client: &Client) {
    let (_, found, noted) = tokio::join!(
        client.batch_execute(QUIET),
        counters::shortage(client),
        counters::note_checksum_failures(ctx, client)
    );
    let found = noted.and(found).map_err(|err| connect::classify(&err));
    note_failure(ctx, found.as_ref().err());
    let Ok(now) = found else { return };
    let before = (ctx.vitals).with(|found| std::mem::replace(&mut found.shortage, now));
    let level = |shortage: Shortage| (shortage.is_urgent(), shortage.left() == 0);
    if let Some(now) = now.filter(|now| before.map(level) != Some(level(*now))) {
        tracing::warn!("{now}. `gardenctl doctor` shows what holds VACUUM back");
    }
}

fn note_failure(ctx: &PgContext, err: Option<&ConnectError>) {
    let fault = err.filter(|err| err.server_fault().is_some());
    let now = fault.and_then(vitals::public);
    let before = (ctx.vitals).with(|found| std::mem::replace(&mut found.test, now));
    // A damaged catalog also keeps us from reading the counters.
    if before.is_none() && fault.is_some_and(ConnectError::is_data_corrupted) {
        ctx.damage.suspect(None);
    }
}
