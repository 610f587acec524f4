//! The WAL archive of a cluster stays complete through failovers. `real_postgres/promotion.rs` shows the same for the
//! timelines of a single server.

use anyhow::{Result, ensure};
use chaos_tests::steps::{self, BOOTSTRAP_LIMIT, SETTLE_LIMIT};
use chaos_tests::workload::Ledger;
use chaos_tests::{Builder, Cluster, Fault, Settled, Writer, checker, cluster_test, session, wait};
use serde_json::json;
use std::ffi::OsString;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::time::Instant;

/// Where each restore ends: at a restore point, or without one at the end of the latest timeline.
const TARGETS: [&str; 4] = ["after_1", "after_2", "after_3", ""];

/// An unused port of the cluster.
const SPARE: u16 = 7;

#[test]
fn an_archive_is_restored_through_a_refused_promotion_and_three_failovers() {
    cluster_test("restore_after_failovers", async {
        let builder = Builder::from_environment()?.quick().etcds(1);
        let cluster = builder
            .configure(|settings| settings.synchronous_mode = json!("quorum"))
            .prepare()?;
        let shared = cluster.dir().join("archive");
        start(&cluster, &shared).await?;
        let mut now = whole(&cluster).await?;
        let port = cluster.member(now.leader)?.postgres_port;
        let from = format!("host=127.0.0.1 port={port} user=replicator password=replicator-secret");
        for target in TARGETS {
            let dir = shared.join(format!("backup{target}"));
            program(
                &cluster,
                "pg_basebackup",
                &dir,
                &["-c", "fast", "-N", "-d", &from],
            )?;
        }
        let writer = Writer::through_haproxy(&cluster).await?;
        std::fs::write(shared.join("refuse"), "")?;
        let mut ledgers = Vec::new();
        for point in &TARGETS[..3] {
            archived(&cluster, &now).await?;
            steps::lose_leader(&cluster, &writer, &now).await?;
            Fault::ReturnNode(now.leader).inject(&cluster)?;
            now = whole(&cluster).await?;
            ledgers.push(writer.ledger());
            let mark = format!("SELECT pg_create_restore_point('{point}')");
            cluster.member(now.leader)?.sql(&mark).await?;
            println!(
                "{point}: node{} leads on timeline {}",
                now.leader + 1,
                now.timeline
            );
            // The first of these rows may have been sent before the restore point.
            for _ in 0..3 {
                writer.wait_ack_after(Instant::now(), SETTLE_LIMIT).await?;
            }
        }
        ensure!(!shared.join("refuse").exists(), "no promotion was refused");
        let all = writer.stop().await;
        ledgers.push(all.clone());
        archived(&cluster, &now).await?;
        for (target, before) in TARGETS.into_iter().zip(ledgers) {
            restore(&cluster, &shared, target, before, all.clone()).await?;
        }
        Ok(())
    });
}

/// Starts members that archive into `shared`. A file `refuse` there makes the next `pre_promote` fail.
async fn start(cluster: &Cluster, shared: &Path) -> Result<()> {
    std::fs::create_dir(shared)?;
    std::fs::set_permissions(shared, PermissionsExt::from_mode(0o777))?;
    let at = shared.display();
    let archive = format!(
        "cmp -s %p {at}/%f || (test ! -e {at}/%f && cp %p {at}/%f.new && mv {at}/%f.new {at}/%f)"
    );
    cluster.start_etcd().await?;
    for member in cluster.members() {
        member.edit(&json!({"postgresql": {
            "pre_promote": format!("/bin/sh -c '! unlink {at}/refuse 2>/dev/null'"),
            "parameters": {"archive_mode": "on", "archive_command": archive},
            "recovery_conf": {"restore_command": format!("cp {at}/%f %p 2>/dev/null")},
        }}))?;
        member.start()?;
    }
    Ok(())
}

/// Waits until either standby could take over.
pub async fn whole(cluster: &Cluster) -> Result<Settled> {
    wait::until("two standbys that vote", BOOTSTRAP_LIMIT, || async {
        let now = cluster.look().await?;
        let both = now.synchronous.len() == 2;
        both.then_some(now).ok_or("fewer vote".to_owned())
    })
    .await
}

/// Waits until the archive has everything that the leader has written so far.
async fn archived(cluster: &Cluster, now: &Settled) -> Result<()> {
    let leader = cluster.member(now.leader)?;
    leader.sql("SELECT pg_switch_wal()").await?;
    let waiting = "SELECT count(*) FROM pg_ls_archive_statusdir() WHERE name LIKE '%.ready'";
    leader.sql_until(waiting, "0").await
}

/// Restores the backup to `target`. The result must have every row of `before`. It must have every row of `all` only if
/// there is no target.
async fn restore(
    cluster: &Cluster,
    shared: &Path,
    target: &str,
    before: Ledger,
    all: Ledger,
) -> Result<()> {
    let dir = shared.join(format!("backup{target}"));
    let port = cluster.ports().postgres + SPARE;
    std::fs::write(dir.join("recovery.signal"), "")?;
    nix::unistd::chown(
        &dir.join("recovery.signal"),
        chaos_tests::binaries::server_account()?.map(|user| user.uid),
        None,
    )?;
    let settings = format!(
        "port = {port}\narchive_mode = off\nrestore_command = 'cp {}/%f %p'\n\
         recovery_target_name = '{target}'\nrecovery_target_action = promote\n",
        shared.display()
    );
    std::fs::write(dir.join("postgresql.auto.conf"), settings)?;
    program(cluster, "pg_ctl", &dir, &["start", "-w"])?;
    wait::until("the end of the recovery", SETTLE_LIMIT, || async {
        let client = session::client(port)
            .await
            .map_err(|error| format!("{error:#}"))?;
        // This query succeeds only on a primary.
        let answer = client.simple_query("SELECT pg_current_wal_lsn()").await;
        answer.map_err(|error| error.to_string())
    })
    .await?;
    let acknowledged = before.acks.len();
    let lost = checker::missing(port, &[before]).await?;
    let later = checker::missing(port, &[all]).await? - lost;
    let name = if target.is_empty() { "latest" } else { target };
    let told = format!(
        "restored to {name}: {acknowledged} rows acknowledged, {lost} lost, {later} later ones left out"
    );
    println!("{told}");
    ensure!(lost == 0 && (later == 0) == target.is_empty(), "{told}");
    program(cluster, "pg_ctl", &dir, &["stop", "-m", "immediate"])
}

fn program(cluster: &Cluster, name: &str, dir: &Path, words: &[&str]) -> Result<()> {
    let mut all: Vec<OsString> = words.iter().map(OsString::from).collect();
    all.extend(["-D".into(), dir.into()]);
    let (status, text) = cluster.postgres_program(name, &all)?;
    ensure!(status.success(), "{name}: {text}");
    Ok(())
}
