//! A member that follows only Patroni's rules: the core, with everything hidden from it that Patroni does not know. It
//! leads by `/leader` alone, announces no capabilities, and gives failsafe grants only if `failsafe_mode` is set.

use proto::config::Settings;
use proto::core::decision::Action;
use proto::core::seen::Task;
use proto::core::{Decision, Memory, Observation};
use proto::dcs::{Key, MemberRecord, Op, StatusRecord};
use proto::ids::Epoch;

pub fn decide(o: &Observation, m: &Memory, s: &Settings) -> (Decision, Memory) {
    let (mut o, mut s) = (o.clone(), s.clone());
    s.cluster.native.record_lease = false;
    s.cluster.unset = Default::default();
    s.cluster.failsafe_mode.get_or_insert(false);
    (o.postgres.wal_epoch, o.postgres.led) = (Epoch(0), None);
    o.postgres.damaged = false;
    if let Some(view) = o.dcs.view.as_mut() {
        (view.record, view.record_garbled) = (None, false);
        view.fences.clear();
        (view.members.values_mut()).for_each(|member| member.record.damaged = false);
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
    actions.iter_mut().for_each(hide_our_fields);
    (decision, memory)
}

fn lists_joined(action: &Action) -> bool {
    matches!(action, Action::Write { txn, .. } if txn.then.iter().any(|op| matches!(op, Op::Put { key: Key::Joined, .. })))
}

fn hide_our_fields(action: &mut Action) {
    omit_confirmed(action);
    if let Action::Write {
        task: Task::Member,
        txn,
    } = action
        && let Some(Op::Put { value, .. }) = txn.then.first_mut()
    {
        let mut record = MemberRecord::parse(value).unwrap();
        record.capabilities = None;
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
