//! Counts the standbys that have disconnected from the leader and recorded that (a cut-off), and decides whether they
//! suffice for a takeover.

use super::election::{self, Places, Verdict, preference};
use super::tenure;
use crate::config::{ClusterConfig, Settings, Tags};
use crate::core::seen::LastLocked;
use crate::dcs::ClusterView;
use crate::dcs::FenceEntry;
use crate::ids::{Epoch, MemberName};
use crate::wal::{Lsn, Timeline};

/// Why quorum failover (a fast takeover after enough synchronous standbys have disconnected from
/// the leader) does not apply. A failover then waits for the lease to expire.
pub fn not_applicable(view: &ClusterView, s: &Settings) -> Option<&'static str> {
    if !s.cluster.is_synchronous() || !view.sync.is_active() {
        return Some("commits are asynchronous");
    }
    impossible(view, &s.cluster)
}

/// Why quorum failover would not apply even if commits were synchronous.
pub fn impossible(view: &ClusterView, config: &ClusterConfig) -> Option<&'static str> {
    if let Some(why) = config.without_quorum_failover() {
        return Some(why);
    }
    if !tenure::is_native(view) {
        return Some("the cluster leads by /leader, since a member is not of our kind");
    }
    // Version 0.1.0 could reach this epoch. A disconnection from one leader would then count against the next.
    if view
        .record
        .as_ref()
        .is_some_and(|entry| entry.record.epoch == Epoch::UNKNOWN)
    {
        return Some("the epoch in /record has reached its maximum; see docs/upgrading.md");
    }
    let all = view
        .members
        .values()
        .all(|m| m.record.capabilities.is_some_and(|c| c.fence));
    (!all).then_some("a member does not take part in fenced failover")
}

/// Whether a leader created this timeline. A standby that was promoted manually has left the
/// leader's history (guarantees S3, S18).
pub fn of_a_leader(view: &ClusterView, timeline: Timeline) -> bool {
    crate::core::judge::election::claimed_timeline(view, &LastLocked::default())
        .is_none_or(|claimed| timeline <= claimed)
}

/// Whether this cut-off counts against the leader of `epoch`. If the leader has written `/sync` since, it may have
/// listed a member that was rebuilt, and knows nothing of the cut-off (guarantee S3).
pub fn counts(view: &ClusterView, entry: &FenceEntry, epoch: Epoch) -> bool {
    entry.cut_off.epoch == epoch && Some(entry.modified) >= view.sync.modified
}

/// A standby that has disconnected from the leader and recorded that in etcd.
struct CutOffStandby {
    name: MemberName,
    end: (Timeline, Lsn),
    barred: Option<Verdict>,
    preference: election::Preference,
}

/// The members of `/sync` that have recorded their disconnection from the leader of `epoch`, best candidate first.
fn disconnected(view: &ClusterView, config: &ClusterConfig, epoch: Epoch) -> Vec<CutOffStandby> {
    let leader = view.record.as_ref().map(|entry| &entry.record.owner);
    let places = Places::after(view, leader, None);
    let mut list: Vec<_> = view
        .fences
        .iter()
        .filter(|(name, entry)| view.sync.lists(name) && counts(view, entry, epoch))
        .filter(|(_, entry)| of_a_leader(view, entry.cut_off.timeline))
        .map(|(name, entry)| {
            let end = (entry.cut_off.timeline, entry.cut_off.lsn);
            let tags = view.member(name).map(|m| Tags(m.tags.clone()));
            CutOffStandby {
                name: name.clone(),
                end,
                barred: election::barred(view, config, name, end),
                preference: preference(
                    view,
                    name,
                    &tags.unwrap_or_default(),
                    entry.cut_off.backlog,
                    places,
                ),
            }
        })
        .collect();
    // Each new leader has a higher timeline (guarantee S4), so compare the timeline first, then the
    // position. The name only breaks ties.
    let rank = |p: &CutOffStandby| (p.end, p.barred.is_none(), p.preference);
    list.sort_by(|a, b| rank(b).cmp(&rank(a)).then_with(|| a.name.cmp(&b.name)));
    list
}

/// How many synchronous standbys must disconnect from the leader so that it cannot commit: `quorum` of `/sync` plus
/// one. That is `|S| - k + 1` if commits wait for `k` of the standbys `S`.
pub fn needed(view: &ClusterView, config: &ClusterConfig) -> usize {
    usize::try_from(election::quorum(view, config))
        .unwrap_or(usize::MAX)
        .saturating_add(1)
}

/// The disconnected standbys on which a takeover from the leader of `epoch` relies, the winner first. Members that may
/// not lead are skipped, and so are `skip` others, as long as enough remain: the most advanced member of any sufficient
/// set is a safe choice.
///
/// # Errors
/// The number of disconnected standbys, if there are too few.
pub fn takeover_set(
    view: &ClusterView,
    config: &ClusterConfig,
    epoch: Epoch,
    skip: usize,
) -> Result<Vec<MemberName>, usize> {
    let mut all = disconnected(view, config, epoch);
    let spare = all
        .len()
        .checked_sub(needed(view, config))
        .ok_or(all.len())?;
    let may_lead = all.iter().take(spare + 1).enumerate();
    let may_lead: Vec<usize> = may_lead
        .filter_map(|(index, standby)| standby.barred.is_none().then_some(index))
        .collect();
    let first = may_lead.get(skip).or(may_lead.last());
    let counted = all.split_off(first.copied().unwrap_or(0));
    Ok(counted.into_iter().map(|standby| standby.name).collect())
}

/// Guarantee S18: a standby counts in a quorum failover only if it has streamed from the current
/// leader, on that leader's timeline.
pub fn may_vote(view: &ClusterView, me: &MemberName, wal_epoch: Epoch) -> bool {
    view.record.as_ref().is_some_and(|entry| {
        view.sync.lists(me) && wal_epoch == entry.record.epoch && entry.record.members.contains(me)
    })
}

/// A leader's silence counts from at most this long before it was challenged. Until the challenge its checks in etcd
/// succeed, so it cannot know that its standbys miss it.
pub const CHALLENGE_DELAY: std::time::Duration = std::time::Duration::from_secs(1);

/// How long a leader with a lease of `lease_ms` may be unresponsive before its standbys disconnect
/// from it. This is `garden.patience` and one heartbeat, plus the amount by which the lease is longer than configured (at
/// most `garden.patience`).
pub fn silence_limit(lease_ms: u64, config: &ClusterConfig) -> std::time::Duration {
    let native = &config.native;
    let longer = lease_ms
        .saturating_sub(native.lease_ms)
        .min(native.patience.0);
    std::time::Duration::from_millis(native.suspect_ms.saturating_add(longer))
}

#[cfg(test)]
mod tests;
