//! What happened, one line per event that matters, and how often each rule and fault was reached.

use super::clock::{MS, SEC, T};
use std::collections::BTreeMap;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Tag {
    Rule,
    Order,
    Etcd,
    Pg,
    Guard,
    Job,
    Fault,
    Client,
    Check,
}

#[derive(Clone, Debug, Default)]
pub struct Trace {
    /// Whether lines are kept at all; counting never stops.
    pub told: bool,
    pub lines: Vec<String>,
    /// There are few counters, and each name nearly always has one address, so a lookup by address is very cheap.
    pub reached: Vec<(&'static str, u64)>,
    /// A checksum that must be equal in two runs of one seed.
    pub trace: u64,
}

impl Trace {
    pub fn tell(&mut self, now: T, who: &str, tag: Tag, what: impl FnOnce() -> String) {
        if self.told {
            let (s, ms) = (now / SEC, now % SEC / MS);
            self.lines
                .push(format!("{s:>4}.{ms:03} {who:<4} {tag:?}: {}", what()));
        }
    }

    pub fn reach(&mut self, what: &'static str) {
        let known = self
            .reached
            .iter_mut()
            .find(|(k, _)| std::ptr::eq(*k, what));
        match known {
            Some((_, count)) => *count += 1,
            None => self.reached.push((what, 1)),
        }
    }

    /// Adds the counters of this run to `total`.
    pub fn add_to(&self, total: &mut BTreeMap<&'static str, u64>) {
        for (what, count) in &self.reached {
            *total.entry(what).or_default() += count;
        }
    }

    pub fn mix(&mut self, value: u64) {
        self.trace = (self.trace ^ value)
            .wrapping_mul(0x0000_0100_0000_01b3)
            .rotate_left(5);
    }
}
