//! Which actions are possible in a state.

use super::{Act, Ask, Challenge, F, Form, Mutation, Node, State, Way};

/// The possible actions of one node. A third node only responds to requests.
pub fn offer(model: &Challenge, state: &State, n: u8, actions: &mut Vec<Act>) {
    if n > 1 {
        return;
    }
    let node = &state.nodes[usize::from(n)];
    match node.way {
        Way::Idle => actions.extend(
            asks(model, state, n)
                .into_iter()
                .map(|ask| Act::Send(n, ask)),
        ),
        Way::Sent(..) => actions.extend([Act::Commit(n), Act::GiveUp(n)]),
        Way::Committed(..) | Way::Refused(_) => {
            actions.extend([Act::Answer(n), Act::GiveUp(n)]);
        }
    }
    if node.stray.is_some() {
        actions.push(Act::CommitStray(n));
    }
    if node.hold.is_none() {
        actions.push(Act::Observe(n));
    }
    if node.writable {
        actions.push(Act::Stop(n));
        if node.left <= 0 {
            actions.push(Act::Fence(n));
        }
    } else if node.hold.is_some() && node.left > 0 {
        actions.push(Act::Promote(n));
    }
    if state.restarts > 0 {
        actions.push(Act::Restart(n, node.plain));
        if model.beside() {
            actions.push(Act::Restart(n, !node.plain));
        }
    }
    if model.grants {
        grants(model, state, n, actions);
    }
    if model.vouched > 0 && n == 0 {
        vouching(model, state, actions);
    }
}

/// What the agent may write now.
fn asks(model: &Challenge, state: &State, n: u8) -> Vec<Ask> {
    let node = &state.nodes[usize::from(n)];
    if let Some(hold) = node.hold {
        let mut asks = Vec::new();
        if model.beside() {
            asks.push(Ask::Renew(Form::Visible));
        }
        if !node.plain {
            asks.push(Ask::Renew(Form::Quiet));
            if hold.reach > 0 {
                asks.push(Ask::Check);
            }
        }
        if !node.writable {
            asks.push(Ask::Release);
        }
        return asks;
    }
    let mut asks = Vec::new();
    if node.writable || state.owner == n {
        return asks;
    }
    if !node.plain && state.form == Form::Quiet {
        asks.push(Ask::Challenge);
    }
    let forms: &[Form] = match (node.plain, model.beside()) {
        (true, _) => &[Form::Visible],
        (false, true) => &[Form::Visible, Form::Quiet],
        (false, false) => &[Form::Quiet],
    };
    if state.epoch < 2 && may_claim(model, state, n) {
        asks.extend(forms.iter().copied().map(Ask::Claim));
    }
    asks
}

/// Whether this member may take over the lease record.
fn may_claim(model: &Challenge, state: &State, n: u8) -> bool {
    let node = &state.nodes[usize::from(n)];
    if node.granted > 0 && !model.is(Mutation::GrantForgotten) {
        return false;
    }
    let stood = node
        .stood
        .is_some_and(|age| age >= model.stands(state.form));
    stood && (model.beside() || state.form != Form::Quiet)
}

/// The actions of failsafe mode: the leader's request for grants, and the responses.
fn grants(model: &Challenge, state: &State, n: u8, actions: &mut Vec<Act>) {
    let node = &state.nodes[usize::from(n)];
    let leads = node.writable && node.hold.is_some() && node.left > 0;
    let Some((_, yes)) = node.asked.filter(|_| leads) else {
        if leads {
            actions.push(Act::Question(n));
        }
        return;
    };
    let others = (0..model.nodes).filter(|peer| *peer != n);
    let silent: Vec<u8> = others.filter(|peer| yes & (1 << peer) == 0).collect();
    actions.extend(silent.iter().map(|peer| Act::Agree(n, *peer)));
    if silent.is_empty() || (yes != 0 && model.is(Mutation::MajorityIsEnough)) {
        actions.push(Act::Agreed(n));
    }
}

/// The actions by which the first leader extends its lease through the members' confirmations instead of a check in
/// etcd.
fn vouching(model: &Challenge, state: &State, actions: &mut Vec<Act>) {
    let [leader, other, _] = &state.nodes;
    let Some(hold) = leader.hold.filter(|_| leader.way == Way::Idle) else {
        return;
    };
    match leader.asked {
        None if hold.reach > 0 && hold.vouched > 0 => actions.push(Act::Question(0)),
        None => {}
        Some((_, 0)) if !model.newcomer => {
            let agrees = !other.ahead || model.is(Mutation::VouchesAfterChallenge);
            actions.extend(agrees.then_some(Act::Agree(0, 1)));
        }
        Some(_) if leader.left > 0 || model.is(Mutation::VouchingRevives) => {
            actions.push(Act::Agreed(0));
        }
        Some(_) => {}
    }
}

/// Time cannot advance while fencing is overdue.
pub fn time_may_pass(state: &State) -> bool {
    let due = |node: &Node| node.writable && node.left <= -F;
    !state.nodes.iter().any(due)
}
