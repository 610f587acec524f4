//! What the clients of PgBouncer see while the new primary waits for its first standby.

use super::{builder, refused};
use anyhow::{Context, Result, ensure};
use chaos_tests::pgbouncer::{self, PgBouncer};
use chaos_tests::procedures::{Layout, UPGRADE, restorable, spawn_ctl, upgradable, whole};
use chaos_tests::steps::{BOOTSTRAP_LIMIT, SETTLE_LIMIT};
use chaos_tests::{Cluster, cluster_test, session, wait};
use nix::sys::signal::Signal;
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

#[test]
fn an_interrupted_strict_restore_is_described_as_it_is_and_loses_no_waiting_commit() {
    cluster_test("restore_strict", async {
        let cluster = restorable(builder()?).await?;
        let strict = json!({"synchronous_mode_strict": true});
        cluster.patch(strict).await?;
        let bouncer = PgBouncer::start(&cluster, 0).await?;
        pgbouncer::register(&cluster, &[&bouncer]).await?;
        let leader = whole(&cluster).await?;
        let (script, gate) = (cluster.dir().join("clone"), leader.dir.join("gate"));
        let text = format!(
            "#!/bin/sh\ntouch {gate}\nuntil test -e {gate}.open; do sleep 0.1; done\nexec {}/pg_basebackup \"$@\"\n",
            cluster.binaries().postgres.display(),
            gate = gate.display()
        );
        std::fs::write(&script, text)?;
        std::fs::set_permissions(&script, PermissionsExt::from_mode(0o755))?;
        for member in cluster.members() {
            let change = json!({"postgresql": {"bin_name": {"pg_basebackup": script}}});
            member.reconfigure(&change).await?;
        }
        leader.sql("CREATE TABLE orders (n int)").await?;
        let time = leader.sql("SELECT now()").await?;
        leader.sql("INSERT INTO orders VALUES (0)").await?;

        let restore = ["restore", "--to", &time, "--force"];
        let (mut command, output) = spawn_ctl(&cluster, &restore)?;
        let printed = || std::fs::read_to_string(&output).unwrap_or_default();
        wait::until("the first clone", BOOTSTRAP_LIMIT, || async {
            gate.exists().then_some(()).ok_or_else(printed)
        })
        .await?;
        command.signal(Signal::SIGKILL)?;
        let plan = printed();
        let client = session::client(bouncer.port).await?;
        let recover = async {
            for tool in ["list", "explain", "doctor"] {
                let said = cluster.ctl(&[tool]).await?.1;
                let said = Vec::from_iter(said.split_whitespace()).join(" ");
                let misleads = ["gardenctl forget", "paused PgBouncer"];
                let misleads = misleads.iter().any(|text| said.contains(text));
                ensure!(said.contains("has parked node") && !misleads, "{said}");
            }
            std::fs::write(gate.with_extension("open"), "")?;
            cluster.ctl_ok(&restore).await
        };
        let insert = async {
            Ok(client
                .batch_execute("INSERT INTO orders VALUES (1)")
                .await?)
        };
        tokio::try_join!(recover, insert)?;
        ensure!(plan.contains("query_wait_timeout of 120 s"), "{plan}");
        ensure!(
            whole(&cluster)
                .await?
                .sql("SELECT array_agg(n) FROM orders")
                .await?
                == "{1}"
        );
        Ok(())
    });
}
