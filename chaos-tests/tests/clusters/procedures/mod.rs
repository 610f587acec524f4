//! `gardenctl upgrade` and `gardenctl restore`. The upgrades need PostgreSQL 18.

mod clients;
mod copies;
mod files;
mod interruptions;
mod lived_in;
mod restore;
mod upgrade;
mod way_back;

use anyhow::{Result, ensure};
use chaos_tests::procedures::whole;
use chaos_tests::steps::SETTLE_LIMIT;
use chaos_tests::{Builder, Cluster, Ledger, Writer, checker};
use std::time::Instant;

fn builder() -> Result<Builder> {
    Ok(Builder::from_environment()?.quick().etcds(1))
}

/// Runs a command that must fail with this text, and returns its output.
async fn refused(cluster: &Cluster, args: &[&str], text: &str) -> Result<String> {
    let (status, printed) = cluster.ctl(args).await?;
    ensure!(
        !status.success() && printed.contains(text),
        "{args:?} should fail with {text:?}: {printed}"
    );
    Ok(printed)
}

/// Starts a writer, and waits for its first commit.
async fn writer(cluster: &Cluster) -> Result<Writer> {
    whole(cluster)
        .await?
        .sql(&format!(
            "DROP TABLE IF EXISTS {}",
            chaos_tests::workload::TABLE
        ))
        .await?;
    let writer = Writer::through_haproxy(cluster).await?;
    writer.wait_ack_after(Instant::now(), SETTLE_LIMIT).await?;
    Ok(writer)
}

/// Checks that the cluster is whole, and has every acknowledged row.
async fn has_rows(cluster: &Cluster, ledger: Ledger) -> Result<()> {
    let (acknowledged, port) = (ledger.acks.len(), whole(cluster).await?.postgres_port);
    let lost = checker::missing(port, &[ledger]).await?;
    ensure!(
        acknowledged > 0 && lost == 0,
        "{lost} of {acknowledged} rows are lost"
    );
    Ok(())
}

const VERSION: &str = "SELECT current_setting('server_version_num')::int / 10000";

async fn runs_version(cluster: &Cluster, version: &str) -> Result<()> {
    for member in cluster.members() {
        member.sql_until(VERSION, version).await?;
    }
    Ok(())
}
