//! Lets the target fetch the end of the WAL from the demoted source.
//!
//! A proxy closes the stream when the primary fails its health check, which may be long before the shutdown checkpoint.
//! The target cannot reconnect, because its address leads only to a primary.

use super::record::{self, Record, STANDBY};
use crate::access::cluster::Cluster;
use crate::access::wait::{Site, number, text};
use crate::error::CtlResult;
use crate::say;
use proto::wal::Lsn;
use serde_json::{Map, Value, json};

/// The keys of `standby_cluster` that name the upstream. Null stands for an absent key.
pub type Upstream = Map<String, Value>;

/// The source's leader as an upstream, if the target needs it to reach `end` and does not use it yet.
pub async fn needed(source: Site<'_>, target: Site<'_>, end: Lsn) -> Option<Upstream> {
    let (_, status) = target.leader("patroni").await.ok()?;
    if text(&status, "/replication_state") == Some("streaming")
        || number(&status, "/xlog/received_location")? >= end.0
    {
        return None;
    }
    let now = source.read().await.ok()?;
    let (host, port) = super::leader_address(&now)?;
    // A standby cluster may have dropped the slot.
    let direct = json!({"host": host, "port": port, "primary_slot_name": null});
    direct
        .as_object()
        .filter(|direct| current(target.cluster, direct) != **direct)
        .cloned()
}

/// Stores the target's usual upstream in the record, and then replaces it. Returns the new record.
pub async fn begin(
    source: Site<'_>,
    target: Site<'_>,
    record: &Record,
    direct: &Upstream,
) -> CtlResult<Record> {
    let mut record = record.clone();
    record
        .usual_upstream
        .get_or_insert_with(|| current(target.cluster, direct));
    record::write(source.cluster, &[record.at(record.stage)]).await?;
    point(target.cluster, direct).await?;
    say!(
        "The other site was disconnected before the end of the WAL, and now fetches it from this site's leader."
    );
    Ok(record)
}

/// Sets the upstream of a standby cluster.
pub async fn point(target: &Cluster, upstream: &Upstream) -> CtlResult<()> {
    let mut section = section(target);
    for (key, value) in upstream {
        garden_config::merge::set(&mut section, &[key], value.clone());
    }
    record::write(target, &[(STANDBY, section.into())]).await
}

fn current(target: &Cluster, like: &Upstream) -> Upstream {
    let mut section = section(target);
    like.keys()
        .map(|key| (key.clone(), section.remove(key).unwrap_or_default()))
        .collect()
}

fn section(target: &Cluster) -> Map<String, Value> {
    let document = target.view.config.document();
    document
        .and_then(|document| document.get(STANDBY)?.as_object().cloned())
        .unwrap_or_default()
}
