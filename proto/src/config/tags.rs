//! Member tags.

use super::parse_bool;
use super::timing::integer;
use crate::ids::MemberName;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

/// The tags of any member, with accessors for those that the agent interprets.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Tags(pub Map<String, Value>);

/// The value of `nofailover` on a member that abstains.
const TEMPORARY: &str = "temporary";

impl Tags {
    fn truthy(&self, name: &str) -> bool {
        match self.0.get(name) {
            None | Some(Value::Null) => false,
            Some(Value::Bool(b)) => *b,
            Some(Value::Number(n)) => n.as_f64() != Some(0.0),
            // As in Patroni, any non-empty string is true, even "false".
            Some(Value::String(s)) => !s.is_empty(),
            Some(Value::Array(a)) => !a.is_empty(),
            Some(Value::Object(o)) => !o.is_empty(),
        }
    }

    fn priority(&self, flag: &str, number: &str) -> i64 {
        let set = self.0.get(flag).is_some_and(|v| !v.is_null());
        match (set, self.truthy(flag)) {
            (_, true) => 0,
            (explicit, false) => {
                let priority = self.0.get(number).and_then(integer).unwrap_or(1);
                // An explicit `nofailover: false` or `nosync: false` overrides a priority of zero or less.
                if explicit && priority <= 0 {
                    1
                } else {
                    priority
                }
            }
        }
    }

    /// The member's failover priority. With zero or less, the member is never promoted.
    pub fn failover_priority(&self) -> i64 {
        self.priority("nofailover", "failover_priority")
    }

    /// The member's priority as a synchronous standby. With zero or less, it is never chosen.
    pub fn sync_priority(&self) -> i64 {
        self.priority("nosync", "sync_priority")
    }

    /// Whether the member is excluded from promotion.
    pub fn nofailover(&self) -> bool {
        self.failover_priority() <= 0
    }

    /// Excludes the member from promotion while an upgrade or a restore stops the leader.
    pub fn abstain(&mut self) {
        if !self.nofailover() {
            self.0.insert("nofailover".into(), TEMPORARY.into());
        }
    }

    /// Like [`Self::nofailover`], but not for a member that only abstains. That one may lead a moment later, so it
    /// needs its slots.
    pub fn never_leads(&self) -> bool {
        self.nofailover() && self.0.get("nofailover").is_none_or(|tag| tag != TEMPORARY)
    }

    /// Whether the member must not be a synchronous standby.
    pub fn nosync(&self) -> bool {
        self.sync_priority() <= 0
    }

    /// Whether the member's replica health checks return 503.
    pub fn noloadbalance(&self) -> bool {
        self.truthy("noloadbalance")
    }

    /// Preferred as the source of base backups.
    pub fn clonefrom(&self) -> bool {
        self.truthy("clonefrom")
    }

    /// Whether the member reads WAL only from the archive and does not stream.
    pub fn nostream(&self) -> bool {
        self.0.get("nostream").and_then(parse_bool).unwrap_or(false)
    }

    /// The member to stream from in cascading replication.
    pub fn replicatefrom(&self) -> Option<MemberName> {
        self.0
            .get("replicatefrom")?
            .as_str()
            .filter(|s| !s.is_empty())
            .map(MemberName::from)
    }

    /// The tags to publish in the member key. A false Boolean tag is omitted, unless its priority tag is also set.
    pub fn published(&self) -> Map<String, Value> {
        let keep = |name: &str| match name {
            "nofailover" => self.truthy(name) || self.0.contains_key("failover_priority"),
            "nosync" => self.truthy(name) || self.0.contains_key("sync_priority"),
            "clonefrom" | "noloadbalance" => self.truthy(name),
            "nostream" => self.nostream(),
            _ => true,
        };
        self.0
            .iter()
            .filter(|(k, _)| keep(k))
            .map(|(k, v)| (k.clone(), v.clone()))
            .collect()
    }
}
