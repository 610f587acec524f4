//! The steps of both synchronous modes under `synchronous_cross_site`.
//!
//! The worst case if others may fill in: the last [wanted](crate::core::judge::sites) standby falls silent, and commits
//! wait for `garden.patience` although another standby streams.

use super::candidates::{Candidate, has_reported, may_be_synchronous};
use super::{
    InForce, Names, SyncInput, SyncStep, SyncWait, key_names, names_in_effect, render, size,
    write_key,
};
use crate::config::{CrossSite, Tags};
use crate::core::judge::sites::Sites;
use crate::core::judge::standby_names::{Form, parse_names};
use crate::core::seen::SyncMemory;
use crate::ids::MemberName;
use std::collections::BTreeMap;

impl<'a> SyncInput<'a> {
    pub(crate) fn sites(&self) -> Option<Sites<'a>> {
        Sites::of(self.view, self.config, self.me)
    }

    /// Whether the standby is not wanted, but is the candidate of a switchover that has begun.
    pub(crate) fn is_guest(&self, standby: &str) -> bool {
        let named = self.successor.filter(|name| name.same_standby(standby));
        named.is_some_and(|name| self.sites().is_some_and(|sites| sites.admits(name)))
    }

    /// How many of the `active` standbys a commit waits for in quorum mode. A standby that is there only to be
    /// replaced, or to take over, must not acknowledge commits in the place of a wanted one.
    pub(crate) fn wanted_of(&self, active: &Names, in_force: &InForce) -> u32 {
        let wanted = self.config.synchronous_node_count.max(1);
        match self.sites() {
            Some(sites) if sites.is_binding() => {
                wanted.max(sites.count_to_reach(active.union(&in_force.names)))
            }
            Some(sites)
                if active.iter().any(|name| self.is_guest(name))
                    && active.iter().any(|name| sites.is_wanted(name)) =>
            {
                wanted.max(sites.count_to_reach(active))
            }
            _ => wanted,
        }
    }

    /// Guarantee S25: if the setting is binding, replaces a step after which a commit could bypass the wanted standbys.
    pub(crate) fn confined(&self, step: SyncStep) -> SyncStep {
        let Some(sites) = self.sites().filter(Sites::is_binding) else {
            return step;
        };
        let shown = &self.sample.synchronous_standby_names;
        let names = match &step {
            SyncStep::SetNames(names) => sites.confine(names),
            _ if sites.are_bypassed(shown) => sites.confine(shown),
            // `/sync` announces that commits wait, and none does before the checkpointer has loaded the names.
            SyncStep::WriteKey { .. }
                if !self.view.sync.is_active() && names_in_effect(self.sample).is_empty() =>
            {
                return SyncStep::Wait(SyncWait::NamesNotShown);
            }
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
        let counts = |name: &&String| !sites.is_binding() || sites.is_wanted(name);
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
    /// Those of the `able` standbys that the setting allows, the wanted ones first.
    pub(super) fn by_site(&self, input: &SyncInput<'_>, able: Vec<Candidate>) -> Vec<Candidate> {
        let Some(sites) = input.sites() else {
            return able;
        };
        if sites.setting() == CrossSite::Balanced {
            return in_turn(&sites, able);
        }
        let only = sites.is_exclusive();
        let may_fill_in = |c: &Candidate| !only && sites.may_count(&c.name);
        let (mut chosen, others): (Vec<_>, Vec<_>) = able
            .into_iter()
            .partition(|c| self.is_preferred(input, &sites, c));
        if chosen.is_empty() && !only {
            let serves = |c: &Candidate| may_fill_in(c) || input.is_guest(&c.name);
            return others.into_iter().filter(serves).collect();
        }
        if chosen.is_empty() && sites.is_binding() {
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
            let fills_in = may_fill_in(&other) && chosen.len() < wanted;
            if fills_in || input.is_guest(&other.name) || (counts(&other) && !have_taken_over) {
                chosen.push(other);
            }
        }
        chosen
    }

    /// If others may fill in, a standby that cannot lead or has stalled does not displace them.
    fn is_preferred(&self, input: &SyncInput<'_>, sites: &Sites<'_>, it: &Candidate) -> bool {
        let patience = input.config.native.patience.duration();
        sites.is_wanted(&it.name)
            && (sites.is_exclusive() || (!it.nofailover && self.stalled(&it.name) < patience))
    }

    /// Before other standbys fill in, waits for a wanted one that has lost its connection. The failure of a link
    /// between sites may be the first sign that our site is failing.
    pub(crate) fn wait_for_wanted(
        &self,
        input: &SyncInput<'_>,
        able: &[Candidate],
    ) -> Option<SyncStep> {
        let sites = input.sites().filter(|sites| !sites.is_exclusive())?;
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
                && sites.is_wanted(name)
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

/// `balanced`: the best standby of each other site, the best local one, the second of each, and so on. Standbys without
/// a site follow, and then those that cannot lead.
fn in_turn(sites: &Sites<'_>, able: Vec<Candidate>) -> Vec<Candidate> {
    let mut turns = BTreeMap::<_, usize>::new();
    let place = |candidate: Candidate| {
        let site = sites.site(&candidate.name);
        let turn = turns.entry(site).or_default();
        *turn += 1;
        let is_local = sites.is_local(&candidate.name);
        (
            (candidate.nofailover, site.is_none(), *turn, is_local),
            candidate,
        )
    };
    let mut placed: Vec<_> = able.into_iter().map(place).collect();
    // The sort is stable, so the better standby comes first within a turn.
    placed.sort_by_key(|(place, _)| *place);
    placed.into_iter().map(|(_, candidate)| candidate).collect()
}
