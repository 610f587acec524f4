//! Reads and deletes the cluster's keys in etcd, through etcd's JSON gateway.

use crate::cluster::Cluster;
use crate::http;
use crate::template::SCOPE;
use anyhow::{Context, Result, bail};
use base64::Engine;
use base64::engine::general_purpose::STANDARD as BASE64;
use serde_json::{Value, json};
use std::time::Duration;

/// Time limit for a request.
const LIMIT: Duration = Duration::from_secs(3);

/// One key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Entry {
    /// Its value.
    pub value: String,
    /// The lease that it is attached to; empty if there is none.
    pub lease: String,
}

/// Which key is the lock of the cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Way {
    /// `/leader`, attached to an etcd lease, as with Patroni.
    Compatible,
    /// `/record`, if all members are garden-agent.
    Native,
}

fn path(key: &str) -> String {
    format!("/service/{SCOPE}/{key}")
}

async fn post(cluster: &Cluster, what: &str, body: &Value) -> Result<Value> {
    let body = body.to_string();
    for etcd in cluster.etcds().iter().filter(|etcd| etcd.running()) {
        let path = format!("/v3/kv/{what}");
        let answer = http::request(etcd.client_port, "POST", &path, Some(&body), LIMIT);
        match answer.await {
            Ok(answer) if answer.status == 200 => return answer.json(),
            Ok(answer) => bail!("{what}: {}", answer.body),
            Err(_) => {}
        }
    }
    bail!("{what}: no etcd answers")
}

/// The revision of etcd, which grows with every write.
///
/// # Errors
/// When no etcd responds.
pub async fn revision(cluster: &Cluster) -> Result<i64> {
    let answer = post(cluster, "range", &json!({ "key": BASE64.encode("/") })).await?;
    let revision = answer.pointer("/header/revision").and_then(Value::as_str);
    Ok(revision.context("etcd names no revision")?.parse()?)
}

/// Reads one key of the cluster; `None` if it does not exist.
///
/// # Errors
/// When no etcd responds.
pub async fn get(cluster: &Cluster, key: &str) -> Result<Option<Entry>> {
    let answer = post(
        cluster,
        "range",
        &json!({ "key": BASE64.encode(path(key)) }),
    )
    .await?;
    let Some(found) = answer.pointer("/kvs/0") else {
        return Ok(None);
    };
    let text = |name: &str| found.get(name).and_then(Value::as_str).unwrap_or_default();
    let value = BASE64.decode(text("value")).context("a value of etcd")?;
    Ok(Some(Entry {
        value: String::from_utf8_lossy(&value).into_owned(),
        lease: text("lease").to_owned(),
    }))
}

/// Reads one key as JSON; null if it does not exist or is not JSON.
///
/// # Errors
/// When no etcd responds.
pub async fn document(cluster: &Cluster, key: &str) -> Result<Value> {
    let found = get(cluster, key).await?;
    Ok(found.map_or(Value::Null, |entry| {
        serde_json::from_str(&entry.value).unwrap_or_default()
    }))
}

/// Deletes all keys of the cluster and returns their number.
///
/// # Errors
/// When no etcd responds.
pub async fn wipe(cluster: &Cluster) -> Result<u64> {
    let (from, to) = (
        path(""),
        path("").replace(&format!("{SCOPE}/"), &format!("{SCOPE}0")),
    );
    let body = json!({ "key": BASE64.encode(from), "range_end": BASE64.encode(to) });
    let answer = post(cluster, "deleterange", &body).await?;
    let deleted = answer.get("deleted").and_then(Value::as_str);
    deleted
        .context("nothing was deleted")?
        .parse()
        .context("a number of keys")
}

/// Which key is the lock right now; `None` while there is no leader.
///
/// # Errors
/// When no etcd responds.
pub async fn way(cluster: &Cluster) -> Result<Option<Way>> {
    let record = document(cluster, "record").await?;
    if record.get("state") == Some(&json!("held")) {
        return Ok(Some(Way::Native));
    }
    let leader = get(cluster, "leader").await?;
    Ok(leader
        .filter(|entry| !entry.lease.is_empty())
        .map(|_| Way::Compatible))
}

/// A metric without labels of the first etcd server.
///
/// # Errors
/// When it does not respond, or has no such metric.
pub async fn metric(cluster: &Cluster, series: &str) -> Result<f64> {
    let limit = std::time::Duration::from_secs(5);
    let page = crate::http::get(cluster.ports().etcd, "/metrics", limit).await?;
    let mut lines = page.body.lines();
    let value = lines.find_map(|line| line.strip_prefix(series)?.strip_prefix(' '));
    Ok(value
        .with_context(|| format!("etcd has no metric {series}"))?
        .parse()?)
}
