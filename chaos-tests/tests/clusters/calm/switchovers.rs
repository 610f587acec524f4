//! Clients that could block a switchover for ever, by delaying the old leader's shutdown or the candidate's promotion.

use super::{Fixture, in_background, scene, stop};
use anyhow::{Context, Result, ensure};
use chaos_tests::operate::NOTICED;
use chaos_tests::process::{Launch, Process};
use chaos_tests::template::{SCOPE, SUPERUSER, SUPERUSER_PASSWORD};
use chaos_tests::{Cluster, Writer, ports, session, steps, wait};
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::time::Instant;

/// The `application_name` of the logical replication client, and the name of its slot.
const CLIENT: &str = "changes";

#[test]
fn a_switchover_disconnects_and_names_a_replication_client_that_never_confirms() {
    let dynamic = json!({
        "ignore_slots": [{ "name": CLIENT }],
        "postgresql": { "parameters": { "wal_level": "logical" } },
    });
    scene(json!(true), dynamic, async |scene| {
        let (cluster, leader) = (&scene.cluster, scene.leader()?);
        wal_timeouts_are_the_defaults(cluster).await?;
        let writer = Writer::through_haproxy(cluster).await?;
        let client = receive_changes(scene)?;
        let streams = |status: &Value| {
            let mut senders = status["replication"].as_array().into_iter().flatten();
            senders.any(|s| s["application_name"] == CLIENT && s["state"] == "streaming")
        };
        leader.shows("/patroni", "the client", streams).await?;
        stop(client.pid())?;
        // The client has not confirmed this row.
        writer.wait_ack_after(Instant::now(), NOTICED).await?;

        let candidate = Some(scene.synchronous()?);
        let after = steps::switchover(cluster, &writer, &scene.before, candidate).await?;

        let named = format!("disconnecting the replication client {CLIENT:?}");
        scene.warns(&named).await?;
        let log = scene.log()?;
        let disconnected = log.matches("disconnecting the replication client");
        ensure!(disconnected.count() == 1, "a member, too: {log}");
        wal_timeouts_are_the_defaults(cluster).await?;
        scene.nothing_lost(writer, &after.settled).await
    });
}

/// The WAL timeouts also apply to subscribers and backups, which shorter timeouts would interrupt again and again.
async fn wal_timeouts_are_the_defaults(cluster: &Cluster) -> Result<()> {
    for member in cluster.members() {
        for name in ["wal_sender_timeout", "wal_receiver_timeout"] {
            let query = format!("SELECT source FROM pg_settings WHERE name = '{name}'");
            let source = member.sql(&query).await?;
            ensure!(source == "default", "{}: {name} by {source}", member.name);
        }
    }
    Ok(())
}

/// Starts `pg_recvlogical` in the cluster's directory, so that it ends with the cluster.
fn receive_changes(scene: &Fixture) -> Result<Process> {
    let (cluster, port) = (&scene.cluster, scene.leader()?.postgres_port);
    let server = format!(
        "--dbname=host={} port={port} dbname=postgres user={SUPERUSER} application_name={CLIENT}",
        ports::host(port)
    );
    let slot = format!("--slot={CLIENT}");
    let args = [&server, &slot, "--create-slot", "--start", "--file=-"];
    // An installation that is not the system's has its own libpq.
    let libraries = cluster.binaries().postgres.with_file_name("lib");
    let env = BTreeMap::from([
        ("PGPASSWORD".into(), SUPERUSER_PASSWORD.into()),
        ("LD_LIBRARY_PATH".into(), libraries.display().to_string()),
    ]);
    Process::spawn(&Launch {
        program: &cluster.binaries().postgres.join("pg_recvlogical"),
        args: args.iter().map(Into::into).collect(),
        env,
        cwd: cluster.dir(),
        log: &cluster.dir().join("pg_recvlogical.out"),
        user: None,
        network: None,
    })
}

#[test]
fn a_switchover_ends_a_query_whose_lock_blocks_replay_on_the_candidate() {
    switch_over_despite("TRUNCATE report", "relation");
}

#[test]
fn a_switchover_ends_a_query_whose_snapshot_blocks_replay_on_the_candidate() {
    // Truncating the empty pages would need a lock.
    switch_over_despite("VACUUM (TRUNCATE false) report", "RecoveryConflictSnapshot");
}

/// The replay of `conflict` waits for a query on the candidate, and shows that by this `wait_event`.
fn switch_over_despite(conflict: &str, wait_event: &str) {
    // Without autovacuum, no other conflict comes first.
    let parameters = json!({ "max_standby_streaming_delay": -1, "autovacuum": "off" });
    let dynamic = json!({ "postgresql": { "parameters": parameters } });
    scene(json!(true), dynamic, async |scene| {
        let (cluster, leader) = (&scene.cluster, scene.leader()?);
        let candidate = cluster.member(scene.synchronous()?)?;
        leader.sql("CREATE TABLE report AS SELECT 1 AS n").await?;
        candidate.sql_until("SELECT n FROM report", "1").await?;
        let idle = session::client(candidate.postgres_port).await?;
        let reader = session::client(candidate.postgres_port).await?;
        let query = in_background(reader, "SELECT pg_sleep(3600) FROM report");
        let sleeping = "SELECT pid FROM pg_stat_activity WHERE wait_event = 'PgSleep'";
        let is_running = format!("SELECT EXISTS ({sleeping})");
        candidate.sql_until(&is_running, "t").await?;
        let pid = candidate.sql(sleeping).await?;
        leader.sql("DELETE FROM report").await?;
        // VACUUM keeps the row while a snapshot on the leader still sees it, so it may have to be repeated.
        let startup = "SELECT wait_event FROM pg_stat_activity WHERE backend_type = 'startup'";
        wait::until("blocked replay", NOTICED, || async {
            let done = leader.sql(conflict).await;
            match done.and(candidate.sql(startup).await) {
                Ok(event) if event == wait_event => Ok(()),
                other => Err(format!("{other:?}")),
            }
        })
        .await?;
        leader.sql("INSERT INTO report VALUES (2)").await?;

        let name = &candidate.name;
        let order = ["switchover", SCOPE, "--candidate", name, "--force"];
        let said = cluster.ctl_ok(&order).await?;
        ensure!(said.contains("Successfully switched over"), "{said}");
        // Write only once, on an open session: a retry or a new connection could hide a late promotion.
        let written = idle.batch_execute("INSERT INTO report VALUES (3)");
        let written = tokio::time::timeout(NOTICED, written).await?;
        written.with_context(|| format!("the first write after:\n{said}"))?;

        let rows = "SELECT array_agg(n ORDER BY n) FROM report";
        let rows = candidate.sql(rows).await?;
        ensure!(rows == "{2,3}", "the rows are {rows}");
        let ended = tokio::time::timeout(NOTICED, query).await??;
        ensure!(ended.is_err(), "the query was not ended");
        let line =
            format!("terminated session {pid} of user {SUPERUSER}: its query blocked the replay");
        candidate.logs(&line).await?;
        cluster.led_by(scene.synchronous()?).await.map(drop)
    });
}
