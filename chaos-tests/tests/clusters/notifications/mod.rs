//! The diagnosis reaches the owner. With `GARDEN_LONG`, the agents have the default interval, and the times are printed.

mod calm;
mod faults;
mod quick;
mod receiver;

use anyhow::{Result, ensure};
use chaos_tests::ports::address;
use chaos_tests::steps::{BOOTSTRAP_LIMIT, REST, SETTLE_LIMIT};
use chaos_tests::{Builder, Cluster, Member, template, wait};
use receiver::{Receiver, SECRET};
use serde_json::json;
use std::time::{Duration, Instant};

fn is_long() -> bool {
    std::env::var_os("GARDEN_LONG").is_some()
}

/// Three members that tell a receiver.
struct Watched {
    cluster: Cluster,
    receiver: Receiver,
    /// `garden.doctor_interval`.
    interval: Duration,
}

fn builder() -> Result<Builder> {
    let builder = Builder::from_environment()?.members(3).etcds(1);
    let builder = if is_long() { builder } else { builder.quick() };
    Ok(builder.configure(|settings| {
        settings.synchronous_mode = json!("quorum");
        settings.rest_password = true;
    }))
}

impl Watched {
    async fn start() -> Result<Self> {
        Self::run(builder()?.without_backups().prepare()?, 6).await
    }

    /// Starts a prepared cluster. `seconds` is the interval of a short test.
    async fn run(cluster: Cluster, seconds: u64) -> Result<Self> {
        let (receiver, seconds) = (
            Receiver::start().await?,
            if is_long() { 60 } else { seconds },
        );
        cluster.start_etcd().await?;
        for member in cluster.members() {
            member.start()?;
        }
        cluster.steady(REST, BOOTSTRAP_LIMIT).await?;
        // Only now, because the birth of a cluster takes many short intervals.
        let notify = json!({"webhook": receiver.url("hook"), "heartbeat": receiver.url("beat")});
        let mut garden = json!({"notify": notify, "proxies": [address(cluster.ports().writes)]});
        template::overlay(&mut garden, &json!({"doctor_interval": seconds}));
        for member in cluster.members() {
            member.reconfigure(&json!({ "garden": garden })).await?;
        }
        let watched = Self {
            cluster,
            receiver,
            interval: Duration::from_secs(seconds),
        };
        watched.beats().await?;
        Ok(watched)
    }

    fn limit(&self) -> Duration {
        SETTLE_LIMIT + 6 * self.interval
    }

    async fn leader_and_standby(&self) -> Result<(&Member, &Member)> {
        let settled = self.cluster.settle(SETTLE_LIMIT).await?;
        Ok((
            self.cluster.member(settled.leader)?,
            self.cluster.member(settled.replicas[0])?,
        ))
    }

    /// Waits for the next heartbeat.
    async fn beats(&self) -> Result<()> {
        let before = self.receiver.inbox().heartbeats;
        wait::until("a heartbeat", self.limit(), || async {
            let count = self.receiver.inbox().heartbeats;
            (count > before)
                .then_some(())
                .ok_or(format!("{:#?}", self.receiver.texts()))
        })
        .await
    }

    /// Checks that no heartbeat comes any more.
    async fn is_still(&self) -> Result<()> {
        let before = self.receiver.inbox().heartbeats;
        tokio::time::sleep(self.interval * 5 / 2).await;
        ensure!(
            self.receiver.inbox().heartbeats == before,
            "the heartbeat continues"
        );
        Ok(())
    }

    fn count(&self, beginning: &str) -> usize {
        let has = |text: &&String| text.lines().any(|line| line.starts_with(beginning));
        self.receiver.texts().iter().filter(has).count()
    }

    /// Waits for a message with a line that begins so, and returns that line.
    async fn hears(&self, beginning: &str) -> Result<String> {
        let began = Instant::now();
        let line = wait::until(beginning, self.limit(), || async {
            let all = self.receiver.texts().join("\n");
            let line = all.lines().find(|line| line.starts_with(beginning));
            line.map(str::to_owned).ok_or(all.clone())
        });
        let line = line.await?;
        println!("after {} s: {line}", began.elapsed().as_secs());
        Ok(line)
    }

    /// Waits for the end of this check's finding, and checks that there was no flood, and no secret.
    async fn hears_end(&self, check: &str) -> Result<()> {
        self.hears(&format!("ENDED {check}")).await?;
        self.beats().await?;
        self.beats().await?;
        let texts = self.receiver.texts();
        println!("{} messages", texts.len());
        let about = ["WARN", "FAIL", "ENDED"].map(|word| self.count(&format!("{word} {check}")));
        ensure!(
            about.iter().all(|count| *count <= 2) && texts.len() <= 7,
            "a flood: {texts:#?}"
        );
        let logs = self
            .cluster
            .members()
            .iter()
            .map(|member| member.log_since(0));
        ensure!(
            !logs.chain(texts).any(|text| text.contains(SECRET)),
            "an address has leaked"
        );
        Ok(())
    }
}
