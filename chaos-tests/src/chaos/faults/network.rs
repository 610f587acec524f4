//! Faults of the network.

use super::{Expect, HICCUP, Hold, Row, SILENT, seconds};
use crate::chaos::inject::{PacketFault, Trouble, Who};
use crate::netns::Cut;
use std::time::Duration;

/// The primary's node is isolated, completely or in part.
pub(super) fn cuts(lease: Duration) -> Vec<Row> {
    let isolated = Hold::UntilMoved(lease + Duration::from_millis(2500));
    let cut = |name, what, cut| {
        let trouble = Trouble::Packets(PacketFault::Cut(Who::Primary, cut));
        let row = Row::new(name, what, trouble, isolated);
        row.expect(Expect::Failover).fenced()
    };
    vec![
        cut("network", "the node's packets are dropped", Cut::Everything).limit(SILENT),
        cut("network-link", "the node's link is down", Cut::Link).limit(SILENT),
        cut(
            "one-way-out",
            "packets from the primary's node are dropped",
            Cut::Outbound,
        ),
        cut(
            "one-way-in",
            "packets to the primary's node are dropped",
            Cut::Inbound,
        ),
        cut(
            "cut-off",
            "the primary is isolated from etcd and the standbys, but not from clients",
            Cut::Cluster,
        ),
        cut(
            "cut-off-out",
            "packets from the primary to etcd and the standbys are dropped",
            Cut::ClusterOutbound,
        ),
        cut(
            "cut-off-in",
            "packets from etcd and the standbys to the primary are dropped",
            Cut::ClusterInbound,
        ),
        cut(
            "cut-etcd",
            "the primary is isolated from etcd only",
            Cut::Etcd,
        )
        .without_etcd(),
        cut(
            "one-way-etcd",
            "packets from the primary to etcd are dropped",
            Cut::EtcdOutbound,
        )
        .without_etcd(),
        cut(
            "refuse-etcd",
            "the primary's connections to etcd are reset",
            Cut::EtcdRefused,
        )
        .without_etcd(),
    ]
}

/// A site with one node and one etcd server is separated from the others.
pub(super) fn minorities(lease: Duration) -> Vec<Row> {
    use Who::{Primary, Standby};
    let past_lease = lease + Duration::from_millis(2500);
    let row = |name, what, who, etcd_leader| {
        let trouble = Trouble::Packets(PacketFault::Minority { who, etcd_leader });
        match who {
            Primary => Row::new(name, what, trouble, Hold::UntilMoved(past_lease))
                .expect(Expect::Failover)
                .fenced(),
            Standby => Row::new(name, what, trouble, Hold::For(past_lease)).expect(Expect::Nothing),
        }
    };
    vec![
        row(
            "minority",
            "the primary and a follower of etcd are isolated from the rest",
            Primary,
            false,
        ),
        row(
            "minority-etcd-leader",
            "the primary and etcd's leader are isolated from the rest",
            Primary,
            true,
        ),
        row(
            "standby-minority",
            "a standby and a follower of etcd are isolated from the rest",
            Standby,
            false,
        ),
    ]
}

/// Packets are lost on other nodes, or only now and then.
pub(super) fn packets(lease: Duration) -> Vec<Row> {
    use Who::{Primary, Standby};
    let row = |name, what, fault, hold| Row::new(name, what, Trouble::Packets(fault), hold);
    let past_wait = Hold::For(lease + Duration::from_secs(2));
    let quiet = |name, what, fault| row(name, what, fault, past_wait).expect(Expect::Nothing);
    vec![
        row(
            "network-hiccup",
            "the node's packets are dropped for 3.5 s",
            PacketFault::Cut(Primary, Cut::Everything),
            HICCUP,
        )
        .expect(Expect::Nothing),
        quiet(
            "cut-standbys",
            "the primary is isolated from the standbys only",
            PacketFault::Cut(Primary, Cut::Members),
        ),
        quiet(
            "cut-clients",
            "clients and HAProxy are isolated from the primary only",
            PacketFault::Cut(Primary, Cut::Clients),
        ),
        quiet(
            "standby-network",
            "a standby's packets are dropped",
            PacketFault::Cut(Standby, Cut::Everything),
        ),
        quiet(
            "standby-cut-etcd",
            "a standby is isolated from etcd only",
            PacketFault::Cut(Standby, Cut::Etcd),
        ),
        quiet(
            "standbys-apart",
            "the standbys do not reach each other",
            PacketFault::StandbysApart,
        ),
        row(
            "loss-5",
            "5 of 100 packets of all nodes are lost",
            PacketFault::LossEverywhere(5),
            seconds(15),
        ),
        row(
            "loss-30",
            "30 of 100 packets of the primary's node are lost",
            PacketFault::Cut(Primary, Cut::Loss(30)),
            seconds(15),
        ),
        row(
            "flapping",
            "the primary's link fails six times for up to 2.5 s",
            PacketFault::Flapping,
            seconds(0),
        ),
    ]
}
