//! Faults that remove the leader of an already impaired cluster. In most of them the agents must forecast that no
//! member can take over.

use super::super::forecast::DECIDED_AFTER;
use super::{Hold, MOVED, Row, process};
use crate::chaos::inject::{EtcdFault, OperatorFault, ProcessFault, Trouble, Who};

pub(super) fn impaired() -> Vec<Row> {
    let row = |name, what, before, hold| Row {
        before: Some(before),
        ..process(name, what, ProcessFault::NodeLost(Who::Primary), hold)
    };
    let long = Hold::For(DECIDED_AFTER);
    vec![
        row(
            "loss-after-standby",
            "a synchronous standby is lost, later the primary's node",
            Trouble::Process(ProcessFault::NodeLost(Who::Standby)),
            MOVED,
        ),
        row(
            "loss-nofailover",
            "all standbys get the tag nofailover, later the primary's node is lost",
            Trouble::Operator(OperatorFault::NoFailover),
            long,
        ),
        row(
            "loss-paused",
            "pause, later the primary's node is lost",
            Trouble::Operator(OperatorFault::Pause),
            long,
        ),
        row(
            "loss-without-etcd",
            "all etcd servers are killed, later the primary's node is lost",
            Trouble::Etcd(EtcdFault::AllGone),
            long,
        ),
    ]
}
