//! Targeted schedules that must hit a short moment of a failover. They compute it from the cluster's times.

use super::super::faults::Kind;
use super::super::mutation::Mutation;
use super::super::run::Shape;
use super::super::run::presets::DEFAULTS;
use super::shapes::*;
use super::{Aim, Family};
use proto::core::judge::cut_offs::silence_limit;

pub fn family(mutation: Mutation) -> Option<(Shape, Family)> {
    // The default `ttl` lets the lease grow long enough for a cut-off and its withdrawal.
    let usual = Shape::of(&DEFAULTS, 3, "quorum");
    let found: (Shape, Family) = match mutation {
        // Asynchronous candidates wait for a silent leader, which hides a deadline that is late.
        Mutation::DeadlineFromReply => (SYNCHRONOUS, late_answer),
        Mutation::VouchedByOne => (SYNCHRONOUS, two_against_one),
        Mutation::RenewWithoutCompare => (FENCED, late_renewal),
        Mutation::SyncWithoutCompare => (FENCED, late_key),
        Mutation::FenceNotCompared
        | Mutation::WithdrawWithoutCompare
        | Mutation::WithdrawDiskFirst => (usual, crossing),
        Mutation::CutOffWithoutCompare => (usual, late_cut_off),
        // With rewind or reinitialization, the old primary would be on the right timeline again by then.
        Mutation::LsnOrderOnly => (FENCED_UNREPAIRED, longer_and_older),
        Mutation::StreamNotCut => (FENCED, back_at_once),
        Mutation::EpochUntold => (FENCED, emptied_meanwhile),
        Mutation::GrantWithoutStream => (SYNCHRONOUS, standbys_restart),
        _ => return None,
    };
    Some(found)
}

impl Aim<'_> {
    /// The silence of the leader after which its standbys disconnect, in milliseconds.
    fn silence(&self) -> u64 {
        self.config.native.suspect_ms
    }

    /// Stalls the leader, so that it lengthens its lease and outlives a cut-off. Returns when that is over, and the
    /// silence after which its standbys then disconnect.
    fn lengthen_lease(&mut self) -> (u64, u64) {
        self.fault(Kind::AgentFreeze, self.p, self.p, (0, 2_500), 1);
        let silence = silence_limit(u64::MAX, &self.config).as_millis();
        (self.ms(4_000, 5_000), silence as u64)
    }

    /// Drops everything between the primary and this standby.
    fn part(&mut self, standby: usize, span: (u64, u64)) {
        self.cut(Kind::CutAgents, self.p, standby, span);
        self.cut(Kind::CutPg, self.p, standby, span);
    }

    /// Drops this member's requests to etcd, but not what etcd sends to it.
    fn mute(&mut self, node: usize, span: (u64, u64)) {
        self.fault(Kind::CutEtcd, node, node, span, 1);
    }
}

/// The response to the leader's last check arrives seconds after its standbys have challenged it. Then the agent
/// freezes, so it cannot stop PostgreSQL cleanly before the deadline.
fn late_answer(aim: &mut Aim<'_>) {
    // Several periods of the checks and the heartbeats, whose phases depend on the cluster's start.
    let (from, slow) = (aim.ms(2_000, 12_000), aim.ms(400, 1_200));
    let lasts = 3 * aim.config.native.wait_ms;
    aim.cut(Kind::CutAgents, aim.p, aim.a, (from, lasts));
    aim.cut(Kind::CutAgents, aim.p, aim.b, (from, lasts));
    aim.slow_etcd((from, slow), 2_499);
    aim.mute(aim.p, (from + slow, lasts));
    aim.on(Kind::AgentFreeze, aim.p, (from + slow + 2_500, lasts));
}

/// The leader and one standby are isolated from etcd and from the second standby, so they miss that standby's demand
/// that the leader renew its lock.
fn two_against_one(aim: &mut Aim<'_>) {
    let span = (aim.ms(200, 10_000), 3 * aim.config.native.wait_ms);
    for node in [aim.p, aim.a] {
        aim.on(Kind::CutEtcd, node, span);
        aim.cut(Kind::CutAgents, node, aim.b, span);
        aim.cut(Kind::CutPg, node, aim.b, span);
    }
}

/// One renewal of an isolated leader gets through, and reaches etcd after the takeover.
fn late_renewal(aim: &mut Aim<'_>) {
    let (from, lasts) = (aim.ms(200, 900), 2 * aim.silence());
    aim.part(aim.a, (from, lasts));
    aim.part(aim.b, (from, lasts));
    let (muted, open) = (aim.silence() - aim.ms(500, 1_300), aim.ms(300, 600));
    aim.mute(aim.p, (from, muted));
    aim.slow_etcd((from + muted, open), 2_499);
    aim.mute(aim.p, (from + muted + open, lasts));
}

/// The leader's write of `/sync` is delayed, and the leader dies and is replaced meanwhile.
fn late_key(aim: &mut Aim<'_>) {
    let (crash, slow) = (aim.ms(200, 900), aim.ms(60, 200));
    // The crash gives the primary a standby to remove from `/sync`.
    aim.on(Kind::PgCrash, aim.a, (crash, 100));
    aim.slow_etcd((crash + 10, slow), 2_499);
    aim.on(Kind::AgentCrash, aim.p, (crash + slow, 9_000));
    aim.on(Kind::PgCrash, aim.p, (crash + slow, 100));
}

/// The standbys disconnect from an unreachable primary, which becomes reachable again a moment later.
fn back_at_once(aim: &mut Aim<'_>) {
    let (from, silence) = aim.lengthen_lease();
    aim.on(Kind::AgentFreeze, aim.p, (from, 2 * silence));
    let flap = silence + aim.ms(0, 1_200);
    aim.on(Kind::FlapPg, aim.p, (from, flap));
}

/// The primary's machine freezes while the standbys disconnect from it and one of them takes over. It resumes before
/// its lease expires. etcd has been wiped meanwhile.
fn emptied_meanwhile(aim: &mut Aim<'_>) {
    let (from, silence) = aim.lengthen_lease();
    let lasts = silence + aim.ms(1_100, 3_000);
    aim.on(Kind::NodeFreeze, aim.p, (from, lasts));
    let emptied = from + aim.ms(silence + 800, lasts);
    aim.on(Kind::EtcdWiped, 0, (emptied, 1_000));
}

/// One standby publishes a cut-off (it has disconnected from the primary), then reaches the primary again and withdraws
/// it. At that moment the second standby, which has lost the primary, publishes its own cut-off and takes over.
fn crossing(aim: &mut Aim<'_>) {
    let (from, silence) = aim.lengthen_lease();
    let lasts = 2 * silence;
    aim.on(Kind::CutEtcd, aim.p, (from, lasts));
    // The agent runs just long enough for the first standby to hear from it. Otherwise it would stop the primary.
    let frozen = silence + aim.ms(600, 1_000);
    aim.on(Kind::AgentFreeze, aim.p, (from, frozen));
    aim.on(Kind::AgentFreeze, aim.p, (from + frozen + 100, silence));
    let parted = silence + aim.ms(1_200, 2_500);
    aim.cut(Kind::CutPg, aim.p, aim.b, (from, parted));
    aim.cut(Kind::CutAgents, aim.p, aim.a, (from, lasts));
    let gone = aim.ms(1_700, 2_700);
    aim.cut(Kind::CutPg, aim.p, aim.a, (from + gone, lasts));
    let most = aim.ms(500, 1_500);
    let slow = (from + silence + aim.ms(1_800, 2_800), aim.ms(1_000, 2_500));
    aim.slow_etcd(slow, most);
}

/// A standby's first attempt to publish its cut-off (its disconnection from the leader) is lost, and the second is
/// delayed by seconds. The third succeeds, and the cut-off is withdrawn before the second attempt arrives.
fn late_cut_off(aim: &mut Aim<'_>) {
    let (from, silence) = aim.lengthen_lease();
    let (due, back) = (from + silence, aim.ms(850, 1_200));
    aim.on(Kind::AgentFreeze, aim.p, (from, silence + back));
    aim.cut(Kind::CutPg, aim.p, aim.b, (from, silence + 2_500));
    aim.mute(aim.b, (due - 400, 1_200));
    let slow = (due + aim.ms(2_000, 2_900), aim.ms(250, 500));
    aim.slow_etcd(slow, 2_499);
}

/// The old primary has the highest LSN, but on a timeline that has ended. It has restarted, and is still named in
/// `/sync`, when its successor is lost.
fn longer_and_older(aim: &mut Aim<'_>) {
    let due = aim.silence();
    let away = due + aim.ms(1_000, 1_800);
    aim.fault(Kind::Isolate, aim.p, aim.p, (100, away), 1);
    let down = (due - aim.ms(100, 1_000), aim.ms(100, 1_000));
    aim.on(Kind::PowerLoss, aim.p, down);
    // The successor must not remove the old primary from `/sync`: it cannot reload, or has no other standby.
    let broken = due + aim.ms(100, 800);
    match aim.rng.bool() {
        true => aim.on(Kind::FilesBroken, aim.a.min(aim.b), (broken, 3_000)),
        false => aim.cut(Kind::CutPg, aim.a, aim.b, (100, 4 * due)),
    }
    let lost = away + aim.ms(300, 1_200);
    aim.on_primary(Kind::PowerLoss, (lost, 4 * due), 0);
}

/// The leader continues without etcd, and its standbys see a free lock when their PostgreSQL restarts.
fn standbys_restart(aim: &mut Aim<'_>) {
    let ttl = aim.config.timing.ttl().as_secs() * 1_000;
    aim.on(Kind::CutEtcd, aim.p, (500, 6 * ttl));
    // By then the lock is free, at the latest because the leader's member key has expired.
    let crash = ttl + aim.ms(8_000, 11_000);
    aim.on(Kind::PgCrash, aim.a, (crash, 100));
    aim.on(Kind::PgCrash, aim.b, (crash, 100));
}
