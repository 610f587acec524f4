//! Members that return after a crash.

use super::quorum;
use super::steps::BlockedRecovery;
use crate::networked::{BEYOND_TTL, Fixture, scene};
use anyhow::Result;
use chaos_tests::operate::NOTICED;
use chaos_tests::{Fault, Member, steps, wait};
use serde_json::json;

#[test]
fn a_leader_that_recovers_slowly_from_a_power_cut_is_not_replaced() {
    scene(2, json!({}), async |scene| {
        scene.power_cut(&[1])?;
        scene.writes_on(&[0]).await?;
        scene.power_cut(&[0])?;
        let blocked = BlockedRecovery::new(scene.member(0)?)?;
        scene.cluster.members().iter().try_for_each(Member::start)?;
        scene.does_not_lead(1, BEYOND_TTL).await?;

        blocked.release()?;
        scene.recovers_without_loss().await
    });
}

fn crash_without_pg_rewind(members: u16) {
    let dynamic = json!({ "synchronous_mode": true, "postgresql": { "use_pg_rewind": false } });
    scene(members, dynamic, async |scene| {
        steps::diverge(&scene.cluster, 0).await?;
        Fault::KillPostmaster(0).inject(&scene.cluster)?;
        scene.recovers_without_loss().await
    });
}

#[test]
fn a_crash_of_the_primary_costs_no_member_without_pg_rewind() {
    crash_without_pg_rewind(2);
}

/// With two standbys, only the missing rewind keeps the leader from handing over.
#[test]
fn a_crash_of_the_primary_costs_none_of_three_members_without_pg_rewind() {
    crash_without_pg_rewind(3);
}

/// The WAL ends within a record. The standby reports what it has received, and the restarted leader reports the end of
/// the last complete record, so the standby appears to be ahead.
#[test]
fn a_restarted_leader_and_one_voter_do_not_wait_for_the_lost_voter() {
    scene(3, quorum(), async |scene| {
        scene.lists("node2,node3").await?;
        let (open, standby) = (scene.block_writers().await?, scene.member(1)?);
        wait::until("an incomplete record", NOTICED, || async {
            // Without a commit, the WAL writer flushes only complete pages.
            let record = "SELECT pg_logical_emit_message(true, 'test', repeat('x', 20000))";
            open.batch_execute(record)
                .await
                .map_err(|error| error.to_string())?;
            let offset = standby
                .sql("SELECT (pg_last_wal_receive_lsn() - '0/0') % 8192")
                .await;
            let offset = offset.map_err(|error| error.to_string())?;
            (offset == "0").then_some(()).ok_or(offset)
        })
        .await?;
        scene.caught_up(2).await?;
        scene.power_cut(&[0, 2])?;
        scene.member(0)?.start()?;
        scene.continues_without_loss().await
    });
}

fn restart_under_new_names(scene: &Fixture) -> Result<()> {
    scene.power_cut(&[0, 1])?;
    for member in scene.cluster.members() {
        member.edit(&json!({ "name": format!("new_{}", member.name) }))?;
        member.start()?;
    }
    Ok(())
}

#[test]
fn members_that_all_return_under_new_names_elect_a_leader() {
    scene(2, json!({}), async |scene| {
        restart_under_new_names(&scene)?;
        scene.writable().await?;
        scene.one_primary()
    });
}
