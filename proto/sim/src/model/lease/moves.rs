//! Which actions are possible in a state.

use super::{Act, Lease, Mutation, Node, Pg, State, Way, rules};

/// What may happen at one node.
pub fn offer(model: &Lease, state: &State, n: u8, actions: &mut Vec<Act>) {
    let node = &state.nodes[usize::from(n)];
    if matches!(node.way, Way::Sent(..)) {
        actions.push(Act::Commit(n));
    }
    if node.stray.is_some() {
        actions.push(Act::CommitStray(n));
    }
    if node.frozen {
        actions.push(Act::ThawNode(n));
        return;
    }
    agent(model, state, n, actions);
    if node.pg == Pg::Dying {
        actions.push(Act::Ended(n));
    }
    if fences(model, node) {
        actions.push(Act::Fence(n));
    }
    if node.guard.frozen {
        actions.push(Act::ThawGuard(n));
    }
    if state.faults > 0 && (n == 0 || model.change.is_none()) {
        actions.push(Act::RestartAgent(n));
        if node.guard.armed.is_some() {
            actions.extend([Act::KillGuard(n), Act::FreezeNode(n)]);
        }
        if node.guard.armed.is_some() && !node.guard.frozen {
            actions.push(Act::FreezeGuard(n));
        }
    }
}

fn agent(model: &Lease, state: &State, n: u8, actions: &mut Vec<Act>) {
    let node = &state.nodes[usize::from(n)];
    actions.push(Act::Observe(n));
    if model.change.is_some() && !node.changed {
        actions.push(Act::Configure(n));
    }
    match node.way {
        Way::Sent(..) => actions.push(Act::Timeout(n)),
        Way::Refused(_) | Way::Committed(..) => actions.extend([Act::Answer(n), Act::Timeout(n)]),
        Way::Idle => {
            if node.hold.is_some() && !node.stepping_down {
                actions.push(Act::Renew(n));
            }
            if state.record().epoch < model.epochs
                && node.hold.is_none()
                && rules::is_free(model, state, n)
            {
                actions.push(Act::Claim(n));
            }
            let unseen = node
                .claimed
                .is_some_and(|(epoch, _)| epoch == state.record().epoch);
            if unseen && node.hold.is_none() && node.seen.is_none() {
                actions.push(Act::ClaimAgain(n));
            }
            let harmless = node.pg == Pg::Harmless
                || (model.is(Mutation::ReleaseBeforeEmpty) && node.pg == Pg::Dying);
            let knows = node.hold.is_some() || node.stepping_down;
            if model.change.is_none()
                && harmless
                && knows
                && rules::release(model, state, n).is_some()
            {
                actions.push(Act::Release(n));
            }
        }
    }
    if may_promote(model, state, n) {
        actions.push(Act::Promote(n));
    }
    if node.pg == Pg::Writable && model.change.is_none() {
        actions.push(Act::Stop(n));
    }
}

/// Whether the member may promote, as in `lead/mod.rs`: it holds the lock, and the guardian has confirmed a deadline
/// for this term of leadership.
fn may_promote(model: &Lease, state: &State, n: u8) -> bool {
    let node = &state.nodes[usize::from(n)];
    let Some(hold) = node.hold else { return false };
    let armed = node
        .guard
        .armed
        .is_some_and(|(epoch, left)| epoch == hold.epoch && left > 0);
    node.pg == Pg::Harmless
        && !node.stepping_down
        && (armed || model.is(Mutation::GuardianAfterPromotion) || model.is(Mutation::NoGuardian))
        && rules::is_mine(model, state, n)
}

/// Whether fencing starts: the guardian checks its deadline, or the kernel's timer kills a guardian that does not.
pub fn fences(model: &Lease, node: &Node) -> bool {
    let kept_from = node.guard.frozen && model.is(Mutation::NoKernelTimer);
    let guarded = !kept_from && !model.is(Mutation::NoGuardian);
    guarded && node.guard.armed.is_some() && rules::fences(node.guard.armed)
}

/// Time cannot advance while fencing is overdue.
pub fn time_may_pass(model: &Lease, state: &State) -> bool {
    let due = |node: &&Node| {
        let over = node
            .guard
            .armed
            .is_some_and(|(_, left)| left <= -i8::try_from(model.f).unwrap());
        over && node.pg.may_commit() && !node.frozen && fences(model, node)
    };
    !state.nodes.iter().any(|node| due(&node))
}
