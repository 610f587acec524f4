//! `/joined`: what the defaults of synchronous commits must know about each member, also while it has no key.

use super::{object, problem};
use crate::config::{Choice, Choices};
use crate::ids::{MemberName, Revision};
use serde::{Deserialize, Deserializer, Serialize};
use serde_json::{Value, json};
use std::collections::BTreeMap;

/// One member, as the leader has last seen it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Joined {
    /// Its agent applies the defaults. Patroni and older versions read a missing key as off.
    pub defaults: bool,
    /// It has led or streamed while commits were synchronous. A member that is still being cloned has not.
    pub served: bool,
    /// Its settings that the defaults respect.
    #[serde(skip_serializing_if = "Choices::is_empty", deserialize_with = "known")]
    pub choices: Choices,
    /// Its site, if it has one.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub site: Option<String>,
}

/// The members, by name.
pub type JoinedMembers = BTreeMap<MemberName, Joined>;

/// `/joined`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct JoinedRecord {
    /// A member stays until `gardenctl forget`.
    pub members: JoinedMembers,
    /// The key's revision, for compare-and-set.
    pub modified: Revision,
}

impl JoinedRecord {
    /// Reads a value.
    pub fn parse(value: &str, modified: Revision) -> Result<Self, String> {
        let members = JoinedMembers::deserialize(Value::Object(object(value)?))
            .map_err(|err| problem("expected an object for each member", err))?;
        Ok(Self { members, modified })
    }

    /// The value to write.
    pub fn value(members: &JoinedMembers) -> String {
        json!(members).to_string()
    }
}

/// The choices in a list, without those that only a later version knows.
pub(super) fn known_choices(list: &Value) -> Choices {
    let items = list.as_array().into_iter().flatten();
    items
        .filter_map(|item| Choice::deserialize(item).ok())
        .collect()
}

fn known<'de, D: Deserializer<'de>>(list: D) -> Result<Choices, D::Error> {
    Value::deserialize(list).map(|list| known_choices(&list))
}
