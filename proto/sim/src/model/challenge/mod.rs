//! The lease that is written only when somebody asks. Two to three members, of this version and of the released one,
//! on clocks that run apart, with answers that are late or lost.
//!
//! ```text
//!  leader:     check ── no challenge ──▶ leads for L from when the check was sent     (no revision of etcd)
//!                └───── a challenge ──▶ renews the record, which makes the challenge old
//!  candidate:  doubts ─▶ challenge ─▶ known to be committed ── W ──▶ takes the record with its challenge
//! ```
//!
//! **The record** takes four forms. *Quiet*, with `challenge_ms`: its owner answers challenges, and `w_ms` is S, much
//! longer than W. *Challenged*: the same with `challenger`, and `w_ms` is W. *Visible*, as the released version
//! writes it: `w_ms` is W. *Released*: nobody leads.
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
//! The check deletes something because etcd then has to commit it. A leader of etcd that was replaced while it stood still
//! answers a transaction without writes from its memory (`worlds/facts.rs`), and some releases do so for
//! linearizable reads (etcd 20418).
//!
//! **Rules.**
//! 1. A check or renewal that was answered with success earns L from when *that* request was sent, and nothing else earns
//!    anything. After a refusal the leader looks at the record, and renews it if it is still its own.
//! 2. Checks count only behind an answered renewal of a quiet record, and only for leases that end, with F and drift, before
//!    the record has stood still for S. So a member of the released version, which takes what stands still, may
//!    come at any time, and is safe before the leader has seen it.
//! 3. While the leader sees a member that does not know challenges, it keeps the record visible and renews it all the time.
//! 4. Who takes the record over has seen this revision of it stand still for `w_ms`. W is longer than L + F, with drift.
//! 5. A leader that does not reach etcd gets L for a promise of *every* other member, counted from when it asked. Who has
//!    promised takes nothing for W from then on; for `ttl`, if the one that asked runs the released version. Only the second
//!    promise is kept on disk: who begins anew has to see the record stand still for W anyway.
//! 6. For G after a check or a renewal, a leader whose lease still runs gets L, counted from when it asked, for the word
//!    of every member in its record that it has seen no later revision. Who is not in the record waits W + G.
//!
//! Why two cannot lead: a check that saw no challenge was committed before the challenge, so it was sent before, and what
//! it earned has ended when W has. One that sees the challenge earns nothing, and a renewal makes the takeover fail.
//!
//! An agent may do nothing at any time, so its crash, freeze and isolation, an etcd without a quorum and a watch that is
//! silent need no states of their own. What the guardian does, and machines that stand still, the lease model has.

mod effects;
mod moves;
mod mutations;

pub use mutations::{MUTATIONS, Mutation};
use stateright::{Model, Property};

/// Fencing bound F.
pub const F: i8 = 1;

/// The sizes, in ticks and counts.
#[derive(Clone, Debug)]
pub struct Challenge {
    pub nodes: u8,
    /// L: what a check or a renewal earns.
    pub lease: u8,
    /// W: how long a challenge stands before the record may be taken.
    pub wait: u8,
    /// S: how long a quiet record stands still before anybody may take it, asked or not. Zero where nobody runs the
    /// released version, and nobody takes a record for that.
    pub still: u8,
    /// How often a clock may run a tick slow or fast, all clocks together.
    pub slips: u8,
    /// Members that run the released version at first, as bits.
    pub released: u8,
    /// How often an agent is restarted, by either version if there are both.
    pub restarts: u8,
    /// Whether a leader may ask the others for time.
    pub promises: bool,
    /// G: for how long after a check the others may vouch.
    pub vouched: u8,
    /// The second member is not in the record. The third one vouches, and never sees anything.
    pub newcomer: bool,
    pub mutation: Option<Mutation>,
}

impl Challenge {
    /// All members know challenges; clocks run apart.
    pub fn drifting() -> Self {
        Self {
            nodes: 2,
            lease: 1,
            wait: 5,
            still: 0,
            slips: 2,
            released: 0,
            restarts: 0,
            promises: false,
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

    /// A member of the released version is there or comes, and members are exchanged for either version.
    pub fn mixed() -> Self {
        Self {
            lease: 1,
            wait: 3,
            still: 5,
            released: 2,
            ..Self::faulty()
        }
    }

    /// The leader is of the released version, and may be exchanged.
    pub fn upgraded() -> Self {
        Self {
            released: 1,
            ..Self::mixed()
        }
    }

    /// A leader without etcd goes on while all agree; the third member does nothing else.
    pub fn promised() -> Self {
        Self {
            nodes: 3,
            promises: true,
            ..Self::faulty()
        }
    }

    /// The same with a leader of the released version, which asks for more time, and may be exchanged.
    pub fn promised_beside() -> Self {
        Self {
            nodes: 2,
            lease: 1,
            wait: 3,
            still: 5,
            released: 1,
            restarts: 1,
            ..Self::promised()
        }
    }

    /// The other member vouches for the leader.
    pub fn vouching() -> Self {
        Self {
            vouched: 6,
            ..Self::faulty()
        }
    }

    /// A member vouches for the leader, and another one, which the leader does not know of, takes over.
    pub fn vouching_beside() -> Self {
        Self {
            vouched: 3,
            newcomer: true,
            restarts: 0,
            ..Self::faulty()
        }
    }

    /// The size at which a mutation is looked for.
    pub fn with(mutation: Mutation) -> Self {
        Self {
            mutation: Some(mutation),
            ..mutation.size()
        }
    }

    fn is(&self, mutation: Mutation) -> bool {
        self.mutation == Some(mutation)
    }

    /// W as candidates wait it.
    fn waits(&self) -> u8 {
        self.wait - u8::from(self.is(Mutation::WaitEqualsBound))
    }

    /// How long after a renewal of a quiet record a lease may last: S less F, and less what clocks may run apart.
    fn reach(&self) -> u8 {
        match self.still {
            0 => self.lease,
            still => still - F.unsigned_abs() - self.slips - 1,
        }
    }

    /// For how long a record must have stood still, as it says itself.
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

    /// No request that is older makes a difference.
    fn oldest(&self) -> u8 {
        let since = if self.is(Mutation::WaitFromSending) {
            self.wait
        } else {
            self.lease
        };
        since.max(self.reach()).max(self.vouched)
    }

    /// Whether some member may run the released version.
    fn beside(&self) -> bool {
        self.still > 0
    }
}

/// What `/record` says.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum Form {
    /// Its owner answers challenges, and writes it seldom.
    Quiet,
    /// The same, and somebody doubts its owner.
    Challenged,
    /// Its owner writes it all the time: whoever sees it stand still for W may take it.
    Visible,
    /// Its owner has given it up.
    Released,
}

/// Leadership as an agent knows it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct Hold {
    /// The record is still at the revision that the agent knows.
    current: bool,
    /// For how many ticks more checks count: from the last renewal of a quiet record that was answered.
    reach: u8,
    /// For how many ticks more the others may be asked to vouch.
    vouched: u8,
}

/// What a request is for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum Ask {
    /// The record is at our revision.
    Check,
    Renew(Form),
    Challenge,
    /// Takes the record, which has stood still.
    Claim(Form),
    Release,
}

/// A request that may still be committed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct Sent {
    ask: Ask,
    /// The record is at the revision that it compares.
    record: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum Way {
    Idle,
    /// On its way, and since when.
    Sent(Sent, u8),
    /// Committed, when it was sent, and whether the record is still as it was then.
    Committed(Ask, u8, bool),
    Refused(Ask),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct Node {
    /// It runs the released version, which knows no challenges.
    released: bool,
    /// Its PostgreSQL may commit.
    writable: bool,
    /// Ticks until the deadline that its guardian has, down to -F.
    left: i8,
    /// The guardian keeps the tenure for another agent.
    kept: bool,
    hold: Option<Hold>,
    way: Way,
    /// A request that nobody waits for any more.
    stray: Option<Sent>,
    /// For how long it has known that the record stands.
    stood: Option<u8>,
    /// Ticks for which it has promised to take nothing.
    promised: u8,
    /// A question to all others: its age, and who has agreed.
    asked: Option<(u8, u8)>,
    /// It has seen a later revision than the last one that the leader wrote.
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
    /// What has happened, for the properties that must be seen.
    seen: Seen,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum Seen {
    Nothing,
    /// A challenge was answered by a renewal.
    Answered,
    /// The record was taken for a challenge, or because it stood still.
    Challenged,
    StoodStill,
    /// All others have promised the leader time, or vouched for it.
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
    /// Its agent begins anew, of the released version or not.
    Restart(u8, bool),
    Question(u8),
    /// The second answers the first.
    Agree(u8, u8),
    Agreed(u8),
}

/// `a` leads, and has just renewed.
fn beginning(model: &Challenge) -> State {
    let node = |n: u8| Node {
        released: model.released & (1 << n) != 0,
        writable: false,
        left: -F,
        kept: false,
        hold: None,
        way: Way::Idle,
        stray: None,
        stood: (model.still > 0).then_some(0),
        promised: 0,
        asked: None,
        ahead: false,
    };
    let mut nodes = [node(0), node(1), node(2)];
    let form = if nodes[0].released {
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

    /// Once another leads and the first does not, it has the part of the first.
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
        if self.promises || self.vouched > 0 {
            properties.push(Property::sometimes(
                "a leader goes on by the word of the others",
                |_, s: &State| s.seen == Seen::Agreed && s.nodes[0].writable,
            ));
        }
        if self.released & 2 == 0 {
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
