//! A leader whose PostgreSQL does not serve clients gives way to another member. The steps are the same for every
//! cause: wait for its time limit, query the members, choose a successor, stop, and release the lock. Without a
//! successor, or without etcd, the leader keeps trying. The limits grow with each of the [`aborts`].

mod aborts;
mod causes;
mod crash;
mod stuck;

use self::causes::Cause;
use super::context::Context;
use super::handover;
use super::steps::successor::{self, Takeover};
use super::steps::{heirs, peers, release, stop};
use crate::core::judge::transactions;
use crate::core::reason::Reason;
use crate::core::seen::{SteppingDown, Task};
use crate::dcs::Trouble;
use crate::ids::MemberName;
use crate::time::MonoTime;

/// Notes how earlier leaders have ended. Runs before the rules in every decision.
pub fn take_note(cx: &mut Context) {
    crash::take_note(cx);
    aborts::take_note(cx);
}

pub fn decide(cx: &mut Context) -> Option<Reason> {
    if cx.tenure().is_none() || !cx.seen.dcs.confirmed || cx.memory.bootstrap.is_made() {
        return None;
    }
    causes::findings(cx).find_map(|(cause, since, limit)| {
        if cause == Cause::StuckPromotion
            && let Some(candidate) = stuck::requested(cx, since)
        {
            return leave(cx, cause, since, candidate);
        }
        if cx.seen.now < since + limit {
            cx.wake(since + limit);
            return None;
        }
        cx.wake_in(peers::FRESH);
        match successor::search(cx, |cx, round| choose(cx, round, cause)) {
            Takeover::By(candidate) => {
                if cause != Cause::HungRestart {
                    cx.memory.aborts.give_way();
                }
                leave(cx, cause, since, candidate)
            }
            // Crash recovery does not begin until the responses are there.
            Takeover::Asking if cause == Cause::Crash => Some(Reason::CrashAsk),
            Takeover::Asking | Takeover::Nobody => None,
        }
    })
}

fn choose(cx: &Context, round: &peers::Round, cause: Cause) -> Option<MemberName> {
    let has_room = |name: &MemberName| cx.member(name).is_some_and(|m| m.trouble.is_none());
    match cause {
        Cause::Crash => crash::successor(cx, round),
        Cause::Recovery => {
            crash::successor(cx, round).filter(|name| crash::recovery_is_long(cx, round, name))
        }
        Cause::StuckPromotion => stuck::successor_or_heir(cx, round),
        Cause::Stall(Trouble::DiskFull) => successor::best(cx, round).filter(has_room),
        _ => successor::best(cx, round),
    }
}

fn leave(cx: &mut Context, cause: Cause, since: MonoTime, candidate: MemberName) -> Option<Reason> {
    let (now, lasted) = (cx.seen.now, cx.seen.now.since(since));
    let mut down = SteppingDown::at(now);
    let reason = match cause {
        // The stall, or the request, is dealt with when the job has ended.
        Cause::HungRestart => {
            return stop::cancel_job(cx, "PostgreSQL hangs and another member can take over");
        }
        // A stalled primary may have to be killed, and its last commits found. A requested failover does both.
        Cause::Stall(trouble) => {
            let request = transactions::request_failover(cx.view()?, cx.settings, &candidate);
            cx.write(Task::Failover, request);
            return Some(Reason::StepAside {
                trouble: trouble.to_string(),
                lasted,
                candidate,
            });
        }
        Cause::Crash => {
            handover::abandon(cx);
            release::report_demotion(cx);
            Reason::CrashFailover {
                candidate: candidate.to_string(),
            }
        }
        Cause::Recovery => {
            down = down.aborting(None);
            Reason::CrashFailover {
                candidate: candidate.to_string(),
            }
        }
        Cause::SlowStart => {
            down = down.aborting(None);
            Reason::StartTooSlow { took: lasted }
        }
        Cause::StuckPromotion => {
            cx.memory
                .candidacy
                .abstain(now + cx.settings.cluster.timing.ttl());
            down = down.aborting(heirs::unpromoted(cx));
            Reason::PromotionStuck {
                stood: lasted,
                candidate,
            }
        }
        Cause::Unreadable => Reason::ReleasedForData,
    };
    Some(release::begin_with(cx, down, reason))
}
