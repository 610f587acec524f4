//! What a command works with: the configuration, etcd, and the agents of the members.

use crate::access::cluster::{Cluster, ETCD_LIMIT};
use crate::access::contacts;
use crate::access::expired_keys;
use crate::args::{Global, Group};
use crate::error::{CtlError, CtlResult, Stranger, says};
use garden_client::etcd::old_store::OldStore;
use garden_client::etcd::{EtcdClient, EtcdError};
use garden_client::http::{HttpClient, HttpError, HttpOptions, HttpResponse, sibling_url};
use garden_config::{ConfigError, ControlConfig, Loader, LocalConfig, Source, env};
use hyper::Method;
use nix::unistd::{AccessFlags, access};
use proto::dcs::{Keyspace, MemberRecord};
use proto::ids::MemberName;
use proto::lease::peer::{ClusterIdentity, Identity};
use serde_json::{Map, Value};
use std::path::{Path, PathBuf};
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

/// Timeout of etcd for read-only commands, after which the state is requested from the members.
const LOOK_LIMIT: Duration = Duration::from_secs(3);

/// The timeouts of [`Session::glance`]: for each etcd server, and in total.
const GLANCE_LIMITS: (Duration, Duration) =
    (Duration::from_millis(300), Duration::from_millis(900));

/// Timeout of a restart request, which blocks until PostgreSQL has written its checkpoint and started again.
const RESTART_LIMIT: Duration = Duration::from_secs(3600);

/// Timeout of other actions. An agent waits for a switchover for twice `loop_wait`, and for at least 20 s.
pub const REQUEST_LIMIT: Duration = Duration::from_secs(300);

/// Timeout of a request to which an agent responds immediately.
pub const QUESTION_LIMIT: Duration = Duration::from_secs(5);

/// A long request is given up when its agent has shown no sign of life for this long.
pub const SILENCE_LIMIT: Duration = Duration::from_secs(30);

/// How an agent's response begins while `upgrade` or `restore` has parked it.
const PARKED: &str = "this member is parked";

/// The requests of a command that changes the cluster's system identifier while it runs.
const OF_UPGRADES: [&str; 3] = ["garden/procedure", "garden/checkpoint", "garden/analyze"];

/// Number of retries after a connection has failed or was broken.
const RETRIES: u32 = 3;

/// The usual configuration files of an agent. They are used if gardenctl has no configuration of its own.
const AGENT_FILES: [&str; 4] = [
    "/etc/garden-agent/patroni.yml",
    "/etc/patroni/config.yml",
    "/etc/patroni/patroni.yml",
    "/etc/patroni.yml",
];

/// The routes whose checks log in to PostgreSQL or run programs.
const COSTLY: [&str; 3] = ["garden/logins", "garden/profile", "garden/restart"];

/// How the checks that an agent repeats all day spare the cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::Args)]
pub struct Unattended {
    /// The results of the members' costly checks may be this many seconds old
    #[arg(long)]
    pub max_age: u64,
    /// Try to read etcd without credentials. Otherwise etcd is known to refuse that
    #[arg(long)]
    pub probe_etcd: bool,
}

/// Configuration and clients of one run.
pub struct Session {
    config: ControlConfig,
    http: HttpClient,
    local: LocalConfig,
    own_agent: Option<String>,
    /// The cluster that was opened last. Only commands that change nothing open several.
    subject: Mutex<ClusterIdentity>,
    unattended: Option<Unattended>,
}

impl Session {
    /// Reads the configuration.
    pub fn open(global: &Global) -> CtlResult<Self> {
        let named = global.config_file.clone();
        // An empty variable counts as one that is not set.
        let named = named.filter(|path| !path.as_os_str().is_empty());
        if let Some(file) = named.as_deref().filter(|file| is_forbidden(file)) {
            return unreadable(file);
        }
        let environment = env::capture();
        let mut loader = Loader::for_control(named.as_deref(), environment.clone())?;
        if named.is_none() && *loader.source() == Source::Environment {
            loader = Loader::for_control(agent_file().as_deref(), environment)?;
        }
        let mut local = loader.load_any()?;
        if let Some(url) = global.dcs_url.as_deref().filter(|url| !url.is_empty()) {
            local.use_store(url)?;
        }
        let (mut config, warnings) = match (local.control(), forbidden(&AGENT_FILES)) {
            (Err(ConfigError::NoStore(_)), Some(file))
                if *loader.source() == Source::Environment =>
            {
                return unreadable(file);
            }
            (control, _) => control?,
        };
        for warning in warnings {
            tracing::warn!("{warning}");
        }
        config.ctl.insecure |= global.insecure;
        let http = HttpClient::new(&HttpOptions::for_operator(&config.ctl))?;
        Ok(Self {
            http,
            subject: Mutex::default(),
            own_agent: own_agent(local.doc()),
            local,
            config,
            unattended: None,
        })
    }

    /// A session for an agent's own checks. It reaches the members as the agent does.
    pub fn of_agent(local: LocalConfig, unattended: Unattended) -> CtlResult<Self> {
        let (config, _) = local.control()?;
        Ok(Self {
            http: HttpClient::new(&HttpOptions::between_agents(&config.ctl))?,
            subject: Mutex::default(),
            own_agent: own_agent(local.doc()),
            local,
            config,
            unattended: Some(unattended),
        })
    }

    /// Whether an agent runs the checks.
    pub fn is_unattended(&self) -> bool {
        self.unattended.is_some()
    }

    /// Whether `doctor` tries to read etcd without credentials.
    pub fn probes_etcd(&self) -> bool {
        self.unattended.is_none_or(|options| options.probe_etcd)
    }

    /// The URL of a route of the agent at `api_url`. An unattended session accepts a recent result of a costly route.
    pub fn url(&self, api_url: &str, endpoint: &str) -> Result<String, HttpError> {
        let (path, query) = endpoint.split_once('?').unwrap_or((endpoint, ""));
        let Some(options) = self.unattended.filter(|_| COSTLY.contains(&path)) else {
            return sibling_url(api_url, endpoint);
        };
        let mut pairs = vec![format!("max_age={}", options.max_age)];
        let others = query.split_terminator('&').map(str::to_owned);
        pairs.extend(others.filter(|pair| !pair.starts_with("max_age=")));
        sibling_url(api_url, &format!("{path}?{}", pairs.join("&")))
    }

    /// Warnings about the configuration file. Only `doctor` shows them.
    pub fn notes(&self) -> &[String] {
        self.local.notes()
    }

    /// The whole configuration file, with the environment applied.
    pub fn local(&self) -> &LocalConfig {
        &self.local
    }

    /// The configuration.
    pub fn config(&self) -> &ControlConfig {
        &self.config
    }

    /// The client for the agents of members.
    pub fn http(&self) -> &HttpClient {
        &self.http
    }

    /// The URL of the agent on this machine, when the configuration is that of an agent.
    pub fn own_agent(&self) -> Option<&str> {
        self.own_agent.as_deref()
    }

    /// The configured cluster.
    pub fn scope(&self) -> Option<&str> {
        self.config.scope.as_deref()
    }

    /// The cluster that was named, else the configured one.
    pub fn scope_or<'a>(&'a self, named: Option<&'a str>) -> CtlResult<&'a str> {
        match named.or(self.scope()) {
            Some(scope) => Ok(scope),
            None => says(
                "no cluster is named, neither as an argument nor as scope in the configuration",
                "add the name of the cluster to the command, or set scope in the configuration",
            ),
        }
    }

    /// Reads a cluster for a command that changes it. A cluster without keys in etcd is returned as empty.
    pub async fn cluster(&self, scope: &str, group: Group) -> CtlResult<Cluster> {
        let etcd = self.etcd(scope, group)?;
        let snapshot = match etcd.read(ETCD_LIMIT).await {
            Ok(snapshot) => snapshot,
            Err(err) => return Err(self.cause_of(err).await),
        };
        let mut cluster = Cluster::new(scope, group.group, snapshot, etcd);
        self.note_system(&cluster);
        self.refresh(&mut cluster).await;
        Ok(cluster)
    }

    /// The error of a command that cannot read etcd. An expired certificate looks like an etcd that is down.
    async fn cause_of(&self, err: EtcdError) -> CtlError {
        let of = match err {
            EtcdError::Unreachable { .. } => super::certificates::expired(&self.config).await,
            _ => Vec::new(),
        };
        match of.is_empty() {
            true => CtlError::Etcd(err),
            false => CtlError::Expired {
                of: of.join(", of "),
                source: err,
            },
        }
    }

    /// Makes the members prove the system identifier, too. An upgrade by hand, in pause, changes theirs before etcd's.
    fn note_system(&self, cluster: &Cluster) {
        let view = (!cluster.config.pause).then_some(&cluster.view);
        *self.subject.lock().unwrap_or_else(PoisonError::into_inner) =
            ClusterIdentity::of(&cluster.scope, view);
    }

    /// A client for this cluster's keys in the v2 store of the same etcd servers.
    pub fn old_store(&self, cluster: &Cluster) -> CtlResult<OldStore> {
        let keyspace = self.keyspace(&cluster.scope, cluster.group);
        Ok(OldStore::new(&self.config.etcd, keyspace)?)
    }

    /// Reads a cluster for a command that does not write to etcd. If etcd is unavailable, the state is requested from
    /// the members.
    pub async fn look(&self, scope: &str, group: Group) -> CtlResult<Cluster> {
        let etcd = self.etcd(scope, group)?;
        let mut read = etcd.read(LOOK_LIMIT).await;
        let urls = etcd.endpoints().urls();
        if read.is_err()
            && urls.iter().all(|url| garden_client::dns::is_awaited(url))
            && !urls.is_empty()
        {
            // No server has been asked yet.
            read = etcd.read(ETCD_LIMIT).await;
        }
        match read {
            Ok(snapshot) => {
                let mut cluster = Cluster::new(scope, group.group, snapshot, etcd.clone());
                self.note_system(&cluster);
                expired_keys::complete(self, &cluster.scope, &mut cluster.view).await;
                let ((), full) = tokio::join!(self.refresh(&mut cluster), etcd.is_full());
                cluster.etcd_full = full;
                self.keep_contacts(&cluster);
                Ok(cluster)
            }
            Err(err @ (EtcdError::Unreachable { .. } | EtcdError::OtherCluster { .. })) => {
                let why = err.to_string();
                match self.ask_members(scope, group, etcd, &why).await {
                    Some(cluster) => Ok(cluster),
                    None => Err(self.cause_of(err).await),
                }
            }
            Err(err) => Err(err.into()),
        }
    }

    /// [`Self::cluster`] of the cluster that was named, else of the configured one.
    pub async fn cluster_or(&self, named: Option<&str>, group: Group) -> CtlResult<Cluster> {
        let scope = self.scope_or(named)?.to_owned();
        self.cluster(&scope, group).await
    }

    /// [`Self::look`] for the named cluster, or else for the configured cluster.
    pub async fn look_or(&self, named: Option<&str>, group: Group) -> CtlResult<Cluster> {
        let scope = self.scope_or(named)?.to_owned();
        self.look(&scope, group).await
    }

    /// Reads only etcd, so that a host that is down causes little delay. Falls back to [`Self::look`] if etcd is slow
    /// or unavailable.
    pub async fn glance(&self, named: Option<&str>, group: Group) -> CtlResult<Cluster> {
        let scope = self.scope_or(named)?;
        let (etcd, (each, all)) = (self.etcd(scope, group)?, GLANCE_LIMITS);
        match etcd.read_with(all, each).await {
            Ok(snapshot) => Ok(Cluster::new(scope, group.group, snapshot, etcd)),
            Err(_) => self.look(scope, group).await,
        }
    }

    /// A client for the keys of a cluster. It connects at its first request.
    pub fn etcd_of(&self, scope: &str) -> CtlResult<EtcdClient> {
        self.etcd(scope, Group { group: None })
    }

    fn etcd(&self, scope: &str, group: Group) -> CtlResult<EtcdClient> {
        if self.config.etcd.endpoints.is_empty() && self.config.etcd.srv.is_none() {
            return crate::error::lists(
                "Can not find suitable configuration of distributed configuration store",
                vec![String::from("Available implementations: etcd3")],
                if !self.local.doc().is_empty() {
                    "add section etcd3 with host or hosts to the configuration, or use -c FILE with another one"
                } else {
                    "there is no configuration: use -c FILE or set PATRONICTL_CONFIG_FILE"
                },
            );
        }
        // An empty name would address all clusters, and a name with a slash would address keys of another cluster.
        if scope.is_empty() || scope.contains('/') {
            return says(
                format!("{scope:?} is not the name of a cluster"),
                "use the name that the configuration has as scope",
            );
        }
        *self.subject.lock().unwrap_or_else(PoisonError::into_inner) =
            ClusterIdentity::of(scope, None);
        Ok(EtcdClient::open(
            &self.config.etcd,
            self.keyspace(scope, group.group),
        )?)
    }

    /// The etcd key prefix of a cluster. The prefix of a Citus group is below the prefix of its
    /// cluster.
    fn keyspace(&self, scope: &str, group: Option<i64>) -> Keyspace {
        match group {
            Some(group) => Keyspace::new(&self.config.namespace, &format!("{scope}/{group}")),
            None => Keyspace::new(&self.config.namespace, scope),
        }
    }

    /// The key of a cluster in the cache of member addresses.
    pub fn contact_name(&self, scope: &str) -> String {
        format!("{}/{scope}", self.config.namespace)
    }

    fn keep_contacts(&self, cluster: &Cluster) {
        // An agent's home may be its data directory.
        if let Some(file) = contacts::file().filter(|_| self.unattended.is_none()) {
            let name = self.contact_name(&cluster.scope);
            contacts::keep(&file, &name, &cluster.contacts());
        }
    }

    /// Sends a request to the agent of a member. `endpoint` replaces the path of its `api_url`. A request that
    /// changes something belongs in [`Self::demand`].
    pub async fn request(
        &self,
        record: &MemberRecord,
        method: Method,
        endpoint: Option<&str>,
        body: Option<String>,
        limit: Duration,
    ) -> Result<HttpResponse, HttpError> {
        let api_url = record.api_url.as_deref().unwrap_or_default();
        let url = match endpoint {
            Some(endpoint) => self.url(api_url, endpoint)?,
            None => api_url.to_owned(),
        };
        // A request whose response was lost may have been executed, so only idempotent methods are repeated.
        let repeatable = matches!(method, Method::GET | Method::DELETE);
        let mut retries = 0;
        loop {
            let attempt = self
                .http
                .request(method.clone(), &url, body.clone(), limit)
                .await;
            let again = match &attempt {
                Err(HttpError::Connect { .. }) => true,
                Err(HttpError::Broken(_)) => repeatable,
                Ok(_)
                | Err(
                    HttpError::Timeout(_)
                    | HttpError::Stalled(_)
                    | HttpError::NotUpgraded(_)
                    | HttpError::Url(_),
                ) => false,
            };
            if !again || retries == RETRIES {
                return attempt;
            }
            retries += 1;
        }
    }

    /// Sends a `POST` whose duration grows with the database. garden-agent ends such work when it makes no progress, so
    /// it is awaited for as long as it responds to other requests. Patroni gets `limit`.
    async fn await_work(
        &self,
        record: &MemberRecord,
        endpoint: &str,
        body: Option<String>,
        limit: Duration,
    ) -> Result<HttpResponse, HttpError> {
        let send = |limit| self.request(record, Method::POST, Some(endpoint), body, limit);
        if record.capabilities.is_none() {
            return send(limit).await;
        }
        let silence = async {
            let mut heard = std::time::Instant::now();
            while heard.elapsed() < SILENCE_LIMIT {
                tokio::time::sleep(QUESTION_LIMIT).await;
                let alive = self
                    .request(record, Method::GET, Some("liveness"), None, QUESTION_LIMIT)
                    .await;
                if alive.is_ok_and(|response| response.status.is_success()) {
                    heard = std::time::Instant::now();
                }
            }
        };
        tokio::select! {
            response = send(Duration::MAX) => response,
            () = silence => Err(HttpError::Timeout(SILENCE_LIMIT)),
        }
    }

    /// Fails unless the server at the member's address is that member of this cluster. Two members can publish the same
    /// address, and another cluster can inherit it. The status is the only proof that Patroni gives, too.
    async fn prove(
        &self,
        name: &MemberName,
        record: &MemberRecord,
        endpoint: &str,
        limit: Duration,
    ) -> CtlResult<()> {
        let member = name.to_string();
        let source: Box<dyn std::error::Error + Send + Sync> =
            match self.request(record, Method::GET, None, None, limit).await {
                Ok(response) => {
                    let status = response.json().unwrap_or_default();
                    let mut found = status
                        .as_object()
                        .map(Identity::of_status)
                        .unwrap_or_default();
                    // Our own member runs no server on foreign data, and needs `reinit` then.
                    let runs = status.get("state").and_then(Value::as_str) == Some("running");
                    if !runs || OF_UPGRADES.contains(&endpoint) {
                        found.system_id = None;
                    }
                    let subject = self.subject.lock().unwrap_or_else(PoisonError::into_inner);
                    if subject.is_member(name, &found) {
                        return Ok(());
                    }
                    match response.status.as_u16() {
                        // A parked agent has no status. It accepts only the steps that its own cluster's `/procedure`
                        // permits, and it has proved its name before it was parked.
                        503 if response.text().starts_with(PARKED) => return Ok(()),
                        code @ 500.. if found.scope.is_none() => {
                            format!("status {code} and no status document").into()
                        }
                        _ => Box::new(Stranger(found)),
                    }
                }
                Err(source @ (HttpError::Connect { .. } | HttpError::Url(_))) => {
                    return Err(CtlError::Member { member, source });
                }
                Err(source) => Box::new(source),
            };
        Err(CtlError::Unproven { member, source })
    }

    /// Sends a request, and fails the command if the member does not respond. A request that changes something is sent
    /// only after the member has proved its identity.
    pub async fn demand(
        &self,
        name: &MemberName,
        record: &MemberRecord,
        method: Method,
        endpoint: &str,
        body: Option<String>,
    ) -> CtlResult<HttpResponse> {
        let limit = match (&method, endpoint) {
            (&Method::POST, "restart") => RESTART_LIMIT,
            (&Method::POST, "garden/procedure") => SILENCE_LIMIT,
            (&Method::DELETE, "switchover") | (&Method::POST, "garden/drain") => QUESTION_LIMIT,
            _ => REQUEST_LIMIT,
        };
        if method != Method::GET {
            self.prove(name, record, endpoint, limit.min(SILENCE_LIMIT))
                .await?;
        }
        let answer = match (&method, endpoint) {
            (
                &Method::POST,
                "restart" | "reinitialize" | "switchover" | "failover" | "garden/checkpoint"
                | "garden/analyze",
            ) => self.await_work(record, endpoint, body, limit).await,
            _ => {
                self.request(record, method, Some(endpoint), body, limit)
                    .await
            }
        };
        answer.map_err(|source| CtlError::Member {
            member: name.to_string(),
            source,
        })
    }
}

/// The first readable file in `AGENT_FILES`.
fn agent_file() -> Option<PathBuf> {
    let files = AGENT_FILES.iter().map(Path::new);
    files
        .filter(|path| std::fs::File::open(path).is_ok())
        .map(Path::to_owned)
        .next()
}

/// The first of these files that this user may not read.
fn forbidden<'a>(files: &[&'a str]) -> Option<&'a Path> {
    let mut paths = files.iter().map(|file| Path::new(*file));
    paths.find(|path| is_forbidden(path))
}

fn is_forbidden(path: &Path) -> bool {
    access(path, AccessFlags::R_OK) == Err(nix::Error::EACCES)
}

fn unreadable<T>(file: &Path) -> CtlResult<T> {
    says(
        format!(
            "cannot read the configuration {}: permission denied",
            file.display()
        ),
        "run the command as the user of the agent, for example with `sudo -u postgres`, or use -c FILE with another file",
    )
}

/// The URL of the agent that this configuration is for.
fn own_agent(document: &Map<String, Value>) -> Option<String> {
    let section = document.get("restapi")?.as_object()?;
    let text = |key: &str| section.get(key)?.as_str().filter(|text| !text.is_empty());
    let address = text("connect_address").or(text("listen"))?;
    let scheme = match text("certfile") {
        Some(_) => "https",
        None => "http",
    };
    Some(format!("{scheme}://{address}/patroni"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn the_url_of_the_local_agent_comes_from_its_configuration() {
        let url = |section: Value| {
            let document = json!({ "restapi": section });
            own_agent(document.as_object().expect("an object"))
        };
        let listen = json!({"listen": "0.0.0.0:8008", "connect_address": "a:8008"});
        assert_eq!(url(listen).as_deref(), Some("http://a:8008/patroni"));
        let secure = json!({"listen": "a:1", "certfile": "x"});
        assert_eq!(url(secure).as_deref(), Some("https://a:1/patroni"));
        assert_eq!(url(Value::Null), None);
    }
}
