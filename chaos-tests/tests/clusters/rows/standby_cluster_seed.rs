//! A standby cluster that begins with a restored base backup, and keeps up with the settings of its source.

use anyhow::{Result, ensure};
use chaos_tests::steps::BOOTSTRAP_LIMIT;
use chaos_tests::{Builder, Cluster, Member, cluster_test};
use serde_json::json;

#[test]
fn a_standby_cluster_begins_with_a_backup_and_survives_raised_settings() {
    cluster_test("standby_cluster_seed", async {
        let single = || {
            let builder = Builder::from_environment()?.quick().etcds(1).members(1);
            anyhow::Ok(builder.configure(|settings| settings.synchronous_mode = json!(false)))
        };
        let main = single()?.start().await?;
        main.settle(BOOTSTRAP_LIMIT).await?;
        let primary = main.member(0)?;
        let section =
            json!({"standby_cluster": {"host": "127.0.0.1", "port": primary.postgres_port}});
        let second = single()?
            .configure(|settings| settings.dynamic = section)
            .prepare()?;
        let standby = second.member(0)?;
        restore(&second, primary, standby)?;
        second.start_etcd().await?;
        standby.start()?;
        standby.check_until("/standby-leader", 200).await?;
        standby.streams_from(primary.postgres_port).await?;

        main.patch(json!({"postgresql": {"parameters": {"max_connections": 150}}}))
            .await?;
        let written = "SELECT setting FROM pg_file_settings WHERE name = 'max_connections' ORDER BY seqno DESC";
        primary.sql_until(written, "150").await?;
        main.ctl_ok(&["restart", "garden", "--force"]).await?;
        primary.sql_until("SHOW max_connections", "150").await?;
        primary.sql("CREATE TABLE later AS SELECT 1 AS n").await?;
        standby.sql_until("SELECT count(*) FROM later", "1").await?;
        standby.sql_until("SHOW max_connections", "150").await?;
        standby.check_until("/standby-leader", 200).await
    });
}

fn restore(cluster: &Cluster, from: &Member, to: &Member) -> Result<()> {
    let args = [
        "--checkpoint=fast".to_owned(),
        "--write-recovery-conf".to_owned(),
        format!("--port={}", from.postgres_port),
        format!("--pgdata={}", to.data_dir().display()),
        "--dbname=host=127.0.0.1 user=replicator password=replicator-secret".to_owned(),
    ];
    let (status, said) = cluster.postgres_program("pg_basebackup", &args.map(Into::into))?;
    ensure!(status.success(), "{said}");
    let stored = to.data_dir().join("patroni.dynamic.json");
    if stored.exists() {
        std::fs::remove_file(stored)?;
    }
    Ok(())
}
