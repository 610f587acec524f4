//! The record of an unfinished switchover, in the dynamic configuration of the site that had the primary.
//!
//! The record shares an etcd key with `standby_cluster`, so one compare-and-set changes both. Therefore two runs of the
//! command can never both commit and go back.

use crate::access::cluster::Cluster;
use crate::access::contacts::Contacts;
use crate::access::poolers::Poolers;
use crate::error::{CtlResult, says};
use garden_backup::ownership::Claim;
use proto::config::ClusterConfig;
use proto::core::judge::defaults;
use proto::dcs::{Compare, Key, Op, Txn};
use proto::ids::MemberName;
use proto::wal::{Lsn, Timeline};
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value, json};

pub use crate::access::site_notes::KEY;

/// The key that makes a cluster a standby cluster.
pub const STANDBY: &str = "standby_cluster";

/// The direction of a switchover. It changes once.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Stage {
    /// Nothing is decided.
    Begun,
    /// The target has the source's WAL, which ends at this position, and may be promoted.
    Committed(Lsn),
    /// The source keeps the primary.
    Cancelled,
}

/// What a repeated command cannot learn from the members.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Record {
    /// Distinguishes this switchover from a later one.
    pub id: String,
    /// The direction.
    pub stage: Stage,
    /// The target's etcd cluster and key prefix.
    pub target: String,
    /// The source's members. A member whose key has expired may still have the last commits.
    pub members: Contacts,
    /// The timeline of the source's primary.
    pub timeline: Timeline,
    /// The highest timeline that the source had used or reserved.
    pub highest_timeline: Option<Timeline>,
    /// The databases that may be paused.
    pub poolers: Poolers,
    /// The keys of the target's `standby_cluster` that must be restored when going back.
    pub usual_upstream: Option<Map<String, Value>>,
    /// The switchover began with `--route-command`. The command itself is not stored: it may contain secrets, and
    /// whoever can write to etcd must not choose what the operator's shell runs.
    #[serde(default)]
    pub needs_route: bool,
}

impl Record {
    /// The record of this cluster. Fails if it is damaged.
    pub fn of(cluster: &Cluster) -> CtlResult<Option<Self>> {
        let stored = cluster.view.config.document().and_then(|doc| doc.get(KEY));
        Option::deserialize(stored.unwrap_or(&Value::Null)).or_else(|err| {
            says(
                format!("{KEY} in the dynamic configuration cannot be read: {err}"),
                "use the version of gardenctl that began the switchover, or remove the key with `gardenctl edit-config`",
            )
        })
    }

    /// The change that stores this record with another stage.
    pub fn at(&self, stage: Stage) -> (&'static str, Value) {
        (
            KEY,
            json!(Self {
                stage,
                ..self.clone()
            }),
        )
    }
}

/// The configuration of this cluster after a promotion. That of a standby cluster always has synchronous mode off.
pub fn promoted(cluster: &Cluster) -> ClusterConfig {
    let mut document = cluster.view.config.document().cloned().unwrap_or_default();
    document.remove(STANDBY);
    defaults::foreseen(ClusterConfig::parse(&document), &cluster.view)
}

/// Replaces keys of the dynamic configuration; null removes a key.
///
/// # Errors
/// When the configuration has changed since `cluster` was read, or the outcome is unknown.
pub async fn write(cluster: &Cluster, changes: &[(&str, Value)]) -> CtlResult<()> {
    write_under(cluster, None, changes).await
}

/// As [`write()`], and also fails if `leader` is given and no longer leads.
pub async fn write_under(
    cluster: &Cluster,
    leader: Option<&MemberName>,
    changes: &[(&str, Value)],
) -> CtlResult<()> {
    commit(cluster, leader, changes, None).await
}

/// Makes `target` an independent cluster, which takes over the backup repository if `source` has written to it.
pub async fn promote(source: &Cluster, target: &Cluster) -> CtlResult<()> {
    let [ours, theirs] = [source, target].map(|site| {
        let entry = site.snapshot.entries.get(&Key::BackupToken.to_string());
        entry.map(|entry| entry.value.as_str())
    });
    let claim = ours.and_then(|ours| Claim::handed_over(ours, theirs));
    let also = claim.map(|claim| Op::put(Key::BackupToken, claim));
    commit(target, None, &[(STANDBY, Value::Null)], also).await
}

async fn commit(
    cluster: &Cluster,
    leader: Option<&MemberName>,
    changes: &[(&str, Value)],
    also: Option<Op>,
) -> CtlResult<()> {
    let config = &cluster.view.config;
    if let Some((before, modified)) = config.document().zip(config.modified()) {
        let mut document = before.clone();
        for (key, value) in changes {
            garden_config::merge::set(&mut document, &[key], value.clone());
        }
        crate::keys::edit::within_limits(garden_config::limits::refusal(before, &document))?;
        let put = Op::put(Key::Config, Value::Object(document).to_string());
        let mut txn = Txn::when(vec![Compare::Unchanged(Key::Config, modified)], vec![put]);
        txn.then.extend(also);
        txn.when
            .extend(leader.map(|name| Compare::Value(Key::Leader, name.to_string())));
        if cluster.commit(&txn).await? {
            return Ok(());
        }
    }
    says(
        match leader {
            None => "the dynamic configuration was changed concurrently",
            Some(_) => "the leader or the dynamic configuration was changed concurrently",
        },
        "run the command again",
    )
}
