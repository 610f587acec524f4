//! Records in a timeline's history which timeline a restore has replaced, and when.
//!
//! PostgreSQL notes only where recovery has stopped. The record is appended to that reason, so that it reaches the
//! archive, every member and etcd, and is inherited by all later timelines.

use jiff::Timestamp;
use proto::wal::{Switch, Timeline, TimelineHistory};

const MARK: &str = "; replaced timeline ";

/// Records that the timeline of `history` has taken the place of `replaced` at `now`.
pub fn record(history: &mut TimelineHistory, replaced: Timeline, now: Timestamp) {
    if let Some(last) = history.switches.last_mut() {
        last.reason = format!("{}{MARK}{replaced} at {now}", own_words(last));
    }
}

/// The timeline that the switch has replaced, and when.
pub fn recorded(switch: &Switch) -> Option<(Timeline, Timestamp)> {
    let (number, time) = switch.reason.split_once(MARK)?.1.split_once(" at ")?;
    Some((Timeline(number.parse().ok()?), time.trim().parse().ok()?))
}

/// The time of the first commit that a restore to a time has left out.
pub fn left_out(switch: &Switch) -> Option<Timestamp> {
    own_words(switch).strip_prefix("before ")?.parse().ok()
}

/// Whether a restore has made the switch. One to the end of the archive is known only by its record.
pub fn is_restore(switch: &Switch) -> bool {
    left_out(switch).is_some() || recorded(switch).is_some()
}

/// The timeline of an unrecorded restore that a copy has entered without reaching any of its commits. That timeline had
/// not begun at `target`, so the copy lacks commits that existed then. `reached` is the time of the copy's data, and
/// `history` ends with the copy's own promotion.
pub fn entered_early(
    history: &TimelineHistory,
    reached: Timestamp,
    target: Timestamp,
) -> Option<Timeline> {
    unrecorded(history)
        .find(|(began, left_out)| {
            *began < history.timeline && (reached..=target).contains(left_out)
        })
        .map(|(began, _)| began)
}

/// The timeline of the last unrecorded restore that went back to before `target`.
pub(super) fn last_unrecorded(history: &TimelineHistory, target: Timestamp) -> Option<Timeline> {
    let earlier = unrecorded(history).filter(|(_, left_out)| *left_out <= target);
    earlier.map(|(began, _)| began).max()
}

fn unrecorded(history: &TimelineHistory) -> impl Iterator<Item = (Timeline, Timestamp)> + '_ {
    let began = history.switches.iter().skip(1).map(|next| next.parent);
    let pairs = began.chain([history.timeline]).zip(&history.switches);
    pairs
        .filter(|(_, switch)| recorded(switch).is_none())
        .filter_map(|(began, switch)| Some((began, left_out(switch)?)))
}

fn own_words(switch: &Switch) -> &str {
    switch.reason.split(MARK).next().unwrap_or_default().trim()
}
