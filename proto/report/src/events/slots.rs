//! The events of logical slots: a lost slot, and a consumer that is or may be ahead after a failover.

use super::{Event, Kind};
use crate::overview::receipt::Sources;
use crate::overview::slots::suspects;
use proto::dcs::{ClusterView, SlotFate};
use proto::time::WallTime;
use proto::wal::Lsn;

/// The position identifies the event, because `/status` repeats a finding for as long as it lasts.
fn event(what: &str, slot: &str, position: Lsn, at: WallTime, text: &str) -> Event {
    Event {
        id: format!("{what}-{slot}-{position}"),
        ..Event::new(Kind::Slot, at, None, text).failing(true)
    }
}

/// What the leader has recorded in `/status`.
pub(super) fn recorded(view: &ClusterView, now: WallTime) -> Vec<Event> {
    let mut events = Vec::new();
    for (name, record) in view.status.logical_slots.iter().flatten() {
        if record.fate == SlotFate::Missing {
            let after = record.confirmed;
            let text = format!(
                "the logical slot {name} is lost: its consumer cannot get the changes after {after}"
            );
            events.push(event("lost", name, after, now, &text));
        }
        if let Some(ahead) = record.ahead {
            let (fork, position) = (ahead.fork, ahead.position);
            let text = format!(
                "the consumer of the logical slot {name} was ahead of the cluster: it had read up to {position}, but a \
                 failover kept the WAL only up to {fork}"
            );
            events.push(event(
                "ahead",
                name,
                fork,
                ahead.found.unwrap_or(now),
                &text,
            ));
        }
    }
    events
}

/// What follows from the members' discarded WAL.
pub(super) fn suspected(sources: &Sources<'_>) -> Vec<Event> {
    let reports = sources.documents.values();
    let tails = Vec::from_iter(reports.flat_map(|report| report.lost.iter().flatten()));
    let suspects = suspects(sources.view, &tails).into_iter();
    suspects
        .map(|it| {
            event(
                "suspect",
                it.slot,
                it.tail.fork,
                it.tail.recorded,
                &it.text(),
            )
        })
        .collect()
}
