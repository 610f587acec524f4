//! Looks up host names so that a slow name server delays only the first connection to a host.
//!
//! Each request has a time limit, and one dead name server makes every lookup take seconds. So a lookup outlives the
//! request that has started it, and its result serves later requests while their own lookup is late.

use garden_guardian::clock;
use proto::time::MonoTime;
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::{IpAddr, SocketAddr, ToSocketAddrs};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tokio::sync::watch;

/// A lookup is late after this time, which is well below the limit of any request.
pub const LATE: Duration = Duration::from_millis(100);

/// Above this number of host names, those that are not being looked up are forgotten.
const HOSTS_MAX: usize = 1024;

type Resolver = fn(&str) -> io::Result<Vec<SocketAddr>>;

#[derive(Clone, Default)]
struct Host {
    /// The last addresses, and when they were found.
    known: Option<(Vec<SocketAddr>, MonoTime)>,
    /// The error of the last lookup.
    error: Option<String>,
    /// When the running lookup began.
    asking_since: Option<MonoTime>,
    /// How often the addresses were [`pinned`] or released. It is odd while they are pinned.
    pin_changes: u64,
}

fn hosts() -> MutexGuard<'static, BTreeMap<String, watch::Sender<Host>>> {
    static HOSTS: Mutex<BTreeMap<String, watch::Sender<Host>>> = Mutex::new(BTreeMap::new());
    HOSTS.lock().unwrap_or_else(PoisonError::into_inner)
}

/// The addresses of a host.
#[derive(Debug)]
pub struct Found {
    /// In the order in which to try them.
    pub addresses: Vec<SocketAddr>,
    /// The age of the addresses if they are from an earlier lookup.
    pub age: Option<Duration>,
}

impl Found {
    /// The error to report after no address has accepted a connection. The host may have left an old address, so a
    /// refusal there must not count as proof that its server is down.
    pub fn failure(&self, error: io::Error) -> io::Error {
        match self.age {
            None => error,
            Some(_) => io::Error::new(
                io::ErrorKind::TimedOut,
                format!("{error}, at the last known address; the DNS lookup is slow or fails"),
            ),
        }
    }
}

/// Finds the addresses of a host name or literal address. Unless earlier ones are known, this waits for as long as the
/// system's resolver takes. Cancel-safe.
///
/// # Errors
/// The name does not exist, or no name server responds and no address is known.
pub async fn lookup(host: &str, port: u16) -> io::Result<Found> {
    let mut found = match host.parse::<IpAddr>() {
        Ok(ip) => Found {
            addresses: vec![(ip, 0).into()],
            age: None,
        },
        Err(_) => lookup_with(host, by_system).await?,
    };
    found
        .addresses
        .iter_mut()
        .for_each(|address| address.set_port(port));
    Ok(found)
}

/// Whether connections to the host of this URL wait for its first address.
pub fn is_awaited(url: &str) -> bool {
    let uri = url.parse::<hyper::Uri>().unwrap_or_default();
    hosts()
        .get(uri.host().unwrap_or_default())
        .is_some_and(|host| {
            let host = host.borrow();
            host.asking_since.is_some() && host.known.is_none()
        })
}

/// Waits for the first lookup of the host of this URL, so that it does not count against the time limit of a request.
/// Returns at once if an earlier lookup has ended, with any result.
pub async fn prepare(url: &str) {
    let uri = url.parse::<hyper::Uri>().unwrap_or_default();
    let Some(name) = uri.host().filter(|name| !name.starts_with('[')) else {
        return;
    };
    let has_result = hosts().get(name).is_some_and(|host| {
        let host = host.borrow();
        host.known.is_some() || host.error.is_some()
    });
    if !has_result {
        // The request reports a failure.
        let _ = lookup(name, 0).await;
    }
}

/// Looks up a host name for a program that would otherwise do so itself, and waits at most `limit` for the result.
///
/// Once a lookup has been late or has failed, this returns the last known addresses, and keeps doing so until a lookup
/// finds others. Otherwise it returns none. So the result rarely changes, even with an unreliable name server.
pub async fn pinned(name: &str, limit: Duration) -> Vec<IpAddr> {
    pinned_with(name, limit, by_system).await
}

async fn pinned_with(name: &str, limit: Duration, resolve: Resolver) -> Vec<IpAddr> {
    let Some(Ok(mut updates)) = is_name(name).then(|| begin(name, resolve)) else {
        return Vec::new();
    };
    let began = updates.borrow().asking_since;
    let left = began.map_or(limit, |since| clock::now().until(since + limit));
    let has_ended = updates.wait_for(|host| began.is_none() || host.asking_since != began);
    let is_late = tokio::time::timeout(left, has_ended).await.is_err();
    let mut addresses = Vec::new();
    if let Some(entry) = hosts().get(name) {
        entry.send_modify(|host| {
            if host.known.is_some() && (is_late || host.error.is_some()) {
                host.pin_changes |= 1;
            }
            // The resolver's order is kept, because only its first address may work.
            let known = host.known.iter().filter(|_| host.pin_changes % 2 == 1);
            addresses.extend(known.flat_map(|(all, _)| all).map(SocketAddr::ip));
        });
    }
    addresses
}

/// A number that grows whenever the result of [`pinned`] changes. It is zero until then.
pub fn pin_changes(name: &str) -> u64 {
    hosts()
        .get(name)
        .map_or(0, |host| host.borrow().pin_changes)
}

/// Whether this is a host name, and neither an address nor the directory of a socket.
pub fn is_name(host: &str) -> bool {
    !host.starts_with('/') && host.trim_matches(['[', ']']).parse::<IpAddr>().is_err()
}

/// Whether the lookup of this name fails or is late, and no address is known.
pub fn is_unresolved(name: &str) -> bool {
    hosts().get(name).is_some_and(|host| {
        let host = host.borrow();
        let is_late = host
            .asking_since
            .is_some_and(|since| clock::now().since(since) > LATE);
        host.known.is_none() && (is_late || host.error.is_some())
    })
}

fn by_system(name: &str) -> io::Result<Vec<SocketAddr>> {
    Ok((name, 0).to_socket_addrs()?.collect())
}

async fn lookup_with(name: &str, resolve: Resolver) -> io::Result<Found> {
    let mut updates = begin(name, resolve)?;
    let before = updates.borrow().clone();
    // Wait for this lookup only. Another request may start the next one at once.
    let has_ended = |host: &Host| host.asking_since != before.asking_since;
    let answered = match before.asking_since {
        Some(since) if before.known.is_some() => {
            let left = clock::now().until(since + LATE);
            tokio::time::timeout(left, updates.wait_for(has_ended))
                .await
                .is_ok()
        }
        Some(_) => updates.wait_for(has_ended).await.is_ok(),
        None => true,
    };
    let Host { known, error, .. } = updates.borrow().clone();
    let is_old = !answered || error.is_some();
    let (addresses, at) = known.ok_or_else(|| io::Error::other(error.unwrap_or_default()))?;
    Ok(Found {
        addresses,
        age: is_old.then(|| clock::now().since(at)),
    })
}

/// Starts a lookup unless one is running. It gets a thread, because the callers have different runtimes.
fn begin(name: &str, resolve: Resolver) -> io::Result<watch::Receiver<Host>> {
    let mut all = hosts();
    if all.len() > HOSTS_MAX {
        all.retain(|_, host| host.borrow().asking_since.is_some());
    }
    let entry = all.entry(name.to_owned()).or_default();
    if entry.borrow().asking_since.is_none() {
        let (name, sender) = (name.to_owned(), entry.clone());
        std::thread::Builder::new()
            .name("dns".into())
            .spawn(move || {
                let result = resolve(&name);
                // The lock orders this change after the one below.
                let _all = hosts();
                sender.send_modify(|host| host.note(result));
            })?;
        entry.send_modify(|host| host.asking_since = Some(clock::now()));
    }
    Ok(entry.subscribe())
}

impl Host {
    fn note(&mut self, result: io::Result<Vec<SocketAddr>>) {
        (self.asking_since, self.error) = (None, result.as_ref().err().map(ToString::to_string));
        // Only the text shows `EAI_AGAIN`, in the words of glibc and of musl.
        let is_temporary =
            |text: &String| text.contains("Temporary failure") || text.contains("Try again");
        if !self.error.as_ref().is_some_and(is_temporary) {
            let before = self.addresses();
            self.known = result.ok().map(|addresses| (addresses, clock::now()));
            if self.addresses() != before {
                self.pin_changes = self.pin_changes.next_multiple_of(2);
            }
        }
    }

    fn addresses(&self) -> BTreeSet<IpAddr> {
        self.known
            .iter()
            .flat_map(|(addresses, _)| addresses)
            .map(SocketAddr::ip)
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ADDRESS: SocketAddr = SocketAddr::new(IpAddr::V4(std::net::Ipv4Addr::LOCALHOST), 0);

    #[tokio::test]
    async fn an_address_is_pinned_from_a_failed_lookup_until_it_changes() {
        const FIRST: SocketAddr = SocketAddr::new(IpAddr::V6(std::net::Ipv6Addr::LOCALHOST), 0);
        let works: Resolver = |_| Ok(vec![FIRST, ADDRESS]);
        let fails: Resolver = |_| Err(io::Error::other("Temporary failure in name resolution"));
        let moved: Resolver = |_| Ok(vec![([192, 0, 2, 1], 0).into()]);
        for (resolve, count) in [(fails, 0), (works, 0), (fails, 2), (works, 2), (moved, 0)] {
            let found = pinned_with("pinned.test", Duration::from_secs(60), resolve).await;
            assert_eq!(found, [FIRST.ip(), ADDRESS.ip()][..count]);
        }
        assert_eq!(pin_changes("pinned.test"), 2);
    }

    #[tokio::test]
    async fn a_known_address_serves_while_the_lookup_hangs_but_proves_nothing() {
        let first = lookup_with("slow.test", |_| Ok(vec![ADDRESS]))
            .await
            .expect("found");
        let hangs: Resolver = |_| loop {
            std::thread::park();
        };
        let second = lookup_with("slow.test", hangs).await.expect("known");
        assert_eq!(second.addresses, [ADDRESS]);
        let refused = io::ErrorKind::ConnectionRefused;
        assert_eq!(
            [first, second].map(|found| found.failure(refused.into()).kind()),
            [refused, io::ErrorKind::TimedOut]
        );
    }

    #[test]
    fn an_address_outlasts_an_outage_of_dns_but_not_the_removal_of_the_name() {
        let mut host = Host::default();
        host.note(Ok(vec![ADDRESS]));
        host.note(Err(io::Error::other(
            "Temporary failure in name resolution",
        )));
        assert!(host.known.is_some());
        host.note(Err(io::Error::other("Name or service not known")));
        assert!(host.known.is_none());
    }
}
