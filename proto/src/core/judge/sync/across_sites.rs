//! The steps of both synchronous modes under `synchronous_cross_site`.
//!
//! The worst case under `prefer_remote`: the last remote standby falls silent, and commits wait for `garden.patience`
//! although a local standby streams.

use super::candidates::{Candidate, has_reported, may_be_synchronous};
use super::{InForce, Names, SyncInput, SyncStep, SyncWait, key_names, render, size, write_key};
use crate::config::Tags;
use crate::core::judge::sites::Sites;
use crate::core::judge::standby_names::{Form, parse_names};
use crate::core::seen::SyncMemory;
use crate::ids::MemberName;

impl<'a> SyncInput<'a> {
    pub(crate) fn sites(&self) -> Option<Sites<'a>> {
        Sites::of(self.view, self.config, self.me)
    }

    /// Whether the standby is in our site, and the candidate of a switchover that has begun.
    pub(crate) fn is_guest(&self, standby: &str) -> bool {
        let named = self.successor.filter(|name| name.same_standby(standby));
        named.is_some_and(|name| self.sites().is_some_and(|sites| sites.admits(name)))
    }

    /// How many of the `active` standbys a commit waits for in quorum mode. A local standby that is there only to be
    /// replaced, or to take over, must not acknowledge commits in the place of a remote one.
    pub(crate) fn wanted_of(&self, active: &Names, in_force: &InForce) -> u32 {
        let wanted = self.config.synchronous_node_count.max(1);
        match self.sites() {
            Some(sites) if sites.is_strict() => {
                wanted.max(sites.count_to_leave(active.union(&in_force.names)))
            }
            Some(sites)
                if active.iter().any(|name| self.is_guest(name))
                    && active.iter().any(|name| sites.is_remote(name)) =>
            {
                wanted.max(sites.count_to_leave(active))
            }
            _ => wanted,
        }
    }

    /// Guarantee S25: under strict `remote_only`, replaces a step after which our own site could acknowledge a commit.
    pub(crate) fn confined(&self, step: SyncStep) -> SyncStep {
        let Some(sites) = self.sites().filter(Sites::is_strict) else {
            return step;
        };
        let shown = &self.sample.synchronous_standby_names;
        let names = match &step {
            SyncStep::SetNames(names) => sites.confine(names),
            _ if sites.stay_at_home(shown) => sites.confine(shown),
            _ => return step,
        };
        match parse_names(&names) == parse_names(shown) {
            true => SyncStep::Wait(SyncWait::NoStandby),
            false => SyncStep::SetNames(names),
        }
    }

    /// Quorum mode: if none of the `active` standbys is synchronous, adds them before the others are removed. Removing
    /// first would empty `/sync`, and nobody could be elected for a moment.
    pub(crate) fn join_first(&self, active: &Names, in_force: &InForce) -> Option<SyncStep> {
        let sites = self.sites()?;
        let counts = |name: &&String| !sites.is_strict() || sites.is_remote(name);
        let new: Names = active.iter().filter(counts).cloned().collect();
        let (voters, quorum) = (key_names(self.view), self.view.sync.quorum);
        if new.is_empty() || voters.is_empty() || !new.is_disjoint(&in_force.names) {
            return None;
        }
        let may_name = !in_force.names.is_empty() && voters.is_disjoint(self.barred);
        if new.is_disjoint(&voters) {
            // The quorum grows with the voters, so `/sync` promises no more than before.
            let key = write_key(&voters | &new, quorum.saturating_add(size(&new)));
            return (may_name || in_force.blocked).then_some(key);
        }
        let count = size(&voters).saturating_sub(quorum).max(in_force.count);
        may_name.then(|| SyncStep::SetNames(render(&voters, count.min(size(&voters)), Form::Any)))
    }
}

impl SyncMemory {
    /// Those of the `able` standbys that the setting allows, the remote ones first.
    pub(super) fn by_site(&self, input: &SyncInput<'_>, able: Vec<Candidate>) -> Vec<Candidate> {
        let Some(sites) = input.sites() else {
            return able;
        };
        let only = sites.is_remote_only();
        let (mut chosen, others): (Vec<_>, Vec<_>) = able
            .into_iter()
            .partition(|c| self.is_preferred(input, &sites, c));
        if chosen.is_empty() && !only {
            return others;
        }
        if chosen.is_empty() && sites.is_strict() {
            return chosen;
        }
        let in_force = InForce::read(input);
        let counts = |c: &Candidate| {
            in_force.names.contains(&c.name) && input.view.sync.lists(&c.name.as_str().into())
        };
        let wanted = usize::try_from(input.config.synchronous_node_count).unwrap_or(usize::MAX);
        let ready = chosen.iter().filter(|c| counts(c) && self.proves(input, c));
        let have_taken_over = ready.count() >= wanted.min(chosen.len()).max(1);
        for other in others {
            let fills_in = !only && chosen.len() < wanted;
            if fills_in || input.is_guest(&other.name) || (counts(&other) && !have_taken_over) {
                chosen.push(other);
            }
        }
        chosen
    }

    /// Under `prefer_remote`, a standby that cannot lead or has stalled does not displace a local one.
    fn is_preferred(&self, input: &SyncInput<'_>, sites: &Sites<'_>, it: &Candidate) -> bool {
        let patience = input.config.native.patience.duration();
        sites.is_remote(&it.name)
            && (sites.is_remote_only() || (!it.nofailover && self.stalled(&it.name) < patience))
    }

    /// `prefer_remote`: before local standbys fill in, waits for a remote one that has lost its connection. The failure
    /// of the link may be the first sign that our site is failing.
    pub(crate) fn wait_for_remote(
        &self,
        input: &SyncInput<'_>,
        able: &[Candidate],
    ) -> Option<SyncStep> {
        let sites = input.sites().filter(|sites| !sites.is_remote_only())?;
        let in_force = InForce::read(input);
        let serves =
            |c: &Candidate| in_force.names.contains(&c.name) || self.is_preferred(input, &sites, c);
        // Guarantee S3: a barred name must be replaced at once.
        if able.is_empty() || able.iter().any(serves) || !input.barred.is_empty() {
            return None;
        }
        let patience = input.config.native.patience.duration();
        let members = input.view.members.iter().filter(|(name, entry)| {
            let (name, tags) = (name.as_str(), Tags(entry.record.tags.clone()));
            in_force.names.contains(name)
                && sites.is_remote(name)
                && may_be_synchronous(&entry.record)
                && !tags.nofailover()
                && !tags.nostream()
                && !has_reported(input.sample, name)
                && (self.silent(input.now, name)).is_some_and(|time| time < patience)
        });
        let awaited: Vec<MemberName> = members.map(|(name, _)| name.clone()).collect();
        (!awaited.is_empty()).then_some(SyncStep::Wait(SyncWait::Return(awaited)))
    }
}
