//! The conditions of `garden.auto_reinit`. They are stricter than guarantee S7, and an unknown fact meets none of them.
//! The job checks the other copies again, and also what only the disk shows: that no WAL exists on this member alone.
//!
//! The worst case: the archive is down for the whole wait, and a standby that it would have repaired is cloned.

use super::divergence::can_rewind;
use super::{Allowed, Trouble};
use crate::config::{Choice, ClusterConfig, Settings};
use crate::core::judge::damage;
use crate::core::seen::{
    AutoReinit, DataDir, Job, LastReinit, Observation, Rejoin, RewindState, Sql, Stuck,
};
use crate::dcs::{ClusterView, MemberRecord, PgState};
use crate::ids::MemberName;
use crate::time::WallTime;
use crate::wal::Timeline;
use std::time::Duration;

/// After this many failures in a row, a rewind is not expected to succeed.
const FAILED_REWINDS: u32 = 3;

/// The time between two automatic reinits of a member, in waits: a day for ten minutes.
const WAITS_BETWEEN: u32 = 144;

/// A shorter wait would not limit how often a member is cloned.
const WAIT_MIN: Duration = Duration::from_secs(1);

/// What is wrong with this member, if a new clone is the only remedy. An incomplete or replaced directory, and one in a
/// recovery to a target, never counts.
pub fn stuck(o: &Observation, s: &Settings, rejoin: &Rejoin) -> Option<Stuck> {
    let local = &o.postgres;
    let is_standby = matches!(&local.sql, Sql::Sample(sample) if sample.in_recovery);
    let is_damaged = local.damaged && is_standby && local.data_dir == DataDir::Initialised;
    cannot_rejoin(o, s, rejoin).or(is_damaged.then_some(Stuck::DamagedPages))
}

fn cannot_rejoin(o: &Observation, s: &Settings, rejoin: &Rejoin) -> Option<Stuck> {
    let (local, job) = (&o.postgres, o.job.as_ref().map(|running| &running.job));
    let fails = (rejoin.failed_rewinds() >= FAILED_REWINDS).then_some(Stuck::RewindFails);
    match (&local.data_dir, rejoin.state()) {
        // A running rewind has marked the directory, too.
        _ if matches!(job, Some(Job::Rewind { .. })) => fails,
        (dir, _) if dir.half_rewound() => Some(Stuck::RewindInterrupted),
        (DataDir::Initialised, RewindState::Need | RewindState::Failed) => {
            match can_rewind(s, Some(local.control.as_ref()?)) {
                true => fails,
                false => Some(Stuck::RewindImpossible),
            }
        }
        (DataDir::Initialised, RewindState::Check) => fails.or_else(|| lacks_wal(o, rejoin)),
        (DataDir::Initialised, _) => lacks_wal(o, rejoin),
        _ => None,
    }
}

fn lacks_wal(o: &Observation, rejoin: &Rejoin) -> Option<Stuck> {
    let Sql::Sample(sample) = &o.postgres.sql else {
        return None;
    };
    let stuck = Stuck::WalRemoved {
        received: sample.receive_lsn,
        replayed: sample.replay_lsn,
    };
    let lasts = match o.wal_removed {
        Some(known) => known,
        // Each refused WAL receiver seems to stream for a moment, after which the cause is determined again.
        None => rejoin.auto_reinit().is_some_and(|old| old.stuck == stuck),
    };
    (lasts && sample.in_recovery).then_some(stuck)
}

/// The leader's timeline if all conditions hold now, or else the first one that is missing.
pub fn conditions(
    o: &Observation,
    s: &Settings,
    leader: Option<&MemberName>,
    forked: bool,
) -> Result<(MemberName, Timeline), String> {
    let require = |holds: bool, missing: &str| holds.then_some(()).ok_or(missing.to_owned());
    let is_delayed = s.own.commits.contains(&Choice::Delayed);
    require(!is_delayed, DELAYED)?;
    require(!forked, "this data has run as a second primary")?;
    let has_primary = s.cluster.standby_cluster.is_none();
    require(has_primary, "this is a standby cluster")?;
    require(!s.cluster.pause, "the cluster is paused")?;
    is_rested(o, s)?;
    let view = o.dcs.view.as_ref().filter(|_| o.dcs.confirmed);
    let view = view.ok_or("etcd does not respond")?;
    require(!view.procedure, "an upgrade or a restore is in progress")?;
    let primary = leader.filter(|name| **name != s.me).and_then(|name| {
        let record = view.member(name)?;
        let runs = record.is_primary() && record.is_running();
        Some((name.clone(), record.timeline.filter(|_| runs)?))
    });
    let primary = primary.ok_or("no other member runs as the primary")?;
    damage::forbids_removal(view).map_or(Ok(()), Err)?;
    require(
        second_copies(view, &s.me, &primary).next().is_some(),
        "it needs two other copies, and no other standby streams on the leader's timeline",
    )?;
    let is_cloned =
        |record: &MemberRecord| record.state.as_deref() == Some(PgState::CreatingReplica.as_str());
    let cloned = others(view, &s.me).find(|(_, record)| record.awaits_clone || is_cloned(record));
    cloned.map_or(Ok(primary), |(name, _)| {
        Err(format!("{name} is being cloned"))
    })
}

/// Why a delayed standby is kept: it may hold the only copy of older data.
pub const DELAYED: &str = "this standby is delayed by recovery_min_apply_delay";

/// Whether the running job may still remove the data, with the reason in either case.
pub fn still_allowed(
    config: &ClusterConfig,
    trouble: Trouble,
) -> Result<&'static str, &'static str> {
    match trouble {
        Trouble::Damaged | Trouble::OwnWork => Allowed::default().removal(trouble),
        _ if config.pause => Err("the cluster is paused"),
        _ if !config.native.auto_reinit => Err("garden.auto_reinit is off"),
        Trouble::RewindFailed | Trouble::Diverged => Ok("garden.auto_reinit is on"),
    }
}

fn is_rested(o: &Observation, s: &Settings) -> Result<(), String> {
    let last = match o.postgres.last_reinit {
        LastReinit::Never => return Ok(()),
        LastReinit::Unknown => return Err("DATA_DIR.garden/auto-reinit cannot be read".into()),
        LastReinit::At(last) => last,
    };
    let rest = i64::try_from((wait(s) * WAITS_BETWEEN).as_millis()).unwrap_or(i64::MAX);
    let next = WallTime(last.0.saturating_add(rest));
    (o.wall >= next).then_some(()).ok_or_else(|| {
        let (last, next) = (last.to_iso(), next.to_iso());
        format!("this member had one at {last}, and gets no other before {next}")
    })
}

fn wait(s: &Settings) -> Duration {
    s.cluster.native.auto_reinit_after.duration().max(WAIT_MIN)
}

fn others<'a>(
    view: &'a ClusterView,
    me: &'a MemberName,
) -> impl Iterator<Item = (&'a MemberName, &'a MemberRecord)> {
    let all = view.members.iter();
    let all = all.map(|(name, entry)| (name, &entry.record));
    all.filter(move |(name, _)| *name != me)
}

fn streams(record: &MemberRecord) -> bool {
    record.is_running() && record.streams()
}

/// The other standbys that stream on the leader's timeline.
pub fn second_copies<'a>(
    view: &'a ClusterView,
    me: &'a MemberName,
    (leader, timeline): &'a (MemberName, Timeline),
) -> impl Iterator<Item = &'a MemberName> {
    others(view, me).filter_map(move |(name, record)| {
        let follows = streams(record) && record.timeline == Some(*timeline);
        (name != leader && follows && record.conn_url.is_some()).then_some(name)
    })
}

/// How long the conditions must hold. Members that became stuck together take turns by name, so that each sees the
/// clone of the one before it.
pub fn wait_for_turn(view: &ClusterView, s: &Settings) -> Duration {
    let before = others(view, &s.me).filter(|(name, record)| {
        **name < s.me && !record.is_primary() && (!streams(record) || record.damaged)
    });
    wait(s) + s.cluster.timing.loop_wait() * u32::try_from(before.count()).unwrap_or(0)
}

/// For a member that needs a new clone: the time left, or as the error what prevents an automatic reinit.
pub fn outlook(o: &Observation, rejoin: &Rejoin) -> Option<Result<String, String>> {
    let job = o.job.as_ref().map(|running| &running.job);
    let waits = !matches!(job, Some(Job::Reinitialize { .. })) && !o.postgres.awaits_approval;
    let AutoReinit { wait, refusal, .. } = rejoin.auto_reinit().filter(|_| waits)?;
    let left = |due| match o.now.until(due).as_secs() {
        seconds @ ..120 => format!("{seconds} s"),
        seconds => format!("{} min", seconds.div_ceil(60)),
    };
    Some(match (wait, refusal) {
        (Err(missing), _) => Err(missing.clone()),
        (Ok(wait), Some(why)) => Err(format!("{why} (next check in {})", left(wait.due))),
        (Ok(wait), None) => Ok(left(wait.due)),
    })
}
