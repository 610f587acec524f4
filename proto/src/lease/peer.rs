//! Checks the identity of the member behind a REST address, and tracks the failsafe grant to a leader without etcd.
//!
//! Containers and DHCP reuse addresses, and the addresses in `/failsafe` outlive their members. So an address may lead to
//! another member, to another cluster, or back to the caller.

use super::trust::by_slower_clock;
use crate::config::Settings;
use crate::core::judge::grant;
use crate::core::seen::{DataDir, FailsafeCaller};
use crate::core::{Memory, Observation};
use crate::dcs::{ClusterView, Initialize};
use crate::fence::Moment;
use crate::ids::{MemberName, SystemId};
use serde_json::{Map, Value};
use std::time::Duration;

/// The member that has responded, or to which a request is addressed. Fields that the sender omits
/// are `None`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Identity {
    /// The member. Old versions of Patroni do not state it.
    pub name: Option<MemberName>,
    /// The cluster.
    pub scope: Option<String>,
    /// PostgreSQL's system identifier. A member without data has none.
    pub system_id: Option<SystemId>,
}

impl Identity {
    /// Reads a document of `GET /patroni`.
    pub fn of_status(status: &Map<String, Value>) -> Self {
        let own = status.get("patroni").and_then(Value::as_object);
        let system_id = status.get("database_system_identifier");
        Self::read(own.unwrap_or(&Map::new()), system_id)
    }

    /// Reads the addressee from the body of `POST /failsafe`; `None` if the body names none, as in
    /// Patroni's requests.
    pub fn of_request(body: &Map<String, Value>) -> Option<Self> {
        let to = body.get("to")?.as_object()?;
        Some(Self::read(to, to.get("database_system_identifier")))
    }

    fn read(fields: &Map<String, Value>, system_id: Option<&Value>) -> Self {
        let text = |key: &str| fields.get(key)?.as_str().map(str::to_owned);
        Self {
            name: text("name").map(MemberName::new),
            scope: text("scope"),
            system_id: system_id.and_then(|id| id.as_str()?.parse().ok().map(SystemId)),
        }
    }
}

impl std::fmt::Display for Identity {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let Some(scope) = &self.scope else {
            return f.write_str("a server that is no member of any cluster");
        };
        let name = self.name.as_ref().map_or("a member", MemberName::as_str);
        write!(f, "{name:?} of cluster {scope:?}")?;
        match self.system_id {
            Some(id) => write!(f, " with system identifier {id}"),
            None => Ok(()),
        }
    }
}

/// The cluster to which this member belongs.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ClusterIdentity {
    /// The cluster's name.
    pub scope: String,
    /// The system identifier in `/initialize`. The local data directory is not consulted, because
    /// it may belong to another cluster.
    pub system_id: Option<SystemId>,
}

impl ClusterIdentity {
    /// The identity of the cluster according to this view.
    pub fn of(scope: &str, view: Option<&ClusterView>) -> Self {
        let system_id = match view.and_then(|view| view.initialize.as_ref()) {
            Some(Initialize::System(id)) => Some(*id),
            _ => None,
        };
        let scope = scope.to_owned();
        Self { scope, system_id }
    }

    /// Whether `found` is the member `name` of this cluster. If not, its response counts as no response. Every version
    /// of Patroni and of this agent states its scope.
    pub fn is_member(&self, name: &MemberName, found: &Identity) -> bool {
        let systems = self.system_id.zip(found.system_id);
        found.scope.as_ref() == Some(&self.scope)
            && found.name.as_ref().is_none_or(|found| found == name)
            && systems.is_none_or(|(ours, theirs)| ours == theirs)
    }

    /// Whether `found` identifies itself as a different member than `name`, or as part of another cluster.
    pub fn is_stranger(&self, name: &MemberName, found: &Identity) -> bool {
        found.scope.is_some() && !self.is_member(name, found)
    }

    /// The value of `to` in a body of `POST /failsafe` for the member `name`.
    pub fn address(&self, name: &MemberName) -> Value {
        let system_id = self.system_id.map(|id| id.0.to_string());
        serde_json::json!({"name": name, "scope": self.scope, "database_system_identifier": system_id})
    }
}

/// This member's latest failsafe grant: its agreement not to take over, for a limited time, from a
/// leader that cannot reach etcd (guarantee S20).
#[derive(Clone, Debug, Default)]
pub struct Grant {
    given: Moment,
}

impl Grant {
    /// Evaluates a leader's request that we do not take over for some time, and notes our agreement
    /// (the failsafe grant) in the observation. A new grant never expires earlier than the previous
    /// grant.
    ///
    /// Returns whether the grant must be on disk before the response is sent, so that it outlives this agent. That is
    /// unnecessary for a member without data. It is also unnecessary if `/record` is the lock, because a restarted
    /// agent waits as long before a takeover.
    ///
    /// # Errors
    /// Why the request is refused, for the caller's log.
    pub fn ask(
        &mut self,
        o: &mut Observation,
        m: &Memory,
        s: &Settings,
        caller: FailsafeCaller,
        now: Moment,
    ) -> Result<bool, String> {
        grant::answer(o, m, s, &caller.name)?;
        let ttl = s.cluster.timing.ttl();
        let record = o.dcs.view.as_ref().and_then(|view| view.record.as_ref());
        let wait_ms = record.map_or(0, |entry| entry.record.wait_ms());
        let most = Duration::from_millis(wait_ms.max(s.cluster.native.wait_ms)).max(ttl);
        let asked = caller.grant_length.unwrap_or(ttl);
        if asked > most {
            // Refuse instead of granting less time, because the leader relies on the full duration
            // that it requested.
            let most = most.as_millis();
            return Err(format!("hold_ms may be {most} at most"));
        }
        self.update(o, now);
        let before = o.failsafe_caller.as_ref();
        let left = before.map_or(Duration::ZERO, |before| now.boot.until(before.until(ttl)));
        let store = caller.grant_length.is_none() && o.postgres.data_dir == DataDir::Initialised;
        self.given = now;
        o.failsafe_caller = Some(FailsafeCaller {
            at: now.boot,
            // Store the duration, so that lowering `ttl` cannot shorten a grant that was already given.
            grant_length: Some(asked.max(left)),
            ..caller
        });
        Ok(store)
    }

    /// Corrects the time of the failsafe grant for clock adjustments, before a decision.
    pub fn update(&self, o: &mut Observation, now: Moment) {
        if let Some(caller) = &mut o.failsafe_caller {
            caller.at = by_slower_clock(self.given, now);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::fixture::second;
    use super::*;
    use crate::core::settings;
    use crate::time::MonoTime;
    use serde_json::json;

    fn object(value: Value) -> Map<String, Value> {
        value.as_object().cloned().unwrap_or_default()
    }

    fn cluster() -> ClusterIdentity {
        ClusterIdentity {
            scope: "demo".into(),
            system_id: Some(SystemId(7)),
        }
    }

    #[test]
    fn a_response_counts_only_with_the_right_name_scope_and_system_identifier() {
        for (own, system_id, counts) in [
            (json!({"name": "b", "scope": "demo"}), json!("7"), true),
            (json!({"name": "b", "scope": "demo"}), Value::Null, true),
            (json!({"scope": "demo"}), json!("7"), true),
            (json!({"name": "c", "scope": "demo"}), json!("7"), false),
            (json!({"name": "b", "scope": "other"}), json!("7"), false),
            (json!({"name": "b", "scope": "demo"}), json!("8"), false),
            (Value::Null, Value::Null, false),
        ] {
            let status = object(json!({"patroni": own, "database_system_identifier": system_id}));
            let found = Identity::of_status(&status);
            assert_eq!(
                cluster().is_member(&"b".into(), &found),
                counts,
                "{found:?}"
            );
        }
    }

    #[test]
    fn a_request_names_the_member_that_it_is_meant_for() {
        let body = object(json!({"to": cluster().address(&"b".into())}));
        let meant = Identity::of_request(&body).expect("it says so");
        assert_eq!(meant.system_id, Some(SystemId(7)));
        assert!(cluster().is_member(&"b".into(), &meant));
        assert!(!cluster().is_member(&"c".into(), &meant));
        assert_eq!(Identity::of_request(&Map::new()), None);
    }

    fn moment(boot: u64, raw: u64) -> Moment {
        Moment {
            boot: second(boot),
            raw: second(raw),
        }
    }

    fn ask(grant: &mut Grant, o: &mut Observation, at: u64, grant_s: Option<u64>) -> bool {
        let caller = FailsafeCaller {
            name: "a".into(),
            at: second(at),
            conn_url: String::new(),
            api_url: String::new(),
            slots: Default::default(),
            grant_length: grant_s.map(Duration::from_secs),
        };
        let (m, s) = (Memory::default(), settings("b", json!({})));
        grant.ask(o, &m, &s, caller, moment(at, at)).is_ok()
    }

    /// When the grant ends after `ttl` was lowered to a second.
    fn end(o: &Observation) -> Option<MonoTime> {
        let caller = o.failsafe_caller.as_ref()?;
        Some(caller.until(Duration::from_secs(1)))
    }

    #[test]
    fn a_grant_is_never_longer_than_ttl_and_is_never_shortened() {
        let (mut grant, mut o) = (Grant::default(), Observation::default());
        assert!(!ask(&mut grant, &mut o, 0, Some(86_400)));
        assert_eq!(end(&o), None);
        assert!(ask(&mut grant, &mut o, 10, None));
        assert_eq!(end(&o), Some(second(40)));
        assert!(ask(&mut grant, &mut o, 11, Some(0)));
        assert_eq!(end(&o), Some(second(40)));
    }

    #[test]
    fn a_fast_boot_clock_does_not_end_a_grant_early() {
        let (mut grant, mut o) = (Grant::default(), Observation::default());
        assert!(ask(&mut grant, &mut o, 0, None));
        grant.update(&mut o, moment(30, 28));
        assert_eq!(end(&o), Some(second(32)));
    }
}
