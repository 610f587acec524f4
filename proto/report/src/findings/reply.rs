//! Reads a response to `GET /backup`. Patroni and older agents answer every unknown path with their status.

use garden_backup::State;
use proto::ids::MemberName;
use serde::Deserialize;
use serde_json::Value;
use std::collections::BTreeMap;

/// The reply of each member.
pub type Replies = BTreeMap<MemberName, Reply>;

/// What a member has said about the backups.
#[derive(Clone, Debug, PartialEq)]
pub enum Reply {
    /// Its state.
    State(Box<State>),
    /// The member runs Patroni.
    Patroni,
    /// The member runs a version of garden-agent that makes no backups.
    Older,
    /// There is no usable response, for this reason.
    Unanswered(String),
}

impl Reply {
    /// Reads the response of a garden-agent. `document` is null if the body is not JSON.
    pub fn parse(status: u16, document: &Value) -> Self {
        // Every field has a default, so any object would pass for the state of a cluster without backups.
        match (status, document.get("leads"), document.get("state")) {
            (200, Some(_), _) => match State::deserialize(document) {
                Ok(state) => Self::State(Box::new(state)),
                Err(_) => Self::Unanswered(String::from("its response is from another version")),
            },
            (200 | 503, None, Some(_)) | (404, ..) => Self::Older,
            _ => Self::Unanswered(format!("status {status}")),
        }
    }

    /// The state, if the member has sent one.
    pub fn state(&self) -> Option<&State> {
        match self {
            Self::State(state) => Some(state),
            Self::Patroni | Self::Older | Self::Unanswered(_) => None,
        }
    }
}
