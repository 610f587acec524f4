//! Progress of synchronous replication.

use crate::time::MonoTime;
use crate::wal::Lsn;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::time::Duration;

/// A longer time between two samples means that the primary itself has stalled, which is not the standby's fault.
const SAMPLE_GAP_MAX: Duration = Duration::from_secs(1);

/// The state kept between two samples. Forgotten (reset to the default) when the member is not a running primary;
/// forgetting it costs time, not safety.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct SyncMemory {
    /// The `synchronous_standby_names` for which commits are known to wait.
    names: Option<String>,
    /// The primary's flush position when that became known.
    names_set_lsn: Lsn,
    /// Since when PostgreSQL has shown other names than were written.
    differs_since: Option<MonoTime>,
    key_taken_at: Option<MonoTime>,
    /// The standbys that have streamed from this primary.
    served: BTreeMap<String, Progress>,
    /// Since when no standby has streamed.
    none_since: Option<MonoTime>,
    /// The `synchronous_standby_names` that were logged last.
    logged: Option<String>,
    /// Since when a new primary has had no synchronous standby.
    started_alone_at: Option<MonoTime>,
    /// Strict mode: since when commits have had no standby, and whether that was logged.
    blocked: Option<(MonoTime, bool)>,
    /// Since when the checkpointer has not loaded the names, and whether that was logged.
    unloaded: Option<(MonoTime, bool)>,
    /// The pid of the checkpointer in the last sample; zero if it was unknown.
    checkpointer: Option<i32>,
}

/// The replication progress of a standby.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
struct Progress {
    /// The position that the standby had acknowledged at the last sample.
    lsn: Lsn,
    /// The time of that sample, if the standby was behind.
    behind_at: Option<MonoTime>,
    /// For how long the standby has acknowledged nothing although WAL was waiting.
    stalled: Duration,
    /// The time of the last sample in which it streamed.
    #[serde(default)]
    seen_at: MonoTime,
}

impl SyncMemory {
    /// Notes the checkpointer's pid. Returns whether it has changed since the last sample.
    pub(crate) fn has_new_checkpointer(&mut self, pid: Option<i32>) -> bool {
        let pid = pid.unwrap_or_default();
        self.checkpointer.replace(pid).is_some_and(|old| old != pid)
    }

    /// Notes the names for which commits are known to wait, and the primary's flush position.
    pub(crate) fn note_names(&mut self, proved: Option<&str>, flushed: Lsn) {
        if self.names.as_deref() != proved {
            (self.names, self.names_set_lsn) = (proved.map(str::to_owned), flushed);
        }
    }

    /// The position after which every commit has waited for the current names; `None` without a proof.
    pub(crate) fn waits_from(&self) -> Option<Lsn> {
        self.names.as_ref().map(|_| self.names_set_lsn)
    }

    /// Notes that PostgreSQL shows the names that were written.
    pub(crate) fn names_shown(&mut self) {
        self.differs_since = None;
    }

    /// Notes that PostgreSQL shows other names than were written. Returns `true` once in each `pause`.
    pub(crate) fn rewrite_is_due(&mut self, now: MonoTime, pause: Duration) -> bool {
        let due = now.since(*self.differs_since.get_or_insert(now)) >= pause;
        if due {
            self.differs_since = Some(now);
        }
        due
    }

    /// Notes that we have replaced another member as the leader in `/sync`.
    pub(crate) fn took_key(&mut self, now: MonoTime) {
        self.key_taken_at = Some(now);
    }

    /// Whether we took over `/sync` less than `time` ago.
    pub(crate) fn took_key_within(&self, now: MonoTime, time: Duration) -> bool {
        self.key_taken_at.is_some_and(|at| now.since(at) < time)
    }

    /// Whether this standby is named only because the previous leader's `/sync` listed it.
    pub(crate) fn is_inherited(&self, standby: &str) -> bool {
        self.key_taken_at.is_some() && !self.served.contains_key(standby)
    }

    /// Notes that a standby has acknowledged `lsn` while the primary has `flushed`.
    pub(crate) fn note_progress(&mut self, now: MonoTime, standby: &str, lsn: Lsn, flushed: Lsn) {
        let before = self.served.get(standby).copied().unwrap_or_default();
        let behind = lsn < flushed;
        let stalled = match before.behind_at.filter(|_| behind && before.lsn == lsn) {
            Some(at) => before.stalled + now.since(at).min(SAMPLE_GAP_MAX),
            None => Duration::ZERO,
        };
        let progress = Progress {
            lsn,
            behind_at: behind.then_some(now),
            stalled,
            seen_at: now,
        };
        match self.served.get_mut(standby) {
            Some(known) => *known = progress,
            None => drop(self.served.insert(standby.to_owned(), progress)),
        }
    }

    /// For how long the standby has acknowledged nothing although WAL was waiting.
    pub(crate) fn stalled(&self, standby: &str) -> Duration {
        self.served
            .get(standby)
            .map_or(Duration::ZERO, |p| p.stalled)
    }

    /// For how long a standby that no longer streams has acknowledged nothing; `None` if it has never streamed from us.
    pub(crate) fn silent(&self, now: MonoTime, standby: &str) -> Option<Duration> {
        let progress = self.served.get(standby)?;
        Some(progress.stalled + now.since(progress.seen_at))
    }

    /// Notes whether any standby can be synchronous.
    pub(crate) fn note_standbys(&mut self, now: MonoTime, any: bool) {
        self.none_since = (!any).then(|| self.none_since.unwrap_or(now));
    }

    /// Since when no standby can be synchronous.
    pub(crate) fn without_standbys_since(&self) -> Option<MonoTime> {
        self.none_since
    }

    /// The names that were logged last.
    pub(crate) fn logged(&self) -> Option<&str> {
        self.logged.as_deref()
    }

    /// Notes that these names were logged.
    pub(crate) fn note_logged(&mut self, names: &str) {
        self.logged = Some(names.to_owned());
    }

    /// Notes that a new primary has no synchronous standby. Returns for how long; `None` at the first call.
    pub(crate) fn starts_alone(&mut self, now: MonoTime) -> Option<Duration> {
        let lasted = self.started_alone_at.map(|since| now.since(since));
        self.started_alone_at.get_or_insert(now);
        lasted
    }

    /// Notes whether strict mode blocks commits. Returns `true` once, when that has lasted for `grace`.
    pub(crate) fn warns_of_blocking(
        &mut self,
        now: MonoTime,
        blocks: bool,
        grace: Duration,
    ) -> bool {
        once_after(&mut self.blocked, now, blocks, grace)
    }

    /// Notes whether the checkpointer is late. Returns `true` once, when that has lasted for `grace`.
    pub(crate) fn warns_of_checkpointer(
        &mut self,
        now: MonoTime,
        late: bool,
        grace: Duration,
    ) -> bool {
        once_after(&mut self.unloaded, now, late, grace)
    }

    /// PostgreSQL is stopped or in recovery.
    pub(crate) fn primary_gone(&mut self) {
        *self = Self::default();
    }
}

fn once_after(
    state: &mut Option<(MonoTime, bool)>,
    now: MonoTime,
    lasts: bool,
    grace: Duration,
) -> bool {
    if !lasts {
        *state = None;
        return false;
    }
    let (since, logged) = state.get_or_insert((now, false));
    now.since(*since) >= grace && !std::mem::replace(logged, true)
}
