//! What each action does to a state.

use super::{Act, Ask, Challenge, F, Form, Hold, Mutation, Node, Seen, Sent, State, Way};

pub fn carry_out(model: &Challenge, state: &mut State, action: Act) {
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
        Act::Observe(n) => observe(state, n),
        Act::Send(n, ask) => send(state, n, ask),
        Act::Commit(n) => {
            let Way::Sent(sent, age) = state.node(n).way else {
                return;
            };
            let committed = commit(model, state, n, sent);
            state.node(n).way = if committed {
                Way::Committed(sent.ask, age, true)
            } else {
                Way::Refused(sent.ask)
            };
        }
        Act::CommitStray(n) => {
            if let Some(stray) = state.node(n).stray.take() {
                commit(model, state, n, stray);
            }
        }
        Act::Answer(n) => answer(model, state, n),
        Act::GiveUp(n) => give_up(model, state.node(n)),
        _ => at_node(model, state, action),
    }
}

fn at_node(model: &Challenge, state: &mut State, action: Act) {
    match action {
        Act::Promote(n) => state.node(n).writable = true,
        Act::Stop(n) | Act::Fence(n) => state.node(n).writable = false,
        Act::Restart(n, plain) => {
            state.restarts -= 1;
            restart(model, state, n, plain);
        }
        Act::Question(n) => state.node(n).asked = Some((0, 0)),
        // A member that vouches (confirms that it has seen no newer lease record) stores nothing.
        Act::Agree(n, peer) if model.vouched > 0 => {
            let asked = &mut state.node(n).asked;
            *asked = asked.map(|(age, yes)| (age, yes | 1 << peer));
        }
        Act::Agree(n, peer) => {
            let long = state.node(n).plain && !model.is(Mutation::ShortGrant);
            let node = state.node(peer);
            if node.hold.is_some() || node.writable {
                state.node(n).asked = None;
                return;
            }
            let time = if long { model.still } else { model.waits() };
            node.granted = node.granted.max(time);
            let asked = &mut state.node(n).asked;
            *asked = asked.map(|(age, yes)| (age, yes | 1 << peer));
        }
        Act::Agreed(n) => {
            let node = state.node(n);
            let Some((age, _)) = node.asked.take() else {
                return;
            };
            let age = if model.is(Mutation::GrantFromAnswer) || model.is(Mutation::VouchFromAnswer)
            {
                0
            } else {
                age
            };
            let time = if node.plain {
                model.reach()
            } else {
                model.lease
            };
            let before = node.left;
            earn(node, time.saturating_sub(age));
            if node.left > before {
                state.seen = Seen::Agreed;
            }
        }
        _ => unreachable!("handled before"),
    }
}

fn pass(model: &Challenge, state: &mut State, by: impl Fn(u8) -> u8) {
    let most = model.oldest();
    for (node, n) in state.nodes.iter_mut().zip(0..) {
        let by = by(n);
        let older = |age: u8| (age + by).min(most);
        node.left = (node.left - i8::try_from(by).unwrap()).max(-F);
        if let Some(hold) = &mut node.hold
            && model.beside()
            && !model.is(Mutation::ChecksForEver)
        {
            hold.reach = hold.reach.saturating_sub(by);
        }
        if let Some(hold) = &mut node.hold
            && !model.is(Mutation::VouchedForEver)
        {
            hold.vouched = hold.vouched.saturating_sub(by);
        }
        if let Way::Sent(_, age) | Way::Committed(_, age, _) = &mut node.way {
            *age = older(*age);
        }
        node.stood = node.stood.map(|age| {
            (age + by).min(
                model
                    .still
                    .max(model.wait)
                    .max(model.stands(Form::Challenged)),
            )
        });
        node.granted = node.granted.saturating_sub(by);
        node.asked = node.asked.map(|(age, yes)| (older(age), yes));
    }
}

/// A member reads the lease record, and leads if the record names it. It uses the deadline that its guardian has saved.
/// Without a saved deadline it has none until it renews the record.
fn observe(state: &mut State, n: u8) {
    let ours = state.owner == n && state.form != Form::Released;
    let node = state.node(n);
    if ours && (node.kept || !node.writable) {
        if !node.kept {
            node.left = -F;
        }
        node.hold = Some(Hold {
            current: true,
            reach: 0,
            vouched: 0,
        });
        return;
    }
    node.stood.get_or_insert(0);
}

fn send(state: &mut State, n: u8, ask: Ask) {
    let node = state.node(n);
    let sent = Sent {
        ask,
        record: node.hold.is_none_or(|hold| hold.current),
    };
    if ask == Ask::Release {
        // The guardian's saved lease is cleared first, so that a restarted agent cannot resume this leadership.
        (node.hold, node.kept) = (None, false);
    }
    node.way = Way::Sent(sent, 0);
}

/// A request reaches etcd.
fn commit(model: &Challenge, state: &mut State, n: u8, sent: Sent) -> bool {
    let record = sent.record;
    match sent.ask {
        Ask::Check => {
            let owns = state.owner == n && model.is(Mutation::CheckOfOwner);
            return record || owns || model.is(Mutation::CheckIsRead);
        }
        Ask::Renew(form) if record || model.is(Mutation::RenewalOverwrites) => {
            if state.form == Form::Challenged && state.owner == n {
                state.seen = Seen::Answered;
            }
            record_written(state, n, form);
            state.node(1).ahead = false;
        }
        Ask::Challenge if record => record_written(state, state.owner, Form::Challenged),
        Ask::Claim(form) if record || model.is(Mutation::ClaimWithoutRecord) => {
            state.seen = match state.form {
                Form::Challenged => Seen::Challenged,
                Form::Released => Seen::Nothing,
                Form::Quiet | Form::Visible => Seen::StoodStill,
            };
            state.epoch += 1;
            record_written(state, n, form);
        }
        Ask::Release if record => record_written(state, n, Form::Released),
        _ => return false,
    }
    true
}

fn requests(node: &mut Node) -> impl Iterator<Item = &mut Sent> {
    let under_way = match &mut node.way {
        Way::Sent(sent, _) => Some(sent),
        _ => None,
    };
    under_way.into_iter().chain(node.stray.as_mut())
}

/// Updates the state after a write of the lease record.
fn record_written(state: &mut State, owner: u8, form: Form) {
    (state.owner, state.form) = (owner, form);
    for node in &mut state.nodes {
        for sent in requests(node) {
            sent.record = false;
        }
        if let Way::Committed(_, _, current) = &mut node.way {
            *current = false;
        }
        if let Some(hold) = &mut node.hold {
            hold.current = false;
        }
        node.stood = None;
    }
}

fn give_up(model: &Challenge, node: &mut Node) {
    let way = std::mem::replace(&mut node.way, Way::Idle);
    if let Way::Sent(sent, _) = way
        && node.stray.is_none()
    {
        node.stray = Some(sent);
    }
    if let Way::Sent(Sent { ask, .. }, age) | Way::Committed(ask, age, _) = way
        && matches!(ask, Ask::Check | Ask::Renew(_))
        && node.hold.is_some()
        && model.is(Mutation::UnknownIsSuccess)
    {
        earn(node, model.lease.saturating_sub(age));
    }
}

/// Extends the deadline, in the guardian first.
fn earn(node: &mut Node, time: u8) {
    let time = i8::try_from(time).unwrap();
    if time > 0 && time > node.left {
        (node.left, node.kept) = (time, true);
    }
}

fn answer(model: &Challenge, state: &mut State, n: u8) {
    let ours = state.owner == n && state.form != Form::Released;
    let node = state.node(n);
    match std::mem::replace(&mut node.way, Way::Idle) {
        Way::Committed(Ask::Check, age, _) => {
            let late = model.is(Mutation::CheckFromAnswer);
            let time = model.lease.saturating_sub(if late { 0 } else { age });
            if let Some(hold) = node.hold {
                earn(node, time.min(hold.reach));
                let vouched = model.vouched.saturating_sub(age);
                node.hold = Some(Hold { vouched, ..hold });
            }
        }
        Way::Committed(Ask::Renew(form), age, current) => {
            let late = model.is(Mutation::RenewalFromAnswer);
            let time = model.lease.saturating_sub(if late { 0 } else { age });
            if node.hold.is_some() {
                node.hold = Some(renewed(model, form, age, current));
                earn(node, time);
            }
        }
        Way::Committed(Ask::Claim(form), age, current) => {
            // The deadline of an earlier epoch does not apply to the new epoch.
            node.left = -F;
            node.hold = Some(renewed(model, form, age, current));
            earn(node, model.lease.saturating_sub(age));
        }
        Way::Committed(Ask::Challenge, age, true) => {
            let early = model.is(Mutation::WaitFromSending);
            node.stood = node.stood.max(Some(if early { age } else { 0 }));
        }
        Way::Refused(Ask::Check | Ask::Renew(_)) if node.hold.is_some() => {
            // A refused transaction returns the current lease record.
            node.hold = ours.then_some(Hold {
                current: true,
                reach: 0,
                vouched: 0,
            });
        }
        _ => {}
    }
}

/// After a confirmed renewal or takeover, computes for how long checks of the unchanged lease record may extend the
/// lease.
fn renewed(model: &Challenge, form: Form, age: u8, current: bool) -> Hold {
    let quiet = form == Form::Quiet || model.is(Mutation::CheckOfVisible);
    let vouched = model.vouched.saturating_sub(age);
    let age = if model.beside() { age } else { 0 };
    let reach = if quiet {
        model.reach().saturating_sub(age)
    } else {
        0
    };
    Hold {
        current,
        reach,
        vouched,
    }
}

/// Restarts the agent. Only the guardian's saved lease and the failsafe grant on disk survive.
fn restart(model: &Challenge, state: &mut State, n: u8, plain: bool) {
    let node = state.node(n);
    if node.way != Way::Idle {
        give_up(model, node);
    }
    node.plain = plain;
    // The new agent's first read may be older than what the previous agent saw (etcd 20418).
    (node.hold, node.asked, node.ahead) = (None, None, false);
    if !model.is(Mutation::SightOutlivesRestart) {
        node.stood = None;
    }
    // Only a failsafe grant to a plain leader is stored on disk.
    if !model.beside() || model.is(Mutation::GrantForgottenAtRestart) {
        node.granted = 0;
    }
    if model.is(Mutation::ReleaseNotForgotten) && node.left > 0 {
        node.kept = true;
    }
    if model.is(Mutation::RestartedCheck) {
        observe(state, n);
        if let Some(hold) = &mut state.node(n).hold {
            hold.reach = model.reach();
        }
    }
}

/// Normalizes a state by dropping everything that can no longer have an effect.
pub fn settle(model: &Challenge, state: &mut State) {
    let (owner, epoch, form) = (state.owner, state.epoch, state.form);
    for (node, n) in state.nodes.iter_mut().zip(0..) {
        if n >= model.nodes {
            continue;
        }
        let overwrites =
            model.is(Mutation::RenewalOverwrites) || model.is(Mutation::ClaimWithoutRecord);
        if let Some(stray) = node.stray {
            // An abandoned request matters only if it can still change the lease record.
            if stray.ask == Ask::Check || !(stray.record || overwrites) {
                node.stray = None;
            }
        }
        if let Way::Sent(sent, _) = node.way
            && !sent.record
            && !overwrites
            && !model.is(Mutation::CheckIsRead)
            && !model.is(Mutation::CheckOfOwner)
        {
            node.way = Way::Refused(sent.ask);
        }
        if node.hold.is_some() {
            node.stood = None;
            // This member's lease has expired, and another member leads.
            if owner != n && node.left <= 0 && node.way == Way::Idle {
                node.hold = None;
            }
        }
        if node.hold.is_none() && !node.writable && owner != n {
            (node.left, node.kept) = (-F, false);
        }
        let goes_on = match model.vouched {
            0 => node.writable,
            _ => node.way == Way::Idle,
        };
        if node.hold.is_none() || !goes_on {
            node.asked = None;
        }
        if model.vouched > 0 && n == 1 && !model.newcomer {
            node.ahead |= node.hold.is_some() || (node.stood.is_some() && form != Form::Quiet);
        }
        if form == Form::Quiet && !model.beside() {
            // The age of this record does not matter: no member takes it over merely because it is unchanged.
            node.stood = None;
        }
        if epoch > 1 && owner != n {
            // The model has no second takeover.
            (node.stood, node.granted) = (None, 0);
        }
    }
}
