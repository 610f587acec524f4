//! `restore --to latest` gives up no commit unasked.

use super::{ROWS, Setup, order, refused, start};
use anyhow::{Result, ensure};
use chaos_tests::procedures::{shell, whole};
use chaos_tests::{Cluster, Member, cluster_test};
use serde_json::json;

const LATEST: [&str; 4] = ["restore", "--to", "latest", "--force"];

const REFUSAL: &str = "has committed transactions since the end of the restored copy";

fn psql(cluster: &Cluster, leader: &Member) -> String {
    let (bin, dir) = (cluster.binaries().postgres.display(), leader.dir.display());
    let port = leader.postgres_port;
    format!("{bin}/psql -h {dir} -p {port} -U postgres -At")
}

/// Starts a transaction that inserts `n`, and commits as soon as `file` exists beside the leader's data.
async fn order_when(cluster: &Cluster, leader: &Member, n: u32, file: &str) -> Result<()> {
    let file = leader.dir.join(file).display().to_string();
    let sql = format!(
        "DO $$ BEGIN INSERT INTO orders VALUES ({n}); \
         WHILE (pg_stat_file('{file}', true)).size IS NULL LOOP PERFORM pg_sleep(0.01); END LOOP; END $$"
    );
    std::fs::write(leader.dir.join("open.sql"), sql)?;
    let psql = psql(cluster, leader);
    shell(
        leader,
        &format!("setsid -f {psql} -f open.sql >open.log 2>&1"),
    )?;
    let open = "SELECT count(*) FROM pg_stat_activity WHERE backend_xid IS NOT NULL AND wait_event = 'PgSleep'";
    leader.sql_until(open, "1").await
}

/// The transaction is older than the restore, so the primary has assigned no new transaction ID.
#[test]
fn a_commit_during_the_recovery_is_noticed_before_the_cluster_stops() {
    cluster_test("latest_commit_meanwhile", async {
        let cluster = start(Setup::Agents, 1).await?;
        let leader = whole(&cluster).await?;
        order(leader, 1).await?;
        let since = "SELECT pg_postmaster_start_time()";
        let started = leader.sql(since).await?;
        order_when(&cluster, leader, 2, "data.staged/PG_VERSION").await?;
        let printed = refused(&cluster, &LATEST, REFUSAL).await?;
        ensure!(printed.contains("--accept-short"), "{printed}");
        ensure!(leader.sql(ROWS).await? == "1,2" && leader.sql(since).await? == started);

        cluster.ctl_ok(&["restore", "--back"]).await?;
        order_when(&cluster, leader, 3, "data.staged/PG_VERSION").await?;
        let accepted = [&LATEST[..], &["--accept-short"]].concat();
        cluster.ctl_ok(&accepted).await?;
        ensure!(whole(&cluster).await?.sql(ROWS).await? == "1,2");
        Ok(())
    });
}

#[test]
fn a_commit_just_before_the_shutdown_leads_back_and_a_rollback_does_not() {
    cluster_test("latest_last_commit", async {
        let cluster = start(Setup::Agents, 2).await?;
        let last_words = async |sql: &str| {
            for member in cluster.members() {
                let script = format!("{} -c '{sql}'", psql(&cluster, member));
                let hook = json!({"postgresql": {"before_stop": script}});
                member.reconfigure(&hook).await?;
            }
            anyhow::Ok(())
        };
        let leader = whole(&cluster).await?;
        order(leader, 1).await?;
        last_words("INSERT INTO orders VALUES (2)").await?;
        let standby = cluster.members().iter().find(|it| it.name != leader.name);
        let on_standby = ["--member", standby.map_or("", |it| &it.name)];
        let printed = refused(&cluster, &[&LATEST[..], &on_standby].concat(), REFUSAL).await?;
        ensure!(printed.contains("has its old data"), "{printed}");
        ensure!(whole(&cluster).await?.sql(ROWS).await? == "1,2");

        last_words("BEGIN; INSERT INTO orders VALUES (3); ROLLBACK").await?;
        cluster.ctl_ok(&LATEST).await?;
        ensure!(whole(&cluster).await?.sql(ROWS).await? == "1,2");
        Ok(())
    });
}
