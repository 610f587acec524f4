//! The sockets that the REST API listens on.

use super::listen::RestError;
use garden_config::RestApiConfig;
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::time::Duration;
use tokio::net::{TcpListener, TcpSocket};

/// The minimum listen backlog, which equals Linux's own limit. The configured default is small, and
/// with a full backlog the kernel drops the next client, which retries after a second. That delay
/// must not affect a health check when thousands of clients reconnect at once.
const BACKLOG_MIN: u32 = 4096;

/// Retries for an address that stays in use briefly after its previous listener has closed.
const REBIND_ATTEMPTS: u32 = 20;
const REBIND_PAUSE: Duration = Duration::from_millis(100);

/// How long name resolution of the listen address may take. Each dead name server costs 5 s.
const RESOLVE_LIMIT: Duration = Duration::from_secs(30);

/// The address to bind; `None` for all addresses.
fn wanted_host(config: &RestApiConfig) -> Option<&str> {
    match config.listen_host.as_str() {
        "" | "*" => None,
        host => Some(host.trim_start_matches('[').trim_end_matches(']')),
    }
}

/// Listens where the configuration says.
pub(super) async fn bind(config: &RestApiConfig) -> Result<Vec<TcpListener>, RestError> {
    let port = config.listen_port;
    let failed = |source| RestError::Bind {
        host: config.listen_host.clone(),
        port,
        source,
    };
    let backlog = config.request_queue_size.max(BACKLOG_MIN);
    let Some(host) = wanted_host(config) else {
        // One socket for both protocols; a kernel without IPv6 gets one for IPv4.
        let both = listen(
            SocketAddr::new(IpAddr::V6(Ipv6Addr::UNSPECIFIED), port),
            backlog,
        );
        let listener = both.or_else(|_| {
            listen(
                SocketAddr::new(IpAddr::V4(Ipv4Addr::UNSPECIFIED), port),
                backlog,
            )
        });
        return Ok(vec![listener.map_err(failed)?]);
    };
    let lookup = tokio::time::timeout(RESOLVE_LIMIT, tokio::net::lookup_host((host, port))).await;
    let mut found: Vec<SocketAddr> = match lookup {
        Ok(found) => found.map_err(failed)?.collect(),
        Err(_) => return Err(failed(io::ErrorKind::TimedOut.into())),
    };
    found.sort_unstable();
    found.dedup();
    let mut listeners = Vec::new();
    let mut problem = io::Error::from(io::ErrorKind::AddrNotAvailable);
    for address in found {
        match listen(address, backlog) {
            Ok(listener) => listeners.push(listener),
            // A host name may resolve to addresses that this host does not have, which are skipped.
            // An address that another program has taken is an error.
            Err(err) if err.kind() == io::ErrorKind::AddrInUse => return Err(failed(err)),
            Err(err) => problem = err,
        }
    }
    if listeners.is_empty() {
        Err(failed(problem))
    } else {
        Ok(listeners)
    }
}

fn listen(address: SocketAddr, backlog: u32) -> io::Result<TcpListener> {
    let socket = match address {
        SocketAddr::V4(_) => TcpSocket::new_v4()?,
        SocketAddr::V6(_) => TcpSocket::new_v6()?,
    };
    socket.set_reuseaddr(true)?;
    socket.bind(address)?;
    socket.listen(backlog)
}

/// Listens on the new address, or on the old one when the new one cannot be bound.
pub(super) async fn rebind(wanted: &RestApiConfig, before: &RestApiConfig) -> Vec<TcpListener> {
    for attempt in 1..=REBIND_ATTEMPTS {
        for config in [wanted, before] {
            match bind(config).await {
                Ok(listeners) => return listeners,
                Err(err) => tracing::error!(
                    "REST API: failed to {} (attempt {attempt} of {REBIND_ATTEMPTS})",
                    garden_guardian::note::chain(&err)
                ),
            }
        }
        tokio::time::sleep(REBIND_PAUSE).await;
    }
    Vec::new()
}
