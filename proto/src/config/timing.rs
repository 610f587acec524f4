//! `ttl`, `loop_wait` and `retry_timeout`, and the parsing of durations and integers in the dynamic configuration.

use serde::{Deserialize, Serialize};
use serde_json::Value;
use std::time::Duration;

/// The maximum of any duration from configuration or requests, in seconds. It equals etcd's limit for a lease. A larger
/// value could overflow when it is added to the current time or multiplied by ten.
pub const SECONDS_MAX: u64 = 9_000_000_000;

/// `ttl`, `loop_wait` and `retry_timeout` after they were made to fit together:
/// `loop_wait + 2 * retry_timeout <= ttl`, and none below its minimum.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Timing {
    ttl: u64,
    loop_wait: u64,
    retry_timeout: u64,
}

impl Default for Timing {
    fn default() -> Self {
        Self {
            ttl: 30,
            loop_wait: 10,
            retry_timeout: 10,
        }
    }
}

impl Timing {
    /// Adjusts the configured values, in seconds, so that they are consistent. Also returns a warning for each
    /// adjustment.
    pub fn new(ttl: i64, loop_wait: i64, retry_timeout: i64) -> (Self, Vec<String>) {
        let mut notes = Vec::new();
        let mut at_least = |name: &str, value: i64, min: i64| {
            if value < min {
                notes.push(format!(
                    "{name}={value} can't be smaller than {min}, adjusting..."
                ));
            }
            u64::try_from(value.max(min)).unwrap_or(0).min(SECONDS_MAX)
        };
        let mut loop_wait = at_least("loop_wait", loop_wait, 1);
        let mut retry_timeout = at_least("retry_timeout", retry_timeout, 3);
        let ttl = at_least("ttl", ttl, 20);
        // These two messages are the same as in Patroni.
        let rule = "Violated the rule \"loop_wait + 2*retry_timeout <= ttl\"";
        if 1 + 2 * retry_timeout > ttl {
            let shorter = (ttl - 1) / 2;
            notes.push(format!(
                "{rule}, where ttl={ttl}. Adjusting loop_wait from {loop_wait} to 1 and \
                 retry_timeout from {retry_timeout} to {shorter}"
            ));
            (loop_wait, retry_timeout) = (1, shorter);
        } else if loop_wait + 2 * retry_timeout > ttl {
            let shorter = ttl - 2 * retry_timeout;
            notes.push(format!(
                "{rule}, where ttl={ttl} and retry_timeout={retry_timeout}. Adjusting loop_wait \
                 from {loop_wait} to {shorter}"
            ));
            loop_wait = shorter;
        }
        (
            Self {
                ttl,
                loop_wait,
                retry_timeout,
            },
            notes,
        )
    }

    /// The time to live of the leader lock and the member keys.
    pub fn ttl(&self) -> Duration {
        Duration::from_secs(self.ttl)
    }

    /// The interval between two cycles of the agent's main loop if no event occurs.
    pub fn loop_wait(&self) -> Duration {
        Duration::from_secs(self.loop_wait)
    }

    /// How long failed requests to etcd and PostgreSQL are retried.
    pub fn retry_timeout(&self) -> Duration {
        Duration::from_secs(self.retry_timeout)
    }
}

/// A whole number, possibly with a unit of time, in seconds, at most
/// [`SECONDS_MAX`].
pub(super) fn seconds(value: &Value) -> Option<u64> {
    let seconds = match value {
        Value::Number(n) => n
            .as_u64()
            .or_else(|| n.as_f64().filter(|f| *f >= 0.0).map(|f| f as u64)),
        Value::String(text) => {
            let text = text.trim();
            let split = text
                .find(|c: char| !c.is_ascii_digit())
                .unwrap_or(text.len());
            let number: u64 = text.get(..split)?.parse().ok()?;
            match text.get(split..)?.trim() {
                "" | "s" => Some(number),
                "ms" => Some(number / 1000),
                "min" => number.checked_mul(60),
                "h" => number.checked_mul(3600),
                "d" => number.checked_mul(86_400),
                _ => None,
            }
        }
        _ => None,
    };
    seconds.map(|seconds| seconds.min(SECONDS_MAX))
}

pub(super) fn integer(value: &Value) -> Option<i64> {
    match value {
        Value::Number(n) => n.as_i64().or_else(|| n.as_f64().map(|f| f as i64)),
        Value::String(text) => text.trim().parse().ok(),
        _ => None,
    }
}
