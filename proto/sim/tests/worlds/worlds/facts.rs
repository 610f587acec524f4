//! The behaviour of real servers. Each script has a few steps, and the responses that a client gets between them.

use super::{Ask, Do, Load, Script, Step};
use Ask::{
    Beat, Commit, Compare, DeposedCommit, DeposedLook, Grant, Key, Lag, Primary, Put, PutOnLease,
    Read, Sessions, Standby,
};
use Step::{Act, Once, Still, Until};

const GONE: &str = "no process";
const REJECTS: &str = "takes no connections";
const WRITTEN: &str = "takes no connections, shut down on disk";
const SILENT: &str = "does not answer";
const STREAMS: &str = "standby, received all, replayed all, streams";
const ALL: &str = "standby, received all, replayed all";
const RESTARTED: &str = "standby, received part, replayed all, streams";

/// Every script begins with a primary and a standby that has caught up, or with an etcd in which a key is attached to a
/// lease.
pub const SCRIPTS: &[Script] = &[
    Script {
        name: "a standby crashes with much WAL that it has not replayed",
        steps: &[
            Act(Do::HoldReplay),
            Act(Do::Write),
            Until(Standby, "standby, received all, replayed part, streams"),
            Act(Do::Crash(Standby)),
            Until(Standby, GONE),
            Act(Do::Start(Standby)),
            // The standby has acknowledged all of this WAL.
            Still(Standby, "standby, received nothing, replayed part"),
            Act(Do::Replay),
            Until(Standby, RESTARTED),
        ],
        between: &[
            (Standby, "standby, received part, replayed part, streams"),
            (Standby, REJECTS),
            (Standby, "standby, received nothing, replayed all"),
            (Standby, "standby, received part, replayed all"),
        ],
    },
    Script {
        name: "a standby is restarted in order",
        steps: &[
            Act(Do::Stop(Standby)),
            Until(Standby, GONE),
            Act(Do::Start(Standby)),
            Until(Standby, RESTARTED),
            Act(Do::Write),
            Until(Standby, STREAMS),
        ],
        between: &[
            (Standby, REJECTS),
            (Standby, "standby, received nothing, replayed all"),
            (Standby, "standby, received part, replayed all"),
            (Standby, "standby, received part, replayed part, streams"),
        ],
    },
    Script {
        name: "the standby of a synchronous primary is cut off",
        steps: &[
            Act(Do::Name),
            Until(Primary, "primary, timeline 1, waits for ANY 1 (n1)"),
            Until(Commit, "returns"),
            Act(Do::Freeze(Standby)),
            Until(Commit, "hangs"),
            Act(Do::Thaw(Standby)),
            Until(Commit, "returns"),
        ],
        between: &[],
    },
    Script {
        name: "the machine of the primary stands still, and streams from it are half open",
        steps: &[
            Act(Do::Freeze(Primary)),
            Until(Standby, STREAMS),
            Act(Do::LosePatience),
            Until(
                Standby,
                "standby, received all, replayed all, connects for long",
            ),
            Act(Do::Thaw(Primary)),
            Until(Standby, STREAMS),
        ],
        between: &[(Standby, ALL)],
    },
    Script {
        name: "a promotion whose restore_command does not return",
        steps: &[
            Act(Do::HangRestore),
            Act(Do::Promote),
            Until(Standby, ALL),
            Still(Standby, ALL),
            Act(Do::EndRestore),
            Until(Standby, "primary, timeline 2"),
        ],
        between: &[(Standby, STREAMS)],
    },
    Script {
        name: "a standby starts whose restore_command does not return",
        steps: &[
            Act(Do::Crash(Standby)),
            Until(Standby, GONE),
            Act(Do::HangRestore),
            Act(Do::Start(Standby)),
            Until(Standby, REJECTS),
            Still(Standby, REJECTS),
            Act(Do::EndRestore),
            Until(Standby, RESTARTED),
        ],
        between: &[
            (Standby, "standby, received nothing, replayed part"),
            (Standby, "standby, received nothing, replayed all"),
            (Standby, "standby, received part, replayed all"),
        ],
    },
    Script {
        name: "a primary is stopped while its archiver hangs",
        steps: &[
            Act(Do::HangArchiver),
            Act(Do::Stop(Primary)),
            // The primary can no longer write, but does not exit yet.
            Until(Primary, WRITTEN),
            Still(Primary, WRITTEN),
            Act(Do::EndArchiver),
            Until(Primary, GONE),
        ],
        between: &[(Primary, REJECTS)],
    },
    Script {
        name: "the number of a timeline is taken",
        steps: &[
            Act(Do::TakeNumber(2)),
            Act(Do::Promote),
            Until(Standby, "primary, timeline 3"),
        ],
        between: &[(Standby, STREAMS), (Standby, ALL)],
    },
    Script {
        name: "a reload with a mistake in one of the files",
        steps: &[
            Act(Do::BreakFile),
            Act(Do::Name),
            Still(Primary, "primary, timeline 1"),
            Act(Do::MendFile),
            Until(Primary, "primary, timeline 1, waits for ANY 1 (n1)"),
        ],
        between: &[],
    },
    Script {
        name: "a login is refused",
        steps: &[
            Act(Do::RefuseLogins),
            Until(Standby, SILENT),
            Still(Standby, SILENT),
            Act(Do::AllowLogins),
            Until(Standby, STREAMS),
        ],
        between: &[],
    },
    Script {
        name: "a standby that starts during a batch job is consistent, and accepts no connection",
        steps: &[
            Act(Do::Load(Load::Batch)),
            Act(Do::Crash(Standby)),
            Act(Do::Start(Standby)),
            Still(Sessions, "consistent, closed"),
            Act(Do::Load(Load::EndBatch)),
            Until(Sessions, "open"),
        ],
        between: &[(Sessions, "closed")],
    },
    Script {
        name: "a long checkpoint delays a shutdown, but no commit",
        steps: &[
            Act(Do::Load(Load::Checkpoint)),
            Act(Do::Write),
            Act(Do::Stop(Primary)),
            Still(Primary, REJECTS),
            Act(Do::Load(Load::EndCheckpoint)),
            Until(Primary, GONE),
        ],
        between: &[(Primary, WRITTEN)],
    },
    Script {
        name: "the postmaster survives a killed backend, and recovers for a long time",
        steps: &[
            Act(Do::Load(Load::KillBackend)),
            Still(Primary, REJECTS),
            Act(Do::Load(Load::EndRecovery)),
            Until(Primary, "primary, timeline 1"),
        ],
        between: &[],
    },
    Script {
        name: "a promotion waits for a long replay",
        steps: &[
            Act(Do::Load(Load::Backlog)),
            Act(Do::Write),
            Until(Standby, "standby, received all, replayed part, streams"),
            Act(Do::Promote),
            Still(Standby, "standby, received all, replayed part, streams"),
            Act(Do::Load(Load::EndBacklog)),
            Until(Standby, "primary, timeline 2"),
        ],
        between: &[
            (Standby, "standby, received part, replayed part, streams"),
            (Standby, STREAMS),
            (Standby, ALL),
        ],
    },
    Script {
        name: "uncommitted WAL runs far ahead of a synchronous standby",
        steps: &[
            Act(Do::Name),
            Act(Do::Freeze(Standby)),
            Until(Commit, "hangs"),
            Act(Do::Load(Load::Bulk)),
            Still(Lag, "over 1 MB"),
            Act(Do::Thaw(Standby)),
            Until(Lag, "small"),
        ],
        between: &[(Commit, "returns")],
    },
    Script {
        name: "a standby does not stream without its slot",
        steps: &[
            Act(Do::Load(Load::UseSlot)),
            Act(Do::Load(Load::Bulk)),
            Still(Lag, "over 1 MB"),
            Act(Do::Load(Load::CreateSlot)),
            Until(Lag, "small"),
        ],
        between: &[],
    },
    Script {
        name: "the archive is ahead of the stream",
        steps: &[
            Act(Do::Load(Load::Disconnect)),
            Act(Do::Write),
            Still(Standby, "standby, received part, replayed part"),
            Act(Do::Load(Load::Archive)),
            Until(Standby, "standby, received part, replayed all"),
        ],
        between: &[],
    },
    Script {
        name: "etcd is full",
        steps: &[
            Act(Do::Fill),
            Until(Put, "refused"),
            Until(Grant, "refused"),
            Until(Read, "answered"),
            Until(Beat, "alive"),
            // Past its quota etcd refuses every transaction.
            Once(Compare),
        ],
        between: &[(Compare, "done"), (Compare, "refused")],
    },
    Script {
        name: "etcd elects a leader",
        steps: &[
            Act(Do::LoseLeader),
            Until(Put, "no answer"),
            Until(Put, "done"),
            // The lease has its full TTL again, however many keepalives were missed.
            Until(Beat, "alive"),
            Until(Key, "there"),
        ],
        between: &[],
    },
    Script {
        name: "a leader of etcd was replaced while it stood still",
        steps: &[
            Act(Do::FreezeLeader),
            Until(Put, "done"),
            Act(Do::ThawLeader),
            // A deposed etcd leader may answer from stale data, so the lease never relies on a transaction that writes
            // nothing.
            Once(DeposedLook),
            Until(DeposedCommit, "the present"),
        ],
        between: &[
            (Put, "no answer"),
            (DeposedLook, "the past"),
            (DeposedLook, "the present"),
        ],
    },
    Script {
        name: "a lease is revoked under its owner",
        steps: &[
            Until(Key, "there"),
            Act(Do::Revoke),
            Until(Key, "gone"),
            Until(Beat, "unknown"),
            Until(PutOnLease, "no such lease"),
            Until(Put, "done"),
        ],
        between: &[],
    },
];
