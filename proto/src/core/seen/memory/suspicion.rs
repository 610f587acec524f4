//! The state of a quorum failover from a leader that is suspected to be down.

use crate::time::MonoTime;
use serde::{Deserialize, Serialize};

/// The state of a quorum failover from a leader that is suspected to be down.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Suspicion {
    /// Since when the leader has been suspected without a break.
    since: Option<MonoTime>,
    /// When this standby decided to disconnect from the leader of this epoch.
    #[serde(rename = "promised_at")]
    cut_off_at: Option<MonoTime>,
    /// The `seq` of `/record` at that time.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    cut_off_seq: Option<u64>,
    /// The cut-off was found on disk, so what the leader did before `cut_off_at` is unknown.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    inherited: bool,
    /// The leader has shown since the cut-off that it still leads.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    returned: bool,
    /// Since when enough standbys have been disconnected from the old leader for a takeover.
    quorum_since: Option<MonoTime>,
}

impl Suspicion {
    /// Since when the leader has been suspected without a break.
    pub fn since(&self) -> Option<MonoTime> {
        self.since
    }

    /// Notes that the leader is suspected, and returns since when.
    pub fn begin(&mut self, now: MonoTime) -> MonoTime {
        *self.since.get_or_insert(now)
    }

    /// Notes that a cut-off is ordered, while `/record` has this `seq`.
    pub fn cuts_off(&mut self, now: MonoTime, seq: u64) {
        (self.cut_off_at, self.cut_off_seq) = (Some(now), Some(seq));
        (self.inherited, self.returned) = (false, false);
    }

    /// When the cut-off was ordered, or when a restarted agent first found it on disk, and the `seq` then.
    pub fn cut_off_since(&mut self, now: MonoTime, seq: u64) -> (MonoTime, u64) {
        self.inherited |= self.cut_off_at.is_none();
        (
            *self.cut_off_at.get_or_insert(now),
            *self.cut_off_seq.get_or_insert(seq),
        )
    }

    /// Whether the leader has returned since the cut-off, now or earlier. A later silence does not undo that.
    pub fn has_returned(&mut self, is_back: bool) -> bool {
        self.returned |= is_back;
        self.returned
    }

    /// Whether the cut-off was found on disk, rather than ordered by this agent.
    pub fn is_inherited(&self) -> bool {
        self.inherited
    }

    /// Ends the suspicion. The time of a cut-off stays, because later renewals are compared with it.
    pub fn interrupt(&mut self) {
        (self.since, self.quorum_since) = (None, None);
    }

    /// Notes that there are enough cut-offs for a takeover, and returns since when.
    pub fn has_quorum(&mut self, now: MonoTime) -> MonoTime {
        *self.quorum_since.get_or_insert(now)
    }

    /// Notes that there are too few cut-offs for a takeover.
    pub fn lacks_quorum(&mut self) {
        self.quorum_since = None;
    }
}
