//! Replication clients that use a member's name, and a candidate that is not connected yet.

use super::steps::suspend;
use crate::networked::{Fixture, scene};
use anyhow::{Result, ensure};
use chaos_tests::exclusivity::boot_time;
use chaos_tests::process::{Launch, Process};
use chaos_tests::template::SCOPE;
use chaos_tests::{Member, ports};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::time::Duration;

const NAMES: &str = "SHOW synchronous_standby_names";

fn login(member: &Member) -> String {
    let port = member.postgres_port;
    let host = ports::host(port);
    format!("--dbname=host={host} port={port} user=replicator password=replicator-secret")
}

impl Fixture {
    /// Starts a client that confirms node1's WAL under this name, and reconnects when it is terminated.
    fn receive_wal_as(&self, name: &str) -> Result<Process> {
        let cluster = &self.cluster;
        let server = format!("{} application_name={name}", login(self.member(0)?));
        let args = [&server, "--synchronous", "--directory=."];
        let libraries = cluster.binaries().postgres.with_file_name("lib");
        Process::spawn(&Launch {
            program: &cluster.binaries().postgres.join("pg_receivewal"),
            args: args.iter().map(Into::into).collect(),
            env: BTreeMap::from([("LD_LIBRARY_PATH".into(), libraries.display().to_string())]),
            cwd: cluster.dir(),
            log: &cluster.dir().join("pg_receivewal.out"),
            user: None,
            network: None,
        })
    }

    /// Starts a base backup of node2 that keeps its name and its slot, and accepts no client.
    fn start_copy(&self) -> Result<()> {
        let (cluster, original) = (&self.cluster, self.member(1)?);
        let dir = original.dir.join("copy").display().to_string();
        let own = format!(
            "-c listen_addresses= -c port=5999 -c unix_socket_directories={dir} -c hba_file={dir}/pg_hba.conf \
             -c ident_file={dir}/pg_ident.conf"
        );
        let run = |program, args: &[&str]| {
            let args: Vec<_> = args.iter().map(Into::into).collect();
            let (status, said) = cluster.postgres_program(program, &args)?;
            ensure!(status.success(), "{program}: {said}");
            Ok(())
        };
        run(
            "pg_basebackup",
            &[&login(original), "-D", &dir, "-N", "-c", "fast"],
        )?;
        let log = format!("{dir}/copy.log");
        run("pg_ctl", &["start", "-D", &dir, "-l", &log, "-o", &own])
    }

    async fn doctor_names(&self, member: &str) -> Result<()> {
        let (status, said) = self.cluster.ctl(&["doctor", SCOPE]).await?;
        let words: Vec<&str> = said.split_whitespace().collect();
        let named = format!("uses the name of the member {member}");
        ensure!(
            !status.success() && words.join(" ").contains(&named),
            "{said}"
        );
        Ok(())
    }

    /// Checks that node1 acknowledges nothing for this long, after the commits that were under way.
    async fn commits_wait(&self, time: Duration) -> Result<()> {
        tokio::time::sleep(Duration::from_secs(1)).await;
        let from = boot_time();
        tokio::time::sleep(time).await;
        let acked = self.probes.acked_since(0, from);
        ensure!(acked == 0, "{acked} commits that no standby has");
        Ok(())
    }
}

/// The client reconnects, as the leader of a second site does. Then both standbys fall behind, and node1 is lost.
fn a_second_client_is_called(name: &str, use_slots: bool) {
    let dynamic = json!({"synchronous_mode": "quorum", "postgresql": {"use_slots": use_slots}});
    scene(3, dynamic, async |scene| {
        let leader = scene.member(0)?;
        let _client = scene.receive_wal_as(name)?;
        leader.sql_until(NAMES, "ANY 1 (node3)").await?;
        scene.lists("node3").await?;
        let client = format!(
            "SELECT count(*) FROM pg_stat_replication WHERE application_name ILIKE '{name}' AND flush_lsn IS NOT NULL"
        );
        leader.sql_until(&client, "2").await?;
        scene.doctor_names("node2").await?;
        scene.withhold_wal_from(2).await?;
        scene.commits_wait(Duration::from_secs(2)).await?;
        leader.lose()?;
        scene.continues_without_loss().await
    });
}

mod quick {
    use super::*;

    #[test]
    fn a_client_with_a_members_name_confirms_no_commit() {
        a_second_client_is_called("node2", true);
    }

    /// With PostgreSQL's default interval, node2 reconnects 5 s after node1 has stopped.
    #[test]
    fn a_switchover_right_after_restarts_waits_for_its_candidate() {
        let parameters = json!({"wal_retrieve_retry_interval": "5s"});
        let dynamic = json!({"postgresql": {"parameters": parameters}});
        scene(2, dynamic, async |scene| {
            let leader = scene.member(0)?;
            for member in [scene.member(1)?, leader] {
                let answer = member.ask("POST", "/restart", Some(&json!({}))).await?;
                ensure!(answer.status == 200, "{answer:?}");
            }
            let request = json!({"leader": "node1", "member": "node2"});
            let answer = leader.ask("POST", "/failover", Some(&request)).await?;
            ensure!(answer.status == 200, "{answer:?}");
            scene.writes_on(&[1]).await?;
            scene.finish().await
        });
    }
}

#[test]
fn without_slots_a_client_with_a_members_name_in_capitals_confirms_no_commit() {
    a_second_client_is_called("NODE2", false);
}

#[test]
fn a_copy_that_takes_the_slot_of_the_only_standby_confirms_no_commit() {
    let dynamic = json!({"synchronous_mode": true, "synchronous_mode_strict": true});
    scene(2, dynamic, async |scene| {
        let (leader, standby) = (scene.member(0)?, scene.member(1)?);
        scene.start_copy()?;
        // node2 does not even notice that its connection breaks.
        let receiver = standby.sql("SELECT pid FROM pg_stat_wal_receiver").await?;
        suspend(receiver.parse()?)?;
        let end = "SELECT pg_terminate_backend(active_pid) FROM pg_replication_slots WHERE slot_name = 'node2'";
        leader.sql(end).await?;
        let nobody = |sync: &Value| sync["sync_standby"].is_null();
        scene
            .cluster
            .key_until("sync", "no standby", nobody)
            .await?;
        scene.commits_wait(Duration::from_secs(3)).await?;
        scene.doctor_names("node2").await?;
        kill(Pid::from_raw(receiver.parse()?), Signal::SIGCONT)?;
        // A terminated copy reconnects at once, and may win the slot each time.
        let copy = standby.dir.join("copy").into_os_string();
        let stop = ["stop".into(), "-D".into(), copy];
        let (status, said) = scene.cluster.postgres_program("pg_ctl", &stop)?;
        ensure!(status.success(), "{said}");
        standby.streams_from(leader.postgres_port).await?;
        scene.lists("node2").await?;
        scene.writes_on(&[0]).await?;
        leader.lose()?;
        scene.cluster.led_by(1).await.map(drop)
    });
}
