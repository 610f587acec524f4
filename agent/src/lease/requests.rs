//! Status requests that run in parallel, and stay open after their first results were used.

use proto::core::seen::{Host, PeerAnswer};
use proto::ids::MemberName;
use proto::time::MonoTime;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::task::JoinSet;

/// Open status requests. Dropping this value cancels them.
pub struct Requests {
    pub(super) asked_at: MonoTime,
    /// For each open request, whether the member's kernel has accepted the connection.
    pub(super) open: BTreeMap<MemberName, Arc<AtomicBool>>,
    pub(super) tasks: JoinSet<(MemberName, PeerAnswer)>,
}

impl Requests {
    /// The result of the next request that ends; `None` if all have ended. Cancel safe.
    pub async fn next_result(&mut self) -> Option<(MemberName, PeerAnswer)> {
        loop {
            if let Ok((name, answer)) = self.tasks.join_next().await? {
                self.open.remove(&name);
                return Some((name, answer));
            }
        }
    }

    /// Waits for at most `limit`, and returns an entry for each member. Requests that have not ended are marked open.
    pub async fn first_results(&mut self, limit: Duration) -> BTreeMap<MemberName, PeerAnswer> {
        let until = tokio::time::Instant::now() + limit;
        let mut answers = BTreeMap::new();
        while let Ok(Some((name, answer))) =
            tokio::time::timeout_at(until, self.next_result()).await
        {
            answers.insert(name, answer);
        }
        for (name, accepted) in &self.open {
            let host = match accepted.load(Ordering::Relaxed) {
                true => Host::Accepts,
                false => Host::Silent,
            };
            answers.insert(
                name.clone(),
                PeerAnswer {
                    asked_at: self.asked_at,
                    host,
                    open: true,
                    ..PeerAnswer::default()
                },
            );
        }
        answers
    }
}
