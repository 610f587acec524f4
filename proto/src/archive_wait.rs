//! Decides how long a member's PostgreSQL waits for `restore_command`.
//!
//! A call that stalls counts as "no such file", and so do all calls for [`QUIET`]. PostgreSQL then continues with
//! `pg_wal` or the stream. Each stall doubles the limit until the standby streams or its need changes, so a slow archive
//! is used in the end.
//!
//! The worst cases: a promotion lacks asynchronous commits that only a stalled archive has. And a standby that cannot
//! stream for another reason than removed WAL uses a recovered archive [`QUIET`] later.

use crate::config::Settings;
use crate::core::decision::Standing;
use crate::core::judge::tenure::{self, Lock};
use crate::core::seen::{Process, Sql, Task, Upstream};
use crate::core::{Memory, Observation};
use crate::time::MonoTime;
use std::collections::BTreeMap;
use std::time::Duration;

/// How long the archive is not used after a stall. A failover fits into this time.
pub const QUIET: Duration = Duration::from_secs(30);

/// The longest first limit, whatever `garden.patience` is. A promotion is given up after `ttl`, which is at least 20 s.
const LIMIT_MAX: Duration = Duration::from_secs(10);

/// How long "no such file" stays valid while there is no primary, which could archive the file.
const REMEMBERED: Duration = Duration::from_secs(10);

/// A start requests a segment twice. After more refusals, neither `pg_wal` nor the stream has supplied it.
const REFUSALS_MAX: u32 = 3;

/// Above this number of names, the refusals are counted from scratch.
const NAMES_MAX: usize = 1000;

/// What depends on the member's PostgreSQL.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum Need {
    /// The archive is the only source of WAL, so there is no limit.
    #[default]
    Archive,
    /// The standby should stream from this server, or is waiting to be connected.
    Stream(Upstream),
    /// There is no leader.
    Election,
    /// Writes wait for this server: for its promotion, its vote, or its switch to a new leader.
    Failover,
}

impl Need {
    fn of(seen: &Observation, memory: &Memory, settings: &Settings, standing: &Standing) -> Self {
        let upstream = seen.postgres.upstream();
        let stream = || Self::Stream(upstream.clone());
        let lock = tenure::lock(seen, memory, settings);
        // The control file may be outdated once the server accepts connections.
        let is_backup = seen.postgres.control.as_ref().is_some_and(|c| c.is_backup)
            && !matches!(seen.postgres.sql, Sql::Sample(_));
        if is_backup && !upstream.streams() {
            return Self::Archive;
        }
        if let Some(remote) = &settings.cluster.standby_cluster {
            let has_source = remote.host.is_some() || remote.port.is_some();
            let will_stream = has_source || matches!(lock, Lock::Other(_));
            return match upstream.streams() || (will_stream && !settings.tags.nostream()) {
                true => stream(),
                false => Self::Archive,
            };
        }
        let is_cut_off =
            seen.postgres.cut_off_epoch.is_some() || seen.in_flight.contains(&Task::CutOff);
        match lock {
            Lock::Mine(_) | Lock::Inherited => Self::Failover,
            // A call that began before the archive was switched off.
            _ if is_cut_off || standing.archive_off => Self::Failover,
            Lock::Free => Self::Election,
            _ if settings.tags.nostream() => Self::Archive,
            Lock::Other(_) | Lock::Unknown(_) => stream(),
        }
    }
}

/// Whether the standby receives WAL from its upstream.
pub fn streams(seen: &Observation) -> bool {
    matches!(&seen.postgres.sql, Sql::Sample(sample)
        if sample.receiver.as_ref().is_some_and(|receiver| receiver.streams()))
}

/// What the archive has done recently.
#[derive(Clone, Debug, Default)]
pub struct State {
    need: Need,
    patience: Duration,
    postmaster: Option<i32>,
    stalls: u32,
    quiet_until: Option<MonoTime>,
    refusals: BTreeMap<String, u32>,
    /// The archive has supplied a segment that the stream could not, so the following ones are awaited at once.
    catches_up: bool,
    missing: BTreeMap<String, MonoTime>,
}

fn is_history(name: &str) -> bool {
    name.ends_with(".history")
}

impl State {
    /// Takes the member's situation after a decision. Returns whether a running call must be judged again.
    pub fn follow(
        &mut self,
        seen: &Observation,
        memory: &Memory,
        settings: &Settings,
        standing: &Standing,
    ) -> bool {
        let postmaster = match seen.postgres.process {
            Process::Alive { pid } => Some(pid),
            Process::Unknown | Process::Gone | Process::Orphans => None,
        };
        let need = Need::of(seen, memory, settings, standing);
        let patience = settings.cluster.native.patience.duration();
        self.steer(need, patience, postmaster, streams(seen))
    }

    fn steer(
        &mut self,
        need: Need,
        patience: Duration,
        postmaster: Option<i32>,
        streams: bool,
    ) -> bool {
        let changed = need != self.need;
        let has_restarted = std::mem::replace(&mut self.postmaster, postmaster) != postmaster;
        if streams || has_restarted || changed {
            self.stalls = 0;
            self.refusals.clear();
            self.catches_up = false;
        }
        (self.need, self.patience) = (need, patience.min(LIMIT_MAX));
        if !self.is_leaderless() {
            self.missing.retain(|name, _| is_history(name));
        }
        changed
    }

    /// What depends on PostgreSQL, as of the last decision.
    pub fn need(&self) -> &Need {
        &self.need
    }

    /// Whether no primary can add files to the archive.
    pub fn is_leaderless(&self) -> bool {
        matches!(self.need, Need::Election | Need::Failover)
    }

    /// Whether the archive has stalled within [`QUIET`].
    pub fn is_quiet(&self, now: MonoTime) -> bool {
        self.quiet_until.is_some_and(|until| now < until)
    }

    /// How long a call may take; `None` without a limit.
    pub fn limit(&self, now: MonoTime) -> Option<Duration> {
        match self.need {
            Need::Archive => None,
            _ if self.is_quiet(now) => Some(Duration::ZERO),
            Need::Failover => Some(self.patience),
            Need::Stream(_) | Need::Election => Some(self.patience * (1 << self.stalls.min(12))),
        }
    }

    /// Whether the call for this file is given up without running the command.
    pub fn refuses(&self, name: &str, now: MonoTime) -> bool {
        self.limit(now) == Some(Duration::ZERO) && self.alternative(name).is_none()
    }

    /// The upstream that must be able to supply this segment before its call is given up.
    pub fn alternative(&self, name: &str) -> Option<Upstream> {
        let Need::Stream(upstream) = &self.need else {
            return None;
        };
        let is_needed = self.catches_up || self.refusals.get(name) >= Some(&REFUSALS_MAX);
        (is_needed && upstream.streams() && !is_history(name)).then(|| upstream.clone())
    }

    /// Whether the archive has just reported this file as missing. A promotion requests each file several times.
    pub fn is_missing(&self, name: &str, now: MonoTime) -> bool {
        self.is_leaderless() && self.missing.get(name).is_some_and(|until| now < *until)
    }

    /// Notes that the archive lacks a file, according to a call that `had_leader` at its start. A leader may have
    /// archived a segment since, but not the history of a later timeline.
    pub fn note_missing(&mut self, name: &str, had_leader: bool, now: MonoTime) {
        self.missing.retain(|_, until| now < *until);
        if is_history(name) || (!had_leader && self.is_leaderless()) {
            self.missing.insert(name.to_owned(), now + REMEMBERED);
        }
    }

    /// Notes that the archive has supplied a file.
    pub fn note_found(&mut self, name: &str) {
        self.catches_up |= self.alternative(name).is_some();
        self.quiet_until = None;
    }

    /// Notes that a call was given up. Returns whether that begins a time without the archive.
    pub fn note_refusal(&mut self, name: &str, now: MonoTime) -> bool {
        if self.refusals.len() > NAMES_MAX {
            self.refusals.clear();
        }
        let count = self.refusals.entry(name.to_owned()).or_default();
        *count = count.saturating_add(1);
        let begins = !self.is_quiet(now);
        if begins {
            self.stalls = self.stalls.saturating_add(1);
            self.quiet_until = Some(now + QUIET);
        }
        begins
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const PATIENCE: Duration = Duration::from_secs(4);
    const SEGMENT: &str = "000000010000000000000003";

    fn leader() -> Upstream {
        let (name, conn_url) = ("a".into(), "postgres://a/postgres".into());
        Upstream::Member { name, conn_url }
    }

    fn in_need(need: Need) -> State {
        let mut state = State::default();
        state.steer(need, PATIENCE, Some(7), false);
        state
    }

    #[test]
    fn after_a_stall_calls_return_at_once_and_later_get_twice_the_time() {
        let (mut state, now) = (in_need(Need::Election), MonoTime(0));
        assert_eq!(state.limit(now), Some(PATIENCE));
        assert!(state.note_refusal(SEGMENT, now) && !state.note_refusal(SEGMENT, now));
        assert_eq!(state.limit(now), Some(Duration::ZERO));
        assert_eq!(state.limit(now + QUIET), Some(PATIENCE * 2));
        state.steer(Need::Failover, PATIENCE, Some(7), false);
        assert_eq!(state.limit(now + QUIET), Some(PATIENCE));
        state.steer(Need::Stream(leader()), PATIENCE, Some(7), true);
        assert_eq!(state.limit(now + QUIET), Some(PATIENCE));
        state.steer(Need::Archive, PATIENCE, Some(7), false);
        assert_eq!(state.limit(now), None);
    }

    #[test]
    fn a_long_time_without_a_leader_does_not_keep_a_standby_from_the_next_one() {
        let (mut state, mut now) = (in_need(Need::Election), MonoTime(0));
        for _ in 0..10 {
            state.note_refusal(SEGMENT, now);
            now = now + QUIET;
        }
        state.steer(Need::Stream(leader()), PATIENCE, Some(7), false);
        assert_eq!(state.limit(now), Some(PATIENCE));
    }

    #[test]
    fn a_segment_that_nothing_else_has_supplied_depends_on_the_upstream() {
        let (mut state, now) = (in_need(Need::Stream(leader())), MonoTime(0));
        for _ in 0..REFUSALS_MAX {
            assert_eq!(state.alternative(SEGMENT), None);
            state.note_refusal(SEGMENT, now);
        }
        assert_eq!(state.alternative(SEGMENT), Some(leader()));
        state.note_found(SEGMENT);
        let next = "000000010000000000000004";
        assert_eq!(state.alternative(next), Some(leader()));
        assert_eq!(state.alternative("00000002.history"), None);
        state.steer(Need::Stream(leader()), PATIENCE, Some(7), true);
        assert_eq!(state.alternative(next), None);
    }

    #[test]
    fn a_missing_file_is_remembered_only_briefly_and_without_a_leader() {
        let (mut state, now) = (in_need(Need::Election), MonoTime(0));
        state.note_missing(SEGMENT, false, now);
        assert!(state.is_missing(SEGMENT, now) && !state.is_missing(SEGMENT, now + REMEMBERED));
        state.steer(Need::Stream(leader()), PATIENCE, Some(7), false);
        state.note_missing(SEGMENT, false, now);
        assert!(!state.is_missing(SEGMENT, now));
        let history = "00000002.history";
        state.note_missing(history, true, now);
        assert!(!state.is_missing(history, now));
        state.steer(Need::Failover, PATIENCE, Some(7), false);
        state.note_missing(SEGMENT, true, now);
        assert!(state.is_missing(history, now) && !state.is_missing(SEGMENT, now));
    }
}
