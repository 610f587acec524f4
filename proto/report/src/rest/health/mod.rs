//! The health checks for HAProxy, Kubernetes and monitoring. Their status codes decide which server gets connections.
//! [`CHECKS`] has one entry for each check.
//!
//! To add a check, add an entry, and a row to the table in `health/tests.rs`. The server and its
//! OpenAPI document read the list.

use super::Published;
use super::Query;
use super::size;
use super::status::{replication_state, sample, shown_role, shown_state, sync_duty};
use proto::core::seen::Process;
use proto::dcs::{PgRole, PgState, ReplicationState};
use proto::time::MonoTime;
use proto::wal::Lsn;
use serde_json::{Map, Value};

/// One health check.
pub struct Check {
    /// The documented path of the check.
    pub path: &'static str,
    /// The condition for status 200, as text for the documentation.
    pub passes_when: &'static str,
    paths: Paths,
    filters: Filters,
    passes: fn(&Member) -> bool,
}

/// The paths that select a check. Patroni matches most names anywhere in the path: `/foo/primary` works, too.
enum Paths {
    /// One of these texts is a part of the path.
    With(&'static [&'static str]),
    /// The first text is a part of the path, and none of the others is.
    Without(&'static str, &'static [&'static str]),
    /// The path is one of these.
    Exactly(&'static [&'static str]),
}

/// Whether `tag_NAME=VALUE` in the request can turn a 200 into 503.
#[derive(PartialEq, Eq)]
enum Filters {
    Ignored,
    Tags,
}

/// All checks. The first match wins. Patroni's checks match by substring, so a new check whose path contains such a
/// substring must match exactly and come earlier.
pub const CHECKS: &[Check] = &[
    Check {
        path: "/standby-leader",
        passes_when: "This member leads a standby cluster.",
        paths: Paths::With(&["standby_leader", "standby-leader"]),
        filters: Filters::Ignored,
        passes: |member| member.standby_leader,
    },
    Check {
        path: "/leader",
        passes_when: "This member holds the leader lock.",
        paths: Paths::With(&["leader"]),
        filters: Filters::Ignored,
        passes: |member| member.leader,
    },
    Check {
        path: "/primary",
        passes_when: "This member holds the leader lock and its PostgreSQL takes writes.",
        paths: Paths::With(&["master", "primary", "read-write"]),
        filters: Filters::Ignored,
        passes: |member| member.primary,
    },
    Check {
        path: "/replica",
        passes_when: "This member is a running standby.",
        paths: Paths::With(&["replica"]),
        filters: Filters::Tags,
        passes: |member| member.replica,
    },
    Check {
        path: "/read-only",
        passes_when: "This member can serve reads: the primary, or a running standby.",
        paths: Paths::Without("read-only", &["sync", "quorum"]),
        filters: Filters::Tags,
        passes: |member| member.serves_reads() || member.replica,
    },
    Check {
        path: "/health",
        passes_when: "PostgreSQL is running.",
        paths: Paths::With(&["health"]),
        filters: Filters::Tags,
        passes: |member| member.running,
    },
    Check {
        path: "/sync",
        passes_when: "This member is a synchronous standby, and `synchronous_mode` is not `quorum`.",
        paths: Paths::Exactly(&["/sync", "/synchronous"]),
        filters: Filters::Tags,
        passes: |member| member.is_standby(Duty::Sync),
    },
    Check {
        path: "/quorum",
        passes_when: "This member is a standby that counts in quorum commits.",
        paths: Paths::Exactly(&["/quorum"]),
        filters: Filters::Tags,
        passes: |member| member.is_standby(Duty::Quorum),
    },
    Check {
        path: "/async",
        passes_when: "This member is an asynchronous standby.",
        paths: Paths::Exactly(&["/async", "/asynchronous"]),
        filters: Filters::Tags,
        passes: |member| member.is_standby(Duty::Async),
    },
    Check {
        path: "/read-only-sync",
        passes_when: "This member is the primary or a synchronous standby.",
        paths: Paths::Exactly(&["/read-only-sync", "/read-only-synchronous"]),
        filters: Filters::Tags,
        passes: |member| {
            member.knows_cluster() && member.serves_reads() || member.is_standby(Duty::Sync)
        },
    },
    Check {
        path: "/read-only-quorum",
        passes_when: "This member is the primary or a standby that counts in quorum commits.",
        paths: Paths::Exactly(&["/read-only-quorum"]),
        filters: Filters::Tags,
        passes: |member| {
            member.knows_cluster() && member.serves_reads() || member.is_standby(Duty::Quorum)
        },
    },
];

impl Check {
    fn is_meant_by(&self, path: &str) -> bool {
        match self.paths {
            Paths::With(parts) => parts.iter().any(|part| path.contains(part)),
            Paths::Without(part, others) => {
                path.contains(part) && !others.iter().any(|other| path.contains(other))
            }
            Paths::Exactly(paths) => paths.contains(&path),
        }
    }
}

/// Whether a health check of this path is answered with 200; otherwise with 503.
pub fn verdict(published: &Published, path: &str, query: &Query, now: MonoTime) -> bool {
    let Some(check) = check_of(path) else {
        return false;
    };
    let passed = (check.passes)(&Member::of(published, query, now));
    passed && (check.filters == Filters::Ignored || tags_match(published, query))
}

fn check_of(path: &str) -> Option<&'static Check> {
    let path = if path == "/" { "/primary" } else { path };
    CHECKS.iter().find(|check| check.is_meant_by(path))
}

/// Whether `path` is a health check for the leader that this standby will soon pass, because it is
/// the switchover candidate or already holds the leader lock. The response may then be delayed.
/// Always false on a primary, which must return its 503 at once.
pub fn passes_soon(published: &Published, path: &str, now: MonoTime) -> bool {
    let for_leader = check_of(path).is_some_and(|c| ["/primary", "/leader"].contains(&c.path));
    let standby = matches!(published.role, PgRole::Replica | PgRole::Promoted);
    let request = (published.view.as_deref()).and_then(|view| view.failover.as_ref());
    let named = request.is_some_and(|request| {
        request.scheduled_at.is_none() && request.candidate.as_ref() == Some(&published.settings.me)
    });
    for_leader && standby && (named || published.holds_lock(now))
}

/// The role of a standby in synchronous replication.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Duty {
    /// Commits wait for this standby.
    Sync,
    /// This standby counts towards the commit quorum.
    Quorum,
    /// Commits do not wait for this standby.
    Async,
}

/// The properties of this member that the health checks test.
struct Member {
    /// The member holds the leader lock, and may receive clients.
    leader: bool,
    /// The member accepts writes. Patroni checks only the lock, but the lock holder is still in recovery during its
    /// promotion.
    primary: bool,
    standby_leader: bool,
    /// The member is a standby that may receive reads: it has no `noloadbalance` tag, and has the
    /// lag and the replication state that the request asks for.
    replica: bool,
    /// See [`has_wrong_data`].
    wrong_data: bool,
    running: bool,
    /// The standby's role in synchronous replication; `None` while the keys in etcd are unknown.
    duty: Option<Duty>,
}

impl Member {
    fn of(published: &Published, query: &Query, now: MonoTime) -> Self {
        let role = shown_role(published);
        let mut replica = replica_ok(published, role, query);
        let (leader, primary, standby_leader) = if published.view.is_none() && published.paused {
            let (primary, standby) = (role == PgRole::Primary, role == PgRole::StandbyLeader);
            (primary || standby, primary && published.writable, standby)
        } else if !published.holds_lock(now) {
            (false, false, false)
        } else if published.settings.cluster.standby_cluster.is_some() {
            replica = false;
            let follows = matches!(role, PgRole::Replica | PgRole::StandbyLeader);
            (true, false, follows)
        } else {
            (true, published.writable, false)
        };
        // S9: after a crash, keep clients away until a quorum of standbys has the recovered WAL.
        // Otherwise clients could read or build on commits that a failover would lose.
        let open = published.unready.is_none();
        Self {
            leader: leader && open,
            primary: primary && open,
            standby_leader: standby_leader && open,
            replica,
            wrong_data: has_wrong_data(published),
            running: shown_state(published) == PgState::Running.as_str(),
            duty: published
                .view
                .is_some()
                .then(|| match sync_duty(published) {
                    Some("quorum_standby") => Duty::Quorum,
                    Some(_) => Duty::Sync,
                    None => Duty::Async,
                }),
        }
    }

    /// Whether the member is the leader and can serve reads. A leader that is still in recovery is judged as a standby.
    fn serves_reads(&self) -> bool {
        self.primary || (self.standby_leader && !self.wrong_data) || (self.leader && self.replica)
    }

    fn knows_cluster(&self) -> bool {
        self.duty.is_some()
    }

    fn is_standby(&self, duty: Duty) -> bool {
        self.replica && self.duty == Some(duty)
    }
}

/// Whether readers would see commits that the cluster has lost, or data that is no longer updated.
fn has_wrong_data(published: &Published) -> bool {
    published.unfit_for_reads || published.postgres.awaits_approval
}

fn replica_ok(published: &Published, role: PgRole, query: &Query) -> bool {
    if has_wrong_data(published) {
        return false;
    }
    let running = shown_state(published) == PgState::Running.as_str();
    let Some(sample) = sample(published).filter(|_| running && role == PgRole::Replica) else {
        return false;
    };
    let wanted = query.get("replication_state").map(ReplicationState::from);
    let in_state = wanted.is_none() || wanted == replication_state(sample);
    let limit = query.get("lag").and_then(size::bytes);
    let behind = |limit| lag_from(published, sample.replay_lsn) > i128::from(limit);
    !published.settings.tags.noloadbalance() && in_state && !limit.is_some_and(behind)
}

/// Bytes from `position` to the leader's last known WAL position. If the leader's position is
/// unknown, every lag limit is met.
fn lag_from(published: &Published, position: Lsn) -> i128 {
    match leader_position(published) {
        Some(leader) => i128::from(leader.0) - i128::from(position.0),
        None => i128::MIN,
    }
}

fn leader_position(published: &Published) -> Option<Lsn> {
    let told = published
        .view
        .as_deref()
        .and_then(|view| view.status.optime);
    told.max(latest_end(published))
}

fn latest_end(published: &Published) -> Option<Lsn> {
    let receiver = sample(published)?.receiver.as_ref()?;
    receiver.latest_end_lsn.some()
}

/// Every `tag_<name>=<value>` must match a configured tag: text exactly, other types as lower-case
/// text.
fn tags_match(published: &Published, query: &Query) -> bool {
    let tags: Map<String, Value> = published.settings.tags.published();
    let mut wanted = query.with_prefix("tag_");
    wanted.all(|(name, value)| match tags.get(name) {
        Some(Value::String(text)) => text == value,
        Some(Value::Null) => value == "none",
        Some(other) => other.to_string().to_lowercase() == value,
        None => false,
    })
}

/// `GET /liveness`: the agent's main loop is running, or the cluster is paused.
pub fn alive(published: &Published, now: MonoTime) -> bool {
    let ttl = published.settings.cluster.timing.ttl();
    let runs = matches!(published.postgres.process, Process::Alive { .. });
    let patience = if published.role == PgRole::Primary && runs {
        ttl
    } else {
        ttl * 2
    };
    published.paused || published.next_run + patience > now
}

/// `GET /readiness`. A leader that fails `/primary` to keep clients away is not ready either, because this check also
/// routes clients. A leader that is still in recovery is judged as a standby.
pub fn ready(published: &Published, query: &Query, now: MonoTime) -> bool {
    let leads = published.writable || published.settings.cluster.standby_cluster.is_some();
    if leads && published.holds_lock(now) {
        return published.unready.is_none();
    }
    let Some(sample) = sample(published).filter(|_| published.state == PgState::Running) else {
        return false;
    };
    if has_wrong_data(published) || replication_state(sample) != Some(ReplicationState::Streaming) {
        return false;
    }
    if published.view.is_none() && latest_end(published).is_none() {
        return published.failsafe_active;
    }
    let default = published.settings.cluster.maximum_lag_on_failover;
    let limit = query
        .get("lag")
        .and_then(size::bytes)
        .map_or(i128::from(default), i128::from);
    let received = sample.receive_lsn.some().unwrap_or(sample.replay_lsn);
    let write = query.get("mode") == Some("write");
    let position = if write { received } else { sample.replay_lsn };
    lag_from(published, position) <= limit
}

#[cfg(test)]
mod tests;
