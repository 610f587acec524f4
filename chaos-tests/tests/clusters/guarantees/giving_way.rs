//! Faults that all members share, and that no other leader would escape.

use super::quorum;
use crate::networked::scene;
use chaos_tests::operate::NOTICED;
use chaos_tests::{Member, wait};
use std::io::Write;

/// Only a promotion asks for the history of the first timeline. It takes longer than `ttl` (20 s).
const SLOW: &str = "restore_command = 'test %f != 00000001.history || sleep 25; exit 1'";

#[test]
fn a_promotion_ends_although_each_takes_longer_than_ttl() {
    scene(3, quorum(), async |scene| {
        scene.lists("node2,node3").await?;
        for member in scene.cluster.members() {
            // The agent does not limit a command in this file.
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
        scene.continues_without_loss().await
    });
}
