//! Predicts whether a failover would succeed, using only what this agent already knows. This is the
//! source of the metric `garden_failover_ready`.

use super::tree::upstream;
use super::{Facts, Forecast};
use crate::rest::Published;
use crate::rest::live::SILENT;
use crate::rest::status::sample;
use proto::config::Tags;
use proto::ids::MemberName;
use proto::time::MonoTime;

/// Whether another member would take over if this leader failed; `None` if that is unknown.
///
/// Only the leader can compute the result. A member's key stays in etcd for up to `ttl` after its
/// machine is lost, and the WAL position in the key is up to `loop_wait` old. The leader corrects
/// both with `pg_stat_replication`. If the leader cannot reach etcd, the result is unknown, because
/// the standbys may or may not reach etcd.
///
/// The keys in etcd show neither that a standby lacks a required watchdog nor that etcd is full, so
/// both are ignored.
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
    // A standby that is missing from `pg_stat_replication` may be running or down. Return a result
    // only if it is the same in both cases.
    let if_running = Forecast::of(&facts).is_ready();
    if unconfirmed.is_empty() {
        return if_running;
    }
    for name in &unconfirmed {
        facts.view.members.get_mut(name)?.record.state = Some(SILENT.to_owned());
    }
    if_running.filter(|_| Forecast::of(&facts).is_ready() == if_running)
}
