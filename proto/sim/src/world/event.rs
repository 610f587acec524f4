//! The events of the simulation.

use super::super::clock::T;
use super::super::jobs::Stage;
use super::super::postgres::Step;
use super::super::wire::{Rep, Req};
use proto::core::judge::vouching::{Answer, Heartbeat};
use proto::core::seen::{Lineage, PeerStatus, Task, TaskResult};

#[derive(Clone, Debug)]
pub enum Ev {
    /// An event for one agent process. It is dropped if that process has exited.
    Agent {
        n: usize,
        inc: u32,
        what: ToAgent,
    },
    /// A request arrives at etcd.
    Arrive {
        n: usize,
        inc: u32,
        id: u64,
        req: Box<Req>,
        world: u64,
    },
    PeerAsk {
        n: usize,
        inc: u32,
        ask: u64,
        to: usize,
    },
    FailsafeAsk {
        n: usize,
        inc: u32,
        ask: u64,
        to: usize,
        grant_length: Option<std::time::Duration>,
    },
    Pg {
        n: usize,
        life: u32,
        step: Step,
    },
    Wal {
        id: u32,
        branch: usize,
        lsn: u64,
    },
    Ack {
        id: u32,
        lsn: u64,
    },
    NamesSeen {
        id: u32,
        names_gen: u32,
    },
    Defined {
        n: usize,
        life: u32,
        names_gen: u32,
    },
    ConnTimeout {
        id: u32,
        since: T,
        standby: bool,
    },
    Deadline {
        n: usize,
        guard: u32,
    },
    Fenced {
        n: usize,
        guard: u32,
    },
    GuardAgain {
        n: usize,
    },
    AgentStart {
        n: usize,
    },
    Expiry {
        id: i64,
        world: u64,
    },
    Client,
    Pages {
        n: usize,
        pages: crate::damage::Pages,
    },
    Fault {
        index: usize,
        begins: bool,
    },
}

/// An event for an agent.
#[derive(Clone, Debug)]
pub enum ToAgent {
    /// The loop's timer; only the newest counts.
    Wake {
        tok: u64,
    },
    /// An input of the member loop has changed.
    Nudge,
    Probe {
        tok: u64,
    },
    Reply {
        id: u64,
        keeper: bool,
        rep: Box<Rep>,
    },
    Timeout {
        id: u64,
        keeper: bool,
    },
    Watch {
        watch: u32,
        upto: usize,
    },
    Check,
    SessionTick {
        tok: u64,
    },
    RecordTick {
        tok: u64,
    },
    HeartbeatTick {
        tok: u64,
    },
    /// A heartbeat from one agent process on that node.
    Heartbeat {
        from: (usize, u32),
        heartbeat: Box<Heartbeat>,
    },
    /// The agent on that node has ended, and its connection with it.
    HeartbeatsEnd {
        from: usize,
    },
    Vouch(Answer),
    VouchLimit {
        question: u64,
    },
    PeerReply {
        ask: u64,
        to: usize,
        status: Box<PeerStatus>,
    },
    PeerKernel {
        ask: u64,
        to: usize,
        host: proto::core::seen::Host,
    },
    PeerLimit {
        ask: u64,
    },
    FailsafeReply {
        ask: u64,
        accepted: bool,
    },
    FailsafeLimit {
        ask: u64,
    },
    TaskEnd {
        task: Task,
        result: Box<TaskResult>,
    },
    Lineage(Result<Box<Lineage>, TaskResult>),
    Job {
        id: u64,
        stage: Stage,
    },
    /// The agent waits for its `CHECKPOINT`, which ends at this time unless that run of PostgreSQL ends earlier.
    Checkpoint {
        life: u32,
        until: T,
    },
    Configured,
    Remembered,
    /// An order reaches the poolers' admin consoles.
    Poolers(Box<proto::core::seen::PoolerOrder>),
    Cut {
        epoch: u64,
    },
}

impl ToAgent {
    /// Whether the event waits while the member loop hangs. Lease renewal and the PostgreSQL driver run independently.
    pub fn is_for_the_loop(&self) -> bool {
        match self {
            Self::Reply { keeper, .. } | Self::Timeout { keeper, .. } => !keeper,
            Self::SessionTick { .. }
            | Self::RecordTick { .. }
            | Self::HeartbeatTick { .. }
            | Self::Heartbeat { .. }
            | Self::Vouch(_)
            | Self::VouchLimit { .. }
            | Self::Job { .. }
            | Self::Configured
            | Self::Poolers(_)
            | Self::Cut { .. } => false,
            _ => true,
        }
    }
}
