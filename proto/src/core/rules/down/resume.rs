//! The first start of a last leader that was shut down cleanly, and has unlogged tables.
//!
//! A stopped member normally starts in recovery and is promoted, which empties those tables. This one takes the lock
//! first, and continues its timeline. The price is that no new timeline separates its WAL from that of an earlier start
//! from the same state. So in any doubt it starts in recovery, like every other member:
//!
//! | doubt | what shows it |
//! |---|---|
//! | another member has led or claimed the lock | `/record` is no longer our release |
//! | the disk was reverted, or the server has run without its agent | the WAL does not end where `/record` says |
//! | etcd was emptied or restored | no `/record`, or a later epoch on our disk or on a member that responds |
//! | a standby is ahead, or was promoted by hand | its response |
//! | the disk and etcd were both reverted | [`CleanStop`] |
//! | a switchover or failover is requested | `/failover` |
//!
//! In pause nothing is started, and a standby cluster has no primary.
//!
//! The worst case: the disk and etcd are both reverted, the run in between has archived nothing, and a standby that has
//! its WAL is down. That standby is then not told apart from one that lags. A member with a higher `failover_priority`
//! leads only if it is quicker.

use crate::core::judge::election::Verdict;
use crate::core::reason::Reason;
use crate::core::rules::context::Context;
use crate::core::rules::steps::claim::{self, Complete, Excluded};
use crate::core::rules::steps::peers;
use crate::core::seen::CleanStop;
use std::time::Duration;

/// How long after the first read of etcd the start in recovery is put off. etcd may be full, and refuse every claim.
const LIMIT: Duration = Duration::from_secs(30);

/// Claims the free lock while PostgreSQL is stopped. Returns `None` if PostgreSQL must start in recovery.
pub fn claim_before_start(cx: &mut Context) -> Option<Reason> {
    let (found, since) = (cx.seen.postgres.clean_stop, cx.seen.dcs.watching_since?);
    let may_be_last = match found {
        CleanStop::Unknown => false,
        CleanStop::NoWitness => is_alone(cx),
        CleanStop::Checking | CleanStop::Last => true,
    };
    if !may_be_last || cx.seen.finished.is_some() || cx.seen.now >= since + LIMIT {
        return None;
    }
    Complete::after_clean_stop(cx, &peers::received(cx, since))?;
    let admitted = claim::admit(cx, Excluded::lock_is_free(cx)?).ok()?;
    cx.wake_in(Duration::from_millis(100));
    if found == CleanStop::Checking {
        cx.probe(Duration::from_millis(100));
        return Some(Reason::NotLookedYet);
    }
    let round = peers::once(cx, &peers::known(cx), since).filter(peers::Round::is_complete);
    let Some(round) = round else {
        return Some(Reason::AskPeers);
    };
    let complete = Complete::after_clean_stop(cx, &round)?;
    cx.memory.role.become_primary();
    admitted.claim(cx, &complete);
    Some(Reason::Claim {
        verdict: Verdict::Best,
    })
}

/// Whether no other server is known that could have WAL of an earlier start.
fn is_alone(cx: &Context) -> bool {
    let record = cx.view().and_then(|view| view.record.as_ref());
    record.is_some_and(|entry| entry.record.members.len() == 1)
        && peers::known(cx).is_empty()
        && cx.settings.cluster.slots.is_empty()
}
