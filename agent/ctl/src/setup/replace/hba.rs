//! Lets `pg_hba` treat a new host as it treats this one.

use crate::access::cluster::Cluster;
use crate::error::{CtlResult, says};
use crate::say;
pub use crate::setup::hba::extended;
use proto::dcs::hosts::Host;
use proto::dcs::{Compare, Key, Op, Txn};
use serde_json::{Value, json};

/// Extends `postgresql.pg_hba` in the dynamic configuration, if the new host is in another network.
pub async fn admit(cluster: &Cluster, model: &Host, new: &Host) -> CtlResult<()> {
    let cluster = cluster.read_again().await?;
    let mut config = json!(cluster.view.config.document());
    let (Some(Value::Array(rules)), Some(modified)) = (
        config.pointer_mut("/postgresql/pg_hba"),
        cluster.view.config.modified(),
    ) else {
        return Ok(());
    };
    let wanted = extended(rules, model, new);
    if wanted == *rules {
        return Ok(());
    }
    *rules = wanted;
    let txn = Txn::when(
        vec![Compare::Unchanged(Key::Config, modified)],
        vec![Op::put(Key::Config, config.to_string())],
    );
    if !cluster.commit(&txn).await? {
        return says("the configuration was just changed", "repeat this command");
    }
    say!("==> postgresql.pg_hba admits {}", new.address);
    Ok(())
}
