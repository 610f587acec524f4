//! `/members/*`: the state that each member publishes.

use super::{PgState, lsn, number, object, text};
use crate::config::{Choices, parse_bool};
use crate::ids::{LeaseId, Revision};
use crate::wal::{Lsn, Timeline};
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value, json};

/// `/members/<name>` with its etcd metadata.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct MemberEntry {
    /// The state that the member has published.
    pub record: MemberRecord,
    /// The member's etcd lease, to which the key is attached.
    pub lease: LeaseId,
    /// The revision of the key's last change.
    pub modified: Revision,
}

/// What a garden-agent member can do beyond Patroni. Absent for a Patroni member.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Capabilities {
    /// The version of the protocol between members. With differing versions the cluster uses `/leader` as the lock.
    pub protocol: u32,
    /// Supports `/record` as the leader lock.
    pub record: bool,
    /// Supports quorum failover: synchronous standbys disconnect from an unresponsive leader, and
    /// replace it before its lease expires.
    pub fence: bool,
    /// Applies the defaults of synchronous commits, and publishes its choices.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub defaults: bool,
    /// Publishes its damaged pages, and respects those of the others.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub damage: bool,
}

/// What is wrong with the machine of a member whose PostgreSQL runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Trouble {
    /// Writes to the member's disk hang or fail.
    CannotWrite,
    /// The member's postmaster is suspended or hangs.
    NoSessions,
    /// The member's disk has no room for a WAL segment.
    DiskFull,
    /// The member's disk has little room left. Everything still works.
    DiskNearlyFull,
}

impl Trouble {
    /// Whether clients of this member fail or wait.
    pub fn is_outage(self) -> bool {
        self != Self::DiskNearlyFull
    }

    /// Whether PostgreSQL cannot even shut down cleanly.
    pub fn hangs(self) -> bool {
        matches!(self, Self::CannotWrite | Self::NoSessions)
    }

    /// What an operator can do.
    pub fn advice(self) -> &'static str {
        match self {
            Self::CannotWrite => "Check the storage below the data directory and pg_wal",
            Self::NoSessions => {
                "Check whether its disk is full, and whether the postmaster is stopped or cannot write its log"
            }
            Self::DiskNearlyFull => {
                "Check the data directory, pg_wal and each tablespace with df. Enlarge the file system, or remove other files from it, but nothing in pg_wal"
            }
            Self::DiskFull => {
                "Enlarge the file system, or remove other files from it, but nothing in pg_wal. For room to drop a table, run `gardenctl release-reserve`"
            }
        }
    }
}

impl std::fmt::Display for Trouble {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(match self {
            Self::CannotWrite => "writes to the disk of PostgreSQL hang or fail",
            Self::NoSessions => "PostgreSQL accepts no new session",
            Self::DiskFull => "the disk of PostgreSQL is full",
            Self::DiskNearlyFull => "the disk of PostgreSQL is nearly full",
        })
    }
}

/// The value of `/members/<name>`.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct MemberRecord {
    /// `postgres://host:port/database`.
    pub conn_url: Option<String>,
    /// `http(s)://host:port/patroni`.
    pub api_url: Option<String>,
    /// State of the member's PostgreSQL, as text: other versions may know more states.
    pub state: Option<String>,
    /// Role of the member's PostgreSQL, as text.
    pub role: Option<String>,
    /// Dotted version of the agent.
    pub version: Option<String>,
    /// Address of a pooler beside PostgreSQL.
    pub proxy_url: Option<String>,
    /// The member's site, such as a data centre.
    pub site: Option<String>,
    /// `false` while no checkpoint on the current timeline is known.
    pub checkpoint_after_promote: Option<bool>,
    /// Tags in the order of the configuration.
    pub tags: Map<String, Value>,
    /// A restart is pending.
    pub pending_restart: bool,
    /// The parameters that need a restart, each with its old and new value.
    pub pending_restart_reason: Option<Value>,
    /// The flushed WAL position on a primary. On a standby, the greater of the received and the
    /// replayed position.
    pub xlog_location: Option<Lsn>,
    /// The replayed WAL position; standbys only.
    pub replay_lsn: Option<Lsn>,
    /// The received WAL position; standbys only.
    pub receive_lsn: Option<Lsn>,
    /// How a standby gets its WAL.
    pub replication_state: Option<ReplicationState>,
    /// The member's timeline.
    pub timeline: Option<Timeline>,
    /// The member's scheduled restart, if any.
    pub scheduled_restart: Option<Value>,
    /// The agent sees the cluster paused.
    pub pause: bool,
    /// The member's settings that the defaults of synchronous commits respect. Patroni does not publish them.
    #[serde(default, skip_serializing_if = "Choices::is_empty")]
    pub choices: Choices,
    /// The supported protocol features. Patroni does not publish them.
    pub capabilities: Option<Capabilities>,
    /// A problem of the member's machine. Patroni does not publish this.
    #[serde(default)]
    pub trouble: Option<Trouble>,
    /// The usable logical slots of a standby, in a cluster that has any. Patroni and version 0.5.0 do not publish them.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub logical_slots: Option<Vec<String>>,
    /// The member is being rewound. Patroni does not publish this.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub rewinding: bool,
    /// The member checks its source, and is reinitialized if the check passes. Patroni does not publish this.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub awaits_clone: bool,
    /// The member has confirmed damaged pages. Patroni and version 0.6.0 do not publish this.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub damaged: bool,
    /// The member is looking for damaged pages. Patroni and version 0.6.0 do not publish this.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub scans: bool,
}

impl MemberRecord {
    /// Reads a value. The legacy form `postgres://…?application_name=URL` is understood.
    pub fn parse(value: &str) -> Result<Self, String> {
        if value.starts_with("postgres") {
            return Ok(Self::parse_legacy(value));
        }
        let map = object(value)?;
        let flag = |key: &str| map.get(key).and_then(parse_bool).unwrap_or(false);
        Ok(Self {
            conn_url: text(&map, "conn_url").or_else(|| conn_url_of_kwargs(&map)),
            api_url: text(&map, "api_url"),
            state: text(&map, "state"),
            role: text(&map, "role").map(|r| if r == "master" { "primary".into() } else { r }),
            version: text(&map, "version"),
            proxy_url: text(&map, "proxy_url"),
            site: text(&map, "site"),
            checkpoint_after_promote: map.get("checkpoint_after_promote").and_then(parse_bool),
            tags: map
                .get("tags")
                .and_then(Value::as_object)
                .cloned()
                .unwrap_or_default(),
            pending_restart: flag("pending_restart"),
            pending_restart_reason: map.get("pending_restart_reason").cloned(),
            xlog_location: lsn(&map, "xlog_location"),
            replay_lsn: lsn(&map, "replay_lsn"),
            receive_lsn: lsn(&map, "receive_lsn"),
            replication_state: text(&map, "replication_state").map(ReplicationState::from),
            timeline: number(&map, "timeline")
                .and_then(|n| u32::try_from(n).ok())
                .filter(|n| *n != 0)
                .map(Timeline),
            scheduled_restart: map
                .get("scheduled_restart")
                .filter(|v| v.is_object())
                .cloned(),
            pause: flag("pause"),
            choices: (map.get("garden_choices").map(super::joined::known_choices))
                .unwrap_or_default(),
            capabilities: map
                .get("garden")
                .and_then(|v| Capabilities::deserialize(v).ok()),
            logical_slots: map
                .get("garden_logical_slots")
                .and_then(|v| Vec::<String>::deserialize(v).ok()),
            trouble: map
                .get("garden_trouble")
                .and_then(|v| Trouble::deserialize(v).ok()),
            rewinding: flag("garden_rewinding"),
            awaits_clone: flag("garden_awaits_clone"),
            damaged: flag("garden_damaged"),
            scans: flag("garden_scans"),
        })
    }

    fn parse_legacy(value: &str) -> Self {
        let (url, query) = value.split_once('?').unwrap_or((value, ""));
        let api = query
            .split('&')
            .find_map(|p| p.strip_prefix("application_name="));
        Self {
            conn_url: Some(url.to_owned()),
            api_url: api.map(str::to_owned),
            ..Self::default()
        }
    }

    /// The value to write, fields in Patroni's order and absent ones left out.
    pub fn to_value(&self) -> String {
        let mut map = Map::new();
        let mut put = |key: &str, value: Option<Value>| {
            if let Some(value) = value {
                map.insert(key.to_owned(), value);
            }
        };
        let text = |t: &Option<String>| t.clone().map(Value::String);
        let position = |l: Option<Lsn>| l.and_then(Lsn::some).map(|l| json!(l.0));
        put("conn_url", text(&self.conn_url));
        put("api_url", text(&self.api_url));
        put("state", text(&self.state));
        put("role", text(&self.role));
        put("version", text(&self.version));
        put("proxy_url", text(&self.proxy_url));
        put("site", text(&self.site));
        put(
            "checkpoint_after_promote",
            self.checkpoint_after_promote.map(Value::Bool),
        );
        put(
            "tags",
            (!self.tags.is_empty()).then(|| Value::Object(self.tags.clone())),
        );
        put(
            "pending_restart",
            self.pending_restart.then_some(Value::Bool(true)),
        );
        put(
            "pending_restart_reason",
            self.pending_restart_reason.clone(),
        );
        put("xlog_location", position(self.xlog_location));
        put("replay_lsn", position(self.replay_lsn));
        put("receive_lsn", position(self.receive_lsn));
        put(
            "replication_state",
            self.replication_state.as_ref().map(|state| json!(state)),
        );
        put("timeline", self.timeline.map(|t| json!(t.0)));
        put("scheduled_restart", self.scheduled_restart.clone());
        put("pause", self.pause.then_some(Value::Bool(true)));
        put("garden", self.capabilities.map(|c| json!(c)));
        put(
            "garden_choices",
            (!self.choices.is_empty()).then(|| json!(self.choices)),
        );
        put(
            "garden_logical_slots",
            self.logical_slots.as_ref().map(|names| json!(names)),
        );
        put("garden_trouble", self.trouble.map(|t| json!(t)));
        for (key, is_set) in [
            ("garden_rewinding", self.rewinding),
            ("garden_awaits_clone", self.awaits_clone),
            ("garden_damaged", self.damaged),
            ("garden_scans", self.scans),
        ] {
            put(key, is_set.then_some(Value::Bool(true)));
        }
        Value::Object(map).to_string()
    }

    /// The member's WAL position for the leader race: the highest position that it has published.
    pub fn position(&self) -> Option<Lsn> {
        self.xlog_location
            .max(self.receive_lsn)
            .max(self.replay_lsn)
    }

    /// A tag, when it is set to something that is not null.
    pub fn tag(&self, name: &str) -> Option<&Value> {
        self.tags.get(name).filter(|v| !v.is_null())
    }

    /// Whether the member says that it streams.
    pub fn streams(&self) -> bool {
        self.replication_state == Some(ReplicationState::Streaming)
    }

    /// Whether the member says that it is the primary.
    pub fn is_primary(&self) -> bool {
        matches!(self.role.as_deref(), Some("primary" | "master"))
    }

    /// Whether the member says that its PostgreSQL accepts connections.
    pub fn is_running(&self) -> bool {
        self.state.as_deref() == Some(PgState::Running.as_str())
    }
}

crate::words::open_words! {
    /// `replication_state` in the member key and in REST.
    ReplicationState {
        /// The standby receives WAL from another server.
        Streaming = "streaming",
        /// The standby does not stream, and has a `restore_command`.
        InArchiveRecovery = "in archive recovery",
    }
}

fn conn_url_of_kwargs(map: &Map<String, Value>) -> Option<String> {
    let kwargs = map.get("conn_kwargs")?.as_object()?;
    let host = text(kwargs, "host")?;
    let port = number(kwargs, "port").unwrap_or(5432);
    Some(format!("postgres://{host}:{port}"))
}
