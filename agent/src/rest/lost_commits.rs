//! The value of `garden_lost_commits`.
//!
//! Only the promoted member knows whether a failover was protected by synchronous replication. That
//! member's journal of decisions is requested once for each range of discarded WAL that contains
//! commits, during a scrape. Without such WAL nothing is requested.

use super::shared::Shared;
use crate::clock;
use futures_util::future::join_all;
use garden_report::lost::Tail;
use garden_report::overview::{change, receipt};
use proto::dcs::ClusterView;
use proto::ids::MemberName;
use proto::time::MonoTime;
use proto::wal::{Lsn, Timeline};
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::sync::Mutex;

/// The longest time that requests for other members' journals may delay a metrics scrape.
const REQUEST_LIMIT: Duration = Duration::from_secs(1);

/// The pause after a failed request doubles between these limits.
const PAUSES: (Duration, Duration) = (Duration::from_secs(5), Duration::from_secs(600));

/// Whether synchronous replication protected one failover or, if that is unknown, when the last
/// request for this information failed.
#[derive(Clone, Copy)]
enum Cover {
    Synchronous(bool),
    Failed { at: MonoTime, pause: Duration },
}

/// Caches whether synchronous replication protected each failover, by timeline and point of divergence.
#[derive(Default)]
pub(super) struct Covers(Mutex<BTreeMap<(Timeline, Lsn), Cover>>);

/// Counts the commits in this member's discarded WAL that may have been acknowledged, including
/// commits for which that is unknown.
pub(super) async fn count(shared: &Shared, view: Option<&ClusterView>) -> u64 {
    let mut tails = shared.state.postgres.lost.public();
    tails.retain(|tail| tail.commits > 0);
    let deadline = clock::now() + REQUEST_LIMIT;
    let mut covers = shared.covers.0.lock().await;
    covers.retain(|key, _| tails.iter().any(|tail| (tail.timeline, tail.fork) == *key));
    let mut commits = 0u64;
    for tail in &tails {
        let (key, now) = ((tail.timeline, tail.fork), clock::now());
        let next_pause = match covers.get(&key) {
            None => Some(PAUSES.0),
            Some(Cover::Failed { at, pause }) if now >= *at + *pause => {
                Some(PAUSES.1.min(*pause * 2))
            }
            Some(_) => None,
        };
        if let Some(pause) = next_pause.filter(|_| now < deadline) {
            let found = was_synchronous(shared, view, tail, now.until(deadline)).await;
            covers.insert(
                key,
                found.map_or(Cover::Failed { at: now, pause }, Cover::Synchronous),
            );
        }
        if !matches!(covers.get(&key), Some(Cover::Synchronous(true))) {
            commits = commits.saturating_add(tail.commits);
        }
    }
    commits
}

async fn was_synchronous(
    shared: &Shared,
    view: Option<&ClusterView>,
    tail: &Tail,
    limit: Duration,
) -> Option<bool> {
    let (view, line) = (view?, receipt::line_of(view?, tail)?);
    // After a restore, the line names no member, and any of them may have been promoted.
    let names: Vec<&str> = match &line.new_leader {
        Some(promoted) => vec![promoted],
        None => view.members.keys().map(MemberName::as_str).collect(),
    };
    let journal = |name: &str| {
        let (name, member) = (name.to_owned(), view.member(&name.into()));
        async move {
            let url = member?.api_url.as_deref()?;
            let text = shared.state.peers.journal(url, limit).await?;
            Some(change::parse(&text, &name))
        }
    };
    let journals = join_all(names.into_iter().map(journal)).await;
    let journals: Vec<_> = journals.into_iter().collect::<Option<_>>()?;
    Some(receipt::was_synchronous(&journals.concat(), line))
}
