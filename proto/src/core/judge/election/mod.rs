//! Who takes over: the race for a free lock, and whether a leader may hand over.
//!
//! The rules are Patroni's, since Patroni and garden-agent members race for the same lock and must
//! come to compatible answers. One rule is added between garden-agent members: a server on an older
//! timeline never outranks one on a newer timeline, whatever their LSNs are, because positions on
//! different timelines have no order.

pub mod absence;
mod elected;
mod handover;
mod obstacle;
mod preference;
mod tally;
mod verdict;

pub use elected::{Elected, Proof, REPLAY_GRACE};
pub use handover::{Handover, Successors, Unfit, best_candidate, failover_possible, lacks_voters};
pub use obstacle::{Obstacle, accepts_failover, is_candidate, obstacles};
pub use preference::{Places, Preference, is_near, is_preferred_by_key, preference, site_of};
pub use verdict::Verdict;

use super::protocol::all_ours;
use super::remedy::divergence;
use super::{confirmed, failsafe, lag};
use crate::config::{ClusterConfig, SyncMode, Tags};
use crate::core::seen::{LastLocked, PeerAnswer, PeerStatus};
use crate::dcs::{ClusterView, FailoverRecord};
use crate::ids::MemberName;
use crate::time::WallTime;
use crate::wal::{Lsn, Timeline};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// What a member knows when it considers taking the lock.
#[derive(Clone, Copy, Debug)]
pub struct Race<'a> {
    /// The local member.
    pub me: &'a MemberName,
    /// The local member's tags.
    pub tags: &'a Tags,
    /// The local member's position, [`lag::position`].
    pub position: Lsn,
    /// The bytes before `position` that the local member has not replayed.
    pub backlog: u64,
    /// The local member's timeline.
    pub timeline: Option<Timeline>,
    /// The local member remembers that a promotion by hand has created that timeline.
    pub by_hand: bool,
    /// The current etcd keys. A request in `/failover` is omitted unless it is [due](due_request).
    pub view: &'a ClusterView,
    /// The last leader and the members at that time. They are queried even if their keys have expired since.
    pub last: &'a LastLocked,
    /// The status responses of the other members. The caller drops those that are too old.
    pub answers: &'a BTreeMap<MemberName, PeerAnswer>,
    /// The dynamic configuration.
    pub config: &'a ClusterConfig,
}

/// Whether an election is automatic or was requested.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Ballot {
    /// No switchover or failover was requested.
    Automatic,
    /// `/failover` holds a request. The lag limit is ignored, and so is the position of the leader that it names,
    /// unless that member is a voter in quorum mode.
    Requested,
}

/// Whether synchronous mode is configured and `/sync` is in use. Only members listed in `/sync`
/// then count in an election.
pub fn sync_active(view: &ClusterView, config: &ClusterConfig) -> bool {
    config.is_synchronous() && view.sync.is_active()
}

/// The request in `/failover`, if it applies to an election now. A scheduled request applies only at its time, and
/// never during a pause.
pub fn due_request<'v>(
    view: &'v ClusterView,
    config: &ClusterConfig,
    wall: WallTime,
) -> Option<&'v FailoverRecord> {
    let is_now = |at: WallTime| {
        let left = wall.millis_until(at);
        left <= 0 && Duration::from_millis(left.unsigned_abs()) <= lateness_max(config)
    };
    let due = |request: &&FailoverRecord| match &request.scheduled_at {
        Some(schedule) => !config.pause && schedule.at.is_some_and(is_now),
        None => true,
    };
    view.failover.as_ref().filter(due)
}

/// The maximum delay after its scheduled time at which a switchover is still carried out.
pub fn lateness_max(config: &ClusterConfig) -> Duration {
    config.timing.loop_wait() * 3 / 2
}

/// Whether a candidate needs a quorum of voters to confirm that they are not ahead of it. This also applies in mode
/// `on` while `/sync` still has a quorum, because the primary that wrote the key did not wait for every listed standby.
fn needs_votes(view: &ClusterView, config: &ClusterConfig) -> bool {
    sync_active(view, config)
        && (config.synchronous_mode == SyncMode::Quorum || quorum(view, config) > 0)
}

/// How many other listed standbys must confirm that they are not ahead of a listed candidate.
///
/// PostgreSQL counts connections, not standbys, and only a slot keeps a standby that has reconnected from counting
/// twice. Without slots a commit is therefore known to be on one standby only, and all must vote (guarantee S3).
pub fn quorum(view: &ClusterView, config: &ClusterConfig) -> u32 {
    let others = u32::try_from(view.sync.standbys.len().saturating_sub(1)).unwrap_or(u32::MAX);
    match config.use_slots {
        true => view.sync.quorum,
        false => view.sync.quorum.max(others),
    }
}

/// The initial vote count of `me`: 0 if `/sync` names it, otherwise -1, because it then needs one more vote.
pub fn initial_votes(view: &ClusterView, me: &MemberName) -> i64 {
    if view.sync.involves(me) { 0 } else { -1 }
}

/// What disqualifies a member regardless of the others' positions, in both the leader race and quorum failover.
pub fn barred(
    view: &ClusterView,
    config: &ClusterConfig,
    name: &MemberName,
    (timeline, position): (Timeline, Lsn),
) -> Option<Verdict> {
    let tags = view.member(name).map(|m| Tags(m.tags.clone()));
    if tags.is_some_and(|tags| tags.nofailover()) {
        return Some(Verdict::NoFailover);
    }
    not_counted_on(view, config, name)
        .or_else(|| lagging(view, config, position))
        .or_else(|| old_timeline(view, config, Some(timeline)))
        .or_else(|| lacks_confirmed(view, config, Some(timeline), position))
}

fn lacks_confirmed(
    view: &ClusterView,
    config: &ClusterConfig,
    timeline: Option<Timeline>,
    position: Lsn,
) -> Option<Verdict> {
    confirmed::missing(view, config, timeline, position)
        .map(|confirmed| Verdict::LacksConfirmed { confirmed })
}

/// Disqualifies a member that the last leader did not list in `/failsafe` or `/sync`.
fn not_counted_on(
    view: &ClusterView,
    config: &ClusterConfig,
    name: &MemberName,
) -> Option<Verdict> {
    if failsafe::bars(view, config, name) {
        return Some(Verdict::NotInFailsafe);
    }
    let listed = sync_active(view, config) && config.synchronous_mode == SyncMode::On;
    (listed && !view.sync.involves(name)).then_some(Verdict::NotSynchronous)
}

fn lagging(view: &ClusterView, config: &ClusterConfig, position: Lsn) -> Option<Verdict> {
    let limit = config.maximum_lag_on_failover;
    lag::excessive(view, config, position).map(|behind| Verdict::Lagging { behind, limit })
}

impl Race<'_> {
    /// The other members with which this member must compare itself.
    fn electorate(&self, ballot: Ballot) -> BTreeSet<MemberName> {
        let active = sync_active(self.view, self.config);
        let mut names: BTreeSet<MemberName> = self.view.members.keys().cloned().collect();
        match ballot {
            Ballot::Automatic => {
                names.extend(self.last.members.keys().cloned());
                if failsafe::is_on(self.config, Some(self.view))
                    && let Some(failsafe) = &self.view.failsafe
                {
                    names.extend(failsafe.members.keys().cloned());
                }
                names.retain(|n| !active || self.view.sync.involves(n));
            }
            Ballot::Requested => {
                let leaving = self.view.failover.as_ref().and_then(|f| f.leader.as_ref());
                // An outdated request may name a standby as the leader, and the election may need its vote.
                let voting = needs_votes(self.view, self.config);
                names.retain(|n| voting || Some(n) != leaving);
                names.retain(|n| !active || self.view.sync.lists(n));
            }
        }
        names.remove(self.me);
        names
    }

    /// Whether a member with this WAL would discard the commits of a later leader. With synchronous commits `/sync`
    /// shows whether there are any.
    fn has_diverged(&self, timeline: Option<Timeline>, position: Lsn, backlog: u64) -> bool {
        !sync_active(self.view, self.config)
            && self.config.standby_cluster.is_none()
            && timeline.is_some_and(|timeline| {
                divergence::reported(&self.view.history, timeline, position, backlog).is_some()
            })
    }

    /// Whether the peer compares timelines before WAL positions in an election, as garden-agent does. A peer without a
    /// key is no rival whose rules we have to match, but it still votes (guarantee S3).
    fn orders_by_timeline(&self, peer: &MemberName) -> bool {
        self.view
            .member(peer)
            .is_none_or(|m| m.capabilities.is_some())
    }
}

/// The members to query before calling [`elect`]. Members
/// that are tagged `nofailover` are asked only if they are voters.
pub fn peers_to_ask(race: &Race<'_>) -> BTreeSet<MemberName> {
    let ballot = if race.view.failover.is_some() {
        Ballot::Requested
    } else {
        Ballot::Automatic
    };
    let voting = needs_votes(race.view, race.config);
    let mut names = race.electorate(ballot);
    names.extend(
        race.view
            .failover
            .as_ref()
            .and_then(|f| f.candidate.clone()),
    );
    names
        .into_iter()
        .filter(|name| name != race.me)
        .filter(|name| {
            let barred = race
                .view
                .member(name)
                .is_some_and(|m| Tags(m.tags.clone()).nofailover());
            !barred || (voting && race.view.sync.lists(name))
        })
        .collect()
}

/// The status of a member whose PostgreSQL has responded. Guarantee S3: the position of a forked server counts for
/// nothing, as if it were unknown.
fn responded(answer: Option<&PeerAnswer>) -> Option<&PeerStatus> {
    answer?
        .status
        .as_ref()
        .filter(|status| !status.agent_only && !status.forked)
}

/// Whether the member is a standby that reports the end of its WAL.
fn is_final(status: &PeerStatus) -> bool {
    !status.is_primary && !status.lower_bound && status.position != Lsn::NONE
}

/// The voter that has the most WAL beyond ours, among those that cannot lead. Only WAL of our own timeline is known to
/// continue ours.
pub fn has_stranded_wal<'a>(race: &Race<'a>) -> Option<&'a MemberName> {
    let applies = sync_active(race.view, race.config) && !race.by_hand;
    let voters = (race.answers.iter()).filter(|(name, _)| applies && race.view.sync.lists(name));
    voters
        .filter_map(|(name, answer)| Some((name, responded(Some(answer))?)))
        .filter(|(_, status)| is_final(status) && !is_candidate(status) && !status.by_hand)
        .filter(|(_, status)| status.timeline == race.timeline && status.position > race.position)
        .max_by_key(|(_, status)| status.position)
        .map(|(name, _)| name)
}

/// The result of [`elect`], for display.
pub fn stand(race: &Race<'_>) -> Verdict {
    elect(race).map_or_else(|refusal| refusal, |elected| elected.verdict)
}

/// Whether this member may take the free lock: its tags, any request in `/failover`, and the comparison with the
/// others. The caller checks the state of the local server.
///
/// # Errors
/// Why it may not.
pub fn elect(race: &Race<'_>) -> Result<Elected, Verdict> {
    let elected = by_names_and_votes(race)?;
    match lacks_confirmed(race.view, race.config, race.timeline, race.position) {
        Some(verdict) if elected.proof != Proof::Operator => Err(verdict),
        _ => Ok(elected),
    }
}

fn by_names_and_votes(race: &Race<'_>) -> Result<Elected, Verdict> {
    let Race {
        me, view, config, ..
    } = *race;
    if race.tags.nofailover() {
        return Err(Verdict::NoFailover);
    }
    if let Some(request) = &view.failover {
        let overridden = request.old_primary_is_down && request.candidate.as_ref() == Some(me);
        if !overridden && failsafe::may_continue_without(view, config, me) {
            return Err(Verdict::NotInFailsafe);
        }
        let active = sync_active(view, config);
        if request.is_switchover() && active && !view.sync.involves(me) {
            return Err(Verdict::NotSynchronous);
        }
        return stand_on_request(race, request);
    }
    not_counted_on(view, config, me).map_or_else(|| compare(race, Ballot::Automatic), Err)
}

/// Whether the candidate of a manual failover compares its WAL with the other voters. An operator who names a listed
/// standby does not expect a loss.
pub fn weighs_failover(view: &ClusterView, config: &ClusterConfig, candidate: &MemberName) -> bool {
    sync_active(view, config) && quorum(view, config) > 0 && view.sync.lists(candidate)
}

/// Like [`elect`], with a request in `/failover`. The lock is left to a reachable candidate; the caller limits for how
/// long.
fn stand_on_request(race: &Race<'_>, request: &FailoverRecord) -> Result<Elected, Verdict> {
    let Race {
        me, view, config, ..
    } = *race;
    if let Some(candidate) = &request.candidate {
        if candidate == me {
            return stand_as_candidate(race, request);
        }
        if config.pause {
            return Err(Verdict::Paused);
        }
        let active = sync_active(view, config);
        if active && config.synchronous_mode == SyncMode::On && !view.sync.involves(me) {
            return Err(Verdict::NotSynchronous);
        }
        let alive = responded(race.answers.get(candidate)).is_some_and(is_candidate);
        if alive && view.members.contains_key(candidate) {
            return Err(Verdict::LeaveTo {
                candidate: candidate.clone(),
            });
        }
    }
    if config.pause {
        return Err(Verdict::Paused);
    }
    if request.leader.as_ref() == Some(me) {
        let handover = failover_possible(&Handover {
            me,
            view,
            answers: race.answers,
            config,
            candidate: None,
            site: None,
            excluded: request.candidate.as_ref(),
            any_member: false,
            at_least: None,
            written: Lsn::NONE,
        });
        return if handover.possible {
            Err(Verdict::SteppingDown {
                replaced_by: handover.fit,
            })
        } else if needs_votes(view, config) && !led_last(race) {
            // Guarantee S3: an outdated request may name a member that has not led last.
            compare(race, Ballot::Requested)
        } else {
            let proof = match needs_votes(view, config) {
                true => Proof::LedLast,
                false => Proof::without_votes(race)?,
            };
            Ok(Elected {
                proof,
                verdict: Verdict::Best,
            })
        };
    }
    compare(race, Ballot::Requested)
}

/// The election for the member that the request names. A voter may lack commits that other voters acknowledged. A
/// switchover then fails, and a manual failover accepts the loss if those voters are down.
fn stand_as_candidate(race: &Race<'_>, request: &FailoverRecord) -> Result<Elected, Verdict> {
    let proof = match request.is_switchover() {
        true if needs_votes(race.view, race.config) => return compare(race, Ballot::Requested),
        true => Proof::without_votes(race)?,
        false if weighs_failover(race.view, race.config, race.me) => {
            return tally::for_failover(race);
        }
        false => Proof::Operator,
    };
    Ok(Elected {
        proof,
        verdict: Verdict::Requested,
    })
}

/// Compares this member's WAL position with those of the other members, and decides whether it may take the lock.
fn compare(race: &Race<'_>, ballot: Ballot) -> Result<Elected, Verdict> {
    let Race { view, config, .. } = *race;
    if ballot == Ballot::Automatic
        && let Some(verdict) = lagging(view, config, race.position)
    {
        return Err(verdict);
    }
    if let Some(verdict) = old_timeline(view, config, race.timeline) {
        return Err(verdict);
    }
    if race.has_diverged(race.timeline, race.position, race.backlog) {
        return Err(Verdict::Diverged);
    }
    tally::count(race, ballot)?.result(race)
}

/// Whether this member was the last primary. It then has every acknowledged commit.
fn led_last(race: &Race<'_>) -> bool {
    was_last_primary(race, race.me, race.timeline)
}

fn was_last_primary(race: &Race<'_>, member: &MemberName, on: Option<Timeline>) -> bool {
    let view = race.view;
    let was_leader = view
        .sync
        .leader
        .as_ref()
        .is_some_and(|l| l.same_standby(member.as_str()));
    // The leader named in `/sync` has every commit, unless another member was promoted since. That member may have
    // acknowledged commits and died before it updated the key.
    let last = view.last_promotion();
    let superseded = last.is_some_and(|(timeline, by)| {
        let by_another = by.map(|by| !member.same_standby(by));
        by_another.unwrap_or(on.is_none_or(|on| on < timeline))
    });
    // The member that was promoted last needs no votes either: it had every commit at its promotion.
    let promoted_last = claimed_timeline(view, race.last).is_some()
        && last.is_some_and(|(timeline, by)| {
            by.is_some_and(|by| member.same_standby(by)) && on == Some(timeline)
        });
    was_leader && !superseded || promoted_last
}

/// Whether a promotion by hand has created our timeline, and the peer's. Either the member reports that, or etcd does
/// not record the number.
fn made_by_hand(race: &Race<'_>, status: &PeerStatus) -> (bool, bool) {
    let claimed = claimed_timeline(race.view, race.last);
    let is_unclaimed = |timeline: Option<Timeline>| claimed.is_some() && timeline > claimed;
    (
        race.by_hand || is_unclaimed(race.timeline),
        status.by_hand || is_unclaimed(status.timeline),
    )
}

/// Whether the peer's position can be compared with ours. A manually promoted peer left the
/// leader's timeline at an unknown point, possibly beyond our position (guarantee S3).
fn comparable(race: &Race<'_>, status: &PeerStatus) -> bool {
    let (ours, its) = made_by_hand(race, status);
    ours || !its
}

/// The highest timeline known to belong to a leader. garden-agent reserves each number before a promotion
/// ([`super::history::claim`]). `None` if Patroni may have led since, because it writes `/history` only afterwards.
///
/// Before the first promotion `/history` is empty, and the leader's own timeline is used. `last`
/// remembers that timeline, because the member key no longer shows it once the server has stopped.
pub fn claimed_timeline(view: &ClusterView, last: &LastLocked) -> Option<Timeline> {
    let Some(entry) = &view.record else {
        // The key was deleted. `/sync` shows that no other member has led since.
        let known = last.native
            && last.leader.is_some()
            && view.sync.leader == last.leader
            && all_ours(view);
        return view.highest_timeline().max(last.timeline).filter(|_| known);
    };
    let record = &entry.record;
    let native = super::tenure::is_native(view)
        && all_ours(view)
        && last
            .leader
            .as_ref()
            .is_none_or(|leader| *leader == record.owner);
    let published = view.member(&record.owner).and_then(|m| m.timeline);
    let published = published.max(last.timeline);
    native
        .then(|| view.highest_timeline().max(published))
        .flatten()
}

fn old_timeline(
    view: &ClusterView,
    config: &ClusterConfig,
    mine: Option<Timeline>,
) -> Option<Verdict> {
    let cluster = view.history.cluster_timeline()?;
    let old = mine.is_none_or(|mine| mine < cluster);
    let checked = config.check_timeline && config.standby_cluster.is_none();
    (checked && old).then_some(Verdict::OldTimeline { mine, cluster })
}

/// Whether the peer holds WAL that we do not hold. Commits on a timeline from a promotion by hand are not guaranteed,
/// and it lacks those that a leader has acknowledged since. So a leader's timeline wins whatever its number is
/// (guarantee S3).
fn peer_is_better(race: &Race<'_>, peer: &MemberName, status: &PeerStatus) -> Option<Verdict> {
    if race.orders_by_timeline(peer)
        && let (Some(its), Some(mine)) = (status.timeline, race.timeline)
    {
        let peer = peer.clone();
        match made_by_hand(race, status) {
            (true, false) => return Some(Verdict::PeerOnClaimedTimeline { peer, its, mine }),
            (false, true) => return None,
            _ if its == mine => {}
            _ => return (its > mine).then_some(Verdict::PeerOnNewerTimeline { peer, its, mine }),
        }
    }
    (status.position > race.position).then(|| Verdict::PeerAhead {
        peer: peer.clone(),
        its: status.position,
        mine: race.position,
    })
}

#[cfg(test)]
mod tests;
