//! What the result of a self-test depends on. While none of it grows, another test would only repeat the last one.

use std::fs::read_to_string;
use std::time::Duration;

/// The guardian of an idle host does not wait this long for a CPU in minutes.
const NOTABLE_WAIT: Duration = Duration::from_millis(50);

/// The host's load at one moment.
#[derive(Clone, Copy, Debug)]
pub(super) struct Load {
    /// The load average of the last minute.
    average: f32,
    /// All threads of the host. A sweep reads `/proc` for each process.
    threads: u32,
    /// For how long this process has waited for a CPU since its start. That also shows a quota.
    waited: Duration,
}

impl Load {
    /// `None` if the kernel does not tell.
    pub fn now() -> Option<Self> {
        Self::parse(
            &read_to_string("/proc/loadavg").ok()?,
            &read_to_string("/proc/self/schedstat").ok()?,
        )
    }

    fn parse(loadavg: &str, schedstat: &str) -> Option<Self> {
        let mut fields = loadavg.split([' ', '/']);
        // A kernel without these statistics prints zeros.
        let nanos = schedstat
            .split(' ')
            .nth(1)?
            .parse()
            .ok()
            .filter(|nanos| *nanos > 0)?;
        Some(Self {
            average: fields.next()?.parse().ok()?,
            threads: fields.nth(3)?.parse().ok()?,
            waited: Duration::from_nanos(nanos),
        })
    }

    /// Whether fencing may have become slower since `before`.
    pub fn has_grown(self, before: Self) -> bool {
        self.average > before.average + 0.5
            || self.threads > before.threads + before.threads / 10
            || self.waited > before.waited + NOTABLE_WAIT
    }
}

#[cfg(test)]
mod tests {
    use super::Load;

    #[test]
    fn more_load_more_processes_and_a_quota_each_call_for_a_test() {
        let before = Load::parse("0.20 0.30 0.40 1/300 999\n", "5 1000 9\n").unwrap();
        for (loadavg, schedstat, has_grown) in [
            ("0.30 0.30 0.40 2/310 5000", "9 2000000 30", Some(false)),
            ("1.20 0.30 0.40 1/300 999", "5 1000 9", Some(true)),
            ("0.20 0.30 0.40 1/400 999", "5 1000 9", Some(true)),
            ("0.20 0.30 0.40 1/300 999", "5 90000000 9", Some(true)),
            ("0.20 0.30 0.40 1/300 999", "0 0 0", None),
        ] {
            assert_eq!(
                Load::parse(loadavg, schedstat).map(|now| now.has_grown(before)),
                has_grown,
                "{loadavg}; {schedstat}"
            );
        }
    }
}
