//! A member that follows only Patroni's rules: the core, with everything hidden from it that Patroni does not know. It
//! leads by `/leader` alone, announces no capabilities, and gives failsafe grants only if `failsafe_mode` is set.

use proto::config::Settings;
use proto::config::garden::RENEW_EVERY;
use proto::core::decision::{Action, LeaseGoal};
use proto::core::judge::failsafe;
use proto::core::seen::Task;
use proto::core::{Decision, Memory, Observation};
use proto::dcs::{Capabilities, Key, MemberRecord, Op, StatusRecord};
use proto::ids::Epoch;

pub fn decide(o: &Observation, m: &Memory, s: &Settings) -> (Decision, Memory) {
    let (mut o, mut s) = (o.clone(), s.clone());
    s.cluster.native.record_lease = false;
    s.cluster.unset = Default::default();
    s.cluster.failsafe_mode.get_or_insert(false);
    (o.postgres.wal_epoch, o.postgres.led) = (Epoch(0), None);
    if let Some(view) = o.dcs.view.as_mut() {
        (view.record, view.record_garbled) = (None, false);
        view.fences.clear();
        view.status.confirmed = None;
        // The core would write its key again and again if the capabilities were missing there.
        if let Some(own) = view.members.get_mut(&s.me) {
            let ours = proto::core::judge::protocol::capabilities();
            own.record.capabilities = own.record.capabilities.xor(Some(ours));
        }
    }
    let (mut decision, memory) = proto::core::decide(&o, m, &s);
    let keeps_a_list = s.cluster.failsafe_mode == Some(true);
    let actions = &mut decision.actions;
    actions.retain(|action| keeps_a_list || action.task() != Some(Task::Failsafe));
    actions.retain(|action| !matches!(action, Action::NoteLed(_) | Action::NoteWalEpoch(_)));
    actions.retain(|action| !lists_joined(action));
    actions.iter_mut().for_each(|action| announce(action, None));
    (decision, memory)
}

/// Decides as version 0.1.0: it uses the lease record, but without renewals on demand or heartbeats. Failsafe mode is
/// off unless configured.
pub fn decide_as_first_version(o: &Observation, m: &Memory, s: &Settings) -> (Decision, Memory) {
    let (mut o, mut s) = (o.clone(), s.clone());
    let ours = proto::core::judge::protocol::capabilities();
    s.cluster.unset = Default::default();
    s.cluster.failsafe_mode.get_or_insert(false);
    o.heartbeats.clear();
    if let Some(view) = o.dcs.view.as_mut() {
        view.status.confirmed = None;
        for record in view.record.iter_mut().map(|entry| &mut entry.record) {
            (record.challenge_ms, record.challenger) = (None, None);
            // As a leader, the core needs this field for failsafe mode.
            record.vouch_ms.take_if(|_| record.owner != s.me);
        }
        if let Some(own) = view.members.get_mut(&s.me) {
            own.record.capabilities = own
                .record
                .capabilities
                .filter(|c| !c.challenge)
                .map(|_| ours);
        }
    }
    let (mut decision, memory) = proto::core::decide(&o, m, &s);
    decision.actions.retain(|action| !lists_joined(action));
    let goals = decision
        .actions
        .iter_mut()
        .filter_map(|action| match action {
            Action::Lease(goal) => Some(goal),
            _ => None,
        });
    for goal in goals {
        renew_always(goal, &o, &s);
    }
    let theirs = Capabilities {
        challenge: false,
        defaults: false,
        ..ours
    };
    decision
        .actions
        .iter_mut()
        .for_each(|action| announce(action, Some(theirs)));
    (decision, memory)
}

/// Makes the leader write each renewal to etcd.
fn renew_always(goal: &mut LeaseGoal, o: &Observation, s: &Settings) {
    if let (
        Some(view),
        LeaseGoal::Record {
            quiet,
            every,
            heartbeat,
            vouched,
            ..
        },
    ) = (&o.dcs.view, goal)
    {
        (*quiet, *every, *heartbeat) = (false, RENEW_EVERY, Default::default());
        *vouched = failsafe::announcement(view, s);
    }
}

fn lists_joined(action: &Action) -> bool {
    matches!(action, Action::Write { txn, .. } if txn.then.iter().any(|op| matches!(op, Op::Put { key: Key::Joined, .. })))
}

fn announce(action: &mut Action, capabilities: Option<Capabilities>) {
    omit_confirmed(action);
    if let Action::Write {
        task: Task::Member,
        txn,
    } = action
        && let Some(Op::Put { value, .. }) = txn.then.first_mut()
    {
        let mut record = MemberRecord::parse(value).unwrap();
        record.capabilities = capabilities;
        *value = record.to_value();
    }
}

fn omit_confirmed(action: &mut Action) {
    let Action::Write { txn, .. } = action else {
        return;
    };
    for op in &mut txn.then {
        if let Op::Put {
            key: Key::Status,
            value,
            ..
        } = op
        {
            let mut status = StatusRecord::parse(value).unwrap();
            status.confirmed = None;
            *value = status.to_value();
        }
    }
}
