//! Rate limits for repeated log messages.

use proto::time::MonoTime;
use std::collections::BTreeMap;
use std::time::Duration;

/// The longest interval between two messages about a persistent problem.
const LONGEST: Duration = Duration::from_secs(3600);

/// The recently logged messages. Messages that differ only in numbers count as equal.
#[derive(Debug, Default)]
pub struct Pauses {
    told: BTreeMap<String, LastLogged>,
}

#[derive(Debug)]
struct LastLogged {
    at: MonoTime,
    /// When the message last occurred, whether or not it was logged.
    wanted: MonoTime,
    pause: Duration,
}

/// The sentence without its numbers: durations, positions, counts.
fn shape(sentence: &str) -> String {
    let words = sentence.split_whitespace();
    let plain = |word: &&str| !word.starts_with(|c: char| c.is_ascii_digit());
    words.filter(plain).collect::<Vec<_>>().join(" ")
}

impl Pauses {
    /// Whether to log this state now: when it is new, and then once in `every`.
    pub fn state(&mut self, sentence: &str, now: MonoTime, every: Duration) -> bool {
        self.told.retain(|_, told| now.since(told.at) < every);
        let shape = shape(sentence);
        if self.told.contains_key(&shape) {
            return false;
        }
        let told = LastLogged {
            at: now,
            wanted: now,
            pause: every,
        };
        self.told.insert(shape, told);
        true
    }

    /// Whether to log this problem now: when it is new, and then after pauses that double. A
    /// problem counts as new again when it has been absent for twice its current pause.
    pub fn problem(&mut self, sentence: &str, now: MonoTime, first: Duration) -> bool {
        self.told
            .retain(|_, told| now.since(told.wanted) < told.pause * 2);
        let shape = shape(sentence);
        let Some(told) = self.told.get_mut(&shape) else {
            let told = LastLogged {
                at: now,
                wanted: now,
                pause: first,
            };
            self.told.insert(shape, told);
            return true;
        };
        told.wanted = now;
        if now.since(told.at) < told.pause {
            return false;
        }
        told.at = now;
        told.pause = (told.pause * 2).min(LONGEST);
        true
    }

    /// Forgets all messages, so that each counts as new.
    pub fn clear(&mut self) {
        self.told.clear();
    }

    /// Whether no message is remembered.
    pub fn is_empty(&self) -> bool {
        self.told.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(seconds: u64) -> MonoTime {
        MonoTime(seconds * 1_000_000_000)
    }

    const TEN: Duration = Duration::from_secs(10);

    #[test]
    fn each_state_is_logged_once_per_interval_even_if_states_alternate() {
        let mut pauses = Pauses::default();
        let mut told = Vec::new();
        for second in 0..30 {
            let sentence = if second % 2 == 0 { "asking" } else { "not yet" };
            if pauses.state(sentence, at(second), TEN) {
                told.push(second);
            }
        }
        assert_eq!(told, [0, 1, 10, 11, 20, 21]);
        assert!(pauses.state("following a leader (n2)", at(30), TEN));
        assert!(pauses.state("following a leader (n3)", at(30), TEN));
        assert!(pauses.state("it holds for another 3.1 s", at(30), TEN));
        assert!(!pauses.state("it holds for another 2.8 s", at(31), TEN));
    }

    #[test]
    fn a_problem_is_logged_once_and_then_at_growing_intervals() {
        let mut pauses = Pauses::default();
        let told: Vec<u64> = (0..200)
            .filter(|second| pauses.problem("no password", at(*second), TEN))
            .collect();
        assert_eq!(told, [0, 10, 30, 70, 150]);
        assert!(pauses.problem("no line in pg_hba.conf", at(200), TEN));
        assert!(pauses.problem("no password", at(900), TEN), "new again");
    }
}
