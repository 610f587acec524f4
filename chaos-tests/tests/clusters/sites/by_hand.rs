//! `demote-cluster` and `promote-cluster`.

use super::{ends, loses_nothing, start};
use anyhow::{Context, Result, ensure};
use chaos_tests::cluster_test;
use chaos_tests::sites::Swap;
use std::time::Duration;

/// Returns the final position.
async fn demote(swap: Swap<'_>) -> Result<String> {
    let line = format!("demote-cluster --force {}", swap.to.address);
    let printed = swap
        .from
        .cluster
        .ctl_ok(&Vec::from_iter(line.split(' ')))
        .await?;
    let end = printed
        .split_once("--after ")
        .and_then(|(_, rest)| rest.split('`').next());
    end.map(str::to_owned).context(printed)
}

async fn promote(swap: Swap<'_>, options: &[&str]) -> Result<(bool, String)> {
    let args = [&["promote-cluster", "--force"], options].concat();
    let (status, printed) = swap.to.cluster.ctl(&args).await?;
    Ok((status.success(), printed))
}

#[test]
fn a_plain_promotion_loses_commits_after_a_cut_and_the_final_position_prevents_that() {
    cluster_test("sites_by_hand", async {
        let sites = start().await?;
        let swap = sites.settle().await?;
        loses_nothing(&sites, async {
            let end = demote(swap).await?;
            let list = swap.to.cluster.ctl_ok(&["list"]).await?;
            ensure!(
                list.contains(&format!("has replayed WAL up to {end}")),
                "{list}"
            );
            ends(
                promote(swap, &["--after", &end]).await?,
                true,
                "successfully promoted",
            )
        })
        .await?;
        let swap = sites.settle().await?;
        let lost = sites.lost_during(async {
            sites.wal.cut(true);
            tokio::time::sleep(Duration::from_secs(3)).await;
            let end = demote(swap).await?;
            ends(
                promote(swap, &["--after", &end, "--timeout", "3"]).await?,
                false,
                "has replayed WAL only up to",
            )?;
            ends(promote(swap, &[]).await?, true, "will be lost")?;
            sites.wal.cut(false);
            Ok(())
        });
        ensure!(lost.await? > 0, "the cut link has delivered the commits");
        Ok(())
    });
}
