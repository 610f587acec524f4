//! Moves the primary between two sites.

mod by_hand;
mod interrupted;
mod quick;
mod refusals;

use anyhow::{Result, ensure};
use chaos_tests::bench::{self, Part};
use chaos_tests::sites::{Sites, Swap};
use chaos_tests::{Builder, cluster_test};
use serde_json::json;

async fn start() -> Result<Sites> {
    let builder = Builder::from_environment()?.quick().configure(|settings| {
        settings.dynamic =
            json!({"postgresql": {"parameters": {"wal_retrieve_retry_interval": "500ms"}}});
    });
    Sites::start(builder).await
}

/// Checks the exit status and a part of the output.
fn ends((succeeded, printed): (bool, String), wanted: bool, text: &str) -> Result<()> {
    println!("{printed}");
    ensure!(
        succeeded == wanted && printed.contains(text),
        "expected {text:?}:\n{printed}"
    );
    Ok(())
}

/// Checks which site has the primary, and that neither a record nor a pause is left.
async fn is_over(sites: &Sites, swap: Swap<'_>, moved: bool) -> Result<()> {
    ensure!(
        std::ptr::eq(sites.settle().await?.from, swap.to) == moved,
        "the wrong site has the primary"
    );
    let config = swap.from.cluster.key("config").await?.unwrap_or_default();
    ensure!(!config.contains("site_switchover"), "{config}");
    sites.bouncer.serves().await
}

async fn loses_nothing(sites: &Sites, event: impl Future<Output = Result<()>>) -> Result<()> {
    ensure!(sites.lost_during(event).await? == 0, "rows are lost");
    Ok(())
}

/// With archiving, a shutdown also begins a new segment.
#[test]
fn a_shutdown_that_outlasts_the_connections_of_haproxy_does_not_prevent_a_swap() {
    cluster_test("site_archiver", async {
        let builder = Builder::from_environment()?.configure(|settings| {
            settings.dynamic = json!({"postgresql": {"parameters": {"archive_mode": "on", "archive_command": "true"}}});
            settings.local = json!({"postgresql": {"before_stop": "sleep 3"}});
        });
        let sites = Sites::start(builder).await?;
        let swap = sites.settle().await?;
        let usual = swap.to.cluster.dynamic().await?;
        interrupted::kill_at(swap, &[], "The other site was disconnected").await?;
        ends(
            swap.run(&["--back"]).await?,
            true,
            "in this site is the primary",
        )?;
        is_over(&sites, swap, false).await?;
        ensure!(
            swap.to.cluster.dynamic().await? == usual,
            "the upstream was not restored"
        );
        loses_nothing(&sites, async {
            ends(swap.run(&[]).await?, true, "now fetches it")?;
            is_over(&sites, swap, true).await
        })
        .await
    });
}

#[test]
fn swaps_under_load_lose_nothing_when_the_link_is_cut_at_random() {
    cluster_test("site_swaps", async {
        let rounds = std::env::var_os("GARDEN_LONG").map_or(10, |_| 30);
        let figures = bench::run(Builder::from_environment()?, &[Part::Sites], rounds, 1).await?;
        for count in [bench::sites::LOST, bench::sites::ERRORS] {
            ensure!(figures.values(count) == [0.0], "{:?}", figures.rows);
        }
        Ok(())
    });
}
