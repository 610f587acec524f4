//! Whether a leader may step down, and in whose favour.

use super::{
    Obstacle, Places, all_ours, is_final, is_near, lag, needs_votes, obstacles, preference,
    responded, site_of, sync_active,
};
use crate::config::{ClusterConfig, Tags};
use crate::core::judge::damage;
use crate::core::judge::remedy::divergence;
use crate::core::seen::PeerAnswer;
use crate::dcs::{ClusterView, Trouble};
use crate::ids::MemberName;
use crate::wal::megabytes;
use crate::wal::{Lsn, Timeline};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// What a leader knows when it considers stepping down.
#[derive(Clone, Copy, Debug)]
pub struct Handover<'a> {
    /// The local member.
    pub me: &'a MemberName,
    /// The current view of etcd.
    pub view: &'a ClusterView,
    /// The status responses of the other members.
    pub answers: &'a BTreeMap<MemberName, PeerAnswer>,
    /// The dynamic configuration.
    pub config: &'a ClusterConfig,
    /// If set, the only acceptable successor.
    pub candidate: Option<&'a MemberName>,
    /// If set, the site in which the successor must be.
    pub site: Option<&'a str>,
    /// A member that must not be the successor.
    pub excluded: Option<&'a MemberName>,
    /// Whether the successor may be outside `/sync`, as in a manual failover that does not name the leader.
    pub any_member: bool,
    /// The end of the shutdown checkpoint, which a successor must have received. With `None`, only the lag limit
    /// applies.
    pub at_least: Option<Lsn>,
    /// The leader's WAL position when the request arrived. Its published position may be `loop_wait` old.
    pub written: Lsn,
}

impl Handover<'_> {
    /// Whether the primary works, and so sends the rest of its WAL before it hands over.
    fn is_planned(&self) -> bool {
        self.written != Lsn::NONE
    }
}

/// Why a member cannot take over from a leader.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Unfit {
    /// The member's tags forbid its promotion.
    NoFailover,
    /// The member has no REST URL.
    NoAddress,
    /// The member is not in this site, which the request names.
    OutsideSite(String),
    /// The member is not in `/sync`.
    NotSynchronous,
    /// The member did not answer, or its PostgreSQL did not.
    Unreachable,
    /// The member's watchdog is required and unusable.
    Watchdog,
    /// The member has run as a primary on older data.
    Forked,
    /// The member is behind by this many bytes.
    Behind(u64),
    /// The member is on an older timeline than the cluster.
    OldTimeline(Option<Timeline>),
    /// The member reports a problem that would prevent writes.
    Troubled(Trouble),
}

impl std::fmt::Display for Unfit {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::NoFailover => f.write_str("has the tag nofailover"),
            Self::NoAddress => f.write_str("has no REST address"),
            Self::OutsideSite(site) => write!(f, "is not in site {site}"),
            Self::NotSynchronous => f.write_str("is not a synchronous standby"),
            Self::Unreachable => f.write_str("does not answer"),
            Self::Watchdog => f.write_str("cannot fence (watchdog or guardian)"),
            Self::Forked => f.write_str("has run as a primary on older data"),
            Self::Behind(bytes) => write!(
                f,
                "is {} MB behind, more than maximum_lag_on_failover allows",
                megabytes(*bytes).max(1)
            ),
            Self::OldTimeline(_) => f.write_str("is on an older timeline"),
            Self::Troubled(trouble) => write!(f, "reports that {trouble}"),
        }
    }
}

/// Whether a leader can hand over.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Successors {
    /// A member is eligible, and would get enough votes.
    pub possible: bool,
    /// How many members are required: the successor and its voters.
    pub needed: usize,
    /// The eligible members, sorted by name.
    pub fit: Vec<MemberName>,
    /// The ineligible members, each with the reason.
    pub unfit: Vec<(MemberName, Unfit)>,
}

impl Successors {
    /// The message that explains why no member can take over.
    pub fn refusal(&self) -> String {
        let unfit = self.unfit.iter().map(|(name, why)| format!("{name} {why}"));
        let unfit: Vec<String> = unfit.collect();
        match unfit.as_slice() {
            [] => "no member can take over".into(),
            unfit => format!("no member can take over: {}", unfit.join(", ")),
        }
    }

    /// The smallest lag in bytes among the members that are ineligible only because they lag.
    pub fn least_lag(&self) -> Option<u64> {
        let behind = |(_, why): &(MemberName, Unfit)| match why {
            Unfit::Behind(bytes) => Some(*bytes),
            _ => None,
        };
        self.unfit.iter().filter_map(behind).min()
    }
}

/// Whether another member can take over from a leader that steps down.
pub fn failover_possible(question: &Handover<'_>) -> Successors {
    let candidate = question.candidate.filter(|c| Some(*c) != question.excluded);
    let mut result = Successors {
        needed: 1,
        ..Successors::default()
    };
    if needs_votes(question.view, question.config) && candidate.is_none() {
        let quorum =
            usize::try_from(super::quorum(question.view, question.config)).unwrap_or(usize::MAX);
        result.needed = quorum.saturating_add(1);
    }
    for name in question.view.members.keys() {
        let named = candidate.is_none_or(|c| c == name);
        if name == question.me || Some(name) == question.excluded || !named {
            continue;
        }
        match unfit(question, name) {
            None => result.fit.push(name.clone()),
            Some(why) => result.unfit.push((name.clone(), why)),
        }
    }
    let has_votes = result.fit.len() + supporters(question, &result) >= result.needed;
    // The members of other sites cannot be the successor, but they vote.
    if let Some(site) = question.site {
        let outside = |name: &mut MemberName| !is_near(question.view, name, Some(site));
        let outside = result.fit.extract_if(.., outside);
        let why = |name| (name, Unfit::OutsideSite(site.to_owned()));
        result.unfit.extend(outside.map(why));
    }
    result.possible = has_votes && !result.fit.is_empty();
    result
}

/// How many voters cannot lead themselves, but would vote for the eligible member with the most WAL. The worst case: one
/// of them receives more WAL before the leader has stopped, and only that leader can win the election.
fn supporters(question: &Handover<'_>, successors: &Successors) -> usize {
    // A working primary waits for all voters, since its successor's commits would wait for them. We cannot rely on
    // Patroni to count these votes.
    if question.is_planned() || question.at_least.is_some() || !all_ours(question.view) {
        return 0;
    }
    let of_voter = |name: &MemberName| {
        responded(question.answers.get(name))
            .filter(|status| question.view.sync.lists(name) && is_final(status) && !status.by_hand)
    };
    let eligible = successors.fit.iter().filter_map(of_voter);
    let Some(best) = eligible.max_by_key(|status| (status.timeline, status.position)) else {
        return 0;
    };
    let voters = successors
        .unfit
        .iter()
        .filter_map(|(name, _)| of_voter(name));
    voters
        .filter(|voter| voter.timeline == best.timeline && voter.position <= best.position)
        .count()
}

fn unfit(question: &Handover<'_>, name: &MemberName) -> Option<Unfit> {
    let Handover { view, config, .. } = *question;
    let member = view.member(name)?;
    if Tags(member.tags.clone()).nofailover() {
        return Some(Unfit::NoFailover);
    }
    if let Some(trouble) = member.trouble.filter(|trouble| trouble.is_outage()) {
        return Some(Unfit::Troubled(trouble));
    }
    if member.api_url.is_none() {
        return Some(Unfit::NoAddress);
    }
    if sync_active(view, config) && !question.any_member && !view.sync.lists(name) {
        return Some(Unfit::NotSynchronous);
    }
    let Some(status) = question.answers.get(name).and_then(|a| a.status.as_ref()) else {
        return Some(Unfit::Unreachable);
    };
    if status.agent_only {
        return Some(Unfit::Unreachable);
    }
    // A leader that still runs has the better data, so even a failover does not choose a forked member.
    if let Some(obstacle) = obstacles(status).next() {
        return Some(match obstacle {
            Obstacle::Tagged => Unfit::NoFailover,
            Obstacle::LockedOut => Unfit::Unreachable,
            Obstacle::Forked => Unfit::Forked,
            Obstacle::CannotFence => Unfit::Watchdog,
        });
    }
    let behind = match question.at_least {
        Some(lsn) => Some(lsn.bytes_ahead_of(status.position)).filter(|bytes| *bytes > 0),
        None => {
            let behind = question.written.bytes_ahead_of(status.position);
            let behind = Some(behind).filter(|bytes| *bytes > config.maximum_lag_on_failover);
            behind.max(lag::excessive(view, config, status.position))
        }
    };
    if let Some(bytes) = behind {
        return Some(Unfit::Behind(bytes));
    }
    let diverged =
        |timeline| divergence::reported(&view.history, timeline, status.position, status.backlog);
    if !question.any_member
        && config.standby_cluster.is_none()
        && status.timeline.and_then(diverged).is_some()
    {
        return Some(Unfit::OldTimeline(status.timeline));
    }
    let cluster = view
        .history
        .cluster_timeline()
        .filter(|_| config.check_timeline)?;
    let old = status.timeline.is_none_or(|its| its < cluster);
    old.then_some(Unfit::OldTimeline(status.timeline))
}

/// The successor that a leader chooses if no candidate was named: the eligible member with the most
/// WAL. Ties are broken by membership in `/sync`, then by [`preference`], then by name. In a switchover sound pages and
/// the preference come first.
pub fn best_candidate(question: &Handover<'_>) -> Option<MemberName> {
    let places = Places {
        last: site_of(question.view, question.me),
        requested: None,
    };
    let rank = |name: &MemberName| {
        let status = question.answers.get(name).and_then(|a| a.status.as_ref());
        let tags = status.map(|s| Tags(s.tags.clone())).unwrap_or_default();
        let position = status.map_or(Lsn::NONE, |s| s.position);
        let backlog = status.map_or(0, |s| s.backlog);
        let preference = preference(question.view, name, &tags, backlog, places);
        let is_sound = !damage::is_damaged(question.view, name);
        (
            question.is_planned().then_some((is_sound, preference)),
            position,
            question.view.sync.lists(name),
            preference,
        )
    };
    // `max_by_key` returns the last of equal elements, so reverse the sorted list to let the first
    // name win a tie.
    failover_possible(question)
        .fit
        .into_iter()
        .rev()
        .max_by_key(rank)
}

/// Why the candidate of a switchover in pause would not be elected. The stopped leader's end of WAL is no proof there,
/// because an operator may start that server again.
pub fn lacks_voters(
    view: &ClusterView,
    config: &ClusterConfig,
    answers: &BTreeMap<MemberName, PeerAnswer>,
) -> Option<String> {
    let votes = |(name, answer): &(&MemberName, &PeerAnswer)| {
        view.sync.lists(name) && responded(Some(answer)).is_some()
    };
    let (have, need) = (
        answers.iter().filter(votes).count() as u64,
        u64::from(super::quorum(view, config)) + 1,
    );
    (config.pause && needs_votes(view, config) && have < need)
        .then(|| format!("in pause the agents of {need} synchronous standbys must respond, not only {have}: start them, or resume first"))
}
