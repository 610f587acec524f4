//! Whether a member would take over if the leader were lost now.
//!
//! This module applies the rules of the leader race ([`election`]) to the keys in etcd. In a real
//! failover the members check more, but the forecast must also work while they do not respond.

use super::{EtcdState, Facts};
use crate::rest::live::SILENT;
use proto::config::Tags;
use proto::core::judge::election::{self, Obstacle, Verdict};
use proto::core::judge::{cut_offs, forecast};
use proto::dcs::{MemberRecord, RecordState};
use proto::ids::MemberName;
use proto::wal::{Timeline, megabytes};
use serde_json::Value;
use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

/// What happens if the leader is lost now or, in a cluster without a leader, what is about to happen.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Forecast {
    /// A member takes over.
    Ready {
        /// The members that may take over, by name; never empty. The member with the most WAL at
        /// that moment wins.
        successors: Vec<MemberName>,
        /// About how long it takes to replace a leader whose machine is lost, including the successor's replay.
        seconds: u64,
        /// What the failover would lose.
        loss: Loss,
    },
    /// No member takes over.
    None(Blocker),
    /// The outcome cannot be predicted, for example because the only possible successor is
    /// starting.
    Unknown,
}

/// What a failover would lose.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Loss {
    /// No acknowledged commit is lost, because replication is synchronous.
    Nothing,
    /// Commits are asynchronous, so those that have not reached the successor are lost.
    LastCommits,
    /// `synchronous_commit` is `remote_write`, so commits that the successor has not flushed may be lost.
    Unflushed,
    /// No possible successor has reached the leader's timeline, so the commits on that timeline
    /// would be lost.
    Timeline(Timeline),
    /// A standby cluster has no commits of its own.
    NoCommits,
}

/// Why no member takes over. `Display` gives a clause, such as "etcd is full".
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Blocker {
    /// etcd does not respond.
    EtcdUnavailable,
    /// Too few servers of etcd respond, apart from those on the leader's machine.
    EtcdQuorum,
    /// etcd accepts no writes.
    EtcdFull,
    /// The leader lock `/record` cannot be parsed.
    RecordUnreadable,
    /// Maintenance mode.
    Paused,
    /// There is no leader, and [etcd has lost its data](Facts::is_forgotten).
    Forgotten,
    /// There is no member but the leader.
    NoStandby,
    /// No standby is eligible for promotion; see [`obstacle`].
    NoCandidate,
}

impl fmt::Display for Blocker {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::EtcdUnavailable => "etcd is unavailable",
            Self::EtcdFull => "etcd is full",
            Self::EtcdQuorum => "etcd would lose its majority together with the leader's machine",
            Self::RecordUnreadable => "/record in etcd cannot be read",
            Self::Paused => "the cluster is paused",
            Self::Forgotten => "etcd has lost the data of this cluster",
            Self::NoStandby => "there is no standby",
            Self::NoCandidate => "no standby is eligible",
        })
    }
}

impl Forecast {
    /// Evaluates the state of the cluster.
    pub fn of(facts: &Facts) -> Self {
        if facts.others_may_reach_etcd() {
            return Self::Unknown;
        }
        if let Some(blocker) = blocker(facts) {
            return Self::None(blocker);
        }
        let (able, verdicts) = (candidates(facts), verdicts(facts));
        // Require a winner of the leader race: all eligible standbys might defer to a member that
        // has more WAL but cannot be promoted.
        let wins = |name: &&MemberName| verdicts.get(*name) == Some(&Verdict::Best);
        if able.iter().any(wins) && !facts.etcd_count_is_outdated {
            return Self::Ready {
                seconds: after_loss(facts).saturating_add(replay_seconds(facts, &able)),
                loss: loss(facts, &able),
                successors: able.into_iter().cloned().collect(),
            };
        }
        // Too few votes in the leader race do not rule out a failover. The synchronous standbys can
        // also replace the leader by disconnecting from it, and then even a standby that may not be
        // promoted counts towards the quorum.
        let lacks_votes = |verdict: &Verdict| matches!(verdict, Verdict::NotEnoughVotes { .. });
        let by_cut_off = can_cut_off(facts) && verdicts.values().any(lacks_votes);
        let mut standbys = facts.standbys();
        let soon = standbys.any(|(name, record)| may_become_eligible(facts, name, record));
        let soon = soon
            || (facts.config.is_synchronous()
                && super::planned::is_settling(facts)
                && facts.standbys().any(|(_, record)| may_synchronize(record)));
        match !able.is_empty() || by_cut_off || soon {
            true => Self::Unknown,
            false => Self::None(Blocker::NoCandidate),
        }
    }

    /// Whether a member takes over; `None` if that is unknown.
    pub fn is_ready(&self) -> Option<bool> {
        match self {
            Self::Ready { .. } => Some(true),
            Self::None(_) => Some(false),
            Self::Unknown => None,
        }
    }
}

fn may_synchronize(record: &MemberRecord) -> bool {
    let tags = Tags(record.tags.clone());
    !tags.nofailover() && !tags.nosync() && record.state.as_deref() != Some(SILENT)
}

/// The seconds that the quickest of these members needs for its replay backlog.
fn replay_seconds(facts: &Facts, able: &[&MemberName]) -> u64 {
    let reported = |name: &MemberName| facts.report(name)?.replay_seconds;
    able.iter()
        .map(|name| reported(name).unwrap_or(0))
        .min()
        .unwrap_or(0)
}

/// What prevents a failover, whatever the state of the standbys.
pub fn blocker(facts: &Facts) -> Option<Blocker> {
    let forgotten = facts.leader().is_none() && facts.is_forgotten();
    let etcd = facts.etcd;
    let blockers = [
        (etcd == EtcdState::Unavailable, Blocker::EtcdUnavailable),
        (etcd == EtcdState::Full, Blocker::EtcdFull),
        (facts.view.record_garbled, Blocker::RecordUnreadable),
        (facts.config.pause, Blocker::Paused),
        (forgotten, Blocker::Forgotten),
        (facts.standbys().next().is_none(), Blocker::NoStandby),
        (facts.etcd_needs_leader, Blocker::EtcdQuorum),
    ];
    let mut blockers = blockers.into_iter();
    blockers.find_map(|(applies, blocker)| applies.then_some(blocker))
}

/// The names of the standbys that are eligible for promotion; see [`obstacle`].
pub fn candidates(facts: &Facts) -> Vec<&MemberName> {
    facts
        .standbys()
        .filter(|(name, record)| obstacle(facts, name, record).is_none())
        .map(|(name, _)| name)
        .collect()
}

const NOFAILOVER: &str = "it has the tag nofailover, or failover_priority 0";

/// Why a standby could not take over, as a clause; `None` if it could.
pub fn obstacle(facts: &Facts, name: &MemberName, record: &MemberRecord) -> Option<String> {
    if let Some(obstacle) = facts.heard.obstacles(name, record).first() {
        return Some(String::from(match obstacle {
            Obstacle::Tagged => NOFAILOVER,
            Obstacle::LockedOut => "its PostgreSQL rejects the login of its agent",
            Obstacle::Forked => "it has run as a primary on older data",
            Obstacle::CannotFence if facts.heard.guardian_unfit.contains(name) => {
                "its guardian has failed the self-test"
            }
            Obstacle::CannotFence => "it requires a watchdog and has none",
        }));
    }
    if !record.is_running() {
        return Some(not_running(record));
    }
    if let Some(trouble) = record.trouble.filter(|trouble| trouble.is_outage()) {
        return Some(trouble.to_string());
    }
    if record.position().is_none() {
        return Some(String::from("it does not report its WAL position"));
    }
    let verdict = verdicts(facts).remove(name)?;
    if matches!(verdict, Verdict::PeerAhead { .. }) && !is_counted_on(facts, name) {
        // This standby is not in `/sync` and is behind another standby. If that standby failed too,
        // no member could confirm that this standby has every commit.
        return barred(&Verdict::NotSynchronous);
    }
    barred(&verdict)
}

/// Why a member is not running, as a clause: "its PostgreSQL is stopped".
pub fn not_running(record: &MemberRecord) -> String {
    match record.state.as_deref() {
        Some(SILENT) => String::from("its agent does not answer"),
        state => format!("its PostgreSQL {}", is(state.unwrap_or("unknown"))),
    }
}

/// A state of PostgreSQL as a predicate: "is stopped", "has crashed".
pub fn is(state: &str) -> String {
    match state {
        "creating replica" => String::from("is being cloned"),
        "crashed" => String::from("has crashed"),
        state if state.ends_with("failed") => format!("has the state \"{state}\""),
        state => format!("is {state}"),
    }
}

/// Whether `/sync` names this member, or synchronous mode is not in force.
fn is_counted_on(facts: &Facts, name: &MemberName) -> bool {
    !election::sync_active(&facts.view, &facts.config) || facts.view.sync.involves(name)
}

/// Whether a standby is only temporarily ineligible for promotion: it will soon report the required
/// state or WAL position without an operator's help.
fn may_become_eligible(facts: &Facts, name: &MemberName, record: &MemberRecord) -> bool {
    let transient = match record.state.as_deref() {
        None | Some("starting" | "restarting" | "crashed" | "unknown") => true,
        Some(_) => record.is_running() && record.position().is_none(),
    };
    transient && is_counted_on(facts, name) && facts.heard.may_lead(name, record)
}

/// The predicted result of the leader race for each member. As in a real race, lag is measured from
/// the leader's position in `/status` to the standby's newest known position. The leader's live
/// position is not used: members read their positions up to a second apart, so under load a standby
/// would seem far behind.
fn verdicts(facts: &Facts) -> BTreeMap<MemberName, Verdict> {
    let mut view = facts.view.clone();
    view.status.optime = facts.heard.stored_optime.or(view.status.optime);
    let report = facts.leader().and_then(|leader| facts.report(leader));
    let senders = report.and_then(|report| report.standby_flush_lsn.as_ref());
    for (name, entry) in &mut view.members {
        let own = senders
            .into_iter()
            .flatten()
            .find(|(standby, _)| name.same_standby(standby));
        let flushed = own.map(|(_, lsn)| *lsn);
        if flushed > entry.record.position() {
            (entry.record.xlog_location, entry.record.receive_lsn) = (flushed, flushed);
        }
    }
    forecast::without_leader(&view, &facts.config, &facts.heard.reported)
}

/// Why a result of the leader race disqualifies a member, as a clause. `None` if the member would
/// win or only defer to a better candidate.
fn barred(verdict: &Verdict) -> Option<String> {
    Some(match verdict {
        Verdict::NotSynchronous => {
            String::from("it is not a synchronous standby, so it may lack acknowledged commits")
        }
        Verdict::NotInFailsafe => String::from("the leader has not added it to /failsafe yet"),
        Verdict::NotEnoughVotes { .. } => String::from(
            "too few synchronous standbys are running to confirm that it has every acknowledged commit",
        ),
        Verdict::Lagging { behind, limit } => format!(
            "it is {} MB behind the leader, and maximum_lag_on_failover allows {} MB",
            megabytes(*behind).max(1),
            megabytes(*limit)
        ),
        Verdict::LacksConfirmed { confirmed } => {
            format!("it lacks commits that were confirmed up to {confirmed}")
        }
        Verdict::OldTimeline { cluster, .. } => {
            format!("it has not reached timeline {cluster} of the cluster (check_timeline)")
        }
        Verdict::PeerOnNewerTimeline { peer, its, mine }
        | Verdict::PeerOnClaimedTimeline { peer, its, mine } => {
            format!("it is on timeline {mine}, and {peer} on timeline {its}")
        }
        Verdict::PeerIsPrimary { peer } => format!("{peer} runs as a primary"),
        Verdict::Diverged => String::from("its WAL has diverged from that of the leader"),
        Verdict::NoFailover => NOFAILOVER.to_owned(),
        Verdict::Best
        | Verdict::Requested
        | Verdict::Paused
        | Verdict::PeerAhead { .. }
        | Verdict::HigherPriority { .. }
        | Verdict::LeaderIsAway { .. }
        | Verdict::PeerInLeadersSite { .. }
        | Verdict::PeerInRequestedSite { .. }
        | Verdict::PeerReplays { .. }
        | Verdict::PeerIsFitter { .. }
        | Verdict::PeerIsSound { .. }
        | Verdict::LeaderRecovers { .. }
        | Verdict::LeaderIsSilent { .. }
        | Verdict::LeaderHasMore { .. }
        | Verdict::LeaveTo { .. }
        | Verdict::SteppingDown { .. } => return None,
    })
}

/// What a failover to the best of these members would lose.
pub(super) fn loss(facts: &Facts, able: &[&MemberName]) -> Loss {
    if facts.config.standby_cluster.is_some() {
        return Loss::NoCommits;
    }
    let timeline = |name: &MemberName| facts.view.member(name)?.timeline;
    let newest = facts.leader().and_then(timeline);
    match newest.filter(|_| able.iter().all(|name| timeline(name) < newest)) {
        Some(newest) => Loss::Timeline(newest),
        None if !commits_wait(facts) => Loss::LastCommits,
        None if commit_level(facts) == "remote_write" => Loss::Unflushed,
        None => Loss::Nothing,
    }
}

/// `synchronous_commit` of the dynamic configuration, in lower case.
fn commit_level(facts: &Facts) -> String {
    let section = facts
        .view
        .config
        .document()
        .and_then(|doc| doc.get("postgresql"));
    match section.and_then(|s| s.pointer("/parameters/synchronous_commit")) {
        Some(Value::String(text)) => text.to_ascii_lowercase(),
        Some(value) => value.to_string(),
        None => String::from("on"),
    }
}

/// Whether commits wait for a standby, unless a session has chosen otherwise.
fn commits_wait(facts: &Facts) -> bool {
    let view = &facts.view;
    let report = facts.leader().and_then(|leader| facts.report(leader));
    let alone = report.is_some_and(|report| report.commits_without_standby.is_some());
    let local = ["off", "local", "false", "no", "0"].contains(&commit_level(facts).as_str());
    election::sync_active(view, &facts.config) && !view.sync.standbys.is_empty() && !alone && !local
}

/// Whether enough synchronous standbys are running to replace the leader before its lease ends.
fn can_cut_off(facts: &Facts) -> bool {
    let (view, config) = (&facts.view, &facts.config);
    let standbys = facts.standbys();
    let voters = standbys.filter(|(name, record)| record.is_running() && view.sync.lists(name));
    election::sync_active(view, config)
        && cut_offs::impossible(view, config).is_none()
        && voters.count() >= cut_offs::needed(view, config)
}

/// The seconds from the loss of the leader's machine until the leader is replaced.
pub fn after_loss(facts: &Facts) -> u64 {
    let quick = patience_if_synchronous(facts).filter(|_| can_cut_off(facts));
    quick.map_or(patience(facts), |quick| quick.min(patience(facts)))
}

/// Seconds until the standbys replace an unresponsive leader if commits are synchronous; `None` if
/// they must wait for the end of its lease anyway.
pub fn patience_if_synchronous(facts: &Facts) -> Option<u64> {
    let possible = cut_offs::impossible(&facts.view, &facts.config).is_none();
    let record = facts.view.record.as_ref();
    let limit = cut_offs::silence_limit(record.map_or(0, |entry| entry.record.l_ms), &facts.config);
    possible.then(|| (limit + Duration::from_millis(999)).as_secs())
}

/// The seconds until an unresponsive leader loses the leader lock, counted from when a standby
/// notices the failure.
pub fn patience(facts: &Facts) -> u64 {
    match &facts.view.record {
        Some(entry) if entry.record.state == RecordState::Held => {
            let wait =
                Duration::from_millis(entry.record.wait_ms()).max(facts.config.silence_tolerated());
            (wait + Duration::from_millis(999)).as_secs()
        }
        _ => facts.config.timing.ttl().as_secs(),
    }
}
