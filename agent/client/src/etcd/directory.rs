//! What all connections of this process share: the list of endpoints, their etcd cluster, TLS, and the login.

use super::error::{EtcdError, Fault};
use super::login::Login;
use super::srv::Srv;
use crate::tls::{ClientFiles, ClientTls};
use etcd_client::ResponseHeader;
use garden_config::EtcdConfig;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

/// The endpoints and credentials that all etcd connections of this process share.
pub struct Directory {
    /// The ID of the etcd cluster; zero until etcd has responded once.
    cluster_id: AtomicU64,
    list: Mutex<List>,
    /// Finds the endpoints by DNS, if the configuration says so.
    srv: Option<Srv>,
    /// The endpoints are proxies, so do not ask etcd for the addresses of its servers.
    pub use_proxies: bool,
    /// The login that all connections share.
    pub login: Arc<Login>,
    /// `None` if no configured endpoint uses TLS.
    pub tls: Option<ClientFiles>,
    /// A key that our etcd user may read. Reading it tests whether an endpoint responds.
    pub probe_key: String,
}

struct List {
    /// The endpoints in the configuration, or in DNS.
    configured: Vec<Arc<str>>,
    /// Whether `configured` comes from DNS.
    from_dns: bool,
    /// The configured endpoints, and the addresses that etcd advertises.
    urls: Vec<Arc<str>>,
    /// The addresses that etcd advertises; empty until it has listed them.
    advertised: Vec<Arc<str>>,
    /// Incremented whenever `urls` changes.
    generation: u64,
}

impl Directory {
    /// Checks the configuration. No connection is made.
    pub fn new(config: &EtcdConfig, probe_key: String) -> Result<Self, EtcdError> {
        let configured: Vec<Arc<str>> = config
            .endpoints
            .iter()
            .map(|url| Arc::from(url.trim_end_matches('/')))
            .collect();
        if config.srv.is_none() && configured.is_empty() {
            return Err(EtcdError::NoEndpoints);
        }
        if let Some(wrong) = configured.iter().find(|url| !is_address(url)) {
            return Err(EtcdError::Address(wrong.to_string()));
        }
        // SRV records may name servers that require TLS.
        let secure = config.srv.is_some() || wants_tls(&configured);
        let tls = secure.then(|| files(config)).transpose()?;
        let suffix = config.srv_suffix.as_deref();
        let srv = config.srv.as_ref().map(|domain| Srv::new(domain, suffix));
        Ok(Self {
            cluster_id: AtomicU64::new(0),
            list: Mutex::new(List {
                urls: configured.clone(),
                configured,
                from_dns: false,
                advertised: Vec::new(),
                generation: 1,
            }),
            srv,
            use_proxies: config.use_proxies,
            login: Arc::new(Login::new(user(config))),
            tls,
            probe_key,
        })
    }

    /// Replaces the SRV lookup, for tests.
    #[cfg(test)]
    pub fn asking(mut self, srv: Srv) -> Self {
        self.srv = Some(srv);
        self
    }

    fn list(&self) -> MutexGuard<'_, List> {
        self.list.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The endpoints in the configuration, or in DNS.
    pub fn configured(&self) -> Vec<Arc<str>> {
        self.list().configured.clone()
    }

    /// The addresses of etcd's servers: those that it has advertised last, or else the configured ones.
    pub fn servers(&self) -> Vec<Arc<str>> {
        let list = self.list();
        match list.advertised.is_empty() {
            true => list.configured.clone(),
            false => list.advertised.clone(),
        }
    }

    /// Whether a DNS lookup is needed: until DNS has returned servers, and again when no server responds (`silent`).
    pub fn needs_dns(&self, silent: bool) -> bool {
        self.srv.is_some() && (silent || !self.list().from_dns)
    }

    /// Looks up the servers in DNS, if `srv` is configured and there is no recent result. Returns the error if no
    /// server is found.
    pub async fn look_up(&self) -> Option<String> {
        match self.srv.as_ref()?.look().await? {
            Ok(found) => {
                let mut list = self.list();
                list.from_dns = true;
                if list.configured != found {
                    list.configured.clone_from(&found);
                    list.urls = found;
                    list.generation += 1;
                }
                None
            }
            Err(why) => Some(why),
        }
    }

    /// Adds the addresses that etcd advertises, in random order, so that the members of a PostgreSQL cluster do not all
    /// use the same server. The configured endpoints come after them. If TLS is configured, advertised addresses
    /// without TLS are left out.
    pub fn discovered(&self, mut advertised: Vec<String>) {
        let mut known = self.list();
        let scheme = if wants_tls(&known.configured) {
            "https://"
        } else {
            "http://"
        };
        advertised.retain(|url| url.starts_with(scheme));
        known.advertised = advertised.iter().map(|url| url.as_str().into()).collect();
        fastrand::shuffle(&mut advertised);
        let mut list: Vec<Arc<str>> = Vec::new();
        let advertised = advertised.iter();
        let all = advertised
            .map(|url| Arc::from(url.trim_end_matches('/')))
            .chain(known.configured.iter().cloned());
        for url in all {
            if !list.contains(&url) {
                list.push(url);
            }
        }
        let same = known.urls.len() == list.len() && known.urls.iter().all(|u| list.contains(u));
        if !same {
            known.urls = list;
            known.generation += 1;
        }
    }

    /// Whether a proxy may be between us and etcd. A single configured address may also be a proxy.
    pub fn may_be_proxy(&self) -> bool {
        self.use_proxies || self.configured().len() == 1
    }

    /// The version number of the endpoint list, and the list itself unless the caller already has that version
    /// (`known`).
    pub fn urls(&self, known: u64) -> (u64, Option<Vec<Arc<str>>>) {
        let list = self.list();
        let news = (list.generation != known).then(|| list.urls.clone());
        (list.generation, news)
    }

    /// The id of the etcd cluster; zero if no endpoint has answered yet.
    pub fn cluster_id(&self) -> u64 {
        self.cluster_id.load(Ordering::Acquire)
    }

    /// Accepts the etcd cluster `id` as the replacement of the known cluster.
    pub fn adopt_cluster(&self, id: u64) {
        self.cluster_id.store(id, Ordering::Release);
    }

    /// Fails with [`Fault::Other`] if a response comes from another etcd cluster than the first response did.
    pub fn check(&self, header: Option<&ResponseHeader>) -> Result<(), Fault> {
        let Some(is) = header.map(ResponseHeader::cluster_id).filter(|id| *id != 0) else {
            return Ok(());
        };
        let first = self
            .cluster_id
            .compare_exchange(0, is, Ordering::AcqRel, Ordering::Acquire);
        match first {
            Err(was) if was != is => Err(Fault::Other { is }),
            _ => Ok(()),
        }
    }
}

/// The configured user name and password.
pub fn user(config: &EtcdConfig) -> Option<(String, String)> {
    let password = config.password.as_ref();
    let password = password.map(|password| password.reveal().to_owned());
    let name = config.username.clone()?;
    Some((name, password.unwrap_or_default()))
}

fn wants_tls(urls: &[Arc<str>]) -> bool {
    urls.iter().any(|url| url.starts_with("https://"))
}

/// Whether `url` is a plausible single address. Spaces or quotation marks indicate a malformed list of hosts.
fn is_address(url: &str) -> bool {
    let authority = url.split_once("://").map(|(_, authority)| authority);
    let fits = |c: char| c.is_alphanumeric() || "-._:[]%".contains(c);
    authority.is_some_and(|authority| !authority.is_empty() && authority.chars().all(fits))
}

/// The TLS settings of the etcd section. Without `cacert` the system's CAs are used. Without `key`,
/// the `cert` file must also contain the private key. The files are read here, so that a missing
/// file is noticed at startup and not at the first failover.
fn files(config: &EtcdConfig) -> Result<ClientFiles, EtcdError> {
    if config.cert.is_none() && config.key.is_some() {
        return Err(EtcdError::KeyWithoutCert);
    }
    let tls = ClientTls::for_etcd(config);
    Ok(ClientFiles::new("etcd3", tls, vec![b"h2".to_vec()])?)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn with(endpoints: &[&str]) -> EtcdConfig {
        EtcdConfig {
            endpoints: endpoints.iter().map(|url| (*url).to_owned()).collect(),
            ..EtcdConfig::default()
        }
    }

    #[test]
    fn a_configuration_without_servers_or_with_odd_ones_is_refused() {
        let nothing = Directory::new(&with(&[]), String::new()).err();
        assert!(matches!(nothing, Some(EtcdError::NoEndpoints)));
        for odd in [
            "http://[127.0.0.1:2379 db2]:2379",
            "http://'a:2379",
            "http://",
        ] {
            let error = Directory::new(&with(&["http://fine:2379", odd]), String::new()).err();
            assert!(
                matches!(&error, Some(EtcdError::Address(a)) if a == odd.trim_end_matches('/')),
                "{error:?}"
            );
        }
        let fine = [
            "http://db_1.example.com:2379",
            "http://[::1]:2379",
            "https://10.0.0.1:2379",
        ];
        assert!(Directory::new(&with(&fine), String::new()).is_ok());
    }

    #[test]
    fn advertised_plain_urls_do_not_replace_tls() {
        let plain = Directory::new(&with(&["http://a:1"]), String::new()).expect("fine");
        plain.discovered(vec!["https://b:1".into(), "http://c:1".into()]);
        let (_, urls) = plain.urls(0);
        assert_eq!(
            urls,
            Some(vec![Arc::from("http://c:1"), Arc::from("http://a:1")])
        );
    }
}
