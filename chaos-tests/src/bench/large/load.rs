//! The data of the large database, its dirty buffers, and its clients.

use crate::cluster::Cluster;
use crate::member::Member;
use crate::steps::{REST, SETTLE_LIMIT};
use crate::{session, wait};
use anyhow::Result;
use std::time::{Duration, Instant};
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{MissedTickBehavior, interval, sleep};

pub const BUFFERS_MB: u64 = 1024;
const PAGES: u64 = 2100 * 128;
const ROWS_PER_PAGE: u64 = 7;
const DISK_BYTES: u64 = 125 << 20;
const DISK_REQUESTS: u64 = 3000;
const CLIENTS: u32 = 30;

/// The interval between a client's transactions, which gives 300 a second in all.
const PACE_MS: u64 = 100;

pub struct Database<'c> {
    pub cluster: &'c Cluster,
    pub shrink: u64,
}

/// Runs statements without a time limit.
pub async fn execute(member: &Member, sql: &str) -> Result<()> {
    Ok(session::client(member.postgres_port)
        .await?
        .batch_execute(sql)
        .await?)
}

impl Database<'_> {
    fn rows(&self) -> u64 {
        PAGES / self.shrink * ROWS_PER_PAGE
    }

    pub fn throttle(&self, on: bool) -> Result<()> {
        let limit = |full| if on { full / self.shrink } else { 0 };
        let mut devices = self
            .cluster
            .members()
            .iter()
            .filter_map(|member| member.device.as_ref());
        devices.try_for_each(|device| device.limit(limit(DISK_BYTES), limit(DISK_REQUESTS)))
    }

    pub async fn create(&self, primary: &Member) -> Result<()> {
        self.throttle(false)?;
        let create = format!(
            "CREATE TABLE accounts (id bigint PRIMARY KEY, balance int, filler text) WITH (fillfactor = 80); \
             INSERT INTO accounts SELECT n, 0, repeat('x', 850) FROM generate_series(0, {}) n",
            self.rows()
        );
        execute(primary, &create).await
    }

    /// Dirties nine tenths of the buffers at full disk speed, as minutes of the load would. Then starts the clients.
    pub async fn make_busy(&self, primary: &Member) -> Result<Load> {
        self.throttle(false)?;
        execute(primary, "CHECKPOINT").await?;
        let dirty = format!(
            "SET enable_seqscan = off; UPDATE accounts SET balance = balance + 1 WHERE id = ANY (ARRAY( \
             SELECT n FROM generate_series(0::bigint, {}, {ROWS_PER_PAGE}) n WHERE random() < 0.9 * 128 * {BUFFERS_MB} / {PAGES}))",
            self.rows()
        );
        execute(primary, &dirty).await?;
        let replayed = "SELECT count(*) FROM pg_stat_replication WHERE pg_current_wal_lsn() - replay_lsn < 1e6";
        wait::until("the standbys have replayed", SETTLE_LIMIT, || async {
            let count = primary.sql(replayed).await.map_err(|err| err.to_string())?;
            (count == "2").then_some(()).ok_or(count)
        })
        .await?;
        tokio::task::spawn_blocking(nix::unistd::sync).await?;
        self.throttle(true)?;
        let mut load = Load {
            clients: JoinSet::new(),
            commits: watch::Sender::default(),
            pace: Duration::from_millis(PACE_MS * self.shrink),
        };
        let ports: Vec<u16> = self
            .cluster
            .members()
            .iter()
            .map(|member| member.postgres_port)
            .collect();
        for _ in 0..CLIENTS {
            load.clients.spawn(client(
                ports.clone(),
                self.rows(),
                load.pace,
                load.commits.clone(),
            ));
            sleep(load.pace / CLIENTS).await;
        }
        sleep(REST).await;
        Ok(load)
    }
}

/// Clients that update three random rows at a time, until this is dropped.
pub struct Load {
    clients: JoinSet<()>,
    commits: watch::Sender<Vec<Instant>>,
    pace: Duration,
}

impl Load {
    /// The commits in this period, in percent of those that the clients wanted.
    pub fn served(&self, from: Instant, to: Instant) -> f64 {
        let commits = self.commits.borrow();
        let count: f64 = commits
            .iter()
            .filter(|at| (from..to).contains(*at))
            .map(|_| 1.0)
            .sum();
        100.0 * count / f64::from(CLIENTS) * self.pace.div_duration_f64(to - from)
    }
}

async fn client(ports: Vec<u16>, rows: u64, pace: Duration, commits: watch::Sender<Vec<Instant>>) {
    let mut ticks = interval(pace);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Skip);
    let update = || {
        let [a, b, c] = [(); 3].map(|()| fastrand::u64(..rows));
        format!("UPDATE accounts SET balance = balance + 1 WHERE id IN ({a}, {b}, {c})")
    };
    for port in ports.iter().cycle() {
        if let Ok(session) = session::client(*port).await {
            while session.batch_execute(&update()).await.is_ok() {
                commits.send_modify(|all| all.push(Instant::now()));
                ticks.tick().await;
            }
        }
        // A storm of logins would be measured instead of the event.
        sleep(Duration::from_millis(fastrand::u64(300..900))).await;
    }
}
