//! Compacts etcd if nobody else does.
//!
//! etcd keeps every revision of every key until it is compacted, and by default it does not do that by itself. After
//! some months its database is full, it takes no writes any more, and no cluster that uses it can fail over.
//!
//! Each agent notes etcd's revision once an hour. If a leader can still read the revision of two days ago, nobody
//! compacts etcd, and the leader removes all revisions that are older than a day.

use super::endpoints::Endpoints;
use super::error::Fault;
use super::keeper::Shared;
use super::survey::{is_kept, revision};
use crate::clock;
use etcd_client::Client;
use proto::core::decision::LeaseGoal;
use proto::lease::ATTEMPT_LIMIT;
use proto::time::MonoTime;
use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;
use tokio_util::sync::CancellationToken;

/// How often each agent looks.
const LOOK_EVERY: Duration = Duration::from_secs(3600);

/// If etcd still has a revision of this age, nobody compacts it.
const NEGLECTED: Duration = Duration::from_secs(48 * 3600);

/// Younger revisions are kept.
const KEPT: Duration = Duration::from_secs(24 * 3600);

/// Limit for each request.
const LIMIT: Duration = Duration::from_secs(5);

/// The newest revision at each look, with the time; the oldest look comes first.
#[derive(Default)]
struct History(VecDeque<(MonoTime, i64)>);

impl History {
    fn note(&mut self, now: MonoTime, revision: i64) {
        // Keep one entry that is old enough, and drop the ones before it.
        while self
            .0
            .get(1)
            .is_some_and(|(at, _)| now.since(*at) >= NEGLECTED)
        {
            self.0.pop_front();
        }
        self.0.push_back((now, revision));
    }

    /// The newest revision of at least this age.
    fn older_than(&self, now: MonoTime, age: Duration) -> Option<i64> {
        let old = self.0.iter().rev().find(|(at, _)| now.since(*at) >= age);
        old.map(|(_, revision)| *revision)
    }
}

/// The task that compacts etcd.
pub(super) struct Compactor {
    endpoints: Arc<Endpoints>,
    shared: Arc<Shared>,
    history: History,
}

impl Compactor {
    pub(super) fn new(endpoints: Arc<Endpoints>, shared: Arc<Shared>) -> Self {
        Self {
            endpoints,
            shared,
            history: History::default(),
        }
    }

    /// Works until it is cancelled.
    pub(super) async fn run(mut self, cancel: CancellationToken) {
        loop {
            let leads = !matches!(self.shared.goal(), LeaseGoal::Session { .. });
            if let Err(fault) = self.look(clock::now(), leads).await {
                tracing::debug!(
                    error = fault.text(),
                    "etcd's old revisions could not be looked at"
                );
            }
            tokio::select! {
                () = cancel.cancelled() => return,
                () = tokio::time::sleep(LOOK_EVERY) => {}
            }
        }
    }

    /// Looks once, and compacts etcd if that is necessary.
    async fn look(&mut self, now: MonoTime, leads: bool) -> Result<(), Fault> {
        self.history
            .note(now, revision(&self.endpoints, LIMIT).await?);
        let neglected = self.history.older_than(now, NEGLECTED);
        let old = self.history.older_than(now, KEPT);
        let (Some(neglected), Some(old), true) = (neglected, old, leads) else {
            return Ok(());
        };
        if !is_kept(&self.endpoints, neglected, LIMIT).await? {
            return Ok(());
        }
        let compact = |mut client: Client| async move { client.compact(old, None).await };
        match self.endpoints.repeat(LIMIT, ATTEMPT_LIMIT, compact).await {
            Ok(_) => {
                tracing::info!(
                    "nobody compacts etcd, which would fill up: removed all revisions before {old}, which are older than a \
                     day (garden.compact_etcd: false switches this off)"
                );
                Ok(())
            }
            // Our first attempt worked but its answer was lost, or another cluster's leader was faster.
            Err(Fault::Compacted) => Ok(()),
            Err(fault) => Err(fault),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::directory::Directory;
    use super::*;
    use garden_config::EtcdConfig;
    use std::process::{Child, Command, Stdio};

    fn at(hours: u64) -> MonoTime {
        MonoTime(hours * 3600 * 1_000_000_000)
    }

    #[test]
    fn history_reaches_two_days_back_and_no_further() {
        let mut history = History::default();
        for hour in 0..100 {
            history.note(at(hour), i64::try_from(hour).expect("small"));
        }
        assert_eq!(history.older_than(at(99), NEGLECTED), Some(51));
        assert_eq!(history.older_than(at(99), KEPT), Some(75));
        assert_eq!(history.0.len(), 49);
        assert_eq!(History::default().older_than(at(99), KEPT), None);
    }

    /// An etcd server that is stopped when the test ends.
    struct Server(Child, std::path::PathBuf);

    impl Drop for Server {
        fn drop(&mut self) {
            let _ = self.0.kill();
            let _ = self.0.wait();
            let _ = std::fs::remove_dir_all(&self.1);
        }
    }

    #[tokio::test]
    async fn a_leader_compacts_an_etcd_that_nobody_else_compacts() {
        let (client, peer) = ("http://127.0.0.1:25301", "http://127.0.0.1:25302");
        let dir = std::env::temp_dir().join(format!("garden-compact-{}", std::process::id()));
        let program = std::env::var("GARDEN_ETCD_BIN").unwrap_or_else(|_| String::from("etcd"));
        let mut command = Command::new(program);
        command.arg("--data-dir").arg(&dir);
        command.args([
            "--listen-client-urls",
            client,
            "--advertise-client-urls",
            client,
        ]);
        command.args([
            "--listen-peer-urls",
            peer,
            "--initial-advertise-peer-urls",
            peer,
        ]);
        command.args(["--initial-cluster", &format!("default={peer}")]);
        command.stdout(Stdio::null()).stderr(Stdio::null());
        let _server = Server(command.spawn().expect("start etcd"), dir);
        let config = EtcdConfig {
            endpoints: vec![client.to_owned()],
            ..EtcdConfig::default()
        };
        let directory = Directory::new(&config, String::from("/k")).expect("fine");
        let endpoints = Arc::new(Endpoints::new(Arc::new(directory)));
        let put = |mut client: Client| async move {
            client.put("/k", "v", None).await?;
            client.get("/k", None).await
        };
        let limit = Duration::from_secs(20);
        let shared = Arc::new(Shared::new(Duration::ZERO));
        let mut compactor = Compactor::new(endpoints.clone(), shared);
        let mut revisions = Vec::new();
        for (hour, leads) in [(0, true), (24, true), (48, false), (49, true)] {
            endpoints
                .repeat(limit, ATTEMPT_LIMIT, put)
                .await
                .expect("etcd answers");
            revisions.push(revision(&endpoints, limit).await.expect("etcd answers"));
            let first = revisions[0];
            assert!(
                is_kept(&endpoints, first, limit)
                    .await
                    .expect("etcd answers"),
                "{hour}"
            );
            compactor.look(at(hour), leads).await.expect("etcd answers");
        }
        let kept = [
            is_kept(&endpoints, revisions[0], limit)
                .await
                .expect("etcd answers"),
            is_kept(&endpoints, revisions[1], limit)
                .await
                .expect("etcd answers"),
        ];
        assert_eq!(
            kept,
            [false, true],
            "all revisions of the last day are left"
        );
    }
}
