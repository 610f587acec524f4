//! Faults that revert disks to a snapshot.

use super::{Expect, Row, seconds};
use crate::chaos::inject::OlderDisk::{self, Revert, Snapshot, SnapshotAll};
use crate::chaos::inject::Trouble;
use crate::chaos::inject::While::{self, Paused, Running, Stopped};
use crate::chaos::inject::Who::{Primary, Standby};

/// Each choice of disks, in each state.
pub(super) fn reverts() -> Vec<Row> {
    vec![
        row(
            "older-primary",
            "the primary's disk is reverted without a shutdown",
            Snapshot(Primary),
            Running,
        ),
        row(
            "older-primary-stopped",
            "the primary's disk is reverted after a shutdown",
            Snapshot(Primary),
            Stopped,
        ),
        row(
            "older-primary-paused",
            "the primary's disk is reverted in pause",
            Snapshot(Primary),
            Paused,
        ),
        row(
            "older-standby",
            "a synchronous standby's disk is reverted without a shutdown",
            Snapshot(Standby),
            Running,
        ),
        row(
            "older-standby-stopped",
            "a synchronous standby's disk is reverted after a shutdown",
            Snapshot(Standby),
            Stopped,
        ),
        row(
            "older-standby-paused",
            "a synchronous standby's disk is reverted in pause",
            Snapshot(Standby),
            Paused,
        ),
        row(
            "older-all",
            "all members' disks are reverted without a shutdown",
            SnapshotAll,
            Running,
        ),
        row(
            "older-all-stopped",
            "all members' disks are reverted after a shutdown",
            SnapshotAll,
            Stopped,
        ),
        row(
            "older-all-paused",
            "all members' disks are reverted in pause",
            SnapshotAll,
            Paused,
        ),
    ]
}

fn row(name: &'static str, what: &'static str, snapshot: OlderDisk, state: While) -> Row {
    let row = Row {
        before: Some(Trouble::OlderDisk(snapshot)),
        ..Row::new(name, what, Trouble::OlderDisk(Revert(state)), seconds(8))
    };
    match snapshot {
        // No copy of the later commits is left.
        SnapshotAll => row.by_hand(),
        Snapshot(Standby) => row.expect(Expect::Nothing),
        _ => row,
    }
}
