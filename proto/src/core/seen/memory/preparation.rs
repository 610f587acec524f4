//! The work before a planned stop of the primary, during which clients are still served.

use crate::dcs::PlannedChange;
use crate::ids::MemberName;
use crate::time::{MonoTime, human};
use crate::wal::megabytes;
use serde::{Deserialize, Serialize};
use std::fmt;
use std::time::Duration;

/// The progress of a preparation. `Display` gives one line for an operator.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Preparation {
    /// What the primary is to be stopped for.
    pub(in crate::core) change: PlannedChange,
    /// The members that may lead afterwards. None for a restart.
    pub(in crate::core) successors: Vec<MemberName>,
    /// When the preparation began.
    pub(in crate::core) since: MonoTime,
    /// When a rule last asked for the stop.
    pub(in crate::core) wanted_at: MonoTime,
    /// The checkpoints so far.
    pub(in crate::core) checkpoints: Checkpoints,
    /// The successors' smallest replay backlog in bytes, and when it was seen, while there is one.
    pub(in crate::core) backlog: Option<(u64, MonoTime)>,
    /// The successors' caches are being loaded; `None` before that was ordered.
    pub(in crate::core) prewarming: Option<bool>,
    /// When the successors were ready, or were no longer awaited.
    pub(in crate::core) successors_ready: Option<MonoTime>,
    /// A member whose rewind is awaited.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(in crate::core) rewinding: Option<MemberName>,
    /// When all work had ended.
    pub(in crate::core) ready_at: Option<MonoTime>,
}

/// The checkpoints of a preparation.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Checkpoints {
    /// How many were ordered.
    pub count: u32,
    /// When the running one was ordered.
    pub running_since: Option<MonoTime>,
    /// The duration of the last one, if the next one follows it directly.
    pub last: Option<Duration>,
    /// The duration of the first one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub first: Option<Duration>,
    /// The predicted duration of the shutdown checkpoint.
    pub predicted: Option<Duration>,
    /// Another checkpoint would gain too little.
    pub suffice: bool,
}

impl Checkpoints {
    /// No checkpoint follows one that was this short.
    pub const SHORT: Duration = Duration::from_millis(500);

    /// No checkpoint follows one that took this share of the previous one.
    const STAGNANT: f64 = 0.8;

    /// Records a finished checkpoint, and decides whether another one is worthwhile.
    pub fn note(&mut self, took: Duration) {
        self.first.get_or_insert(took);
        let previous = self.last.replace(took);
        let share = previous.map(|previous| took.div_duration_f64(previous).min(1.0));
        self.predicted = Some(took.mul_f64(share.unwrap_or(1.0)));
        self.suffice = took <= Self::SHORT || share >= Some(Self::STAGNANT);
    }
}

impl Preparation {
    /// A preparation that begins `now`.
    pub fn new(change: PlannedChange, successors: Vec<MemberName>, now: MonoTime) -> Self {
        Self {
            change,
            successors,
            since: now,
            wanted_at: now,
            checkpoints: Checkpoints::default(),
            backlog: None,
            prewarming: None,
            successors_ready: None,
            rewinding: None,
            ready_at: None,
        }
    }
}

impl fmt::Display for Preparation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Checkpoints {
            count,
            running_since,
            predicted,
            ..
        } = self.checkpoints;
        let parts = [
            running_since.map(|_| format!("checkpoint {count}")),
            self.backlog
                .map(|(bytes, _)| format!("{} MB to replay", megabytes(bytes))),
            (self.prewarming == Some(true)).then(|| String::from("prewarming")),
            (self.rewinding.as_ref()).map(|name| format!("waiting for the rewind of {name}")),
            predicted.map(|time| format!("a stop would take {}", human(time))),
        ];
        let parts: Vec<String> = parts.into_iter().flatten().collect();
        match parts.is_empty() {
            true => f.write_str("waiting for a checkpoint"),
            false => f.write_str(&parts.join(", ")),
        }
    }
}
