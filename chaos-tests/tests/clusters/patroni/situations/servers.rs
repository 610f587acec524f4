//! Problems with servers and their data directories.

use super::requests::replaced;
use super::{LEADERLESS, standbys};
use anyhow::{Context, Result, ensure};
use chaos_tests::patroni_parity::situation::{Seen, Situation};
use chaos_tests::patroni_parity::stage::{Stage, said, seconds};
use chaos_tests::{Settled, session};
use serde_json::json;
use std::ffi::OsString;
use std::os::unix::fs::PermissionsExt;
use std::time::{Duration, Instant};

pub const SITUATIONS: &[Situation] = &[
    Situation {
        name: "the leader's data directory cannot be read any more",
        differs: "",
        always: false,
        course: |stage, before, seen| Box::pin(unreadable(stage, before, seen)),
    },
    Situation {
        name: "synchronous mode, and a copy of a standby is started as a server of its own",
        differs: "",
        always: false,
        course: |stage, before, seen| Box::pin(copy_of_a_standby(stage, before, seen)),
    },
];

async fn unreadable(stage: &Stage, before: &Settled, seen: &mut Seen) -> Result<()> {
    let leader = stage.member(before.leader)?;
    let mark = leader.log_bytes();
    let from = Instant::now();
    std::fs::set_permissions(leader.data_dir(), PermissionsExt::from_mode(0o000))?;
    let taken = replaced(stage, before.leader, LEADERLESS, seen).await?;
    let after = taken.map_or("never".to_owned(), |taken| seconds(taken.after));
    seen.tell("another member leads after", after);
    seen.demand(
        taken.is_some(),
        "a server that takes no connections keeps the lock",
    );
    // The rate of log lines needs a period of fixed length, however soon the takeover was.
    tokio::time::sleep_until((from + Duration::from_secs(25)).into()).await;
    let lines = said(leader, mark).len();
    let lines = f64::from(u32::try_from(lines)?) / from.elapsed().as_secs_f64();
    seen.tell("lines a second in its log", format!("{lines:.0}"));
    seen.demand(lines < 20.0, "its log is flooded");
    Ok(())
}

/// An unused port of the cluster.
const SPARE: u16 = 7;

async fn copy_of_a_standby(stage: &Stage, before: &Settled, seen: &mut Seen) -> Result<()> {
    let (a, _) = standbys(before)?;
    stage
        .cluster
        .patch(json!({"synchronous_mode": true}))
        .await?;
    let named =
        |found: &serde_json::Value| found.pointer("/sync_standby").is_some_and(|s| !s.is_null());
    stage
        .cluster
        .key_until("sync", "a synchronous standby", named)
        .await?;
    let source = stage.member(a)?;
    let dir = source.dir.join("copy");
    let port = stage.cluster.ports().postgres + SPARE;
    let from = format!(
        "host=127.0.0.1 port={} user=replicator password=replicator-secret",
        source.postgres_port
    );
    let words: Vec<OsString> = vec![
        "-D".into(),
        dir.clone().into(),
        "-d".into(),
        from.into(),
        "-c".into(),
        "fast".into(),
    ];
    let (status, text) = stage.cluster.postgres_program("pg_basebackup", &words)?;
    ensure!(status.success(), "{text}");
    // The manual says to remove this file to start an independent server.
    std::fs::remove_file(dir.join("standby.signal")).context("end its being a standby")?;
    let options = format!("-c port={port} -c listen_addresses=127.0.0.1 -c archive_mode=off");
    let pg_ctl = |words: &[&str]| {
        let mut all: Vec<OsString> = words.iter().map(OsString::from).collect();
        all.extend(["-D".into(), dir.clone().into()]);
        let (status, text) = stage.cluster.postgres_program("pg_ctl", &all)?;
        ensure!(status.success(), "pg_ctl {words:?}: {text}");
        Ok(())
    };
    pg_ctl(&["start", "-w", "-l", "/dev/null", "-o", &options])?;
    let client = session::client(port).await.context("connect to the copy")?;
    let from = Instant::now();
    let made = client.batch_execute("CREATE TABLE first (n int)");
    let made = tokio::time::timeout(Duration::from_secs(5), made).await;
    let shown = match &made {
        Ok(Ok(())) => format!("works after {}", seconds(from.elapsed())),
        Ok(Err(error)) => format!("{:?}", error.as_db_error().map(|error| error.message())),
        Err(_) => "hangs".to_owned(),
    };
    seen.tell("the first CREATE TABLE", shown);
    seen.demand(
        matches!(made, Ok(Ok(()))),
        "a copy of a standby cannot be written to",
    );
    drop(client);
    pg_ctl(&["stop", "-m", "immediate"])
}
