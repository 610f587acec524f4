//! Obstacles end the command before the primary stops.

use super::{ends, is_over, start};
use anyhow::ensure;
use chaos_tests::{cluster_test, session};
use serde_json::json;

#[test]
fn each_obstacle_is_named_while_the_primary_keeps_running() {
    cluster_test("site_refusals", async {
        let sites = start().await?;
        let swap = sites.settle().await?;
        let postmaster = swap.primary.postmaster();
        let own = swap.primary.config.display().to_string();
        let unused = (sites.bouncer.port + 1).to_string();
        for (options, text) in [
            (["--to", "missing.yml"], "the file of --to"),
            (["--to", &own], "neither site is a standby cluster"),
            (["--primary-slot-name", "typo"], "no permanent slot typo"),
            (["--port", &unused], "accepts no connection"),
            (["--timeout", "100"], "query_wait_timeout"),
        ] {
            ends(swap.run(&options).await?, false, text)?;
        }
        swap.to.cluster.patch(json!({"pause": true})).await?;
        ends(swap.run(&[]).await?, false, "the other site is paused")?;
        swap.to.cluster.patch(json!({"pause": null})).await?;

        swap.to
            .cluster
            .patch(json!({"synchronous_mode": false}))
            .await?;
        ends(
            swap.run(&["--dry-run"]).await?,
            true,
            "commits are synchronous here",
        )?;
        swap.to
            .cluster
            .patch(json!({"synchronous_mode": "quorum"}))
            .await?;
        let (_, printed) = swap.run(&["--dry-run"]).await?;
        ensure!(!printed.contains("Warning: commits"), "{printed}");

        let stuck = session::client(sites.bouncer.port).await?;
        stuck.batch_execute("BEGIN; SELECT 1").await?;
        ends(swap.run(&[]).await?, false, "transactions are still open")?;
        stuck.batch_execute("COMMIT").await?;

        sites.bouncer.command("PAUSE postgres").await?;
        ends(swap.run(&["--dry-run"]).await?, true, "is paused already")?;
        sites.bouncer.command("RESUME postgres").await?;

        let rules = json!({"postgresql": {"pg_hba": ["local all all trust", "host all all 127.0.0.1/32 scram-sha-256"]}});
        swap.standby_leader.reconfigure(&rules).await?;
        swap.standby_leader
            .sql_until("SELECT count(*) FROM pg_hba_file_rules", "2")
            .await?;
        ends(swap.run(&[]).await?, false, "refuses replication")?;
        ensure!(
            swap.primary.postmaster() == postmaster,
            "the primary was restarted"
        );
        is_over(&sites, swap, false).await
    });
}

#[test]
fn other_settings_are_named_and_the_archive_catches_up_before_the_primary_stops() {
    cluster_test("site_archive", async {
        let builder = chaos_tests::Builder::from_environment()?.quick().configure(|settings| {
            let parameters = json!({"archive_mode": "on", "archive_command": "while test -e $HOME/slow; do sleep 0.2; done"});
            settings.dynamic = json!({"postgresql": {"parameters": parameters}});
            settings.local = json!({"bootstrap": {"initdb": [{"wal-segsize": "1"}]}});
        });
        let sites = chaos_tests::sites::Sites::start(builder).await?;
        let swap = sites.settle().await?;
        let postmaster = swap.primary.postmaster();
        swap.to
            .cluster
            .patch(json!({"postgresql": {"parameters": {"archive_command": "true"}}}))
            .await?;
        swap.standby_leader
            .sql_until("SHOW archive_command", "true")
            .await?;
        std::fs::write(swap.primary.dir.join("slow"), "")?;
        for n in 0..4 {
            swap.primary
                .sql(&format!(
                    "CREATE UNLOGGED TABLE cache{n} AS SELECT pg_switch_wal()"
                ))
                .await?;
        }
        let outcome = swap.run(&["--timeout", "8"]).await?;
        ensure!(
            swap.primary.postmaster() == postmaster,
            "the primary was stopped"
        );
        for text in [
            "the archive does not catch up",
            "no WAL would be archived",
            "cache0",
        ] {
            ends(outcome.clone(), false, text)?;
        }
        std::fs::remove_file(swap.primary.dir.join("slow"))?;
        for member in swap.from.cluster.members() {
            member
                .reconfigure(&json!({"garden": {"restore_method": "false $DATA_DIR"}}))
                .await?;
        }
        swap.from
            .cluster
            .ctl(&["restore", "--to", "latest"])
            .await?;
        ends(swap.run(&[]).await?, false, "a restore is unfinished")
    });
}
