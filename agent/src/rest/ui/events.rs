//! The latest events, as the page shows them.

use garden_report::events::Log;
use garden_report::text::{printable, utc};

/// How many events the page lists.
const SHOWN_MAX: usize = 12;

pub(super) struct ShownEvent {
    pub(super) tone: &'static str,
    pub(super) time: String,
    pub(super) kind: String,
    pub(super) text: String,
}

/// Newest first.
pub(super) fn shown(log: &Log) -> Vec<ShownEvent> {
    let events = log.latest(SHOWN_MAX).into_iter();
    let shown = events.map(|event| ShownEvent {
        tone: event.severity().as_str(),
        time: utc(event.at),
        kind: event.kind.name(),
        text: printable(&event.text(utc)),
    });
    shown.collect()
}
