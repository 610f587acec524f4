//! An etcd without compaction: the released version fills it, and the present one does not in the same time.
//!
//! All of 64 MiB would take the released version a day, so other keys take most of it first.

use super::released;
use anyhow::{Result, ensure};
use chaos_tests::etcd::QUOTA;
use chaos_tests::steps::{BOOTSTRAP_LIMIT, REST};
use chaos_tests::{Binaries, Builder, Cluster, Writer, cluster_test, etcd_api, store};
use serde_json::json;
use std::time::{Duration, Instant};

/// Bytes that are left for the cluster.
const ROOM: f64 = 200_000.0;
const FILL_LIMIT: Duration = Duration::from_secs(1800);

/// etcd writes its file every 100 ms, and only then reports the new size.
const WRITTEN: Duration = Duration::from_millis(150);

#[test]
fn this_version_does_not_fill_an_etcd_that_the_released_version_fills() {
    let released = released();
    cluster_test("etcd_space", async {
        let binaries = Binaries::find()?.with_patroni(released.join("garden-agent"));
        let builder = Builder::new(binaries);
        let old = builder.clone().patroni(&[0, 1, 2]);
        let (took, left) = run("released", old, FILL_LIMIT).await?;
        ensure!(left <= 0.0, "the released version fills it");
        let (_, left) = run("present", builder, took).await?;
        ensure!(left > 0.0, "the present version does not");
        Ok(())
    });
}

/// One write a second, until etcd is full or the time is over. Returns the time, and the bytes that are left.
async fn run(name: &str, builder: Builder, limit: Duration) -> Result<(Duration, f64)> {
    let cluster = builder.start().await?;
    let settled = cluster.steady(REST, BOOTSTRAP_LIMIT).await?;
    let port = cluster.member(settled.leader)?.postgres_port;
    // Starting a writer creates the table.
    Writer::through_haproxy(&cluster).await?.stop().await;
    let _writer = Writer::start_paced(1, port, Duration::from_secs(1));
    let room = take_most(&cluster).await?;
    let (began, mut left) = (Instant::now(), room);
    while left > 0.0 && began.elapsed() < limit {
        tokio::time::sleep(Duration::from_secs(2)).await;
        left = free(&cluster).await?;
    }
    let took = began.elapsed();
    println!("{name}: {room} bytes of etcd's {QUOTA} were free, {left} after {took:.0?}");
    Ok((took, left))
}

/// Writes ever smaller values, which also use up the free pages within the file. Returns the bytes that are left.
async fn take_most(cluster: &Cluster) -> Result<f64> {
    loop {
        let left = free(cluster).await?;
        if left <= ROOM {
            return Ok(left);
        }
        let value = vec![b'x'; ((left - ROOM) / 100.0).clamp(1e3, 5e4) as usize];
        for _ in 0..10 {
            etcd_api::put(&[cluster.ports().etcd], "/another", &value).await?;
        }
        tokio::time::sleep(WRITTEN).await;
    }
}

/// The free bytes in etcd; zero once any server has raised its alarm, because the servers' files differ a little.
async fn free(cluster: &Cluster) -> Result<f64> {
    let alarms =
        etcd_api::call(&[cluster.ports().etcd], "/v3/maintenance/alarm", &json!({})).await?;
    if alarms.to_string().contains("NOSPACE") {
        return Ok(0.0);
    }
    Ok(QUOTA as f64 - store::metric(cluster, "etcd_mvcc_db_total_size_in_bytes").await?)
}
