//! Faults that all members share, and that no other leader would escape.

use super::quorum;
use crate::networked::scene;
use chaos_tests::operate::NOTICED;
use chaos_tests::{Member, wait};
use serde_json::{Value, json};
use std::io::Write;

/// The leader reboots, and `setting` makes each promotion take longer than `ttl` (20 s).
fn writes_return(dynamic: Value, setting: &str) {
    scene(3, dynamic, async |scene| {
        for member in scene.cluster.members() {
            // The agent does not limit a command in this file.
            let path = member.data_dir().join("postgresql.base.conf");
            writeln!(
                std::fs::File::options().append(true).open(path)?,
                "{setting}"
            )?;
            member.sql("SELECT pg_reload_conf()").await?;
        }
        scene.member(0)?.lose()?;
        wait::until("an aborted promotion", 2 * NOTICED, || async {
            let gave_up = |member: &Member| member.log_since(0).contains("made no progress");
            let found = scene.cluster.members().iter().any(gave_up);
            found.then_some(()).ok_or("none is logged".to_owned())
        })
        .await?;
        scene.member(0)?.start()?;
        scene.writable().await?;
        scene.one_primary()
    });
}

#[test]
fn a_promotion_ends_although_the_archive_delays_each_beyond_ttl() {
    // Only a promotion asks for the history of the first timeline.
    let slow = "restore_command = 'test %f != 00000001.history || sleep 25; exit 1'";
    writes_return(json!({}), slow);
}

#[test]
fn a_promotion_ends_although_a_script_delays_each_beyond_ttl() {
    writes_return(quorum(), "recovery_end_command = 'sleep 25'");
}
