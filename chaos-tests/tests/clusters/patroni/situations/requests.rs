//! Requests of operators to a cluster with problems.

use super::{LEADERLESS, name, standbys};
use anyhow::{Context, Result};
use chaos_tests::operate::NOTICED;
use chaos_tests::patroni_parity::situation::{Seen, Situation};
use chaos_tests::patroni_parity::stage::{Stage, Taken, remove, said, seconds};
use chaos_tests::{Fault, Member, Settled, session, wait};
use nix::sys::signal::Signal;
use serde_json::{Value, json};
use std::fs::File;
use std::io::Write;
use std::os::unix::fs::PermissionsExt;
use std::time::{Duration, Instant};

pub const SITUATIONS: &[Situation] = &[
    Situation {
        name: "a standby hangs in \"starting\", and is reinitialized",
        differs: "",
        always: true,
        course: |stage, before, seen| Box::pin(reinitialize_hanging(stage, before, seen)),
    },
    Situation {
        name: "a standby hangs in \"starting\", and is restarted",
        differs: "",
        always: false,
        course: |stage, before, seen| Box::pin(restart_hanging(stage, before, seen)),
    },
    Situation {
        name: "switchover away from a leader that nobody can log in to",
        differs: "",
        always: true,
        course: |stage, before, seen| Box::pin(leader_without_login(stage, before, seen)),
    },
    Situation {
        name: "switchover while the archiver is behind",
        differs: "",
        always: false,
        course: |stage, before, seen| Box::pin(switchover_with_backlog(stage, before, seen)),
    },
    Situation {
        name: "the leader's agent is stopped while the archiver is behind",
        differs: "",
        always: false,
        course: |stage, before, seen| Box::pin(stop_with_backlog(stage, before, seen)),
    },
    Situation {
        name: "the leader hangs in crash recovery, and is replaced by hand",
        differs: "",
        always: false,
        course: |stage, before, seen| Box::pin(leader_in_recovery(stage, before, seen)),
    },
];

/// If a request was not carried out, it must not be carried out later either. This is how long we check that.
const LATER: Duration = Duration::from_secs(10);
/// Time limit for a repair to begin after an operator has asked for it.
const REPAIRED: Duration = Duration::from_secs(30);

/// Restarts a standby so that it hangs while it starts.
async fn hang(stage: &Stage, member: usize) -> Result<()> {
    stage.ask(member, "/restart", json!({"timeout": 3})).await;
    let starting = |found: &Value| found.get("state") == Some(&json!("starting"));
    let member = stage.member(member)?;
    member
        .shows("/patroni", "it hangs in its start", starting)
        .await?;
    Ok(())
}

async fn streams_within(member: &Member, leader: u16, limit: Duration) -> Option<Duration> {
    let from = Instant::now();
    let sender = "SELECT sender_port FROM pg_stat_wal_receiver WHERE status = 'streaming'";
    wait::until("it to stream", limit, || async {
        match member.sql(sender).await {
            Ok(port) if port == leader.to_string() => Ok(()),
            other => Err(format!("{other:?}")),
        }
    })
    .await
    .ok()
    .map(|()| from.elapsed())
}

async fn reinitialize_hanging(stage: &Stage, before: &Settled, seen: &mut Seen) -> Result<()> {
    let (a, _) = standbys(before)?;
    let member = stage.member(a)?;
    let leader = stage.member(before.leader)?.postgres_port;
    let stuck = member.data_dir().join("global/stuck");
    stage.lay(&stuck)?;
    hang(stage, a).await?;
    let answer = stage.ask(a, "/reinitialize", json!({"force": true})).await;
    seen.tell("the answer", answer);
    let done = streams_within(member, leader, REPAIRED).await;
    seen.tell("it streams after", done.map_or("never".to_owned(), seconds));
    seen.demand(done.is_some(), "a hanging standby cannot be repaired");
    if done.is_none() {
        // The standby does not hang any more. The old request must not be carried out now.
        std::fs::rename(&stuck, member.data_dir().join("global/was_stuck"))?;
        streams_within(member, leader, NOTICED).await;
        tokio::time::sleep(LATER).await;
        let thrown = !member.data_dir().join("global/was_stuck").exists();
        seen.tell(
            "its data is thrown away later",
            if thrown { "yes" } else { "no" },
        );
    }
    remove(&member.data_dir().join("global/was_stuck"));
    Ok(())
}

async fn restart_hanging(stage: &Stage, before: &Settled, seen: &mut Seen) -> Result<()> {
    let (a, _) = standbys(before)?;
    let member = stage.member(a)?;
    let leader = stage.member(before.leader)?.postgres_port;
    let dead = member.dir.join("dead");
    stage.lay(&dead)?;
    hang(stage, a).await?;
    // The archive works again, but the hanging command does not notice that.
    remove(&dead);
    let from = Instant::now();
    let (answer, done) = tokio::join!(
        stage.ask(a, "/restart", json!({})),
        streams_within(member, leader, REPAIRED)
    );
    seen.tell("the answer", answer);
    let done = done.map(|_| from.elapsed());
    seen.tell("it streams after", done.map_or("never".to_owned(), seconds));
    seen.demand(done.is_some(), "a hanging standby cannot be restarted");
    Ok(())
}

/// Allows only replication connections, and ends all sessions.
async fn lock_out(member: &Member) -> Result<()> {
    let client = session::client(member.postgres_port).await?;
    let rules = "host replication all 127.0.0.1/32 scram-sha-256\nlocal all all reject\n\
                 host all all 0.0.0.0/0 reject\n";
    std::fs::write(member.data_dir().join("pg_hba.conf"), rules)?;
    client.batch_execute("SELECT pg_reload_conf()").await?;
    wait::until("logins to be refused", NOTICED, || async {
        match session::client(member.postgres_port).await {
            Ok(_) => Err("they are not".to_owned()),
            Err(_) => Ok(()),
        }
    })
    .await?;
    let end = "SELECT pg_terminate_backend(pid) FROM pg_stat_activity \
               WHERE backend_type = 'client backend' AND pid <> pg_backend_pid()";
    client.batch_execute(end).await.context("end all sessions")
}

async fn leader_without_login(stage: &Stage, before: &Settled, seen: &mut Seen) -> Result<()> {
    let (a, _) = standbys(before)?;
    let leader = stage.member(before.leader)?;
    let rules = std::fs::read(leader.data_dir().join("pg_hba.conf"))?;
    let mark = leader.log_bytes();
    lock_out(leader).await?;
    let complaint = wait::until("a complaint", NOTICED, || async {
        let found = said(leader, mark).iter().any(|line| complains(line));
        found.then_some(()).ok_or_else(String::new)
    });
    let complained = complaint.await.is_ok();
    seen.tell("its log complains", if complained { "yes" } else { "no" });
    seen.demand(complained, "the log does not say that nobody can log in");
    let from = Instant::now();
    let body = json!({"leader": name(before.leader), "candidate": name(a)});
    let (answer, taken) = tokio::join!(
        stage.ask(before.leader, "/switchover", body),
        stage.taken_over(before.leader, from, REPAIRED)
    );
    seen.tell("the answer", answer);
    let after = taken.map_or("never".to_owned(), |taken| seconds(taken.after));
    seen.tell("the candidate leads after", after);
    seen.demand(
        taken.is_some(),
        "one cannot switch away from a broken leader",
    );
    if taken.is_none() {
        std::fs::write(leader.data_dir().join("pg_hba.conf"), &rules)?;
        let pid = leader.postmaster().context("a postmaster")?;
        nix::sys::signal::kill(nix::unistd::Pid::from_raw(pid), Signal::SIGHUP)?;
        let healed = Instant::now();
        let late = stage.taken_over(before.leader, healed, LATER).await;
        let late = late.map_or("no".to_owned(), |late| {
            format!("yes, after {}", seconds(late.after))
        });
        seen.tell("it is done once logins work again", late);
    }
    Ok(())
}

/// Whether a log line says that the agent cannot log in.
fn complains(line: &str) -> bool {
    let line = line.to_lowercase();
    let bad = ["warning", "error", "failed", "rejects", "refuse"];
    bad.iter().any(|word| line.contains(word))
}

/// Finishes a WAL segment while the command that archives it hangs.
async fn backlog(stage: &Stage, leader: &Member) -> Result<()> {
    stage.lay(&leader.dir.join("slow"))?;
    leader.sql("SELECT pg_switch_wal()").await?;
    Ok(())
}

/// Waits for another leader, and meanwhile watches whether the old one's health check passes while it refuses clients.
/// That must end before the new leader acknowledges a row, or HAProxy would divide the clients between the two.
pub(super) async fn replaced(
    stage: &Stage,
    old: usize,
    limit: Duration,
    seen: &mut Seen,
) -> Result<Option<Taken>> {
    let (member, from) = (stage.member(old)?, Instant::now());
    let misleads = async || {
        member.check("/primary").await == Some(200)
            && session::client(member.postgres_port).await.is_err()
    };
    let mut misled = Duration::ZERO;
    let watch = async {
        loop {
            let sample = Instant::now();
            let wrong = misleads().await;
            tokio::time::sleep(wait::POLL).await;
            if wrong {
                misled += sample.elapsed();
            }
        }
    };
    let taken = tokio::select! {
        taken = stage.taken_over(old, from, limit) => taken,
        never = watch => never,
    };
    seen.tell("/primary is 200, and clients are refused", seconds(misled));
    seen.demand(
        !misleads().await,
        "HAProxy sends clients to a server that refuses them",
    );
    Ok(taken)
}

async fn switchover_with_backlog(stage: &Stage, before: &Settled, seen: &mut Seen) -> Result<()> {
    let (a, _) = standbys(before)?;
    let leader = stage.member(before.leader)?;
    backlog(stage, leader).await?;
    let body = json!({"leader": name(before.leader), "candidate": name(a)});
    let (answer, taken) = tokio::join!(
        stage.ask(before.leader, "/switchover", body),
        replaced(stage, before.leader, REPAIRED, seen),
    );
    let taken = taken?;
    seen.tell("the answer", answer);
    let after = taken.map_or("never".to_owned(), |taken| seconds(taken.after));
    seen.tell("the candidate leads after", after);
    seen.demand(
        taken.is_some(),
        "no primary for as long as the archiver is behind",
    );
    Ok(())
}

async fn stop_with_backlog(stage: &Stage, before: &Settled, seen: &mut Seen) -> Result<()> {
    let leader = stage.member(before.leader)?;
    backlog(stage, leader).await?;
    let from = Instant::now();
    leader.signal_agent(Signal::SIGTERM)?;
    let taken = stage.taken_over(before.leader, from, REPAIRED).await;
    let after = taken.map_or("never".to_owned(), |taken| seconds(taken.after));
    seen.tell("another member leads after", after);
    seen.demand(
        taken.is_some(),
        "no primary for as long as the archiver is behind",
    );
    remove(&leader.dir.join("slow"));
    let ended = leader.wait_agent(LEADERLESS);
    seen.demand(ended, "the agent does not end");
    Ok(())
}

async fn leader_in_recovery(stage: &Stage, before: &Settled, seen: &mut Seen) -> Result<()> {
    let (a, _) = standbys(before)?;
    let leader = stage.member(before.leader)?;
    stage
        .cluster
        .patch(json!({"primary_start_timeout": 300}))
        .await?;
    // Crash recovery reads this optional file, and hangs if it is a FIFO without data.
    let path = leader.data_dir().join("pg_logical/replorigin_checkpoint");
    let content = std::fs::read(&path)?;
    std::fs::remove_file(&path)?;
    nix::unistd::mkfifo(&path, nix::sys::stat::Mode::S_IRWXU)?;
    std::fs::set_permissions(&path, PermissionsExt::from_mode(0o666))?;
    let mut fifo = File::options().read(true).write(true).open(&path)?;
    Fault::KillPostmaster(before.leader).inject(&stage.cluster)?;
    let starting = |found: &Value| found.get("state") == Some(&json!("starting"));
    leader
        .shows("/patroni", "it is in recovery", starting)
        .await?;
    let from = Instant::now();
    let body = json!({"candidate": name(a)});
    let (answer, taken) = tokio::join!(
        stage.ask(a, "/failover", body),
        stage.taken_over(before.leader, from, REPAIRED)
    );
    remove(&path);
    fifo.write_all(&content)?;
    seen.tell("the answer", answer);
    let after = taken.map_or("never".to_owned(), |taken| seconds(taken.after));
    seen.tell("the candidate leads after", after);
    seen.demand(
        taken.is_some(),
        "a leader in recovery cannot be replaced by hand",
    );
    Ok(())
}
