//! `/failover`: an operator's request for a switchover or failover.

use super::{object, text};
use crate::ids::{MemberName, Revision};
use crate::time::WallTime;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value, json};

/// The field of [`FailoverRecord::old_primary_is_down`], which Patroni ignores.
const OVERRIDE: &str = "old_primary_is_down";

/// The field of [`FailoverRecord::now`], which Patroni ignores.
const NOW: &str = "now";

/// The field of [`FailoverRecord::wait`], which Patroni ignores.
const WAIT: &str = "wait";

/// The field of [`FailoverRecord::drop_logical_slots`], which Patroni ignores.
const DROP_SLOTS: &str = "drop_logical_slots";

/// The field of [`FailoverRecord::accept_damage`], which Patroni ignores.
const ACCEPT_DAMAGE: &str = "accept_damage";

/// The field of [`FailoverRecord::site`].
const SITE: &str = "site";

/// The field of [`FailoverRecord::by`], which Patroni ignores.
const BY: &str = "by";

/// The length of [`FailoverRecord::by`] in characters. The rest is cut off.
pub const REQUESTER_MAX: usize = 100;

/// The options of a request, as in the fields of [`FailoverRecord`] with the same names.
#[derive(Clone, Copy, Debug, Default)]
pub struct RequestOptions {
    /// See [`FailoverRecord::now`].
    pub now: bool,
    /// See [`FailoverRecord::wait`].
    pub wait: bool,
    /// See [`FailoverRecord::drop_logical_slots`].
    pub drop_logical_slots: bool,
    /// See [`FailoverRecord::accept_damage`].
    pub accept_damage: bool,
}

/// `/failover`: a switchover when it names a leader, else a failover.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FailoverRecord {
    /// The leader that is to step down.
    pub leader: Option<MemberName>,
    /// The member that is to take over. Stored as `member`, called `candidate` in REST.
    pub candidate: Option<MemberName>,
    /// The site in which the successor must be; switchovers only. It stays when the leader names its candidate.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub site: Option<String>,
    /// The scheduled time; switchovers only.
    pub scheduled_at: Option<Schedule>,
    /// The operator has confirmed that the last leader accepts no writes. Needed if the members
    /// cannot verify that themselves.
    #[serde(default)]
    pub old_primary_is_down: bool,
    /// The switchover proceeds even if the connection poolers cannot be paused.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub now: bool,
    /// The caller has no time limit, so the preparation has none.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub wait: bool,
    /// The switchover proceeds even if the candidate lacks logical slots.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub drop_logical_slots: bool,
    /// The switchover proceeds even if the candidate has damaged pages.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub accept_damage: bool,
    /// Who has made the request, for the list of events. It is not verified, and no rule reads it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub by: Option<String>,
    /// The key's revision, for compare-and-set.
    pub modified: Revision,
}

/// The scheduled time of a request.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Schedule {
    /// The scheduled time as the operator wrote it.
    pub text: String,
    /// The parsed time; `None` if the text is invalid, in which case the request is cleared.
    pub at: Option<WallTime>,
}

impl FailoverRecord {
    /// Parses the value of `/failover`; `None` if it contains no request. `leader:candidate` is the
    /// legacy form.
    pub fn parse(value: &str, modified: Revision) -> Result<Option<Self>, String> {
        let name = |n: Option<String>| n.filter(|n| !n.is_empty()).map(MemberName::new);
        let fields = object(value);
        let flag = |key: &str| fields.as_ref().ok()?.get(key)?.as_bool();
        let (old_primary_is_down, now) = (flag(OVERRIDE) == Some(true), flag(NOW) == Some(true));
        let wait = flag(WAIT) == Some(true);
        let drop_logical_slots = flag(DROP_SLOTS) == Some(true);
        let accept_damage = flag(ACCEPT_DAMAGE) == Some(true);
        let by = fields.as_ref().ok().and_then(|map| text(map, BY));
        let site = fields.as_ref().ok().and_then(|map| text(map, SITE));
        let (leader, candidate, scheduled) = match fields {
            Ok(map) => (
                text(&map, "leader"),
                text(&map, "member"),
                text(&map, "scheduled_at"),
            ),
            Err(_) if !value.trim_start().starts_with(['{', '[', '"']) && value.contains(':') => {
                let (leader, candidate) = value.split_once(':').unwrap_or_default();
                (
                    Some(leader.trim().to_owned()),
                    Some(candidate.trim().to_owned()),
                    None,
                )
            }
            Err(problem) => return Err(problem),
        };
        let (leader, candidate) = (name(leader), name(candidate));
        if leader.is_none() && candidate.is_none() {
            return Ok(None);
        }
        let scheduled_at = scheduled.filter(|t| !t.is_empty()).map(|text| Schedule {
            at: WallTime::parse(&text),
            text,
        });
        Ok(Some(Self {
            site: site.filter(|site| !site.is_empty() && leader.is_some()),
            leader,
            candidate,
            scheduled_at,
            old_primary_is_down,
            now,
            wait,
            drop_logical_slots,
            accept_damage,
            by: by.map(|by| by.chars().take(REQUESTER_MAX).collect()),
            modified,
        }))
    }

    /// The value to write for a request.
    pub fn value(
        leader: Option<&MemberName>,
        candidate: Option<&MemberName>,
        scheduled_at: Option<&str>,
    ) -> String {
        Self::value_with(leader, candidate, scheduled_at, RequestOptions::default())
    }

    /// Like [`Self::value`], with options.
    pub fn value_with(
        leader: Option<&MemberName>,
        candidate: Option<&MemberName>,
        scheduled_at: Option<&str>,
        options: RequestOptions,
    ) -> String {
        let mut map = Map::new();
        if let Some(leader) = leader {
            map.insert("leader".into(), json!(leader));
        }
        if let Some(candidate) = candidate {
            map.insert("member".into(), json!(candidate));
        }
        if let Some(at) = scheduled_at {
            map.insert("scheduled_at".into(), json!(at));
        }
        if options.now {
            map.insert(NOW.into(), json!(true));
        }
        if options.wait && leader.is_some() {
            map.insert(WAIT.into(), json!(true));
        }
        if options.drop_logical_slots && leader.is_some() {
            map.insert(DROP_SLOTS.into(), json!(true));
        }
        if options.accept_damage && leader.is_some() {
            map.insert(ACCEPT_DAMAGE.into(), json!(true));
        }
        Value::Object(map).to_string()
    }

    /// The value to write for a failover that is carried out although it could leave a second primary.
    pub fn overriding(candidate: &MemberName) -> String {
        json!({"member": candidate, OVERRIDE: true}).to_string()
    }

    /// Adds to the value of a switchover the site in which the successor must be.
    pub fn in_site(value: String, site: Option<&str>) -> String {
        let (Ok(mut map), Some(site)) = (object(&value), site) else {
            return value;
        };
        map.insert(SITE.into(), json!(site));
        Value::Object(map).to_string()
    }

    /// The candidate, or else the site, as `/cluster` and `gardenctl list` show it.
    pub fn target(&self) -> Option<String> {
        let site = || Some(format!("site {}", self.site.as_ref()?));
        self.candidate
            .as_ref()
            .map(ToString::to_string)
            .or_else(site)
    }

    /// Adds to the value of a request who has made it. A scheduled request says so, because its time is removed when
    /// the leader names the candidate.
    pub fn signed(value: String, by: Option<&str>) -> String {
        let (Ok(mut map), Some(by)) = (object(&value), by) else {
            return value;
        };
        let when = match map.contains_key("scheduled_at") {
            true => " (scheduled)",
            false => "",
        };
        let by: String = by.chars().take(REQUESTER_MAX - when.len()).collect();
        map.insert(BY.into(), json!(by + when));
        Value::Object(map).to_string()
    }

    /// Whether the request is a switchover, that is, names the leader that is to step down.
    pub fn is_switchover(&self) -> bool {
        self.leader.is_some()
    }
}
