//! Model of the quiet lease, whose record is written only when a member challenges the leader. It has two or three
//! members, with drifting clocks and late or lost responses. In formulas,
//! L is the lease, W the takeover wait, F the fencing time, S the takeover wait for an unchallenged quiet record, and G
//! the period in which members may vouch for the leader.
//!
//! ```text
//!  leader:     check ── no challenge ──▶ leads for L from when the check was sent     (no revision of etcd)
//!                └───── a challenge ──▶ renews the record, which makes the challenge old
//!  candidate:  doubts ─▶ challenge ─▶ known to be committed ── W ──▶ takes the record with its challenge
//! ```
//!
//! **The record** takes four forms. *Quiet*, with `challenge_ms`: its owner answers challenges, and `w_ms` is S, much
//! longer than W. *Challenged*: the same with `challenger`, and `w_ms` is W. *Visible*, renewed
//! continuously: `w_ms` is W. *Released*: there is no leader. A *plain* member knows no challenges, like Patroni. It
//! tests what the protocol keeps for such members: visible records, the bound S, and grants that last for `ttl`.
//!
//! **Transactions.** Each compares the revision of the record that the sender has seen.
//!
//! | | then |
//! |---|---|
//! | check | delete a key that never exists |
//! | renewal | write the record, quiet or visible |
//! | challenge of a quiet record | write it as challenged |
//! | takeover | write it for the next epoch |
//!
//! The check deletes something because etcd then has to commit it. A leader of etcd that was replaced while it was
//! frozen serves a transaction without writes from its memory (`worlds/facts.rs`), and some releases do so for
//! linearizable reads (etcd 20418).
//!
//! **Rules.**
//! 1. A successful check or renewal extends the lease to L from when *that* request was sent. Other outcomes extend
//!    nothing. After a refusal the leader reads the record, and renews it if it still owns it.
//! 2. Checks count only after a confirmed renewal of a quiet record, and only for leases that end, including fencing
//!    time and drift, before the record has been unchanged for S. So a plain member, which takes over
//!    any unchanged record, may join at any time, even before the leader has seen it.
//! 3. While the leader sees a member that does not support challenges, it keeps the record visible and renews it
//!    continuously.
//! 4. A member takes over only after it has seen the same revision of the record for `w_ms`. W > L + F + drift.
//! 5. A leader that cannot reach etcd gets a lease, counted from its request, for failsafe grants of *every* other
//!    member. After a grant, a member does not take over during the takeover wait, or for `ttl` if the leader is a
//!    plain member. Only the second kind of grant is stored on disk: a restarted agent has to see the record
//!    unchanged for the takeover wait anyway.
//! 6. For G after a check or a renewal, a leader with an unexpired lease gets a new lease, counted from its request, if
//!    every member in its record confirms that it has seen no later revision. A member that is not in the record waits
//!    W + G.
//!
//! Why two members cannot lead: a check that saw no challenge was committed before the challenge, so it was sent
//! before, and its lease expires before the takeover wait ends. A check that sees the challenge extends nothing, and a
//! renewal makes the takeover fail.
//!
//! An agent may do nothing at any time, so its crash, freeze and isolation, an etcd without a quorum and a watch that
//! is silent need no states of their own. The lease model covers the guardian and frozen machines.

mod effects;
mod moves;
mod mutations;

pub use mutations::{MUTATIONS, Mutation};
use stateright::{Model, Property};

/// The longest time that fencing takes, in ticks.
pub const F: i8 = 1;

/// The bounds of the model, in ticks and counts.
#[derive(Clone, Debug)]
pub struct Challenge {
    pub nodes: u8,
    /// The length of the lease after the leader has checked or rewritten its lease record in etcd.
    pub lease: u8,
    /// How long a candidate waits before it takes over, after it has challenged the leader to renew its lease record.
    pub wait: u8,
    /// How long a quiet lease record (renewed only on demand) must be unchanged before a member may take it without
    /// demanding a renewal. Zero disables such takeovers, for models without plain members.
    pub still: u8,
    /// How often a clock may run a tick slow or fast, all clocks together.
    pub slips: u8,
    /// Members that are plain at first, as bits.
    pub plain: u8,
    /// How often an agent is restarted, as either kind if there are both.
    pub restarts: u8,
    /// Whether a leader may request failsafe grants.
    pub grants: bool,
    /// For how long after a check in etcd the leader may extend its lease through the other members' confirmations
    /// alone.
    pub vouched: u8,
    /// The lease record does not list the second member. The third always confirms the leader, and never reads etcd.
    pub newcomer: bool,
    pub mutation: Option<Mutation>,
}

impl Challenge {
    /// No member is plain, and clocks drift.
    pub fn drifting() -> Self {
        Self {
            nodes: 2,
            lease: 1,
            wait: 5,
            still: 0,
            slips: 2,
            plain: 0,
            restarts: 0,
            grants: false,
            vouched: 0,
            newcomer: false,
            mutation: None,
        }
    }

    /// Agents are restarted.
    pub fn faulty() -> Self {
        Self {
            lease: 2,
            wait: 4,
            slips: 0,
            restarts: 1,
            ..Self::drifting()
        }
    }

    /// A plain member is present or joins, and members change their kind.
    pub fn mixed() -> Self {
        Self {
            lease: 1,
            wait: 3,
            still: 5,
            plain: 2,
            ..Self::faulty()
        }
    }

    /// The leader is plain, and may change its kind.
    pub fn upgraded() -> Self {
        Self {
            plain: 1,
            ..Self::mixed()
        }
    }

    /// A leader without etcd continues while all members give failsafe grants. The third member only gives grants.
    pub fn granted() -> Self {
        Self {
            nodes: 3,
            grants: true,
            ..Self::faulty()
        }
    }

    /// Failsafe mode with a plain leader, which requests longer grants and may change its kind.
    pub fn granted_beside() -> Self {
        Self {
            nodes: 2,
            lease: 1,
            wait: 3,
            still: 5,
            plain: 1,
            restarts: 1,
            ..Self::granted()
        }
    }

    /// The leader extends its lease through the other member's confirmations, without etcd.
    pub fn vouching() -> Self {
        Self {
            vouched: 6,
            ..Self::faulty()
        }
    }

    /// One member's confirmations extend the leader's lease, while a member that the leader does not know takes over.
    pub fn vouching_beside() -> Self {
        Self {
            vouched: 3,
            newcomer: true,
            restarts: 0,
            ..Self::faulty()
        }
    }

    /// The model with this mutation, at bounds that expose it.
    pub fn with(mutation: Mutation) -> Self {
        Self {
            mutation: Some(mutation),
            ..mutation.size()
        }
    }

    fn is(&self, mutation: Mutation) -> bool {
        self.mutation == Some(mutation)
    }

    /// How many ticks a candidate waits for the leader's renewal before it takes over.
    fn waits(&self) -> u8 {
        self.wait - u8::from(self.is(Mutation::WaitEqualsBound))
    }

    /// How long after a renewal of a quiet record (one that is seldom rewritten) a lease may last: `still`, minus the
    /// fencing time and the clock drift.
    fn reach(&self) -> u8 {
        match self.still {
            0 => self.lease,
            still => still - F.unsigned_abs() - self.slips - 1,
        }
    }

    /// How long a lease record of this form must be unchanged before a takeover.
    fn stands(&self, form: Form) -> u8 {
        match form {
            Form::Quiet if !self.is(Mutation::QuietStandsShort) => self.still,
            Form::Challenged if self.newcomer && !self.is(Mutation::NewcomerWaitsShort) => {
                self.wait + self.vouched
            }
            Form::Quiet | Form::Challenged | Form::Visible => self.waits(),
            Form::Released => 0,
        }
    }

    /// The age beyond which requests need not be distinguished.
    fn oldest(&self) -> u8 {
        let since = if self.is(Mutation::WaitFromSending) {
            self.wait
        } else {
            self.lease
        };
        since.max(self.reach()).max(self.vouched)
    }

    /// Whether some member may be plain.
    fn beside(&self) -> bool {
        self.still > 0
    }
}

/// The form of `/record`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum Form {
    /// The leader seldom rewrites the lease record, except when a member demands it (a challenge).
    Quiet,
    /// A member has demanded that the leader prove that it is alive by rewriting the lease record.
    Challenged,
    /// The leader renews the lease record continuously. A member that sees it unchanged for the takeover wait may take
    /// it.
    Visible,
    /// The leader has released the lease record.
    Released,
}

/// Leadership as an agent knows it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct Hold {
    /// The lease record is still at the revision that the agent knows.
    current: bool,
    /// The remaining ticks in which the leader may extend its lease by checking the lease record instead of rewriting
    /// it.
    reach: u8,
    /// The remaining ticks in which the other members' confirmations may extend the lease instead of a check in etcd.
    vouched: u8,
}

/// What a request is for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum Ask {
    /// Checks that the lease record is still at the known revision.
    Check,
    Renew(Form),
    Challenge,
    /// Takes over a lease record that has been unchanged for long enough.
    Claim(Form),
    Release,
}

/// A request that may still be committed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct Sent {
    ask: Ask,
    /// Whether the lease record is still at the revision that the request compares.
    record: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum Way {
    Idle,
    /// In flight, with its age.
    Sent(Sent, u8),
    /// Committed, with the request's age and whether the lease record is unchanged since then.
    Committed(Ask, u8, bool),
    Refused(Ask),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct Node {
    /// The member is plain: it cannot demand or answer a renewal of the lease (a challenge).
    plain: bool,
    /// Its PostgreSQL may commit.
    writable: bool,
    /// Ticks until the guardian's deadline. Negative during the fencing time.
    left: i8,
    /// The guardian has saved the lease for a restarted agent.
    kept: bool,
    hold: Option<Hold>,
    way: Way,
    /// An abandoned request that may still be committed.
    stray: Option<Sent>,
    /// For how long the member has seen the lease record unchanged.
    stood: Option<u8>,
    /// The remaining ticks of the member's failsafe grant, during which it does not take over.
    granted: u8,
    /// A request to all other members: its age, and which members have agreed.
    asked: Option<(u8, u8)>,
    /// The member has seen a later revision than the last one that the leader wrote.
    ahead: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct State {
    form: Form,
    owner: u8,
    epoch: u8,
    nodes: [Node; 3],
    slips: u8,
    restarts: u8,
    /// Past events, for the reachability properties.
    seen: Seen,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum Seen {
    Nothing,
    /// The leader renewed its lease record after a member had demanded that.
    Answered,
    /// The lease record was taken over: after an unanswered demand to renew it, or because it was unchanged.
    Challenged,
    StoodStill,
    /// All other members have agreed to extend the leader's lease, in failsafe mode or instead of a check in etcd.
    Agreed,
}

impl State {
    fn node(&mut self, n: u8) -> &mut Node {
        &mut self.nodes[usize::from(n)]
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Act {
    Tick,
    /// A tick that this node's clock does not see, or counts twice.
    Slow(u8),
    Fast(u8),
    Observe(u8),
    Send(u8, Ask),
    Commit(u8),
    CommitStray(u8),
    Answer(u8),
    GiveUp(u8),
    Promote(u8),
    Stop(u8),
    Fence(u8),
    /// The node's agent restarts; `true` means as a plain member.
    Restart(u8, bool),
    Question(u8),
    /// The second node agrees to the request of the first node.
    Agree(u8, u8),
    Agreed(u8),
}

/// The initial state: member `a` leads, and has just renewed its lease.
fn beginning(model: &Challenge) -> State {
    let node = |n: u8| Node {
        plain: model.plain & (1 << n) != 0,
        writable: false,
        left: -F,
        kept: false,
        hold: None,
        way: Way::Idle,
        stray: None,
        stood: (model.still > 0).then_some(0),
        granted: 0,
        asked: None,
        ahead: false,
    };
    let mut nodes = [node(0), node(1), node(2)];
    let form = if nodes[0].plain {
        Form::Visible
    } else {
        Form::Quiet
    };
    nodes[0] = Node {
        writable: true,
        left: i8::try_from(model.lease).unwrap(),
        kept: true,
        hold: Some(Hold {
            current: true,
            reach: if form == Form::Quiet {
                model.reach()
            } else {
                0
            },
            vouched: model.vouched,
        }),
        stood: None,
        ..nodes[0]
    };
    State {
        form,
        owner: 0,
        epoch: 1,
        nodes,
        slips: model.slips,
        restarts: model.restarts,
        seen: Seen::Nothing,
    }
}

impl Model for Challenge {
    type State = State;
    type Action = Act;

    fn init_states(&self) -> Vec<State> {
        vec![beginning(self)]
    }

    fn actions(&self, state: &State, actions: &mut Vec<Act>) {
        for n in 0..self.nodes {
            moves::offer(self, state, n, actions);
        }
        if moves::time_may_pass(state) {
            actions.push(Act::Tick);
            if state.slips > 0 {
                actions.extend((0..self.nodes).map(Act::Slow));
                actions.extend((0..self.nodes).map(Act::Fast));
            }
        }
    }

    fn next_state(&self, state: &State, action: Act) -> Option<State> {
        let mut next = *state;
        effects::carry_out(self, &mut next, action);
        effects::settle(self, &mut next);
        (next != *state).then_some(next)
    }

    /// The search stops after a completed takeover, because the new leader would only repeat the states of the first.
    fn within_boundary(&self, state: &State) -> bool {
        state.nodes[0].writable || !state.nodes[1..].iter().any(|node| node.writable)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        let mut properties = vec![
            Property::always("S1: one unexpired tenure", one_tenure),
            Property::always("S2x: one that may commit", |_, s: &State| {
                s.nodes.iter().filter(|node| node.writable).count() <= 1
            }),
        ];
        if self.beside() {
            properties.push(Property::sometimes(
                "a takeover of a record that stood still",
                |_, s: &State| s.seen == Seen::StoodStill && leads(&s.nodes[1]),
            ));
        }
        if self.grants || self.vouched > 0 {
            properties.push(Property::sometimes(
                "a leader goes on by the word of the others",
                |_, s: &State| s.seen == Seen::Agreed && s.nodes[0].writable,
            ));
        }
        if self.plain & 2 == 0 {
            properties.extend([
                Property::sometimes("a takeover after a challenge", |_, s: &State| {
                    s.seen == Seen::Challenged && leads(&s.nodes[1])
                }),
                Property::sometimes("a challenge is answered", |_, s: &State| {
                    s.seen == Seen::Answered && s.nodes[0].writable
                }),
            ]);
        }
        properties
    }
}

fn leads(node: &Node) -> bool {
    node.hold.is_some() && node.left > 0
}

fn one_tenure(_: &Challenge, state: &State) -> bool {
    state.nodes.iter().filter(|node| leads(node)).count() <= 1
}
