//! Behaviour that we have in common with Patroni, and some differences (`docs/internals/ha-behaviour.md`), on a real
//! cluster. Each test checks many cases, because a cluster takes ten seconds to start.

mod divergence_rows;
mod operation_rows;
mod pause_rows;
mod standby_cluster_rows;
mod standby_cluster_seed;
mod sync_rows;
mod tag_rows;
mod takeover_rows;

use anyhow::{Context, Result, ensure};
use chaos_tests::{Cluster, Member, Settled, wait};
use serde_json::Value;
use std::time::{Duration, Instant};

/// Name of a member by its index.
fn name(index: usize) -> String {
    format!("node{}", index + 1)
}

/// A text in a document; empty if it does not exist.
fn text<'a>(document: &'a Value, pointer: &str) -> &'a str {
    document
        .pointer(pointer)
        .and_then(Value::as_str)
        .unwrap_or_default()
}

/// The two standbys of a cluster.
fn two_standbys(settled: &Settled) -> Result<(usize, usize)> {
    match settled.replicas.as_slice() {
        [first, second] => Ok((*first, *second)),
        other => anyhow::bail!("two standbys, not {other:?}"),
    }
}

/// Fails if the condition does not hold all the time.
async fn stays<F, R>(what: &str, rest: Duration, mut look: F) -> Result<()>
where
    F: FnMut() -> R,
    R: Future<Output = Result<(), String>>,
{
    let end = Instant::now() + rest;
    while Instant::now() < end {
        let seen = look().await.map_err(anyhow::Error::msg);
        seen.with_context(|| format!("{what}, for {rest:?}"))?;
        tokio::time::sleep(wait::POLL * 4).await;
    }
    Ok(())
}

/// Requests a change of leader. That must be refused and change nothing.
async fn refused(cluster: &Cluster, words: &[&str]) -> Result<String> {
    let before = cluster.key("leader").await?;
    let (status, output) = cluster.ctl(words).await?;
    ensure!(!status.success(), "{words:?} is refused: {output}");
    ensure!(
        cluster.key("leader").await? == before,
        "{words:?} changed the leader"
    );
    Ok(output)
}

/// Sends a `POST` to a member's REST API, which must respond with this status.
async fn post(member: &Member, path: &str, body: Value, status: u16) -> Result<String> {
    let answer = member.ask("POST", path, Some(&body)).await?;
    ensure!(
        answer.status == status,
        "POST {path} to {} with {body}: {answer:?}, not {status}",
        member.name
    );
    Ok(answer.body)
}

/// The time in a few seconds, in the format for requests.
fn in_seconds(seconds: i64) -> Result<String> {
    let at = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH)?;
    let at = i64::try_from(at.as_millis())? + seconds * 1000;
    Ok(proto::time::WallTime(at).to_iso())
}
