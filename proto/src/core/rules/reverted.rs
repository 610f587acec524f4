//! PostgreSQL runs on data that lacks confirmed commits, and this member leads or could take the lock without an
//! election (guarantee S3). An operator has started it, or `/leader` has outlasted a reboot.

use super::context::Context;
use super::steps::configure::{self, Role};
use super::steps::{older_data, outdated, release, stop};
use crate::core::judge::standby_names::placeholder;
use crate::core::judge::sync::SyncStep;
use crate::core::judge::tenure::Lock;
use crate::core::reason::Reason;
use crate::core::seen::{SqlSample, StopReason};
use std::time::Duration;

pub fn decide(cx: &mut Context) -> Option<Reason> {
    let reason = older_data::reason(older_data::missing(cx)?);
    let sample = cx.sample()?;
    match cx.lock {
        Lock::Other(_) | Lock::Unknown(_) => None,
        _ if !sample.in_recovery => {
            end_commits(cx, sample);
            cx.unready = Some(reason.to_string());
            Some(reason)
        }
        Lock::Mine(_) if sample.lower_bound => {
            cx.probe(Duration::from_millis(100));
            Some(Reason::PreparePromotion {
                what: "the replay of the local WAL".into(),
            })
        }
        Lock::Mine(_) => Some(release::begin(cx, None, reason)),
        Lock::Free if !sample.lower_bound && !cx.is_named() => {
            release::leftover(cx);
            None
        }
        Lock::Free | Lock::Inherited => None,
    }
}

/// PostgreSQL remembers the highest position that a standby has confirmed, whatever the names become. So once a standby
/// that is ahead has connected, only a stop keeps commits from returning, even in pause. If an operator chooses this
/// data, the server is stopped, too: only a promotion gives it a timeline of its own.
fn end_commits(cx: &mut Context, sample: &SqlSample) {
    if cx.paused() && !outdated::is_named(cx) && !older_data::is_forked(cx) {
        // Guarantee S13: a primary that is merely outdated keeps running in pause.
        configure::as_role(
            cx,
            Role::Primary(&SyncStep::SetNames(placeholder()), sample),
        );
    } else {
        stop::abort(cx, StopReason::LostLock);
    }
}
