//! An owner who manages commits in another way gets no `synchronous_mode`, until that changes.

use super::WATCHED;
use anyhow::{Context, Result, ensure};
use chaos_tests::steps::BOOTSTRAP_LIMIT;
use chaos_tests::{Builder, Cluster, cluster_test, wait};
use serde_json::json;

/// Waits until `doctor` gives this reason, and checks that the key stays missing.
async fn stays_off(cluster: &Cluster, why: &str) -> Result<()> {
    wait::until(why, BOOTSTRAP_LIMIT, || async {
        let said = cluster
            .ctl(&["doctor"])
            .await
            .map_err(|error| format!("{error:#}"))?
            .1;
        let said = Vec::from_iter(said.split_whitespace()).join(" ");
        said.contains(why).then_some(()).ok_or(said)
    })
    .await?;
    tokio::time::sleep(WATCHED / 2).await;
    let config = cluster.dynamic().await?;
    ensure!(config["synchronous_mode"].is_null(), "{why}: {config}");
    Ok(())
}

#[test]
fn own_names_a_lowered_level_and_a_delayed_standby_keep_the_key_missing() {
    cluster_test("default_declined", async {
        let builder = Builder::from_environment()?.quick().members(2).etcds(1);
        let builder = builder.configure(|settings| settings.synchronous_mode = json!(false));
        let cluster = builder.start().await?;
        let now = cluster.settle(BOOTSTRAP_LIMIT).await?;
        let leader = cluster.member(now.leader)?;
        let standby = cluster.member(*now.replicas.first().context("a standby")?)?;
        let alter = async |change: &str| {
            leader.sql(&format!("ALTER SYSTEM {change}")).await?;
            leader.sql("SELECT pg_reload_conf()").await
        };
        let delay = |delay: &str| json!({"postgresql": {"recovery_conf": {"recovery_min_apply_delay": delay}}});

        alter("SET synchronous_standby_names = '*'").await?;
        leader
            .sql_until("SELECT sync_state FROM pg_stat_replication", "sync")
            .await?;
        tokio::time::sleep(WATCHED / 2).await;
        cluster.patch(json!({"synchronous_mode": null})).await?;
        stays_off(&cluster, "because synchronous_standby_names is set").await?;
        ensure!(leader.sql("SHOW synchronous_standby_names").await? == "*");

        alter("SET synchronous_commit = local").await?;
        alter("RESET synchronous_standby_names").await?;
        stays_off(&cluster, "because synchronous_commit is off or local").await?;

        standby.reconfigure(&delay("1h")).await?;
        let key = format!("members/{}", standby.name);
        cluster
            .key_until(&key, "the delay", |record| {
                record["garden_choices"] == json!(["delayed"])
            })
            .await?;
        alter("RESET synchronous_commit").await?;
        stays_off(
            &cluster,
            "all members but one are nosync, nofailover or delayed",
        )
        .await?;

        standby.reconfigure(&delay("0")).await?;
        cluster
            .key_until("config", "quorum", |config| {
                config["synchronous_mode"] == "quorum"
            })
            .await?;
        standby.check_until("/quorum", 200).await
    });
}
