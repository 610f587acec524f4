//! Pausing the poolers during a planned change of the primary.

use crate::dcs::{HoldRecord, PlannedChange};
use crate::time::MonoTime;
use serde::{Deserialize, Serialize};

/// The state of pausing and resuming the poolers (a hold). It is empty in a cluster without poolers.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ClientHold {
    /// The pause of the poolers that this leader is preparing.
    pub attempt: Option<HoldAttempt>,
    /// The active pause, whose poolers must still be resumed.
    pub open: Option<OpenHold>,
}

impl ClientHold {
    /// Whether there is nothing to remember.
    pub fn is_empty(&self) -> bool {
        self.attempt.is_none() && self.open.is_none()
    }

    /// Whether the poolers are being paused for this change.
    pub fn prepares(&self, change: PlannedChange) -> bool {
        self.attempt.as_ref().is_some_and(|a| a.change == change)
    }
}

/// An attempt to pause the poolers before a planned change of the primary.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct HoldAttempt {
    /// The planned change for which the poolers are paused.
    pub(in crate::core) change: PlannedChange,
    /// The current step.
    pub(in crate::core) step: HoldStep,
    /// When this step began.
    pub(in crate::core) since: MonoTime,
    /// The work of this step has been ordered.
    pub(in crate::core) ordered: bool,
    /// A rule has requested the pause of the poolers in this decision. Otherwise the request is gone, and the attempt
    /// ends.
    pub(in crate::core) wanted: bool,
}

/// The steps of pausing the poolers, in order.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum HoldStep {
    /// The poolers are asked which databases can be paused. Older journals have a step `Checkpoint` before it.
    #[serde(alias = "Checkpoint")]
    Survey,
    /// This record is written to `/hold`. Its first `own` poolers are paused next; the others remain from an earlier
    /// pause.
    Announce {
        /// The value for `/hold`.
        record: HoldRecord,
        /// How many of the listed poolers this attempt pauses.
        own: usize,
    },
    /// `PAUSE` has been sent.
    Pause,
}

/// A pause of the poolers, from when this member saw it in `/hold` until all are resumed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct OpenHold {
    /// The value of `/hold`, without the poolers that have been resumed since.
    pub record: HoldRecord,
    /// When this member first saw the pause. The time limit counts from here.
    pub since: MonoTime,
    /// This member has sent a `PAUSE`, but the planned change has not begun in time. It resumes the poolers whatever
    /// etcd says, because that `PAUSE` may have arrived after the `RESUME` of another member.
    pub unused: bool,
    /// A `RESUME` has been ordered, and its result is not noted yet.
    pub resuming: bool,
    /// How often `RESUME` has failed.
    pub failures: u32,
    /// When `RESUME` may be retried.
    pub not_before: MonoTime,
    /// Since when another member has been seen as the primary.
    pub replaced_at: Option<MonoTime>,
}

impl OpenHold {
    /// A pause of the poolers that was first seen `now`.
    pub fn new(record: HoldRecord, now: MonoTime) -> Self {
        Self {
            record,
            since: now,
            unused: false,
            resuming: false,
            failures: 0,
            not_before: now,
            replaced_at: None,
        }
    }
}
