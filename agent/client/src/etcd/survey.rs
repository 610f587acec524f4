//! The state of etcd itself, for operators: its servers, the size of their databases, and whether
//! those databases are being compacted.

use super::endpoints::Endpoints;
use super::error::Fault;
use super::{EtcdClient, EtcdError};
use etcd_client::{Client, GetOptions, ResponseHeader};
use proto::ids::LeaseId;
use proto::lease::ATTEMPT_LIMIT;
use std::sync::Arc;
use std::time::Duration;

/// If etcd retains more revisions than this, it is probably not being compacted.
pub const REVISIONS_MAX: i64 = 100_000;

/// The default of etcd's `--quota-backend-bytes`.
const DEFAULT_QUOTA: u64 = 2 << 30;

/// Why the state of a server is unknown.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum NoStatus {
    /// The server runs, but shows its state only to root, as some releases of etcd do.
    Denied,
    /// The server does not answer, with the reason.
    Silent(String),
}

/// A server of etcd.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct EtcdMember {
    /// The server's name; empty if etcd shows its member list only to root.
    pub name: String,
    /// The server's client URLs.
    pub urls: Vec<String>,
    /// The server receives the data, but does not vote.
    pub is_learner: bool,
    /// The server's status, or the reason why the status is unknown.
    pub status: Result<EtcdStatus, NoStatus>,
}

/// The state of a server.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct EtcdStatus {
    /// The server's etcd version.
    pub version: String,
    /// Size of its database file.
    pub size_bytes: u64,
    /// The part of the file that contains data, in bytes. Defragmentation frees the rest.
    pub used_bytes: u64,
    /// The size in bytes at which etcd refuses writes. Reported by etcd 3.6 and later.
    pub quota_bytes: Option<u64>,
    /// Whether this server is etcd's raft leader.
    pub leads: bool,
    /// The index of the last raft entry that the server has applied.
    pub applied: u64,
    /// Its alarms, such as `NOSPACE`.
    pub alarms: Vec<String>,
}

impl EtcdStatus {
    /// The quota in bytes; etcd's default if the server does not report it.
    pub fn quota(&self) -> u64 {
        self.quota_bytes.unwrap_or(DEFAULT_QUOTA)
    }

    /// Whether etcd rejects writes for lack of space. Each server reports the alarms of all servers.
    pub fn is_full(&self) -> bool {
        self.alarms.iter().any(|alarm| alarm.contains("NOSPACE"))
    }
}

impl EtcdClient {
    /// Whether the current server reports that etcd is full; `false` if its status is unavailable.
    pub async fn is_full(&self) -> bool {
        let endpoints = &self.endpoints;
        let status = status(endpoints, &[endpoints.current().to_string()]).await;
        status.is_ok_and(|status| status.is_full())
    }

    /// Requests the status of each etcd server. If etcd shows its member list only to root, the
    /// configured endpoints are queried instead.
    ///
    /// # Errors
    /// No server answered within `limit`.
    pub async fn survey(&self, limit: Duration) -> Result<Vec<EtcdMember>, EtcdError> {
        let endpoints = &self.endpoints;
        let ask = |mut client: Client| async move { client.member_list().await };
        let members: Vec<_> = match endpoints.repeat(limit, ATTEMPT_LIMIT, ask).await {
            Ok((response, _)) => response
                .members()
                .iter()
                .map(|member| {
                    (
                        member.name().to_owned(),
                        member.client_urls().to_vec(),
                        member.is_learner(),
                    )
                })
                .collect(),
            Err(Fault::Denied(_)) => {
                let configured = endpoints.directory.configured().into_iter();
                configured
                    .map(|url| (String::new(), vec![url.to_string()], false))
                    .collect()
            }
            Err(fault) => return Err(endpoints.error(limit, fault)),
        };
        let mut found = Vec::new();
        for (name, urls, is_learner) in members {
            let status = status(endpoints, &urls).await;
            found.push(EtcdMember {
                name,
                urls,
                is_learner,
                status,
            });
        }
        Ok(found)
    }

    /// Whether etcd still has the state of `back` revisions ago. Without compaction etcd keeps every revision, and its
    /// database grows for ever.
    ///
    /// # Errors
    /// No server answered within `limit`.
    pub async fn keeps_revision(&self, back: i64, limit: Duration) -> Result<bool, EtcdError> {
        let endpoints = &self.endpoints;
        let kept = async {
            let then = revision(endpoints, limit).await? - back;
            Ok(then < 1 || is_kept(endpoints, then, limit).await?)
        };
        kept.await.map_err(|fault| endpoints.error(limit, fault))
    }

    /// The time until this lease expires, in whole seconds. It grows when the lease is renewed.
    ///
    /// # Errors
    /// No server answered within `limit`.
    pub async fn lease_left(&self, id: LeaseId, limit: Duration) -> Result<Duration, EtcdError> {
        let ask = |mut client: Client| async move { client.lease_time_to_live(id.0, None).await };
        let asked = self.endpoints.repeat(limit, ATTEMPT_LIMIT, ask).await;
        let (lease, _) = asked.map_err(|fault| self.endpoints.error(limit, fault))?;
        // An expired lease has -1.
        Ok(Duration::from_secs(lease.ttl().try_into().unwrap_or(0)))
    }

    /// The shortest lease that etcd grants: about one and a half times its election timeout, in whole seconds.
    /// Nothing else shows that timeout. The lease has no key, and expires by itself.
    ///
    /// # Errors
    /// When etcd does not grant a lease within `limit`.
    pub async fn shortest_lease(&self, limit: Duration) -> Result<Duration, EtcdError> {
        let ask = |mut client: Client| async move { client.lease_grant(1, None).await };
        let granted = self.endpoints.repeat(limit, ATTEMPT_LIMIT, ask).await;
        let (lease, _) = granted.map_err(|fault| self.endpoints.error(limit, fault))?;
        Ok(Duration::from_secs(lease.ttl().unsigned_abs()))
    }
}

/// Asks a server for its state, at the first of its addresses that answers.
pub async fn status(endpoints: &Endpoints, urls: &[String]) -> Result<EtcdStatus, NoStatus> {
    let ask = |mut client: Client| async move { client.status().await };
    let mut why = String::from("the server has no client URL");
    for url in urls {
        let url: Arc<str> = Arc::from(url.trim_end_matches('/'));
        match endpoints.attempt(&url, ATTEMPT_LIMIT, &ask).await {
            Ok(status) => {
                let me = status.header().map_or(0, ResponseHeader::member_id);
                let bytes = |size: i64| u64::try_from(size).unwrap_or(0);
                return Ok(EtcdStatus {
                    version: status.version().to_owned(),
                    size_bytes: bytes(status.db_size()),
                    used_bytes: bytes(status.raft_used_db_size()),
                    quota_bytes: Some(bytes(status.db_size_quota())).filter(|quota| *quota > 0),
                    leads: status.leader() == me,
                    applied: status.raft_applied_index(),
                    alarms: status.errors().to_vec(),
                });
            }
            Err(Fault::Denied(_)) => return Err(NoStatus::Denied),
            Err(fault) => why = fault.text(),
        }
    }
    Err(NoStatus::Silent(why))
}

/// etcd's current revision.
pub async fn revision(endpoints: &Endpoints, limit: Duration) -> Result<i64, Fault> {
    let key = endpoints.directory.probe_key.as_str();
    let ask = |mut client: Client| async move { client.get(key, None).await };
    let (answer, _) = endpoints.repeat(limit, ATTEMPT_LIMIT, ask).await?;
    Ok(answer.header().map_or(0, ResponseHeader::revision))
}

/// Whether etcd still has the state at this revision.
pub async fn is_kept(endpoints: &Endpoints, revision: i64, limit: Duration) -> Result<bool, Fault> {
    let key = endpoints.directory.probe_key.as_str();
    let ask = |mut client: Client| async move {
        let options = GetOptions::new().with_revision(revision);
        client.get(key, Some(options)).await
    };
    match endpoints.repeat(limit, ATTEMPT_LIMIT, ask).await {
        Ok(_) => Ok(true),
        Err(Fault::Compacted) => Ok(false),
        Err(fault) => Err(fault),
    }
}
