//! What the clients of PgBouncer see while the new primary waits for its first standby.

use super::{builder, refused};
use anyhow::{Context, Result, ensure};
use chaos_tests::pgbouncer::{self, PgBouncer};
use chaos_tests::procedures::{Layout, UPGRADE, upgradable, whole};
use chaos_tests::steps::SETTLE_LIMIT;
use chaos_tests::{Cluster, cluster_test, session, wait};
use serde_json::json;
use std::os::unix::fs::PermissionsExt;

/// Starts a cluster of two behind PgBouncer. `prelude` is shell code that runs in its directory before each clone.
async fn pooled(prelude: &str) -> Result<(Cluster, PgBouncer)> {
    let cluster = upgradable(builder()?.members(2), Layout::Packaged).await?;
    let bouncer = PgBouncer::start(&cluster, 0).await?;
    pgbouncer::register(&cluster, &[&bouncer]).await?;
    bouncer.serves().await?;
    let (script, dir) = (cluster.dir().join("clone"), cluster.dir().display());
    let text =
        format!("#!/bin/sh\n(cd {dir}; {prelude}) && exec {dir}/pg18/pg_basebackup \"$@\"\n");
    std::fs::write(&script, text)?;
    std::fs::set_permissions(&script, PermissionsExt::from_mode(0o755))?;
    for member in cluster.members() {
        let change = json!({"postgresql": {"bin_name": {"pg_basebackup": script}}});
        member.reconfigure(&change).await?;
    }
    Ok((cluster, bouncer))
}

/// After a failed login to the server, PgBouncer keeps the queries that wait already, but rejects new ones.
#[test]
fn queries_that_arrive_during_a_long_clone_wait() {
    cluster_test("upgrade_long_clone", async {
        // The second query comes later than the 30 s for which `gardenctl` waits for a route.
        let prelude = "touch node1/early; sleep 36; touch node1/late; sleep 4";
        let (cluster, bouncer) = pooled(prelude).await?;
        let marks = &cluster.member(0)?.dir;
        let query_at = async |mark: &str| {
            let client = session::client(bouncer.port).await?;
            wait::until(mark, 2 * SETTLE_LIMIT, || async {
                marks.join(mark).metadata().map_err(|err| err.to_string())
            })
            .await?;
            let statement = format!("CREATE TABLE {mark} ()");
            client.batch_execute(&statement).await.context(statement)
        };
        let (printed, early, late) = tokio::join!(
            cluster.ctl_ok(&UPGRADE),
            query_at("early"),
            query_at("late")
        );
        let printed = printed?;
        early.and(late).context(printed.clone())?;
        ensure!(printed.contains("accepts clients"), "{printed}");
        Ok(())
    });
}

#[test]
fn a_failed_clone_does_not_leave_pgbouncer_paused() {
    cluster_test("upgrade_failed_clone", async {
        let (cluster, bouncer) = pooled("test -e repaired").await?;
        let command = [&UPGRADE[..], &["--timeout", "10"]].concat();
        let printed = refused(&cluster, &command, "does not stream").await?;
        ensure!(!printed.contains("accepts clients"), "{printed}");
        std::fs::write(cluster.dir().join("repaired"), "")?;
        whole(&cluster).await?;
        wait::until("PgBouncer serves", SETTLE_LIMIT, || async {
            bouncer.serves().await.map_err(|err| format!("{err:#}"))
        })
        .await
    });
}
