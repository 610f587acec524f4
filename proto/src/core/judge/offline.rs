//! An agent that starts during an outage of etcd continues with the keys that its disk remembers (guarantee L5). They
//! never count as confirmed, so the member takes no lock and writes no key.

use crate::config::Settings;
use crate::core::seen::{
    DataDir, HeldRecord, LocalPostgres, Memory, Observation, Process, Remembered, Sql,
};
use crate::dcs::{
    ClusterView, FailsafeRecord, Initialize, LeaseRecord, RecordEntry, RecordState, TimelineClaim,
};
use crate::ids::Revision;
use crate::time::MonoTime;
use crate::wal::Lsn;
use std::time::Duration;

/// What the disk remembers, unless the directory was copied from another cluster or site.
pub fn remembered<'a>(o: &'a Observation, s: &Settings) -> Option<&'a Remembered> {
    let known = o.remembered.as_deref()?;
    let same = o
        .postgres
        .control
        .as_ref()
        .is_none_or(|control| control.system_id == known.system);
    let has_our_address = known
        .listed
        .values()
        .chain(known.joining.values())
        .any(|url| *url == s.api_url);
    // The members of a new standby cluster may have the names of their source's members.
    let is_seed = known.writable && s.cluster.standby_cluster.is_some() && o.no_stored_config;
    let is_ours = has_our_address || (known.address(&s.me).is_some() && !is_seed);
    (same && is_ours && known.scope == s.scope).then_some(known)
}

/// Whether this agent has started a standby without an upstream, and no cut-off forbids one.
pub fn lacks_upstream(postgres: &LocalPostgres) -> bool {
    postgres
        .conf
        .as_ref()
        .is_some_and(|conf| !conf.upstream.streams())
        && postgres.cut_off_epoch.is_none()
        && matches!(&postgres.sql, Sql::Sample(sample) if sample.in_recovery)
}

/// The observation with the remembered keys, if etcd was never read and there is evidence that the remembered
/// leadership lasts.
pub fn observation(o: &Observation, m: &Memory, s: &Settings) -> Option<Observation> {
    let unread = o.dcs.view.is_none() && o.dcs.confirmed_at == MonoTime::default();
    if !unread || s.cluster.pause || o.postgres.data_dir != DataDir::Initialised {
        return None;
    }
    let known = remembered(o, s)?;
    let mut record = known
        .record
        .clone()
        .filter(|record| record.state == RecordState::Held)?;
    // A grown lease may have been shortened since.
    record.l_ms = record.l_ms.min(s.cluster.native.lease_ms);
    let held = own_lease(o, m, s, known, &record);
    if held.is_none() && !is_needed_as_standby(o, s, &record) {
        return None;
    }
    let mut o = o.clone();
    (o.dcs.view, o.dcs.held) = (Some(view(known, record)), held);
    Some(o)
}

/// The lease of a primary that has kept running under its guardian. The lock is never released while a primary runs.
fn own_lease(
    o: &Observation,
    m: &Memory,
    s: &Settings,
    known: &Remembered,
    record: &LeaseRecord,
) -> Option<HeldRecord> {
    let armed = o
        .guardian
        .armed
        .filter(|armed| armed.epoch == record.epoch)?;
    o.postgres
        .led
        .filter(|led| led.native && led.epoch == record.epoch)?;
    let ran = m.leading.last_primary()
        || matches!(&o.postgres.sql, Sql::Sample(sample) if !sample.in_recovery);
    // Guarantee S20: the others expect a leader that is listed alone to stop, even if a member was about to be added.
    let may_ask = known.listed.len() > 1 || s.cluster.failsafe_mode == Some(true);
    let length = Duration::from_millis(record.l_ms);
    // Guarantee S3: the remembered `/sync` may be outdated, so no primary is started with its names.
    let needs_names = o.postgres.process == Process::Gone
        && (s.cluster.is_synchronous() || known.sync.is_active());
    (ran && may_ask && !needs_names && record.owner == s.me && record.session == o.guardian.session)
        .then(|| HeldRecord {
            epoch: record.epoch,
            sent_at: o.now.min(armed.deadline - length),
            length,
            modified: Revision::default(),
            seq: record.seq,
            unvouched: false,
        })
}

/// Whether the leader has requested a grant from this stopped standby, for which its commits may wait.
fn is_needed_as_standby(o: &Observation, s: &Settings, record: &LeaseRecord) -> bool {
    let postgres = &o.postgres;
    let asked = o
        .failsafe_caller
        .as_ref()
        .is_some_and(|caller| caller.name == record.owner && caller.name != s.me);
    asked && postgres.signal_file && (postgres.process == Process::Gone || postgres.conf.is_some())
}

fn view(known: &Remembered, record: LeaseRecord) -> ClusterView {
    let modified = Revision::default();
    let mut members = known.listed.clone();
    members.extend(known.joining.clone());
    ClusterView {
        initialize: Some(Initialize::System(known.system)),
        timeline: known.timeline.map(|timeline| TimelineClaim {
            timeline,
            member: record.owner.clone(),
            lsn: Lsn::NONE,
            time: String::new(),
            system: None,
            modified,
        }),
        sync: known.sync.clone(),
        failsafe: Some(FailsafeRecord { members, modified }),
        record: Some(RecordEntry { record, modified }),
        ..ClusterView::default()
    }
}
