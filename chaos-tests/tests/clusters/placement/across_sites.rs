//! node1 and node2 are in one site, node3 and node4 in another, and etcd is in neither.

use crate::networked::{Fixture, scene_with};
use anyhow::{Result, ensure};
use chaos_tests::exclusivity::boot_time;
use chaos_tests::steps::{REST, SETTLE_LIMIT};
use chaos_tests::{Builder, wait};
use serde_json::{Value, json};
use std::time::{Duration, Instant};

type Site = [usize; 2];

const EAST: Site = [0, 1];
const WEST: Site = [2, 3];

/// Longer than `garden.patience`, after which a local standby would fill in.
const WATCHED: Duration = Duration::from_secs(8);

fn in_two_sites(dynamic: Value, body: impl AsyncFnOnce(Fixture) -> Result<()>) {
    let place = |builder: Builder| {
        let site = |index| json!({"site": if index < 2 { "east" } else { "west" }});
        Ok((0..4).fold(builder, |builder, index| builder.node(index, site(index))))
    };
    scene_with(4, dynamic, place, async |scene| {
        waits_for(&scene, WEST).await?;
        body(scene).await
    });
}

fn strictly(mode: Value) -> Value {
    json!({"synchronous_mode": mode, "synchronous_mode_strict": true, "synchronous_cross_site": "remote_only"})
}

fn is_in(key: &Value, site: Site) -> bool {
    let is_there = |name: &str| site.iter().any(|n| name == format!("node{}", n + 1));
    (key["sync_standby"].as_str()).is_some_and(|names| names.split(',').all(is_there))
}

/// Waits until `/sync` lists standbys of this site only.
async fn waits_for(scene: &Fixture, site: Site) -> Result<()> {
    let fits = |key: &Value| is_in(key, site);
    scene.cluster.key_until("sync", "one site", fits).await?;
    Ok(())
}

fn cut_the_link(scene: &Fixture) -> Result<()> {
    for one in EAST {
        (WEST.iter()).try_for_each(|other| scene.network.part(one, *other))?;
    }
    Ok(())
}

fn lose(scene: &Fixture, site: Site) -> Result<()> {
    site.iter().try_for_each(|n| scene.member(*n)?.lose())
}

fn bring_back(scene: &Fixture, site: Site) -> Result<()> {
    scene.network.heal()?;
    site.iter().try_for_each(|n| scene.member(*n)?.start())
}

/// Waits until the metric of the alert has this value on node1.
async fn alert_is(scene: &Fixture, value: &str) -> Result<()> {
    let node1 = scene.member(0)?;
    wait::until("the metric", SETTLE_LIMIT, || async {
        let page = node1.ask("GET", "/metrics", None).await;
        let page = page.map_err(|err| err.to_string())?.body;
        let mut lines = page.lines();
        let series = lines.find(|line| line.starts_with("garden_agent_commits_without_other_site"));
        let fits = series.is_some_and(|series| series.ends_with(value));
        fits.then_some(()).ok_or(format!("{series:?}"))
    })
    .await
}

async fn doctor_says(scene: &Fixture, text: &str) -> Result<()> {
    wait::until(text, SETTLE_LIMIT, || async {
        let said = scene.cluster.ctl(&["doctor"]).await;
        let said = said.map_err(|err| err.to_string())?.1;
        let words = Vec::from_iter(said.split_whitespace()).join(" ");
        words.contains(text).then_some(()).ok_or(said)
    })
    .await
}

/// The link fails, and two seconds later the leader's site does. A new cluster needs no setting for that.
fn either_site_is_lost(mode: Value) {
    in_two_sites(json!({"synchronous_mode": mode}), async |scene| {
        for (lost, left) in [(EAST, WEST), (WEST, EAST)] {
            cut_the_link(&scene)?;
            tokio::time::sleep(Duration::from_secs(2)).await;
            lose(&scene, lost)?;
            let at = Instant::now();
            scene.writes_on(&left).await?;
            println!("the other site writes {:?} after the loss", at.elapsed());
            bring_back(&scene, lost)?;
            scene.cluster.steady(REST, SETTLE_LIMIT).await?;
            waits_for(&scene, lost).await?;
        }
        scene.finish().await
    });
}

#[test]
fn the_loss_of_either_site_needs_no_operator_and_loses_nothing_with_quorum() {
    either_site_is_lost(json!("quorum"));
}

#[test]
fn the_loss_of_either_site_needs_no_operator_and_loses_nothing_in_mode_on() {
    either_site_is_lost(json!(true));
}

fn the_remote_site_dies_and_returns(mode: Value) {
    in_two_sites(json!({"synchronous_mode": mode}), async |scene| {
        alert_is(&scene, " 0").await?;
        cut_the_link(&scene)?;
        let at = Instant::now();
        lose(&scene, WEST)?;
        scene.writes_on(&[0]).await?;
        println!("commits resume after {:?}", at.elapsed());
        waits_for(&scene, EAST).await?;
        // The alert must outlast the keys of the lost members.
        wait::until("their keys expire", SETTLE_LIMIT, || async {
            let keys = (
                scene.cluster.key("members/node3").await,
                scene.cluster.key("members/node4").await,
            );
            matches!(keys, (Ok(None), Ok(None)))
                .then_some(())
                .ok_or(format!("{keys:?}"))
        })
        .await?;
        alert_is(&scene, " 1").await?;
        doctor_says(&scene, "site east alone can acknowledge a commit").await?;

        bring_back(&scene, WEST)?;
        let (began, mut key) = (Instant::now(), Value::Null);
        while !is_in(&key, WEST) {
            key = chaos_tests::store::document(&scene.cluster, "sync").await?;
            ensure!(key["sync_standby"].is_string(), "/sync is empty: {key}");
            ensure!(began.elapsed() < SETTLE_LIMIT, "{key}");
            tokio::time::sleep(Duration::from_millis(2)).await;
        }
        alert_is(&scene, " 0").await?;
        scene.finish().await
    });
}

#[test]
fn a_local_standby_fills_in_and_leaves_without_emptying_sync_with_quorum() {
    the_remote_site_dies_and_returns(json!("quorum"));
}

#[test]
fn a_local_standby_fills_in_and_leaves_without_emptying_sync_in_mode_on() {
    the_remote_site_dies_and_returns(json!(true));
}

/// Demands that the members of this site acknowledge nothing for a while.
async fn commits_wait(scene: &Fixture, site: Site, from: Duration) -> Result<()> {
    doctor_says(
        scene,
        "commits wait, because synchronous_cross_site is remote_only",
    )
    .await?;
    tokio::time::sleep(WATCHED).await;
    let acked = site.map(|n| scene.probes.acked_since(n, from));
    ensure!(acked == [0, 0], "acknowledged within one site: {acked:?}");
    Ok(())
}

/// Strict mode is only implied here. The new leader inherits a `/sync` that lists its neighbour.
#[test]
fn under_strict_remote_only_no_site_commits_alone_even_after_a_failover() {
    in_two_sites(strictly(json!("quorum")), async |scene| {
        let unset = json!({"synchronous_mode_strict": null});
        scene.cluster.patch(unset).await?;
        let has_served = |list: &Value| (1..=4).all(|n| list[format!("node{n}")]["served"] == true);
        scene.cluster.key_until("joined", "all", has_served).await?;
        lose(&scene, WEST)?;
        // A commit that the lost site has confirmed may still be on its way to the client.
        tokio::time::sleep(Duration::from_secs(2)).await;
        commits_wait(&scene, EAST, boot_time()).await?;
        bring_back(&scene, WEST)?;
        scene.cluster.steady(REST, SETTLE_LIMIT).await?;
        scene.writes_on(&[0]).await?;

        let from = boot_time();
        lose(&scene, EAST)?;
        let has_moved = |key: &Value| key["leader"] == "node3" || key["leader"] == "node4";
        scene
            .cluster
            .key_until("sync", "a failover", has_moved)
            .await?;
        commits_wait(&scene, WEST, from).await?;
        scene.member(1)?.start()?;
        scene.writes_on(&WEST).await?;
        scene.member(0)?.start()?;
        scene.finish().await
    });
}

fn the_neighbour_takes_over(dynamic: Value) {
    in_two_sites(dynamic, async |scene| {
        let args = ["switchover", "--candidate", "node2", "--force"];
        scene.cluster.ctl_ok(&args).await?;
        scene.cluster.led_by(1).await?;
        scene.writes_on(&[1]).await?;
        waits_for(&scene, WEST).await?;
        scene.finish().await
    });
}

#[test]
fn a_switchover_to_the_neighbour_succeeds_with_quorum() {
    the_neighbour_takes_over(json!({"synchronous_mode": "quorum"}));
}

#[test]
fn a_switchover_to_the_neighbour_succeeds_in_mode_on() {
    the_neighbour_takes_over(json!({"synchronous_mode": true}));
}

#[test]
fn a_switchover_to_the_neighbour_succeeds_under_strict_remote_only() {
    the_neighbour_takes_over(strictly(json!("quorum")));
}

#[test]
fn a_roll_ends_with_a_leader_that_has_fewer_remote_standbys() {
    let dynamic = json!({"synchronous_mode": "quorum", "synchronous_cross_site": "prefer_remote"});
    let place = |builder: Builder| {
        let site = |index| json!({"site": if index == 0 { "east" } else { "west" }});
        Ok((0..3).fold(builder, |builder, index| builder.node(index, site(index))))
    };
    scene_with(3, dynamic, place, async |scene| {
        let has_both = |key: &Value| key["sync_standby"] == "node2,node3";
        scene.cluster.key_until("sync", "both", has_both).await?;
        scene.cluster.ctl_ok(&["roll", "--all", "--force"]).await?;
        scene.writes_on(&[1, 2]).await?;
        scene.finish().await
    });
}

#[test]
fn doctor_finds_a_cluster_that_ignores_its_sites_and_a_leader_without_one() {
    in_two_sites(json!({"synchronous_mode": "quorum"}), async |scene| {
        let set = |value: Value| {
            scene
                .cluster
                .patch(json!({"synchronous_cross_site": value}))
        };
        set(Value::Null).await?;
        doctor_says(&scene, "--set synchronous_cross_site=prefer_remote").await?;
        set(json!("local")).await?;
        doctor_says(&scene, "expected any or prefer_remote or remote_only").await?;
        set(json!("prefer_remote")).await?;
        waits_for(&scene, WEST).await?;
        let no_rewind = json!({"postgresql": {"use_pg_rewind": false}});
        scene.cluster.patch(no_rewind).await?;
        doctor_says(&scene, "cannot rejoin without a rewind").await?;
        let node1 = scene.member(0)?;
        let file = std::fs::read_to_string(&node1.config)?;
        std::fs::write(&node1.config, file.replace("site: east\n", ""))?;
        node1.reconfigure(&json!({})).await?;
        doctor_says(&scene, "node1 has no site").await
    });
}
