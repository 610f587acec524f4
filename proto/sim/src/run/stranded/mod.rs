//! A schedule whose last faults do not end by themselves. If writes stop, an operator takes the steps that
//! `gardenctl explain` prints. They must bring writes back, and lose no more than they say (L15).

mod actions;
mod facts;
mod plans;

pub use actions::STEPS;

use super::Plan;
use crate::checks::is_clear_cut;
use crate::clock::{SEC, T, nanos};
use crate::faults::{Fault, Kind};
use crate::mutation::Mutation;
use crate::network::{ETCD, MAX, Plane};
use crate::trace::Tag;
use crate::world::World;
use garden_report::overview::way_out::{self, Action, Goal, MayLose, Step};
use garden_report::rest::confirmation::Unconfirmed;

/// How often the operator reads the advice. Each lost member, etcd and the pause may need a step or two.
const ROUNDS_MAX: usize = 24;

/// Writes count as stopped after this time without a commit.
const SILENCE: T = 3 * SEC;

/// Counts the schedules that end because the advised failover is one that L15 excludes.
pub const FAILOVER_EXCLUDED: &str = "advice: a failover that L15 excludes";

/// Which steps the operator finds possible. The last step always is. By default, no other is, apart from a restart.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Operator {
    /// Reads the advice seconds after the last fault, while keys have not expired and elections run.
    pub is_early: bool,
    pub waits: bool,
    pub resumes: bool,
    /// One bit for each member that can be repaired.
    pub repairs: u8,
}

impl Operator {
    pub const IMPATIENT: Self = Self {
        is_early: false,
        waits: false,
        resumes: false,
        repairs: 0,
    };

    pub fn random(rng: &mut fastrand::Rng) -> Self {
        Self {
            is_early: rng.u32(0..4) == 0,
            waits: rng.bool(),
            resumes: rng.u32(0..4) > 0,
            repairs: if rng.u32(0..3) == 0 { 0 } else { rng.u8(..) },
        }
    }
}

/// Faults that leave a cluster to its operator. With the others it is not defined whether a member can be promoted.
fn may_last(fault: &Fault) -> bool {
    use Kind::*;
    let of_etcd = [EtcdWiped, EtcdDown, EtcdFull, RecordGarbled];
    let of_members = [Batch, DiskHangs, PostmasterStopped, DataHidden, NoSync];
    is_clear_cut(fault.kind)
        || of_etcd.contains(&fault.kind)
        || of_members.contains(&fault.kind)
        || matches!(fault.kind, Pause | StartedAlone)
}

impl Plan {
    /// Whether the faults that last when the last one begins are left to the operator.
    pub(super) fn strands(&self) -> bool {
        self.conditions.stranded
            && !self.shape.is_standby_cluster()
            && self.faults.iter().all(may_last)
    }
}

/// An operator at work.
struct Shift<'w> {
    world: &'w mut World,
    operator: Operator,
    /// How long a step may take to bring writes back.
    limit: T,
    /// How long the keys of lost members remain.
    expiry: T,
    /// Until then, the facts may not show the last fault.
    settled_at: T,
    taken: Vec<Step>,
    /// The number of acknowledged commits, and when it last grew.
    acks: (u64, T),
    /// What each agent would know about commits that wait.
    unconfirmed: [Unconfirmed; MAX],
}

pub(super) fn run(world: &mut World, plan: &Plan) {
    world.conditions.unattended = false;
    world.run_for(plan.faults.iter().map(|fault| fault.at).max().unwrap_or(0) + 1);
    world.faults_last = true;
    let ttl = nanos(world.config.timing.ttl());
    let neighbours = plan.waits_for_neighbours(nanos(world.config.native.patience.duration()));
    let work = 2 * plan.conditions.checkpoint + 4 * plan.conditions.promotion;
    let mut shift = Shift {
        operator: plan.conditions.operator,
        limit: world.patience() + 2 * ttl + work + neighbours,
        expiry: ttl + 10 * SEC,
        settled_at: world.now + ttl + 10 * SEC,
        taken: Vec::new(),
        acks: (world.checks.acks, world.now),
        unconfirmed: [Unconfirmed::default(); MAX],
        world,
    };
    let is_early = shift.operator.is_early;
    shift.watch(shift.expiry, |shift| is_early && !shift.takes_writes());
    shift.follow_advice();
}

impl Shift<'_> {
    fn follow_advice(&mut self) {
        let mut has_waited = false;
        for _ in 0..ROUNDS_MAX {
            let Some(goal) = self.goal().filter(|_| self.world.failed.is_none()) else {
                return;
            };
            let facts = self.facts();
            let steps = self.world.mistaken_advice(way_out::steps(&facts, goal));
            let text = way_out::sentences(&facts, &steps);
            self.world.note(Tag::Check, || format!("advice: {text}"));
            let step = self.choose(&steps);
            match step.filter(|step| !self.is_excluded(step)) {
                Some(step) => self.take(step),
                // The facts may be changing.
                None if !has_waited => self.watch(self.limit, Self::takes_writes),
                None if step.is_some() => return self.world.cover(FAILOVER_EXCLUDED),
                None => return self.fail(&format!("no step is left in \"{text}\"")),
            }
            has_waited = step.is_none_or(|step| !self.taken.contains(step));
        }
        self.fail("the advice does not end");
    }

    fn goal(&self) -> Option<Goal> {
        let world = &*self.world;
        if !self.takes_writes() {
            return Some(Goal::Writes);
        }
        let is_well = world.leader().is_ok_and(|n| world.is_fit(n)) && world.etcd_works();
        (world.config.pause && self.operator.resumes && is_well).then_some(Goal::EndOfPause)
    }

    /// The first step that is possible, and that the operator has not taken yet.
    fn choose<'s>(&self, steps: &'s [Step]) -> Option<&'s Step> {
        let open = || {
            let steps = steps.iter();
            steps.filter(|step| !self.taken.contains(*step))
        };
        let possible = open().find(|step| self.is_possible(&step.action));
        possible.or_else(|| open().next_back())
    }

    /// No request overrides `pre_promote`, and a leader that holds the lock must reach the candidate.
    fn is_excluded(&self, step: &Step) -> bool {
        let Action::Failover { candidate, .. } = &step.action else {
            return false;
        };
        let (world, n) = (&*self.world, actions::machine(candidate));
        let reaches = |leader: usize| {
            world.net.both(Plane::Agent, leader, n) && world.net.both(Plane::Etcd, leader, ETCD)
        };
        world.nodes[n].script_fails + world.nodes[n].refuse_promotions > 0
            || !world.lock_holder().is_none_or(reaches)
    }

    fn take(&mut self, step: &Step) {
        self.world.cover("operator-follows-advice");
        self.world.cover(actions::name(&step.action));
        self.world.note(Tag::Check, || format!("takes {step:?}"));
        self.taken.push(step.clone());
        // Such a fault would begin only after the advice, on the member that takes the lock.
        let nodes = self.world.nodes.iter_mut();
        nodes.for_each(|node| node.cut_after_write = 0);
        let safe = self.safe_commits(step.may_lose);
        step.verify.iter().for_each(|verify| self.verify(verify));
        self.execute(step);
        let began = self.world.now;
        let promotes = matches!(step.action, Action::Failover { .. });
        // After a repair, the advice says whether to wait any longer.
        let is_long = promotes || matches!(step.action, Action::Wait(_));
        let limit = if is_long { self.limit } else { self.expiry };
        let mut primary_for = 0;
        self.watch(limit, |shift| {
            primary_for += T::from(shift.world.leader_is_announced()) * SEC;
            let works = shift.world.now >= began + 2 * SILENCE && shift.takes_writes();
            works || primary_for > shift.expiry
        });
        self.world.checks.accepts_loss = false;
        if promotes && primary_for == 0 && self.world.primary().is_none() {
            match began < self.settled_at {
                true => drop(self.taken.pop()),
                false => self.fail("the failover has left no primary"),
            }
        }
        let world = &*self.world;
        let primary = world.leader().ok().filter(|_| self.takes_writes());
        let is_lost =
            |place: &&(usize, u64)| primary.is_some_and(|n| !world.node_holds(n, **place));
        if let Some(place) = safe.iter().find(is_lost) {
            self.fail(&format!("the commit at {place:?} is lost"));
        }
    }

    /// Excuses the commits that the step may lose. If it may lose none, returns those that the last primary has. S3
    /// protects the synchronous ones in any case.
    fn safe_commits(&mut self, may_lose: MayLose) -> Vec<(usize, u64)> {
        let world = &mut *self.world;
        match may_lose {
            MayLose::Nothing => {
                let acknowledged = world.commits.iter().filter(|c| c.acked_at.is_some());
                let places = acknowledged.map(|commit| (commit.branch, commit.lsn));
                let last = world.checks.last_primary();
                let has = |place: &(usize, u64)| last.is_some_and(|n| world.node_holds(n, *place));
                return places.filter(has).collect();
            }
            MayLose::Asynchronous => {}
            MayLose::Synchronous | MayLose::Everything => {
                world.commits.iter_mut().for_each(|c| c.strict = false);
                world.checks.accepts_loss = true;
            }
        }
        Vec::new()
    }

    /// Whether commits succeed on a server that passes the health check.
    fn takes_writes(&self) -> bool {
        self.world.now < self.acks.1 + SILENCE && self.world.leader_is_announced()
    }

    /// Lets time pass, until the condition holds or the limit is reached.
    fn watch(&mut self, limit: T, mut is_done: impl FnMut(&Self) -> bool) {
        let end = self.world.now + limit;
        while self.world.now < end && self.world.failed.is_none() {
            self.world.run_for(SEC);
            if self.world.checks.acks > self.acks.0 {
                self.acks = (self.world.checks.acks, self.world.now);
            }
            for (node, known) in self.world.nodes.iter().zip(&mut self.unconfirmed) {
                let agent = node.agent.as_ref();
                *known = agent.map_or_else(Unconfirmed::default, |a| known.after(&a.o.postgres));
            }
            if is_done(self) {
                return;
            }
        }
    }

    fn fail(&mut self, what: &str) {
        let why = self.world.leader().err().unwrap_or_default();
        let taken: Vec<&Action> = self.taken.iter().map(|step| &step.action).collect();
        self.world
            .fail(format!("L15: after {taken:?}, {what}; {why}"));
    }
}

impl World {
    fn leader_is_announced(&self) -> bool {
        // In pause, a member that has lost etcd reports the role of its server.
        let is_blind = |n: usize| {
            let agent = self.nodes[n].agent.as_ref();
            agent.is_some_and(|a| a.s.cluster.pause && !a.o.dcs.confirmed) && self.answers_rest(n)
        };
        let passes = |n: usize| self.announced(n) || is_blind(n);
        (0..self.nodes.len()).any(|n| self.nodes[n].pg.writable() && passes(n))
    }

    fn etcd_works(&self) -> bool {
        self.store.down + self.store.full == 0
    }

    /// Applies the mutation to the advice.
    fn mistaken_advice(&self, mut steps: Vec<Step>) -> Vec<Step> {
        match self.mutation {
            Some(Mutation::AdviceHidesLoss) => {
                let hide =
                    |step: &mut Step| step.may_lose = step.may_lose.min(MayLose::Asynchronous);
                steps.iter_mut().for_each(hide);
            }
            Some(Mutation::AdviceDeniesLoss) => {
                let resumes = steps.iter_mut().filter(|s| s.action == Action::Resume);
                resumes.for_each(|step| step.may_lose = MayLose::Nothing);
            }
            Some(Mutation::AdviceUnverified) => steps.iter_mut().for_each(|s| s.verify = None),
            Some(Mutation::AdviceEndsEarly) => steps.retain(|step| {
                !matches!(
                    step.action,
                    Action::RepairStandby(_) | Action::AllowCommitsAlone
                )
            }),
            _ => {}
        }
        steps
    }
}
