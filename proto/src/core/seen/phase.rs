//! The phases of a job. Logs and journals show them as text.

use serde::{Deserialize, Serialize};
use std::fmt;

/// What a job is doing.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "String", into = "String")]
pub enum Phase {
    /// A reinitialization checks that a clone is possible. Nothing has been stopped or changed yet.
    CheckingSource,
    /// PostgreSQL starts.
    Starting,
    /// The checkpoint before a stop runs, while PostgreSQL still serves clients.
    Checkpoint,
    /// The postmaster was signalled to stop.
    Stopping,
    /// The stop took too long, and has become an immediate one.
    StoppingImmediately,
    /// The guardian kills the remaining processes.
    Fencing,
    /// PostgreSQL was signalled to leave recovery. The text says what it waits for.
    Promoting(Option<String>),
    /// A step on which no rule depends, such as an operator's script.
    Step(String),
}

impl Phase {
    /// Whether the postmaster was signalled to stop.
    pub fn is_stopping(&self) -> bool {
        matches!(self, Self::Stopping | Self::StoppingImmediately)
    }

    /// Whether PostgreSQL was signalled to leave recovery.
    pub fn is_promoting(&self) -> bool {
        matches!(self, Self::Promoting(_))
    }
}

impl fmt::Display for Phase {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::CheckingSource => "checking the source",
            Self::Starting => "starting",
            Self::Checkpoint => "checkpoint",
            Self::Stopping => "stopping",
            Self::StoppingImmediately => "stopping immediately",
            Self::Fencing => "fencing",
            Self::Promoting(None) => "promoting",
            Self::Promoting(Some(delay)) => return write!(f, "promoting, {delay}"),
            Self::Step(text) => text,
        })
    }
}

impl From<&str> for Phase {
    fn from(text: &str) -> Self {
        match (text, text.strip_prefix("promoting, ")) {
            ("checking the source", _) => Self::CheckingSource,
            ("starting", _) => Self::Starting,
            ("checkpoint", _) => Self::Checkpoint,
            ("stopping", _) => Self::Stopping,
            ("stopping immediately", _) => Self::StoppingImmediately,
            ("fencing", _) => Self::Fencing,
            ("promoting", _) => Self::Promoting(None),
            (_, Some(delay)) => Self::Promoting(Some(delay.to_owned())),
            (_, None) => Self::Step(text.to_owned()),
        }
    }
}

impl From<String> for Phase {
    fn from(text: String) -> Self {
        text.as_str().into()
    }
}

impl From<Phase> for String {
    fn from(phase: Phase) -> Self {
        phase.to_string()
    }
}

#[cfg(test)]
mod tests {
    use super::Phase;
    use serde_json::{from_value, json};

    #[test]
    fn journals_keep_the_texts_of_released_versions() {
        for (text, phase) in [
            ("starting", Phase::Starting),
            ("checkpoint", Phase::Checkpoint),
            ("stopping", Phase::Stopping),
            ("stopping immediately", Phase::StoppingImmediately),
            ("fencing", Phase::Fencing),
            ("promoting", Phase::Promoting(None)),
            ("promoting, slowly", Phase::Promoting(Some("slowly".into()))),
            ("pre_promote", Phase::Step("pre_promote".into())),
        ] {
            assert_eq!(json!(phase), json!(text));
            assert_eq!(from_value(json!(text)).ok(), Some(phase));
        }
    }
}
