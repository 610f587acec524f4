//! Three members change from another program to this version under writes, with and without the keys that have
//! defaults. The tests are in `patroni`, which has that program.

use super::{WATCHED, commits_alone, nothing_is_lost, three_have_joined};
use anyhow::{Context, Result, ensure};
use chaos_tests::mixed::end_agent;
use chaos_tests::steps::{self, BOOTSTRAP_LIMIT, REST, SETTLE_LIMIT};
use chaos_tests::{Builder, Cluster, Software, Writer, procedures};
use serde_json::{Value, json};

/// Defines a test for each set of keys. `$builder` gives a cluster of three members that run the other program.
macro_rules! with_and_without_each_key {
    ($builder:expr) => {
        $crate::defaults::adoption::with_and_without_each_key!($builder;
            no_key_becomes_quorum_and_strict_without_rewinds: {},
            an_asynchronous_cluster_stays_so: {"synchronous_mode": false, "postgresql": {"use_pg_rewind": false}},
            a_synchronous_cluster_keeps_its_mode_and_becomes_strict: {"synchronous_mode": true, "postgresql": {"use_pg_rewind": true}},
            declined_strict_mode_stays_off_with_quorum: {"synchronous_mode_strict": false},
            all_three_keys_are_kept: {"synchronous_mode": "quorum", "synchronous_mode_strict": true, "postgresql": {"use_pg_rewind": true}}
        );
    };
    ($builder:expr; $($name:ident: $keys:tt),+) => {$(
        #[test]
        fn $name() {
            let builder = $builder;
            chaos_tests::cluster_test(stringify!($name), async {
                $crate::defaults::adoption::adopt(builder?, serde_json::json!($keys)).await
            });
        }
    )+};
}
pub(crate) use with_and_without_each_key;

/// Upgrades the cluster, and checks its keys and its commits.
pub async fn adopt(builder: Builder, mut keys: Value) -> Result<()> {
    let mode = keys.get("synchronous_mode").cloned();
    let is_synchronous = mode != Some(json!(false));
    let is_strict = is_synchronous && keys["synchronous_mode_strict"] != false;
    (keys["ttl"], keys["loop_wait"], keys["retry_timeout"]) = (json!(20), json!(2), json!(5));
    let builder = builder.etcds(1).defaults().configure(|settings| {
        settings.synchronous_mode = mode.clone().unwrap_or(json!(false));
        settings.dynamic = keys;
    });
    let cluster = builder.start().await?;
    cluster.settle(BOOTSTRAP_LIMIT).await?;
    let mut expected = cluster.dynamic().await?;
    let writer = Writer::through_haproxy(&cluster).await?;
    exchange_all(&cluster, &writer, &expected).await?;

    expected["synchronous_mode"] = mode.unwrap_or(json!("quorum"));
    cluster
        .key_until("config", "the expected keys", |config| *config == expected)
        .await?;
    if expected["synchronous_mode"] == "quorum" {
        procedures::whole(&cluster).await?;
    }
    if is_strict && expected["synchronous_mode_strict"].is_null() {
        three_have_joined(&cluster).await?;
    }
    let now = cluster.steady(REST, SETTLE_LIMIT).await?;
    ensure!(now.synchronous.is_empty() != is_synchronous, "{now:?}");
    let limit = if is_strict { WATCHED } else { SETTLE_LIMIT };
    ensure!(commits_alone(&cluster, &writer, &now, limit).await? != is_strict);
    for index in &now.replicas {
        cluster.member(*index)?.start()?;
    }
    if expected["synchronous_mode"] == "quorum" {
        procedures::whole(&cluster).await?;
    }
    if is_synchronous {
        let now = cluster.steady(REST, SETTLE_LIMIT).await?;
        steps::lose_leader(&cluster, &writer, &now).await?;
    }
    ensure!(
        cluster.dynamic().await? == expected,
        "{}",
        cluster.dynamic().await?
    );
    nothing_is_lost(&cluster, writer).await
}

/// Replaces the agents, the leader's last. While one member has the other program, `/config` must stay as `before`,
/// even if that member is stopped.
async fn exchange_all(cluster: &Cluster, writer: &Writer, before: &Value) -> Result<()> {
    let first = cluster.steady(REST, SETTLE_LIMIT).await?;
    for index in &first.replicas {
        let member = cluster.member(*index)?;
        end_agent(member).await?;
        member.exchange(Software::Own)?;
        member.start()?;
        cluster.settle(SETTLE_LIMIT).await?;
    }
    let now = cluster.steady(REST, SETTLE_LIMIT).await?;
    let candidate = now.synchronous.first().or(now.replicas.first());
    steps::switchover(
        cluster,
        writer,
        &now,
        Some(*candidate.context("a standby")?),
    )
    .await?;
    let last = cluster.member(first.leader)?;
    if before["synchronous_mode"].is_null() {
        let said = cluster.ctl(&["doctor"]).await?.1;
        let said = Vec::from_iter(said.split_whitespace()).join(" ");
        let awaited = format!("(not yet: {})", last.name);
        let announced = [awaited.as_str(), "one round trip", "synchronous_mode=false"];
        ensure!(announced.iter().all(|text| said.contains(*text)), "{said}");
    }
    end_agent(last).await?;
    cluster
        .key_until(&format!("members/{}", last.name), "gone", Value::is_null)
        .await?;
    tokio::time::sleep(WATCHED / 2).await;
    ensure!(
        cluster.dynamic().await? == *before,
        "{}",
        cluster.dynamic().await?
    );
    last.exchange(Software::Own)?;
    last.start()?;
    cluster.settle(SETTLE_LIMIT).await.map(drop)
}
