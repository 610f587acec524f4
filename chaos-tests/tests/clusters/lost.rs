//! Compares a failover's receipt (its report of lost transactions) with the rows that are really missing.
//!
//! Each write is one transaction that inserts one row and has its own number. The test learns which writes were committed
//! from the old primary itself, so writes without an acknowledgement are accounted for exactly.

use anyhow::{Context, Result, ensure};
use chaos_tests::steps::{BOOTSTRAP_LIMIT, SETTLE_LIMIT};
use chaos_tests::template::SCOPE;
use chaos_tests::{
    Builder, Cluster, Fault, Member, cluster_test, etcd_api, process, session, wait,
};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use serde_json::{Value, json};
use std::collections::BTreeSet;
use std::sync::atomic::{AtomicI64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};
use tokio::task::JoinSet;

const WRITERS: usize = 4;

/// Rows that the writers commit before the WAL senders are suspended and, without synchronous commits, after that.
const ROWS: usize = 40;

type Rows = BTreeSet<i64>;

static NEXT: AtomicI64 = AtomicI64::new(1);

async fn start(synchronous: bool, approval: bool) -> Result<Cluster> {
    let builder = Builder::from_environment()?.quick().etcds(1);
    let builder = builder.configure(|settings| {
        settings.synchronous_mode = json!(synchronous);
        // Autovacuum commits transactions of its own.
        settings.dynamic = json!({
            "maximum_lag_on_failover": 1u64 << 30,
            "postgresql": {"parameters": {"autovacuum": "off"}},
            "garden": {"rewind_needs_approval": approval},
        });
    });
    let cluster = builder.start().await?;
    let leader = cluster.member(cluster.settle(BOOTSTRAP_LIMIT).await?.leader)?;
    leader.sql("CREATE TABLE writes (n bigint)").await?;
    Ok(cluster)
}

async fn rows(member: &Member) -> Result<Rows> {
    let client = session::client(member.postgres_port).await?;
    let rows = client.query("SELECT n FROM writes", &[]).await?;
    Ok(rows.iter().map(|row| row.get(0)).collect())
}

async fn write(port: u16, acknowledged: Arc<Mutex<Rows>>) -> Result<()> {
    let client = session::client(port).await?;
    loop {
        let n = NEXT.fetch_add(1, Ordering::Relaxed);
        client
            .batch_execute(&format!("INSERT INTO writes VALUES ({n})"))
            .await?;
        acknowledged.lock().expect("no panic").insert(n);
        tokio::time::sleep(Duration::from_millis(2)).await;
    }
}

/// Kills the leader under load, shortly after its WAL senders were suspended. Returns the acknowledged writes.
pub async fn lose_under_load(cluster: &Cluster, old: usize, synchronous: bool) -> Result<Rows> {
    let member = cluster.member(old)?;
    let acknowledged = Arc::new(Mutex::new(Rows::new()));
    let mut writers = JoinSet::new();
    for _ in 0..WRITERS {
        writers.spawn(write(member.postgres_port, acknowledged.clone()));
    }
    let count = || acknowledged.lock().expect("no panic").len();
    let reach = |wanted: usize| {
        wait::until("acknowledged writes", SETTLE_LIMIT, move || async move {
            (count() >= wanted)
                .then_some(())
                .ok_or(format!("{} of {wanted}", count()))
        })
    };
    reach(ROWS).await?;
    let client = session::client(member.postgres_port).await?;
    for row in client
        .query("SELECT pid FROM pg_stat_replication", &[])
        .await?
    {
        kill(Pid::from_raw(row.get(0)), Signal::SIGSTOP)?;
    }
    if synchronous {
        // The commits of the writers may have been sent already. This one is certain to be discarded.
        let port = member.postgres_port;
        writers.spawn(write(port, acknowledged.clone()));
        let waiting = "SELECT count(*) FROM pg_stat_activity WHERE wait_event = 'SyncRep'";
        member
            .sql_until(waiting, &(WRITERS + 1).to_string())
            .await?;
    } else {
        reach(count() + ROWS).await?;
    }
    Fault::LoseNode(old).inject(cluster)?;
    // Each writer ends with the error of its connection.
    writers.join_all().await;
    Ok(acknowledged.lock().expect("no panic").clone())
}

/// Every row that the dead primary has committed, acknowledged or not, from a crash recovery of a copy of its data.
fn committed(cluster: &Cluster, old: &Member) -> Result<Rows> {
    let data = old.data_dir();
    let (copy, out) = (data.with_extension("copy"), data.with_extension("rows"));
    let copied = std::process::Command::new("cp")
        .arg("-a")
        .arg(&data)
        .arg(&copy)
        .status()?;
    ensure!(copied.success(), "cp: {copied}");
    std::fs::remove_file(copy.join("postmaster.pid"))?;
    let port = old.postgres_port.to_string();
    let options = format!(
        "-c port={port} -c listen_addresses= -c unix_socket_directories={} -c hba_file={}/trust.conf \
         -c fsync=off -c archive_mode=off",
        copy.display(),
        copy.display()
    );
    std::fs::write(copy.join("trust.conf"), "local all all trust\n")?;
    let run = |program: &str, args: &[&str]| {
        let args: Vec<_> = args.iter().map(Into::into).collect();
        let (status, output) = cluster.postgres_program(program, &args)?;
        ensure!(status.success(), "{program}: {output}");
        Ok(())
    };
    let (dir, file) = (copy.display().to_string(), out.display().to_string());
    run(
        "pg_ctl",
        &[
            "start",
            "-w",
            "-D",
            &dir,
            "-l",
            &format!("{dir}/log.txt"),
            "-o",
            &options,
        ],
    )?;
    let read = run(
        "psql",
        &[
            "-XAt",
            "-h",
            &dir,
            "-p",
            &port,
            "-U",
            "postgres",
            "-o",
            &file,
            "-c",
            "TABLE writes",
        ],
    );
    run("pg_ctl", &["stop", "-w", "-m", "immediate", "-D", &dir])?;
    read?;
    std::fs::remove_dir_all(&copy)?;
    let text = std::fs::read_to_string(&out)?;
    text.lines().map(|line| Ok(line.parse()?)).collect()
}

/// Waits until the report of lost transactions for the timeline after `old` passes a check.
pub async fn receipt(cluster: &Cluster, old: u64, is_ready: fn(&Value) -> bool) -> Result<Value> {
    wait::until("the receipt", SETTLE_LIMIT, || async {
        let output = cluster.ctl_ok(&["lost", "--format", "json"]).await;
        let output = output.map_err(|err| format!("{err:#}"))?;
        let line = output.lines().find(|line| line.starts_with('['));
        let all: Vec<Value> =
            serde_json::from_str(line.unwrap_or_default()).map_err(|_| output.clone())?;
        let last = all
            .last()
            .filter(|last| last["timeline"].as_u64() > Some(old));
        last.filter(|last| is_ready(last))
            .cloned()
            .ok_or(format!("{:?}", all.last()))
    })
    .await
}

pub fn has_old_leaders_wal(receipt: &Value) -> bool {
    let mut tails = receipt["discarded"].as_array().into_iter().flatten();
    tails.any(|tail| tail["member"] == receipt["from"])
}

pub async fn metric(member: &Member) -> Result<u64> {
    let page = member.ask("GET", "/metrics", None).await?.body;
    let line = page
        .lines()
        .find(|line| line.starts_with("garden_lost_commits{"));
    let value = line.and_then(|line| line.rsplit(' ').next());
    Ok(value.context("garden_lost_commits")?.parse()?)
}

async fn failovers(synchronous: bool) -> Result<()> {
    let rounds = if std::env::var_os("GARDEN_LONG").is_some() {
        30
    } else {
        2
    };
    let cluster = start(synchronous, false).await?;
    let (mut written, mut gone, mut gone_acknowledged, mut reported) = (0, 0, 0, 0);
    for round in 1..=rounds {
        let before = cluster.settle(SETTLE_LIMIT).await?;
        let old = cluster.member(before.leader)?;
        let earlier = metric(old).await?;
        let acknowledged = lose_under_load(&cluster, before.leader, synchronous).await?;
        let committed = committed(&cluster, old)?;
        ensure!(
            committed.is_superset(&acknowledged),
            "round {round}: the copy lacks rows"
        );

        let early = receipt(&cluster, before.timeline, |_| true).await?;
        let honest = match synchronous {
            true => early["state"] == "nothing_lost" && early["basis"] == "synchronous",
            false => early["state"] != "nothing_lost" && early["exact"] == false,
        };
        ensure!(
            honest,
            "round {round}, while the old leader is down: {early}"
        );

        Fault::ReturnNode(before.leader).inject(&cluster)?;
        let after = cluster.settle(SETTLE_LIMIT).await?;
        let receipt = receipt(&cluster, before.timeline, has_old_leaders_wal).await?;
        let missing = &committed - &rows(cluster.member(after.leader)?).await?;
        let noticed = (&missing & &acknowledged).len();
        let lost = if synchronous { 0 } else { missing.len() };
        ensure!(!missing.is_empty(), "round {round} has discarded nothing");
        ensure!(
            synchronous == (noticed == 0),
            "round {round}: {noticed} acknowledged rows are missing"
        );
        ensure!(
            receipt["discarded_commits"] == missing.len()
                && receipt["lost_commits"] == lost
                && receipt["exact"] == true,
            "round {round}: {} rows are missing, but the receipt is {receipt}",
            missing.len()
        );
        let rise = metric(old).await? - earlier;
        ensure!(
            rise == lost as u64,
            "round {round}: the metric rose by {rise}, not by {lost}"
        );
        let timeline = cluster.ctl_ok(&["timeline"]).await?;
        let text = receipt["text"].as_str().context("a sentence")?;
        ensure!(
            timeline.contains(text) && timeline.contains("Clients waited about"),
            "{timeline}"
        );
        written += acknowledged.len();
        gone += missing.len();
        gone_acknowledged += noticed;
        reported += receipt["lost_commits"].as_u64().context("a count")?;
    }
    println!(
        "{rounds} failovers, synchronous: {synchronous}; {written} acknowledged writes; {gone} committed rows missing, \
         {gone_acknowledged} of them acknowledged; {reported} commits reported as lost"
    );
    timeline_survives_agent_restarts(&cluster).await?;
    time_timeline_with_a_frozen_host(&cluster).await
}

/// Restarts only the agents, one at a time, because a stop of the primary would be a newer change of leader.
async fn timeline_survives_agent_restarts(cluster: &Cluster) -> Result<()> {
    let before = cluster.ctl_ok(&["timeline"]).await?;
    let is_headline = |line: &&str| line.starts_with("Cluster ") && line.contains(" took over");
    let headline = before.lines().find(is_headline);
    let headline = headline.with_context(|| format!("no failover in {before}"))?;
    for (index, member) in cluster.members().iter().enumerate() {
        Fault::KillAgent(index).inject(cluster)?;
        member.start()?;
        cluster.settle(SETTLE_LIMIT).await?;
    }
    let after = cluster.ctl_ok(&["timeline"]).await?;
    ensure!(
        after.contains(headline),
        "before the restarts:\n{before}\nafter them:\n{after}"
    );
    Ok(())
}

/// Prints how long `gardenctl timeline` takes while all processes of a standby's host are frozen.
async fn time_timeline_with_a_frozen_host(cluster: &Cluster) -> Result<()> {
    let settled = cluster.settle(SETTLE_LIMIT).await?;
    let standby = cluster.member(*settled.replicas.first().context("a standby")?)?;
    let signal_all = |signal: Signal| {
        for pid in process::below(&standby.dir) {
            // A backend may have exited meanwhile.
            let _ = kill(Pid::from_raw(pid), signal);
        }
    };
    // Unlike `kill`, this waits until the agent is suspended.
    standby.signal_agent(Signal::SIGSTOP)?;
    signal_all(Signal::SIGSTOP);
    let started = Instant::now();
    let result = cluster.ctl_ok(&["timeline"]).await;
    let took = started.elapsed().as_millis();
    signal_all(Signal::SIGCONT);
    println!(
        "gardenctl timeline took {took} ms while {} was frozen",
        standby.name
    );
    result.map(drop)
}

#[test]
fn the_receipt_of_an_asynchronous_failover_counts_exactly_the_missing_rows() {
    cluster_test("lost_asynchronous", failovers(false));
}

#[test]
fn the_receipt_of_a_synchronous_failover_reports_no_commit_as_lost() {
    cluster_test("lost_synchronous", failovers(true));
}

#[test]
fn a_history_without_leaders_does_not_make_unconfirmed_commits_count_as_lost() {
    cluster_test("lost_nameless", async {
        let cluster = start(true, false).await?;
        let before = cluster.settle(SETTLE_LIMIT).await?;
        lose_under_load(&cluster, before.leader, true).await?;
        receipt(&cluster, before.timeline, |_| true).await?;
        Fault::ReturnNode(before.leader).inject(&cluster)?;
        cluster.settle(SETTLE_LIMIT).await?;
        let discarded = receipt(&cluster, before.timeline, has_old_leaders_wal).await?;
        ensure!(discarded["discarded_commits"] != 0, "{discarded}");

        // After a restore, only the last line names a leader.
        cluster.ctl_ok(&["switchover", "--force"]).await?;
        cluster.settle(SETTLE_LIMIT).await?;
        let has_both = |lines: &Value| lines[1].is_array();
        let mut lines = cluster.key_until("history", "two lines", has_both).await?;
        lines[0] = json!([lines[0][0], lines[0][1], lines[0][2]]);
        let etcd = [cluster.etcds().first().context("no etcd")?.client_port];
        let key = format!("/service/{SCOPE}/history");
        etcd_api::put(&etcd, &key, lines.to_string().as_bytes()).await?;

        // A new agent has not cached the result.
        let old = cluster.member(before.leader)?;
        Fault::KillAgent(before.leader).inject(&cluster)?;
        old.start()?;
        cluster.settle(SETTLE_LIMIT).await?;
        wait::until("no lost commits", SETTLE_LIMIT, || async {
            match metric(old).await.map_err(|err| err.to_string())? {
                0 => Ok(()),
                count => Err(format!("the metric counts {count}")),
            }
        })
        .await?;
        let said = cluster.ctl_ok(&["lost", "--format", "json"]).await?;
        ensure!(said.contains("\"synchronous\""), "{said}");
        Ok(())
    });
}

#[test]
fn a_member_keeps_its_commits_until_the_rewind_is_approved() {
    cluster_test("lost_approval", async {
        let cluster = start(false, true).await?;
        let before = cluster.settle(SETTLE_LIMIT).await?;
        let old = cluster.member(before.leader)?;
        let (status, output) = cluster.ctl(&["lost", "--approve", &old.name]).await?;
        ensure!(
            !status.success() && output.contains("does not wait"),
            "{output}"
        );

        lose_under_load(&cluster, before.leader, false).await?;
        receipt(&cluster, before.timeline, |_| true).await?;
        Fault::ReturnNode(before.leader).inject(&cluster)?;
        let waiting = receipt(&cluster, before.timeline, has_old_leaders_wal).await?;
        ensure!(waiting["state"] == "lost", "{waiting}");
        // Without the setting the rewind would begin at once.
        tokio::time::sleep(Duration::from_secs(5)).await;
        ensure!(
            cluster.look().await.is_err(),
            "it has rejoined without approval"
        );
        let shown = cluster.ctl_ok(&["lost"]).await?;
        println!("{shown}");
        for part in [
            "would discard",
            "pg_waldump",
            &format!("--approve {}", old.name),
        ] {
            ensure!(shown.contains(part), "no {part:?} in {shown}");
        }

        // A standby that had more WAL than the new leader also waits for the operator's approval before it is rewound.
        let waiting = receipt(&cluster, before.timeline, has_old_leaders_wal).await?;
        let tails = waiting["discarded"].as_array().into_iter().flatten();
        for tail in tails.filter(|tail| tail["awaits_approval"] == true) {
            let member = tail["member"].as_str().context("a member")?;
            cluster.ctl_ok(&["lost", "--approve", member]).await?;
        }
        cluster.settle(SETTLE_LIMIT).await?;
        let done = receipt(&cluster, before.timeline, has_old_leaders_wal).await?;
        ensure!(done["lost_commits"] == waiting["lost_commits"], "{done}");
        let shown = cluster.ctl_ok(&["lost"]).await?;
        ensure!(
            shown.contains("has discarded") && shown.contains("public.writes"),
            "{shown}"
        );
        Ok(())
    });
}
