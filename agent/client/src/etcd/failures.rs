//! What to report when one server after the other has failed.

use super::error::Fault;
use proto::time::human;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

/// Attempts in a row that have failed.
#[derive(Default)]
pub struct Failures {
    urls: BTreeSet<Arc<str>>,
    worst: Option<Fault>,
}

impl Failures {
    /// An attempt at `url` has failed. An operator has to do something about a refused password or another cluster, so a
    /// missing answer of the next endpoint does not hide them.
    pub fn note(&mut self, url: Arc<str>, fault: Fault) {
        self.urls.insert(url);
        if !matches!(
            self.worst,
            Some(Fault::Credentials(_) | Fault::Other { .. })
        ) {
            self.worst = Some(fault);
        }
    }

    /// Notes why DNS has not named the servers, if it has not. That may explain all attempts so far.
    pub fn note_dns(&mut self, fault: Option<Fault>) {
        self.worst = fault.or(self.worst.take());
    }

    /// How many different addresses have failed.
    pub fn tried(&self) -> usize {
        self.urls.len()
    }

    /// The fault to report.
    pub fn fault(self) -> Fault {
        match self.worst {
            Some(Fault::Away(text)) => Fault::Away(among(text, self.urls.len())),
            Some(fault) => fault,
            None => Fault::Away(String::from("no time left")),
        }
    }
}

/// The failure of one of so many `tried` addresses. Alone, it would send an operator to look at that host only.
pub fn among(text: String, tried: usize) -> String {
    match tried {
        0 | 1 => text,
        _ => format!("{text} ({tried} addresses were tried, and all failed)"),
    }
}

/// A timeout in words.
pub fn no_answer(url: &str, limit: Duration) -> String {
    format!("{url} did not answer within {}", human(limit))
}
