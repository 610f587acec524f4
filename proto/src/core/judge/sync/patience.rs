//! How long commits wait for a synchronous standby. A stalled standby is replaced after
//! `garden.patience` if another standby keeps up. The last standby is removed only when it is known
//! to be down, or after `ttl`.
//!
//! The worst case: commits wait for `ttl` for a standby that never reconnects, as they do with
//! Patroni.

use super::candidates::{Candidate, candidates, has_reported, may_be_synchronous};
use super::{InForce, SyncInput, SyncStep, SyncWait};
use crate::config::Tags;
use crate::core::seen::{Host, SyncMemory};
use crate::ids::MemberName;

impl SyncMemory {
    /// The standbys that may be synchronous now, best first.
    pub(crate) fn able(&mut self, input: &SyncInput<'_>) -> Vec<Candidate> {
        let mut able = candidates(input.view, input.me, input.sample, input.config);
        for candidate in &able {
            self.note_progress(
                input.now,
                &candidate.name,
                candidate.lsn,
                input.sample.flush_lsn,
            );
        }
        let ttl = input.config.timing.ttl();
        able.retain(|c| self.stalled(&c.name) < ttl);
        let patience = input.config.native.patience.duration();
        let stalled = |c: &Candidate| self.stalled(&c.name);
        // A `nofailover` standby must not replace a synchronous standby that can be promoted.
        let sites = input.sites();
        let keep_up = able
            .iter()
            .filter(|c| stalled(c) < patience / 2 && !c.nofailover)
            .filter(|c| sites.is_none_or(|sites| sites.may_count(&c.name)));
        let wanted = usize::try_from(input.config.synchronous_node_count).unwrap_or(usize::MAX);
        if keep_up.count() >= wanted.max(1) {
            able.retain(|c| stalled(c) < patience);
        }
        let able = self.by_site(input, able);
        self.note_standbys(input.now, !able.is_empty());
        able
    }

    /// While no standby streams: waits for the synchronous standbys that may reconnect. A promoted
    /// primary does not wait for members that have never streamed from it, such as the leader that
    /// it has replaced.
    pub(crate) fn wait_for_return(&self, input: &SyncInput<'_>) -> Option<SyncStep> {
        let in_force = InForce::read(input);
        let since = self
            .without_standbys_since()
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
                && !self.is_inherited(name.as_str())
                && may_be_synchronous(&entry.record)
                && !Tags(entry.record.tags.clone()).nostream()
                // Do not wait for a standby that already streams. It was rejected because it has
                // stalled for `ttl`, or a setting excludes it.
                && !has_reported(input.sample, name.as_str())
                && !is_dead(name)
        });
        let mut awaited: Vec<MemberName> = members.map(|(name, _)| name.clone()).collect();
        // An etcd that wakes from a freeze revokes live leases. A lost machine has stalled before its key expires.
        let patience = input.config.native.patience.duration();
        let lacks_only_its_key = |standby: &&String| {
            !input
                .view
                .members
                .keys()
                .any(|name| name.same_standby(standby))
                && has_reported(input.sample, standby)
                && self.stalled(standby) < patience / 2
        };
        if input.now.since(since) < patience / 2 {
            let keyless = input.view.sync.standbys.iter().filter(lacks_only_its_key);
            awaited.extend(keyless.map(|standby| standby.as_str().into()));
        }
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
