//! Runs one seed: a healthy cluster, then faults, then a period without faults in which the cluster must recover.

mod conditions;
mod foreigners;
mod lasting;
mod measurements;
mod older_disks;
mod plan;
pub mod presets;
mod shape;
mod stranded;
mod unattended;

pub use conditions::Conditions;
pub use lasting::{Archive, Crowd, Lasting};
pub use plan::Plan;
pub use shape::Shape;
pub use stranded::{FAILOVER_EXCLUDED, Operator, STEPS};

use super::clock::{SEC, T, nanos};
use super::faults::{Fault, Kind};
use super::poolers::Bouncer;
use super::world::World;
use crate::trace::Trace;
use proto::core::seen::DataDir;
use std::collections::BTreeMap;

/// The result of a run.
#[derive(Clone, Debug, Default)]
pub struct Outcome {
    pub failed: Option<String>,
    /// Whether the failure is one of [`crate::defects::OPEN`].
    pub failure_is_known: bool,
    pub trace: Trace,
    pub promotions: u32,
    pub events: u64,
    pub acks: u64,
    pub strict_acks: u64,
    /// The acknowledged commits that the last primary lacks.
    pub lost: usize,
    pub time: T,
    /// The primary at the end, its timeline, and the epoch of the lease record.
    pub leader: Option<usize>,
    pub timeline: u32,
    pub epoch: u64,
    /// The longest time between two acknowledged commits.
    pub pause: T,
    /// The time from the start of the schedule until the last primary became writable.
    pub writable_after: T,
}

impl Outcome {
    /// The failure, unless it is a known open defect.
    pub fn new_failure(&self) -> Option<String> {
        self.failed.clone().filter(|_| !self.failure_is_known)
    }

    /// How often a rule decided, or a marked situation occurred.
    pub fn count(&self, what: &str) -> u64 {
        let same = self.trace.reached.iter().filter(|(id, _)| *id == what);
        same.map(|(_, count)| count).sum()
    }

    pub fn reached(&self, what: &str) -> bool {
        self.count(what) > 0
    }
}

/// A cache of healthy clusters, one for each cluster configuration (`Shape`).
#[derive(Default)]
pub struct Nursery {
    healthy: BTreeMap<Shape, World>,
    poolers: Vec<Bouncer>,
}

impl Nursery {
    /// Creates clusters whose agents pause these poolers during planned changes.
    pub fn with_poolers(poolers: Vec<Bouncer>) -> Self {
        Self {
            poolers,
            ..Self::default()
        }
    }

    /// The first leader of a cluster of this shape.
    pub fn primary(&mut self, shape: &Shape) -> usize {
        let world = self.cluster(shape);
        world
            .ok()
            .and_then(|world| world.lock_holder())
            .unwrap_or(0)
    }

    pub fn cluster(&mut self, shape: &Shape) -> Result<World, String> {
        // These settings do not affect the bootstrap, so they are applied to the cached cluster afterwards.
        let plain = Shape {
            rewind: true,
            wipe: true,
            ..shape.clone()
        };
        let mut world = match self.healthy.get(&plain) {
            Some(world) => world.clone(),
            None => {
                let mut world = grow(&plain, 1, false).map_err(|w| w.failed.unwrap_or_default())?;
                if !self.poolers.is_empty() {
                    world.add_poolers(&self.poolers);
                }
                self.healthy.insert(plain, world.clone());
                world
            }
        };
        world.may_repair(shape.rewind, shape.wipe);
        Ok(world)
    }
}

/// Bootstraps a cluster, and runs it until it is healthy.
pub fn grow(shape: &Shape, seed: u64, told: bool) -> Result<World, Box<World>> {
    let mut world = World::new(seed, shape.nodes, shape.document());
    world.trace.told = told;
    world.may_repair(shape.rewind, shape.wipe);
    let end = 90 * SEC;
    while world.failed.is_none() {
        world.run_for(SEC);
        match world.unsettled().or_else(|| world.missing_logical_slot()) {
            None => {
                // A single member gets its longer lease only after a while.
                let alone = shape.nodes == 1;
                world.run_for(if alone { 15 * SEC } else { 3 * SEC });
                if world.failed.is_none() && world.unsettled().is_none() {
                    return Ok(world);
                }
            }
            Some(why) if world.now >= end => world.fail(format!("L0: not healthy: {why}")),
            Some(_) => {}
        }
    }
    Err(Box::new(world))
}

/// Runs a plan. A panic, of the core or of the simulator, is a failure like others.
pub fn run(plan: &Plan, nursery: &mut Nursery, told: bool) -> Outcome {
    let caught = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| {
        run_plan(plan, nursery, told)
    }));
    caught.unwrap_or_else(|panic| {
        let text = panic.downcast_ref::<String>().cloned();
        let text = text.or_else(|| panic.downcast_ref::<&str>().map(|s| (*s).to_owned()));
        Outcome {
            failed: Some(format!("panic: {}", text.unwrap_or_default())),
            ..Outcome::default()
        }
    })
}

fn run_plan(plan: &Plan, nursery: &mut Nursery, told: bool) -> Outcome {
    let mut world = match prepare(plan, nursery, told) {
        Ok(world) => world,
        Err((world, failed)) => return outcome(*world, Some(failed)),
    };
    world.rng = fastrand::Rng::with_seed(plan.seed);
    world.mutation = plan.mutation;
    world.archives = plan.archive;
    world.trace = Trace {
        told,
        ..Trace::default()
    };
    world.promotions = 0;
    world.checks.longest_pause = 0;
    world.slow_down(plan.conditions.fencing);
    world.plan_faults(&plan.faults);
    let began = world.now;
    let ends = plan.faults.iter().map(|f| f.at + f.lasts);
    let end = began + ends.max().unwrap_or(0) + SEC;
    let (more, unaided) = (more_patience(&world, plan), !needs_an_operator(plan));
    world.checks.writes_due_from = began;
    world.conditions = plan.conditions;
    world.net.later = plan.conditions.etcd_later;
    world.conditions.unattended &= unaided;
    if plan.strands() {
        stranded::run(&mut world, plan);
        return outcome(world, None);
    }
    world.plan_damage();
    while (world.now < end || !world.hits.is_empty()) && world.failed.is_none() {
        let left = end.saturating_sub(world.now);
        world.run_for(if left == 0 { SEC } else { left.min(SEC) });
        if unaided {
            world.expect_writes(more);
            world.look_for_harm();
        }
    }
    open_grant(&mut world, plan);
    if world.failed.is_none() {
        world.heal();
        settle(&mut world, plan);
    }
    let time = world.now - began;
    let writable_since = world
        .primary()
        .and_then(|n| world.nodes[n].pg.writable_since);
    let mut outcome = outcome(world, None);
    outcome.time = time;
    outcome.writable_after = writable_since.map_or(0, |at| at.saturating_sub(began));
    outcome
}

/// The initial state of a run: a healthy cluster, or one that is not bootstrapped yet.
fn prepare(plan: &Plan, nursery: &mut Nursery, told: bool) -> Result<World, (Box<World>, String)> {
    if plan.birth {
        let mut world = World::new(plan.seed, plan.shape.nodes, plan.shape.document());
        world.may_repair(plan.shape.rewind, plan.shape.wipe);
        return Ok(world);
    }
    nursery.cluster(&plan.shape).map_err(|why| {
        let failed = format!("{:?} does not come up: {why}", plan.shape);
        let world = grow(&plan.shape, 1, told).map_or_else(|world| world, Box::new);
        (world, failed)
    })
}

fn outcome(world: World, failed: Option<String>) -> Outcome {
    let leader = world.leader().ok();
    let lost = leader.map_or(0, |n| {
        let acknowledged = world.commits.iter().filter(|c| c.acked_at.is_some());
        acknowledged
            .filter(|c| !world.node_holds(n, (c.branch, c.lsn)))
            .count()
    });
    Outcome {
        leader,
        lost,
        timeline: leader.map_or(0, |n| world.branches[world.nodes[n].disk.branch].tli),
        epoch: world.record().map_or(0, |record| record.epoch.0),
        failed: world.failed.or(failed),
        failure_is_known: world.failure_is_known,
        promotions: world.promotions,
        events: world.events,
        acks: world.checks.acks,
        pause: world.checks.longest_pause,
        strict_acks: world.checks.strict_acks,
        time: world.now,
        writable_after: 0,
        trace: world.trace,
    }
}

/// Whether the plan has faults after which the cluster may need an operator, who acts when the faults have ended.
fn needs_an_operator(plan: &Plan) -> bool {
    use Kind::*;
    let kinds = [EtcdWiped, EtcdRestored, PromotedByHand];
    plan.birth || kinds.into_iter().any(|kind| plan.has(kind))
}

/// The time that this plan may need to get a primary, in addition to that of a normal failover.
fn more_patience(world: &World, plan: &Plan) -> T {
    let ttl = nanos(world.config.timing.ttl());
    // Extra time for the backoff after each refused promotion, for the bootstrap, and for the wait before an election.
    let kinds = plan.faults.iter().map(|fault| fault.kind);
    let refused = kinds.filter(|kind| *kind == Kind::PromotionRefused).count() as u64 * ttl;
    let failing = if plan.has(Kind::JobFails) {
        10 * SEC
    } else {
        0
    };
    let birth = if plan.birth { 40 * SEC } else { 0 };
    // A lease or a failsafe grant from the previous settings may still be valid.
    let longer = [Kind::Patience, Kind::FailsafeMode, Kind::Patroni, Kind::Ttl];
    // A failover takes a dozen requests, one after the other.
    let late = u64::from(plan.has(Kind::EtcdLate)) * (20 * SEC + 24 * plan.conditions.etcd_later);
    let longer = longer.into_iter().filter(|kind| plan.has(*kind)).count() as u64;
    let changed = (longer + u64::from(plan.has(Kind::Ttl))) * 2 * ttl;
    // Guarantee S2x: members wait for `ttl` after `/record` was deleted.
    let deleted = u64::from(plan.has(Kind::RecordDeleted) || plan.has(Kind::RecordGarbled)) * ttl;
    // An operator may have to accept the older data.
    let reverted = u64::from(plan.has_older_disks()) * 30 * SEC;
    // A name that a foreign client has used confirms nothing for `ttl` after that client has gone.
    let barred = u64::from(plan.has(Kind::Foreigner) && world.config.synchronous_mode_strict) * ttl;
    // The aborted promotions take less than twice as long as the one that ends, and each is followed by an election.
    let slow = 4 * plan.conditions.promotion;
    let neighbours = plan.waits_for_neighbours(nanos(world.config.native.patience.duration()));
    reverted
        + neighbours
        + slow
        + barred
        + deleted
        + refused
        + failing
        + birth
        + changed
        + late
        + 2 * u64::from(plan.shape.backoff) * SEC
}

/// L5: in failsafe mode, an outage of etcd alone must not stop the primary.
fn open_grant(world: &mut World, plan: &Plan) {
    let away = |f: &Fault| matches!(f.kind, Kind::EtcdDown | Kind::EtcdLeaderChange);
    let alone = !plan.faults.is_empty() && plan.faults.iter().all(away);
    if plan.shape.failsafe && alone && !plan.birth && world.leader_lost() {
        world
            .fail("L5: etcd was away, and the primary went although everybody had granted it time");
    }
}

/// Checks the guarantees L1, L2 and L7 after the faults have ended.
fn settle(world: &mut World, plan: &Plan) {
    // Recovery, replay and copies do not count, up to a limit that exposes work which is repeated for ever.
    let mut allowance = 20 * plan.conditions.checkpoint + 60 * SEC;
    let mut took = 0;
    let wiped = plan.has(Kind::EtcdWiped) || plan.has(Kind::EtcdRestored);
    // After a loss of etcd the last primary waits until the old etcd's leases have expired, or an operator decides.
    let quarantine = if wiped {
        nanos(world.config.timing.ttl()) + 5 * SEC
    } else {
        0
    };
    // An operator is also needed if the bootstrap was interrupted before the cluster's keys were written.
    let looks = if plan.birth {
        nanos(world.config.timing.ttl()) + 5 * SEC
    } else {
        quarantine
    };
    let nameless = wiped || plan.birth;
    let archiver = plan.conditions.lasting.archive.delays_rejoining();
    let first = world.patience() + more_patience(world, plan) + 2 * quarantine + archiver;
    let all = first + 45 * SEC;
    let mut leader_since = None;
    while world.failed.is_none() {
        world.run_for(SEC);
        if !needs_an_operator(plan) {
            world.look_for_harm();
        }
        if allowance >= SEC && (world.is_busy() || world.works_in_background()) {
            allowance -= SEC;
            continue;
        }
        took += SEC;
        let leader = world.leader();
        if leader.is_ok() {
            leader_since.get_or_insert(took);
        }
        // At first, a primary that is about to stop may still run.
        let looks_again = took % (30 * SEC) == 2 * SEC;
        if nameless && leader_since.is_none() && took > looks && took < looks + 2 * SEC {
            world.operator_names_the_best();
        }
        if leader_since.is_none() && looks_again && no_member_is_eligible(world, plan) {
            world.operator_names_the_best();
        }
        accept_older_data(world, took);
        if leader_since.is_none() && took == 5 * SEC {
            world.operator_removes_reserved_history();
        }
        if wiped && took > 5 * SEC {
            world.operator_changes_again();
        }
        if took > 5 * SEC {
            world.operator_copies_anew(took > 15 * SEC);
        }
        if let (Err(why), None) = (&leader, leader_since)
            && took > first
        {
            return world.fail(format!("L1: no primary after {} s: {why}", took / SEC));
        }
        match world.unsettled() {
            None => break,
            Some(_) if world.checks.twins => break,
            Some(why) if took > all => {
                return world.fail(format!("L2: not healthy after {} s: {why}", took / SEC));
            }
            Some(_) => {}
        }
    }
    count_failovers(world, plan);
}

/// The operator names a leader if reverted disks have left none. `took` is the time since the faults have ended.
fn accept_older_data(world: &mut World, took: T) {
    // The members get the time to elect a wrong one first.
    let has_waited = took % (30 * SEC) == 20 * SEC;
    if has_waited && world.primary().is_none() && world.reverted_disks_leave_no_candidate() {
        world.accept_reverted_commits();
        world.operator_names_the_best();
    }
}

/// Whether only an operator can promote any of the members that have data.
fn no_member_is_eligible(world: &World, plan: &Plan) -> bool {
    let has_data = |n: &usize| world.nodes[*n].disk.dir == DataDir::Initialised;
    let mut members = (0..plan.shape.nodes).filter(has_data);
    let is_unknown = |n| world.is_unknown_to_the_leader(n);
    // Diverged members cannot replace a last leader that was a discarded copy, or that has a new name (S20).
    let lacks_leader =
        plan.has(Kind::Cloned) || (plan.has(Kind::Renamed) && members.clone().any(is_unknown));
    let was_renamed_in_pause = plan.has(Kind::Pause) && world.asynchronous_leader_was_renamed();
    was_renamed_in_pause
        || members.all(|n| is_unknown(n) || (lacks_leader && world.has_diverged(n)))
}

/// L7: no failover without a fault, and no more failovers than the faults justify.
fn count_failovers(world: &mut World, plan: &Plan) {
    let quiet = plan.faults.is_empty();
    if quiet {
        world.run_for(8 * SEC);
    }
    if world.failed.is_some() {
        return;
    }
    if quiet && world.promotions > 0 {
        world.fail("L7: a failover without a fault");
    }
    // A fault that lasts may cost one failover for each takeover wait (flapping links).
    let wait = world.shortest_takeover_wait();
    let most: u64 = plan.faults.iter().map(|f| 2 + f.lasts / wait).sum();
    if u64::from(world.promotions) > most {
        let faults = plan.faults.len();
        world.fail(format!(
            "L7: {} failovers after {faults} faults",
            world.promotions
        ));
    }
}

/// The fewest faults with which the same kind of failure still occurs (delta debugging, one at a time and in halves).
pub fn shrink(plan: &Plan, nursery: &mut Nursery) -> Plan {
    let kind = |o: &Outcome| {
        o.new_failure()
            .map(|f| f.split(':').next().unwrap_or("").to_owned())
    };
    let wanted = kind(&run(plan, nursery, false));
    let mut best = plan.clone();
    let mut again = wanted.is_some();
    while again {
        again = false;
        for index in 0..best.faults.len() {
            let mut fewer = best.clone();
            fewer.faults.remove(index);
            if kind(&run(&fewer, nursery, false)) == wanted {
                best = fewer;
                again = true;
                break;
            }
        }
    }
    best
}
