//! Synchronous standbys replace a silent leader before its lease ends. So a leader that reaches neither etcd nor enough
//! of them stops by that time (guarantee S2x). It follows their schedule: a last request when the silence has lasted
//! for [`cut_offs::silence_limit`], and the stop if that request has no result either.
//!
//! The worst case: the standbys lack etcd as well, and the primary stops although its lease would have lasted until
//! the network is back. It could acknowledge no synchronous commit meanwhile.

use crate::core::decision::LogLevel;
use crate::core::judge::cut_offs;
use crate::core::judge::standby_names::parse_names;
use crate::core::judge::tenure::Tenure;
use crate::core::rules::context::Context;
use crate::core::rules::steps::peers::{self, Whom};
use crate::core::seen::{HeldRecord, Host, PeerAnswer, Task, TaskResult};
use crate::dcs::txn::TxnOutcome;
use crate::dcs::{ClusterView, Compare, Key, PgState, Txn};
use crate::ids::{Epoch, MemberName, Revision};
use crate::time::MonoTime;
use std::ops::RangeInclusive;
use std::time::Duration;

/// Whether the standbys may be taking over. Also sets when the health checks begin to fail.
pub(super) fn may_be_replaced(cx: &mut Context, tenure: &Tenure) -> bool {
    let (config, now) = (&cx.settings.cluster, cx.seen.now);
    let (Some(view), Some(held)) = (cx.view(), cx.seen.dcs.held) else {
        return false;
    };
    let (between, length) = last_extension(cx, tenure, &held);
    let (extended, at_the_latest) = between.into_inner();
    let limit = cut_offs::silence_limit(
        u64::try_from(length.as_millis()).unwrap_or(u64::MAX),
        config,
    );
    let granted = cx
        .outcome(Task::AskFailsafe)
        .and_then(|outcome| match outcome.result {
            TaskResult::Failsafe {
                accepted: true,
                sent_at,
            } => Some(sent_at),
            _ => None,
        });
    let contact = cx
        .memory
        .fencing
        .had_contact(granted.unwrap_or_default().max(extended));
    // Our `synchronous_mode` may be outdated. Commits wait, and standbys may take over, for as long as `/sync` exists.
    if !view.sync.is_active() || cut_offs::impossible(view, config).is_some() {
        return false;
    }
    if view.sync.standbys.is_empty() && !cx.sync_write_is_open() {
        return false;
    }
    // If only etcd has confirmed the lease, a standby may have missed us for longer.
    let unnoticed = if held.unvouched {
        cut_offs::CHALLENGE_DELAY.min(limit / 4)
    } else {
        Duration::ZERO
    };
    let refusals = refusals(cx, view, tenure.epoch, at_the_latest);
    let unchallenged_until = |due: MonoTime| match refusals {
        Refusals::TooFew => Some(due - unnoticed),
        Refusals::Recent | Refusals::Lasting => Some(now),
    };
    cx.unchallenged_until = unchallenged_until(contact + limit);
    if refusals == Refusals::Lasting {
        return true;
    }
    if now < contact + limit / 2 {
        cx.wake(contact + limit / 2);
        return false;
    }
    let (voters, needed) = voters(cx, view);
    let reached = last_reached(cx, tenure.epoch, extended, &voters, needed);
    let due = cx.memory.fencing.had_contact(reached) + limit;
    cx.unchallenged_until = unchallenged_until(due);
    // A doubt suffices to fail the health checks, but not to stop the primary (guarantee L12).
    let due = due.max(at_the_latest + limit);
    cx.wake_in(peers::FIRST_RESULTS);
    if now < due {
        // No earlier request may delay the last one.
        if now + peers::FIRST_RESULTS < due {
            peers::once(cx, &voters, now - peers::FIRST_RESULTS);
        }
        cx.wake(due);
        return false;
    }
    peers::once(cx, &voters, due).is_some() && !cx.memory.stalls.has_just_ended(now)
}

/// Whether the standbys that could replace us refuse connections while etcd is unreachable.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Refusals {
    TooFew,
    /// The health checks fail. etcd may only be electing its leader, so the primary keeps running.
    Recent,
    /// The primary stops.
    Lasting,
}

/// A standby takes a refused connection and the end of its stream for the leader's death, and does not wait. A firewall
/// that rejects shows us the same, so without etcd or grants we must not wait either. The worst case: etcd fails just
/// when the processes of all standbys die, and the primary stops although etcd returns within its lease.
fn refusals(cx: &mut Context, view: &ClusterView, epoch: Epoch, extended: MonoTime) -> Refusals {
    let (now, has_etcd) = (cx.seen.now, cx.seen.dcs.confirmed);
    if cx.memory.leading.failsafe_until() > Some(now) || cx.sample().is_none() {
        return Refusals::TooFew;
    }
    // While a standby streams, it is likelier that one node has died with etcd's leader. HAProxy would close all sessions.
    let streaming: Whom = view
        .members
        .keys()
        .filter(|name| streams(cx, name))
        .cloned()
        .collect();
    let is_alone = streaming.is_empty();
    if !has_etcd {
        cx.probe(peers::FIRST_RESULTS);
    } else if !is_alone {
        return Refusals::TooFew;
    }
    let (mut gone, needed) = voters(cx, view);
    gone.retain(|name| has_disconnected(cx, name));
    if gone.len() < needed.max(1) {
        return Refusals::TooFew;
    }
    let due = extended + cx.settings.cluster.native.patience.duration() / 2;
    let recent = refusing(cx, &gone, epoch, extended);
    if has_etcd || now < due || cx.memory.stalls.has_just_ended(now) {
        cx.wake(due.max(now + peers::FIRST_RESULTS));
        // A firewall limits the rate of its refusals, so a repeated request might get none.
        gone.retain(|name| !recent.contains(name));
        gone.extend(
            streaming
                .iter()
                .filter(|name| !follows(cx, name, epoch, extended))
                .cloned(),
        );
        peers::poll(cx, &gone, peers::FIRST_RESULTS);
    } else {
        let has_company = streaming
            .iter()
            .any(|name| follows(cx, name, epoch, extended));
        let asked = gone.iter().chain(streaming.iter().filter(|_| !has_company));
        peers::once(cx, &asked.cloned().collect(), due);
        let mut lasting = refusing(cx, &gone, epoch, due);
        if has_company {
            // Only a later leader counts then, and the stop at the end of the tolerated silence remains.
            lasting.retain(|name| {
                peers::received_from(cx, name, due).is_some_and(|a| a.status.is_some())
            });
        }
        if lasting.len() >= needed {
            if cx.seen.job.is_none() {
                let text = "etcd is unreachable, and the synchronous standbys refuse connections or know a later leader: they may be taking over";
                cx.log(LogLevel::Warning, text);
            }
            return Refusals::Lasting;
        }
    }
    match is_alone && recent.len() >= needed && (!has_etcd || is_etcd_silent(cx, extended)) {
        true => Refusals::Recent,
        false => Refusals::TooFew,
    }
}

/// Whether a standby has responded at or after `since`, and knows no leader after `epoch`. Its WAL sender alone does not
/// show that we reach it, because that outlasts a firewall's rejection.
fn follows(cx: &Context, name: &MemberName, epoch: Epoch, since: MonoTime) -> bool {
    let status = peers::received_from(cx, name, since).and_then(PeerAnswer::last_status);
    status.is_some_and(|status| status.epoch.known() <= Some(epoch))
}

/// Those of `whom` that have refused a connection at or after `since`, or that know a leader after `epoch`. The firewall
/// may open again after the takeover, before etcd can report it.
fn refusing(cx: &Context, whom: &Whom, epoch: Epoch, since: MonoTime) -> Whom {
    let is_refusal = |answer: &PeerAnswer| match &answer.status {
        Some(status) => status.epoch.known() > Some(epoch),
        None => answer.host == Host::Refuses,
    };
    let refuses =
        |name: &&MemberName| peers::received_from(cx, name, since).is_some_and(is_refusal);
    whom.iter().filter(refuses).cloned().collect()
}

/// A watch seems healthy until its next check, so this sends a transaction that only compares. The worst case: all standbys are
/// dead and etcd is slow, and the health checks fail until it responds. No synchronous commit is possible meanwhile.
fn is_etcd_silent(cx: &mut Context, extended: MonoTime) -> bool {
    let since = cx.memory.fencing.note_refusals(extended, cx.seen.now);
    let has_responded = cx.outcome(Task::Challenge).is_some_and(|outcome| {
        outcome.at >= since && !matches!(outcome.result, TaskResult::Txn(TxnOutcome::Unknown(_)))
    });
    if has_responded {
        return false;
    }
    let leads = Compare::Value(Key::Leader, cx.settings.me.to_string());
    cx.write(Task::Challenge, Txn::when(vec![leads], Vec::new()));
    let due = since + peers::FIRST_RESULTS;
    if cx.seen.now < due {
        cx.wake(due);
    }
    cx.seen.now >= due
}

fn streams(cx: &Context, name: &MemberName) -> bool {
    let mut senders = cx
        .sample()
        .into_iter()
        .flat_map(|sample| &sample.wal_senders);
    senders.any(|sender| name.same_standby(&sender.application_name))
}

/// Whether a standby's stream has ended although it was not shut down. Without etcd its key is no longer updated for us,
/// so a server that its agent was about to start may be running by now.
fn has_disconnected(cx: &Context, name: &MemberName) -> bool {
    use PgState::{Crashed, Restarting, Running, StartFailed, Starting};
    let state = cx.member(name).and_then(|member| member.state.as_deref());
    let may_run = [Running, Starting, Restarting, Crashed, StartFailed]
        .iter()
        .any(|known| state == Some(known.as_str()));
    cx.sample().is_some() && may_run && !streams(cx, name)
}

/// The period in which the lease was last extended, and the length by which the standbys wait.
fn last_extension(
    cx: &Context,
    tenure: &Tenure,
    held: &HeldRecord,
) -> (RangeInclusive<MonoTime>, Duration) {
    let stored = cx.remembered().and_then(|known| known.record.as_ref());
    if let (Some(record), Some(armed)) = (stored, cx.seen.guardian.armed)
        && held.modified == Revision::default()
    {
        // An agent that has started without etcd assumes a short lease, which would make a grown one look recent.
        // The deadline may even be from before the lease was shortened; the takeover wait then still covers it.
        let native = &cx.settings.cluster.native;
        let margin = native.wait_ms.saturating_sub(native.lease_ms);
        let longest = record.wait_ms().saturating_sub(margin).max(record.l_ms);
        let [longest, length] = [longest, record.l_ms].map(Duration::from_millis);
        return (armed.deadline - longest..=armed.deadline - length, length);
    }
    // A renewal with a shorter lease may have been committed without a response.
    let wanted = cx.memory.stalls.lease_wanted().unwrap_or(held.length);
    (tenure.sent_at..=tenure.sent_at, wanted.min(held.length))
}

/// The last time at which fewer than `needed` of the voters were out of reach; at least `since`.
fn last_reached(
    cx: &Context,
    epoch: Epoch,
    since: MonoTime,
    voters: &Whom,
    needed: usize,
) -> MonoTime {
    let reached = |name| {
        let is_ours = |answer: &&PeerAnswer| match &answer.status {
            // A standby that has disconnected responds too, but another one can count its cut-off and take over.
            Some(status) => {
                status.epoch <= epoch && (status.attached || status.streaming || status.agent_only)
            }
            None if answer.host == Host::Refuses => !has_disconnected(cx, name),
            None => answer.host != Host::Silent,
        };
        peers::received_from(cx, name, since)
            .filter(is_ours)
            .map_or(since, |answer| answer.asked_at)
    };
    let mut times: Vec<MonoTime> = voters.iter().map(reached).collect();
    times.sort_unstable();
    times
        .get(needed.saturating_sub(1))
        .copied()
        .unwrap_or(cx.seen.now)
}

/// The standbys that could replace us, and how many of them that takes. If a write of `/sync` has had no response,
/// `synchronous_standby_names` tells instead.
fn voters(cx: &Context, view: &ClusterView) -> (Whom, usize) {
    let in_doubt = cx.sync_write_is_open();
    let named = cx
        .seen
        .postgres
        .conf
        .as_ref()
        .filter(|_| in_doubt)
        .and_then(|conf| parse_names(&conf.sync_names))
        .unwrap_or_default();
    let mut voters = peers::known(cx);
    let is_named = |name: &MemberName| named.names.iter().any(|n| name.same_standby(n));
    // Guarantee S3 makes every takeover involve so many of those that the rest cannot acknowledge a commit.
    let only_named = voters.iter().any(is_named);
    voters.retain(|name| is_named(name) || (!only_named && view.sync.lists(name)));
    let needed = if only_named {
        voters.len().saturating_sub(named.count as usize) + 1
    } else if in_doubt {
        1
    } else {
        cut_offs::needed(view, &cx.settings.cluster)
    };
    (voters, needed)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::core::rules::fixture::{Fixture, NOW, leader};
    use serde_json::json;

    const SECOND: Duration = Duration::from_secs(1);

    fn quorum() -> Fixture {
        leader(json!({"synchronous_mode": "quorum"})).synchronous("a", "b,c", 1, "ANY 1 (b,c)")
    }

    /// etcd is unreachable. These standbys have disconnected, and have refused a connection half a second ago.
    fn refused_by(names: &[&str], mut scene: Fixture) -> Fixture {
        scene.seen.dcs.view = Some(scene.view());
        scene.seen.dcs.confirmed = false;
        for name in names {
            scene
                .sample()
                .wal_senders
                .retain(|sender| sender.application_name != *name);
            let answer = PeerAnswer {
                asked_at: NOW - SECOND / 2,
                host: Host::Refuses,
                ..PeerAnswer::default()
            };
            scene.seen.peers.insert((*name).into(), answer);
        }
        scene
    }

    fn context(scene: &Fixture) -> Context<'_> {
        Context::new(&scene.seen, &scene.memory, &scene.settings)
    }

    #[test]
    fn an_open_write_of_sync_does_not_make_one_standby_a_quorum() {
        let mut scene = refused_by(&["b"], quorum());
        scene.seen.in_flight.insert(Task::Sync);
        assert_eq!(voters(&context(&scene), &scene.view()).1, 2);
    }

    #[test]
    fn a_leader_with_a_connected_standby_waits_for_etcds_election() {
        let classic = leader(json!({"synchronous_mode": true})).synchronous("a", "b", 0, "b");
        let scene = refused_by(&["b"], classic);
        assert_eq!(
            refusals(&mut context(&scene), &scene.view(), Epoch(1), NOW - SECOND),
            Refusals::TooFew
        );
    }

    #[test]
    fn a_lasting_refusal_stops_only_a_leader_that_reaches_no_standby() {
        let classic = leader(json!({"synchronous_mode": true})).synchronous("a", "b", 0, "b");
        let mut scene = refused_by(&["b"], classic);
        let found = |scene: &Fixture| {
            refusals(
                &mut context(scene),
                &scene.view(),
                Epoch(1),
                NOW - 3 * SECOND,
            )
        };
        assert_eq!(found(&scene), Refusals::Lasting);
        let answer = PeerAnswer {
            asked_at: NOW - SECOND,
            status: Some(Default::default()),
            ..PeerAnswer::default()
        };
        scene.seen.peers.insert("c".into(), answer);
        assert_eq!(found(&scene), Refusals::TooFew);
    }

    #[test]
    fn a_refusal_is_not_replaced_by_a_request_that_the_firewall_may_drop() {
        let scene = refused_by(&["b", "c"], quorum());
        let mut cx = context(&scene);
        assert_eq!(
            refusals(&mut cx, &scene.view(), Epoch(1), NOW - SECOND),
            Refusals::Recent
        );
        assert_eq!(cx.actions, []);
    }

    #[test]
    fn a_further_refusal_does_not_restart_the_wait_for_etcd() {
        let mut scene = refused_by(&["b", "c"], quorum());
        scene.seen.dcs.confirmed = true;
        scene
            .seen
            .peers
            .values_mut()
            .for_each(|answer| answer.asked_at = NOW);
        let found =
            |scene: &Fixture| refusals(&mut context(scene), &scene.view(), Epoch(1), NOW - SECOND);
        assert_eq!(found(&scene), Refusals::TooFew);
        scene
            .memory
            .fencing
            .note_refusals(NOW - SECOND, NOW - SECOND / 2);
        assert_eq!(found(&scene), Refusals::Recent);
    }

    #[test]
    fn a_standby_that_has_disconnected_does_not_count_as_reached() {
        let since = NOW - SECOND;
        for (attached, reached) in [(true, NOW), (false, since)] {
            let mut scene = refused_by(&["b", "c"], quorum());
            let answer = PeerAnswer {
                asked_at: NOW,
                status: Some(crate::core::seen::PeerStatus {
                    attached,
                    ..Default::default()
                }),
                ..PeerAnswer::default()
            };
            scene.seen.peers.insert("b".into(), answer);
            let cx = context(&scene);
            let found = last_reached(&cx, Epoch(1), since, &peers::known(&cx), 2);
            assert_eq!(found, reached);
        }
    }

    #[test]
    fn a_refusal_by_one_standby_does_not_hide_the_silence_of_the_other() {
        let scene = refused_by(&["b"], quorum());
        let (cx, since) = (context(&scene), NOW - SECOND);
        assert_eq!(
            last_reached(&cx, Epoch(1), since, &peers::known(&cx), 2),
            since
        );
    }
}
