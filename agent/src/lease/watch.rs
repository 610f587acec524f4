//! The watch: a linearizable read of all keys, and then every change from the next revision on.
//!
//! ```text
//!   list ──▶ watch ──▶ Snapshot, Snapshot, …          Gap ◀── broken, cancelled, compacted,
//!    ▲                 Alive (after each check)        │       too far behind, endpoint dead
//!    └─────────────────────────────────────────────────┘
//! ```
//!
//! [`proto::lease::watch`] decides when to check, and what proves that the watched keys are current
//! ([`EtcdEvent::Alive`]).

use super::EtcdEvent;
use super::check::Checked;
use super::outbox::Outbox;
use super::view::{Change, View};
use crate::alarm::Alarm;
use crate::clock;
use etcd_client::{Client, GetOptions, ResponseHeader, WatchOptions, WatchResponse, WatchStream};
use garden_client::etcd::endpoints::Endpoints;
use garden_client::etcd::error::{Fault, classify};
use garden_client::etcd::store;
use proto::dcs::{Keyspace, Snapshot};
use proto::ids::Revision;
use proto::lease::ATTEMPT_LIMIT;
use proto::lease::timeouts::spread;
use proto::lease::watch::{Listing, Verdict};
use std::sync::Arc;
use std::time::Duration;
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;

/// etcd counts as unreachable if the initial read of all keys takes longer than this.
const LIST_LIMIT: Duration = Duration::from_secs(3);

/// The pause after the initial read of all keys has failed.
const LIST_PAUSE: Duration = Duration::from_millis(200);

/// Pause after the list of etcd's servers could not be read for the first time.
const DISCOVER_AGAIN: Duration = Duration::from_secs(5);

/// The interval of small reads that keep a connection to a proxy busy, so that no HTTP/2 pings are sent.
/// `etcd grpc-proxy` 3.4 closes a connection after three pings without a response in between.
const READ_BEHIND_PROXY_EVERY: Duration = Duration::from_secs(14);

/// The task that watches the cluster's keys in etcd.
#[derive(Clone)]
pub(crate) struct Watcher {
    pub(crate) endpoints: Arc<Endpoints>,
    pub(crate) keyspace: Keyspace,
    pub(crate) view: Arc<View>,
    pub(crate) outbox: Outbox,
    /// How often the list of etcd's servers is read again.
    pub(crate) refresh_every: Duration,
}

/// Why the watch was interrupted.
struct Lost(String);

impl Watcher {
    /// Watches until it is cancelled.
    pub(crate) async fn run(self, cancel: CancellationToken) {
        let watching = async {
            loop {
                let Lost(why) = self.watch_once().await;
                self.view.gap();
                self.outbox.flush();
                tracing::debug!(why, "the watch ended");
            }
        };
        tokio::select! {
            () = cancel.cancelled() => {}
            () = watching => {}
            () = self.discover() => {}
        }
    }

    /// Refreshes the list of etcd's servers periodically. If etcd does not respond, the list is
    /// unchanged.
    async fn discover(&self) {
        if self.endpoints.directory.use_proxies {
            return std::future::pending().await;
        }
        let mut known = false;
        loop {
            let ask = |mut client: Client| async move { client.member_list().await };
            let [all, one] = [LIST_LIMIT, ATTEMPT_LIMIT].map(|limit| self.endpoints.patient(limit));
            let pause = match self.endpoints.repeat(all, one, ask).await {
                Ok((response, _)) => {
                    let members = response.members().iter();
                    let urls = members.flat_map(|m| m.client_urls().to_vec()).collect();
                    self.endpoints.directory.discovered(urls);
                    known = true;
                    spread(self.refresh_every, fastrand::u64(..))
                }
                // Newer releases of etcd show the list only to root. The configured endpoints are enough then.
                Err(Fault::Denied(_)) => self.refresh_every,
                Err(_) if known => spread(self.refresh_every, fastrand::u64(..)),
                Err(_) => DISCOVER_AGAIN,
            };
            tokio::time::sleep(pause).await;
        }
    }

    async fn watch_once(&self) -> Lost {
        let (snapshot, url) = match self.list().await {
            Ok(found) => found,
            Err(why) => {
                tokio::time::sleep(self.endpoints.pause().max(LIST_PAUSE)).await;
                return Lost(why);
            }
        };
        let listing = self.view.lock().listing(snapshot.revision);
        match listing {
            Listing::Current => {}
            Listing::Stale => {
                tokio::time::sleep(LIST_PAUSE).await;
                return Lost(format!("{url} answers with revision {}", snapshot.revision));
            }
            Listing::Restored => {
                let id = snapshot.cluster_id;
                self.outbox
                    .send(EtcdEvent::OtherCluster { was: id, is: id });
            }
        }
        let from = snapshot.revision;
        let stream = match self.open(&url, from).await {
            Ok(stream) => stream,
            Err(fault) => return Lost(fault.text()),
        };
        self.view.list(snapshot, listing == Listing::Current);
        self.outbox.send(EtcdEvent::Alive);
        tokio::select! {
            lost = self.follow(stream, &url) => lost,
            never = self.keep_busy(&url) => never,
        }
    }

    /// Sends a small read every [`READ_BEHIND_PROXY_EVERY`], so that a proxy keeps the watch's connection open. Results
    /// are ignored, because separate checks decide whether the watch works.
    async fn keep_busy(&self, url: &Arc<str>) -> ! {
        let directory = &self.endpoints.directory;
        // Keep using the watch's connection, even if other requests reconnect later.
        let client = self.endpoints.client(url).await.ok();
        let Some(mut client) = client.filter(|_| directory.may_be_proxy()) else {
            std::future::pending().await
        };
        loop {
            tokio::time::sleep(READ_BEHIND_PROXY_EVERY).await;
            let options = GetOptions::new().with_serializable().with_count_only();
            let read = client.get(directory.probe_key.as_str(), Some(options));
            let _ = tokio::time::timeout(READ_BEHIND_PROXY_EVERY, read).await;
        }
    }

    /// Reads all keys before the watch starts. Reports if no endpoint answers, or if the endpoints belong to another
    /// cluster.
    async fn list(&self) -> Result<(Snapshot, Arc<str>), String> {
        let keyspace = self.keyspace.clone();
        let ask = |client: Client| store::range(client, keyspace.clone());
        let [all, one] = [LIST_LIMIT, ATTEMPT_LIMIT].map(|limit| self.endpoints.patient(limit));
        match self.endpoints.repeat(all, one, ask).await {
            Ok((response, url)) => Ok((store::snapshot(&response, &self.keyspace), url)),
            Err(Fault::Other { is }) => {
                self.other_cluster(is).await;
                Err(format!("etcd cluster {is:x} answers"))
            }
            Err(fault) => {
                let text = fault.text();
                self.outbox.send(EtcdEvent::Unreachable(text.clone()));
                Err(text)
            }
        }
    }

    /// An endpoint belongs to another etcd cluster. Asks all endpoints whether that cluster has replaced ours.
    async fn other_cluster(&self, is: u64) {
        let directory = &self.endpoints.directory;
        let (was, named) = (directory.cluster_id(), directory.configured());
        let found = self.endpoints.survey().await.into_iter();
        let found: Vec<_> = found.map(|(url, id)| (named.contains(&url), id)).collect();
        if self
            .view
            .lock()
            .is_replaced((was, is), &found, clock::now())
        {
            directory.adopt_cluster(is);
            self.outbox.send(EtcdEvent::OtherCluster { was, is });
        } else {
            let text = format!(
                "an etcd endpoint belongs to etcd cluster {is:x}, but this PostgreSQL cluster uses {was:x}"
            );
            self.outbox.send(EtcdEvent::Unreachable(text));
        }
    }

    async fn open(&self, url: &Arc<str>, from: Revision) -> Result<WatchStream, Fault> {
        let prefix = self.keyspace.prefix().to_owned();
        let request = |mut client: Client| {
            let options = WatchOptions::new()
                .with_prefix()
                .with_start_revision(from.0 + 1)
                .with_progress_notify();
            let prefix = prefix.clone();
            async move { client.watch(prefix, Some(options)).await }
        };
        let limit = self.endpoints.patient(ATTEMPT_LIMIT);
        self.endpoints.attempt(url, limit, &request).await
    }

    async fn follow(&self, mut stream: WatchStream, url: &Arc<str>) -> Lost {
        let mut checks: JoinSet<Checked> = JoinSet::new();
        let mut alarm = Alarm::default();
        loop {
            let next_check = self.view.lock().next_check();
            let early = next_check.map(|at| clock::now().until(at));
            // Cancel-safe: an unread message stays in the stream, and a finished check stays in its `JoinSet`.
            tokio::select! {
                message = stream.message() => match message {
                    Ok(Some(response)) => {
                        if let Err(lost) = self.apply(&response) {
                            return lost;
                        }
                    }
                    Ok(None) => return Lost(format!("{url} ended the watch")),
                    Err(err) => {
                        let fault = classify(&err);
                        self.endpoints.leave(url);
                        return Lost(fault.text());
                    }
                },
                Some(checked) = checks.join_next() => {
                    if let Err(lost) = self.judge(checked) {
                        self.endpoints.leave(url);
                        return lost;
                    }
                }
                () = self.view.sooner.notified() => {}
                () = alarm.sleep(early.unwrap_or_default()), if early.is_some() => {
                    self.outbox.flush();
                    if self.view.lock().begin_check(clock::now()) {
                        checks.spawn(self.clone().check(url.clone()));
                    }
                }
            }
        }
    }

    /// Applies a message of the stream.
    fn apply(&self, response: &WatchResponse) -> Result<(), Lost> {
        if response.canceled() || response.compact_revision() != 0 {
            let reason = response.cancel_reason();
            let compacted = response.compact_revision();
            return Err(Lost(format!(
                "cancelled: {reason} (compacted at {compacted})"
            )));
        }
        let id = response.header().map_or(0, ResponseHeader::cluster_id);
        if id != 0 && id != self.endpoints.directory.cluster_id() {
            return Err(Lost(format!("the watch belongs to etcd cluster {id:x}")));
        }
        let mut changes = Vec::new();
        for kv in response.events().iter().filter_map(etcd_client::Event::kv) {
            if let Some((suffix, entry)) = store::entry(kv, &self.keyspace) {
                // A deletion has only the key and its revision.
                changes.push(if kv.create_revision() == 0 {
                    Change::Delete(suffix, entry.modified)
                } else {
                    Change::Put(suffix, entry)
                });
            }
        }
        if !changes.is_empty() {
            self.view.changes(changes);
        }
        Ok(())
    }

    /// Handles the result of checking whether the watch is up to date. An error restarts the watch.
    fn judge(&self, checked: Result<Checked, tokio::task::JoinError>) -> Result<(), Lost> {
        let read = match checked.map_err(|err| Lost(format!("the check ended: {err}")))? {
            Checked::Reached(read) => read,
            Checked::EndpointDead(text) => return Err(Lost(text)),
            Checked::NobodyAnswers(why) => {
                self.outbox.send(EtcdEvent::Unreachable(why));
                let pause = self.endpoints.pause();
                self.view.lock().unanswered(clock::now(), pause);
                return Ok(());
            }
        };
        let backoff = self.endpoints.check_pause();
        let mut watch = self.view.lock();
        match watch.checked(&read, clock::now(), backoff) {
            Verdict::Confirmed(Duration::ZERO) => self.outbox.send(EtcdEvent::Alive),
            Verdict::Confirmed(took) => self.outbox.send(EtcdEvent::Slow(took)),
            Verdict::Open => {}
            Verdict::Stuck => {
                let (watched, revision) = (watch.keys.upto(), read.revision);
                let why = format!("the watch stays at revision {watched}, etcd is at {revision}");
                return Err(Lost(why));
            }
        }
        Ok(())
    }
}
