//! The progress line of a long command: the elapsed time, each member's activity, and the size of a clone. It is
//! written to standard error, and only on a terminal.

use crate::access::requests;
use crate::access::session::Session;
use garden_report::rest::MemberReport;
use hyper::Method;
use proto::dcs::MemberRecord;
use proto::ids::MemberName;
use std::io::{self, IsTerminal, Write};
use std::pin::pin;
use std::time::{Duration, Instant};

/// How often the line changes.
const STEP: Duration = Duration::from_secs(1);

/// A member that does not respond within this time is shown without an activity.
const LOOK_LIMIT: Duration = Duration::from_millis(800);

/// Maximum length of the line, so that it does not wrap on a terminal.
const LINE_CHARS: usize = 79;

/// A member's name and the content of its member key.
pub type Watched<'a> = (&'a MemberName, &'a MemberRecord);

/// The progress display of one long command.
pub struct Progress {
    what: String,
    since: Instant,
    shown: bool,
}

impl Progress {
    /// Starts measuring the elapsed time.
    pub fn start(what: String) -> Self {
        Self {
            what,
            since: Instant::now(),
            shown: io::stderr().is_terminal(),
        }
    }

    /// Whether the line is shown, which needs a terminal.
    pub fn is_shown(&self) -> bool {
        self.shown
    }

    /// Shows what is happening, once the wait has become noticeable.
    pub fn show(&self, activity: &str) {
        if self.shown && self.since.elapsed() >= STEP {
            let text = format!(
                "{}; {activity}",
                line(&self.what, self.since.elapsed(), &[])
            );
            let text: String = text
                .chars()
                .filter(|c| !c.is_control())
                .take(LINE_CHARS)
                .collect();
            write_line(&format!("\r\x1b[K{text}"));
        }
    }

    /// Shows what these members are doing, once the wait has become noticeable.
    pub fn show_members(&self, states: &[(String, MemberReport)]) {
        let since = self.since.elapsed();
        if self.shown && since >= STEP {
            write_line(&format!("\r\x1b[K{}", line(&self.what, since, states)));
        }
    }

    /// Removes the line.
    pub fn clear(&self) {
        if self.shown {
            write_line("\r\x1b[K");
        }
    }

    /// Runs `work`, and meanwhile shows what these members are doing.
    pub async fn during<T>(
        &self,
        session: &Session,
        members: &[Watched<'_>],
        work: impl Future<Output = T>,
    ) -> T {
        if !self.shown {
            return work.await;
        }
        let mut work = pin!(work);
        loop {
            let next = async {
                tokio::time::sleep(STEP).await;
                look(session, members).await
            };
            tokio::select! {
                done = work.as_mut() => {
                    write_line("\r\x1b[K");
                    return done;
                }
                states = next => self.show_members(&states),
            }
        }
    }
}

/// Requests `GET /garden` from each member.
async fn look(session: &Session, members: &[Watched<'_>]) -> Vec<(String, MemberReport)> {
    let mut states = Vec::new();
    for (name, record) in members {
        let asked = session.request(record, Method::GET, Some("garden"), None, LOOK_LIMIT);
        let document = tokio::time::timeout(LOOK_LIMIT, asked)
            .await
            .ok()
            .and_then(Result::ok);
        let document = document
            .and_then(|answer| requests::report(&answer))
            .unwrap_or_default();
        states.push((name.to_string(), document));
    }
    states
}

/// Formats the progress line. A Patroni member reports only its state.
fn line(what: &str, since: Duration, states: &[(String, MemberReport)]) -> String {
    let mut text = format!("{what} … {} s", since.as_secs());
    for (name, document) in states {
        if let Some(copying) = document
            .progress
            .as_ref()
            .filter(|copying| copying.failure.is_none())
        {
            text.push_str(&format!("; {name}: {copying}"));
            continue;
        }
        let texts = [&document.preparation, &document.reason, &document.state];
        let said = texts
            .into_iter()
            .find_map(Option::as_deref)
            .unwrap_or("no answer");
        text.push_str(&format!("; {name}: {said}"));
        if let Some(bytes) = document.copied_bytes {
            text.push_str(&format!(", {} MB", bytes >> 20));
        }
    }
    text.chars().take(LINE_CHARS).collect()
}

fn write_line(text: &str) {
    let mut err = io::stderr();
    // Errors are ignored: a closed terminal must not fail the command.
    let _ = err.write_all(text.as_bytes()).and_then(|()| err.flush());
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn the_line_has_the_total_and_the_time_left_of_a_clone() {
        let progress = json!({"kind": "clone", "done_bytes": 120 << 20, "total_bytes": 480 << 20, "seconds_left": 36});
        let states = [(
            "node2".to_owned(),
            MemberReport::parse(&json!({"reason": "x", "progress": progress})),
        )];
        assert_eq!(
            line("copying", Duration::from_secs(12), &states),
            "copying … 12 s; node2: clone: 120 MB of 480 MB (25%), about 36 s left"
        );
    }

    #[test]
    fn the_progress_line_shows_phases_and_bytes_without_wrapping() {
        let states = [
            (
                "a".to_owned(),
                MemberReport::parse(
                    &json!({"reason": "reinitialize in progress (basebackup)", "copied_bytes": 5 << 20}),
                ),
            ),
            (
                "b".to_owned(),
                MemberReport::parse(&json!({"state": "running"})),
            ),
            ("c".to_owned(), MemberReport::default()),
        ];
        let text = line(
            "copying",
            Duration::from_secs(3),
            states.get(..1).unwrap_or_default(),
        );
        assert_eq!(
            text,
            "copying … 3 s; a: reinitialize in progress (basebackup), 5 MB"
        );
        let text = line(
            "x",
            Duration::from_secs(3),
            states.get(1..).unwrap_or_default(),
        );
        assert_eq!(text, "x … 3 s; b: running; c: no answer");
        assert_eq!(
            line("copying", Duration::ZERO, &states).chars().count(),
            LINE_CHARS
        );
    }
}
