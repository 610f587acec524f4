//! Finds the successor of a leader whose promotion is stuck.

use crate::core::decision::LogLevel;
use crate::core::judge::election;
use crate::core::rules::context::Context;
use crate::core::rules::handover;
use crate::core::rules::steps::heirs::unpromoted;
use crate::core::rules::steps::{peers, successor};
use crate::core::seen::PeerStatus;
use crate::ids::MemberName;
use crate::time::MonoTime;
use crate::wal::Lsn;
use std::time::Duration;

/// A failover request aborts a promotion only after it has made no progress for this long.
const PROMOTION_GRACE: Duration = Duration::from_secs(2);

/// The best successor, or else a member with as much WAL as ours.
/// Before the promotion, `/sync` may list too few standbys for an election. Nothing
/// was written since we took the lock, so such a member has every acknowledged commit.
pub fn successor_or_heir(cx: &Context, round: &peers::Round) -> Option<MemberName> {
    let synchronous = cx.settings.cluster.is_synchronous();
    let end = unpromoted(cx).filter(|_| synchronous);
    successor::best(cx, round)
        .or_else(|| successor::heirs(cx, round, end?).into_iter().next())
        .or_else(|| passed_over(cx, round))
}

/// A running standby that could have taken the lock instead of us, without votes.
fn passed_over(cx: &Context, round: &peers::Round) -> Option<MemberName> {
    let view = cx.view()?;
    // In quorum mode, `/sync` still names the last leader.
    let needs_no_votes = election::quorum(view, &cx.settings.cluster) == 0;
    let last_leader = view.sync.leader.as_ref().filter(|_| needs_no_votes);
    let mut names = cx.memory.candidacy.passed_over().iter().chain(last_leader);
    let may_lead = |status: &PeerStatus| !status.agent_only && election::is_candidate(status);
    names
        .find(|name| round.status(name).is_some_and(may_lead))
        .cloned()
}

/// The candidate of a failover request, if it can lead and our promotion has stalled since `moved_at`. The request
/// stays in etcd, so that the other members leave the lock to that candidate.
pub fn requested(cx: &mut Context, moved_at: MonoTime) -> Option<MemberName> {
    let record = cx.view()?.failover.as_ref()?;
    let named = record.candidate.as_ref()?;
    let ours = *named == cx.settings.me || record.scheduled_at.is_some();
    if ours || !cx.seen.dcs.confirmed || handover::is_refused(cx, record) {
        return None;
    }
    if cx.seen.now < moved_at + PROMOTION_GRACE {
        cx.wake(moved_at + PROMOTION_GRACE);
        return None;
    }
    let since = (cx.memory.leader_request).seen_since(record.modified, cx.seen.now);
    let round = peers::recent(cx, &peers::present(cx), since, peers::FRESH)?;
    if unpromoted(cx).is_some_and(|end| successor::heirs(cx, &round, end).contains(named)) {
        return Some(named.clone());
    }
    let request = successor::Request {
        switchover: record.is_switchover(),
        candidate: Some(named.clone()),
        site: record.site.clone(),
        written: Lsn::NONE,
    };
    match successor::for_request(cx, &round, &request) {
        Ok(candidate) => Some(candidate),
        Err(_) if !round.is_complete() => None,
        Err(nobody) => {
            let reason = handover::refuse(cx, record, nobody.refusal());
            cx.log(LogLevel::Warning, reason.to_string());
            None
        }
    }
}
