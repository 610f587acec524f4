//! Synchronous mode `on`, and what both synchronous modes share.
//!
//! Two things must agree at every moment: `synchronous_standby_names`, which says for which
//! standbys PostgreSQL waits before it acknowledges a commit, and `/sync`, which says who may be
//! promoted without losing one. The rule is one-sided: *commits must wait for every standby in the
//! key*. So a standby is added to `synchronous_standby_names` before `/sync`, and removed from
//! `/sync` first.
//!
//! [`step_on`] reads both and returns one safe next step. It keeps no plan, so after a crash, a failed write or a
//! change of candidates, the next call continues from the state that it finds.

mod across_sites;
mod barred;
mod candidates;
mod memory;
mod patience;

pub use candidates::{Candidate, candidates};
pub(crate) use memory::InForce;

use super::standby_names::{Form, placeholder, render_names};
use crate::config::ClusterConfig;
use crate::core::seen::{CommitWait, PeerAnswer, SqlSample, SyncMemory, Task};
use crate::dcs::MemberRecord;
use crate::dcs::{ClusterView, SyncRecord};
use crate::ids::MemberName;
use crate::time::MonoTime;
use crate::wal::Timeline;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// Names in a set, spelled as in the member keys.
pub(crate) type Names = BTreeSet<String>;

/// How long PostgreSQL may show an outdated `synchronous_standby_names` before the setting is written again.
pub const REWRITE_AFTER: Duration = Duration::from_secs(3);

/// Whether this is a primary that acknowledges commits without a standby, although the configuration asks for one.
pub fn commits_alone(config: &ClusterConfig, sample: &SqlSample) -> bool {
    config.is_synchronous()
        && config.synchronous_node_count > 0
        && !sample.in_recovery
        && names_in_effect(sample).is_empty()
}

/// `synchronous_standby_names`, or nothing while the checkpointer may not have loaded the first nonempty value.
pub fn names_in_effect(sample: &SqlSample) -> &str {
    match sample.commit_wait {
        CommitWait::Pending | CommitWait::Lingering => "",
        CommitWait::Proved | CommitWait::Unknown => sample.synchronous_standby_names.trim(),
    }
}

/// Whether commits wait by the names that the agent has `written`, rather than by the operator's.
fn has_own_names(sample: &SqlSample, written: Option<&str>) -> bool {
    let shown = sample.synchronous_standby_names.as_str();
    !shown.is_empty() && written == Some(shown)
}

/// Whether a new primary may run its first checkpoint. Commits can neither begin nor cease to wait for standbys during
/// an immediate checkpoint, so it is postponed until a standby is synchronous, or a member may need it for a rewind.
pub fn allows_checkpoint(
    view: &ClusterView,
    me: &MemberName,
    config: &ClusterConfig,
    (sample, written): (&SqlSample, Option<&str>),
    waited: std::time::Duration,
) -> bool {
    if sample.commit_wait == CommitWait::Lingering {
        return false;
    }
    let may_change = match config.is_synchronous() {
        // Strict mode never empties the setting.
        true => !config.synchronous_mode_strict,
        false => has_own_names(sample, written),
    };
    if !may_change {
        return true;
    }
    if !sample.synchronous_standby_names.trim().is_empty() {
        return sample.commit_wait == CommitWait::Proved
            && sample.wal_senders.iter().any(|s| s.sync_state.confirms());
    }
    // A standby that has not connected by now may be waiting for this checkpoint, to be rewound.
    if waited >= config.native.patience.duration() {
        return true;
    }
    let others = || {
        view.members
            .iter()
            .filter(|(name, _)| *name != me)
            .map(|(_, entry)| &entry.record)
    };
    // Patroni keeps a diverged standby running while it waits for the checkpoint.
    others().any(|member| !member.is_running() || member.capabilities.is_none())
        || !others().any(candidates::may_be_synchronous)
}

/// The input from which a primary manages synchronous replication.
#[derive(Clone, Copy, Debug)]
pub struct SyncInput<'a> {
    /// The current time.
    pub now: MonoTime,
    /// The local member, which holds the lock and runs as a primary.
    pub me: &'a MemberName,
    /// The current view of etcd.
    pub view: &'a ClusterView,
    /// The latest sample of the local PostgreSQL.
    pub sample: &'a SqlSample,
    /// When `sample` was taken.
    pub sampled_at: MonoTime,
    /// The `synchronous_standby_names` that were written last; `None` if a restarted agent has written none yet.
    pub written: Option<&'a str>,
    /// The running tasks.
    pub in_flight: &'a BTreeSet<Task>,
    /// What the other members have answered.
    pub peers: &'a BTreeMap<MemberName, PeerAnswer>,
    /// The dynamic configuration.
    pub config: &'a ClusterConfig,
    /// The members whose names a [foreign sender](super::senders) uses.
    pub barred: &'a BTreeSet<String>,
    /// The candidate of a switchover that has begun.
    pub successor: Option<&'a MemberName>,
}

/// The next step towards agreement of `/sync` and PostgreSQL.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum SyncStep {
    /// Write `/sync` with ourselves as its leader, by compare-and-set on the revision that was
    /// read, and only while we hold the lock.
    WriteKey {
        /// The standbys to list in `/sync`.
        standbys: Vec<String>,
        /// The new quorum.
        quorum: u32,
    },
    /// Write these `synchronous_standby_names` and reload.
    SetNames(String),
    /// Nothing can be done yet.
    Wait(SyncWait),
    /// Delete `/sync`, by compare-and-set.
    DeleteKey,
    /// `/sync` and PostgreSQL need no change.
    Settled,
}

/// Why the next change of the synchronous standbys must wait.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum SyncWait {
    /// A write of `/sync` or of `synchronous_standby_names` is in progress.
    Busy,
    /// PostgreSQL does not report the new `synchronous_standby_names` yet.
    NamesNotShown,
    /// These standbys are not yet known to be synchronous and caught up.
    Proof(Vec<String>),
    /// Strict mode without a usable standby: commits wait for the standbys in `/sync`, or indefinitely.
    NoStandby,
    /// No standby streams, and commits wait for these standbys, which are not known to be down.
    Return(Vec<MemberName>),
    /// The last usable standby is gone, but another may have connected since the latest sample.
    NewSample,
    /// Synchronous mode is off, but the names stay until the agent's checkpoint has ended.
    Checkpoint,
}

/// A name as its member key spells it; names are compared without regard to case in PostgreSQL and in
/// `/sync`.
pub(crate) fn spelled(view: &ClusterView, name: &str) -> String {
    let member = view.members.keys().find(|m| m.same_standby(name));
    member.map_or(name, |m| m.as_str()).to_owned()
}

/// The names in `/sync`, spelled as in the member keys.
pub(crate) fn key_names(view: &ClusterView) -> Names {
    view.sync
        .standbys
        .iter()
        .map(|n| spelled(view, n))
        .collect()
}

pub(crate) fn keeps_key(sync: &SyncRecord, me: &MemberName) -> bool {
    sync.leader
        .as_ref()
        .is_some_and(|l| l.same_standby(me.as_str()))
}

pub(crate) fn write_key(names: Names, quorum: u32) -> SyncStep {
    SyncStep::WriteKey {
        standbys: names.into_iter().collect(),
        quorum,
    }
}

pub(crate) fn size(names: &Names) -> u32 {
    u32::try_from(names.len()).unwrap_or(u32::MAX)
}

/// The next step in mode `on`.
pub fn step_on(input: &SyncInput<'_>, memory: &mut SyncMemory) -> SyncStep {
    let unclear = memory.unclear(input);
    unclear.unwrap_or_else(|| input.confined(next_step(input, memory)))
}

fn next_step(input: &SyncInput<'_>, memory: &mut SyncMemory) -> SyncStep {
    let SyncInput {
        me, view, config, ..
    } = *input;
    if !keeps_key(&view.sync, me) {
        return write_key(Names::new(), 0);
    }
    let in_force = InForce::read(input);
    if let Some(step) = memory.drop_barred(input, &in_force) {
        return step;
    }
    let key = key_names(view);
    let able = memory.able(input);
    let wanted = usize::try_from(config.synchronous_node_count).unwrap_or(usize::MAX);
    if let Some(step) = memory.wait_for_wanted(input, &able) {
        return step;
    }
    let guest = able
        .iter()
        .filter(|c| wanted > 0 && input.is_guest(&c.name));
    let picked = able.iter().take(wanted).chain(guest);
    let picked: Names = picked.map(|c| c.name.clone()).collect();
    if picked.is_empty()
        && let Some(step) =
            keep_strictly(input, &in_force).or_else(|| memory.wait_for_return(input))
    {
        return step;
    }
    if view.sync.quorum > 0 {
        // The key is left from quorum mode. In mode `on` any listed standby may be promoted without votes, so the key
        // is emptied and rebuilt.
        return write_key(Names::new(), 0);
    }

    // A standby that is to be replaced but still works stays until its successor has caught up.
    let kept: Names = key
        .iter()
        .filter(|name| in_force.waits_for(name) && able.iter().any(|c| c.name == **name))
        // Without slots the successor could count twice, in the place of this standby.
        .filter(|name| config.use_slots || picked.contains(*name))
        .cloned()
        .collect();
    let proven = |c: &&Candidate| {
        picked.contains(&c.name)
            && in_force.waits_for(&c.name)
            && (kept.contains(&c.name) || memory.proves(input, c))
    };
    let confirmed: Names = able.iter().filter(proven).map(|c| c.name.clone()).collect();
    let target_key = if confirmed == picked {
        picked.clone()
    } else {
        &confirmed | &kept
    };
    if target_key != key {
        return write_key(target_key, 0);
    }
    let target = &picked | &key;
    if !in_force.is(&target, size(&target), Form::First) {
        return SyncStep::SetNames(render(&target, size(&target), Form::First));
    }
    if confirmed == picked {
        return SyncStep::Settled;
    }
    SyncStep::Wait(SyncWait::Proof(
        (&picked - &confirmed).into_iter().collect(),
    ))
}

pub(crate) fn render(names: &Names, count: u32, form: Form) -> String {
    let list: Vec<String> = names.iter().cloned().collect();
    render_names(&list, count, form)
}

/// Strict mode without a usable standby: commits wait for the standbys in `/sync`, or for a
/// placeholder name that matches no standby. `None` if the mode is not strict.
pub(crate) fn keep_strictly(input: &SyncInput<'_>, in_force: &InForce) -> Option<SyncStep> {
    if !input.config.synchronous_mode_strict {
        return None;
    }
    let key = key_names(input.view);
    let quorum = input.view.sync.quorum;
    if quorum == 0 && !key.iter().all(|name| in_force.waits_for(name)) {
        // Remove from `/sync` the standbys that commits do not wait for. They may lack an
        // acknowledged commit, so they must not be promoted.
        let still = key
            .into_iter()
            .filter(|name| in_force.waits_for(name))
            .collect();
        return Some(write_key(still, 0));
    }
    let count = size(&key).saturating_sub(quorum).max(1);
    let held = if key.is_empty() {
        in_force.blocked
    } else {
        in_force.is(&key, count, Form::First) || in_force.is(&key, count, Form::Any)
    };
    if held {
        return Some(SyncStep::Wait(SyncWait::NoStandby));
    }
    Some(SyncStep::SetNames(names_of_key(&input.view.sync, true)))
}

/// Keeps `synchronous_standby_names` unchanged while the outcome of a write of `/sync` is unknown:
/// if etcd applied that write late, the key could list standbys that PostgreSQL no longer waits
/// for. The key is rewritten unchanged instead, after which the earlier write cannot succeed.
pub fn unless_in_doubt(step: SyncStep, key: &SyncRecord, me: &MemberName, known: bool) -> SyncStep {
    if known || !keeps_key(key, me) || !matches!(step, SyncStep::SetNames(_)) {
        return step;
    }
    SyncStep::WriteKey {
        standbys: key.standbys.clone(),
        quorum: key.quorum,
    }
}

/// The `synchronous_standby_names` that match `/sync`. A primary starts with them, so that the
/// listed standbys get every acknowledged commit (guarantee S9). Never empty in strict mode.
pub fn names_of_key(sync: &SyncRecord, strict: bool) -> String {
    let count = u32::try_from(sync.standbys.len()).unwrap_or(u32::MAX);
    match (count, strict) {
        (0, true) => placeholder(),
        (0, false) => String::new(),
        _ => {
            let form = if sync.quorum > 0 {
                Form::Any
            } else {
                Form::First
            };
            render_names(
                &sync.standbys,
                count.saturating_sub(sync.quorum).max(1),
                form,
            )
        }
    }
}

/// Whether a standby in the previous leader's `/sync` may have missed a leadership. It may then still have our address,
/// connect without a comparison, and acknowledge commits that it lacks. So we do not name it at our promotion
/// (guarantee S3). A standby that its agent is starting gets an upstream only after a comparison.
pub fn may_have_diverged(view: &ClusterView, me: &MemberName, standby: &str) -> bool {
    let name = MemberName::new(spelled(view, standby));
    let ours = view
        .member(me)
        .and_then(|member| member.timeline)
        .or(view.history.cluster_timeline());
    let is_behind = |member: &MemberRecord| {
        member.timeline < ours && (member.timeline.is_some() || member.is_running())
    };
    name != *me
        && !keeps_key(&view.sync, me)
        && !keeps_key(&view.sync, &name)
        && ours > Some(Timeline::FIRST)
        && view.member(&name).is_none_or(is_behind)
}

/// What a candidate does in mode `on` before it promotes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PrePromotion {
    /// The names to write to `/sync`, with ourselves as its leader and quorum zero, by
    /// compare-and-set. If that fails, there is no promotion.
    pub standbys: Vec<String>,
    /// The `synchronous_standby_names` to set before PostgreSQL leaves recovery.
    pub names: String,
}

/// The new primary starts without synchronous standbys. In strict mode it waits for the previous ones.
pub fn pre_promotion(view: &ClusterView, me: &MemberName, strict: bool) -> PrePromotion {
    let mut standbys = Names::new();
    // Guarantee S3: a key from quorum mode lists members that may lack commits.
    if strict && view.sync.quorum == 0 {
        standbys = key_names(view);
        standbys.extend(view.sync.leader.as_ref().map(|l| spelled(view, l.as_str())));
        standbys.retain(|name| !me.same_standby(name) && !may_have_diverged(view, me, name));
    }
    let standbys: Vec<String> = standbys.into_iter().collect();
    let record = SyncRecord {
        standbys: standbys.clone(),
        ..SyncRecord::default()
    };
    PrePromotion {
        standbys,
        names: names_of_key(&record, strict),
    }
}

/// The next step when synchronous mode was switched off: `/sync` is deleted first. `Settled` means
/// that the operator's own `synchronous_standby_names` may be applied.
///
/// WAL senders confirm nothing once the names are empty, and commits keep waiting until the checkpointer has reloaded.
/// So the names outlast an immediate checkpoint. At worst their standbys are lost, and commits wait for its end anyway.
pub fn switch_off(input: &SyncInput<'_>) -> SyncStep {
    let has_own_names = has_own_names(input.sample, input.written);
    if input.view.sync.modified.is_some() {
        SyncStep::DeleteKey
    } else if has_own_names && input.in_flight.contains(&Task::Checkpoint) {
        SyncStep::Wait(SyncWait::Checkpoint)
    } else {
        SyncStep::Settled
    }
}

#[cfg(test)]
mod tests;
#[cfg(test)]
pub(crate) mod world;
