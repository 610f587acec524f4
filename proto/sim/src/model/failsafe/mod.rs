//! Model of failsafe mode: a primary that has lost etcd continues while every member responds, and no other member
//! takes over meanwhile, even if some members reach etcd again earlier.
//!
//! ```text
//!  primary:  etcd gone ─▶ asks all of /failsafe ─▶ each one grants ─▶ deadline = first send + ttl - margin
//!  others:   grant ─▶ no election for ttl from the receipt; a restarted agent assumes that it gave a grant
//! ```
//!
//! A primary that leads by record requests shorter grants: one lease for itself, and the record's takeover wait for the
//! other members. A member may forget such a grant in a restart, because it then has to see the record unchanged for
//! the takeover wait again.
//!
//! Production code in this model: `decide()` as a whole, as the primary that counts responses and as the possible
//! candidate; `core::grant::answer`, `tenure::lock`, `transactions::claim`. A tick is 10 s and `ttl` three of them, so
//! the fencing time lies within the tick in which a deadline passes. The primary is unreachable except for its failsafe
//! requests, because safety must not depend on a candidate reaching it.

mod moves;
mod rules;

use super::etcd::{At, HELD, Rec, Sent, Store, Val};
use rules::STEP;
use stateright::{Model, Property};

/// A rule that is disabled to test the model.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Mutation {
    MajorityIsEnough,
    FromTheAnswer,
    GrantForgotten,
    RestartForgets,
    AnybodyStands,
    SightOutlivesRestart,
}

pub const MUTATIONS: &[(Mutation, &str)] = &[
    (
        Mutation::MajorityIsEnough,
        "the primary goes on with a majority of the answers",
    ),
    (
        Mutation::FromTheAnswer,
        "the granted time counts from the last answer",
    ),
    (
        Mutation::GrantForgotten,
        "who has granted stands once etcd is back",
    ),
    (
        Mutation::RestartForgets,
        "a restarted agent does not wait for what it may have granted",
    ),
    (
        Mutation::AnybodyStands,
        "a member that is not in /failsafe stands",
    ),
    (
        Mutation::SightOutlivesRestart,
        "by record, a restarted agent counts for how long the one before has seen it stand",
    ),
];

/// The bounds of the model.
#[derive(Clone, Debug)]
pub struct Failsafe {
    /// The number of members. The first one leads.
    pub nodes: u8,
    /// The members in `/failsafe`, as a bit mask.
    pub listed: u8,
    /// Whether the leader lock is the lease record instead of `/leader`.
    pub native: bool,
    /// Whether `failsafe_mode` is set explicitly. If not, it is implied by a quiet lease record (renewed only on
    /// demand).
    pub chosen: bool,
    /// How often a member loses etcd.
    pub cuts: u8,
    pub restarts: u8,
    /// How many takeovers may happen.
    pub claims: u8,
    pub mutation: Option<Mutation>,
}

impl Failsafe {
    /// The leader lock is `/leader`.
    pub fn compatible() -> Self {
        Self {
            nodes: 3,
            listed: 7,
            native: false,
            chosen: true,
            cuts: 2,
            restarts: 1,
            claims: 1,
            mutation: None,
        }
    }

    /// The leader lock is the lease record.
    pub fn native() -> Self {
        Self {
            native: true,
            ..Self::compatible()
        }
    }

    /// The leader lock is a lease record that is renewed only on demand, and `failsafe_mode` is not set.
    pub fn quiet() -> Self {
        Self {
            chosen: false,
            ..Self::native()
        }
    }

    /// A member has joined that the primary does not ask for a grant.
    pub fn newcomer() -> Self {
        Self {
            listed: 3,
            ..Self::compatible()
        }
    }

    /// Larger bounds, for `GARDEN_LONG`.
    pub fn large() -> Self {
        Self {
            cuts: 4,
            restarts: 2,
            ..Self::compatible()
        }
    }

    /// The model with this mutation, at bounds that expose it.
    pub fn with(mutation: Mutation) -> Self {
        let size = match mutation {
            Mutation::AnybodyStands => Self::newcomer(),
            Mutation::SightOutlivesRestart => Self::quiet(),
            _ => Self::compatible(),
        };
        Self {
            mutation: Some(mutation),
            ..size
        }
    }

    fn is(&self, mutation: Mutation) -> bool {
        self.mutation == Some(mutation)
    }
}

/// `ttl` in ticks. Ages are capped at this value.
pub const TTL: u8 = 3;

#[derive(Clone, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct Node {
    writable: bool,
    /// Ticks until the guardian fences the server.
    guard: u8,
    /// While the member cannot reach etcd: the contents that it last saw.
    cut: Option<Store>,
    /// For how long the lease record has been seen unchanged.
    seen: u8,
    /// Age of the last confirmed keepalive.
    session: u8,
    /// The epoch of the lease record that the member holds, and the age of its last renewal.
    hold: Option<(u8, u8)>,
    /// Age of the member's last failsafe grant.
    granted: Option<u8>,
    /// Age of the agent.
    began: u8,
    /// Age of the last failsafe request that all members have granted. The deadline counts from that request.
    agreed: Option<u8>,
    /// Age of the pending failsafe request, and which members have granted it.
    asked: Option<(u8, u8)>,
    /// A pending transaction that takes the leader lock, and its age.
    claim: Option<(Sent, u8)>,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct State {
    store: Store,
    /// Time until etcd may expire the lease of `/leader`.
    lease: u8,
    nodes: Vec<Node>,
    cuts: u8,
    restarts: u8,
    claims: u8,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Act {
    Tick,
    /// These members lose etcd.
    Cut(u8),
    Back(u8),
    Renew(u8),
    Expire,
    Ask(u8),
    /// A member receives the failsafe request and responds.
    Answer(u8, u8),
    /// All responses have arrived.
    Agreed(u8),
    Claim(u8),
    Commit(u8),
    Promote(u8),
    Restart(u8),
}

/// The initial state: the first member leads, and has just renewed its lease.
fn beginning(model: &Failsafe) -> State {
    let mut store = Store::default();
    store.put(At::Leader, Val::Name(0), 1);
    if model.native {
        let record = Rec {
            epoch: 1,
            owner: 0,
            session: 1,
            seq: 0,
            state: HELD,
            l: 2 * STEP - 2,
            w: 2 * STEP,
            members: 7,
        };
        store.put(At::Record, Val::Record(record), 0);
    }
    let node = |n: u8| Node {
        writable: n == 0,
        guard: if n == 0 { moves::earned(model) } else { 0 },
        cut: None,
        seen: 0,
        session: 0,
        hold: (n == 0 && model.native).then_some((1, 0)),
        granted: None,
        began: TTL,
        agreed: None,
        asked: None,
        claim: None,
    };
    State {
        store,
        lease: TTL,
        nodes: (0..model.nodes).map(node).collect(),
        cuts: model.cuts,
        restarts: model.restarts,
        claims: model.claims,
    }
}

impl Model for Failsafe {
    type State = State;
    type Action = Act;

    fn init_states(&self) -> Vec<State> {
        vec![beginning(self)]
    }

    fn actions(&self, state: &State, actions: &mut Vec<Act>) {
        for n in 0..self.nodes {
            moves::offer(self, state, n, actions);
        }
        if state.cuts > 0 {
            // One member loses etcd, or all of them do.
            let reach = |n: &u8| state.nodes[usize::from(*n)].cut.is_none();
            let all: u8 = (0..self.nodes).filter(reach).map(|n| 1 << n).sum();
            actions.extend((0..self.nodes).filter(reach).map(|n| Act::Cut(1 << n)));
            if all.count_ones() > 1 {
                actions.push(Act::Cut(all));
            }
        }
        if state.lease == 0 && state.store.leader().is_some() {
            actions.push(Act::Expire);
        }
        actions.push(Act::Tick);
    }

    fn next_state(&self, state: &State, action: Act) -> Option<State> {
        let mut next = state.clone();
        moves::carry_out(self, &mut next, action);
        moves::settle(self, &mut next);
        (next != *state).then_some(next)
    }

    /// The search stops after a completed takeover, because the new leader would only repeat the states of the first.
    fn within_boundary(&self, state: &State) -> bool {
        state.nodes[0].writable || !state.nodes[1..].iter().any(|node| node.writable)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        let mut properties = vec![
            Property::always("S2: writable only under a deadline", |_, s: &State| {
                s.nodes.iter().all(|node| !node.writable || node.guard > 0)
            }),
            Property::always("S2x: one that may commit", |_, s: &State| {
                s.nodes.iter().filter(|node| node.writable).count() <= 1
            }),
            Property::sometimes("a takeover", |_, s: &State| s.store.leader() == Some(1)),
        ];
        if self.listed == 7 {
            properties.push(Property::sometimes(
                "it outlives its lease by what was granted",
                |_, s: &State| s.nodes[0].writable && s.store.leader().is_none(),
            ));
        }
        properties
    }
}
