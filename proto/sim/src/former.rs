//! Former rules of the core, as mutations: the core's input is altered so that it decides as those rules did.

use super::mistakes::one_vote_less;
use super::mutation::Mutation;
use proto::config::Settings;
use proto::core::decision::Action;
use proto::core::judge::{cut_offs, tenure};
use proto::core::seen::Sql;
use proto::core::{Decision, Memory, Observation, decide};

pub fn decide_with(
    mutation: Mutation,
    (o, m, s): (&Observation, &Memory, &Settings),
) -> (Decision, Memory) {
    match mutation {
        Mutation::QuorumOneShort => {
            let mut s = s.clone();
            // Without slots all standbys vote, whatever the quorum is.
            s.cluster.use_slots = true;
            decide(&one_vote_less(o), m, &s)
        }
        Mutation::CutOffWithoutCompare
        | Mutation::CutOffForgotten
        | Mutation::WithdrawDiskFirst
        | Mutation::LowerBoundTrusted => decide(&without_second_guards(o, s), m, s),
        Mutation::ListShrinks if leads_by_record(o, s) => {
            let mut s = s.clone();
            s.cluster.failsafe_mode.get_or_insert(true);
            decide(o, m, &s)
        }
        Mutation::VotersStayConnected => decide(&without_streams(o, m, s), m, s),
        Mutation::RestoreUnnoticed => {
            let etcd = Default::default();
            decide(
                &without_second_guards(o, s),
                &Memory { etcd, ..m.clone() },
                s,
            )
        }
        Mutation::SenderTrusted | Mutation::LimitsFixed | Mutation::TriedBackupTrusted => {
            decide(o, &forgotten(mutation, m.clone()), s)
        }
        Mutation::CutOffKept if has_enough_cut_offs(o, s) => {
            let (mut decision, memory) = decide(o, m, s);
            let stays = |action: &Action| !matches!(action, Action::Withdraw(_));
            decision.actions.retain(stays);
            (decision, memory)
        }
        Mutation::LongerDeadlineKept => {
            let (mut decision, memory) = decide(o, m, s);
            let armed = o.guardian.armed.map(|armed| armed.deadline);
            let shortens = |action: &Action| matches!(action, Action::Arm { deadline, .. } if Some(*deadline) < armed);
            decision.actions.retain(|action| !shortens(action));
            (decision, memory)
        }
        Mutation::OnlyListedAsked
        | Mutation::ScheduledCounts
        | Mutation::OverrideImplied
        | Mutation::PauseBreaksGrant
        | Mutation::NamesakeTrusted
        | Mutation::GrantWithoutStream => decide(&shown(mutation, o.clone(), s), m, s),
        _ => decide(o, m, s),
    }
}

/// A rule whose memory is lost after each decision finds nothing.
fn forgotten(mutation: Mutation, mut m: Memory) -> Memory {
    match mutation {
        Mutation::SenderTrusted => m.senders = Default::default(),
        Mutation::LimitsFixed => m.aborts = Default::default(),
        _ => m.own_wal.leads_with(None),
    }
    m
}

/// Hides what would repair the mistake: the disk's copy of the cluster, and our cut-off if only etcd has it.
fn without_second_guards(o: &Observation, s: &Settings) -> Observation {
    let mut o = Observation {
        remembered: None,
        ..o.clone()
    };
    let key = o
        .dcs
        .view
        .as_mut()
        .and_then(|view| view.fences.get_mut(&s.me));
    if let Some(key) = key.filter(|_| o.postgres.cut_off_epoch.is_none()) {
        key.cut_off.epoch = proto::ids::Epoch(0);
    }
    o
}

/// Hides that the other standbys have an upstream, and our own if this agent has not seen the last leader.
fn without_streams(o: &Observation, m: &Memory, s: &Settings) -> Observation {
    let mut o = o.clone();
    for status in o.peers.values_mut().filter_map(|a| a.status.as_mut()) {
        (status.attached, status.streaming) = (false, false);
    }
    let is_free = tenure::lock(&o, m, s) == tenure::Lock::Free;
    if let (Sql::Sample(sample), None, true) = (&mut o.postgres.sql, &m.last_locked, is_free) {
        sample.receiver = None;
        o.postgres.conf.get_or_insert_default().generation = s.conf_generation;
    }
    o
}

fn leads_by_record(o: &Observation, s: &Settings) -> bool {
    let view = o.dcs.view.as_ref().filter(|view| tenure::is_native(view));
    let record = view.and_then(|view| view.record.as_ref());
    record.is_some_and(|entry| entry.record.owner == s.me)
}

fn has_enough_cut_offs(o: &Observation, s: &Settings) -> bool {
    o.dcs.view.as_ref().is_some_and(|view| {
        let epoch = view.record.as_ref().map(|entry| entry.record.epoch);
        epoch.is_some_and(|epoch| cut_offs::takeover_set(view, &s.cluster, epoch, 0).is_ok())
    })
}

fn shown(mutation: Mutation, mut o: Observation, s: &Settings) -> Observation {
    let leads = leads_by_record(&o, s);
    let held = o
        .dcs
        .held
        .filter(|held| o.now >= held.sent_at + held.length / 2);
    let Some(view) = o.dcs.view.as_mut() else {
        return o;
    };
    let request = view.failover.as_mut().filter(|_| !leads);
    match (mutation, request) {
        (Mutation::OnlyListedAsked, _) if held.is_some() => {
            let list = view.failsafe.clone().unwrap_or_default().members;
            view.members.retain(|name, _| list.contains_key(name));
        }
        (Mutation::ScheduledCounts, Some(request)) if request.scheduled_at.is_some() => {
            (request.scheduled_at, request.old_primary_is_down) = (None, true);
            // Otherwise the request would be ignored as an interrupted switchover.
            request.leader = None;
        }
        (Mutation::OverrideImplied, Some(request)) if !s.cluster.pause => {
            request.old_primary_is_down = true;
        }
        (Mutation::PauseBreaksGrant, Some(request)) if s.cluster.pause => {
            (request.old_primary_is_down, o.failsafe_caller) = (true, None);
        }
        (Mutation::NamesakeTrusted, _) => {
            for entry in view.record.iter_mut() {
                entry.record.api_url = Some(s.api_url.clone());
            }
        }
        (Mutation::GrantWithoutStream, _) => {
            for caller in o.failsafe_caller.iter_mut() {
                caller.name = "not to be followed".into();
            }
            // Otherwise the leader would stop by itself after `ttl`.
            for status in o.peers.values_mut().filter_map(|a| a.status.as_mut()) {
                status.reaches_etcd &= !leads;
            }
        }
        _ => {}
    }
    o
}
