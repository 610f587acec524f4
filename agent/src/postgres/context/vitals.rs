//! Why a PostgreSQL that runs does not work for its clients.

use garden_client::postgres::ConnectError;
use garden_report::rest::wraparound::Shortage;
use proto::core::reason::{Cause, Diagnosis};
use std::sync::{Arc, Mutex, PoisonError};

/// What the agent's sessions with the running server have found. Open REST routes show it.
#[derive(Debug, Default)]
pub(crate) struct Findings {
    /// Why the monitoring session cannot be opened.
    pub monitoring: Option<Diagnosis>,
    /// Why the last test session has failed.
    pub test: Option<Diagnosis>,
    /// The counter that this primary is running out of.
    pub shortage: Option<Shortage>,
}

/// The shared [`Findings`].
#[derive(Clone, Debug, Default)]
pub(crate) struct Vitals(Arc<Mutex<Findings>>);

impl Vitals {
    /// Reads or changes the findings.
    pub fn with<T>(&self, work: impl FnOnce(&mut Findings) -> T) -> T {
        work(&mut self.0.lock().unwrap_or_else(PoisonError::into_inner))
    }

    /// Why new sessions fail.
    pub fn refusal(&self) -> Option<Diagnosis> {
        self.with(|found| found.monitoring.clone().or_else(|| found.test.clone()))
    }
}

/// A refusal as everybody may read it. Only errors of the login and of the system are quoted, because others can contain
/// the value of a setting, or any text of a login trigger.
pub(crate) fn public(err: &ConnectError) -> Option<Diagnosis> {
    let text = err.refusal()?;
    Some(match (err.cause(), err.server_fault()) {
        (Some(cause), _) => Diagnosis::new(cause, text),
        (None, Some(_)) => Diagnosis::new(Cause::SessionsFail, text),
        (None, None) => Diagnosis::new(Cause::SessionsFail, "`gardenctl doctor` shows the error"),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_system_error_is_quoted_to_everybody() {
        let shown = |text: &str| {
            public(&ConnectError::Other(text.into()))
                .expect("a refusal")
                .text
        };
        assert!(shown("could not access file \"x\" (58P01)").contains("\"x\""));
        assert!(!shown("invalid value \"secret\" (22023)").contains("secret"));
        assert_eq!(public(&ConnectError::Silent(String::new())), None);
    }
}
