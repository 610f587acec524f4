//! Rules for a running server while another member is the leader.

pub(super) mod logical_slots;
mod quorum_failover;
pub(super) mod source_check;
mod suspicion;
mod switchover;

use super::context::Context;
use super::steps::peers;
use super::steps::{configure, older_data, upstream};
use super::{rejoin, requests};
use crate::core::decision::Action;
use crate::core::judge::{grant, lag};
use crate::core::reason::Reason;
use crate::core::rules::steps::upstream::Source;
use crate::core::seen::{SqlSample, Upstream};
use crate::dcs::PgRole;
use crate::ids::MemberName;
use std::time::Duration;

/// How long a WAL receiver may wait for its upstream's first response. After that, the connection is probably dead or
/// in TCP retransmission backoff.
const CONNECT_LIMIT: Duration = Duration::from_secs(10);

pub fn decide(cx: &mut Context, leader: &MemberName) -> Reason {
    if let Some(view) = cx.view() {
        cx.memory.another_leads(cx.seen.now, view, leader);
    }
    let Some(sample) = cx.sample() else {
        return Reason::Starting;
    };
    if !sample.in_recovery {
        return Reason::PausedFollowing {
            me: cx.settings.me.clone(),
        };
    }
    if cx.memory.role.is(PgRole::StandbyLeader) {
        // We were replaced as standby leader while the agent was stalled. Callbacks may have to move a virtual IP
        // address.
        cx.callback("on_role_change", PgRole::Replica);
    }
    cx.memory.role.become_replica();
    if let Some(reason) = requests::requested_restart(cx) {
        return reason;
    }
    if let Some(reason) = requests::requested_reinit(cx, leader) {
        return reason;
    }
    if cx.is_named() {
        // The leader hands over as soon as we report having all its WAL, so sample often.
        cx.probe(Duration::from_millis(20));
    }
    if let Some(reason) = quorum_failover::consider(cx, leader, sample) {
        return reason;
    }
    if let Some(reason) = switchover::let_go(cx, leader, sample) {
        return reason;
    }
    stream(cx, leader, sample)
}

fn stream(cx: &mut Context, leader: &MemberName, sample: &SqlSample) -> Reason {
    let conf = cx.seen.postgres.conf.as_ref();
    if older_data::is_forked(cx)
        && conf.is_none_or(|conf| conf.upstream.streams())
        && !cx.too_early()
    {
        // Guarantee S3: the leader would take our position for an acknowledgement.
        upstream::change(cx, Source::Nobody);
        return Reason::CheckLineage {
            leader: leader.clone(),
        };
    }
    let source = upstream::target(cx, leader);
    // Keep the current upstream while the leader's address is unknown.
    let known = source != Upstream::None || cx.settings.tags.nostream();
    let bound = is_bound_to_an_old_timeline(cx, leader, sample);
    if (*cx.seen.postgres.upstream() != source || bound) && known && !cx.too_early() {
        if let Some(reason) = rejoin::may_be_ahead(cx, leader, sample) {
            return reason;
        }
        let reason = if bound {
            upstream::restart(cx, Source::Leader(leader), cx.start_limit(), None);
            Reason::RestartForTimeline {
                leader: leader.clone(),
            }
        } else {
            upstream::change(cx, Source::Leader(leader));
            Reason::ChangeUpstream {
                leader: leader.to_string(),
            }
        };
        cx.memory.rejoin.reconnects();
        return reason;
    }
    rejoin::watch_the_stream(cx, leader, sample);
    if let Some(reason) = rejoin::on_the_right_branch(cx, leader) {
        return reason;
    }
    if sample.replay_paused && !cx.paused() {
        cx.push(Action::ResumeReplay);
    }
    let configured = configure::as_role(cx, configure::Role::Standby);
    if cx.paused() {
        return Reason::PausedFollowing {
            me: cx.settings.me.clone(),
        };
    }
    if configured && let Some(reason) = logical_slots::decide(cx, leader, sample) {
        return reason;
    }
    Reason::Following {
        me: cx.settings.me.clone(),
        leader: leader.clone(),
    }
}

/// Whether a numeric `recovery_target_timeline` keeps this standby from following the leader. PostgreSQL looks for a
/// newer timeline only with `latest`, and reads that setting only at startup.
fn is_bound_to_an_old_timeline(cx: &Context, leader: &MemberName, sample: &SqlSample) -> bool {
    // A start asks the source too. The standby leader may be on a stray timeline, which no restart would reach.
    if cx.settings.cluster.standby_cluster.is_some() {
        return !cx.paused() && rejoin::remote_has_moved_on(cx, leader, sample);
    }
    let theirs = cx.member(leader).filter(|member| member.is_primary());
    let theirs = theirs.and_then(|member| member.timeline);
    !cx.paused()
        && sample
            .target_timeline
            .is_some_and(|ours| Some(ours) < theirs)
}

/// Terminates a WAL receiver that is stuck connecting, because commits may wait for this standby. No setting limits
/// that phase: `wal_receiver_timeout` counts from the first response, `connect_timeout` does not apply, and TCP
/// keepalives take two hours. The retry uses the same upstream, so the leader need not be known.
pub fn do_not_connect_for_ever(cx: &mut Context) {
    let waited = cx.sample().and_then(|sample| sample.connecting);
    // The start of a standby that accepts no connection waits for this receiver.
    let needed = cx.seen.job.is_none() || cx.sample().is_some_and(|sample| sample.closed);
    if waited.is_some_and(|waited| waited >= CONNECT_LIMIT) && needed {
        cx.push(Action::EndReceiver(CONNECT_LIMIT));
    }
}

/// Notes whether WAL arrives. While only the leader lacks etcd, its position is compared with ours, so that a
/// synchronous standby gives no grants to a leader whose commits cannot reach it.
pub fn watch_arrivals(cx: &mut Context) {
    let Some(sample) = cx.sample() else { return };
    let awaited = cx.seen.dcs.confirmed
        && cx
            .view()
            .is_some_and(|view| view.sync.lists(&cx.settings.me));
    let caller = cx.seen.failsafe_caller.as_ref().filter(|_| awaited);
    let leaders = caller
        .and_then(|caller| cx.leader_without_key(&caller.name))
        .and_then(|leader| {
            let (whom, now) = (peers::only(&leader.name), cx.seen.now);
            peers::refresh(cx, &whom, now - peers::FRESH);
            Some(
                peers::received_from(cx, &leader.name, now - 3 * peers::FRESH)?
                    .status
                    .as_ref()?
                    .position,
            )
        });
    cx.memory
        .stream
        .observe(cx.seen.now, lag::position(sample), leaders);
    if caller.is_some_and(|caller| cx.seen.now < caller.until(cx.settings.cluster.timing.ttl())) {
        watch_standbys(cx);
    }
}

/// The next grant also depends on whether the other synchronous standbys stream.
fn watch_standbys(cx: &mut Context) {
    let sync = cx.view().map(|view| &view.sync);
    if let Some(sync) = sync.filter(|sync| grant::depends_on_others(sync)) {
        let mut standbys = peers::known(cx);
        standbys.retain(|name| sync.lists(name));
        peers::poll(cx, &standbys, Duration::from_secs(1));
    }
}
