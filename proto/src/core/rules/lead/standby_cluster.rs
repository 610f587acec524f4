//! Leading a standby cluster, as a standby of its remote primary.

use crate::core::decision::Action;
use crate::core::reason::{Reason, Trigger};
use crate::core::rules::context::Context;
use crate::core::rules::steps::upstream::Source;
use crate::core::rules::steps::{configure, upstream};
use crate::core::rules::{handover, rejoin, requests};
use crate::core::seen::{Job, SqlSample, StopMode, StopReason, Upstream};
use crate::dcs::PgRole;

pub fn decide(cx: &mut Context, sample: &SqlSample) -> Reason {
    if !sample.in_recovery {
        // Stop the primary to demote it; the lock is kept and renewed meanwhile. The remote cluster
        // may receive WAL only through the archive, so the stop waits until all WAL is archived.
        cx.start(Job::Stop {
            mode: StopMode::Fast,
            checkpoint_first: true,
            timeout: None,
            why: StopReason::DemoteCluster,
        });
        return Reason::HandoverStop {
            candidate: "the remote primary".into(),
            trigger: Trigger::Manual,
        };
    }
    if let Some(reason) = handover::decide(cx) {
        return reason;
    }
    if let Some(reason) = requests::requested_restart(cx) {
        return reason;
    }
    let Some(remote) = &cx.settings.cluster.standby_cluster else {
        return Reason::NotLookedYet;
    };
    if !cx.memory.role.is(PgRole::StandbyLeader) {
        cx.memory.role.become_standby_leader();
        cx.push(Action::Callback {
            event: "on_role_change".into(),
            role: PgRole::StandbyLeader.as_str().into(),
        });
    }
    let target: Upstream = upstream::remote(remote);
    if *cx.seen.postgres.upstream() != target {
        upstream::change(cx, Source::Outside);
        return Reason::ChangeUpstream {
            leader: "the remote primary".into(),
        };
    }
    // Keep the lock during a rewind: no member is writable, and the others would need the same rewind.
    let me = cx.settings.me.clone();
    rejoin::watch_the_stream(cx, &me, sample);
    if let Some(reason) = rejoin::on_the_right_branch(cx, &me) {
        return reason;
    }
    if rejoin::remote_has_moved_on(cx, &me, sample) && !cx.too_early() {
        upstream::restart(cx, Source::Outside, cx.start_limit(), None);
        return Reason::RestartForTimeline {
            leader: "the remote primary".into(),
        };
    }
    if sample.replay_paused {
        // PostgreSQL pauses WAL replay when the remote primary has raised a setting such as
        // `max_connections`. Resuming stops the server, and its next start takes the new value from
        // the control file.
        cx.push(Action::ResumeReplay);
    }
    configure::as_role(cx, configure::Role::Standby);
    Reason::StandbyLeading {
        me: cx.settings.me.clone(),
    }
}
