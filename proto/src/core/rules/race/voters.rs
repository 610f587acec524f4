//! Cuts the voters of an election off from the last leader (guarantee S3).
//!
//! A free lock does not prove that the last primary is down: an operator may have started it without its agent, and in
//! pause it has no deadline. So a voter removes its upstream before its position counts. The old primary then lacks the
//! standbys for which its commits wait. A candidate need not do that for itself, because its promotion ends its stream.
//!
//! The worst case: an election waits for one reload of PostgreSQL, which the voters need anyway to follow the winner.

use super::unattended::{streams_from_last_leader, unattended_primary};
use super::{STREAM_GRACE, answers, requested_at};
use crate::core::decision::Action;
use crate::core::judge::election::{self, Elected, Proof, Race};
use crate::core::judge::{lag, status};
use crate::core::reason::Reason;
use crate::core::rules::context::Context;
use crate::core::rules::steps::peers::{self, Whom};
use crate::core::rules::steps::remember;
use crate::core::rules::steps::upstream::{self, Source};
use crate::core::seen::{PeerStatus, SqlSample};
use crate::ids::MemberName;
use crate::time::MonoTime;
use std::time::Duration;

/// How often a candidate queries a voter that has yet to disconnect.
const ASK_EVERY: Duration = Duration::from_millis(20);

/// How long a voter that needs no other votes tries to take the lock before it disconnects. That saves it a reload.
const OWN_CLAIM: Duration = Duration::from_millis(500);

/// How long a WAL receiver gets to exit after the reload. PostgreSQL stops it only when replay needs more WAL.
const LINGER: Duration = Duration::from_millis(200);

/// How long a candidate waits for a voter's disconnection if no guarantee depends on it.
const DISCONNECT_LIMIT: Duration = Duration::from_secs(3);

fn is_voter(cx: &Context, name: &MemberName) -> bool {
    let config = &cx.settings.cluster;
    config.standby_cluster.is_none()
        && (cx.view())
            .is_some_and(|view| election::sync_active(view, config) && view.sync.lists(name))
}

/// Disconnects this standby if it is a voter. Returns `None` if it may continue with the election.
pub fn disconnect(cx: &mut Context, sample: &SqlSample, since: MonoTime) -> Option<Reason> {
    let has_election = !cx.paused() || cx.request().is_some();
    if !has_election
        || cx.is_named()
        || !is_voter(cx, &cx.settings.me)
        || !status::is_attached(cx.seen)
    {
        return None;
    }
    let needs_no_votes = election::quorum(cx.view()?, &cx.settings.cluster) == 0;
    if needs_no_votes && cx.seen.now < since + OWN_CLAIM {
        cx.wake(since + OWN_CLAIM);
        return None;
    }
    let is_overridden = cx.request().is_some_and(|r| r.old_primary_is_down);
    if let Some(leader) = streams_from_last_leader(cx, sample).filter(|_| !is_overridden) {
        let Some(round) = peers::recent(cx, &peers::only(&leader), since, answers::ASK_AGAIN)
        else {
            return Some(Reason::AskPeers);
        };
        // Its agent takes the lock again or stops it. Until then its commits need this standby.
        let has_agent = round.status(&leader).is_some_and(|s| s.is_primary);
        if has_agent || awaits_final_wal(cx, sample, since) {
            return None;
        }
        if let Some(leader) = unattended_primary(cx, sample, since) {
            return Some(Reason::Unattended { leader });
        }
    }
    let postgres = &cx.seen.postgres;
    if postgres.conf.is_some() && !postgres.upstream().streams() {
        cx.probe(ASK_EVERY);
        let reloaded = cx.seen.finished.as_ref().map_or(since, |job| job.at);
        if cx.seen.now >= reloaded + LINGER {
            cx.push(Action::EndReceiver(Duration::ZERO));
        }
        return None;
    }
    (!cx.too_early()).then(|| {
        upstream::change(cx, Source::Nobody);
        Reason::VoterDisconnects
    })
}

/// Whether a leader that has shut down is still sending its last WAL. Without that WAL it would need a rewind.
fn awaits_final_wal(cx: &mut Context, sample: &SqlSample, since: MonoTime) -> bool {
    let record = cx.view().and_then(|view| view.record.as_ref());
    let end = record.and_then(|entry| entry.record.final_position);
    let waits = end.is_some_and(|(_, end)| lag::position(sample) < end)
        && cx.seen.now < since + STREAM_GRACE;
    if waits {
        cx.probe(ASK_EVERY);
    }
    waits
}

/// The reason to wait if this member was elected only by voters that could still confirm a commit of the old primary.
pub fn await_disconnections(
    cx: &mut Context,
    race: &Race<'_>,
    elected: &Elected,
    since: MonoTime,
) -> Option<Reason> {
    // The worst case without this: a voter that lacks etcd, or cannot write its configuration, prevents every failover.
    let is_stopped = cx.seen.now >= since + DISCONNECT_LIMIT && old_primary_is_stopped(cx, since);
    let may_confirm = |status: &PeerStatus| status.attached && (status.streaming || !is_stopped);
    let attached: Whom = (race.answers.iter())
        .filter(|(name, answer)| {
            is_voter(cx, name) && answer.status.as_ref().is_some_and(may_confirm)
        })
        .map(|(name, _)| name.clone())
        .collect();
    let peer = attached.first()?.clone();
    let waits = match elected.proof() {
        Proof::Votes => {
            let mut answers = race.answers.clone();
            answers.retain(|name, _| !attached.contains(name));
            let answers = &answers;
            election::elect(&Race { answers, ..*race }).is_err()
        }
        Proof::Operator => cx.seen.now < requested_at(cx).max(since) + DISCONNECT_LIMIT,
        Proof::InSync | Proof::LedLast | Proof::FinalWal | Proof::Asynchronous => false,
    };
    waits.then(|| {
        let is_late = cx.seen.now >= since + DISCONNECT_LIMIT;
        let every = if is_late {
            peers::FIRST_RESULTS
        } else {
            ASK_EVERY
        };
        peers::poll(cx, &attached, every);
        Reason::AwaitVoter { peer }
    })
}

/// Whether the last leader has lost or released the lock outside a pause, or its agent reports that it takes no writes.
fn old_primary_is_stopped(cx: &Context, since: MonoTime) -> bool {
    let Some(view) = cx.view() else { return false };
    let owner = view.record.as_ref().map(|entry| &entry.record.owner);
    let answer = owner.and_then(|owner| peers::received_from(cx, owner, since));
    let status = answer.and_then(|answer| answer.last_status());
    remember::paused_leadership(cx, view).is_none()
        || status.is_some_and(|status| !status.is_primary)
}
