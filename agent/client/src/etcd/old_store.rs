//! etcd's v2 store, where Patroni keeps a cluster that is configured in the section `etcd`.
//!
//! etcd 3.4 and 3.5 have this store if they are started with `--enable-v2`; 3.6 has removed it. Its
//! keys are invisible to the v3 API, which this agent uses. The agent must therefore check the v2
//! store for a Patroni cluster, or it would bootstrap a second cluster with the same name.
//! `gardenctl copy-keys` copies the keys to the v3 store.

use super::directory::Directory;
use super::error::EtcdError;
use crate::http::{HttpClient, HttpError, HttpOptions, HttpResponse};
use crate::tls::{ClientTls, TlsError};
use garden_config::EtcdConfig;
use hyper::Method;
use proto::dcs::{Key, Keyspace};
use serde_json::Value;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// The `errorCode` in the answer for a key that does not exist.
const KEY_NOT_FOUND: i64 = 100;

/// The keys of one cluster in the v2 store.
#[derive(Clone)]
pub struct OldStore {
    /// The servers from the configuration or from DNS.
    servers: Arc<Directory>,
    http: HttpClient,
    keyspace: Keyspace,
}

/// What is in the v2 store.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Found {
    /// This etcd does not serve the v2 interface.
    NotServed,
    /// The cluster's keys and their values; empty if there is no cluster with this name.
    Keys(BTreeMap<Key, String>),
}

/// Why the v2 store could not be read or written.
#[derive(Debug, thiserror::Error)]
pub enum OldStoreError {
    /// The TLS files configured for etcd cannot be used.
    #[error("section etcd: {0}")]
    Tls(#[from] TlsError),
    /// The configuration has no usable etcd endpoint.
    #[error(transparent)]
    Endpoints(#[from] EtcdError),
    /// The DNS lookup of the etcd servers failed.
    #[error("{0}")]
    Dns(String),
    /// No endpoint responded. Contains the error of the last endpoint.
    #[error("no etcd answers; last {endpoint}")]
    Silent {
        /// The endpoint that was asked last.
        endpoint: String,
        /// The error at that endpoint.
        source: HttpError,
    },
    /// etcd responded with an error status.
    #[error("{endpoint} answers {status}: {text}")]
    Refused {
        /// The endpoint that responded.
        endpoint: String,
        /// HTTP status.
        status: u16,
        /// etcd's message, in one line.
        text: String,
    },
}

impl OldStore {
    /// Reads the TLS files that the section names. No connection is made.
    ///
    /// # Errors
    /// No endpoint is configured, or a TLS file cannot be used.
    pub fn new(config: &EtcdConfig, keyspace: Keyspace) -> Result<Self, OldStoreError> {
        let servers = Arc::new(Directory::new(config, String::new())?);
        let tls = ClientTls::for_etcd(config);
        let authentication = config.username.clone().map(|user| {
            let password = config.password.clone().unwrap_or_default();
            (user, password)
        });
        let http = HttpClient::new(&HttpOptions {
            authentication,
            tls,
        })?;
        Ok(Self {
            servers,
            http,
            keyspace,
        })
    }

    /// Reads all keys of the cluster with a quorum read. Each endpoint has `limit` to answer.
    ///
    /// # Errors
    /// No endpoint responded, or etcd refused the request, for example because the login failed.
    pub async fn read(&self, limit: Duration) -> Result<Found, OldStoreError> {
        self.get(true, 0, limit).await
    }

    /// Reads the copy of one server, which may be outdated; successive values of `turn` begin with successive servers.
    /// Unlike a quorum read, this does not enter the raft log, where it would make etcd 3.6 panic at its start.
    ///
    /// # Errors
    /// As [`Self::read`].
    pub async fn peek(&self, turn: usize, limit: Duration) -> Result<Found, OldStoreError> {
        self.get(false, turn, limit).await
    }

    async fn get(
        &self,
        quorum: bool,
        turn: usize,
        limit: Duration,
    ) -> Result<Found, OldStoreError> {
        let directory = escaped(self.keyspace.prefix().trim_end_matches('/'));
        let path = format!("v2/keys{directory}?recursive=true&quorum={quorum}");
        let (endpoint, answer) = self.ask(Method::GET, &path, turn, limit).await?;
        let document = answer.json().unwrap_or_default();
        match answer.status.as_u16() {
            200 => {
                let mut keys = BTreeMap::new();
                collect(&document["node"], &self.keyspace, &mut keys);
                Ok(Found::Keys(keys))
            }
            404 if document["errorCode"] == KEY_NOT_FOUND => Ok(Found::Keys(BTreeMap::new())),
            // This etcd server does not serve the v2 API.
            404 => Ok(Found::NotServed),
            _ => Err(refused(endpoint, &answer)),
        }
    }

    /// Sets a key that does not expire.
    ///
    /// # Errors
    /// As [`Self::read`]. If no response arrived, the key may still have been set.
    pub async fn write(
        &self,
        key: &Key,
        value: &str,
        limit: Duration,
    ) -> Result<(), OldStoreError> {
        let path = format!(
            "v2/keys{}?value={}",
            escaped(&self.keyspace.path(key)),
            escaped(value)
        );
        let (endpoint, answer) = self.ask(Method::PUT, &path, 0, limit).await?;
        if answer.status.is_success() {
            Ok(())
        } else {
            Err(refused(endpoint, &answer))
        }
    }

    /// Sends the request to each endpoint in turn, until an endpoint responds.
    async fn ask(
        &self,
        method: Method,
        path: &str,
        turn: usize,
        limit: Duration,
    ) -> Result<(String, HttpResponse), OldStoreError> {
        let mut problem = self.find_servers(false).await;
        let mut endpoints = self.servers.configured();
        let first = turn % endpoints.len().max(1);
        endpoints.rotate_left(first);
        for endpoint in endpoints {
            let url = format!("{endpoint}/{path}");
            match self.http.request(method.clone(), &url, None, limit).await {
                Ok(answer) => return Ok((endpoint.to_string(), answer)),
                Err(source) => {
                    problem = Some(OldStoreError::Silent {
                        endpoint: endpoint.to_string(),
                        source,
                    });
                }
            }
        }
        // The servers may have moved, so refresh their addresses from DNS for the next request.
        let moved = self.find_servers(true).await;
        Err(problem
            .or(moved)
            .unwrap_or(OldStoreError::Endpoints(EtcdError::NoEndpoints)))
    }

    /// Looks up the servers in DNS, if necessary. Returns the error, if any.
    async fn find_servers(&self, silent: bool) -> Option<OldStoreError> {
        if !self.servers.needs_dns(silent) {
            return None;
        }
        self.servers.look_up().await.map(OldStoreError::Dns)
    }
}

fn refused(endpoint: String, answer: &HttpResponse) -> OldStoreError {
    OldStoreError::Refused {
        endpoint,
        status: answer.status.as_u16(),
        text: answer
            .text()
            .split_whitespace()
            .collect::<Vec<_>>()
            .join(" "),
    }
}

/// Collects the values from a tree of directories.
fn collect(node: &Value, keyspace: &Keyspace, keys: &mut BTreeMap<Key, String>) {
    for child in node["nodes"].as_array().into_iter().flatten() {
        collect(child, keyspace, keys);
    }
    let key = node["key"]
        .as_str()
        .and_then(|path| keyspace.suffix(path))
        .and_then(Key::parse);
    if let (Some(key), Some(value)) = (key, node["value"].as_str()) {
        keys.insert(key, value.to_owned());
    }
}

/// Escapes a text for a URL, except for slashes.
fn escaped(text: &str) -> String {
    let plain = |byte: u8| byte.is_ascii_alphanumeric() || b"-._~/".contains(&byte);
    text.bytes()
        .map(|byte| match plain(byte) {
            true => char::from(byte).to_string(),
            false => format!("%{byte:02X}"),
        })
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::etcd::srv::Srv;
    use crate::etcd::srv::tests::name_server;
    use domain::resolv::StubResolver;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::TcpListener;

    const LIMIT: Duration = Duration::from_secs(5);

    /// A section with `srv` and no hosts is what etcd's own manual shows for discovery.
    #[tokio::test]
    async fn the_v2_store_is_found_by_dns_alone() {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
        let port = listener.local_addr().expect("bound").port();
        let etcd = tokio::spawn(async move {
            let (mut stream, _) = listener.accept().await.expect("a client");
            let mut request = [0; 1000];
            let length = stream.read(&mut request).await.expect("a request");
            let body = r#"{"node": {"nodes": [{"key": "/service/demo/leader", "value": "db1"}]}}"#;
            let head = format!("HTTP/1.1 200 OK\r\nContent-Length: {}\r\n\r\n", body.len());
            let answer = head + body;
            stream.write_all(answer.as_bytes()).await.expect("answered");
            String::from_utf8_lossy(&request[..length]).into_owned()
        });
        let config = EtcdConfig {
            srv: Some(String::from("example.com")),
            ..EtcdConfig::default()
        };
        let keyspace = Keyspace::new("service", "demo");
        let mut store = OldStore::new(&config, keyspace).expect("srv is enough");
        let records = vec![("_etcd-client._tcp.example.com", 10, "localhost", port)];
        let resolver = StubResolver::from_conf(name_server(records).await);
        let srv = Srv::with(resolver, "example.com", None);
        let servers = Directory::new(&config, String::new()).expect("srv is enough");
        store.servers = Arc::new(servers.asking(srv));
        let leader = BTreeMap::from([(Key::Leader, String::from("db1"))]);
        let found = store.read(LIMIT).await.expect("an answer");
        assert_eq!(found, Found::Keys(leader));
        let request = etcd.await.expect("one request");
        assert!(
            request.starts_with("GET /v2/keys/service/demo?"),
            "{request}"
        );
    }
}
