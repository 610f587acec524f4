//! Targeted schedules whose faults outlast `ttl`.

use super::super::faults::Kind;
use super::super::mutation::Mutation;
use super::super::run::Shape;
use super::shapes::*;
use super::{Aim, Family};

/// With `failsafe_mode: true` the member list in `/failsafe` shrinks, and a leader that is alone in it continues.
const PAIR: Shape = Shape {
    nodes: 2,
    failsafe: true,
    ..PLAIN
};

pub fn family(mutation: Mutation) -> Option<(Shape, Family)> {
    let of = |nodes| Shape { nodes, ..PLAIN };
    let strict_pair = Shape {
        nodes: 2,
        strict: true,
        ..FENCED
    };
    let found: (Shape, Family) = match mutation {
        Mutation::OnlyListedAsked => (PAIR, listed_unheard),
        Mutation::ScheduledCounts => (PAIR, scheduled_for_later),
        Mutation::OverrideImplied => (PAIR, named_beside_the_leader),
        Mutation::ListShrinks => (of(2), patroni_returns),
        Mutation::NamesakeTrusted => (of(1), copied),
        Mutation::RestoreUnnoticed => (SYNCHRONOUS, older_sync_key),
        Mutation::CutOffKept => (strict_pair, barred_standby),
        Mutation::PauseBreaksGrant => (PLAIN, named_in_pause),
        Mutation::WalEndUnread => (PLAIN, rewound_and_lost),
        Mutation::AnswerUnchecked => (PLAIN, address_reused),
        Mutation::LongerDeadlineKept => (COMPATIBLE, ttl_lowered),
        Mutation::FailedWriteEndsChecks => (PLAIN, key_expires_in_a_full_etcd),
        Mutation::SlowEtcdIsAbsent => (PLAIN, failover_with_a_late_etcd),
        _ => return None,
    };
    Some(found)
}

/// The standby returns after its key has expired, and the leader is isolated while it adds the standby to `/failsafe`
/// again.
fn listed_unheard(aim: &mut Aim<'_>) {
    aim.on(Kind::PowerLoss, aim.a, (500, 25_000));
    aim.on(Kind::CutAfterWrite, aim.p, (25_000, 25_000));
}

/// The standby returns after its key has expired, and finds the leader isolated.
fn returns_unlisted(aim: &mut Aim<'_>) {
    aim.on(Kind::PowerLoss, aim.a, (500, 25_000));
    let cut = aim.ms(23_000, 25_000);
    aim.on(Kind::Isolate, aim.p, (cut, 27_000));
}

fn scheduled_for_later(aim: &mut Aim<'_>) {
    aim.fault(Kind::Scheduled, aim.p, aim.a, (200, 50_000), 1);
    returns_unlisted(aim);
}

fn named_beside_the_leader(aim: &mut Aim<'_>) {
    returns_unlisted(aim);
    let asked = aim.ms(46_500, 48_000);
    aim.fault(Kind::Failover, aim.p, aim.a, (asked, 100), 0);
}

/// The Patroni member is down for longer than `ttl`, and rejoins while the leader is isolated.
fn patroni_returns(aim: &mut Aim<'_>) {
    aim.on(Kind::Patroni, aim.a, (200, 56_000));
    aim.on(Kind::PowerLoss, aim.a, (4_000, 30_000));
    let cut = aim.ms(29_000, 33_000);
    aim.on(Kind::Isolate, aim.p, (cut, 23_000));
}

fn copied(aim: &mut Aim<'_>) {
    aim.on(Kind::Cloned, aim.p, (500, 16_000));
}

/// The synchronous standby changes after a snapshot of etcd. Then the leader is lost while etcd is restored from it.
fn older_sync_key(aim: &mut Aim<'_>) {
    aim.on(Kind::EtcdRestored, aim.p, (200, 12_000));
    aim.cut(Kind::CutPg, aim.p, aim.a, (500, 25_000));
    aim.cut(Kind::CutAgents, aim.a, aim.b, (500, 25_000));
    aim.on(Kind::PowerLoss, aim.p, (12_100, 14_000));
}

/// The only standby disconnects from the isolated leader, but has the tag `nofailover`.
fn barred_standby(aim: &mut Aim<'_>) {
    aim.on(Kind::FailoverTag, aim.a, (200, 42_000));
    let gap = aim.ms(2_500, 4_000);
    aim.on(Kind::Isolate, aim.p, (1_000, gap));
}

/// A failover is requested in pause, while the leader continues without etcd and does not know of the pause.
fn named_in_pause(aim: &mut Aim<'_>) {
    aim.on(Kind::CutEtcd, aim.p, (500, 20_000));
    aim.on(Kind::Pause, aim.p, (12_000, 9_000));
    let asked = aim.ms(13_000, 15_000);
    aim.fault(Kind::Failover, aim.p, aim.a, (asked, 100), 0);
}

/// The primary of another cluster gets the address of the lost leader.
fn address_reused(aim: &mut Aim<'_>) {
    aim.on(Kind::AddressReused, aim.p, (500, 30_000));
}

fn ttl_lowered(aim: &mut Aim<'_>) {
    aim.on(Kind::Ttl, aim.p, (200, 8_000));
    let killed = aim.ms(9_000, 12_000);
    aim.on(Kind::AgentCrash, aim.p, (killed, 25_000));
}

fn key_expires_in_a_full_etcd(aim: &mut Aim<'_>) {
    aim.fault(Kind::EtcdFull, aim.p, aim.p, (200, 32_000), 1);
    aim.on(Kind::PowerLoss, aim.a, (500, 32_000));
}

fn failover_with_a_late_etcd(aim: &mut Aim<'_>) {
    aim.on(Kind::EtcdLate, aim.p, (200, 62_000));
    let lost = aim.ms(2_000, 5_000);
    aim.on(Kind::PowerLoss, aim.p, (lost, 60_000));
}

/// The old primary loses power right after its rewind, and misses the next failover.
fn rewound_and_lost(aim: &mut Aim<'_>) {
    aim.on(Kind::Isolate, aim.p, (500, 12_000));
    let lost = aim.ms(12_700, 15_500);
    aim.on(Kind::PowerLoss, aim.p, (lost, 45_000));
    aim.on_primary(Kind::Switchover, (lost + 2_000, 1_000), 0);
}
