//! Who may send requests that change something. Three checks, and all must pass: source address, client certificate,
//! basic authentication. Where none is configured, only this machine and the members are admitted.

use super::answer::Answer;
use super::shared::{Caller, Shared};
use axum::extract::{Extension, Request, State};
use axum::http::Uri;
use axum::http::header::{AUTHORIZATION, HeaderMap, ORIGIN};
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};
use base64::Engine as _;
use garden_config::secret::Secret;
use garden_config::{RestApiConfig, VerifyClient};
use proto::dcs::ClusterView;
use proto::procedure::Procedure;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

/// Who may call a route.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Access {
    /// Any caller.
    Open,
    /// Callers that pass the allowlist, client certificate and password checks.
    Checked,
    /// Like `Checked`, for requests of the leader, which also come while etcd is unavailable.
    /// `allowlist_include_members` uses the last known addresses of the members.
    Members,
    /// Like `Members`, for the requests that keep a primary running. The implied allowlist does not apply: a leader
    /// that sends from a second address would be refused, and would stop writes in an etcd outage.
    Leader,
}

/// The refusal of the implied allowlist. `patronictl` prints it.
const NOT_A_MEMBER: &str = "Access is denied: without a password or a client certificate, only the members' hosts \
    may send this request. Set restapi.authentication, or add this host to restapi.allowlist";

/// How long an open route waits for DNS before it treats the caller as a stranger.
const OPEN_ROUTE_LIMIT: Duration = Duration::from_millis(500);

/// The prefix length of IPv4-mapped IPv6 addresses (`::ffff:0:0/96`).
const MAPPED_BITS: u32 = 96;

/// While DNS is slow, an address from an earlier lookup is admitted up to this age. It may have a new owner later.
const ADDRESS_AGE_MAX: Duration = Duration::from_secs(60);

/// How long the resolution of one host name may take.
const RESOLVE_LIMIT: Duration = Duration::from_secs(2);

/// `allowlist`, with its host names resolved.
#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct Allowlist {
    networks: Vec<Network>,
    /// Host names that had no address when the configuration was read: the name server may have been down. They are
    /// looked up again for each request.
    unresolved: Vec<String>,
    configured: bool,
    include_members: bool,
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) struct Network {
    address: IpAddr,
    prefix: u32,
}

impl Network {
    /// An address, or a network with or without host bits: `10.0.0.1/8`, `10.0.0.0/255.0.0.0`. `::ffff:10.0.0.1`, which
    /// Patroni needs where it listens for IPv6, is `10.0.0.1`.
    pub(crate) fn parse(text: &str) -> Option<Self> {
        let (address, mask) = match text.split_once('/') {
            Some((address, mask)) => (address, Some(mask)),
            None => (text, None),
        };
        let address: IpAddr = address.trim().parse().ok()?;
        let width = if address.is_ipv4() { 32 } else { 128 };
        let prefix = match mask.map(str::trim) {
            None => width,
            Some(mask) => match mask.parse::<u32>() {
                Ok(prefix) if prefix <= width => prefix,
                Ok(_) => return None,
                Err(_) => {
                    let mask = u32::from(mask.parse::<std::net::Ipv4Addr>().ok()?);
                    let ones = mask.leading_ones();
                    (address.is_ipv4() && ones == mask.count_ones()).then_some(ones)?
                }
            },
        };
        Some(match address {
            IpAddr::V6(v6) if prefix >= MAPPED_BITS => match v6.to_ipv4_mapped() {
                Some(v4) => Self {
                    address: v4.into(),
                    prefix: prefix - MAPPED_BITS,
                },
                None => Self { address, prefix },
            },
            IpAddr::V4(_) | IpAddr::V6(_) => Self { address, prefix },
        })
    }

    pub(crate) fn contains(self, other: IpAddr) -> bool {
        let same = |a: u128, b: u128, width: u32| {
            let dropped = width - self.prefix;
            dropped >= width || a >> dropped == b >> dropped
        };
        match (self.address, other) {
            (IpAddr::V4(a), IpAddr::V4(b)) => same(u32::from(a).into(), u32::from(b).into(), 32),
            (IpAddr::V6(a), IpAddr::V6(b)) => {
                self.prefix == 0 || same(u128::from(a), u128::from(b), 128)
            }
            _ => false,
        }
    }
}

impl Allowlist {
    /// Resolves the allowlist. An entry that is neither an address nor a host name is logged and
    /// skipped. If all entries are skipped, all unsafe requests are refused, whereas Patroni would
    /// allow them all.
    pub(super) async fn resolve(config: &RestApiConfig) -> Self {
        let (mut networks, mut unresolved) = (Vec::new(), Vec::new());
        for entry in &config.allowlist {
            match Network::parse(entry) {
                Some(network) => networks.push(network),
                None if entry.contains('/') => tracing::error!(
                    "restapi.allowlist: {entry} is ignored: expected a network, for example 10.0.0.0/8"
                ),
                None => {
                    let found = resolve(entry).await;
                    if found.is_empty() {
                        tracing::warn!(
                            "restapi.allowlist: the host {entry} cannot be resolved; it is looked up again with the next request"
                        );
                        unresolved.push(entry.clone());
                    }
                    networks.extend(found.into_iter().map(|address| Network {
                        address,
                        prefix: if address.is_ipv4() { 32 } else { 128 },
                    }));
                }
            }
        }
        let configured = !config.allowlist.is_empty();
        Self {
            networks,
            unresolved,
            configured,
            include_members: config.allowlist_include_members,
        }
    }

    async fn admits(&self, source: IpAddr, access: Access, view: Option<&ClusterView>) -> bool {
        // An agent that started during an etcd outage knows no members. It skips the member check for the leader's
        // requests, because refusing a failsafe request would stop the primary.
        let members = self.include_members && (access == Access::Checked || view.is_some());
        if !self.configured && !members {
            return true;
        }
        if self.networks.iter().any(|network| network.contains(source)) {
            return true;
        }
        for host in &self.unresolved {
            if resolve(host).await.contains(&source) {
                return true;
            }
        }
        let Some(view) = view.filter(|_| members) else {
            return false;
        };
        let keys = view.members.values();
        let mut urls: Vec<_> = keys.filter_map(|m| m.record.api_url.as_ref()).collect();
        if let (Access::Members | Access::Leader, Some(listed)) = (access, &view.failsafe) {
            // Also use `/failsafe`, because the member key of a leader that cannot reach etcd expires.
            urls.extend(listed.members.values());
        }
        is_among(source, &urls).await
    }
}

async fn resolve(host: &str) -> Vec<IpAddr> {
    let lookup = async {
        let found = garden_client::dns::lookup(host, 0).await.ok()?;
        match found.age > Some(ADDRESS_AGE_MAX) {
            true => Some(tokio::net::lookup_host((host, 0)).await.ok()?.collect()),
            false => Some(found.addresses),
        }
    };
    let found = tokio::time::timeout(RESOLVE_LIMIT, lookup)
        .await
        .ok()
        .flatten();
    found
        .iter()
        .flatten()
        .map(|address| address.ip().to_canonical())
        .collect()
}

async fn is_among(source: IpAddr, urls: &[&String]) -> bool {
    let hosts = urls.iter().filter_map(|url| {
        let url: Uri = url.parse().ok()?;
        Some(
            url.host()?
                .trim_start_matches('[')
                .trim_end_matches(']')
                .to_owned(),
        )
    });
    let (literal, named): (Vec<_>, Vec<_>) = hosts
        .map(|host| (host.parse::<IpAddr>().ok(), host))
        .partition(|(ip, _)| ip.is_some());
    if literal.iter().any(|(ip, _)| *ip == Some(source)) {
        return true;
    }
    for (_, host) in named {
        if resolve(&host).await.contains(&source) {
            return true;
        }
    }
    false
}

/// The access check in front of a handler.
#[derive(Clone)]
pub(super) struct Gate {
    pub(super) shared: Arc<Shared>,
    pub(super) access: Access,
}

/// Hands a request on to its handler, or refuses it before its body is read.
pub(super) async fn guard(
    State(Gate { shared, access }): State<Gate>,
    Extension(caller): Extension<Caller>,
    request: Request,
    next: Next,
) -> Response {
    let (headers, path) = (request.headers(), request.uri().path());
    let checked = async {
        check_origin(headers, &shared.config().restapi)?;
        check_address(&shared, caller.address, access, path).await?;
        check_identity(&caller, headers, &shared.config().restapi)
    };
    match checked.await {
        Ok(()) => next.run(request).await,
        Err(refusal) => refusal.into_response(),
    }
}

/// Whether the caller of an open route would pass the protected routes, and so may see secrets.
pub(super) async fn sees_secrets(shared: &Shared, caller: &Caller, headers: &HeaderMap) -> bool {
    let config = shared.config();
    let address = check_address(shared, caller.address, Access::Checked, "");
    check_origin(headers, &config.restapi).is_ok()
        && check_identity(caller, headers, &config.restapi).is_ok()
        && matches!(
            tokio::time::timeout(OPEN_ROUTE_LIMIT, address).await,
            Ok(Ok(()))
        )
}

fn check_origin(headers: &HeaderMap, config: &RestApiConfig) -> Result<(), Answer> {
    match is_from_another_site(headers, config) {
        true => Err(Answer::text(
            403,
            "a page of another site may not send this request: name that site in Access-Control-Allow-Origin of restapi.http_extra_headers",
        )),
        false => Ok(()),
    }
}

async fn check_address(
    shared: &Shared,
    source: IpAddr,
    access: Access,
    path: &str,
) -> Result<(), Answer> {
    let (published, allowlist) = (shared.published(), shared.allowlist());
    let view = match access {
        Access::Members | Access::Leader => &published.last_view,
        Access::Open | Access::Checked => &published.view,
    };
    if !allowlist.admits(source, access, view.as_deref()).await {
        return Err(Answer::text(403, "Access is denied"));
    }
    let is_protected = allowlist.configured
        || allowlist.include_members
        || shared.config().restapi.identifies_callers();
    if is_protected || access == Access::Leader || source.is_loopback() {
        return Ok(());
    }
    // The implied allowlist. Its worst case is an operator's host that is no member; the refusal names the remedy.
    let mut urls = vec![&published.settings.api_url];
    urls.extend(published.last_view.iter().flat_map(|view| api_urls(view)));
    let is_step = path.starts_with("/garden/procedure");
    match is_among(source, &urls).await || (is_step && takes_part(shared, source).await?) {
        true => Ok(()),
        false => Err(Answer::text(403, NOT_A_MEMBER)),
    }
}

/// The members' REST URLs. `/failsafe` also has those whose keys have expired.
fn api_urls(view: &ClusterView) -> Vec<&String> {
    let keys = view.members.values();
    let listed = view.failsafe.iter().flat_map(|list| list.members.values());
    keys.filter_map(|member| member.record.api_url.as_ref())
        .chain(listed)
        .collect()
}

/// Whether `source` is a member of the running upgrade or restore. A parked member has no key in etcd and watches none,
/// so etcd is read for each request, one at a time, because strangers can cause that.
async fn takes_part(shared: &Shared, source: IpAddr) -> Result<bool, Answer> {
    static READING: tokio::sync::Mutex<()> = tokio::sync::Mutex::const_new(());
    let snapshot = {
        let _turn = READING.lock().await;
        shared.state.etcd.read(shared.etcd_limit()).await
    };
    let snapshot = snapshot.ok_or_else(|| Answer::text(503, "its agent cannot read etcd"))?;
    let procedure = Procedure::read(&snapshot).ok().flatten();
    let view = ClusterView::read(&snapshot);
    let mut urls = api_urls(&view);
    urls.extend(procedure.iter().flat_map(|found| found.members.values()));
    Ok(is_among(source, &urls).await)
}

fn check_identity(
    caller: &Caller,
    headers: &HeaderMap,
    config: &RestApiConfig,
) -> Result<(), Answer> {
    let verify = config
        .tls
        .as_ref()
        .map_or(VerifyClient::None, |tls| tls.verify_client);
    if caller.secure && verify != VerifyClient::None && !caller.certificate {
        return Err(Answer::text(403, "client certificate required"));
    }
    match &config.authentication {
        Some((user, password)) => authenticate(headers, user, password),
        None => Ok(()),
    }
}

/// Whether a browser sends this request for a foreign page, with the operator's address and credentials. The agent's
/// own page sends no protected request. Comparing `Origin` with `Host` would admit a site that rebinds its name in DNS.
fn is_from_another_site(headers: &HeaderMap, config: &RestApiConfig) -> bool {
    let Some(origin) = headers.get(ORIGIN) else {
        return headers
            .get("sec-fetch-site")
            .is_some_and(|site| site == "cross-site" || site == "same-site");
    };
    let mut extra = config
        .http_extra_headers
        .iter()
        .chain(&config.https_extra_headers);
    !extra.any(|(name, value)| {
        name.eq_ignore_ascii_case("access-control-allow-origin")
            && (origin == value || value == "*")
    })
}

fn authenticate(headers: &HeaderMap, user: &str, password: &Secret) -> Result<(), Answer> {
    let refuse =
        |text| Err(Answer::text(401, text).with("www-authenticate", "Basic realm=\"Patroni\""));
    let Some(given) = headers.get(AUTHORIZATION) else {
        return refuse("no auth header received");
    };
    let pair = format!("{user}:{}", password.reveal());
    let wanted = format!(
        "Basic {}",
        base64::engine::general_purpose::STANDARD.encode(pair)
    );
    if same_in_constant_time(given.as_bytes(), wanted.as_bytes()) {
        Ok(())
    } else {
        refuse("not authenticated")
    }
}

/// Compares in constant time, so that the timing reveals only the length.
fn same_in_constant_time(left: &[u8], right: &[u8]) -> bool {
    if left.len() != right.len() {
        return false;
    }
    let mut difference = 0u8;
    for (a, b) in left.iter().zip(right) {
        // The black box keeps the compiler from leaving the loop early.
        difference |= std::hint::black_box(a ^ b);
    }
    difference == 0
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ip(text: &str) -> IpAddr {
        text.parse().expect("an address")
    }

    #[test]
    fn networks_contain_what_they_should() {
        for (network, address, expected) in [
            ("10.0.0.1/8", "10.255.0.1", true),
            ("10.0.0.0/8", "11.0.0.1", false),
            ("192.0.2.1", "192.0.2.1", true),
            ("192.0.2.1", "192.0.2.2", false),
            ("0.0.0.0/0", "8.8.8.8", true),
            ("10.0.0.0/255.0.0.0", "10.1.1.1", true),
            ("2001:db8::/32", "2001:db8:1::1", true),
            ("2001:db8::/32", "2001:db9::1", false),
            ("::/0", "::1", true),
            ("::/0", "127.0.0.1", false),
            ("::ffff:127.0.0.1", "127.0.0.1", true),
            ("::ffff:127.0.0.0/104", "127.9.9.9", true),
            ("::ffff:127.0.0.0/104", "128.0.0.1", false),
        ] {
            let network = Network::parse(network).expect(network);
            assert_eq!(
                network.contains(ip(address)),
                expected,
                "{network:?} {address}"
            );
        }
        for bad in [
            "10.0.0.0/33",
            "10.0.0.0/255.0.255.0",
            "host",
            "::/129",
            "1.2.3/8",
            "",
        ] {
            assert_eq!(Network::parse(bad), None, "{bad}");
        }
    }

    #[tokio::test]
    async fn an_allowlist_without_valid_entries_refuses_every_client() {
        let list = Allowlist {
            configured: true,
            ..Allowlist::default()
        };
        assert!(!list.admits(ip("127.0.0.1"), Access::Checked, None).await);
        assert!(
            Allowlist::default()
                .admits(ip("127.0.0.1"), Access::Checked, None)
                .await
        );
    }

    #[tokio::test]
    async fn an_unresolved_host_name_is_looked_up_for_each_request() {
        let list = Allowlist {
            unresolved: vec![String::from("localhost")],
            configured: true,
            ..Allowlist::default()
        };
        assert!(list.admits(ip("127.0.0.1"), Access::Checked, None).await);
        assert!(!list.admits(ip("192.0.2.1"), Access::Checked, None).await);
    }

    #[tokio::test]
    async fn only_known_members_may_send_the_requests_of_a_leader() {
        let list = Allowlist {
            include_members: true,
            ..Allowlist::default()
        };
        let entry = proto::dcs::Entry {
            value: String::from(r#"{"a": "http://192.0.2.1:8008/patroni"}"#),
            lease: proto::ids::LeaseId(0),
            created: proto::ids::Revision(1),
            modified: proto::ids::Revision(1),
        };
        let view = ClusterView::read(&proto::dcs::Snapshot {
            entries: [(String::from("failsafe"), entry)].into(),
            ..Default::default()
        });
        for (source, access, view, admitted) in [
            ("192.0.2.1", Access::Members, Some(&view), true),
            ("192.0.2.9", Access::Members, Some(&view), false),
            ("192.0.2.1", Access::Checked, Some(&view), false),
            ("192.0.2.9", Access::Members, None, true),
        ] {
            let found = list.admits(ip(source), access, view).await;
            assert_eq!(found, admitted, "{source} {access:?}");
        }
    }

    #[test]
    fn comparison_needs_every_byte() {
        assert!(same_in_constant_time(b"abc", b"abc"));
        assert!(!same_in_constant_time(b"abc", b"abd"));
        assert!(!same_in_constant_time(b"abc", b"abcd"));
    }
}
