//! Requests to the agents of the other members: how much WAL they have, and whether this member may
//! continue without etcd. Requests run in parallel, so that an unresponsive member does not delay
//! the others. A response from the wrong member or cluster counts as no response
//! ([`ClusterIdentity::is_member`]).

use super::heartbeats::{Dial, NoLine};
use super::requests::Requests;
use crate::clock;
use garden_client::http::{
    HttpClient, HttpError, HttpOptions, HttpResponse, sibling_url, tls_failure,
};
use garden_client::tls::TlsError;
use garden_config::CtlConfig;
use garden_report::rest::json::to_text;
use garden_report::rest::{MemberReport, peer};
use hyper::{Method, StatusCode};
use proto::causes::chain;
use proto::core::seen::{Host, PeerAnswer, PeerStatus, Refusal};
use proto::ids::MemberName;
use proto::lease::peer::{ClusterIdentity, Identity};
use proto::time::MonoTime;
use proto::wal::Lsn;
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::sync::{Arc, RwLock};
use std::time::Duration;
use tokio::task::JoinSet;

/// Timeout of one `POST /failsafe`, the same as in Patroni.
pub const FAILSAFE_LIMIT: Duration = Duration::from_secs(2);

/// Timeout of the check whether another member with the same name is running.
pub const LIVENESS_LIMIT: Duration = Duration::from_secs(3);

/// Timeout of one `POST /wakeup`, the same as in Patroni.
const WAKE_LIMIT: Duration = Duration::from_secs(2);

/// Timeout for opening the connection of heartbeats.
const DIAL_LIMIT: Duration = Duration::from_secs(2);

/// The protocol of the heartbeat connection, for the header `Upgrade`.
pub const HEARTBEATS: &str = "garden-heartbeats";

/// The client for requests to other members. Cheap to clone.
#[derive(Clone)]
pub struct Peers {
    client: Arc<RwLock<HttpClient>>,
}

/// Which WAL position a member is asked for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Position {
    /// The position from the agent's last sample.
    Last,
    /// A newly sampled position, if PostgreSQL responds quickly. An election cannot use positions from before the
    /// leader lock was free (S3), and a switchover needs a position from after the leader stopped.
    Fresh,
}

/// The body of `POST /failsafe`, which a primary sends to the other members when it cannot reach
/// etcd.
#[derive(Clone, Debug, PartialEq)]
pub struct FailsafeMessage {
    /// The name of the primary.
    pub name: MemberName,
    /// The primary's `conn_url`.
    pub conn_url: String,
    /// The primary's `api_url`.
    pub api_url: String,
    /// The primary's replication slots and their positions.
    pub slots: BTreeMap<String, u64>,
    /// For how long no other member may become leader; `None`: for `ttl`.
    pub grant_length: Option<Duration>,
}

/// The members' responses to a failsafe request.
#[derive(Clone, Debug, PartialEq)]
pub struct FailsafeVerdict {
    /// All members accepted. Also true when there is no other member.
    pub accepted: bool,
    /// When the first request was sent.
    pub sent_at: MonoTime,
    /// The WAL positions of the members that accepted.
    pub positions: BTreeMap<MemberName, Lsn>,
    /// Why the other members did not accept, as text for the log.
    pub refusals: BTreeMap<MemberName, String>,
}

impl Peers {
    /// A client with the credentials for calls between agents.
    pub fn new(ctl: &CtlConfig) -> Result<Self, TlsError> {
        let client = HttpClient::new(&HttpOptions::between_agents(ctl))?;
        Ok(Self {
            client: Arc::new(RwLock::new(client)),
        })
    }

    /// Uses a changed configuration, and reads the certificates again. If they cannot be read, the
    /// old certificates stay in use.
    pub fn reload(&self, ctl: &CtlConfig) -> Result<(), TlsError> {
        let client = HttpClient::new(&HttpOptions::between_agents(ctl))?;
        *self
            .client
            .write()
            .unwrap_or_else(std::sync::PoisonError::into_inner) = client;
        Ok(())
    }

    pub(crate) fn client(&self) -> HttpClient {
        self.client
            .read()
            .unwrap_or_else(std::sync::PoisonError::into_inner)
            .clone()
    }

    /// Sends `POST /wakeup` to these agents in the background. Errors are ignored, because a member that misses the
    /// request only follows later.
    pub fn wake<'u>(&self, api_urls: impl Iterator<Item = &'u str>) {
        for url in api_urls.filter_map(|url| sibling_url(url, "wakeup").ok()) {
            let client = self.client();
            tokio::spawn(async move {
                drop(client.request(Method::POST, &url, None, WAKE_LIMIT).await)
            });
        }
    }

    /// Sends `GET <api_url>` to all `peers` in parallel. Returns within `limit`, with an entry for each member.
    pub async fn ask(
        &self,
        cluster: &ClusterIdentity,
        peers: &BTreeMap<MemberName, String>,
        limit: Duration,
    ) -> BTreeMap<MemberName, PeerAnswer> {
        self.send(cluster, peers, Position::Last, limit)
            .first_results(limit)
            .await
    }

    /// Sends the requests of [`Self::ask`], for this kind of WAL position. Each times out after `limit`.
    pub fn send(
        &self,
        cluster: &ClusterIdentity,
        peers: &BTreeMap<MemberName, String>,
        position: Position,
        limit: Duration,
    ) -> Requests {
        let header = (position == Position::Fresh).then_some((FRESH_POSITION, "1"));
        let asked_at = clock::now();
        let mut requests = Requests {
            asked_at,
            open: BTreeMap::new(),
            tasks: JoinSet::new(),
        };
        for (name, url) in peers.clone() {
            let (client, cluster) = (self.client(), cluster.clone());
            let accepted = requests.open.entry(name.clone()).or_default().clone();
            requests.tasks.spawn(async move {
                let result = client.poll_watched(&url, header, limit, &accepted).await;
                let host = result.as_ref().err().map(host).unwrap_or_default();
                let response = result
                    .map_err(|err| chain(&err))
                    .and_then(|response| from_member(&cluster, &name, response))
                    .inspect_err(|why| tracing::debug!("{name} did not answer: {why}"));
                let status = response.ok().map(|response| parse_status(&response));
                (
                    name,
                    PeerAnswer {
                        asked_at,
                        status,
                        host,
                        ..PeerAnswer::default()
                    },
                )
            });
        }
        requests
    }

    /// Sends `POST /failsafe` to all `peers` in parallel, with one retry after a failed connect.
    pub async fn failsafe(
        &self,
        cluster: &ClusterIdentity,
        peers: &BTreeMap<MemberName, String>,
        message: &FailsafeMessage,
    ) -> FailsafeVerdict {
        let mut body = json!({
            "name": message.name,
            "conn_url": message.conn_url,
            "api_url": message.api_url,
            "slots": message.slots,
        });
        if let Some(grant_length) = message.grant_length {
            body["hold_ms"] = json!(u64::try_from(grant_length.as_millis()).unwrap_or(u64::MAX));
        }
        let sent_at = clock::now();
        let mut questions = JoinSet::new();
        for (name, url) in peers {
            body["to"] = cluster.address(name);
            let (client, body) = (self.client(), to_text(&body));
            let (cluster, name, url) = (cluster.clone(), name.clone(), url.clone());
            questions.spawn(async move {
                let answer = ask_failsafe(&client, (&cluster, &name), &url, body).await;
                (name, answer)
            });
        }
        let mut verdict = FailsafeVerdict {
            accepted: true,
            sent_at,
            positions: BTreeMap::new(),
            refusals: BTreeMap::new(),
        };
        while let Some(joined) = questions.join_next().await {
            match joined {
                Ok((name, Ok(position))) => {
                    verdict
                        .positions
                        .extend(position.map(|position| (name, position)));
                }
                Ok((name, Err(why))) => {
                    verdict.accepted = false;
                    verdict.refusals.insert(name, why);
                }
                Err(_) => verdict.accepted = false,
            }
        }
        verdict
    }

    /// How the leader opens the connection for its heartbeats to a member.
    pub fn dial(&self) -> Box<Dial> {
        let peers = self.clone();
        Box::new(move |api_url| {
            let client = peers.client();
            Box::pin(async move {
                let url = sibling_url(&api_url, "garden/heartbeats").map_err(no_line)?;
                let opened = client.upgrade(&url, HEARTBEATS, DIAL_LIMIT).await;
                if let Err(HttpError::NotUpgraded(StatusCode::FORBIDDEN)) = opened {
                    // Find out whether the 403 came from a proxy such as Envoy, which refuses only
                    // the upgrade. Repeat the request without an upgrade: an agent that accepts our
                    // credentials responds with 426.
                    let plain = client.request(Method::GET, &url, None, DIAL_LIMIT).await;
                    if plain.is_ok_and(|plain| plain.status == StatusCode::UPGRADE_REQUIRED) {
                        let why = "a proxy in front of its REST API refuses to upgrade the connection (403)";
                        return Err(NoLine::Failed(String::from(why)));
                    }
                }
                opened.map_err(no_line)
            })
        })
    }

    /// Those of these members whose REST API gives no response within `limit`, each with the address and the error.
    pub async fn unreachable(
        &self,
        urls: BTreeMap<MemberName, String>,
        limit: Duration,
    ) -> BTreeMap<MemberName, String> {
        let mut requests = JoinSet::new();
        for (name, url) in urls {
            let client = self.client();
            requests.spawn(async move {
                let error = client.request(Method::GET, &url, None, limit).await.err()?;
                Some((name, format!("at {url}: {}", chain(&error))))
            });
        }
        requests.join_all().await.into_iter().flatten().collect()
    }

    /// The last switchover or failover request that this member has refused, if the member reports one.
    pub async fn refusal(&self, api_url: &str, limit: Duration) -> Option<Refusal> {
        let url = sibling_url(api_url, "garden").ok()?;
        let answer = self.client().request(Method::GET, &url, None, limit).await;
        MemberReport::parse(&answer.ok()?.json().ok()?).refused
    }

    /// The journal of the member at this address, as JSON lines; `None` if it gives none within `limit`.
    pub async fn journal(&self, api_url: &str, limit: Duration) -> Option<String> {
        let url = sibling_url(api_url, "garden/journal?limit=500").ok()?;
        let answer = self.client().request(Method::GET, &url, None, limit).await;
        Some(answer.ok().filter(|a| a.status.is_success())?.text())
    }

    /// The JSON document of a route; `None` unless the member responds with status 200 within `limit`.
    pub async fn document(&self, api_url: &str, route: &str, limit: Duration) -> Option<Value> {
        let url = sibling_url(api_url, route).ok()?;
        let answer = self.client().request(Method::GET, &url, None, limit).await;
        answer.ok().filter(|a| a.status.is_success())?.json().ok()
    }

    /// Whether the agent at `api_url` identifies itself as a different member than `name` of this cluster.
    pub async fn is_stranger(
        &self,
        cluster: &ClusterIdentity,
        name: &MemberName,
        api_url: &str,
    ) -> bool {
        let status = self.client().poll_with(api_url, None, LIVENESS_LIMIT).await;
        status.is_ok_and(|status| cluster.is_stranger(name, &identity(&status)))
    }

    /// Whether any server responds at `api_url`, which means that a member with this name is
    /// already running.
    pub async fn answers(&self, api_url: &str) -> bool {
        let Ok(url) = sibling_url(api_url, "liveness") else {
            return false;
        };
        self.client()
            .request(Method::GET, &url, None, LIVENESS_LIMIT)
            .await
            .is_ok()
    }
}

/// The header with which `GET /patroni` asks for [`Position::Fresh`].
pub const FRESH_POSITION: &str = "garden-fresh-position";

/// The response header of `POST /failsafe` that confirms that the responder is the member named in
/// the request's field `to`.
pub const ADDRESSEE: &str = "garden-addressee";

fn host(err: &HttpError) -> Host {
    match err {
        HttpError::Stalled(_) => Host::Accepts,
        HttpError::Connect { source, .. } if source.kind() == ErrorKind::ConnectionRefused => {
            Host::Refuses
        }
        _ => Host::Silent,
    }
}

fn identity(response: &HttpResponse) -> Identity {
    match response.json() {
        Ok(Value::Object(status)) => Identity::of_status(&status),
        _ => Identity::default(),
    }
}

/// The response to `GET /patroni`, if it comes from the member `name` of this cluster.
fn from_member(
    cluster: &ClusterIdentity,
    name: &MemberName,
    response: HttpResponse,
) -> Result<HttpResponse, String> {
    let found = identity(&response);
    match cluster.is_member(name, &found) {
        true => Ok(response),
        false => Err(format!("its address belongs to {found}")),
    }
}

async fn ask_failsafe(
    client: &HttpClient,
    (cluster, name): (&ClusterIdentity, &MemberName),
    api_url: &str,
    body: String,
) -> Result<Option<Lsn>, String> {
    let url = sibling_url(api_url, "failsafe").map_err(|err| err.to_string())?;
    let attempt = || client.request(Method::POST, &url, Some(body.clone()), FAILSAFE_LIMIT);
    let answer = match attempt().await {
        Err(HttpError::Connect { .. }) => attempt().await,
        other => other,
    };
    let response = answer.map_err(|err| chain(&err))?;
    if response.status != StatusCode::OK || response.body.as_ref() != b"Accepted" {
        return Err(format!("{}: {}", response.status.as_u16(), response.text()));
    }
    if !response.headers.contains_key(ADDRESSEE) {
        // Patroni and older agents accept without checking the addressee, so verify which member responded.
        let status = client.poll_with(api_url, None, FAILSAFE_LIMIT).await;
        from_member(cluster, name, status.map_err(|err| chain(&err))?)?;
    }
    let lsn = response
        .headers
        .get("lsn")
        .and_then(|value| value.to_str().ok());
    Ok(lsn.and_then(|text| text.parse().ok()).map(Lsn))
}

fn no_line(err: HttpError) -> NoLine {
    match err {
        HttpError::NotUpgraded(StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN) => {
            NoLine::Refused(chain(&err))
        }
        _ => match tls_failure(&err) {
            Some(why) => NoLine::Refused(why),
            None => NoLine::Failed(chain(&err)),
        },
    }
}

pub(crate) fn parse_status(response: &HttpResponse) -> PeerStatus {
    let Ok(Value::Object(doc)) = response.json() else {
        return PeerStatus {
            agent_only: true,
            ..PeerStatus::default()
        };
    };
    peer::parse(&doc, |name| {
        response.headers.get(name)?.to_str().ok()?.parse().ok()
    })
}
