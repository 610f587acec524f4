//! Chooses the etcd server for each request.
//!
//! The client library can balance requests over several endpoints, but then some requests fail
//! whenever one endpoint is down (etcdv3/etcd-client issues 12 and 39). So each endpoint has its
//! own client. We use one endpoint until an error or a timeout, and then switch to the next
//! endpoint. Idempotent requests are retried there, within a time limit. A transaction is sent only
//! once, and only to an endpoint that has just responded, because its outcome would be unknown if
//! the endpoint were down.

use super::connect::{self, Finding};
use super::directory::Directory;
use super::error::{EtcdError, Fault, classify};
use super::failures::{Failures, no_answer};
use etcd_client::{Client, Error, GetResponse, ResponseHeader};
use garden_guardian::clock;
use proto::lease::ATTEMPT_LIMIT;
use proto::lease::timeouts::Patience;
use proto::time::MonoTime;
use std::future::Future;
use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tokio::time::timeout;

/// A transaction is sent only to an endpoint that has responded within this time. The time is extended while etcd is
/// slow.
const PROVEN_FOR: Duration = Duration::from_secs(2);

/// Spare connections, opened during the search for a working endpoint, are closed after this idle
/// time if another endpoint responds. They would otherwise waste memory in etcd.
const SPARE_FOR: Duration = Duration::from_secs(60);

const NO_ADDRESS: &str = "the DNS lookup of this host has not returned; check the name servers";

/// A response from etcd. Its header identifies the etcd cluster.
pub trait Answer {
    /// The response header, if any.
    fn head(&self) -> Option<&ResponseHeader>;
}

macro_rules! answers {
    ($($response:ident),+) => {$(
        impl Answer for etcd_client::$response {
            fn head(&self) -> Option<&ResponseHeader> { self.header() }
        }
    )+};
}
answers!(
    CompactionResponse,
    GetResponse,
    TxnResponse,
    DeleteResponse,
    LeaseGrantResponse,
    LeaseTimeToLiveResponse,
    MemberAddResponse,
    MemberListResponse,
    MemberPromoteResponse,
    MemberRemoveResponse,
    StatusResponse
);

/// A stream has no header before its first message.
impl Answer for etcd_client::WatchStream {
    fn head(&self) -> Option<&ResponseHeader> {
        None
    }
}
impl Answer for (etcd_client::LeaseKeeper, etcd_client::LeaseKeepAliveStream) {
    fn head(&self) -> Option<&ResponseHeader> {
        None
    }
}

struct Slot {
    url: Arc<str>,
    client: Option<Client>,
    finding: Finding,
    proven_at: Option<MonoTime>,
    used_at: MonoTime,
}

#[derive(Default)]
struct EndpointList {
    list: Vec<Slot>,
    current: usize,
    generation: u64,
    patience: Patience,
}

/// The etcd connections of one thread. A client is tied to the Tokio runtime that created it, so the thread that renews
/// the leases does not share connections with the rest of the agent.
pub struct Endpoints {
    /// The endpoint list and the credentials, which all etcd connections of this process share.
    pub directory: Arc<Directory>,
    slots: Mutex<EndpointList>,
}

impl Endpoints {
    /// No connection is made before the first request.
    pub fn new(directory: Arc<Directory>) -> Self {
        Self {
            directory,
            slots: Mutex::default(),
        }
    }

    /// Locks this thread's endpoint list and updates it from the process-wide list. A working endpoint stays in use,
    /// even if etcd does not advertise it.
    fn slots(&self) -> MutexGuard<'_, EndpointList> {
        let mut slots = self.slots.lock().unwrap_or_else(PoisonError::into_inner);
        let (generation, urls) = self.directory.urls(slots.generation);
        let Some(urls) = urls else { return slots };
        let current = slots.list.get(slots.current).map(|slot| slot.url.clone());
        let mut old = std::mem::take(&mut slots.list);
        slots.list = urls
            .into_iter()
            .map(|url| match old.iter().position(|slot| slot.url == url) {
                Some(at) => old.swap_remove(at),
                None => Slot {
                    url,
                    client: None,
                    finding: Finding::default(),
                    proven_at: None,
                    used_at: MonoTime::default(),
                },
            })
            .collect();
        slots.current = current
            .and_then(|url| slots.list.iter().position(|s| s.url == url))
            .unwrap_or(0);
        slots.generation = generation;
        slots
    }

    /// The endpoint that is in use.
    pub fn current(&self) -> Arc<str> {
        let slots = self.slots();
        slots
            .list
            .get(slots.current)
            .map_or_else(|| Arc::from(""), |slot| slot.url.clone())
    }

    /// All endpoints, the current one first.
    pub fn urls(&self) -> Vec<Arc<str>> {
        let slots = self.slots();
        let (before, after) = slots.list.split_at(slots.current.min(slots.list.len()));
        after
            .iter()
            .chain(before)
            .map(|slot| slot.url.clone())
            .collect()
    }

    fn with_slot<T>(&self, url: &str, f: impl FnOnce(&mut Slot) -> T) -> Option<T> {
        self.slots()
            .list
            .iter_mut()
            .find(|slot| &*slot.url == url)
            .map(f)
    }

    /// Switches from `url` to the next endpoint. The old connection stays open: reconnecting costs
    /// a busy etcd more than a request, and [`connect`] closes dead connections. A connection to a
    /// proxy is dropped, because a new connection may reach a better server. If only one address is
    /// known, it is treated as a proxy.
    pub fn leave(&self, url: &str) {
        let mut slots = self.slots();
        let count = slots.list.len();
        if let Some(at) = slots.list.iter().position(|slot| &*slot.url == url) {
            if let Some(slot) = slots.list.get_mut(at) {
                // Keep a connection that has had no response yet: it may be in its TLS handshake, which the next
                // request continues.
                if slot.proven_at.take().is_some() && (self.directory.use_proxies || count == 1) {
                    slot.client = None;
                }
            }
            if slots.current == at && count > 0 {
                slots.current = (at + 1) % count;
            }
        }
    }

    /// The connection to this endpoint; a new one if there is none.
    pub async fn client(&self, url: &Arc<str>) -> Result<Client, Fault> {
        let known = self.with_slot(url, |slot| {
            slot.used_at = clock::now();
            (slot.client.clone(), slot.finding.clone())
        });
        let (client, finding) = known.unwrap_or_default();
        if let Some(client) = client {
            return Ok(client);
        }
        let Directory { tls, login, .. } = &*self.directory;
        let by_proxy = self.directory.may_be_proxy();
        let client = connect::client(url, by_proxy, tls.as_ref(), login, &finding).await?;
        self.with_slot(url, |slot| slot.client = Some(client.clone()));
        Ok(client)
    }

    /// Sends a request to one endpoint. If etcd does not accept our token any more, this logs in and repeats the
    /// request. That is safe for every request, because etcd checks the token first.
    pub async fn attempt<T, F, Fut>(
        &self,
        url: &Arc<str>,
        limit: Duration,
        request: &F,
    ) -> Result<T, Fault>
    where
        T: Answer,
        F: Fn(Client) -> Fut,
        Fut: Future<Output = Result<T, Error>>,
    {
        let give_up = async {
            tokio::time::sleep(limit).await;
            limit
        };
        self.attempt_until(url, give_up, request).await
    }

    /// Like [`Self::attempt`], but the request times out when the future `give_up` completes. That future returns the
    /// elapsed time.
    pub async fn attempt_until<T, F, Fut>(
        &self,
        url: &Arc<str>,
        give_up: impl Future<Output = Duration>,
        request: &F,
    ) -> Result<T, Fault>
    where
        T: Answer,
        F: Fn(Client) -> Fut,
        Fut: Future<Output = Result<T, Error>>,
    {
        let (login, began) = (&self.directory.login, clock::now());
        let one = async || {
            let client = self.client(url).await?;
            let token = login.ready(url, &client).await?;
            let untried = login.seems_needless();
            let answer = request(client).await.map_err(|err| classify(&err));
            let answer = answer.map_err(|fault| match fault {
                // Once authentication is on, a request without a token runs as the client certificate's common name.
                Fault::Denied(why) if untried => Fault::Login(why),
                fault => fault,
            });
            if matches!(answer, Err(Fault::Login(_))) {
                login.expired(token);
            }
            answer
        };
        let both = async {
            match one().await {
                Err(Fault::Login(_)) => one().await,
                result => result,
            }
        };
        let answer = tokio::select! {
            biased;
            answer = both => answer,
            waited = give_up => Err(match login.is_pending(url) {
                true => Fault::Busy(format!("{url} has not answered our login yet")),
                false if crate::dns::is_awaited(url) => Fault::Away(String::from(NO_ADDRESS)),
                false => Fault::Away(no_answer(url, waited)),
            }),
        };
        let answer = answer.and_then(|answer| {
            self.directory.check(answer.head())?;
            Ok(answer)
        });
        self.judge(url, &answer, clock::now().since(began));
        answer.map_err(|fault| self.with_reason(url, fault))
    }

    /// Records the result of a request, and switches away from a server that does not respond. A server that is still
    /// processing our login gets more time.
    fn judge<T>(&self, url: &Arc<str>, answer: &Result<T, Fault>, took: Duration) {
        let answered = answer.as_ref().err().is_none_or(Fault::is_answer);
        if matches!(answer, Err(Fault::Other { .. })) {
            self.with_slot(url, |slot| slot.client = None);
        }
        let now = clock::now();
        if answered {
            self.with_slot(url, |slot| slot.proven_at = Some(now));
            let mut slots = self.slots();
            slots.patience.answered(took, now);
            let spare = |slot: &&mut Slot| slot.url != *url && now.since(slot.used_at) > SPARE_FOR;
            let spare = slots.list.iter_mut().filter(spare);
            spare.for_each(|slot| slot.client = None);
        } else if !matches!(answer, Err(Fault::Busy(_))) || self.directory.login.is_slow(url) {
            self.leave(url);
            let mut slots = self.slots();
            let servers = slots.list.len();
            slots.patience.failed(took, servers, now);
        }
    }

    /// The timeout for one attempt: `limit`, or longer while all servers are slow ([`Patience`]).
    /// Use this timeout for requests that every member retries until they succeed.
    pub fn patient(&self, limit: Duration) -> Duration {
        self.slots().patience.stretch(limit, clock::now())
    }

    /// The pause before a request is retried after all servers have failed.
    pub fn pause(&self) -> Duration {
        self.slots().patience.pause(clock::now(), fastrand::u64(..))
    }

    /// The minimum pause between two checks that the etcd watch is up to date; see [`Patience::check_pause`].
    pub fn check_pause(&self) -> Duration {
        self.slots()
            .patience
            .check_pause(clock::now(), fastrand::u64(..))
    }

    /// Adds the endpoint's URL to a connection error, and replaces gRPC's message with the actual cause if that is
    /// known.
    fn with_reason(&self, url: &Arc<str>, fault: Fault) -> Fault {
        let Fault::Away(text) = fault else {
            return fault;
        };
        let found = self.with_slot(url, |slot| slot.finding.take()).flatten();
        let text = found.unwrap_or(text);
        if text.contains(url.as_ref()) {
            Fault::Away(text)
        } else {
            Fault::Away(format!("{url}: {text}"))
        }
    }

    /// Sends an idempotent request to one endpoint after another, until one responds or `limit` has passed. Returns the
    /// response and the endpoint.
    ///
    /// Each attempt times out after `attempt_limit`. While etcd is slow, that timeout is [extended](Self::patient), up
    /// to an equal share of `limit` for each endpoint.
    pub async fn repeat<T, F, Fut>(
        &self,
        limit: Duration,
        attempt_limit: Duration,
        request: F,
    ) -> Result<(T, Arc<str>), Fault>
    where
        T: Answer,
        F: Fn(Client) -> Fut,
        Fut: Future<Output = Result<T, Error>>,
    {
        let deadline = clock::now() + limit;
        let mut failures = Failures::default();
        failures.note_dns(self.find_servers(limit, false).await);
        loop {
            if clock::now() >= deadline {
                return Err(failures.fault());
            }
            let urls = self.urls();
            let share = limit / u32::try_from(urls.len().max(1)).unwrap_or(u32::MAX);
            for url in urls {
                let left = clock::now().until(deadline);
                if left.is_zero() {
                    return Err(failures.fault());
                }
                let one = left.min(self.patient(attempt_limit).min(share).max(attempt_limit));
                match self.attempt(&url, one, &request).await {
                    Ok(answer) => return Ok((answer, url)),
                    // Another server would return the same error.
                    Err(fault @ (Fault::LeaseGone | Fault::Denied(_) | Fault::Compacted)) => {
                        return Err(fault);
                    }
                    Err(fault) => failures.note(url, fault),
                }
            }
            tokio::time::sleep(self.pause().min(clock::now().until(deadline))).await;
            let left = clock::now().until(deadline);
            failures.note_dns(self.find_servers(left, true).await);
        }
    }

    /// Looks up the servers in DNS, if necessary. A result that arrives after `limit` is kept for the next caller.
    async fn find_servers(&self, limit: Duration, silent: bool) -> Option<Fault> {
        if !self.directory.needs_dns(silent) {
            return None;
        }
        let directory = self.directory.clone();
        let look = tokio::spawn(async move { directory.look_up().await });
        match timeout(limit, look).await {
            Ok(found) => found.ok().flatten().map(Fault::Away),
            Err(_) => Some(Fault::Away(String::from(
                "the DNS lookup of the etcd servers has timed out (srv)",
            ))),
        }
    }

    /// Sends a request that is not safe to retry. A read first finds a responsive endpoint. The
    /// request is then sent once, with the rest of `limit` as its timeout. `Err((true, _))` means
    /// that the request was sent, so etcd may have executed it.
    pub async fn once<T, F, Fut>(&self, limit: Duration, request: F) -> Result<T, (bool, Fault)>
    where
        T: Answer,
        F: Fn(Client) -> Fut,
        Fut: Future<Output = Result<T, Error>>,
    {
        let deadline = clock::now() + limit;
        let mut url = self.current();
        if !self.is_proven(&url) {
            let probe = probe(&self.directory.probe_key);
            url = self
                .repeat(limit, self.patient(ATTEMPT_LIMIT), probe)
                .await
                .map_err(|fault| (false, fault))?
                .1;
        }
        let left = clock::now().until(deadline);
        self.attempt(&url, left, &request)
            .await
            .map_err(|fault| (true, fault))
    }

    /// Makes sure that an endpoint has answered recently and belongs to our etcd cluster.
    pub async fn prove(&self, url: &Arc<str>, limit: Duration) -> Result<(), Fault> {
        if self.is_proven(url) {
            return Ok(());
        }
        self.attempt(url, limit, &probe(&self.directory.probe_key))
            .await
            .map(|_| ())
    }

    fn is_proven(&self, url: &str) -> bool {
        let proven = self.with_slot(url, |slot| slot.proven_at).flatten();
        proven.is_some_and(|at| clock::now().since(at) <= self.patient(PROVEN_FOR))
    }

    /// The etcd cluster ID of each endpoint; `None` for an endpoint that does not respond within
    /// [`ATTEMPT_LIMIT`]. The IDs show whether the etcd cluster has been replaced.
    pub async fn survey(&self) -> Vec<(Arc<str>, Option<u64>)> {
        let mut found = Vec::new();
        let probe = probe(&self.directory.probe_key);
        for url in self.urls() {
            let id = match self.attempt(&url, ATTEMPT_LIMIT, &probe).await {
                Ok(_) => Some(self.directory.cluster_id()),
                Err(Fault::Other { is }) => Some(is),
                Err(_) => None,
            };
            found.push((url, id));
        }
        found
    }

    /// Converts the failure of [`Self::repeat`] to the public error type.
    pub fn error(&self, limit: Duration, fault: Fault) -> EtcdError {
        match fault {
            Fault::Credentials(text) => EtcdError::Credentials(text),
            Fault::Denied(text) => EtcdError::Denied(text),
            Fault::Other { is } => EtcdError::OtherCluster {
                was: self.directory.cluster_id(),
                is,
            },
            fault => EtcdError::Unreachable {
                limit,
                last: fault.text(),
            },
        }
    }
}

/// A linearizable read of one key. A server that answers it is alive and can reach etcd's leader, and its answer names
/// the cluster.
fn probe(key: &str) -> impl Fn(Client) -> BoxedGet + use<> {
    let key = key.to_owned();
    move |mut client: Client| {
        let key = key.clone();
        Box::pin(async move { client.get(key, None).await })
    }
}

type BoxedGet = Pin<Box<dyn Future<Output = Result<GetResponse, Error>> + Send>>;

#[cfg(test)]
mod tests {
    use super::*;
    use garden_config::EtcdConfig;

    #[test]
    fn discovery_keeps_the_current_and_the_configured_endpoints() {
        let endpoints = vec![String::from("http://a:1"), String::from("http://b:1")];
        let config = EtcdConfig {
            endpoints,
            ..EtcdConfig::default()
        };
        let directory = Directory::new(&config, String::from("/k")).expect("fine");
        let pool = Endpoints::new(Arc::new(directory));
        pool.leave("http://a:1");
        assert_eq!(&*pool.current(), "http://b:1");
        pool.directory
            .discovered(vec!["http://c:1/".into(), "https://d:1".into()]);
        assert_eq!(&*pool.current(), "http://b:1");
        let mut all = pool.urls();
        all.sort();
        assert_eq!(
            all,
            ["http://a:1", "http://b:1", "http://c:1"].map(Arc::from)
        );
    }
}
