//! Fetches the last commits from a voter that has them but cannot lead (guarantees S3, L1).
//!
//! The worst case: the failover takes as long as that transfer. If the voter no longer has the WAL, no member is elected.

use super::requested_at;
use crate::core::judge::election::{self, Elected, Proof, Race, Verdict};
use crate::core::reason::Reason;
use crate::core::rules::context::Context;
use crate::core::rules::steps::{older_data, upstream, withdraw};
use crate::time::MonoTime;
use std::time::Duration;

/// Streams from such a voter if the `result` of the election would be better with its WAL.
pub fn fetch_wal(
    cx: &mut Context,
    race: &Race<'_>,
    result: &Result<Elected, Verdict>,
    since: MonoTime,
) -> Option<Reason> {
    let peer = election::has_stranded_wal(race)?.clone();
    let helps = match result {
        // The operator accepts a loss, but does not want one.
        Ok(elected) => {
            elected.proof() == Proof::Operator
                && cx.seen.now < requested_at(cx).max(since) + election::REPLAY_GRACE
        }
        Err(verdict) => matches!(
            verdict,
            Verdict::NotEnoughVotes { .. }
                | Verdict::LacksConfirmed { .. }
                | Verdict::Lagging { .. }
        ),
    };
    if !helps || older_data::is_forked(cx) || cx.settings.tags.nostream() {
        return None;
    }
    cx.upstream_of(&peer)?;
    if let Some(epoch) = cx.seen.postgres.cut_off_epoch {
        let why = format!("the last commits must be fetched from {peer}");
        return Some(withdraw::withdraw(cx, epoch, why));
    }
    upstream::fetch_from(cx, &peer);
    cx.probe(Duration::from_millis(50));
    Some(Reason::FetchWal { peer })
}
