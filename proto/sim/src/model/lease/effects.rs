//! What each action does to a state.

use super::super::etcd::{At, HELD, RELEASED, Rec, Sent, Val, extends};
use super::moves::fences;
use super::{Act, Ask, Guard, Hold, Lease, Mutation, Node, Pg, SEQ, State, Way, rules};

pub fn carry_out(model: &Lease, state: &mut State, action: Act) {
    match action {
        Act::Tick => pass(model, state, |_| 1),
        Act::Slow(slow) => {
            state.slips -= 1;
            pass(model, state, |n| u8::from(n != slow));
        }
        Act::Fast(fast) => {
            state.slips -= 1;
            pass(model, state, |n| 1 + u8::from(n == fast));
        }
        Act::Configure(n) => state.nodes[usize::from(n)].changed = true,
        Act::Observe(n) => observe(model, state, n),
        Act::Renew(n) => send_renewal(model, &mut state.nodes[usize::from(n)], n),
        Act::Claim(n) => send_claim(model, state, n),
        Act::ClaimAgain(n) => {
            let node = &mut state.nodes[usize::from(n)];
            if let Some((epoch, age)) = &mut node.claimed {
                if model.is(Mutation::ClaimFromLastSend) {
                    *age = 0;
                }
                node.way = Way::Refused(Ask::Claim(*epoch, 0, false));
            }
        }
        Act::Release(n) => send_release(model, state, n),
        Act::Commit(n) => {
            let way = std::mem::replace(&mut state.nodes[usize::from(n)].way, Way::Idle);
            let Way::Sent(ask, sent) = way else { return };
            let committed = commit(state, &sent);
            state.nodes[usize::from(n)].way = if committed {
                Way::Committed(ask, true)
            } else {
                Way::Refused(ask)
            };
        }
        Act::CommitStray(n) => {
            let stray = state.nodes[usize::from(n)].stray.take();
            commit(state, &stray.unwrap());
        }
        Act::Answer(n) => answer(model, state, n),
        Act::Timeout(n) => time_out(model, &mut state.nodes[usize::from(n)]),
        _ => at_node(model, state, action),
    }
}

fn send_renewal(model: &Lease, node: &mut Node, n: u8) {
    let changed = node.changed;
    let hold = node.hold.as_mut().unwrap();
    let mut sent = rules::renew(model, n, changed, hold);
    if model.is(Mutation::ShorterWaitAtOnce) {
        shorten(&mut sent, model.lengths(changed).1);
    }
    if model.is(Mutation::DeadlineFromLastSend) {
        hold.first = Some(0);
    }
    if model.is(Mutation::RenewWithoutRecord) {
        sent = sent.without(At::Record);
    }
    node.way = Way::Sent(Ask::Renew(changed), sent);
}

fn send_claim(model: &Lease, state: &mut State, n: u8) {
    let (epoch, mut sent) = rules::claim(model, state, n);
    if model.is(Mutation::ClaimWithoutRecord) {
        sent = sent.without(At::Record);
    }
    state.waited |= state.record().state == HELD && state.record().owner != n;
    let node = &mut state.nodes[usize::from(n)];
    let earlier = node.claimed.filter(|(claimed, _)| *claimed == epoch);
    let first = earlier.map_or(0, |(_, age)| age);
    let last = model.is(Mutation::ClaimFromLastSend);
    node.claimed = Some((epoch, if last { 0 } else { first }));
    node.way = Way::Sent(Ask::Claim(epoch, 0, node.changed), sent);
}

fn send_release(model: &Lease, state: &mut State, n: u8) {
    let mut sent = rules::release(model, state, n).unwrap();
    if model.is(Mutation::ReleaseWithoutRecord) {
        sent = sent.without(At::Record);
    }
    let node = &mut state.nodes[usize::from(n)];
    node.stepping_down = true;
    let kept = node.guard.keeps;
    node.guard.keeps = kept.filter(|_| model.is(Mutation::ReleaseNotForgotten));
    node.way = Way::Sent(Ask::Release, sent);
}

fn shorten(sent: &mut Sent, w: u8) {
    for (_, write) in &mut sent.then {
        if let Some((Val::Record(record), _)) = write {
            record.w = w;
        }
    }
}

fn at_node(model: &Lease, state: &mut State, action: Act) {
    let record = state.record();
    match action {
        Act::Promote(n) => state.nodes[usize::from(n)].pg = Pg::Writable,
        Act::Stop(n) => state.nodes[usize::from(n)].pg = Pg::Dying,
        Act::Ended(n) => state.nodes[usize::from(n)].pg = Pg::Harmless,
        Act::Fence(n) => {
            let node = &mut state.nodes[usize::from(n)];
            (node.pg, node.guard.armed) = (Pg::Harmless, None);
            if node.guard.frozen {
                // The kernel has killed the guardian, and the agent starts a new one.
                node.guard = another(node.guard);
            }
        }
        Act::RestartAgent(n) => {
            state.faults -= 1;
            restart(model, &mut state.nodes[usize::from(n)], n, record);
        }
        Act::KillGuard(n) => {
            state.faults -= 1;
            let node = &mut state.nodes[usize::from(n)];
            node.pg = Pg::Harmless;
            node.guard = another(node.guard);
        }
        Act::FreezeGuard(n) => {
            state.faults -= 1;
            state.nodes[usize::from(n)].guard.frozen = true;
        }
        Act::ThawGuard(n) => state.nodes[usize::from(n)].guard.frozen = false,
        Act::FreezeNode(n) => {
            state.faults -= 1;
            state.nodes[usize::from(n)].frozen = true;
        }
        Act::ThawNode(n) => {
            let node = &mut state.nodes[usize::from(n)];
            node.frozen = false;
            // The kernel's timer fires before any process of the node runs.
            let timer = !model.is(Mutation::NoKernelTimer) && fences(model, node);
            if timer {
                node.pg = Pg::Harmless;
                node.guard = another(node.guard);
            }
        }
        _ => unreachable!("handled before"),
    }
}

/// The guardian that an agent starts when there is none.
fn another(guard: Guard) -> Guard {
    Guard {
        armed: None,
        keeps: None,
        life: guard.life + 1,
        frozen: false,
    }
}

fn pass(model: &Lease, state: &mut State, by: impl Fn(u8) -> u8) {
    for (node, n) in state.nodes.iter_mut().zip(0..) {
        let by = by(n);
        let older = |age: u8, most: u8| (age + by).min(most);
        let (l, w) = model.longest();
        if let Some(hold) = &mut node.hold {
            hold.sent = older(hold.sent, l);
            hold.far = hold.far.saturating_sub(by);
            hold.first = hold.first.map(|age| older(age, l));
        }
        if let Way::Sent(Ask::Claim(_, age, _), _) | Way::Committed(Ask::Claim(_, age, _), _) =
            &mut node.way
        {
            *age = older(*age, l);
        }
        node.claimed = node.claimed.map(|(epoch, age)| (epoch, older(age, l)));
        node.seen = node.seen.map(|age| older(age, w));
        if let Some((_, left)) = &mut node.guard.armed {
            let least = -i8::try_from(model.f).unwrap();
            *left = (*left - i8::try_from(by).unwrap()).max(least);
        }
    }
}

/// A request reaches etcd.
fn commit(state: &mut State, sent: &Sent) -> bool {
    if !sent.holds(&state.store) {
        return false;
    }
    let written = sent.apply(&mut state.store);
    for node in &mut state.nodes {
        for at in &written {
            if let Way::Sent(_, other) = &mut node.way {
                other.written(*at);
            }
            if let Some(stray) = &mut node.stray {
                stray.written(*at);
            }
        }
        if let Way::Committed(_, current) = &mut node.way {
            *current = false;
        }
        if let Some(hold) = &mut node.hold {
            hold.current = false;
        }
        node.seen = None;
    }
    true
}

/// Lets agent `n` read the current lease record (the leader lock) from etcd.
fn observe(model: &Lease, state: &mut State, n: u8) {
    let record = state.record();
    let node = &mut state.nodes[usize::from(n)];
    let ours = record.owner == n && record.state == HELD && record.session == node.guard.life;
    if ours && node.hold.is_none() {
        let claimed = node
            .claimed
            .take()
            .filter(|(epoch, _)| *epoch == record.epoch);
        node.hold = claimed.map(|(_, age)| adopted(record, age));
        node.guard.keeps = node.hold.map_or(node.guard.keeps, |hold| Some(hold.l));
    }
    let mine = record.owner == n && record.state == HELD;
    if !mine {
        if node.hold.is_some_and(|hold| hold.epoch <= record.epoch) {
            node.hold = None;
        }
        node.stepping_down = false;
    }
    let first = if model.is(Mutation::NoQuarantine) {
        model.longest().1
    } else {
        0
    };
    if node.hold.is_none() {
        node.seen.get_or_insert(first);
    }
}

fn adopted(record: Rec, sent: u8) -> Hold {
    Hold {
        epoch: record.epoch,
        session: record.session,
        seq: record.seq,
        l: record.l,
        base: (record.l, record.w),
        far: record.l.saturating_sub(sent),
        sent,
        first: None,
        current: true,
        settled: false,
    }
}

fn time_out(model: &Lease, node: &mut Node) {
    match std::mem::replace(&mut node.way, Way::Idle) {
        Way::Sent(ask, sent) => {
            // Only one abandoned request is kept, because more would add no new behaviour.
            if node.stray.is_none() && !sent.refused {
                node.stray = Some(sent);
            }
            forget(model, node, ask);
        }
        Way::Refused(ask) | Way::Committed(ask, _) => forget(model, node, ask),
        Way::Idle => {}
    }
}

fn forget(model: &Lease, node: &mut Node, ask: Ask) {
    if let (Ask::Renew(_), Some(hold)) = (ask, &mut node.hold)
        && model.is(Mutation::UnknownIsSuccess)
    {
        hold.sent = hold.first.unwrap_or(hold.sent);
        arm(node);
    }
}

fn answer(model: &Lease, state: &mut State, n: u8) {
    let record = state.record();
    let node = &mut state.nodes[usize::from(n)];
    let way = std::mem::replace(&mut node.way, Way::Idle);
    match (way, node.hold.as_mut()) {
        (Way::Committed(Ask::Renew(changed), current), Some(hold)) => {
            rules::renewed(model, n, changed, hold, current);
            earned(model, node);
        }
        (Way::Refused(Ask::Renew(_)), Some(hold)) => match rules::resolve(model, n, hold, record) {
            Some(true) => earned(model, node),
            Some(false) => {}
            None => node.hold = None,
        },
        (Way::Committed(Ask::Claim(epoch, age, changed), current), _) => {
            let (l, w) = model.lengths(changed);
            let claimed = Rec {
                epoch,
                seq: SEQ,
                session: node.guard.life,
                l,
                w,
                ..record
            };
            let hold = Hold {
                current,
                ..adopted(claimed, age)
            };
            (node.hold, node.claimed, node.guard.keeps) = (Some(hold), None, Some(hold.l));
            earned(model, node);
        }
        (Way::Refused(Ask::Claim(..)), _) => {
            // The read after a refused claim may show that an earlier attempt was committed.
            observe(model, state, n);
            state.nodes[usize::from(n)].claimed = None;
        }
        (Way::Committed(Ask::Release, _), _) => {
            (node.hold, node.stepping_down) = (None, false);
        }
        _ => {}
    }
}

/// Applies the deadline that follows from a response, in the guardian first.
fn earned(model: &Lease, node: &mut Node) {
    if let Some(hold) = node
        .hold
        .as_mut()
        .filter(|_| model.is(Mutation::DeadlineFromReply))
    {
        hold.sent = 0;
    }
    arm(node);
}

fn arm(node: &mut Node) {
    let Some(hold) = node.hold else { return };
    let left = rules::left(&hold);
    // The agent's main loop sets the first deadline of a leadership term, and its lease renewal thread the later ones.
    let first = node
        .guard
        .armed
        .is_none_or(|(epoch, _)| epoch != hold.epoch);
    if left > 0 && !node.guard.frozen && (first || extends(node.guard.armed, hold.epoch, left)) {
        node.guard.armed = rules::arm(node.guard.armed, hold.epoch, left);
    }
}

/// Restarts the agent, which then knows only the guardian's saved lease and a fresh read of etcd.
fn restart(model: &Lease, node: &mut Node, n: u8, record: Rec) {
    time_out(model, node);
    (node.claimed, node.seen, node.hold) = (None, None, None);
    node.stepping_down = false;
    let ours = record.owner == n && record.state == HELD && record.session == node.guard.life;
    let kept = node.guard.armed.filter(|(epoch, _)| *epoch == record.epoch);
    let Some(((_, left), length)) = kept.zip(node.guard.keeps).filter(|_| ours) else {
        return;
    };
    let restarted = model.is(Mutation::DeadlineOfRestartedAgent);
    let mut hold = adopted(record, 0);
    let mut left = u8::try_from(left.max(0)).unwrap();
    if model.is(Mutation::LengthOfTheRecord) {
        left = (left + hold.l).saturating_sub(length);
    } else {
        hold.l = length;
    }
    hold.l = hold.l.max(left);
    hold.sent = if restarted { 0 } else { hold.l - left };
    hold.far = hold.l - hold.sent;
    node.hold = Some(hold);
    if restarted {
        arm(node);
    }
}

/// Normalizes a state: rebases the lease record's counter, and drops everything that can no longer have an effect.
pub fn settle(state: &mut State) {
    let mut record = state.record();
    let shift = |seq: u8| seq + SEQ - record.seq;
    for (node, n) in state.nodes.iter_mut().zip(0..) {
        for sent in requests(node) {
            for (_, write) in &mut sent.then {
                if let Some((Val::Record(written), _)) = write
                    && written.epoch == record.epoch
                {
                    written.seq = shift(written.seq);
                }
            }
        }
        if node.stray.as_ref().is_some_and(|stray| stray.refused) {
            node.stray = None;
        }
        if let Some(hold) = &mut node.hold {
            let present = hold.epoch == record.epoch && record.owner == n;
            hold.seq = if present { shift(hold.seq) } else { SEQ };
        }
        if let Way::Sent(ask, sent) = &node.way
            && sent.refused
        {
            node.way = Way::Refused(*ask);
        }
        let ours = record.owner == n && record.state == HELD;
        node.hold = node
            .hold
            .filter(|hold| ours || hold.current || hold.sent < hold.l || node.way != Way::Idle);
        if node.hold.is_some() {
            node.seen = None;
        }
        node.claimed = node.claimed.filter(|(epoch, _)| *epoch >= record.epoch);
    }
    record.seq = SEQ;
    state.store.put(At::Record, Val::Record(record), 0);
    if record.state == RELEASED {
        state.nodes.iter_mut().for_each(|node| {
            node.seen = node.seen.map(|_| 0);
        });
    }
}

fn requests(node: &mut Node) -> impl Iterator<Item = &mut Sent> {
    let under_way = match &mut node.way {
        Way::Sent(_, sent) => Some(sent),
        _ => None,
    };
    under_way.into_iter().chain(node.stray.as_mut())
}
