//! Faults that all members share, and that no other leader would escape.

use super::quorum;
use crate::networked::scene;
use chaos_tests::operate::NOTICED;
use chaos_tests::{Member, wait};
use std::io::Write;

/// Each promotion takes longer than `ttl` (20 s). The agent would cut a slow `restore_command` short.
const SLOW: &str = "recovery_end_command = 'sleep 25'";

#[test]
fn a_promotion_ends_although_a_script_delays_each_beyond_ttl() {
    scene(3, quorum(), async |scene| {
        for member in scene.cluster.members() {
            let path = member.data_dir().join("postgresql.base.conf");
            writeln!(std::fs::File::options().append(true).open(path)?, "{SLOW}")?;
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
