//! Tracks the `synchronous_standby_names` in force, and which standbys have caught up since they changed.

use super::candidates::Candidate;
use super::{Names, REWRITE_AFTER, SyncInput, SyncStep, SyncWait, spelled};
use crate::core::judge::standby_names::{Form, parse_names};
use crate::core::seen::{CommitWait, SyncMemory, Task, WalSender};
use crate::ids::STRICT_PLACEHOLDER;

impl SyncMemory {
    /// Whether commits wait for this standby, and it has every commit acknowledged before they
    /// began to wait for it.
    ///
    /// No WAL sender may still release commits by the previous value. All were signalled before the sample showed the
    /// new one, and a sender reloads between sending or sleeping and reading the next reply.
    pub(crate) fn proves(&self, input: &SyncInput<'_>, candidate: &Candidate) -> bool {
        let Some(from) = self.waits_from() else {
            return false;
        };
        let counted = candidate.sync_state.confirms();
        let harmless = |s: &WalSender| s.sync_state.is_async() || !s.busy || s.flush_lsn > from;
        counted && candidate.flush_lsn >= from && input.sample.wal_senders.iter().all(harmless)
    }

    /// The step to take while it is unknown for which standbys commits wait: a write is in progress, or PostgreSQL does
    /// not show the `synchronous_standby_names` that were written.
    pub(crate) fn unclear(&mut self, input: &SyncInput<'_>) -> Option<SyncStep> {
        let sample = input.sample;
        let proved = sample.commit_wait == CommitWait::Proved;
        let names = proved.then_some(sample.synchronous_standby_names.as_str());
        self.note_names(names, sample.flush_lsn);
        if input.in_flight.contains(&Task::Sync) || input.in_flight.contains(&Task::Configure) {
            return Some(SyncStep::Wait(SyncWait::Busy));
        }
        let shown = input.sample.synchronous_standby_names.trim();
        let agrees =
            |written: &str| shown == written.trim() || parse_names(shown) == parse_names(written);
        // Unknown files cannot weaken an empty setting.
        if input.written.map_or(shown.is_empty(), agrees) {
            self.names_shown();
            return None;
        }
        if !self.rewrite_is_due(input.now, REWRITE_AFTER) {
            return Some(SyncStep::Wait(SyncWait::NamesNotShown));
        }
        // Guarantee S5: `written` is also empty while the operator's own value is in force.
        let must_wait =
            input.config.synchronous_mode_strict || !input.view.sync.standbys.is_empty();
        let names = match input.written {
            None => shown,
            Some("") if must_wait => shown,
            Some(written) => written,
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
