//! The last change of leader as the page shows it: a bar for each phase, and the report on lost
//! commits.

use garden_report::overview::Severity;
use garden_report::overview::change::{Change, Step};
use garden_report::overview::receipt::{LastChange, State};
use garden_report::text::utc;
use proto::time::WallTime;

/// The minimum width of a phase in percent of the bar, so that a phase of a few milliseconds stays visible.
const WIDTH_MIN: f64 = 0.6;

pub(super) struct ShownChange {
    pub(super) steps: Option<Steps>,
    pub(super) receipt: Option<ShownReceipt>,
}

pub(super) struct Steps {
    pub(super) title: String,
    pub(super) began: String,
    pub(super) waited: Option<String>,
    pub(super) phases: Vec<Phase>,
}

/// One phase of a leader change: the time from the previous step to this one.
pub(super) struct Phase {
    pub(super) label: &'static str,
    /// The start of the phase in percent of the whole leader change. `width` has the same unit.
    pub(super) start: f64,
    pub(super) width: f64,
    pub(super) took: String,
}

pub(super) struct ShownReceipt {
    pub(super) tone: &'static str,
    pub(super) sentence: String,
    pub(super) command: Option<&'static str>,
}

impl ShownChange {
    pub(super) fn new(last: LastChange) -> Self {
        let receipt = last.receipt.map(|receipt| {
            let severity = match receipt.state() {
                State::NothingLost => Severity::Ok,
                State::Unknown => Severity::Warning,
                State::Lost => Severity::Critical,
            };
            ShownReceipt {
                tone: severity.as_str(),
                sentence: receipt.sentence(),
                command: (receipt.discarded() > 0 || receipt.prepared() > 0)
                    .then_some("gardenctl lost"),
            }
        });
        let steps = last.change.as_ref().map(steps);
        Self { steps, receipt }
    }
}

fn steps(change: &Change) -> Steps {
    let first = change.steps.first().map_or(0, |(_, entry)| entry.wall_ms);
    let last = change.steps.last().map_or(0, |(_, entry)| entry.wall_ms);
    let start = change.worked_ms.map_or(first, |worked| worked.min(first));
    let percent = |ms: i64| 100.0 * ms as f64 / last.saturating_sub(start).max(1) as f64;
    let mut before = start;
    let mut phases = Vec::new();
    // Skip the first step if it has no duration, as when the old primary's last activity is unknown.
    for (step, entry) in change.steps.iter().skip(usize::from(start == first)) {
        let ms = entry.wall_ms.saturating_sub(before);
        phases.push(Phase {
            label: label(*step),
            start: percent(before.saturating_sub(start)).min(100.0 - WIDTH_MIN),
            width: percent(ms).max(WIDTH_MIN),
            took: match ms {
                ..1000 => format!("{ms} ms"),
                _ => format!("{:.1} s", ms as f64 / 1000.0),
            },
        });
        before = entry.wall_ms;
    }
    Steps {
        title: match &change.from {
            Some(from) => format!("{} took over from {from}", change.to),
            None => format!("{} took over", change.to),
        },
        began: utc(WallTime(first)),
        waited: change.waited(),
        phases,
    }
}

fn label(step: Step) -> &'static str {
    match step {
        Step::Detected => "Detection",
        Step::Fenced => "Fencing",
        Step::Elected => "Election",
        Step::Promoted => "Taking the lock",
        Step::Routed => "Promotion",
    }
}
