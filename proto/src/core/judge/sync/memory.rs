//! Tracks the `synchronous_standby_names` in force, and which standbys have caught up since they changed.

use super::candidates::{Candidate, sender_of};
use super::{Names, REWRITE_AFTER, SETTLE_TIME, SyncInput, SyncStep, SyncWait, spelled};
use crate::core::judge::standby_names::{Form, parse_names};
use crate::core::seen::{SyncMemory, Task};
use crate::ids::STRICT_PLACEHOLDER;
use crate::time::MonoTime;
use crate::wal::Lsn;
use std::time::Duration;

impl SyncMemory {
    /// Notes the current `synchronous_standby_names`. After a change, a standby counts as synchronous only once it has
    /// reached the position that the primary has flushed by now.
    fn look(&mut self, input: &SyncInput<'_>) {
        let shown = &input.sample.synchronous_standby_names;
        if self.names.as_ref() != Some(shown) {
            let before = self
                .names
                .as_deref()
                .and_then(parse_names)
                .unwrap_or_default();
            if self.settled(input.now) {
                self.former.clear();
                self.from_nothing = false;
            }
            // Treat the first sample as a change from an empty value, because the names may have been set just now.
            self.from_nothing |= before.names.is_empty();
            self.former.extend(before.names);
            self.names = Some(shown.clone());
            self.names_set_lsn = input.sample.flush_lsn;
            self.set_at = input.now;
        }
    }

    /// Notes that we have replaced another member as the leader in `/sync`.
    pub(crate) fn took_key(&mut self, now: MonoTime) {
        self.key_taken_at = Some(now);
    }

    /// Whether we took over `/sync` less than `time` ago.
    pub(crate) fn took_key_within(&self, now: MonoTime, time: Duration) -> bool {
        self.key_taken_at.is_some_and(|at| now.since(at) < time)
    }

    fn settled(&self, now: MonoTime) -> bool {
        now.since(self.set_at) >= SETTLE_TIME
    }

    /// Whether this WAL sender has reloaded `synchronous_standby_names`: it has sent WAL written after the change, or
    /// there is no such WAL and `SETTLE_TIME` has passed.
    fn passed(&self, flush: Lsn, now: MonoTime) -> bool {
        flush > self.names_set_lsn || (flush == self.names_set_lsn && self.settled(now))
    }

    /// Whether commits wait for this standby, and it has every commit acknowledged before they
    /// began to wait for it.
    ///
    /// The WAL senders of the previous standbys must have reloaded too, or they still release commits by the old value.
    /// After an empty value, the checkpointer must enable waiting, which no session can observe, so that case always
    /// waits for `SETTLE_TIME`.
    pub(crate) fn proves(&self, input: &SyncInput<'_>, candidate: &Candidate) -> bool {
        let counted = matches!(candidate.sync_state.as_str(), "sync" | "quorum");
        let waited_for = !self.from_nothing || self.settled(input.now);
        let former_passed = self.settled(input.now)
            || self.former.iter().all(|name| {
                sender_of(input.sample, name).is_none_or(|s| self.passed(s.flush_lsn, input.now))
            });
        counted && waited_for && former_passed && self.passed(candidate.flush_lsn, input.now)
    }

    /// The step to take while it is unknown for which standbys commits wait: a write is in progress, or PostgreSQL does
    /// not show the `synchronous_standby_names` that were written.
    pub(crate) fn unclear(&mut self, input: &SyncInput<'_>) -> Option<SyncStep> {
        self.look(input);
        if input.in_flight.contains(&Task::Sync) || input.in_flight.contains(&Task::Configure) {
            return Some(SyncStep::Wait(SyncWait::Busy));
        }
        let shown = input.sample.synchronous_standby_names.trim();
        if shown == input.written.trim() || parse_names(shown) == parse_names(input.written) {
            self.differs_since = None;
            return None;
        }
        let since = *self.differs_since.get_or_insert(input.now);
        if input.now.since(since) < REWRITE_AFTER {
            return Some(SyncStep::Wait(SyncWait::NamesNotShown));
        }
        self.differs_since = Some(input.now);
        // Guarantee S5: `written` is also empty until a restarted agent has completed its first reload.
        let must_wait =
            input.config.synchronous_mode_strict || !input.view.sync.standbys.is_empty();
        let names = match input.written {
            "" if must_wait => shown,
            written => written,
        };
        Some(SyncStep::SetNames(names.to_owned()))
    }
}

/// The standbys for which PostgreSQL waits, names spelled as in the member keys.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct InForce {
    pub form: Form,
    pub count: u32,
    pub names: Names,
    /// The list has only the placeholder, a standby that cannot exist, so all commits block.
    pub blocked: bool,
    /// The list contains `*`. `/sync` cannot express that, so it is treated like an empty list.
    pub anybody: bool,
}

impl InForce {
    pub(crate) fn read(input: &SyncInput<'_>) -> Self {
        let parsed = parse_names(&input.sample.synchronous_standby_names).unwrap_or_default();
        let blocked = parsed
            .names
            .iter()
            .any(|n| n.eq_ignore_ascii_case(STRICT_PLACEHOLDER))
            && parsed.names.len() == 1;
        let anybody = parsed.names.iter().any(|n| n == "*");
        if blocked || anybody {
            return Self {
                blocked,
                anybody,
                ..Self::default()
            };
        }
        let names = parsed
            .names
            .iter()
            .map(|n| spelled(input.view, n))
            .collect();
        Self {
            form: parsed.form,
            count: parsed.count,
            names,
            ..Self::default()
        }
    }

    /// Whether exactly this value is in force. Count and form are ignored for an empty list.
    pub(crate) fn is(&self, names: &Names, count: u32, form: Form) -> bool {
        let as_counted = names.is_empty() || (self.count == count && self.form == form);
        self.names == *names && as_counted && !self.blocked && !self.anybody
    }

    /// Whether no commit is acknowledged without this standby.
    pub(super) fn waits_for(&self, name: &String) -> bool {
        let for_all = usize::try_from(self.count).is_ok_and(|count| count >= self.names.len());
        self.blocked || (for_all && self.names.contains(name))
    }
}
