//! Checks the result of a switchover or failover whose request no agent has taken, and that was written to etcd.

use crate::access::cluster::Cluster;
use crate::access::wait::until;
use crate::error::chain;
use crate::outcome;
use crate::output::console;

/// Waits for the new leader, and fails the command if there is none in time. The leader reads the request within
/// `loop_wait`, and so does its successor. Worst case: a slow change is completed after the command has failed.
pub async fn await_new_leader(before: &Cluster, candidate: Option<&str>) {
    let timing = &before.config.timing;
    let limit = timing.loop_wait() * 2 + timing.retry_timeout();
    let changed = async || {
        let now = before.read_again().await.map_err(|err| chain(&err))?;
        let leader = now.leader().ok_or("there is no leader")?;
        let is_wanted = match candidate.filter(|name| !name.is_empty()) {
            Some(name) => leader.as_str() == name,
            None => before.leader() != Some(leader),
        };
        match is_wanted {
            true => Ok(format!("{leader} is the new leader")),
            false => Err(format!("{leader} is the leader")),
        }
    };
    match until(limit, changed).await {
        Ok(text) => console::note(&text),
        Err(why) => {
            outcome::fail();
            console::note(&format!(
                "the request was not carried out within {} s ({why}), but it may still be",
                limit.as_secs()
            ));
        }
    }
}
