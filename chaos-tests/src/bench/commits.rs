//! How long a commit takes: asynchronously, with one synchronous standby, and with a quorum of them. The modes
//! alternate within one run, because only the ratios carry over to another machine.

use crate::builder::Builder;
use crate::cluster::Cluster;
use crate::demo::Progress;
use crate::report::median;
use crate::session;
use crate::steps::{BOOTSTRAP_LIMIT, REST, SETTLE_LIMIT};
use anyhow::{Context, Result};
use serde_json::{Value, json};
use std::time::Instant;
use tokio_postgres::Client;

/// The numbers of warm-up commits and of measured commits in one round.
const COMMITS: (usize, usize) = (50, 500);

/// The modes: `synchronous_mode`, its description, and a condition for `pg_stat_replication` that holds when it is in
/// force.
const MODES: [(&str, &str, &str); 3] = [
    ("false", "asynchronous", "bool_and(sync_state = 'async')"),
    (
        "true",
        "one synchronous standby",
        "count(*) FILTER (WHERE sync_state = 'sync') = 1",
    ),
    (
        "quorum",
        "any of two standbys (quorum)",
        "bool_and(sync_state = 'quorum') AND count(*) = 2",
    ),
];

/// The commit latencies of one replication mode.
#[derive(Clone, Debug)]
pub struct Times {
    /// The description of the mode.
    pub mode: &'static str,
    /// Milliseconds of each commit.
    pub values: Vec<f64>,
}

impl Times {
    /// A quantile: the latency in ms that the fraction `part` of the commits does not exceed.
    pub fn part(&self, part: f64) -> Option<f64> {
        let mut values = self.values.clone();
        values.sort_by(f64::total_cmp);
        let last = values.len().checked_sub(1)?;
        // Rounded down, which is exact enough for hundreds of values.
        values.get((last as f64 * part) as usize).copied()
    }

    /// The ratio of this mode's median commit time to that of another mode.
    pub fn ratio(&self, other: &Self) -> Option<f64> {
        Some(median(&self.values)? / median(&other.values)?)
    }
}

/// Starts a cluster of three members and measures all modes, in `rounds` rounds. The first mode is asynchronous.
///
/// # Errors
/// When the cluster does not start, or a mode does not come into force.
pub async fn run(builder: Builder, rounds: usize) -> Result<Vec<Times>> {
    let progress = Progress::default();
    let cluster = builder.start().await?;
    cluster.settle(BOOTSTRAP_LIMIT).await?;
    let settled = cluster.steady(REST, SETTLE_LIMIT).await?;
    let leader = cluster.member(settled.leader)?;
    let client = session::client(leader.postgres_port).await?;
    client
        .batch_execute("CREATE TABLE commits (n int, pad text)")
        .await?;
    let empty = |(_, mode, _): (_, &'static str, _)| Times {
        mode,
        values: Vec::new(),
    };
    let mut all = MODES.map(empty).to_vec();
    for round in 1..=rounds {
        for ((setting, mode, holds), times) in MODES.into_iter().zip(&mut all) {
            choose(&cluster, settled.leader, setting, holds).await?;
            let values = commits(&client).await?;
            let shown = median(&values).context("some commits")?;
            progress.say(&format!("round {round}: {mode}, {shown:.2} ms"));
            times.values.extend(values);
        }
    }
    Ok(all)
}

/// Sets `synchronous_mode`, and waits until `pg_stat_replication` satisfies the condition `holds`.
async fn choose(cluster: &Cluster, leader: usize, setting: &str, holds: &str) -> Result<()> {
    let mode = serde_json::from_str(setting).unwrap_or_else(|_| Value::from(setting));
    cluster.patch(json!({ "synchronous_mode": mode })).await?;
    let query = format!("SELECT {holds} FROM pg_stat_replication");
    cluster.member(leader)?.sql_until(&query, "t").await
}

/// Milliseconds of each commit of one client.
async fn commits(client: &Client) -> Result<Vec<f64>> {
    let insert = "INSERT INTO commits VALUES ($1, repeat('x', 100))";
    let insert = client.prepare(insert).await?;
    let (warm, counted) = COMMITS;
    let mut values = Vec::new();
    for number in 0..warm + counted {
        let began = Instant::now();
        client
            .execute(&insert, &[&i32::try_from(number)?])
            .await
            .context("commit")?;
        if number >= warm {
            values.push(began.elapsed().as_secs_f64() * 1e3);
        }
    }
    Ok(values)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_are_compared_by_their_medians() {
        let times = |values: &[f64]| Times {
            mode: "",
            values: values.to_vec(),
        };
        let (one, other) = (times(&[1.0, 2.0, 9.0]), times(&[6.0, 5.0, 4.0]));
        assert_eq!(other.ratio(&one), Some(2.5));
        assert_eq!(one.part(0.99), Some(2.0));
        assert_eq!(one.part(1.0), Some(9.0));
        assert_eq!(times(&[]).part(0.5), None);
    }
}
