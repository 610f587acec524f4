//! Which actions are possible in a state.

use super::super::etcd::{At, COMPATIBLE, HELD};
use super::rules::{self, Judged};
use super::{Act, Ask, F, ITS_LEASE, Mutation, Node, PATRONI_NUMBER, Patroni, State, Switch};

/// What may happen at one of our nodes.
pub fn offer(model: &Switch, state: &State, n: u8, actions: &mut Vec<Act>) {
    let node = &state.nodes[usize::from(n)];
    let judged = rules::judge(model, n, node);
    late(state, n, actions);
    if n == 0 && !node.writable && !matches!(judged, Judged::Mine { .. }) && !node.stepping_down {
        // This member has lost the lock, and would only repeat the behaviour of `b`.
        return;
    }
    if node.current != (true, true) || pending_news(node, n) {
        actions.push(Act::Observe(n));
    }
    match node.session {
        Some(_) => actions.push(Act::Beat(n)),
        None => actions.push(Act::NewSession(n)),
    }
    if node.way.is_none() {
        let asks = asks(model, state, n, judged);
        actions.extend(asks.into_iter().map(|ask| Act::Send(n, ask)));
    }
    if let Judged::Mine { epoch, left, .. } = judged
        && !node.stepping_down
    {
        if node.writable && !confirmed(node, epoch) && left > 0 {
            actions.push(Act::Arm(n));
        } else if !node.writable && left > 0 {
            actions.push(Act::Promote(n));
        }
    }
    if n == 0 && node.writable {
        actions.push(Act::Stop(n));
    }
    if node.armed.is_some_and(|(_, left)| left <= 0) {
        actions.push(Act::Fence(n));
    }
    if n == 0 && state.restarts > 0 {
        actions.push(Act::Restart(n));
    }
}

/// Requests that are on their way.
fn late(state: &State, n: u8, actions: &mut Vec<Act>) {
    let node = &state.nodes[usize::from(n)];
    if node.way.is_some() {
        actions.push(Act::Commit(n));
        if state.unheard > 0 {
            actions.push(Act::GiveUp(n));
        }
    }
    if node.stray.is_some() {
        actions.push(Act::CommitStray(n));
    }
}

/// Whether processing the same etcd contents again would change the agent's state.
fn pending_news(node: &Node, n: u8) -> bool {
    let ours = |node: &Node| {
        let record = node
            .view
            .record()
            .filter(|r| r.owner == n && r.state == HELD);
        record.is_some() && node.hold.is_none() && node.claimed.is_some()
    };
    ours(node) || node.stepping_down
}

/// Whether the member leads by `/leader`, so that a transaction must confirm each keepalive.
pub fn by_leader(judged: Judged, node: &Node) -> bool {
    matches!(judged, Judged::Mine { native: false, .. }) && !node.stepping_down
}

/// Whether the guardian has confirmed a deadline for this epoch, as in `lead::armed`.
pub fn confirmed(node: &Node, epoch: u8) -> bool {
    node.armed
        .is_some_and(|(armed, left)| armed == epoch && left > 0)
}

/// Whether the deadline from the previous etcd lease of `/leader` is later than the new one, as in
/// `decide::lease_goal`.
fn outlasts(node: &Node, epoch: u8, left: u8) -> bool {
    node.armed
        .is_some_and(|(armed, longer)| armed != epoch && longer > i8::try_from(left).unwrap())
}

/// What the agent may write now.
fn asks(model: &Switch, state: &State, n: u8, judged: Judged) -> Vec<Ask> {
    let node = &state.nodes[usize::from(n)];
    let next = node.view.record().map_or(0, |record| record.epoch) < model.epochs;
    let mut asks = Vec::new();
    if node.stepping_down {
        if !node.writable {
            asks.push(Ask::Release);
        }
    } else {
        match judged {
            Judged::Mine { native: false, .. } => {
                let on_it = node
                    .session
                    .is_some_and(|s| s.id == node.view.lease(At::Leader));
                let again = node.view.record().map_or(0, |r| r.epoch) < model.natives;
                if again && on_it {
                    asks.push(Ask::GoNative);
                }
            }
            Judged::Mine { epoch, left, .. } => {
                asks.push(Ask::GoCompatible);
                if !outlasts(node, epoch, left) || model.is(Mutation::RenewedBeforeGuardian) {
                    asks.push(Ask::Renew);
                }
            }
            Judged::Free if next || !rules::held_in(&node.view) => asks.push(Ask::Claim),
            Judged::Inherited if node.view.record().is_none_or(|r| r.state == COMPATIBLE) => {
                asks.push(Ask::Inherit);
            }
            _ => {}
        }
    }
    // Member `b` only takes over. All other requests come from the first leader, `a`.
    asks.retain(|ask| n == 0 || *ask == Ask::Claim);
    asks.retain(|ask| {
        let leased = matches!(ask, Ask::Claim | Ask::Inherit | Ask::GoCompatible);
        (node.session.is_some() || !leased) && rules::request(model, n, *ask, node).is_some()
    });
    asks
}

pub fn offer_etcd(_: &Switch, state: &State, actions: &mut Vec<Act>) {
    for (left, id) in state.leases.iter().zip(1..) {
        if *left == Some(0) {
            actions.push(Act::Expire(id));
        } else if left.is_some()
            && state.revoked > 0
            && id != ITS_LEASE
            && rules::held_in(&state.store)
        {
            actions.push(Act::Revoke(id));
        }
    }
}

/// Patroni takes the lock when it is free by Patroni's rules. While `/record` is the lock, Patroni must find `/leader`.
/// The model omits the case that the leader loses its etcd lease just as Patroni joins.
pub fn offer_patroni(model: &Switch, state: &State, actions: &mut Vec<Act>) {
    let free = state.store.leader().is_none() && !rules::held_in(&state.store);
    match state.patroni {
        Patroni::Away if model.patroni => actions.push(Act::Joins),
        Patroni::Joined if free => actions.push(Act::ItTakes),
        Patroni::Done if state.store.leader() == Some(PATRONI_NUMBER) => {
            actions.push(Act::ItReleases)
        }
        Patroni::Leads => actions.extend([Act::ItKeeps, Act::ItStops]),
        _ => {}
    }
}

/// Time cannot advance while fencing is overdue. Patroni is assumed to stop in time.
pub fn time_may_pass(state: &State) -> bool {
    let due = |node: &Node| node.writable && node.armed.is_some_and(|(_, left)| left <= -F);
    let its = state.leases[usize::from(ITS_LEASE) - 1].unwrap_or(0);
    let stops = state.patroni == Patroni::Leads && its <= 1;
    !stops && !state.nodes.iter().any(due)
}
