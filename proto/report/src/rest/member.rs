//! The response to `GET /garden`. The agent, all readers and OpenAPI use this one definition.

use crate::lost::Tail;
use crate::rest::progress::Progress;
use crate::rest::wraparound::Shortage;
use proto::core::judge::slots::Owner;
use proto::core::reason::{Cause, Class, Rule};
use proto::core::seen::Refusal;
use proto::dcs::{HoldRecord, Trouble};
use proto::ids::{MemberName, Revision};
use proto::wal::{Lsn, Timeline};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value, json};
use std::collections::BTreeMap;

/// The version of a guardian that does not report it.
pub const UNKNOWN_GUARDIAN: &str = "0.5.0 or older";

/// Who checks a member's health.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct CheckedBy {
    /// Their addresses.
    pub addresses: Vec<String>,
    /// The agent has run for long enough to have seen all of them.
    pub complete: bool,
}

/// Defines the report from each field's description, name, type, types in JSON Schema, and possible values.
macro_rules! report {
    ($(#[doc = $about:literal] $name:ident: $type:ty = $($json:literal)|+ $(in $values:expr)?,)+) => {
        /// What a member reports about itself. A field is absent if it does not apply, or if the agent is older.
        /// Patroni responds with its status document, which gives only `state` and `role`.
        #[derive(Clone, Debug, Default, PartialEq, Serialize)]
        pub struct MemberReport {
            $(
                #[doc = $about]
                #[serde(skip_serializing_if = "Option::is_none")]
                pub $name: Option<$type>,
            )+
            /// The fields whose values this version does not understand. They seem absent, so they prove nothing.
            #[serde(skip)]
            pub unreadable: Vec<&'static str>,
        }

        impl MemberReport {
            /// Reads a response. An unknown value costs only its own field.
            pub fn parse(document: &Value) -> Self {
                let mut unreadable = Vec::new();
                Self {
                    $($name: field(document, stringify!($name), &mut unreadable),)+
                    unreadable,
                }
            }

            /// The JSON Schema of the response.
            pub fn schema() -> Value {
                let mut properties = Map::from_iter([$(property(stringify!($name), &[$($json),+], $about)),+]);
                $($(
                    if let Some(Value::Object(property)) = properties.get_mut(stringify!($name)) {
                        property.insert("enum".into(), json!($values));
                    }
                )?)+
                json!({"type": "object", "properties": properties})
            }
        }
    };
}

report! {
    /// The member's name.
    name: MemberName = "string",
    /// The cluster's name.
    scope: String = "string",
    /// The version of garden-agent.
    version: String = "string",
    /// The version of the guardian, which an upgrade of the agent does not replace.
    guardian_version: String = "string",
    /// The state of PostgreSQL, as in `GET /patroni`.
    state: String = "string",
    /// The member's role, as in `GET /patroni`.
    role: String = "string",
    /// The rule behind the last decision. Patroni sends none.
    rule: String = "string",
    /// The log message of the last decision; empty before the first one.
    reason: String = "string",
    /// The age of the last entry in the journal, in seconds.
    rule_seconds: i64 = "integer",
    /// The cause of the failure that `reason` reports.
    cause: String = "string",
    /// What an operator can do about `reason`.
    advice: String = "string",
    /// For how many milliseconds this member still counts as the leader.
    lease_remaining_ms: u64 = "integer",
    /// Why the health check fails although this member has the lock.
    held_back: String = "string",
    /// The leases that the agent renews. The form depends on its version.
    goal: Value = "object" | "string",
    /// The running operation on PostgreSQL.
    job: String = "string",
    /// The current step before a planned stop.
    preparation: String = "string",
    /// The seconds that this standby needs for its replay backlog.
    replay_seconds: u64 = "integer",
    /// The last switchover or failover that this member has refused.
    refused: Refusal = "object",
    /// The current or last hold of clients in the poolers: the value of the key `hold` in etcd.
    client_hold: HoldRecord = "object",
    /// The members that refuse this leader's requests, each with its response.
    refusing_members: BTreeMap<MemberName, String> = "object",
    /// The proxies that have lately sent this member a check for the primary with the method `OPTIONS`.
    checked_by: CheckedBy = "object",
    /// Why the last reload of the configuration has failed.
    not_reloaded: String = "string",
    /// The dynamic settings that the member's file also sets.
    local_settings: Vec<String> = "array",
    /// Those of `local_settings` whose values differ.
    overridden: Vec<String> = "array",
    /// The settings with access rules that could not be read.
    unread_rules: Vec<String> = "array",
    /// The installed version of PostgreSQL, if an older one still runs.
    newer_postgres: u32 = "integer",
    /// The replication slots. Absent if PostgreSQL does not respond.
    slots: Vec<Slot> = "array",
    /// The WAL position that each connected standby has flushed.
    standby_flush_lsn: BTreeMap<String, Lsn> = "object",
    /// The members whose names another replication connection to this primary uses, each with that client's address.
    foreign_senders: BTreeMap<MemberName, String> = "object",
    /// The timeline that this standby follows instead of the latest one.
    target_timeline: Timeline = "integer",
    /// The worst finding about disks and postmaster: `cannot_write`, `no_sessions`, `disk_full` or `disk_nearly_full`.
    trouble: Trouble = "string" in [Trouble::CannotWrite, Trouble::NoSessions, Trouble::DiskFull, Trouble::DiskNearlyFull],
    /// The counter that this primary is running out of, such as transaction IDs.
    wraparound: Shortage = "object",
    /// When `garden.auto_reinit` last removed this member's data, in milliseconds since 1970.
    auto_reinit_ms: i64 = "integer",
    /// For how many seconds commits have waited for standbys.
    commits_wait_seconds: u64 = "integer",
    /// True if synchronous mode is on, and this primary acknowledges commits without a standby.
    commits_without_standby: bool = "boolean",
    /// The longest stall of this agent or of its lease since the agent started, in milliseconds.
    longest_stall_ms: u64 = "integer",
    /// The duration of the last cycle, in microseconds.
    cycle_us: u64 = "integer",
    /// The age of this status, in milliseconds.
    published_age_ms: u64 = "integer",
    /// The revision of etcd that the member knows. Absent if it cannot reach etcd.
    view_revision: Revision = "integer",
    /// The document of `GET /patroni`.
    status: Map<String, Value> = "object",
    /// The last failure of an operation on PostgreSQL.
    failure: String = "string",
    /// Why WAL waits for the archive.
    archiving: String = "string",
    /// The WAL of former leaders that the archive lacks.
    archive_gap: String = "string",
    /// The configured parameters that PostgreSQL has rejected.
    left_out: Vec<String> = "array",
    /// The configured parameters with an invalid value. Each keeps its last accepted value, if it had one.
    invalid_values: Vec<String> = "array",
    /// The keys in which `/config` is older than the configuration in force, after a restore of etcd.
    not_applied: Vec<String> = "array",
    /// The bytes that the running clone has copied.
    copied_bytes: u64 = "integer",
    /// The WAL that this member has discarded. Absent only if the agent is too old to track that.
    lost: Vec<Tail> = "array",
    /// The progress of the running or failed clone or rewind.
    progress: Progress = "object",
}

fn field<T: DeserializeOwned>(
    document: &Value,
    name: &'static str,
    unreadable: &mut Vec<&'static str>,
) -> Option<T> {
    Option::deserialize(document.get(name)?).unwrap_or_else(|_| {
        unreadable.push(name);
        None
    })
}

fn property(name: &str, types: &[&str], description: &str) -> (String, Value) {
    let types = match types {
        [only] => json!(only),
        several => json!(several),
    };
    (
        name.to_owned(),
        json!({"type": types, "description": description.trim()}),
    )
}

impl MemberReport {
    /// The guardian's version, if it is not the agent's.
    pub fn other_guardian(&self) -> Option<&str> {
        let guardian = self.guardian_version.as_deref();
        guardian.filter(|_| self.guardian_version != self.version)
    }

    /// Whether this rule has made the last decision.
    pub fn has_rule(&self, rule: Rule) -> bool {
        self.rule.as_deref().map(Rule::of) == Some(rule)
    }

    /// Whether a rule of this class has made the last decision.
    pub fn has_class(&self, class: Class) -> bool {
        self.rule.as_deref().is_some_and(|id| class.includes(id))
    }

    /// Whether the member says that it cannot use etcd.
    pub fn lacks_etcd(&self) -> bool {
        self.has_class(Class::LacksEtcd)
    }

    /// Whether the last decision reports this cause.
    pub fn has_cause(&self, cause: Cause) -> bool {
        self.cause.as_deref() == Some(cause.id())
    }

    /// Whether the member is the leader by its own clock.
    pub fn has_lease(&self) -> bool {
        self.lease_remaining_ms > Some(0)
    }

    /// Whether the member has a record of discarded WAL.
    pub fn has_discarded(&self) -> bool {
        self.lost.as_ref().is_some_and(|tails| !tails.is_empty())
    }

    /// The last failure, or else the reason for the last decision.
    pub fn activity(&self) -> Option<&str> {
        self.failure.as_deref().or(self.reason.as_deref())
    }

    /// A field of the status document, whose form is Patroni's.
    pub fn status(&self, key: &str) -> Option<&Value> {
        self.status.as_ref()?.get(key)
    }
}

/// A replication slot as `GET /garden` shows it. An older agent sends only the first four fields.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Slot {
    /// The slot's name.
    pub name: String,
    /// A consumer is connected.
    pub active: bool,
    /// The slot has been invalidated.
    pub lost: bool,
    /// The WAL that it retains.
    pub kept_bytes: Option<u64>,
    /// It is a logical slot.
    pub logical: bool,
    /// PostgreSQL synchronizes it to the standbys.
    pub failover: bool,
    /// It ends with its session.
    pub temporary: bool,
    /// Who is responsible for it; `None` while the member cannot reach etcd.
    pub owner: Option<Owner>,
}

impl Slot {
    /// Whether it is known to have this owner.
    pub fn belongs_to(&self, owner: Owner) -> bool {
        self.owner == Some(owner)
    }

    /// Whether a consumer could continue with it.
    pub fn is_usable(&self) -> bool {
        !self.lost && !self.temporary
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A generated client has a type with these values.
    #[test]
    fn the_schema_lists_every_trouble() {
        let schema = MemberReport::schema();
        let listed = schema["properties"]["trouble"]["enum"].as_array();
        let quoted = |value: &Value| format!("`{}`", value.as_str().expect("a name"));
        let listed: Vec<String> = listed.expect("a list").iter().map(quoted).collect();
        // The error names all variants.
        let error = Trouble::deserialize(json!("?"))
            .expect_err("unknown")
            .to_string();
        assert!(
            error.ends_with(&format!("one of {}", listed.join(", "))),
            "{error}"
        );
    }

    #[test]
    fn an_unknown_value_costs_only_its_own_field() {
        let report = MemberReport::parse(
            &json!({"rule": "leading", "trouble": "on_fire", "job": null, "new": 1}),
        );
        assert_eq!(report.unreadable, ["trouble"]);
        assert_eq!(json!(report), json!({"rule": "leading"}));
    }
}
