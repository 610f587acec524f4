//! Schedules that target one mutation (a known bug). Each lists the faults that must coincide for the bug to do harm,
//! and gives them random times. Without the mutation, each schedule must pass like any other.

mod lasting;
mod moments;
mod shapes;

use super::clock::{MS, T};
use super::faults::{Fault, Kind};
use super::mutation::Mutation;
use super::run::{Nursery, Plan, Shape};
use proto::config::ClusterConfig;
use shapes::*;

/// A plan under construction.
struct Aim<'r> {
    rng: &'r mut fastrand::Rng,
    faults: Vec<Fault>,
    config: ClusterConfig,
    /// The primary, and its standbys.
    p: usize,
    a: usize,
    b: usize,
}

/// Start time and duration, in milliseconds.
type Span = (u64, u64);

impl Aim<'_> {
    /// A random time in this range, in milliseconds.
    fn ms(&mut self, from: u64, to: u64) -> u64 {
        self.rng.u64(from..to)
    }

    fn fault(&mut self, kind: Kind, node: usize, other: usize, span: Span, dice: u32) {
        let finer: T = self.rng.u64(0..MS);
        self.faults.push(Fault {
            kind,
            at: span.0 * MS + finer,
            lasts: span.1 * MS,
            node,
            other,
            dice,
            primary: false,
        });
    }

    fn on(&mut self, kind: Kind, node: usize, span: Span) {
        self.fault(kind, node, node, span, 0);
    }

    fn on_primary(&mut self, kind: Kind, span: Span, dice: u32) {
        self.fault(kind, self.p, self.a, span, dice);
        if let Some(last) = self.faults.last_mut() {
            last.primary = true;
        }
    }

    /// Drops the traffic between two nodes in both directions.
    fn cut(&mut self, kind: Kind, one: usize, other: usize, span: Span) {
        self.fault(kind, one, other, span, 0);
    }

    /// Delays messages to and from etcd by up to `most` milliseconds.
    fn slow_etcd(&mut self, span: Span, most: u64) {
        let most = u32::try_from(most).unwrap_or(u32::MAX);
        self.fault(Kind::EtcdSlow, 0, 0, span, most);
    }
}

/// The agent of the primary freezes for longer than its lease.
fn frozen(aim: &mut Aim<'_>) {
    let from = aim.ms(200, 3_000);
    aim.on(Kind::AgentFreeze, aim.p, (from, 9_000));
}

/// The leader's main loop hangs, and misses a standby's challenge (a demand to prove that it is alive). Its lease
/// renewal thread continues to check the lock for a while.
fn unseen_challenge(aim: &mut Aim<'_>) {
    let (cut, hangs) = (aim.ms(200, 1_000), aim.ms(800, 1_400));
    aim.cut(Kind::CutAgents, aim.p, aim.a, (cut, 9_000));
    aim.on(Kind::LoopStall, aim.p, (hangs, 9_000));
}

/// The first leader writes the lease record, but the response is lost. From then on `/leader` has no etcd lease.
fn switch_unheard(aim: &mut Aim<'_>) {
    let slow = aim.ms(800, 1_500);
    let most = aim.ms(100, 600);
    aim.slow_etcd((slow, 1_500), most);
    let hangs = slow + aim.ms(300, 1_500);
    aim.on_primary(Kind::LoopStall, (hangs, 26_500), 0);
}

/// A primary that only its clients can reach recovers from a crash.
fn alone_after_recovery(aim: &mut Aim<'_>) {
    let alone = aim.ms(200, 1_000);
    aim.fault(Kind::Isolate, aim.p, aim.p, (alone, 9_000), 1);
    let crash = alone + aim.ms(200, 1_500);
    aim.on(Kind::GuardianKilled, aim.p, (crash, 1_000));
}

/// A switchover is requested while the leader continues without etcd, and the leader sees it much later.
fn unseen_request(aim: &mut Aim<'_>) {
    let span = (aim.ms(300, 1_500), aim.ms(30_000, 40_000));
    aim.on_primary(Kind::CutEtcd, span, 0);
    aim.on(Kind::Switchover, aim.p, (2_000, 1));
}

/// The leader lock is released while claims for it are delayed.
fn late_claims(aim: &mut Aim<'_>) {
    let most = aim.ms(600, 1_500);
    let slow = aim.ms(200, 900);
    aim.slow_etcd((slow, 9_000), most);
    aim.on(Kind::Shutdown, aim.p, (800, 15_000));
    let frozen = aim.ms(2_000, 4_800);
    aim.on_primary(Kind::AgentFreeze, (frozen, 6_000), 0);
}

/// The primary's agent is frozen, and only one standby still streams from the primary.
fn out_of_sight(aim: &mut Aim<'_>) {
    let from = aim.ms(100, 1_500);
    aim.on(Kind::AgentFreeze, aim.p, (from, 6_000));
    aim.cut(Kind::CutPg, aim.p, aim.b, (from, 6_000));
}

/// A standby that no longer receives WAL replaces a lost synchronous standby, and is then the only member left.
fn lagging_successor(aim: &mut Aim<'_>) {
    aim.cut(Kind::CutPg, aim.p, aim.a, (300, 9_000));
    let gone = aim.ms(500, 1_500);
    // The standby's connections are closed cleanly, and it stays down.
    aim.on(Kind::PgCrash, aim.b, (gone, 1_000));
    aim.on(Kind::PowerLoss, aim.b, (gone + 30, 9_000));
    let lost = gone + aim.ms(300, 2_500);
    aim.on(Kind::PowerLoss, aim.p, (lost, 9_000));
}

/// Right after a switchover, the new primary is isolated together with its clients.
fn alone_after_promotion(aim: &mut Aim<'_>) {
    aim.fault(Kind::SwitchoverTo, aim.p, aim.a, (500, 1_000), 0);
    let slow = aim.ms(600, 1_100);
    aim.on(Kind::SlowReload, aim.a, (slow, 6_000));
    let alone = slow + aim.ms(0, 300);
    aim.fault(Kind::Isolate, aim.a, aim.p, (alone, 9_000), 1);
}

/// The primary loses etcd and cannot reach one standby. Agents that have just started do not take over for `ttl`.
fn heard_by_one(aim: &mut Aim<'_>) {
    let from = aim.ms(300, 2_000);
    aim.on(Kind::CutEtcd, aim.p, (from, 28_000));
    aim.cut(Kind::CutAgents, aim.p, aim.b, (from, 28_000));
}

/// All members accept the failsafe request of a primary without etcd, and then lose contact with it.
fn cut_off_and_gone(aim: &mut Aim<'_>) {
    let from = aim.ms(300, 2_000);
    aim.on(Kind::CutEtcd, aim.p, (from, 28_000));
    let unheard = from + aim.ms(4_000, 10_000);
    aim.cut(Kind::CutAgents, aim.p, aim.a, (unheard, 28_000));
    aim.cut(Kind::CutAgents, aim.p, aim.b, (unheard, 28_000));
}

/// A restart is requested while no member may lead, because the member with all commits has lost power.
fn asked_without_leader(aim: &mut Aim<'_>) {
    aim.on(Kind::PowerLoss, aim.p, (500, 27_500));
    aim.on(Kind::PowerLoss, aim.a, (500, 27_500));
    let asked = aim.ms(5_000, 8_000);
    aim.on(Kind::Restart, aim.b, (asked, 1_000));
}

/// A clone is interrupted.
fn half_a_copy(aim: &mut Aim<'_>) {
    aim.on(Kind::Reinitialize, aim.a, (500, 1_000));
    let killed = aim.ms(550, 3_000);
    aim.on(Kind::AgentCrash, aim.a, (killed, 500));
}

/// A reinitialization is requested before the next primary has been promoted.
fn copy_of_a_standby(aim: &mut Aim<'_>) {
    aim.on(Kind::PowerLoss, aim.p, (500, 12_000));
    let asked = aim.ms(600, 4_500);
    aim.on(Kind::Reinitialize, aim.a, (asked, 1_000));
}

/// Claims to bootstrap the cluster arrive out of order.
fn slow_birth(aim: &mut Aim<'_>) {
    let most = aim.ms(300, 2_500);
    let from = aim.ms(0, 100);
    aim.slow_etcd((from, 8_000), most);
}

/// A standby disconnects from the primary for a failover. Its agent is then restarted, and can reach the primary again.
/// The second standby disconnects later.
fn restarted_voter(aim: &mut Aim<'_>) {
    aim.on(Kind::AgentFreeze, aim.p, (100, 10_000));
    let healed = aim.ms(2_300, 3_300);
    aim.cut(Kind::CutPg, aim.p, aim.b, (100, healed));
    let crash = aim.ms(2_200, 3_300);
    aim.on(Kind::AgentCrash, aim.b, (crash, 200));
    let gone = aim.ms(3_300, 4_500);
    aim.cut(Kind::CutPg, aim.p, aim.a, (gone, 10_000));
}

/// A leader is promoted and lost before any member has its WAL. The next leader is promoted from the same position.
fn unseen_timeline(aim: &mut Aim<'_>) {
    aim.on(Kind::PowerLoss, aim.p, (500, 20_000));
    aim.cut(Kind::CutPg, aim.a, aim.b, (500, 20_000));
    let lost = aim.ms(3_500, 7_000);
    aim.on_primary(Kind::PowerLoss, (lost, 12_000), 0);
}

/// A manual promotion that no other member sees takes the timeline number of the next leader.
fn unseen_by_hand(aim: &mut Aim<'_>) {
    let away = aim.ms(6_000, 9_000);
    aim.fault(Kind::Isolate, aim.b, aim.p, (300, away), 1);
    aim.on(Kind::PromotedByHand, aim.b, (500, 1_000));
    let lost = aim.ms(600, 1_500);
    aim.on(Kind::PowerLoss, aim.p, (lost, 12_000));
}

/// A standby that is promoted by hand archives its timeline, and another standby is started afterwards.
fn by_hand_with_an_archive(aim: &mut Aim<'_>) {
    aim.on(Kind::PromotedByHand, aim.a, (300, 1_000));
    let lost = aim.ms(2_000, 5_000);
    aim.on(Kind::PowerLoss, aim.b, (lost, 1_000));
}

/// The member loop hangs during a slow restart, and the restart job continues without the loop.
fn restart_goes_on(aim: &mut Aim<'_>) {
    aim.on(Kind::SlowPostgres, aim.p, (100, 500));
    let asked = aim.ms(200, 400);
    aim.on_primary(Kind::Restart, (asked, 4_000), 0);
    let hangs = asked + aim.ms(120, 250);
    aim.on_primary(Kind::LoopStall, (hangs, 14_000), 0);
}

/// A standby is promoted manually, and stopped. etcd is wiped, and the agents that knew the real leader are restarted.
fn emptied_after_a_hand(aim: &mut Aim<'_>) {
    aim.on(Kind::PromotedByHand, aim.a, (300, 1_000));
    let emptied = aim.ms(900, 1_500);
    aim.on(Kind::EtcdWiped, 0, (emptied, 500));
    let lost = emptied + aim.ms(20, 200);
    aim.on(Kind::AgentCrash, aim.a, (lost, 500));
    aim.on(Kind::PowerLoss, aim.p, (lost, 3_000));
}

/// The old primary has WAL that no standby has received, and rejoins while its successor waits for standbys.
fn tail_of_the_old(aim: &mut Aim<'_>) {
    let cut = aim.ms(200, 600);
    let lost = cut + aim.ms(300, 900);
    let lasts = lost - cut + aim.ms(1, 200);
    aim.cut(Kind::CutPg, aim.p, aim.a, (cut, lasts));
    aim.cut(Kind::CutPg, aim.p, aim.b, (cut, lasts));
    aim.on(Kind::PgCrash, aim.p, (lost, 100));
    aim.cut(Kind::CutPg, aim.a, aim.b, (lost, 12_000));
}

/// The site loses power. The last acknowledged commits are on one standby, which restarts with much WAL to replay. The
/// primary stays down.
fn site_without_power(aim: &mut Aim<'_>) {
    let cut = aim.ms(200, 600);
    aim.cut(Kind::CutPg, aim.p, aim.b, (cut, 29_000));
    let lost = cut + aim.ms(500, 2_000);
    let (soon, later) = (aim.ms(100, 400), aim.ms(100, 1_500));
    aim.on(Kind::PowerLoss, aim.p, (lost, 25_000));
    aim.on(Kind::PowerLoss, aim.a, (lost, soon));
    aim.on(Kind::PowerLoss, aim.b, (lost, later));
}

type Family = fn(&mut Aim<'_>);

/// The cluster and the schedules that target a mutation; `None` for mutations that random schedules find.
fn family(mutation: Mutation) -> Option<(Shape, Family)> {
    let found: (Shape, Family) = match mutation {
        Mutation::GuardianAbsent => (PLAIN, frozen),
        Mutation::KeepaliveTrusted => (PLAIN, switch_unheard),
        Mutation::StaleViewTrusted => (FAILSAFE, unseen_request),
        Mutation::LeaderWithoutCompare => (COMPATIBLE, late_claims),
        Mutation::CheckWithoutCompare => (PLAIN, unseen_challenge),
        Mutation::UnreadyIgnored => (FENCED, alone_after_recovery),
        Mutation::LatestTimeline => (PLAIN, by_hand_with_an_archive),
        Mutation::CutOffForgotten => (FENCED, restarted_voter),
        Mutation::InitializeWithoutCompare => (PLAIN, slow_birth),
        Mutation::TimelineWithoutCompare => (PLAIN, unseen_timeline),
        Mutation::TimelineNumberOnly => (PLAIN, unseen_by_hand),
        Mutation::StartUnbounded => (PLAIN, restart_goes_on),
        Mutation::HandPromotionTrusted => (FENCED_UNREPAIRED, emptied_after_a_hand),
        Mutation::ConnectedUncompared => (FENCED_AT_ONCE, tail_of_the_old),
        Mutation::QuorumOneShort => (FENCED, out_of_sight),
        Mutation::LowerBoundTrusted => (FENCED, site_without_power),
        Mutation::NamesUnproved => (SYNCHRONOUS, lagging_successor),
        Mutation::NamesEmptyAtPromotion => (QUORUM, alone_after_promotion),
        Mutation::FailsafeMajority => (FAILSAFE, heard_by_one),
        Mutation::FailsafeForgotten => (FAILSAFE, cut_off_and_gone),
        Mutation::RequestsKept => (STRICT, asked_without_leader),
        Mutation::UnfinishedHidden => (PLAIN, half_a_copy),
        Mutation::WipeUnchecked => (PLAIN, copy_of_a_standby),
        _ => return lasting::family(mutation),
    };
    Some(found)
}

/// Whether the schedules for this mutation begin with the bootstrap of the cluster.
fn from_birth(mutation: Mutation) -> bool {
    matches!(
        mutation,
        Mutation::KeepaliveTrusted | Mutation::InitializeWithoutCompare
    )
}

/// Whether there are schedules that target this mutation.
pub fn is_at(mutation: Mutation) -> bool {
    moments::family(mutation).or(family(mutation)).is_some()
}

/// A plan that targets this mutation, if there is one.
pub fn plan(mutation: Mutation, seed: u64, nursery: &mut Nursery) -> Option<Plan> {
    let exact = moments::family(mutation);
    // The other schedules run at four speeds, because a lease may be short or may have grown.
    let stretch = if exact.is_some() { 1 } else { 1 + seed % 4 };
    let (shape, family) = exact.or(family(mutation))?;
    let birth = from_birth(mutation);
    let mut rng = fastrand::Rng::with_seed(seed ^ 0xa1_3ed);
    let p = if birth { 0 } else { nursery.primary(&shape) };
    let mut standbys: Vec<usize> = (0..shape.nodes).filter(|n| *n != p).collect();
    rng.shuffle(&mut standbys);
    let mut aim = Aim {
        rng: &mut rng,
        faults: Vec::new(),
        config: ClusterConfig::parse(&shape.document()),
        p,
        a: standbys.first().copied().unwrap_or(p),
        b: standbys.get(1).copied().unwrap_or(p),
    };
    family(&mut aim);
    let plan = Plan {
        seed,
        faults: aim.faults,
        shape,
        birth,
        archive: mutation == Mutation::LatestTimeline,
        conditions: Default::default(),
        mutation: Some(mutation),
    };
    Some(plan.stretched(stretch))
}
