//! What shows a primary that its data went back in time.

use crate::fixture::*;
use proto::dcs::WalPoint;

/// Whether node1 gives up leading if its synchronous standby reports more WAL, and has replayed so many bytes of that.
fn gives_up(replayed_beyond: u64) -> bool {
    let leader = scene("node1", json!({"synchronous_mode": true}), json!({}));
    let system = leader
        .o
        .postgres
        .control
        .as_ref()
        .expect("a control file")
        .system_id;
    let status = proto::dcs::StatusRecord {
        confirmed: Some(WalPoint {
            system,
            timeline: Timeline(1),
            lsn: Lsn(8),
        }),
        ..Default::default()
    };
    let leader = leader
        .key("status", Some(&status.to_value()))
        .key("sync", Some(r#"{"leader":"node1","sync_standby":"node2"}"#))
        .with(|scene| {
            let Sql::Sample(sample) = &mut scene.o.postgres.sql else {
                panic!("no sample");
            };
            sample.wal_senders = vec![WalSender {
                application_name: "node2".into(),
                flush_lsn: Lsn(sample.flush_lsn.0 + 8192),
                replay_lsn: Lsn(sample.flush_lsn.0 + replayed_beyond),
                ahead: true,
                ..WalSender::default()
            }];
        });
    leader.decide().0.reason.rule() == "older-data"
}

#[test]
fn only_replayed_wal_of_a_standby_shows_that_the_primary_has_lost_it() {
    assert!(gives_up(120));
    assert!(!gives_up(0), "an incomplete record");
}
