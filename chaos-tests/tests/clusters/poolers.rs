//! Tests with a real PgBouncer, which the agents pause during planned changes of the primary so that clients wait.

use anyhow::{Context, Result, ensure};
use chaos_tests::pgbench::Pgbench;
use chaos_tests::pgbouncer::{self, PgBouncer};
use chaos_tests::steps::{BOOTSTRAP_LIMIT, SETTLE_LIMIT};
use chaos_tests::{Builder, Cluster, cluster_test, session};
use nix::sys::signal::Signal;
use serde_json::json;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

/// A cluster with quorum commits that HAProxy routes to.
async fn cluster(local: serde_json::Value) -> Result<Cluster> {
    let builder = Builder::from_environment()?.quick().etcds(1);
    let builder = builder.configure(|settings| {
        settings.synchronous_mode = json!("quorum");
        settings.local = local;
    });
    let cluster = pgbouncer::configure(builder).start().await?;
    let settled = cluster.settle(BOOTSTRAP_LIMIT).await?;
    cluster.routed(&settled).await?;
    Ok(cluster)
}

/// Returns what `gardenctl` has printed, and the candidate.
async fn switchover(cluster: &Cluster, more: &[&str]) -> Result<(String, usize)> {
    let settled = cluster.settle(SETTLE_LIMIT).await?;
    // The last leader streams a moment before it is synchronous.
    let next = *settled
        .synchronous
        .first()
        .context("a synchronous standby")?;
    let name = cluster.member(next)?.name.as_str();
    let args = [&["switchover", "--force", "--candidate", name], more].concat();
    Ok((cluster.ctl_asks(&args).await?, next))
}

/// Schedules a switchover, and waits until it has happened and PgBouncer was paused for it.
async fn scheduled_switchover(cluster: &Cluster) -> Result<()> {
    let leader = cluster.member(cluster.settle(SETTLE_LIMIT).await?.leader)?;
    let before = leader.document("/garden").await?;
    let at = SystemTime::now().duration_since(UNIX_EPOCH)? + Duration::from_secs(8);
    let at = proto::time::WallTime(i64::try_from(at.as_millis())?).to_iso();
    let (printed, next) = switchover(cluster, &["--scheduled", &at]).await?;
    ensure!(printed.contains("Switchover scheduled"), "{printed}");
    cluster.led_by(next).await?;
    let has_new_hold = |found: &serde_json::Value| {
        let hold = &found["client_hold"];
        hold["started_at"] != before["client_hold"]["started_at"]
            && hold["paused"] == json!([])
            && hold["not_covered"] == json!([])
    };
    let leader = cluster.member(next)?;
    leader
        .shows("/garden", "a new, finished hold", has_new_hold)
        .await?;
    Ok(())
}

async fn restart_leader(cluster: &Cluster, more: &[&str]) -> Result<String> {
    let leader = cluster.member(cluster.settle(SETTLE_LIMIT).await?.leader)?;
    let args = [&["restart", "garden", &leader.name, "--force"], more].concat();
    Ok(cluster.ctl(&args).await?.1)
}

async fn wait_for_another(cluster: &Cluster, old: &str) -> Result<usize> {
    chaos_tests::wait::until("another primary", SETTLE_LIMIT, || async {
        for (index, member) in cluster.members().iter().enumerate() {
            if member.name != old && member.check("/primary").await == Some(200) {
                return Ok(index);
            }
        }
        Err(String::from("there is none"))
    })
    .await
}

#[test]
fn an_open_transaction_is_reported_and_blocks_a_change_without_the_now_option() {
    cluster_test("open_transaction", async {
        let cluster = cluster(json!(null)).await?;
        let bouncer = PgBouncer::start(&cluster, 0).await?;
        pgbouncer::register(&cluster, &[&bouncer]).await?;
        let clients = Pgbench::new(&cluster, bouncer.port).await?;
        let requests = async {
            let stuck = session::client(bouncer.port).await?;
            stuck.batch_execute("BEGIN; SELECT 1").await?;
            // The open transaction blocks both requests. The first may detect it only after pausing PgBouncer, the
            // second before.
            let refusals = [
                switchover(&cluster, &[]).await?.0,
                restart_leader(&cluster, &[]).await?,
            ];
            for printed in refusals {
                let named = printed.contains("application \"chaos\", idle in transaction");
                ensure!(named && printed.contains("--now"), "{printed}");
            }
            stuck.batch_execute("SELECT 1").await?;
            let (printed, next) = switchover(&cluster, &["--now"]).await?;
            ensure!(printed.contains("not covered: a transaction"), "{printed}");
            cluster.led_by(next).await?;
            ensure!(stuck.batch_execute("COMMIT").await.is_err());
            Ok(())
        };
        let ((), noticed) = clients.during(requests).await?;
        ensure!(noticed.errors.is_empty(), "{noticed:?}");
        Ok(())
    });
}

#[test]
fn clients_continue_when_the_pausing_agent_is_killed() {
    cluster_test("pauser_killed", async {
        // This script runs between the PAUSE and the stop of PostgreSQL.
        let cluster = cluster(json!({"postgresql": {"before_stop": "sleep 5"}})).await?;
        let bouncer = PgBouncer::start(&cluster, 0).await?;
        pgbouncer::register(&cluster, &[&bouncer]).await?;
        let clients = Pgbench::new(&cluster, bouncer.port).await?;
        let leader = cluster.member(cluster.settle(SETTLE_LIMIT).await?.leader)?;
        let killed = async {
            leader.signal_agent(Signal::SIGTERM)?;
            leader.logs("holding the clients of postgres").await?;
            leader.signal_agent(Signal::SIGKILL)
        };
        // `during` returns only when the clients commit again.
        let ((), noticed) = clients.during(killed).await?;
        println!("{noticed:?}");
        leader.start()?;
        cluster.settle(SETTLE_LIMIT).await?;
        let hold = cluster.key("hold").await?.unwrap_or_default();
        ensure!(hold.contains(r#""paused":[]"#), "{hold}");
        Ok(())
    });
}

#[test]
fn doctor_names_settings_that_stall_clients_and_such_poolers_are_left_out() {
    cluster_test("pooler_advice", async {
        let cluster = cluster(json!(null)).await?;
        let settings = "pool_mode = session\nquery_wait_timeout = 5\nquery_timeout = 4";
        let careless = PgBouncer::start_with(&cluster, 0, settings).await?;
        pgbouncer::register(&cluster, &[&careless]).await?;
        let entry =
            |port: u16| json!({"console": format!("127.0.0.1:{port}"), "databases": ["postgres"]});
        let poolers = [entry(careless.port), entry(careless.port + 1)];
        let change = json!({"garden": {"poolers": poolers}});
        cluster.patch(change).await?;
        let (printed, next) = switchover(&cluster, &[]).await?;
        for left_out in ["uses session pooling", "the console is unreachable"] {
            ensure!(printed.contains(left_out), "{printed}");
        }
        cluster.led_by(next).await?;
        let (_, printed) = cluster.ctl(&["doctor"]).await?;
        for finding in [
            "server_login_retry is 15 s",
            "query_wait_timeout is 5 s",
            "query_timeout is 4 s",
            "uses session pooling",
            "the console is unreachable",
        ] {
            ensure!(printed.contains(finding), "{finding}: {printed}");
        }
        Ok(())
    });
}

#[test]
fn doctor_names_a_pooler_without_prepared_statements() {
    cluster_test("pooler_unprepared", async {
        let cluster = cluster(json!(null)).await?;
        let bouncer = PgBouncer::start(&cluster, 0).await?;
        // Versions before 1.21 refuse the name, and behave as with 0.
        let _ = bouncer.command("SET max_prepared_statements = 0").await;
        pgbouncer::register(&cluster, &[&bouncer]).await?;
        bouncer.serves().await?;
        let (_, printed) = cluster.ctl(&["doctor"]).await?;
        ensure!(printed.contains("max_prepared_statements"), "{printed}");
        Ok(())
    });
}

/// Waits until `/hold` shows a finished hold.
pub async fn resumed(cluster: &Cluster) -> Result<()> {
    let is_over = |hold: &serde_json::Value| hold["paused"] == json!([]);
    cluster
        .key_until("hold", "no paused pooler", is_over)
        .await?;
    Ok(())
}

#[test]
fn a_wildcard_database_without_clients_is_resumed_unless_an_operator_has_paused_it() {
    cluster_test("wildcard_database", async {
        // During this script, PgBouncer removes the paused database from `SHOW DATABASES`.
        let cluster = cluster(json!({"postgresql": {"before_stop": "sleep 1"}})).await?;
        let bouncer = PgBouncer::with_wildcard(&cluster).await?;
        pgbouncer::register(&cluster, &[&bouncer]).await?;
        let (_, unused) = cluster.ctl(&["doctor"]).await?;
        bouncer.serves().await?;
        let (printed, next) = switchover(&cluster, &[]).await?;
        ensure!(!printed.contains("not covered"), "{printed}");
        cluster.routed(&cluster.led_by(next).await?).await?;
        resumed(&cluster).await?;
        bouncer.serves().await?;
        ensure!(!unused.contains("unknown to this PgBouncer"), "{unused}");

        bouncer.command("PAUSE postgres").await?;
        tokio::time::sleep(Duration::from_secs(1)).await;
        let (printed, next) = switchover(&cluster, &[]).await?;
        ensure!(printed.contains("is paused already"), "{printed}");
        cluster.led_by(next).await?;
        // This fails unless the database is still paused.
        bouncer.command("RESUME postgres").await
    });
}

#[test]
fn no_process_on_a_shared_port_stays_paused() {
    cluster_test("shared_port", async {
        let cluster = cluster(json!(null)).await?;
        let one = PgBouncer::on_shared_port(&cluster, 0).await?;
        let _two = PgBouncer::on_shared_port(&cluster, 1).await?;
        pgbouncer::register(&cluster, &[&one]).await?;
        let switch = async || {
            let (printed, next) = switchover(&cluster, &[]).await?;
            cluster.routed(&cluster.led_by(next).await?).await?;
            resumed(&cluster).await?;
            one.serves().await.map(|()| printed)
        };
        for printed in [switch().await?, cluster.ctl(&["doctor"]).await?.1] {
            ensure!(printed.contains("so_reuseport"), "{printed}");
        }

        // The declaration is false here, as it is while PgBouncer is replaced without downtime.
        let console = format!("127.0.0.1:{}", one.port);
        let entry = json!({"console": console, "databases": ["postgres"], "single_process": true});
        cluster
            .patch(json!({"garden": {"poolers": [entry]}}))
            .await?;
        for member in cluster.members() {
            let is_content = |found: &serde_json::Value| found["poolers"] == json!([]);
            member
                .shows("/garden/logins", "no finding", is_content)
                .await?;
        }
        for _ in 0..3 {
            let printed = switch().await?;
            ensure!(!printed.contains("not covered"), "{printed}");
        }
        Ok(())
    });
}

/// `./deploy/test --full` runs these.
mod quick {
    use super::*;

    #[test]
    fn clients_see_no_error_in_switchovers_a_restart_and_a_stop_of_the_leader() {
        cluster_test("held_clients", async {
            let cluster = cluster(json!(null)).await?;
            let one = PgBouncer::start(&cluster, 0).await?;
            let two = PgBouncer::start(&cluster, 1).await?;
            pgbouncer::register(&cluster, &[&one, &two]).await?;
            let changes = async {
                for _ in 0..2 {
                    let (printed, next) = switchover(&cluster, &[]).await?;
                    println!("{printed}");
                    ensure!(printed.contains("clients were held for"), "{printed}");
                    ensure!(!printed.contains("not covered"), "{printed}");
                    cluster.led_by(next).await?;
                }
                scheduled_switchover(&cluster).await?;
                let printed = restart_leader(&cluster, &[]).await?;
                ensure!(printed.contains("clients were held for"), "{printed}");
                let leader = cluster.member(cluster.settle(SETTLE_LIMIT).await?.leader)?;
                leader.signal_agent(Signal::SIGTERM)?;
                let next = wait_for_another(&cluster, &leader.name).await?;
                let hold = cluster.member(next)?.document("/garden").await?;
                ensure!(hold["client_hold"]["change"] == "stop", "{hold}");
                Ok(())
            };
            let first = Pgbench::new(&cluster, one.port).await?;
            let second = Pgbench::new(&cluster, two.port).await?;
            let (((), inner), outer) = first.during(second.during(changes)).await?;
            println!("{inner:?} {outer:?}");
            ensure!(inner.errors.is_empty(), "{inner:?}");
            ensure!(outer.errors.is_empty(), "{outer:?}");
            Ok(())
        });
    }
}
