//! The last protection against a log flood: identical warnings and errors are written at most once a second.

use super::levels;
use super::record::Record;
use jiff::{SignedDuration, Timestamp};
use std::collections::BTreeMap;

/// The minimum interval between identical messages.
const PAUSE: SignedDuration = SignedDuration::from_secs(1);

/// Recent warnings and errors, each with the number of suppressed repetitions.
#[derive(Default)]
pub(super) struct Repeats {
    last: BTreeMap<String, (Timestamp, u64)>,
}

impl Repeats {
    /// Returns the log record, or `None` if it is suppressed as a repetition.
    pub(super) fn pass(&mut self, mut record: Record) -> Option<Record> {
        if record.level < levels::WARNING {
            return Some(record);
        }
        let text = record.full_message();
        let now = record.time;
        let recent = |at: Timestamp| now.duration_since(at).abs() < PAUSE;
        if let Some((_, more)) = self.last.get_mut(&text).filter(|(at, _)| recent(*at)) {
            *more += 1;
            return None;
        }
        let left_out = self.last.remove(&text).map_or(0, |(_, more)| more);
        if left_out > 0 {
            record.message = format!(
                "{} ({left_out} identical messages were suppressed)",
                record.message
            );
        }
        self.last.retain(|_, (at, _)| recent(*at));
        self.last.insert(text, (now, 0));
        Some(record)
    }
}
