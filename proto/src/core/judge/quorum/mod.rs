//! Quorum commit, `synchronous_mode: quorum`.
//!
//! PostgreSQL acknowledges a commit after any `n` of the names `S` have flushed it. `/sync` lists the
//! voters `V`, of whom a candidate needs `q` besides itself. No acknowledged commit is lost as long as
//! every `n` of `S` and every `q + 1` of `V` have a member in common, whatever combination of old and
//! new settings is in force while they change.
//!
//! [`next_change`] finds the next single change from any state, so an interrupted sequence resumes. What it may rely on
//! is what is *known* of the past:
//! - the current `/sync`: every commit that it covers is on at least `#V - q` of its voters;
//! - proofs: a confirmed standby holds all that was acknowledged before the names last changed;
//! - `synchronous_standby_names`: what was acknowledged since is on `n` of `S`.
//!
//! After a restart, Patroni assumes that as many standbys are confirmed as the key guarantees, even
//! if it then removes the ones that hold the commits. In this module, each removed voter reduces
//! that number, so the quorum falls only when a running standby has proved that it holds
//! everything.

use super::standby_names::{Form, placeholder};
use super::sync::{
    InForce, Names, SyncInput, SyncStep, SyncWait, keep_strictly, keeps_key, key_names, render,
    size, spelled, write_key,
};
use crate::core::seen::SyncMemory;
use crate::dcs::ClusterView;
use crate::ids::MemberName;
use serde::{Deserialize, Serialize};
use std::time::Duration;

/// How long a new primary waits for the first of its standbys to reconnect before it commits without them. It may have
/// replaced the only other member, so it does not wait for `ttl`.
pub const RECONNECT_TIME: Duration = Duration::from_millis(2_500);

/// Everything that the next change depends on. The primary itself is in none of the sets.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct QuorumState {
    /// `V`: the voters in the key.
    pub voters: Names,
    /// `q`: the votes that a voter needs besides its own.
    pub quorum: u32,
    /// `S`: the names that PostgreSQL waits for.
    pub names: Names,
    /// `n`: how many of these standbys must acknowledge a commit.
    pub count: u32,
    /// `A`: standbys that stream and may be synchronous.
    pub active: Names,
    /// `c`: how many standbys in both `S` and `A` are known to have every commit from before the last change of
    /// `synchronous_standby_names`.
    pub confirmed: u32,
    /// `w`: how many acknowledgements are wanted; at least one.
    pub wanted: u32,
}

/// One change that keeps the acknowledging standbys and the election quorum overlapping.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Change {
    /// `synchronous_standby_names`.
    Names {
        /// How many standbys a commit waits for.
        count: u32,
        /// The standbys that may acknowledge.
        names: Names,
    },
    /// `/sync`.
    Key {
        /// The votes that a voter needs besides its own.
        quorum: u32,
        /// The voters.
        voters: Names,
    },
}

impl QuorumState {
    /// Whether any standbys that can acknowledge a commit (`n` of `S`) overlap with any election quorum (`q + 1` of
    /// `V`), and one of `S` and `V` contains the other. True without voters.
    pub fn is_sound(&self) -> bool {
        let nested = self.names.is_subset(&self.voters) || self.voters.is_subset(&self.names);
        let everybody = size(&(&self.voters | &self.names));
        self.voters.is_empty() || (nested && everybody <= self.quorum.saturating_add(self.count))
    }

    /// A write of `/sync` with these voters and the lowest quorum that is safe while commits wait for `count` standbys.
    fn key(&self, voters: Names, count: u32) -> Change {
        // Every commit that `/sync` guarantees is on at least this many of the remaining voters.
        let removed = size(&(&self.voters - &voters));
        let guaranteed = size(&self.voters)
            .saturating_sub(self.quorum)
            .saturating_sub(removed);
        let held = if self.is_sound() {
            guaranteed.max(self.confirmed)
        } else {
            self.confirmed
        };
        // A synchronous standby that `/sync` does not list can acknowledge commits, but has no vote.
        let acknowledged = count.saturating_sub(size(&(&self.names - &voters)));
        let quorum = size(&voters).saturating_sub(acknowledged.min(held));
        Change::Key { quorum, voters }
    }

    /// Removes lost standbys from `/sync`. Returns `None` if no member could then be elected,
    /// because no remaining standby is known to have all commits yet. Waiting for one to catch up
    /// delays no commit, and the lost standby may return meanwhile.
    fn key_without(&self, gone: &Names) -> Option<Change> {
        let change = self.key(&self.voters - gone, self.count);
        let nobody = |quorum: u32, voters: &Names| !voters.is_empty() && quorum >= size(voters);
        let worse = matches!(&change, Change::Key { quorum, voters }
            if nobody(*quorum, voters) && !nobody(self.quorum, &self.voters));
        let may_prove = !self.names.is_disjoint(&self.active);
        (!worse || !may_prove).then_some(change)
    }

    /// Applies a change to this state.
    pub fn apply(&mut self, change: &Change) {
        match change.clone() {
            Change::Names { count, names } => (self.count, self.names) = (count, names),
            Change::Key { quorum, voters } => (self.quorum, self.voters) = (quorum, voters),
        }
    }

    /// How many of these standbys a commit should wait for: the larger of the current and wanted counts, at most all.
    fn count_for(&self, names: &Names) -> u32 {
        self.count.max(self.wanted).min(size(names))
    }
}

/// The next change of `/sync` or `synchronous_standby_names`; `None` if none is needed, or more standbys must catch up
/// first. `/sync` must already name this primary as the leader.
pub fn next_change(state: &QuorumState) -> Option<Change> {
    let mut now = state.clone();
    now.count = now.count.min(size(&now.names));
    if !now.is_sound() {
        return Some(now.key(now.names.clone(), now.count));
    }
    if now.names != now.voters {
        let change = if now.names.is_subset(&now.voters) {
            fewer_names_than_voters(&now)
        } else {
            more_names_than_voters(&now)
        };
        return change;
    }
    now.too_strict()
        .or_else(|| now.remove_gone())
        .or_else(|| now.add_new())
        .or_else(|| now.recount())
}

/// Continues an unfinished change in which `/sync` lists more standbys than `synchronous_standby_names`.
fn fewer_names_than_voters(now: &QuorumState) -> Option<Change> {
    let abandoned = &(&now.voters - &now.names) - &now.active;
    if !abandoned.is_empty() {
        return now.key_without(&abandoned);
    }
    Some(Change::Names {
        count: now.count.max(1),
        names: now.voters.clone(),
    })
}

/// Continues an unfinished change in which `synchronous_standby_names` lists more standbys than `/sync`, as after the
/// first standbys were configured.
fn more_names_than_voters(now: &QuorumState) -> Option<Change> {
    if now.voters.is_empty() {
        // An empty `/sync` guarantees nothing, so `synchronous_standby_names` may change freely.
        // The key is filled only after a standby has caught up.
        let listed = || Some(now.key(now.names.clone(), now.count));
        return now
            .take_all_active()
            .or_else(|| listed().filter(|_| now.confirmed > 0));
    }
    let abandoned = &(&now.names - &now.voters) - &now.active;
    if !abandoned.is_empty() {
        let names = &now.names - &abandoned;
        let count = now.count.min(size(&names));
        return Some(Change::Names { count, names });
    }
    Some(now.key(now.names.clone(), now.count))
}

impl QuorumState {
    /// `/sync` is empty: commits wait for the active standbys, or for none if there are none.
    fn take_all_active(&self) -> Option<Change> {
        let count = self.wanted.min(size(&self.active));
        (self.names != self.active).then(|| Change::Names {
            count,
            names: self.active.clone(),
        })
    }

    /// Relaxes a state that is stricter than safety requires: PostgreSQL waits for too many
    /// standbys, or an election asks for more votes than it has to.
    fn too_strict(&self) -> Option<Change> {
        let proved = self.quorum.saturating_add(self.count.min(self.confirmed));
        if self.names.is_empty() || proved <= size(&self.names) {
            return None;
        }
        if self.count > self.wanted {
            let enough = size(&self.voters)
                .saturating_sub(self.quorum)
                .max(self.wanted);
            return Some(Change::Names {
                count: enough,
                names: self.names.clone(),
            });
        }
        Some(self.key(self.voters.clone(), self.count))
    }

    /// Removes lost standbys. Up to `quorum` of them leave `synchronous_standby_names` first, because an election can
    /// do without that many. Any others leave `/sync` first, because commits wait for them.
    fn remove_gone(&self) -> Option<Change> {
        let gone = &self.names - &self.active;
        if gone.is_empty() {
            return None;
        }
        if gone == self.names {
            return Some(Change::Key {
                quorum: 0,
                voters: Names::new(),
            });
        }
        let spare = usize::try_from(self.quorum).unwrap_or(usize::MAX);
        if spare > 0 {
            let leaving: Names = gone.into_iter().take(spare).collect();
            let names = &self.names - &leaving;
            let count = self.count_for(&names);
            return Some(Change::Names { count, names });
        }
        self.key_without(&gone)
    }

    /// Adds new standbys: to `synchronous_standby_names` first if more acknowledgements are wanted, otherwise to
    /// `/sync` first.
    fn add_new(&self) -> Option<Change> {
        let new = &self.active - &self.names;
        if new.is_empty() {
            return None;
        }
        if self.names.is_empty() {
            return self.take_all_active();
        }
        let missing = self.wanted.saturating_sub(self.count);
        if missing > 0 {
            let taken = usize::try_from(missing).unwrap_or(usize::MAX);
            let names: Names = self
                .names
                .iter()
                .cloned()
                .chain(new.into_iter().take(taken))
                .collect();
            let count = self.count_for(&names);
            return Some(Change::Names { count, names });
        }
        Some(self.key(&self.voters | &new, self.count))
    }

    /// Applies a new `synchronous_node_count`: an increase in PostgreSQL first, a decrease in `/sync` first.
    fn recount(&self) -> Option<Change> {
        let wanted = self.wanted.min(size(&self.names));
        if self.count < wanted {
            return Some(Change::Names {
                count: wanted,
                names: self.names.clone(),
            });
        }
        if self.count == wanted {
            return None;
        }
        if self.quorum < size(&self.voters).saturating_sub(wanted) {
            return Some(self.key(self.voters.clone(), wanted));
        }
        Some(Change::Names {
            count: wanted,
            names: self.names.clone(),
        })
    }
}

/// The next step in mode `quorum`, in the same manner as [`super::sync::step_on`].
pub fn step_quorum(input: &SyncInput<'_>, memory: &mut SyncMemory) -> SyncStep {
    let unclear = memory.unclear(input);
    unclear.unwrap_or_else(|| input.confined(next_step(input, memory)))
}

fn next_step(input: &SyncInput<'_>, memory: &mut SyncMemory) -> SyncStep {
    let SyncInput {
        me, view, config, ..
    } = *input;
    let in_force = InForce::read(input);
    if !keeps_key(&view.sync, me) {
        if view.sync.is_active() {
            memory.took_key(input.now);
        }
        return take_key(view, me, &in_force);
    }
    if let Some(step) = memory.drop_barred(input, &in_force) {
        return step;
    }
    let able = memory.able(input);
    let mut active = Names::new();
    for candidate in &able {
        if !candidate.nofailover || size(&active) < config.synchronous_node_count.max(1) {
            active.insert(candidate.name.clone());
        }
    }
    let for_sites = memory.wait_for_wanted(input, &able);
    if let Some(step) = for_sites.or_else(|| input.join_first(&active, &in_force)) {
        return step;
    }
    if in_force.blocked && !view.sync.standbys.is_empty() {
        // The placeholder standby name has blocked all commits, so `/sync` is still correct.
        let voters = key_names(view);
        let count = size(&voters).saturating_sub(view.sync.quorum).max(1);
        return SyncStep::SetNames(render(&voters, count, Form::Any));
    }
    if able.is_empty()
        && let Some(step) =
            keep_strictly(input, &in_force).or_else(|| memory.wait_for_return(input))
    {
        return step;
    }
    let wanted = input.wanted_of(&active, &in_force);
    let counted = able
        .iter()
        .filter(|c| active.contains(&c.name) && in_force.names.contains(&c.name));
    let (proven, waiting): (Vec<_>, Vec<_>) = counted.partition(|c| memory.proves(input, c));
    let state = QuorumState {
        voters: key_names(view),
        quorum: view.sync.quorum,
        names: in_force.names.clone(),
        count: in_force.count,
        active,
        confirmed: u32::try_from(proven.len()).unwrap_or(u32::MAX),
        wanted,
    };
    let nobody_back = !state.names.is_empty() && state.names.is_disjoint(&state.active);
    if nobody_back && memory.took_key_within(input.now, RECONNECT_TIME) {
        return SyncStep::Wait(SyncWait::NoStandby);
    }
    match next_change(&state) {
        Some(Change::Key { quorum, voters }) => write_key(voters, quorum),
        Some(Change::Names { count, names }) => SyncStep::SetNames(text(input, &names, count)),
        None if !in_force.is(&state.names, state.count, Form::Any) => {
            SyncStep::SetNames(text(input, &state.names, state.count))
        }
        None if !waiting.is_empty() => SyncStep::Wait(SyncWait::Proof(
            waiting.into_iter().map(|c| c.name.clone()).collect(),
        )),
        None => SyncStep::Settled,
    }
}

/// Renders `synchronous_standby_names`, which is never empty in strict mode.
fn text(input: &SyncInput<'_>, names: &Names, count: u32) -> String {
    if names.is_empty() && input.config.synchronous_mode_strict {
        return placeholder();
    }
    render(names, count, Form::Any)
}

/// A new primary names itself as leader in `/sync`, and the old leader becomes a voter. The key's guarantee still
/// holds, because both have every acknowledged commit.
fn take_key(view: &ClusterView, me: &MemberName, in_force: &InForce) -> SyncStep {
    let voters = electors(view, me);
    if in_force.names.is_empty() && !voters.is_empty() && !in_force.blocked {
        let count = size(&voters).saturating_sub(view.sync.quorum).max(1);
        return SyncStep::SetNames(render(&voters, count, Form::Any));
    }
    write_key(voters, view.sync.quorum)
}

/// The leader and the voters of `/sync`, without `me`.
fn electors(view: &ClusterView, me: &MemberName) -> Names {
    let mut names = key_names(view);
    names.extend(view.sync.leader.as_ref().map(|l| spelled(view, l.as_str())));
    names.retain(|name| !me.same_standby(name));
    names
}

/// The `synchronous_standby_names` that a candidate sets before its promotion. `/sync` is unchanged until afterwards,
/// so that it still shows which members hold the acknowledged commits.
pub fn pre_promotion(view: &ClusterView, me: &MemberName, strict: bool) -> String {
    let names = electors(view, me);
    if names.is_empty() {
        return if strict { placeholder() } else { String::new() };
    }
    let count = size(&names)
        .saturating_sub(view.sync.quorum)
        .max(u32::from(strict));
    if count == 0 {
        String::new()
    } else {
        render(&names, count, Form::Any)
    }
}

/// The voters and the quorum that `/sync` needs before our promotion, if a voter [may have
/// diverged](super::sync::may_have_diverged). We have every commit, so the votes of all remaining voters suffice.
pub fn without_diverged(view: &ClusterView, me: &MemberName) -> Option<(Vec<String>, u32)> {
    let listed = key_names(view).into_iter();
    let (diverged, mut voters): (Names, Names) =
        listed.partition(|name| super::sync::may_have_diverged(view, me, name));
    voters.insert(me.as_str().to_owned());
    let quorum = view.sync.quorum.min(size(&voters) - 1);
    (!diverged.is_empty()).then(|| (voters.into_iter().collect(), quorum))
}

/// Whether the leader in `/sync` was promoted last, and so has every acknowledged commit. A later primary may have
/// acknowledged commits and lost etcd before it updated the key.
pub fn names_last_primary(view: &ClusterView) -> bool {
    let promoted = view.last_promotion().and_then(|(_, by)| by);
    (view.sync.leader.as_ref().zip(promoted)).is_some_and(|(leader, by)| leader.same_standby(by))
}

#[cfg(test)]
mod tests;
