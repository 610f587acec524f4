//! How long commits wait for a synchronous standby. A stalled standby is replaced after
//! `garden.patience` if another standby keeps up. The last standby is removed only when it is known
//! to be down, or after `ttl`.
//!
//! The worst case: commits wait for `ttl` for a standby that never reconnects, as they do with
//! Patroni.

use super::candidates::{Candidate, candidates, has_reported, may_be_synchronous};
use super::{InForce, SyncInput, SyncStep, SyncWait};
use crate::config::Tags;
use crate::core::seen::{Host, Progress, SyncMemory};
use crate::ids::MemberName;
use std::time::Duration;

/// A longer time between two samples means that the primary itself has stalled, which is not the standby's fault.
const LOOKS_EVERY: Duration = Duration::from_secs(1);

impl SyncMemory {
    /// The standbys that may be synchronous now, best first.
    pub(crate) fn able(&mut self, input: &SyncInput<'_>) -> Vec<Candidate> {
        let mut able = candidates(input.view, input.me, input.sample, input.config);
        for candidate in &able {
            self.note_progress(input, candidate);
        }
        let ttl = input.config.timing.ttl();
        able.retain(|c| self.served.get(&c.name).is_none_or(|p| p.stalled < ttl));
        self.none_since = able
            .is_empty()
            .then(|| self.none_since.unwrap_or(input.now));
        let patience = input.config.native.patience.duration();
        let stalled = |c: &Candidate| {
            self.served
                .get(&c.name)
                .map_or(Duration::ZERO, |p| p.stalled)
        };
        // A `nofailover` standby must not replace a synchronous standby that can be promoted.
        let keep_up = able
            .iter()
            .filter(|c| stalled(c) < patience / 2 && !c.nofailover);
        let wanted = usize::try_from(input.config.synchronous_node_count).unwrap_or(usize::MAX);
        if keep_up.count() >= wanted.max(1) {
            able.retain(|c| stalled(c) < patience);
        }
        able
    }

    fn note_progress(&mut self, input: &SyncInput<'_>, candidate: &Candidate) {
        let before = self
            .served
            .get(&candidate.name)
            .copied()
            .unwrap_or_default();
        let behind = candidate.lsn < input.sample.flush_lsn;
        let stalled = match before
            .behind_at
            .filter(|_| behind && before.lsn == candidate.lsn)
        {
            Some(at) => before.stalled + input.now.since(at).min(LOOKS_EVERY),
            None => Duration::ZERO,
        };
        let progress = Progress {
            lsn: candidate.lsn,
            behind_at: behind.then_some(input.now),
            stalled,
        };
        match self.served.get_mut(&candidate.name) {
            Some(known) => *known = progress,
            None => drop(self.served.insert(candidate.name.clone(), progress)),
        }
    }

    /// While no standby streams: waits for the synchronous standbys that may reconnect. A promoted
    /// primary does not wait for members that have never streamed from it, such as the leader that
    /// it has replaced.
    pub(crate) fn wait_for_return(&self, input: &SyncInput<'_>) -> Option<SyncStep> {
        let in_force = InForce::read(input);
        let since = self
            .none_since
            .filter(|since| input.now.since(*since) < input.config.timing.ttl())?;
        let is_dead = |name: &MemberName| {
            let answer = input
                .peers
                .get(name)
                .filter(|answer| answer.asked_at >= since);
            answer.is_some_and(|answer| answer.host == Host::Refuses)
        };
        let members = input.view.members.iter().filter(|(name, entry)| {
            // During a swap, a standby may be in `synchronous_standby_names` but not in `/sync`.
            (input.view.sync.lists(name) || in_force.names.contains(name.as_str()))
                && (self.key_taken_at.is_none() || self.served.contains_key(name.as_str()))
                && may_be_synchronous(&entry.record)
                && !Tags(entry.record.tags.clone()).nostream()
                // Do not wait for a standby that already streams. It was rejected because it has
                // stalled for `ttl`, or a setting excludes it.
                && !has_reported(input.sample, name.as_str())
                && !is_dead(name)
        });
        let awaited: Vec<MemberName> = members.map(|(name, _)| name.clone()).collect();
        let wanted = input.config.synchronous_node_count > 0;
        let wait = if awaited.is_empty() {
            // Guarantee L13: commits stop waiting only if a sample from after the loss shows no standby.
            let outdated = input.sampled_at < since && !in_force.names.is_empty();
            outdated.then_some(SyncWait::NewSample)?
        } else {
            SyncWait::Return(awaited)
        };
        wanted.then_some(SyncStep::Wait(wait))
    }
}
