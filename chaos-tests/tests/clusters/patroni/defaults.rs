//! The defaults of commits and rewinds, after a migration from Patroni.

use crate::defaults::adoption::with_and_without_each_key;
use anyhow::ensure;
use chaos_tests::cluster_test;
use chaos_tests::mixed::Released;
use chaos_tests::steps::BOOTSTRAP_LIMIT;
use chaos_tests::systemd::Systemd;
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
        Ok(())
    });
}
