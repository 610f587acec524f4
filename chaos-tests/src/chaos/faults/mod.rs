//! All faults: what is done, for how long, and what must happen then.

mod etcd;
mod forecasts;
mod network;
mod older_disks;
mod servers;

use super::inject::{ProcessFault, Trouble, Who};
use etcd::{etcd_contents, etcds};
use serde_json::Value;
use std::time::Duration;

/// How commits are replicated.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum Mode {
    /// `synchronous_mode: quorum`.
    Quorum,
    /// `synchronous_mode: on`.
    On,
    /// Asynchronous.
    Async,
}

impl Mode {
    /// Value of `synchronous_mode`.
    pub fn setting(self) -> Value {
        match self {
            Self::Quorum => Value::from("quorum"),
            Self::On => Value::Bool(true),
            Self::Async => Value::Bool(false),
        }
    }

    /// The name in the report.
    pub fn name(self) -> &'static str {
        match self {
            Self::Quorum => "quorum",
            Self::On => "on",
            Self::Async => "async",
        }
    }
}

/// How long a fault lasts.
#[derive(Clone, Copy, Debug)]
pub enum Hold {
    /// The fault lasts for this fixed time.
    For(Duration),
    /// Until another server acknowledges writes, and at least for this time.
    UntilMoved(Duration),
    /// Until writes work again, on any server.
    UntilWrites,
}

/// Whether the leader must change.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Expect {
    /// Another member must become the leader.
    Failover,
    /// The leader must stay.
    Nothing,
    /// Both outcomes are acceptable.
    Either,
}

/// A fault with its expectations.
#[derive(Clone, Copy, Debug)]
pub struct Row {
    /// Its name on the command line.
    pub name: &'static str,
    /// A description for the report.
    pub what: &'static str,
    /// The fault itself.
    pub trouble: Trouble,
    /// A fault that comes first, and to which the cluster has time to adapt. Such combinations are not in random
    /// schedules.
    pub before: Option<Trouble>,
    /// How long the fault lasts.
    pub hold: Hold,
    /// Whether the leader must change.
    pub expect: Expect,
    /// The old primary must be fenced (killed) when its lease expires. The report shows the delay.
    pub fenced: bool,
    /// The fault simulates an operator who voids the cluster's guarantees, for example by promoting a second primary.
    /// The report shows the consequences but does not count them as errors.
    pub by_hand: bool,
    /// The primary loses etcd and nothing else, so it stays writable in failsafe mode.
    without_etcd: bool,
    /// The longest allowed median of the write gap in ms, with synchronous and with asynchronous replication.
    pub limit: [Option<u32>; 2],
}

impl Row {
    fn new(name: &'static str, what: &'static str, trouble: Trouble, hold: Hold) -> Self {
        Self {
            name,
            what,
            trouble,
            before: None,
            hold,
            expect: Expect::Either,
            fenced: false,
            by_hand: false,
            without_etcd: false,
            limit: [None; 2],
        }
    }

    fn expect(self, expect: Expect) -> Self {
        Self { expect, ..self }
    }

    fn fenced(self) -> Self {
        Self {
            fenced: true,
            ..self
        }
    }

    fn by_hand(self) -> Self {
        Self {
            by_hand: true,
            ..self
        }
    }

    fn without_etcd(self) -> Self {
        Self {
            without_etcd: true,
            ..self
        }
    }

    /// What must happen in a cluster with `failsafe_mode`, which is garden-agent's default and not Patroni's.
    pub(super) fn in_failsafe_mode(self, lease: Duration) -> Self {
        if !self.without_etcd {
            return self;
        }
        Self {
            hold: Hold::For(lease * 2),
            expect: Expect::Nothing,
            fenced: false,
            ..self.limit([1000; 2])
        }
    }

    /// Drops the limits of the write gap, which were chosen for three nodes and the fault's default duration.
    pub(super) fn without_limits(self) -> Self {
        Self {
            limit: [None; 2],
            ..self
        }
    }

    /// Whether the leader cannot continue while the fault lasts.
    pub(super) fn removes_leader(self) -> bool {
        self.fenced || self.trouble == Trouble::Process(ProcessFault::NodeLost(Who::Primary))
    }

    /// Whether this fault can be combined with any other.
    pub(super) fn combines(self) -> bool {
        !self.by_hand && self.before.is_none() && !self.trouble.needs_reinit()
    }

    fn is_hiccup(self) -> bool {
        matches!((self.hold, HICCUP), (Hold::For(length), Hold::For(hiccup)) if length == hiccup)
    }

    /// What must happen if the fault outlasts `ttl`. Whether a leader survives a short outage of etcd says nothing about
    /// a long one.
    pub(super) fn prolonged(self) -> Self {
        match self.trouble {
            // A stall that outlasts `ttl` may cause a failover.
            _ if self.is_hiccup() => self.expect(Expect::Either),
            Trouble::Etcd(_) if self.trouble.lasts() && !self.without_etcd => {
                self.expect(Expect::Either)
            }
            _ => self,
        }
    }

    fn limit(self, limit: [u32; 2]) -> Self {
        Self {
            limit: limit.map(Some),
            ..self
        }
    }
}

/// All faults, for a lease of this length.
pub fn all(lease: Duration) -> Vec<Row> {
    let mut all = agents(lease);
    all.extend(nodes(lease));
    all.extend(standbys());
    all.extend(forecasts::impaired());
    all.extend(network::cuts(lease));
    all.extend(network::minorities(lease));
    all.extend(network::packets(lease));
    all.extend(etcds(lease));
    all.extend(etcd_contents());
    all.extend(servers::servers());
    all.extend(servers::handovers());
    all.extend(servers::operators());
    all.extend(servers::stranded());
    all.extend(servers::disks());
    all.extend(older_disks::reverts());
    all
}

const fn seconds(seconds: u64) -> Hold {
    Hold::For(Duration::from_secs(seconds))
}

/// The length of a brief stall, just below the default of `garden.patience` (the stall that a leader survives).
const HICCUP: Hold = Hold::For(Duration::from_millis(3_500));

/// The allowed write gaps in ms (synchronous, asynchronous) when the leader stops responding. They allow for the longer
/// lease that a leader uses when faults follow each other within a minute.
const SILENT: [u32; 2] = [11_000, 13_000];

const MOVED: Hold = Hold::UntilMoved(Duration::ZERO);

fn process(name: &'static str, what: &'static str, fault: ProcessFault, hold: Hold) -> Row {
    Row::new(name, what, Trouble::Process(fault), hold)
}

/// Faults of the primary's agent and guardian.
fn agents(lease: Duration) -> Vec<Row> {
    use Expect::{Failover, Nothing};
    use ProcessFault as P;
    use Who::Primary;
    let past_lease = Hold::UntilMoved(lease + Duration::from_millis(2500));
    let three_leases = Hold::UntilMoved(lease * 3);
    vec![
        process(
            "agent-kill",
            "SIGKILL of the agent, started again after 300 ms",
            P::AgentRestarted(Primary),
            seconds(2),
        )
        .expect(Nothing)
        .limit([1000; 2]),
        process(
            "agent-gone",
            "SIGKILL of the agent, not started again",
            P::AgentGone(Primary),
            MOVED,
        )
        .expect(Failover)
        .fenced(),
        process(
            "agent-stop",
            "SIGSTOP of the agent for three leases",
            P::AgentStopped(Primary),
            three_leases,
        )
        .expect(Failover)
        .fenced(),
        process(
            "agent-crash-loop",
            "SIGKILL of the agent 700 ms after each of twelve starts",
            P::AgentCrashLoop,
            seconds(0),
        ),
        process(
            "guardian-kill",
            "SIGKILL of agent and guardian",
            P::GuardianGone,
            past_lease,
        )
        .expect(Failover)
        .fenced(),
        process(
            "guardian-kill-alone",
            "SIGKILL of the guardian, the agent keeps running",
            P::GuardianKilled,
            seconds(3),
        ),
        process(
            "guardian-stop",
            "SIGSTOP of agent and guardian for three leases",
            P::GuardianStopped,
            three_leases,
        )
        .expect(Failover)
        .fenced(),
        process(
            "guardian-stop-alone",
            "SIGSTOP of the guardian for three leases, the agent keeps running",
            P::GuardianPaused,
            Hold::For(lease * 3),
        ),
    ]
}

/// Faults of whole machines.
fn nodes(lease: Duration) -> Vec<Row> {
    use Expect::Failover;
    use ProcessFault as P;
    use Who::Primary;
    vec![
        process(
            "node-freeze",
            "SIGSTOP of everything on the node for three leases",
            P::NodeFrozen(Primary),
            Hold::UntilMoved(lease * 3),
        )
        .expect(Failover)
        .fenced(),
        process(
            "node-hiccup",
            "SIGSTOP of everything on the node for 3.5 s",
            P::NodeFrozen(Primary),
            HICCUP,
        )
        .expect(Expect::Nothing),
        process(
            "node-starved",
            "everything on the node runs for 0.1 s in 2 s, for 30 s",
            P::NodeStarved,
            seconds(0),
        )
        .expect(Expect::Nothing),
        process(
            "node-loss",
            "SIGKILL of everything on the node",
            P::NodeLost(Primary),
            MOVED,
        )
        .expect(Failover)
        .limit([3000, SILENT[1]]),
        process(
            "two-lost",
            "SIGKILL of everything on the primary's node and a standby's",
            P::TwoLost,
            seconds(12),
        ),
        process(
            "all-lost",
            "SIGKILL of everything on all nodes",
            P::AllLost,
            seconds(2),
        ),
        process(
            "everything-killed",
            "SIGKILL of everything on all nodes, and of etcd",
            P::EverythingKilled,
            seconds(2),
        ),
    ]
}

/// Faults of standbys, in which the leader must stay.
fn standbys() -> Vec<Row> {
    use ProcessFault as P;
    use Who::Standby;
    let row = |name, what, fault| {
        let trouble = Trouble::Process(fault);
        Row::new(name, what, trouble, seconds(8)).expect(Expect::Nothing)
    };
    let soon = [3000; 2];
    vec![
        row(
            "standby-loss",
            "a synchronous standby is lost",
            P::NodeLost(Standby),
        )
        .limit(soon),
        row("standbys-loss", "all standbys are lost", P::StandbysLost),
        row(
            "standby-freeze",
            "SIGSTOP of everything on a standby's node",
            P::NodeFrozen(Standby),
        ),
        row(
            "standby-agent-kill",
            "SIGKILL of a standby's agent",
            P::AgentGone(Standby),
        ),
        row(
            "standby-agent-stop",
            "SIGSTOP of a standby's agent",
            P::AgentStopped(Standby),
        ),
        row(
            "standby-postmaster-kill",
            "SIGKILL of a standby's postmaster",
            P::PostmasterGone(Standby),
        ),
        row(
            "walsender-stop",
            "SIGSTOP of a synchronous standby's walsender",
            P::WalsenderStopped,
        )
        .limit(soon),
        row(
            "walreceiver-stop",
            "SIGSTOP of a synchronous standby's walreceiver",
            P::WalreceiverStopped,
        ),
    ]
}
