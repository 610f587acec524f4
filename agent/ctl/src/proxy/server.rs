//! A member as HAProxy knows it.

use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

/// The longest name of a member or a host, in bytes.
const NAME_MAX: usize = 253;

/// How long the lookup of a host name may take.
const LOOKUP_LIMIT: Duration = Duration::from_secs(2);

/// A server in `haproxy.cfg`. Each field is a single word without a meaning to HAProxy, whatever it was made from.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Server {
    label: String,
    host: String,
    port: u16,
    rest_port: u16,
}

impl Server {
    /// A member with the ports of PostgreSQL and of the REST API.
    ///
    /// # Errors
    /// When `host` is neither a host name nor an address, `name` is empty or longer than 253 bytes, or a port is 0.
    pub fn with_ports(name: &str, host: &str, port: u16, rest_port: u16) -> Result<Self, String> {
        if name.is_empty() || name.len() > NAME_MAX {
            return Err(format!("a member's name must have 1 to {NAME_MAX} bytes"));
        }
        Self::labelled(&label(name), host, port, rest_port)
    }

    /// A server whose name is in HAProxy's form already.
    pub(super) fn labelled(
        label: &str,
        host: &str,
        port: u16,
        rest_port: u16,
    ) -> Result<Self, String> {
        if !label.bytes().all(|byte| is_plain(byte) || byte == b':') {
            return Err(format!("{label:?} is not the name of a server"));
        }
        let bare = host.strip_prefix('[').and_then(|h| h.strip_suffix(']'));
        let is_name = host.len() <= NAME_MAX
            && host.bytes().all(is_plain)
            && host.starts_with(|first: char| first.is_ascii_alphanumeric());
        let host = match bare.unwrap_or(host).parse::<IpAddr>() {
            // HAProxy takes 0.0.0.0 for the address that the client has connected to.
            Ok(address) if !address.is_unspecified() => address.to_string(),
            Err(_) if is_name => host.to_owned(),
            _ => return Err(format!("{host:?} is not the name or address of a host")),
        };
        if port == 0 || rest_port == 0 {
            return Err(format!("{label} has the port 0"));
        }
        Ok(Self {
            label: label.to_owned(),
            host,
            port,
            rest_port,
        })
    }

    /// The server's name in HAProxy.
    pub(super) fn label(&self) -> &str {
        &self.label
    }

    /// The host's name or address, without brackets.
    pub(super) fn host(&self) -> &str {
        &self.host
    }

    /// PostgreSQL's port.
    pub(super) fn port(&self) -> u16 {
        self.port
    }

    /// The port that the checks ask.
    pub(super) fn rest_port(&self) -> u16 {
        self.rest_port
    }

    /// Whether the host is an IPv6 address.
    pub(super) fn is_ipv6(&self) -> bool {
        self.host.contains(':')
    }

    /// `HOST:PORT` of PostgreSQL.
    pub(super) fn address(&self) -> String {
        with_port(&self.host, self.port)
    }

    /// `HOST:PORT` of the REST API, as HAProxy's checks reach it.
    pub(super) fn rest_address(&self) -> String {
        with_port(&self.host, self.rest_port)
    }

    /// The same place under the name of `other`.
    pub(super) fn named_as(&self, other: &Self) -> Self {
        Self {
            label: other.label.clone(),
            ..self.clone()
        }
    }

    /// The addresses of PostgreSQL; empty if the host's name cannot be looked up now.
    pub(super) async fn resolve(&self) -> Vec<SocketAddr> {
        let lookup = tokio::net::lookup_host((self.host.as_str(), self.port));
        let found = tokio::time::timeout(LOOKUP_LIMIT, lookup).await;
        let found = found.into_iter().flatten().flatten();
        found.filter(|one| !one.ip().is_unspecified()).collect()
    }
}

/// A member's name as the name of a server. Each byte that HAProxy does not allow becomes `:` and two hex digits.
pub(super) fn label(name: &str) -> String {
    let escaped = |byte: u8| match is_plain(byte) {
        true => char::from(byte).to_string(),
        false => format!(":{byte:02x}"),
    };
    name.bytes().map(escaped).collect()
}

/// `HOST:PORT`, with brackets around an IPv6 address.
pub(super) fn with_port(host: &str, port: u16) -> String {
    match host.contains(':') && !host.starts_with('[') {
        true => format!("[{host}]:{port}"),
        false => format!("{host}:{port}"),
    }
}

fn is_plain(byte: u8) -> bool {
    byte.is_ascii_alphanumeric() || b"_.-".contains(&byte)
}
