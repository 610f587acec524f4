//! `garden.state` cannot be read, so the member assumes that it has disconnected from every leader.

use crate::fixture::*;
use proto::core::judge::cut_offs;

fn standby(epoch: Epoch) -> Fixture {
    let record = json!({"v": 1, "owner": "node1", "epoch": epoch, "state": "held", "seq": 3, "session": "other",
        "members": ["node1", "node2", "node3"], "l_ms": 5000, "w_ms": 5600});
    let standby = scene("node2", json!({}), json!({})).key("record", Some(&record.to_string()));
    standby.with(|scene| scene.o.postgres.cut_off_epoch = Some(Epoch::UNKNOWN))
}

/// Guarantee S4: the next leader takes an epoch above those that the members report.
#[test]
fn an_unreadable_state_file_does_not_raise_the_reported_epoch() {
    assert_eq!(standby(Epoch(3)).decide().0.standing.epoch, Epoch(3));
}

#[test]
fn a_standby_with_an_unreadable_state_file_reconnects_only_through_etcd() {
    let withdraws = |confirmed| {
        let standby = standby(Epoch(3)).with(|scene| scene.o.dcs.confirmed = confirmed);
        standby
            .decide()
            .0
            .actions
            .contains(&Action::Withdraw(Epoch::UNKNOWN))
    };
    assert_eq!([true, false].map(withdraws), [true, false]);
}

#[test]
fn a_leader_and_a_member_without_a_lease_record_also_repair_the_file() {
    for (me, dynamic) in [("node1", json!({})), ("node1", far()), ("node2", json!({}))] {
        let mut member = scene(me, dynamic, json!({}));
        member.o.postgres.cut_off_epoch = Some(Epoch::UNKNOWN);
        let actions = member.decide().0.actions;
        assert!(
            actions.contains(&Action::Withdraw(Epoch::UNKNOWN)),
            "{me}: {actions:?}"
        );
    }
}

#[test]
fn there_is_no_quorum_failover_in_the_highest_epoch() {
    let is_ruled_out = |epoch| {
        let standby = standby(epoch);
        let view = standby.seen().dcs.view.expect("a view");
        cut_offs::impossible(&view, &standby.s.cluster).is_some_and(|why| why.contains("epoch"))
    };
    assert_eq!([Epoch(3), Epoch::UNKNOWN].map(is_ruled_out), [false, true]);
}
