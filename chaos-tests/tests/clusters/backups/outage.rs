//! An outage of the repository does not stop a light load, and its end lets a cluster with full disks write again.

use anyhow::{Context, Result, ensure};
use chaos_tests::backups::{self, LIMIT, archive_all, backed_up};
use chaos_tests::procedures::{shell, whole};
use chaos_tests::stories::backups::repository_on_disk;
use chaos_tests::workload::{TABLE, create_table};
use chaos_tests::{Builder, Cluster, Member, Writer, checker, cluster_test, disks, wait};
use serde_json::json;
use std::time::{Duration, Instant};

const TIMEOUT: &str = "SHOW archive_timeout";

fn builder(members: u16) -> Result<Builder> {
    let builder = Builder::from_environment()?.quick().etcds(1);
    Ok(builder.members(members).configure(|settings| {
        let sizes =
            json!({"min_wal_size": "32MB", "max_wal_size": "32MB", "wal_keep_size": "16MB", "wal_level": "logical"});
        settings.dynamic =
            json!({"synchronous_mode_strict": members > 2, "postgresql": {"parameters": sizes}});
    }))
}

fn chmod(cluster: &Cluster, mode: &str) -> Result<()> {
    let command = format!("chmod -R {mode} {}", backups::repository(cluster).display());
    shell(cluster.member(0)?, &command).map(drop)
}

async fn finish_segment(primary: &Member) -> Result<String> {
    let sql = "SELECT pg_create_restore_point('test'), pg_switch_wal()";
    primary.sql(sql).await
}

#[test]
fn no_switch_is_forced_while_the_archive_fails_unless_the_owner_asks() {
    cluster_test("outage_timeout", async {
        let cluster = backed_up(builder(2)?).await?;
        let old = whole(&cluster).await?;
        old.sql_until(TIMEOUT, "1min").await?;
        let postmaster = old.postmaster();
        chmod(&cluster, "a-w")?;
        finish_segment(old).await?;
        old.sql_until(TIMEOUT, "0").await?;
        ensure!(old.postmaster() == postmaster, "PostgreSQL was restarted");

        let set = |parameters| cluster.patch(json!({"postgresql": {"parameters": parameters}}));
        set(json!({"archive_timeout": 500})).await?;
        old.sql_until(TIMEOUT, "500s").await?;
        set(json!({"archive_timeout": null, "work_mem": "5MB"})).await?;
        old.sql_until("SHOW work_mem", "5MB").await?;
        ensure!(old.sql(TIMEOUT).await? == "0", "a reload has turned it on");

        cluster.ctl_ok(&["switchover", "--force"]).await?;
        let new = whole(&cluster).await?;
        ensure!(new.name != old.name);
        new.sql_until(TIMEOUT, "0").await?;
        chmod(&cluster, "u+w")?;
        finish_segment(new).await?;
        new.sql_until(TIMEOUT, "1min").await
    });
}

#[derive(Clone, Copy)]
enum Outage {
    ReadOnly,
    Full,
    Hangs,
}

impl Outage {
    fn set(self, cluster: &Cluster, lasts: bool) -> Result<()> {
        let dir = backups::repository(cluster);
        match (self, lasts) {
            (Self::ReadOnly, true) => chmod(cluster, "a-w"),
            (Self::ReadOnly, false) => chmod(cluster, "u+w"),
            (Self::Full, true) => disks::fill(&dir, 0).map(drop),
            (Self::Full, false) => Ok(std::fs::remove_file(dir.join("filler"))?),
            (Self::Hangs, true) => disks::freeze(&dir),
            (Self::Hangs, false) => disks::thaw(&dir),
        }
    }
}

/// Ends the outage if the test fails, because processes that wait for a frozen disk cannot be killed.
struct Lasting<'a>(Outage, &'a Cluster);

impl Drop for Lasting<'_> {
    fn drop(&mut self) {
        let _ = self.0.set(self.1, false);
    }
}

async fn start(members: u16) -> Result<Cluster> {
    let builder = builder(members)?.disks(true);
    let builder = builder.configure(|it| it.synchronous_mode = json!("quorum"));
    let cluster = builder.prepare()?;
    let dir = repository_on_disk(&cluster)?;
    backups::start_with(&cluster, &json!({"repository": dir, "verify": "off"})).await?;
    backups::await_backups(&cluster, 1).await?;
    Ok(cluster)
}

/// Creates a logical slot when about half of the free space is used.
async fn hold_later_wal(primary: &Member) -> Result<()> {
    for _ in 0..7 {
        finish_segment(primary).await?;
    }
    let slot = "SELECT pg_create_logical_replication_slot('consumer', 'pgoutput')";
    primary.sql(slot).await.map(drop)
}

/// Writes WAL on each primary, until a disk is full and nothing has been acknowledged for longer than a failover takes.
async fn fill_disks(cluster: &Cluster, writer: &Writer) -> Result<()> {
    let is_full = |member: &Member| {
        let disk = nix::sys::statvfs::statvfs(&member.data_dir());
        disk.is_ok_and(|disk| disk.blocks_available() * disk.fragment_size() < 16 << 20)
    };
    wait::until("the end of all writes", LIMIT, || async {
        for member in cluster.members() {
            let work = async {
                finish_segment(member).await?;
                member.sql("CHECKPOINT").await
            };
            let _ = tokio::time::timeout(Duration::from_secs(5), work).await;
        }
        tokio::time::sleep(Duration::from_millis(300)).await;
        let last = writer.ledger().acks.last().map(|ack| ack.at.elapsed());
        let has_stopped = last > Some(Duration::from_secs(15));
        (has_stopped && cluster.members().iter().any(is_full))
            .then_some(())
            .ok_or("rows are still acknowledged".to_owned())
    })
    .await
}

/// Checks that the only backup and the archive give exactly the leader's rows.
async fn restores(cluster: &Cluster, leader: &Member) -> Result<()> {
    let digest = format!(
        "SELECT 'rows=' || count(*) || md5(string_agg(seq::text, ',' ORDER BY seq)) FROM {TABLE}"
    );
    archive_all(leader).await?;
    let expected = leader.sql(&digest).await?;
    let (agent, config) = (cluster.binaries().agent.display(), leader.config.display());
    let recover = format!("{agent} recover {config} --into copy --query \"{digest}\"");
    // The former leaders may still be archiving.
    wait::until("an exact restore", LIMIT, || async {
        let printed = shell(leader, &format!("rm -rf copy; TMPDIR=$PWD {recover}"));
        let printed = printed.unwrap_or_else(|error| format!("{error:#}"));
        printed.contains(&expected).then_some(()).ok_or(printed)
    })
    .await
}

fn writes_return(name: &str, members: u16, outage: Outage) {
    disks::enter().expect("a mount namespace");
    cluster_test(name, async {
        let cluster = start(members).await?;
        let leader = whole(&cluster).await?;
        create_table(leader.postgres_port).await?;
        let writer = Writer::start_paced(1, cluster.ports().writes, Duration::from_millis(100));
        writer.wait_ack_after(Instant::now(), LIMIT).await?;
        for member in cluster.members() {
            disks::fill(&member.disk().context("a disk")?, 170 << 20)?;
        }
        outage.set(&cluster, true)?;
        let lasting = Lasting(outage, &cluster);
        if members == 1 {
            hold_later_wal(leader).await?;
        }
        fill_disks(&cluster, &writer).await?;
        drop(lasting);

        writer.wait_ack_after(Instant::now(), LIMIT).await?;
        let settled = cluster.settle(LIMIT).await?;
        let leader = cluster.member(settled.leader)?;
        finish_segment(leader).await?;
        writer.wait_ack_after(Instant::now(), LIMIT).await?;
        let verdict = checker::check(&cluster, settled.leader, &[writer.stop().await]).await?;
        ensure!(verdict.clean(), "{verdict}");
        if members == 1 {
            // This reads all WAL that the slot has kept.
            let decode = "SELECT pg_replication_slot_advance('consumer', pg_current_wal_lsn())";
            leader.sql(decode).await?;
        }
        let has_made_room = |member: &Member| member.log_since(0).contains("removed archived WAL");
        ensure!(cluster.members().iter().any(has_made_room));
        let state = leader.document("/backup").await?;
        ensure!(state["backups"][1].is_null(), "a second backup: {state}");
        restores(&cluster, leader).await
    });
}

#[test]
fn three_full_members_write_again_when_a_read_only_repository_is_back() {
    writes_return("outage_three", 3, Outage::ReadOnly);
}

#[test]
fn a_single_full_member_writes_again_when_a_full_repository_has_room() {
    writes_return("outage_single", 1, Outage::Full);
}

#[test]
fn two_full_members_write_again_when_a_hung_repository_responds() {
    writes_return("outage_hung", 2, Outage::Hangs);
}
