//! The two outcomes of a switchover.

use super::{ends, is_over, loses_nothing, start};
use anyhow::ensure;
use chaos_tests::cluster_test;
use chaos_tests::pgbench::Pgbench;

#[test]
fn clients_of_pgbouncer_get_no_error_in_a_swap_there_and_back() {
    cluster_test("site_swap", async {
        let sites = start().await?;
        let swap = sites.settle().await?;
        let before = swap.from.cluster.key("config").await?;
        ends(
            swap.run(&["--dry-run"]).await?,
            true,
            "Promote the other site",
        )?;
        ensure!(swap.from.cluster.key("config").await? == before);
        let clients = Pgbench::new(&swap.from.cluster, sites.bouncer.port).await?;
        let swaps = loses_nothing(&sites, async {
            for _ in 0..2 {
                let swap = sites.settle().await?;
                ends(swap.run(&[]).await?, true, "No commit was lost")?;
                ends(swap.run(&[]).await?, true, "has the primary already")?;
                is_over(&sites, swap, true).await?;
            }
            Ok(())
        });
        let ((), noticed) = clients.during(swaps).await?;
        ensure!(noticed.errors.is_empty(), "{noticed:?}");
        Ok(())
    });
}

#[test]
fn the_primary_stays_when_the_link_is_cut_before_or_during_the_demotion() {
    cluster_test("site_link_cut", async {
        let sites = start().await?;
        let swap = sites.settle().await?;
        // The delay ensures that the shutdown follows the cut.
        let slow = serde_json::json!({"postgresql": {"before_stop": "sleep 1", "parameters": {"wal_sender_timeout": "5s"}}});
        swap.primary.reconfigure(&slow).await?;
        loses_nothing(&sites, async {
            sites.wal.cut(true);
            ends(
                swap.run(&["--timeout", "1"]).await?,
                false,
                "has not caught up",
            )?;
            sites.wal.cut(false);
            let run = swap.watch(&["--timeout", "10"], |line, _| {
                if line.starts_with("[3/") {
                    sites.wal.cut(true);
                }
                Ok(())
            });
            ends(run.await?, false, "was cancelled")?;
            sites.wal.cut(false);
            is_over(&sites, swap, false).await
        })
        .await
    });
}
