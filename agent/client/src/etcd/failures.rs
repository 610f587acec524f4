//! Chooses the error to report after a request has failed on several etcd servers.

use super::error::Fault;
use proto::time::human;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

/// The endpoints on which a request has failed so far, and the most important error.
#[derive(Default)]
pub struct Failures {
    urls: BTreeSet<Arc<str>>,
    worst: Option<Fault>,
}

impl Failures {
    /// Records a failed attempt at `url`. A refused password or a wrong cluster needs an operator, so a later timeout
    /// at another endpoint does not replace that error.
    pub fn note(&mut self, url: Arc<str>, fault: Fault) {
        self.urls.insert(url);
        if !matches!(
            self.worst,
            Some(Fault::Credentials(_) | Fault::Other { .. })
        ) {
            self.worst = Some(fault);
        }
    }

    /// Records the error of the DNS lookup, if any. It takes precedence, because it may explain all failed attempts.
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
            None => Fault::Away(String::from("timed out before a request could be sent")),
        }
    }
}

/// Appends the number of addresses `tried` to the error of one address, so that an operator does not suspect only that
/// host.
pub fn among(text: String, tried: usize) -> String {
    match tried {
        0 | 1 => text,
        _ => format!("{text} ({tried} addresses were tried, and all failed)"),
    }
}

/// The error message for a timeout.
pub fn no_answer(url: &str, limit: Duration) -> String {
    format!("{url} did not answer within {}", human(limit))
}
