//! The forecast from what one agent already knows, without a request to any other: the source of `garden_failover_ready`.

use super::tree::upstream;
use super::{Facts, Forecast};
use crate::config::Tags;
use crate::ids::MemberName;
use crate::rest::Published;
use crate::rest::live::SILENT;
use crate::rest::status::sample;
use crate::time::MonoTime;

/// Whether a member would take over from this agent; `None` if that is unknown.
///
/// Only a leader can know. The record of a member stays in etcd for up to `ttl` after its machine is lost, and its
/// position is up to `loop_wait` old; the leader corrects both with `pg_stat_replication`. A leader without etcd cannot
/// know whether the others reach it.
///
/// The records show neither that a standby lacks a required watchdog nor that etcd is full, so both are ignored.
pub fn failover_ready(published: &Published, now: MonoTime) -> Option<bool> {
    let (view, settings) = (published.view.as_deref()?, &published.settings);
    let holds_lock = published.leader_until.is_some_and(|until| now < until);
    if !holds_lock || view.leader_name() != Some(&settings.me) || published.failsafe_active {
        return None;
    }
    let mut facts = Facts {
        scope: settings.scope.clone(),
        view: view.clone(),
        config: settings.cluster.clone(),
        ..Facts::default()
    };
    let senders = sample(published).map_or(&[][..], |sample| &sample.wal_senders);
    let mut unconfirmed: Vec<MemberName> = Vec::new();
    for (name, entry) in view
        .members
        .iter()
        .filter(|(name, _)| **name != settings.me)
    {
        let mut own = senders
            .iter()
            .filter(|s| name.same_standby(&s.application_name));
        let flushed = own.find_map(|sender| sender.flush_lsn.some());
        let direct = upstream(&facts, name, &entry.record) == Some(&settings.me)
            && !Tags(entry.record.tags.clone()).nostream();
        let record = &mut facts.view.members.get_mut(name)?.record;
        if flushed.is_some() {
            (record.xlog_location, record.receive_lsn) = (flushed, flushed);
        } else if direct {
            unconfirmed.push(name.clone());
        }
    }
    // A standby that should be connected and is not may be running or lost. The forecast must hold in both cases.
    let if_running = Forecast::of(&facts).is_ready();
    for name in &unconfirmed {
        facts.view.members.get_mut(name)?.record.state = Some(SILENT.to_owned());
    }
    if_running.filter(|_| Forecast::of(&facts).is_ready() == if_running)
}
