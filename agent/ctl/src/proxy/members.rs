//! Asks the members who belongs to the cluster, and derives HAProxy's servers from that.

use super::config::{self, List};
use super::server::{Server, label};
use futures_util::future::join_all;
use garden_client::http::{HttpClient, HttpOptions};
use garden_client::tls::{ClientTls, Trust};
use garden_report::rest::cluster::{FORGOTTEN, host_and_port};
use hyper::Method;
use proto::lease::peer::Identity;
use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::time::Duration;

/// How long a member may take to respond.
const LIMIT: Duration = Duration::from_secs(2);

/// The most servers in a file. Each of them costs several checks a second.
const SERVERS_MAX: usize = 100;

/// What one member says in `GET /cluster`.
#[derive(Debug, Default)]
pub(super) struct Roster {
    scope: String,
    /// The members that have a key, by label. `None` if HAProxy could not use the address.
    present: BTreeMap<String, Option<Server>>,
    /// The stamp of each `forget`, by label.
    forgotten: BTreeMap<String, u64>,
}

impl Roster {
    /// Reads the document; `None` if it is another one.
    pub fn parse(document: &Value) -> Option<Self> {
        let server = |name: &str, member: &Value| {
            let port = member.get("port")?.as_u64()?.try_into().ok()?;
            let (_, rest_port) = host_and_port(member.get("api_url")?.as_str()?)?;
            Server::with_ports(name, member.get("host")?.as_str()?, port, rest_port).ok()
        };
        let member = |member: &Value| {
            let name = member.get("name")?.as_str()?;
            Some((label(name), server(name, member)))
        };
        let members = document.get("members")?.as_array()?;
        let forgotten = document.get(FORGOTTEN).and_then(Value::as_object);
        let forgotten = forgotten.into_iter().flatten();
        Some(Self {
            scope: document.get("scope")?.as_str()?.to_owned(),
            present: members.iter().filter_map(member).collect(),
            forgotten: forgotten
                .filter_map(|(name, stamp)| Some((label(name), stamp.as_u64()?)))
                .collect(),
        })
    }
}

/// Who responds at a REST address, by that address: the label of a member of this cluster.
pub(super) type Proofs = BTreeMap<String, String>;

/// A client that reaches the members as HAProxy's checks do.
pub(super) struct Members {
    http: HttpClient,
    scheme: &'static str,
}

impl Members {
    /// Takes the settings of TLS from `haproxy.cfg`.
    pub fn of(text: &str) -> Result<Self, String> {
        let option = |name| config::tls_option(text, name);
        let tls = ClientTls {
            trust: option("ca-file").map_or(Trust::Anybody, |file| Trust::Ca(file.into())),
            any_host_name: true,
            certificate: option("crt").map(|file| (file.into(), None)),
            key_password: None,
        };
        let options = HttpOptions {
            authentication: None,
            tls,
        };
        let http = HttpClient::new(&options);
        Ok(Self {
            http: http.map_err(|err| crate::error::CtlError::from(err).to_string())?,
            scheme: match config::uses_tls(text) {
                true => "https",
                false => "http",
            },
        })
    }

    async fn get(&self, address: &str, path: &str) -> Option<Value> {
        let url = format!("{}://{address}/{path}", self.scheme);
        let response = self.http.request(Method::GET, &url, None, LIMIT).await;
        response.ok()?.json().ok()
    }

    /// What the agents at these REST addresses say, as far as they belong to the cluster of `list`.
    async fn rosters(&self, list: &List, asked: Vec<String>) -> Vec<Roster> {
        let documents = join_all(asked.iter().map(|address| self.get(address, "cluster"))).await;
        let rosters = documents.iter().flatten().filter_map(Roster::parse);
        let known = list.notes.scope.as_ref();
        let ours = rosters.filter(|roster| known.is_none_or(|scope| roster.scope == *scope));
        ours.collect()
    }

    /// The next list, and what is wrong with members that it lacks. `primary` is the REST address of HAProxy's primary.
    ///
    /// # Errors
    /// When no server responds for this cluster.
    pub async fn ask(
        &self,
        list: &List,
        primary: Option<SocketAddr>,
    ) -> Result<(List, Vec<String>), String> {
        // The primary gets all writes, so believing it adds no risk. Without one, the leader may be a new member.
        let primary = primary.iter().map(SocketAddr::to_string).collect();
        let mut rosters = self.rosters(list, primary).await;
        if rosters.is_empty() {
            let all = list.servers.iter().map(Server::rest_address).collect();
            rosters = self.rosters(list, all).await;
        }
        let scopes: BTreeSet<&String> = rosters.iter().map(|roster| &roster.scope).collect();
        let scope = match Vec::from_iter(scopes).as_slice() {
            [scope] => String::clone(scope),
            [] => return Err("no server tells the members of this cluster".into()),
            _ => return Err("the servers belong to different clusters".into()),
        };
        let proofs = self.identify(&scope, doubtful(list, &rosters)).await;
        let (mut next, problems) = updated(list, &rosters, &proofs);
        next.notes.scope = Some(scope);
        Ok((next, problems))
    }

    async fn identify(&self, scope: &str, addresses: BTreeSet<String>) -> Proofs {
        let one = |address: String| async move {
            let found = Identity::of_status(self.get(&address, "patroni").await?.as_object()?);
            let name = found
                .name
                .filter(|_| found.scope.as_deref() == Some(scope))?;
            Some((address, label(name.as_str())))
        };
        let found = join_all(addresses.into_iter().map(one)).await;
        found.into_iter().flatten().collect()
    }
}

/// The members that are not listed exactly as they have published themselves.
fn unlisted<'r>(list: &List, rosters: &'r [Roster]) -> BTreeSet<&'r Server> {
    let published = rosters.iter().flat_map(|roster| roster.present.values());
    let published = published.flatten();
    let new = published.filter(|server| !list.servers.contains(server));
    new.take(SERVERS_MAX).collect()
}

/// The REST addresses whose owner must be known before the list can change.
fn doubtful(list: &List, rosters: &[Roster]) -> BTreeSet<String> {
    let mut servers = unlisted(list, rosters);
    if !servers.is_empty() {
        servers.extend(&list.servers);
    }
    servers.into_iter().map(Server::rest_address).collect()
}

/// The next list, and what is wrong with members that it lacks.
///
/// A member's absence changes nothing. An address is taken only if that member responds there, and only if its listed
/// address no longer leads to it: this host may reach it on another network than the members do.
pub(super) fn updated(list: &List, rosters: &[Roster], proofs: &Proofs) -> (List, Vec<String>) {
    let (mut next, mut problems) = (list.clone(), Vec::new());
    for member in unlisted(list, rosters) {
        let (name, address) = (member.label(), member.rest_address());
        let is_member = |place: &&Server| {
            let owner = proofs.get(&place.rest_address());
            place.port() == member.port() && owner.is_some_and(|owner| owner == name)
        };
        let Some(place) = list.servers.iter().chain([member]).find(is_member) else {
            problems.push(format!("{name} does not respond at {address}"));
            continue;
        };
        let servers = &mut next.servers;
        servers.retain(|one| one.label() != name && one.address() != place.address());
        match servers.len() < SERVERS_MAX {
            true => servers.push(place.named_as(member)),
            false => problems.push(format!("{name} exceeds the limit of {SERVERS_MAX} servers")),
        }
    }
    let returned = &mut next.notes.returned;
    for roster in rosters {
        for (name, server) in &roster.present {
            if server.is_none() {
                problems.push(format!("{name} has published no usable address"));
            }
            if let Some(stamp) = roster.forgotten.get(name) {
                let last = returned.entry(name.clone()).or_default();
                *last = (*last).max(*stamp);
            }
        }
    }
    let is_gone = |name: &str| {
        let stamps = rosters.iter().filter_map(|one| one.forgotten.get(name));
        stamps.max() > returned.get(name) && !rosters.iter().any(|r| r.present.contains_key(name))
    };
    // Without a server, there would be nobody left to ask.
    if !next.servers.iter().all(|server| is_gone(server.label())) {
        next.servers.retain(|server| !is_gone(server.label()));
    }
    returned.retain(|name, _| next.servers.iter().any(|server| server.label() == name));
    next.servers.sort();
    (next, problems)
}
