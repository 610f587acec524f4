//! `switchover`, `failover`, `history` and schedules.

use super::{NOTICED, Tool, cell, name, shown};
use anyhow::{Context, Result, ensure};
use chaos_tests::steps::{self, SETTLE_LIMIT};
use chaos_tests::template::SCOPE;
use chaos_tests::{Settled, Writer, wait};
use serde_json::Value;
use std::time::Instant;

/// Runs `switchover` with and without a candidate, `failover`, and then `history`.
pub async fn handovers(tool: &Tool<'_>, settled: &Settled, writer: &Writer) -> Result<Settled> {
    let mut now = settled.clone();
    let mut leaders = Vec::new();
    for words in [
        &["switchover", SCOPE, "--force"] as &[&str],
        &["switchover", SCOPE, "--force", "--candidate"],
        &["failover", SCOPE, "--force", "--candidate"],
    ] {
        let before = tool.cluster.steady(steps::REST, SETTLE_LIMIT).await?;
        let candidate = name(
            *before
                .synchronous
                .first()
                .context("a synchronous standby")?,
        );
        let mut words = words.to_vec();
        let chosen = words.contains(&"--candidate");
        if chosen {
            words.push(&candidate);
        }
        let from = Instant::now();
        let done = if words.contains(&"failover") {
            "failed over to"
        } else {
            "switched over to"
        };
        tool.says(&words, done).await?;
        let changed = |now: &Settled| now.leader != before.leader;
        let measured = steps::measure(tool.cluster, writer, from, changed).await?;
        now = measured.settled;
        println!("{}: write gap {:?}", words.join(" "), measured.gap);
        ensure!(
            now.timeline == before.timeline + 1,
            "one promotion: {before:?} {now:?}"
        );
        ensure!(
            !chosen || name(now.leader) == candidate,
            "{candidate} leads: {now:?}"
        );
        ensure!(
            now.replicas.contains(&before.leader),
            "the old leader follows: {now:?}"
        );
        leaders.push((before.timeline, name(now.leader)));
    }
    wait::until("the history", NOTICED, || async {
        let error = |error: anyhow::Error| format!("{error:#}");
        let output = tool.run(&["history", "-f", "json"]).await.map_err(error)?;
        let rows: Vec<Value> = serde_json::from_str(output.trim()).map_err(|e| e.to_string())?;
        let rows = rows.iter().map(|row| {
            let ended = row.get("TL").and_then(Value::as_u64).unwrap_or_default();
            (ended, cell(row, "New Leader").to_owned())
        });
        let known: Vec<_> = rows.collect();
        if known.ends_with(&leaders) {
            Ok(())
        } else {
            Err(format!("{known:?}, not {leaders:?}"))
        }
    })
    .await?;
    Ok(now)
}

/// Scheduled switchovers and restarts are shown, and `flush` removes them.
pub async fn schedules(tool: &Tool<'_>, settled: &Settled) -> Result<()> {
    let far = "2037-01-01T00:00:00+00:00";
    let leader = name(settled.leader);
    tool.says(
        &["switchover", SCOPE, "--force", "--scheduled", far],
        "Switchover scheduled",
    )
    .await?;
    tool.says(&["list"], &format!("Switchover scheduled at: {far}"))
        .await?;
    tool.says(
        &["flush", SCOPE, "switchover"],
        "Success: scheduled switchover deleted",
    )
    .await?;
    tool.says(
        &["flush", SCOPE, "switchover"],
        "No pending scheduled switchover",
    )
    .await?;

    let words = ["restart", SCOPE, &leader, "--force", "--scheduled", far];
    tool.says(
        &words,
        &format!("Success: restart scheduled on member {leader}"),
    )
    .await?;
    let member = tool.cluster.member(settled.leader)?;
    let planned = |found: &Value| found.pointer("/scheduled_restart/schedule").is_some();
    shown(member, "/patroni", "the schedule", planned).await?;
    wait::until("the schedule in the table", NOTICED, || async {
        let rows = tool.table().await.map_err(|error| format!("{error:#}"))?;
        let row = rows.iter().find(|row| cell(row, "Member") == leader);
        let row = row.ok_or("no row")?;
        if cell(row, "Scheduled restart") == far {
            Ok(())
        } else {
            Err(row.to_string())
        }
    })
    .await?;
    let flushed = format!("Success: flush scheduled restart for member {leader}");
    tool.says(&["flush", SCOPE, &leader, "restart", "--force"], &flushed)
        .await?;
    shown(member, "/patroni", "no schedule", |found| !planned(found)).await?;
    let same = tool.cluster.look().await.map_err(anyhow::Error::msg)?;
    ensure!(
        same.leader == settled.leader && same.timeline == settled.timeline,
        "{same:?}"
    );
    Ok(())
}
