//! The defaults of commits and rewinds, after a migration from Patroni.

use crate::defaults::adoption::with_and_without_each_key;
use anyhow::{Context, ensure};
use chaos_tests::mixed::Released;
use chaos_tests::steps::BOOTSTRAP_LIMIT;
use chaos_tests::systemd::Systemd;
use chaos_tests::{Software, cluster_test};
use serde_json::json;

with_and_without_each_key!(Released::find().and_then(|found| found.beside_ours(&[0, 1, 2])));

#[test]
fn the_dry_run_announces_quorum_until_the_owner_has_chosen() {
    let released = Released::find().expect("the released Patroni");
    cluster_test("dry_run_announces", async {
        let builder = released
            .beside_ours(&[0, 1])?
            .members(2)
            .etcds(1)
            .defaults();
        let builder = builder.configure(|settings| {
            settings.synchronous_mode = json!(false);
            settings.dynamic = json!({"ttl": 20, "loop_wait": 2, "retry_timeout": 5});
        });
        let cluster = builder.start().await?;
        let leader = cluster.settle(BOOTSTRAP_LIMIT).await?.leader;
        let systemd = Systemd::new(&cluster)?;
        let said = systemd.migrate(&cluster, leader, &["--dry-run"]).await?;
        let announced = [
            "will set it to quorum",
            "one round trip",
            "synchronous_mode=false",
        ];
        ensure!(announced.iter().all(|text| said.contains(text)), "{said}");
        cluster.patch(json!({"synchronous_mode": false})).await?;
        let said = systemd.migrate(&cluster, leader, &["--dry-run"]).await?;
        ensure!(
            said.contains("would do") && !said.contains("quorum"),
            "{said}"
        );

        // A pause stops the dry run, too, and stops the migration before its switchover.
        cluster.patch(json!({"pause": true})).await?;
        let standby = cluster.member(1 - leader)?.name.clone();
        for words in [&["--dry-run"][..], &["--candidate", standby.as_str()][..]] {
            let ended = systemd.migrate(&cluster, leader, words).await;
            let said = format!("{:#}", ended.err().context("the script has ended well")?);
            ensure!(said.contains("is paused: resume it first"), "{said}");
            ensure!(!said.contains("handing leadership over"), "{said}");
        }
        Ok(())
    });
}

#[test]
fn the_migration_stops_at_a_setting_that_would_be_dropped_until_that_is_accepted() {
    let released = Released::find().expect("the released Patroni");
    cluster_test("dry_run_unapplied", async {
        let builder = released.beside_ours(&[0, 1])?.members(2).etcds(1);
        let builder = builder.node(1, json!({"restapi": {"of_a_later_version": 1}}));
        let cluster = builder.start().await?;
        cluster.settle(BOOTSTRAP_LIMIT).await?;
        cluster.patch(json!({"also_later": true})).await?;
        let systemd = Systemd::new(&cluster)?;
        let keys = ["restapi.of_a_later_version", "also_later"];
        for words in [&["--dry-run"][..], &[]] {
            let ended = systemd.migrate(&cluster, 1, words).await;
            let said = format!("{:#}", ended.err().context("the script has ended well")?);
            let fails = |key| {
                said.lines()
                    .any(|line| line.starts_with("FAIL") && line.contains(key))
            };
            ensure!(keys.into_iter().all(fails), "{said}");
            ensure!(cluster.member(1)?.software() == Software::Patroni);
        }
        systemd
            .migrate(&cluster, 1, &["--accept-unapplied"])
            .await?;
        ensure!(cluster.member(1)?.software() == Software::Own);
        Ok(())
    });
}
