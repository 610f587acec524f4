//! What the owner has decided about commits and rewinds, and what is left to the
//! [defaults](crate::core::judge::defaults).

use super::{Tags, parse_bool};
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};
use std::collections::BTreeSet;

/// The key of the replication mode.
pub const MODE_KEY: &str = "synchronous_mode";

/// The key of strict mode.
pub const STRICT_KEY: &str = "synchronous_mode_strict";

/// A setting of a member that the defaults of synchronous commits must respect.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Choice {
    /// The owner has set `synchronous_standby_names`, which synchronous mode would replace.
    OwnNames,
    /// `synchronous_commit` is `off` or `local`.
    LoweredCommit,
    /// The tags keep the member from confirming commits.
    NoSync,
    /// The tags keep the member from leading.
    NoFailover,
    /// `recovery_min_apply_delay` is set.
    Delayed,
    /// The tag `replicatefrom` may make the member stream from another standby.
    Cascaded,
}

/// The choices of one member.
pub type Choices = BTreeSet<Choice>;

impl Choice {
    /// The choice that this value of a PostgreSQL parameter expresses.
    pub fn of_parameter(name: &str, value: &Value) -> Option<Self> {
        let text = match value {
            Value::Null => return None,
            Value::String(text) => text.trim().to_lowercase(),
            other => other.to_string(),
        };
        match name.to_lowercase().as_str() {
            "synchronous_standby_names" => (!text.is_empty()).then_some(Self::OwnNames),
            "synchronous_commit" => (text == "local" || parse_bool(&text.into()) == Some(false))
                .then_some(Self::LoweredCommit),
            "recovery_min_apply_delay" => text
                .contains(|digit| matches!(digit, '1'..='9'))
                .then_some(Self::Delayed),
            _ => None,
        }
    }

    /// The choices that these tags express.
    pub fn of_tags(tags: &Tags) -> impl Iterator<Item = Self> + use<> {
        let confirms_nothing = (tags.nosync() || tags.nostream()).then_some(Self::NoSync);
        (confirms_nothing.into_iter())
            .chain(tags.never_leads().then_some(Self::NoFailover))
            .chain(tags.replicatefrom().map(|_| Self::Cascaded))
    }

    /// Whether the choice concerns the commits of the whole cluster, rather than one standby.
    pub fn is_cluster_wide(self) -> bool {
        matches!(self, Self::OwnNames | Self::LoweredCommit)
    }
}

/// The choices in a member's effective configuration, apart from its tags.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct OwnChoices {
    /// The choices in its PostgreSQL parameters.
    pub commits: Choices,
    /// The configuration turns `use_pg_rewind` off, rather than leaving it out.
    pub no_rewind: bool,
}

/// The keys about commits that the dynamic configuration leaves out.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Unset {
    /// `synchronous_mode` is missing.
    pub mode: bool,
    /// `synchronous_mode_strict` is missing.
    pub strict: bool,
    /// A parameter in the same document that declines the default mode. Members publish it too, but only later.
    pub declined: Option<Choice>,
}

impl Unset {
    pub(super) fn parse(document: &Map<String, Value>) -> Self {
        let section = |name| document.get("postgresql")?.get(name)?.as_object();
        let sections = ["parameters", "parameters_primary"].into_iter();
        let parameters = sections.filter_map(section).flatten();
        let mut choices = parameters.filter_map(|(name, value)| Choice::of_parameter(name, value));
        Self {
            mode: is_missing(document, MODE_KEY),
            strict: is_missing(document, STRICT_KEY),
            declined: choices.find(|choice| choice.is_cluster_wide()),
        }
    }
}

/// Whether a key is absent or null.
pub fn is_missing(section: &Map<String, Value>, key: &str) -> bool {
    section.get(key).is_none_or(Value::is_null)
}
