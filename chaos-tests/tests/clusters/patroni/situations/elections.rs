//! Elections after the leader was lost.

use super::{LEADERLESS, name, standbys};
use anyhow::{Context, Result};
use chaos_tests::operate::NOTICED;
use chaos_tests::patroni_parity::situation::{Seen, Situation};
use chaos_tests::patroni_parity::stage::{Stage, Taken, remove, said, seconds};
use chaos_tests::{Fault, Member, Settled, steps, wait};
use serde_json::{Value, json};
use std::time::{Duration, Instant};

pub const SITUATIONS: &[Situation] = &[
    Situation {
        name: "the leader's machine is lost, and the first standby's pre_promote fails",
        differs: "",
        always: true,
        course: |stage, before, seen| Box::pin(first_refuses(stage, before, seen)),
    },
    Situation {
        name: "the leader's machine is lost, and every pre_promote fails for a while",
        differs: "",
        always: false,
        course: |stage, before, seen| Box::pin(all_refuse(stage, before, seen)),
    },
    Situation {
        name: "a standby is killed soon after a failover, and comes back",
        differs: "",
        always: false,
        course: |stage, before, seen| Box::pin(killed_after_failover(stage, before, seen)),
    },
    Situation {
        name: "failsafe_mode, a power cut, and two standbys come back without the leader",
        differs: "",
        always: false,
        course: |stage, before, seen| Box::pin(power_cut(stage, before, seen)),
    },
    Situation {
        name: "both standbys lag too far to lead, and one is made the leader by hand",
        differs: "",
        always: false,
        course: |stage, before, seen| Box::pin(failover_of_a_late_one(stage, before, seen)),
    },
];

fn leads(seen: &mut Seen, taken: Option<Taken>, what: &str) {
    match taken {
        Some(taken) => seen.tell(what, seconds(taken.after)),
        None => seen.tell(what, "never"),
    }
}

async fn history(stage: &Stage) -> Result<Vec<Value>> {
    let found = stage.cluster.key("history").await?.unwrap_or_default();
    Ok(serde_json::from_str(&found).unwrap_or_default())
}

async fn first_refuses(stage: &Stage, before: &Settled, seen: &mut Seen) -> Result<()> {
    let lines = history(stage).await?.len();
    stage.lay(&stage.shared("refuse"))?;
    let from = Instant::now();
    Fault::LoseNode(before.leader).inject(&stage.cluster)?;
    let taken = stage.taken_over(before.leader, from, LEADERLESS).await;
    leads(seen, taken, "the other standby leads after");
    seen.demand(taken.is_some(), "nobody leads any more");
    let Some(taken) = taken else {
        return Ok(());
    };
    let line = wait::until("a line in /history", NOTICED, || async {
        let now = history(stage).await.map_err(|error| format!("{error:#}"))?;
        let new = now.get(lines..).unwrap_or_default().to_vec();
        if new.is_empty() {
            Err(String::new())
        } else {
            Ok(new)
        }
    });
    let new = line.await?;
    let who: Vec<&str> = new
        .iter()
        .filter_map(|line| line.get(4)?.as_str())
        .collect();
    seen.tell("new lines in /history", new.len());
    seen.demand(
        who == [name(taken.member)],
        format!("/history names {who:?}, and node{} leads", taken.member + 1),
    );
    Ok(())
}

/// No member can lead for a while. The standbys must continue serving reads.
async fn all_refuse(stage: &Stage, before: &Settled, seen: &mut Seen) -> Result<()> {
    let (a, b) = standbys(before)?;
    stage.cluster.patch(json!({"loop_wait": 10})).await?;
    let pids = [stage.member(a)?.postmaster(), stage.member(b)?.postmaster()];
    stage.lay(&stage.shared("refuse_all"))?;
    let from = Instant::now();
    Fault::LoseNode(before.leader).inject(&stage.cluster)?;
    // The fault outlasts the lease, so that the standbys are observed while the scripts keep refusing.
    tokio::time::sleep(Duration::from_secs(25)).await;
    let marks = [stage.member(a)?.log_bytes(), stage.member(b)?.log_bytes()];
    let (mut asked, mut answered) = (0_u32, 0_u32);
    let since = Instant::now();
    while since.elapsed() < Duration::from_secs(20) {
        for member in [stage.member(a)?, stage.member(b)?] {
            asked += 1;
            answered += u32::from(member.sql("SELECT 1").await.is_ok());
        }
        tokio::time::sleep(Duration::from_millis(200)).await;
    }
    let minutes = since.elapsed().as_secs_f64() / 60.0;
    let now = [stage.member(a)?.postmaster(), stage.member(b)?.postmaster()];
    let restarted = pids.iter().zip(now).filter(|(old, new)| **old != *new);
    let restarted = restarted.count();
    seen.tell("standbys whose server was ended", restarted);
    seen.demand(
        restarted == 0,
        "a standby that may not lead stops serving reads",
    );
    seen.tell("reads answered meanwhile", format!("{answered} of {asked}"));
    let rate = |member: &Member, mark: usize| {
        let lines = said(member, mark).len();
        f64::from(u32::try_from(lines).unwrap_or(u32::MAX)) / minutes
    };
    let rates = rate(stage.member(a)?, marks[0]).max(rate(stage.member(b)?, marks[1]));
    seen.tell("lines a minute in a member's log", format!("{rates:.0}"));
    seen.demand(rates < 100.0, "the log is flooded while there is no leader");
    remove(&stage.shared("refuse_all"));
    let healed = Instant::now();
    let taken = stage.taken_over(before.leader, from, LEADERLESS).await;
    match taken {
        Some(_) => seen.tell(
            "a standby leads after the script is mended",
            seconds(healed.elapsed()),
        ),
        None => seen.tell("a standby leads after the script is mended", "never"),
    }
    seen.demand(
        taken.is_some(),
        "nobody leads although every script agrees again",
    );
    Ok(())
}

async fn killed_after_failover(stage: &Stage, before: &Settled, seen: &mut Seen) -> Result<()> {
    let from = Instant::now();
    Fault::LoseNode(before.leader).inject(&stage.cluster)?;
    let taken = stage.taken_over(before.leader, from, LEADERLESS).await;
    let taken = taken.context("another leader")?;
    let other = super::third(before, taken.member)?;
    let (leader, standby) = (stage.member(taken.member)?, stage.member(other)?);
    standby.streams_from(leader.postgres_port).await?;
    Fault::LoseNode(other).inject(&stage.cluster)?;
    let (mark, from) = (standby.log_bytes(), Instant::now());
    Fault::ReturnNode(other).inject(&stage.cluster)?;
    let first = wait::until("a timeline", NOTICED, || async {
        let status = standby.status().await.ok_or("no answer")?;
        status
            .timeline
            .filter(|line| *line > 0)
            .ok_or("none".to_owned())
    });
    let first = first.await?;
    standby.streams_from(leader.postgres_port).await?;
    seen.tell("it streams again after", seconds(from.elapsed()));
    let rewound = standby.log_since(mark).contains("running pg_rewind");
    seen.tell("it was rewound", if rewound { "yes" } else { "no" });
    seen.demand(
        !rewound,
        "it was rewound although it had the new leader's WAL",
    );
    let lags = if first > before.timeline {
        "the new one"
    } else {
        "the old one"
    };
    seen.tell("first timeline that it names", lags);
    Ok(())
}

async fn power_cut(stage: &Stage, before: &Settled, seen: &mut Seen) -> Result<()> {
    stage.cluster.patch(json!({"failsafe_mode": true})).await?;
    let all = |found: &Value| found.as_object().is_some_and(|members| members.len() == 3);
    stage
        .cluster
        .key_until("failsafe", "all members", all)
        .await?;
    // Before most power failures, the agents have run for longer than a lease, so wait for that.
    tokio::time::sleep(Duration::from_secs(22)).await;
    // The limit below does not allow for the longer lease that follows a takeover or a stall.
    steps::usual_lease(&stage.cluster).await?;
    for member in 0..stage.cluster.members().len() {
        Fault::LoseNode(member).inject(&stage.cluster)?;
    }
    stage
        .cluster
        .key_until("leader", "its lease is over", Value::is_null)
        .await?;
    let (a, b) = standbys(before)?;
    let from = Instant::now();
    Fault::ReturnNode(a).inject(&stage.cluster)?;
    Fault::ReturnNode(b).inject(&stage.cluster)?;
    let taken = stage.taken_over(before.leader, from, LEADERLESS).await;
    leads(seen, taken, "a standby leads after");
    // The servers must start and replay their WAL, but they need not wait for another lease of 20 s.
    let waits = taken.is_none_or(|taken| taken.after > Duration::from_secs(18));
    seen.demand(
        !waits,
        "they wait for a lease that ended before they were started",
    );
    Ok(())
}

/// The WAL receivers are suspended while the leader writes, and then the leader is lost. Only an operator may decide to
/// lose these rows.
async fn failover_of_a_late_one(stage: &Stage, before: &Settled, seen: &mut Seen) -> Result<()> {
    let (a, b) = standbys(before)?;
    let leader = stage.member(before.leader)?;
    stage
        .cluster
        .patch(json!({"maximum_lag_on_failover": 1_000_000}))
        .await?;
    let mut receivers = Vec::new();
    for member in [stage.member(a)?, stage.member(b)?] {
        let pid = member.sql("SELECT pid FROM pg_stat_wal_receiver").await?;
        receivers.push(nix::unistd::Pid::from_raw(
            pid.parse().context("a WAL receiver")?,
        ));
    }
    for pid in &receivers {
        nix::sys::signal::kill(*pid, nix::sys::signal::Signal::SIGSTOP)?;
    }
    leader
        .sql("CREATE TABLE far AS SELECT generate_series(1, 500000) AS n")
        .await?;
    let written = leader
        .sql("SELECT pg_current_wal_flush_lsn() - '0/0'")
        .await?;
    let written: u64 = written.parse().context("a position")?;
    let told = |status: &Value| {
        let position = status.pointer("/optime").and_then(Value::as_u64);
        position.is_some_and(|position| position >= written)
    };
    stage
        .cluster
        .key_until("status", "the position", told)
        .await?;
    let from = Instant::now();
    Fault::LoseNode(before.leader).inject(&stage.cluster)?;
    for pid in &receivers {
        nix::sys::signal::kill(*pid, nix::sys::signal::Signal::SIGCONT)?;
    }
    let alone = stage
        .taken_over(before.leader, from, Duration::from_secs(32))
        .await;
    seen.tell(
        "somebody leads by itself",
        if alone.is_some() { "yes" } else { "no" },
    );
    seen.demand(
        alone.is_none(),
        "a member leads that lags more than is allowed",
    );
    let asked = Instant::now();
    let answer = stage
        .ask(b, "/failover", json!({"candidate": name(a)}))
        .await;
    seen.tell("the other standby answers the request", &answer);
    let taken = stage.taken_over(before.leader, asked, LEADERLESS).await;
    leads(seen, taken, "the candidate leads after");
    let right = taken.is_some_and(|taken| taken.member == a);
    seen.demand(
        right,
        "a failover by hand does not help a cluster without a leader",
    );
    let fits = answer.starts_with("200") == right;
    seen.demand(fits, format!("the answer is not what happened: {answer}"));
    Ok(())
}
