//! What a large database needs from planned stops and crashes. A suspended checkpointer stands for a long checkpoint.

mod crashes;
mod preparation;

use crate::networked::Fixture;
use anyhow::Result;
use serde_json::{Value, json};

fn quorum() -> Value {
    json!({ "synchronous_mode": "quorum" })
}

async fn checkpointer(scene: &Fixture, member: usize) -> Result<i32> {
    let query = "SELECT pid FROM pg_stat_activity WHERE backend_type = 'checkpointer'";
    Ok(scene.member(member)?.sql(query).await?.parse()?)
}
