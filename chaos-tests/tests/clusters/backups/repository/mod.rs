//! The settings of `garden.backup`, the repositories that cannot be used, and which cluster writes.

mod adoption;
mod chosen;
mod mistakes;
mod moves;
mod options;
mod own_settings;
mod promoted;
mod quick;
mod writers;

use anyhow::{Result, ensure};
use chaos_tests::backups::{archive_all, has_wal, state_until};
use chaos_tests::procedures::{shell, whole};
use chaos_tests::{Builder, Cluster, Member};
use serde_json::{Value, json};
use std::path::Path;

fn builder(members: u16) -> Result<Builder> {
    let builder = Builder::from_environment()?
        .quick()
        .etcds(1)
        .members(members);
    Ok(builder.configure(|settings| settings.synchronous_mode = json!("quorum")))
}

async fn writes(member: &Member) -> Result<()> {
    let holds = |state: &Value| state["access"] == "writes" && state["error"].is_null();
    state_until(member, "writes", holds).await.map(drop)
}

async fn reads(member: &Member) -> Result<()> {
    let holds = |state: &Value| state["access"]["reads"].is_object();
    state_until(member, "only reads", holds).await.map(drop)
}

/// Waits until the member names this cause, and returns the whole error.
async fn names(member: &Member, cause: &str) -> Result<String> {
    let holds = |state: &Value| state["error"].as_str().is_some_and(|it| it.contains(cause));
    Ok(state_until(member, cause, holds).await?["error"].to_string())
}

/// Checks that the primary's next segment arrives.
async fn archives(primary: &Member, repository: &Path) -> Result<()> {
    let segment = archive_all(primary).await?;
    ensure!(has_wal(repository, &segment), "{segment} is not archived");
    Ok(())
}

/// Checks that the primary's next segment is refused and kept, and returns its name.
async fn keeps_wal(primary: &Member) -> Result<String> {
    let failures = "SELECT failed_count FROM pg_stat_archiver";
    let before = primary.sql(failures).await?;
    primary
        .sql("SELECT pg_create_restore_point('test')")
        .await?;
    let segment = primary
        .sql("SELECT pg_walfile_name(pg_switch_wal())")
        .await?;
    let again = format!("SELECT failed_count > {before} + 1 FROM pg_stat_archiver");
    primary.sql_until(&again, "t").await?;
    let ready = format!("pg_wal/archive_status/{segment}.ready");
    ensure!(
        primary.data_dir().join(ready).exists(),
        "{segment} was discarded"
    );
    Ok(segment)
}

/// Recovers the end of the archive as after the loss of the cluster, and compares the table `orders`.
async fn restores(cluster: &Cluster, repository: &Path, rows: &str) -> Result<()> {
    let leader = whole(cluster).await?;
    archive_all(leader).await?;
    let query = "SELECT 'rows=' || string_agg(n::text, ',' ORDER BY n) || '.' FROM orders";
    let (agent, from) = (cluster.binaries().agent.display(), repository.display());
    let recover = format!(
        "{agent} recover patroni.yml --from {from} --into $PWD/copy --query \"{query}\" && rm -rf copy"
    );
    let printed = shell(leader, &recover)?;
    ensure!(
        printed.contains(&format!("rows={rows}.")),
        "expected {rows}: {printed}"
    );
    Ok(())
}

/// Writes a key as another tool would.
async fn put(cluster: &Cluster, key: &str, value: &str) -> Result<()> {
    let key = format!("/service/{}/{key}", chaos_tests::template::SCOPE);
    chaos_tests::etcd_api::put(&[cluster.ports().etcd], &key, value.as_bytes()).await
}

async fn set(cluster: &Cluster, backup: Value) -> Result<()> {
    cluster.patch(json!({"garden": {"backup": backup}})).await
}
