//! Damaged pages: how they arise, are found and are repaired, and the invariants about them.
//!
//! Damage is a condition, not a fault. It excuses no failover and no wait, so all other checks apply unchanged.

use super::clock::{MS, SEC, T};
use super::faults::Kind;
use super::network::Plane;
use super::run::Plan;
use super::world::{Ev, World};
use crate::trace::Tag;
use proto::config::SyncMode;
use proto::core::judge::damage::is_damaged;
use proto::core::seen::{DataDir, Job, LastReinit, StopMode, StopReason, Upstream};

/// How long after its confirmation all members know of the damage.
const PUBLISHED: T = 2 * SEC;

/// The pages on a member's disk.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Pages {
    #[default]
    Sound,
    /// Nothing has read the damaged page yet.
    Damaged,
    /// The agent has confirmed it.
    Confirmed,
}

/// A page that is damaged during a schedule.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Damage {
    pub node: usize,
    pub at: T,
    /// When a query reads it, and when its table is rewritten, both after `at`.
    pub read: Option<T>,
    pub rewritten: Option<T>,
}

impl Damage {
    /// Damage that is known from the start, and stays.
    pub fn known(node: usize) -> Self {
        Self {
            node,
            at: 0,
            read: Some(0),
            rewritten: None,
        }
    }
}

impl Plan {
    /// In one of `one_in` plans, up to three members get damaged pages, before the faults or among them.
    pub fn with_damage(mut self, one_in: u64) -> Self {
        let rng = &mut fastrand::Rng::with_seed(self.seed ^ 0xda3a);
        if one_in == 0 || rng.u64(0..one_in) > 0 || self.birth {
            return self;
        }
        // The faults meet the publication, the repair or its end.
        let delay = rng.u64(0..8_000) * MS;
        self.faults.iter_mut().for_each(|fault| fault.at += delay);
        let end = self.faults.iter().map(|fault| fault.at + fault.lasts).max();
        let end = end.unwrap_or(0) + MS;
        let count = [1, 1, 1, 2, 2, 3][rng.usize(0..6)];
        for damage in self.conditions.damage.iter_mut().take(count) {
            let known = Damage::known(rng.usize(0..self.shape.nodes));
            *damage = Some(match rng.bool() {
                true => known,
                false => Damage {
                    at: rng.u64(0..end),
                    read: (rng.u32(0..4) > 0).then(|| rng.u64(0..3_000) * MS),
                    rewritten: rng.bool().then(|| rng.u64(3_000..12_000) * MS),
                    ..known
                },
            });
        }
        self.with_auto_reinit(2)
    }
}

impl World {
    /// Schedules the damage of the conditions from now on.
    pub fn plan_damage(&mut self) {
        for damage in self.conditions.damage.into_iter().flatten() {
            let steps = [
                (Some(0), Pages::Damaged),
                (damage.read.map(|read| read + MS), Pages::Confirmed),
                (damage.rewritten, Pages::Sound),
            ];
            for (after, pages) in steps {
                if let Some(after) = after {
                    self.after(
                        damage.at + after,
                        Ev::Pages {
                            n: damage.node,
                            pages,
                        },
                    );
                }
            }
        }
    }

    /// Takes one step from sound to damaged to confirmed, or back to sound.
    pub fn change_pages(&mut self, n: usize, pages: Pages) {
        let disk = &mut self.nodes[n].disk;
        let mark = match (disk.pages, pages) {
            _ if disk.dir != DataDir::Initialised => return,
            (Pages::Sound, Pages::Damaged) => "page-damaged",
            (Pages::Damaged, Pages::Confirmed) => "damage-confirmed",
            (Pages::Damaged | Pages::Confirmed, Pages::Sound) => "table-rewritten",
            _ => return,
        };
        disk.pages = pages;
        self.checks.pages_changed_at = self.now;
        self.trace.reach(mark);
        self.tell(n, Tag::Fault, || mark.into());
        self.probe_now(n);
    }

    /// Whether a base backup can read this member whole. If not, its agent finds the page.
    pub fn is_read_whole(&mut self, source: usize) -> bool {
        if self.nodes[source].disk.pages == Pages::Sound {
            return true;
        }
        self.trace.reach("clone-meets-damage");
        self.change_pages(source, Pages::Confirmed);
        false
    }

    /// After the faults, an operator repairs the tables of the leader, without which no member can be cloned from it.
    pub fn operator_repairs_the_leader(&mut self) {
        if let Some(n) = self.lock_holder() {
            self.change_pages(n, Pages::Sound);
        }
    }

    /// Whether this standby has damage that `garden.auto_reinit` must repair.
    pub fn awaits_repair(&self, n: usize, leader: usize) -> bool {
        self.nodes[n].disk.pages == Pages::Confirmed
            && self.config.native.auto_reinit
            // The default wait outlasts a schedule.
            && self.config.native.auto_reinit_after.0 * MS <= 2 * SEC
            && self.config.standby_cluster.is_none()
            && self.nodes[n].last_reinit == LastReinit::Never
            && self.nodes.iter().filter(|node| !node.is_copy).count() > 2
            && n != leader
    }

    /// Judges a job by what its agent knew when it ordered the job.
    pub fn check_against_damage(&mut self, n: usize, job: &Job) {
        let node = &self.nodes[n];
        let agent = node.agent.as_ref().filter(|_| !node.patroni);
        let Some(view) = agent.and_then(|agent| agent.o.dcs.view.as_ref()) else {
            return;
        };
        let leader_is_damaged = view
            .leader_name()
            .is_some_and(|name| is_damaged(view, name));
        let spreads = |source: &Upstream| matches!(source, Upstream::Member { name, .. } if is_damaged(view, name) && Some(name) != view.leader_name());
        let promotes_damage = view.failover.as_ref().is_some_and(|request| {
            !request.accept_damage
                && request
                    .candidate
                    .as_ref()
                    .is_some_and(|name| is_damaged(view, name))
        });
        let has_data = agent.is_some_and(|agent| agent.o.postgres.data_dir.may_be_last_copy());
        let broken = match job {
            Job::Stop {
                why: StopReason::Switchover,
                mode: StopMode::Fast,
                ..
            } if promotes_damage => "switches over to a damaged member",
            Job::Clone {
                source: Some(source),
                ..
            }
            | Job::Reinitialize { source, .. }
                if spreads(source) =>
            {
                "clones a damaged standby"
            }
            Job::Reinitialize { request: None, .. } if leader_is_damaged && has_data => {
                "removes its data beside a damaged leader"
            }
            _ => return,
        };
        self.fail(format!("damage: n{n} {broken}"));
    }

    /// Called before a member removes its data.
    pub fn check_last_sound_copy(&mut self, n: usize) {
        let copies = self.nodes.iter().enumerate();
        let copies = copies.filter(|(m, node)| *m != n && node.disk.dir == DataDir::Initialised);
        let pages = Vec::from_iter(copies.map(|(_, node)| node.disk.pages));
        if !pages.is_empty() && !pages.contains(&Pages::Sound) {
            self.fail(format!(
                "damage: n{n} removes its data, although every other copy is damaged"
            ));
        }
    }

    /// Called before a promotion. After the plain loss of a leader, a damaged standby must not win against a sound one with
    /// the same WAL. Where one standby can take over alone, it does not wait for the other.
    pub fn check_promoted_pages(&mut self, n: usize) {
        let [fault] = &self.faults[..] else { return };
        let is_plain = fault.kind == Kind::PowerLoss
            && self.promotions == 0
            && self.checks.pages_changed_at + PUBLISHED < self.checks.changed_at
            && !self.hits.is_empty()
            && self.conditions.checkpoint == 0
            && self.conditions.distant.is_none()
            && self.config.synchronous_mode != SyncMode::On
            && self.config.synchronous_node_count == 1;
        let (mine, sync) = (&self.nodes[n].disk, self.sync_key());
        let is_better = |m: usize| {
            let (node, theirs) = (&self.nodes[m], &self.nodes[m].disk);
            theirs.pages == Pages::Sound
                && node.last_reinit == LastReinit::Never
                && self.is_fit(m)
                && self.net.both(Plane::Agent, n, m)
                && (theirs.branch, theirs.replay) == (mine.branch, mine.flush)
                && (!sync.is_active() || sync.lists(&self.names[m]))
        };
        if is_plain && mine.pages == Pages::Confirmed && (0..self.nodes.len()).any(is_better) {
            self.fail(format!(
                "damage: n{n} is promoted beside a sound standby with the same WAL"
            ));
        }
    }
}
