//! Changes in etcd itself, as an operator would make them with `etcdctl`. They go through etcd's JSON gateway.

use crate::http;
use anyhow::{Context, Result, bail, ensure};
use base64::Engine;
use base64::engine::general_purpose::STANDARD as BASE64;
use serde_json::{Value, json};
use std::time::Duration;

/// After this time without a response, the next etcd server is asked.
const LIMIT: Duration = Duration::from_secs(3);

/// One key.
#[derive(Clone, Debug)]
pub struct Entry {
    /// Its name.
    pub key: String,
    /// Its value.
    pub value: Vec<u8>,
    /// The lease that it is attached to; `0` if there is none.
    pub lease: String,
}

/// Sends a request to the first etcd server that accepts it.
///
/// # Errors
/// When no server accepts the request.
pub async fn call(ports: &[u16], path: &str, body: &Value) -> Result<Value> {
    let body = body.to_string();
    let mut last = None;
    for port in ports {
        match http::request(*port, "POST", path, Some(&body), LIMIT).await {
            Ok(answer) if answer.status == 200 => return answer.json(),
            Ok(answer) => last = Some(anyhow::anyhow!("{path}: {}", answer.body)),
            Err(error) => last = Some(error),
        }
    }
    Err(last.unwrap_or_else(|| anyhow::anyhow!("there is no etcd")))
}

/// Reads a key.
///
/// # Errors
/// When no etcd server responds, or the key does not exist.
pub async fn get(ports: &[u16], key: &str) -> Result<Entry> {
    let found = call(ports, "/v3/kv/range", &json!({ "key": BASE64.encode(key) })).await?;
    let entry = found.pointer("/kvs/0");
    let entry = entry.with_context(|| format!("there is no key {key}"))?;
    let text = |name: &str| entry.get(name).and_then(Value::as_str);
    let value = BASE64.decode(text("value").unwrap_or_default());
    Ok(Entry {
        key: key.to_owned(),
        value: value.with_context(|| format!("read the value of {key}"))?,
        lease: text("lease").unwrap_or("0").to_owned(),
    })
}

/// Writes a key, unconditionally.
///
/// # Errors
/// When no etcd server accepts the request.
pub async fn put(ports: &[u16], key: &str, value: &[u8]) -> Result<()> {
    let body = json!({ "key": BASE64.encode(key), "value": BASE64.encode(value) });
    call(ports, "/v3/kv/put", &body).await.map(|_| ())
}

/// Deletes a key, which must exist.
///
/// # Errors
/// When no etcd server accepts the request, or the key does not exist.
pub async fn delete(ports: &[u16], key: &str) -> Result<()> {
    let body = json!({ "key": BASE64.encode(key) });
    let answer = call(ports, "/v3/kv/deleterange", &body).await?;
    ensure!(answer.get("deleted").is_some(), "there was no key {key}");
    Ok(())
}

/// Revokes the lease of a key.
///
/// # Errors
/// When the key has no lease, or no etcd server accepts the request.
pub async fn revoke_lease_of(ports: &[u16], key: &str) -> Result<()> {
    let entry = get(ports, key).await?;
    ensure!(entry.lease != "0", "{key} has no lease");
    let body = json!({ "ID": entry.lease });
    call(ports, "/v3/lease/revoke", &body).await.map(|_| ())
}

/// Removes all revisions except the newest.
///
/// # Errors
/// When no etcd server accepts the request.
pub async fn compact(ports: &[u16]) -> Result<()> {
    let status = call(ports, "/v3/kv/range", &json!({ "key": BASE64.encode("/") })).await?;
    let revision = status.pointer("/header/revision");
    let revision = revision.context("etcd names no revision")?;
    let body = json!({ "revision": revision, "physical": true });
    call(ports, "/v3/kv/compaction", &body).await.map(|_| ())
}

/// The index of etcd's leader in `ports`.
///
/// # Errors
/// When no server reports that it is the leader.
pub async fn leader(ports: &[u16]) -> Result<usize> {
    for (index, port) in ports.iter().enumerate() {
        let status = call(&[*port], "/v3/maintenance/status", &json!({})).await;
        let Ok(status) = status else {
            continue;
        };
        let leader = status.get("leader");
        if leader.is_some() && leader == status.pointer("/header/member_id") {
            return Ok(index);
        }
    }
    bail!("etcd has no leader")
}

/// Removes an etcd member, and adds a new member with the same peer address.
///
/// # Errors
/// When the other etcd servers refuse the change.
pub async fn replace_member(others: &[u16], name: &str) -> Result<()> {
    let list = call(others, "/v3/cluster/member/list", &json!({})).await?;
    let members = list.get("members").and_then(Value::as_array);
    let mut members = members.into_iter().flatten();
    let member = members
        .find(|member| member.get("name").and_then(Value::as_str) == Some(name))
        .with_context(|| format!("{name} is not a member of etcd"))?;
    let (id, peers) = (member.get("ID"), member.get("peerURLs"));
    call(others, "/v3/cluster/member/remove", &json!({ "ID": id })).await?;
    let add = json!({ "peerURLs": peers });
    call(others, "/v3/cluster/member/add", &add)
        .await
        .map(|_| ())
}
