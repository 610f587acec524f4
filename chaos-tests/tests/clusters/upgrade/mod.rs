//! The released version is replaced by the present one, node by node under load, and then restored. No acknowledged row
//! is lost, PostgreSQL does not notice, and at no time do two members accept writes.
//!
//! `./deploy/test --long` builds the released version once, from the repository's history.

mod absent;
mod backups;
mod fixture;
mod interfaces;
mod schedule;
mod slots;
mod stored;

use anyhow::{Context, Result, ensure};
use chaos_tests::exclusivity::{Delivery, Probes, overlap, shared_timelines};
use chaos_tests::mixed::{Lives, end_agent};
use chaos_tests::steps::{self, BOOTSTRAP_LIMIT, SETTLE_LIMIT};
use chaos_tests::template::SCOPE;
use chaos_tests::{
    Binaries, Builder, Cluster, Settled, Software, Writer, checker, cluster_test, wait,
};
use nix::sys::signal::Signal;
use serde_json::{Value, json};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

/// What a member runs. The harness knows two programs for each; the second one is the released agent here, not Patroni.
const PRESENT: Software = Software::Own;
const RELEASED: Software = Software::Patroni;
/// A killed agent is gone within this time.
const END_LIMIT: Duration = Duration::from_secs(10);
/// The first writer number of the sessions that connect directly to every member.
const FIRST_PROBE: i32 = 100;

/// The directory of the released programs.
fn released() -> PathBuf {
    let found = std::env::var_os("GARDEN_RELEASED").map(PathBuf::from);
    found.expect("GARDEN_RELEASED is not set: run ./deploy/test --long upgrades")
}

/// Runs the released `gardenctl`, which must succeed.
async fn released_ctl(cluster: &Cluster, words: &str) -> Result<()> {
    let words = Vec::from_iter(words.split(' '));
    let program = released().join("gardenctl");
    let (status, output) = cluster.control(&program, &words).await?;
    ensure!(status.success(), "{words:?}: {output}");
    Ok(())
}

/// A cluster in which these members run the released version.
fn cluster_with(released: &Path, members: &[u16]) -> Result<Builder> {
    let binaries = Binaries::find()?.with_patroni(released.join("garden-agent"));
    let builder = Builder::new(binaries).quick().patroni(members);
    Ok(builder.configure(|settings| {
        settings.synchronous_mode = json!("quorum");
        // Earlier versions have stored these times, which count as a `patience`.
        settings.dynamic = json!({ "garden": { "profile": "safe", "renew_ms": 400 } });
    }))
}

#[test]
fn each_node_is_upgraded_and_downgraded_under_load() {
    let released = released();
    cluster_test("upgrade", async {
        let begin = Instant::now();
        let cluster = cluster_with(&released, &[0, 1, 2])?.start().await?;
        let first = cluster.settle(BOOTSTRAP_LIMIT).await?;
        let writer = Writer::through_haproxy(&cluster).await?;
        let probes = Probes::start(&cluster, FIRST_PROBE);
        // Switch over first, so that the upgrade finds a new timeline, `/history` and event journals written by the old
        // version.
        steps::switchover(&cluster, &writer, &first, None).await?;

        for to in [PRESENT, RELEASED] {
            // Each version finds on the disks what a failover of the other version has left there.
            let now = cluster.steady(steps::REST, SETTLE_LIMIT).await?;
            steps::lose_leader(&cluster, &writer, &now).await?;
            steps::return_node(&cluster, &writer, now.leader).await?;
            cluster.steady(steps::REST, SETTLE_LIMIT).await?;
            replace_agents(&cluster, &writer, to).await?;
            tools_agree(&cluster, &released).await?;
            replace_guardians(&cluster, &writer, to).await?;
            tools_agree(&cluster, &released).await?;
        }
        finish(&cluster, writer, probes).await?;
        println!("{:.0} s in all", begin.elapsed().as_secs_f64());
        Ok(())
    });
}

#[test]
fn both_versions_lead_and_follow_in_one_cluster() {
    let released = released();
    cluster_test("versions_side_by_side", async {
        const NEW: usize = 2;
        let cluster = cluster_with(&released, &[0, 1])?.start().await?;
        let mut now = cluster.settle(BOOTSTRAP_LIMIT).await?;
        let writer = Writer::through_haproxy(&cluster).await?;
        let probes = Probes::start(&cluster, FIRST_PROBE);
        for candidate in [NEW, 0, NEW] {
            if now.leader != candidate {
                let measured = steps::switchover(&cluster, &writer, &now, Some(candidate)).await?;
                println!("node{} leads, gap {:?}", candidate + 1, measured.gap);
                now = measured.settled;
            }
        }
        // The leader of the new version is lost, and then its successor of the released version.
        for _ in 0..2 {
            let lost = now.leader;
            let measured = steps::lose_leader(&cluster, &writer, &now).await?;
            println!("node{} was lost, gap {:?}", lost + 1, measured.gap);
            let (back, how) = steps::return_node(&cluster, &writer, lost).await?;
            println!("node{} {}", lost + 1, how.describe());
            now = back.settled;
        }
        finish(&cluster, writer, probes).await
    });
}

#[test]
fn a_released_standby_waits_for_the_fencing_time_of_a_slow_leader() {
    let released = released();
    cluster_test("slow_host_across_versions", async {
        crate::slow_host::leads_and_is_waited_for(cluster_with(&released, &[0])?).await
    });
}

/// Replaces only the agents, as the packages do: each is killed, its guardian keeps PostgreSQL running, and the other
/// version takes over. The leader is the last.
async fn replace_agents(cluster: &Cluster, writer: &Writer, to: Software) -> Result<()> {
    let before = cluster.settle(SETTLE_LIMIT).await?;
    let lives = Lives::count(cluster);
    for node in before.replicas.iter().chain([&before.leader]) {
        let (member, from) = (cluster.member(*node)?, Instant::now());
        let guardian = member.guardian().context("a guardian")?;
        member.signal_agent(Signal::SIGKILL)?;
        ensure!(
            member.wait_agent(END_LIMIT),
            "{} has not ended",
            member.name
        );
        member.exchange(to)?;
        member.start()?;
        let after = cluster.settle(SETTLE_LIMIT).await?;
        let ack = writer.wait_ack_after(Instant::now(), SETTLE_LIMIT).await?;
        println!(
            "{}: agent {to:?} after {:.1} s, write gap {:.2} s",
            member.name,
            from.elapsed().as_secs_f64(),
            writer.ledger().gap(from, ack.at).as_secs_f64()
        );
        ensure!(
            (after.leader, after.timeline) == (before.leader, before.timeline),
            "the leader stays: {before:?}, {after:?}"
        );
        ensure!(
            member.guardian() == Some(guardian),
            "the guardian goes on with the new agent"
        );
    }
    println!("PostgreSQL restarts: {}", lives.describe());
    for member in cluster.members() {
        let restarts = lives.restarts(&member.name);
        ensure!(
            restarts == 0,
            "{} was restarted {restarts} times",
            member.name
        );
    }
    Ok(())
}

/// Replaces each guardian (PostgreSQL's supervising process) with that of the agent's version. That restarts
/// PostgreSQL, so the standbys come first, and the leader switches over before its turn.
async fn replace_guardians(cluster: &Cluster, writer: &Writer, of: Software) -> Result<()> {
    let before = cluster.settle(SETTLE_LIMIT).await?;
    for node in &before.replicas {
        restart(cluster, *node, of).await?;
    }
    let settled = cluster.steady(steps::REST, SETTLE_LIMIT).await?;
    let measured = steps::switchover(cluster, writer, &settled, None).await?;
    println!("switchover, write gap {:?}", measured.gap);
    restart(cluster, before.leader, of).await
}

async fn restart(cluster: &Cluster, node: usize, of: Software) -> Result<()> {
    let member = cluster.member(node)?;
    end_agent(member).await?;
    member.start()?;
    cluster.settle(SETTLE_LIMIT).await?;
    let guardian = member.guardian().context("a guardian")?;
    let program = std::fs::read_link(format!("/proc/{guardian}/exe"))?;
    let present = program == cluster.binaries().agent.canonicalize()?;
    ensure!(
        present == (of == PRESENT),
        "{}: the guardian is {program:?}",
        member.name
    );
    Ok(())
}

/// Both control tools see the same cluster, with its history, and can read the journals that the other version wrote.
async fn tools_agree(cluster: &Cluster, released: &Path) -> Result<()> {
    let old = released.join("gardenctl");
    let tools = [old.as_path(), cluster.binaries().ctl.as_path()];
    for words in [
        ["list", SCOPE, "-f", "json"],
        ["history", SCOPE, "-f", "json"],
    ] {
        wait::until(words[0], SETTLE_LIMIT, || async {
            let mut seen = Vec::new();
            for tool in tools {
                let answer = told(cluster, tool, &words).await;
                seen.push(answer.map_err(|error| format!("{error:#}"))?);
            }
            let same = seen.first() == seen.last() && seen.iter().all(|rows| !rows.is_empty());
            same.then_some(()).ok_or(format!("{seen:?}"))
        })
        .await?;
    }
    for tool in tools {
        for command in ["timeline", "show-config"] {
            let (status, output) = cluster.control(tool, &[command, SCOPE]).await?;
            ensure!(status.success(), "{} {command}: {output}", tool.display());
        }
    }
    Ok(())
}

/// The rows of a table, without what changes from one moment to the next.
async fn told(cluster: &Cluster, tool: &Path, words: &[&str]) -> Result<Vec<Vec<Value>>> {
    let (status, output) = cluster.control(tool, words).await?;
    ensure!(status.success(), "{output}");
    let line = output.lines().find(|line| line.starts_with('['));
    let rows: Vec<Value> = serde_json::from_str(line.context("no JSON")?)?;
    let cells = ["Member", "Role", "State", "TL", "Reason", "New Leader"];
    let row = |row: &Value| cells.map(|name| row.get(name).cloned().unwrap_or_default());
    Ok(rows.iter().map(|one| row(one).to_vec()).collect())
}

async fn finish(cluster: &Cluster, writer: Writer, probes: Probes) -> Result<()> {
    let last: Settled = cluster.settle(SETTLE_LIMIT).await?;
    let (acks, mut ledgers) = probes.stop().await;
    ledgers.push(writer.stop().await);
    let verdict = checker::check(cluster, last.leader, &ledgers).await?;
    let both = overlap(&acks, Delivery::Prompt);
    println!("{verdict}; two primaries for {both:?}");
    ensure!(verdict.clean(), "{verdict}");
    ensure!(both.is_zero(), "two primaries for {both:?}");
    let shared = shared_timelines(&acks);
    ensure!(shared.is_empty(), "two members wrote on {shared:?}");
    Ok(())
}
