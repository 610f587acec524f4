//! Faults of PostgreSQL and of disks, and mistakes of operators.

use super::{Expect, Hold, MOVED, Row, seconds};
use crate::chaos::inject::{DiskFault, OperatorFault, ProcessFault, Stranded, Trouble, Who};
use std::time::Duration;

/// Faults of PostgreSQL.
pub(super) fn servers() -> Vec<Row> {
    use ProcessFault as P;
    use Who::Primary;
    let row = |name, what, fault, hold| Row::new(name, what, Trouble::Process(fault), hold);
    vec![
        Row {
            limit: [Some(1000), None],
            ..row(
                "postmaster-kill",
                "SIGKILL of the postmaster",
                P::PostmasterGone(Primary),
                Hold::UntilWrites,
            )
        },
        row(
            "postmaster-stop",
            "SIGSTOP of the postmaster",
            P::PostmasterStopped(Primary),
            MOVED,
        )
        .expect(Expect::Failover),
        row(
            "backend-kill",
            "SIGKILL of a backend",
            P::BackendKilled,
            Hold::UntilWrites,
        ),
        row(
            "backends-stop",
            "SIGSTOP of all backends",
            P::BackendsStopped,
            seconds(8),
        ),
        row(
            "checkpointer-kill",
            "SIGKILL of the checkpointer",
            P::CheckpointerKilled,
            Hold::UntilWrites,
        ),
        row(
            "walsender-kill",
            "SIGKILL of a walsender",
            P::WalsenderKilled,
            Hold::UntilWrites,
        ),
    ]
}

fn operator(name: &'static str, what: &'static str, fault: OperatorFault, hold: Hold) -> Row {
    Row::new(name, what, Trouble::Operator(fault), hold)
}

/// Switchovers and failovers with the control tool.
pub(super) fn handovers() -> Vec<Row> {
    use Expect::{Failover, Nothing};
    use OperatorFault as O;
    let short = Hold::For(Duration::from_secs(5));
    vec![
        operator("switchover", "planned switchover", O::Switchover, MOVED)
            .expect(Failover)
            .limit([600; 2]),
        operator(
            "switchover-twice",
            "two switchovers at once",
            O::SwitchoverTwice,
            short,
        ),
        operator(
            "switchover-dead",
            "switchover to a dead standby",
            O::SwitchoverToDead,
            short,
        )
        .expect(Nothing),
        operator(
            "switchover-stopped",
            "switchover to a standby whose PostgreSQL is stopped",
            O::SwitchoverToStopped,
            short,
        ),
        operator(
            "switchover-callback",
            "switchover while callbacks hang",
            O::SwitchoverHungCallback,
            MOVED,
        )
        .expect(Failover),
        operator(
            "failover-forced",
            "forced failover to a named standby",
            O::ForcedFailover,
            MOVED,
        ),
        operator(
            "postmaster-stop-failover",
            "SIGSTOP of the postmaster, forced failover after 5 s",
            O::FailoverFromStopped,
            MOVED,
        )
        .expect(Failover),
    ]
}

/// Other things that operators do, with the control tool or by hand.
pub(super) fn operators() -> Vec<Row> {
    use Expect::Nothing;
    use OperatorFault as O;
    let short = Hold::For(Duration::from_secs(5));
    vec![
        operator(
            "pause-kill-resume",
            "pause, SIGKILL of the postmaster, resume after 6 s",
            O::PauseKillResume,
            Hold::UntilWrites,
        ),
        operator(
            "pause-lose-resume",
            "pause, loss of the primary's node, resume after 6 s",
            O::PauseLoseResume,
            Hold::UntilWrites,
        ),
        operator(
            "hand-promote",
            "pg_promote() on a standby by hand",
            O::HandPromote,
            short,
        )
        .by_hand(),
        operator(
            "hand-stop",
            "pg_ctl stop -m fast on the primary by hand",
            O::HandStop,
            Hold::UntilWrites,
        ),
        operator(
            "hand-sync-names",
            "synchronous_standby_names emptied by hand",
            O::HandSyncNames,
            short,
        )
        .expect(Nothing)
        .by_hand(),
        operator(
            "restart",
            "restart of the primary by the control tool",
            O::Restart,
            Hold::UntilWrites,
        )
        .expect(Nothing),
        operator(
            "reinit",
            "a standby is reinitialized by the control tool",
            O::Reinit,
            seconds(2),
        )
        .expect(Nothing),
        operator(
            "mode-change",
            "asynchronous for 5 s, then as before",
            O::ModeChange,
            short,
        )
        .expect(Nothing)
        .by_hand(),
        operator(
            "connections-gone",
            "all connections are in use for 8 s",
            O::ConnectionsGone,
            seconds(8),
        )
        .expect(Nothing),
    ]
}

/// Faults that `garden.auto_reinit` repairs.
pub(super) fn stranded() -> Vec<Row> {
    let row = |name, what, fault| Row::new(name, what, Trouble::Stranded(fault), seconds(0));
    vec![
        row(
            "wal-removed",
            "a standby is down until the leader has removed its WAL",
            Stranded::WalRemoved,
        )
        .expect(Expect::Nothing),
        row(
            "rewind-interrupted",
            "the primary's node is lost, and again during its rewind",
            Stranded::RewindInterrupted,
        )
        .expect(Expect::Failover),
    ]
}

/// Faults of disks.
pub(super) fn disks() -> Vec<Row> {
    use DiskFault as D;
    let row = |name, what, fault, hold| Row::new(name, what, Trouble::Disk(fault), hold);
    vec![
        row(
            "power-cut",
            "all nodes and etcd lose power, and their unsynced writes",
            D::PowerCut,
            seconds(2),
        ),
        row(
            "disk-full",
            "the primary's disk is full",
            D::Full,
            seconds(20),
        ),
        row(
            "disk-stall-short",
            "the primary's disk hangs for 4 s",
            D::Stalled(Who::Primary),
            seconds(4),
        ),
        row(
            "disk-stall-long",
            "the primary's disk hangs for 25 s",
            D::Stalled(Who::Primary),
            seconds(25),
        ),
        row(
            "disk-hangs",
            "the primary's disk hangs permanently",
            D::Stalled(Who::Primary),
            MOVED,
        )
        .expect(Expect::Failover),
        row(
            "disk-hangs-failover",
            "the primary's disk hangs permanently, forced failover after 5 s",
            D::StalledThenFailover,
            MOVED,
        )
        .expect(Expect::Failover),
        row(
            "standbys-disk-stall",
            "the disks of all standbys hang for 20 s",
            D::StandbysStalled,
            seconds(20),
        )
        .expect(Expect::Nothing),
        row(
            "standby-disk-stall",
            "a standby's disk hangs for 10 s",
            D::Stalled(Who::Standby),
            seconds(10),
        )
        .expect(Expect::Nothing),
    ]
}
