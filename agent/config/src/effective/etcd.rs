//! Selects the DCS section and reads the etcd endpoints from it.

use super::read::Section;
use crate::error::ConfigError;
use crate::secret::Secret;
use crate::types::{CertificateCheck, EtcdConfig, EtcdSection};
use crate::value::{HostPort, parse_bool, percent_decode, python_text, split_host_port, truthy};
use serde_json::{Map, Value};

const PORT: u16 = 2379;

const HOSTS: &str = "a list of host:port, or a comma-separated string";

/// Reads the DCS section that Patroni would use. Fails if that DCS is not etcd.
pub(super) fn build(top: &Section<'_>) -> Result<EtcdConfig, ConfigError> {
    let which = choose(top)?;
    let section = match which {
        EtcdSection::V2 => top.sub("etcd")?,
        EtcdSection::V3 => top.sub("etcd3")?,
    };
    let endpoints = Endpoints::read(&section)?;
    let srv = first_text(&section, &["srv", "discovery_srv", "srv_domain"])?;
    if endpoints.list.is_empty() && srv.is_none() {
        return Err(section.missing("hosts", "one of srv, hosts, host, url or proxy"));
    }
    // The credentials of a URL replace those of the section, even if the URL contains none.
    let (username, password) = match endpoints.credentials {
        Some(credentials) => credentials,
        None => (section.text("username")?, section.secret("password")?),
    };
    Ok(EtcdConfig {
        section: which,
        endpoints: endpoints.list,
        srv: if endpoints.is_proxy { None } else { srv },
        srv_suffix: section.text("srv_suffix")?,
        use_proxies: endpoints.is_proxy || section.flag("use_proxies"),
        username,
        password,
        cacert: section.path("cacert")?,
        cert: section.path("cert")?,
        key: section.path("key")?,
        check: certificate_check(&section.map),
        compact: false,
    })
}

/// Only a value that is clearly false switches a check off.
fn certificate_check(section: &Map<String, Value>) -> CertificateCheck {
    let is_off = |key| section.get(key).and_then(parse_bool) == Some(false);
    if is_off("verify") {
        CertificateCheck::Nothing
    } else if is_off("verify_hostname") {
        CertificateCheck::Chain
    } else if is_off("hostname_checks_common_name") {
        CertificateCheck::AlternativeName
    } else {
        CertificateCheck::AnyName
    }
}

/// The warning if a check of etcd's certificate is switched off.
pub(crate) fn unchecked_certificate(local: &Map<String, Value>) -> Option<String> {
    let name = ["etcd", "etcd3"]
        .into_iter()
        .find(|name| local.contains_key(*name))?;
    let (key, who) = match certificate_check(local.get(name)?.as_object()?) {
        CertificateCheck::Nothing => ("verify", "any server"),
        CertificateCheck::Chain => ("verify_hostname", "any holder of a certificate from its CA"),
        CertificateCheck::AnyName | CertificateCheck::AlternativeName => return None,
    };
    Some(format!(
        "{name}.{key} is false, so {who} can pose as etcd and decide which member leads. Give etcd a certificate \
         for its address, name the CA in {name}.cacert, and remove that key"
    ))
}

/// The stores other than etcd, in Patroni's order. Patroni uses the first store that is configured.
pub(crate) const OTHER_STORES: [&str; 5] =
    ["consul", "exhibitor", "kubernetes", "raft", "zookeeper"];

/// Selects the DCS section. Patroni uses the alphabetically first configured DCS. A DCS that sorts
/// before etcd is therefore an error: the cluster may already exist there, and using etcd would
/// create a second cluster. A DCS that sorts after etcd is ignored, as in Patroni.
fn choose(top: &Section<'_>) -> Result<EtcdSection, ConfigError> {
    let has = |key: &str| top.map.contains_key(key);
    let has_etcd = has("etcd") || has("etcd3");
    let ours = if has("etcd") { "etcd" } else { "etcd3" };
    for kind in OTHER_STORES.into_iter().filter(|kind| has(kind)) {
        if has_etcd && kind != "consul" {
            let origin = top.origin(kind);
            top.notes.push(format!(
                "{origin}: section {kind} is ignored: {ours} is used"
            ));
            continue;
        }
        let why = match has_etcd {
            true => format!("Patroni would use it instead of {ours}; remove it"),
            false => String::from(
                "only etcd is supported as the cluster's store: expected a section etcd3; see docs/how-to/move-to-etcd.md",
            ),
        };
        return Err(ConfigError::Unsupported {
            origin: top.origin(kind),
            key: kind.to_owned(),
            why,
        });
    }
    if !has_etcd {
        return Err(ConfigError::NoStore(top.origin("etcd3")));
    }
    Ok(match has("etcd") {
        true => EtcdSection::V2,
        false => EtcdSection::V3,
    })
}

/// The agent's warning about an `etcd` (v2) section. gardenctl omits it, because it would appear on every command.
pub(super) fn remark(top: &Section<'_>) -> Option<String> {
    top.map.get("etcd")?;
    let instead = match top.map.contains_key("etcd3") {
        true => ", and section etcd3 is ignored, as by Patroni",
        false => "",
    };
    Some(format!(
        "{}: section etcd: its endpoints are used through etcd's v3 API{instead}",
        top.origin("etcd")
    ))
}

fn first_text(section: &Section<'_>, keys: &[&str]) -> Result<Option<String>, ConfigError> {
    for key in keys {
        if let Some(text) = section.text(key)? {
            return Ok(Some(text));
        }
    }
    Ok(None)
}

#[derive(Default)]
struct Endpoints {
    list: Vec<String>,
    is_proxy: bool,
    /// The user name and password from a URL, which replace those of the section.
    credentials: Option<(Option<String>, Option<Secret>)>,
}

impl Endpoints {
    /// Reads the first key that is set, in the order `proxy`, `url`, `hosts`, `host`.
    fn read(section: &Section<'_>) -> Result<Self, ConfigError> {
        for (key, is_proxy) in [("proxy", true), ("url", false)] {
            if let Some(url) = section.text(key)? {
                let (endpoint, username, password) = parse_url(&url)
                    .ok_or_else(|| section.wrong(key, "a URL: scheme://host:port"))?;
                let credentials = Some((username, password));
                return Ok(Self {
                    list: vec![endpoint],
                    is_proxy,
                    credentials,
                });
            }
        }
        let scheme = scheme(section)?;
        let port = match section.int("port")? {
            None => None,
            Some(port) => {
                Some(u16::try_from(port).map_err(|_| section.wrong("port", "a port number"))?)
            }
        };
        let list = match (hosts(section)?, section.text("host")?) {
            (Some(hosts), _) => hosts
                .iter()
                .map(|host| endpoint(host, &scheme, port.unwrap_or(PORT), None))
                .collect::<Option<Vec<_>>>()
                .ok_or_else(|| section.wrong("hosts", HOSTS))?,
            // An explicit port wins over the one in `host`.
            (None, Some(host)) => vec![
                endpoint(&host, &scheme, PORT, port)
                    .ok_or_else(|| section.wrong("host", "host or host:port"))?,
            ],
            (None, None) => Vec::new(),
        };
        Ok(Self {
            list,
            ..Self::default()
        })
    }
}

fn scheme(section: &Section<'_>) -> Result<String, ConfigError> {
    match section
        .text("protocol")?
        .map(|p| p.to_lowercase())
        .as_deref()
    {
        None | Some("http") => Ok(String::from("http")),
        Some("https") => Ok(String::from("https")),
        Some(_) => Err(section.wrong("protocol", "http or https")),
    }
}

/// Reads `hosts`, which is a list or a comma-separated string.
fn hosts(section: &Section<'_>) -> Result<Option<Vec<String>>, ConfigError> {
    let list: Vec<String> = match section.get("hosts") {
        Some(value) if !truthy(value) => return Ok(None),
        None => return Ok(None),
        Some(Value::Array(items)) => items.iter().map(python_text).collect(),
        Some(Value::String(text)) => text.split(',').map(str::to_owned).collect(),
        Some(_) => return Err(section.wrong("hosts", HOSTS)),
    };
    let trimmed = list
        .iter()
        .map(|h| h.trim().to_owned())
        .filter(|h| !h.is_empty());
    Ok(Some(trimmed.collect()))
}

fn endpoint(text: &str, scheme: &str, default: u16, explicit: Option<u16>) -> Option<String> {
    if text.contains("://") {
        return parse_url(text).map(|(endpoint, _, _)| endpoint);
    }
    let HostPort { host, port } = split_host_port(text, Some(default))?;
    let address = HostPort {
        host,
        port: explicit.unwrap_or(port),
    };
    is_one_host(&address).then(|| format!("{scheme}://{}", address.text()))
}

fn is_one_host(address: &HostPort) -> bool {
    !address.host.is_empty() && !address.host.contains(',')
}

/// `scheme://[user[:password]@]host[:port][/…]`.
fn parse_url(url: &str) -> Option<(String, Option<String>, Option<Secret>)> {
    let (scheme, rest) = url.split_once("://")?;
    if !matches!(scheme, "http" | "https") {
        return None;
    }
    let authority = rest.split(['/', '?', '#']).next()?;
    let (user, address) = match authority.rsplit_once('@') {
        Some((user, address)) => (Some(user), address),
        None => (None, authority),
    };
    let address = split_host_port(address, Some(PORT)).filter(is_one_host)?;
    let (username, password) = match user.map(|u| u.split_once(':').unwrap_or((u, ""))) {
        Some((username, password)) => (
            Some(percent_decode(username)),
            Some(percent_decode(password)),
        ),
        None => (None, None),
    };
    let password = password.filter(|p| !p.is_empty()).map(Secret::new);
    Some((
        format!("{scheme}://{}", address.text()),
        username.filter(|u| !u.is_empty()),
        password,
    ))
}
