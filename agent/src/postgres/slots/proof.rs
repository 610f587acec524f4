//! Verifies that a standby's copy of a logical slot can be used for decoding.
//!
//! The primary retains old catalog rows for the copy only after `hot_standby_feedback` has reported its `catalog_xmin`.
//! Before that, the primary's slot may advance, and vacuum may remove rows that the copy needs. The copy is safe once
//! its `catalog_xmin` has reached that of the primary's slot while the feedback is in effect.

use super::super::connect::{self, Role};
use super::super::shared::Shared;
use crate::postgres::connect::lineage;
use crate::postgres::context::chain;
use garden_client::postgres::ConnectError;
use proto::core::seen::Upstream;
use proto::ids::MemberName;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use tokio_postgres::Client;

/// The interval between two checks. A standby sends feedback every 10 s (`wal_receiver_status_interval`).
const PAUSE: Duration = Duration::from_secs(2);

/// The maximum number of checks. A slot copy whose consumer has not advanced by then remains unverified.
const LOOKS: u32 = 1800;

/// Repeats the check until every slot in `names` is verified or dropped. `follow` is this standby's upstream.
pub(crate) async fn prove(shared: &Shared, leader: &Upstream, follow: &Upstream, names: &[String]) {
    let copies: BTreeSet<String> = names.iter().cloned().collect();
    shared.unproved.send_modify(|all| all.extend(copies));
    for _ in 0..LOOKS {
        tokio::time::sleep(PAUSE).await;
        match look(shared, leader, follow, names).await {
            Ok(true) => return,
            Ok(false) => {}
            // While the leader is unreachable, the copies remain unverified.
            Err(error) => tracing::debug!(
                error = chain(&error),
                "could not verify the copies of logical slots"
            ),
        }
    }
}

/// Checks the slots once. Returns `true` if none remains to be verified.
async fn look(
    shared: &Shared,
    leader: &Upstream,
    follow: &Upstream,
    names: &[String],
) -> Result<bool, ConnectError> {
    let failed = |err: tokio_postgres::Error| connect::classify(&err);
    // The local `catalog_xmin` is read first. It only grows, so it is still a lower bound when the primary responds.
    let local = connect::superuser(&shared.ctx).await?;
    if !lineage::in_recovery(&local).await.map_err(failed)? {
        return Ok(true);
    }
    let ours = needs(&local, names).await.map_err(failed)?;
    let remote = connect::remote(&shared.ctx, leader, Role::Rewind).await?;
    let theirs = needs(&remote, names).await.map_err(failed)?;
    let me = MemberName::new(shared.ctx.config().name.as_str());
    let branch = [branch_slot(&me, leader, follow)];
    let told = needs(&remote, &branch).await.map_err(failed)?;
    let told = told.values().next().copied();
    let open = |name: &String| {
        // A slot that was dropped here or on the leader needs no verification.
        let (Some(ours), Some(theirs)) = (ours.get(name), theirs.get(name)) else {
            return false;
        };
        let proved = told.is_some_and(|told| not_after(told, *ours)) && not_after(*theirs, *ours);
        if proved {
            tracing::info!(slot = name, "the copy of a logical slot is usable");
        }
        !proved
    };
    let others = |name: &String| !names.contains(name);
    shared
        .unproved
        .send_modify(|all| all.retain(|name| others(name) || open(name)));
    Ok(shared.unproved.borrow().iter().all(others))
}

/// The leader's physical slot that carries this standby's feedback: the standby's own slot or, with
/// cascading replication, the slot of its upstream.
fn branch_slot(me: &MemberName, leader: &Upstream, follow: &Upstream) -> String {
    match follow {
        Upstream::Member { name, .. } if follow != leader => name.slot_name(),
        _ => me.slot_name(),
    }
}

/// The `catalog_xmin` of each slot.
async fn needs(
    client: &Client,
    names: &[String],
) -> Result<BTreeMap<String, u32>, tokio_postgres::Error> {
    let query = "SELECT slot_name::text, catalog_xmin::text FROM pg_catalog.pg_replication_slots \
        WHERE slot_name::text = ANY($1) AND catalog_xmin IS NOT NULL";
    let rows = client.query(query, &[&names]).await?;
    let mut found = BTreeMap::new();
    for row in rows {
        let (name, xmin): (String, String) = (row.try_get(0)?, row.try_get(1)?);
        found.extend(xmin.parse().ok().map(|xmin| (name, xmin)));
    }
    Ok(found)
}

/// Whether `one <= other` for transaction IDs, which wrap around (PostgreSQL documentation, "Preventing Transaction ID
/// Wraparound Failures").
fn not_after(one: u32, other: u32) -> bool {
    other.wrapping_sub(one) < 1 << 31
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn transaction_ids_are_compared_with_wraparound() {
        assert!(not_after(5, 5) && not_after(5, 6) && !not_after(6, 5));
        assert!(not_after(u32::MAX - 2, 4) && !not_after(4, u32::MAX - 2));
    }

    #[test]
    fn feedback_of_a_cascading_standby_is_read_from_the_slot_of_its_upstream() {
        let member = |name: &str| Upstream::Member {
            name: name.into(),
            conn_url: format!("postgres://{name}:5432/postgres"),
        };
        let me = MemberName::from("node-3");
        let slot = |follow: &str| branch_slot(&me, &member("node-1"), &member(follow));
        assert_eq!(slot("node-1"), "node_3");
        assert_eq!(slot("node-2"), "node_2");
    }
}
