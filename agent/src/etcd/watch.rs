//! The watch: a linearizable read of all keys, and then every change from the next revision on.
//!
//! ```text
//!   list ──▶ watch ──▶ Snapshot, Snapshot, …          Gap ◀── broken, cancelled, compacted,
//!    ▲                 Alive (each CHECK_EVERY)        │       too far behind, endpoint dead
//!    └─────────────────────────────────────────────────┘
//! ```
//!
//! If a watch is silent, nothing may have changed, or the connection may be dead. etcd's own progress messages do not
//! help, because they may overtake changes (etcd issue 15220, fixed in 3.4.25 and 3.5.8). So we regularly ask the same
//! server, with a linearizable read, how far the watch should have come. Only if it has come so far is the view
//! confirmed ([`EtcdEvent::Alive`]). While the leader passes on what it has read ([`Reading`]), or its heartbeats show
//! that it sees the same, that takes the place of most of these reads.

use super::EtcdEvent;
use super::check::Checked;
use super::endpoints::{ATTEMPT_LIMIT, Endpoints};
use super::error::{Fault, classify};
use super::outbox::Outbox;
use super::patience::spread;
use super::reading::Reading;
use super::store;
use super::view::{Change, View};
use crate::alarm::Alarm;
use crate::clock;
use etcd_client::{Client, ResponseHeader, WatchOptions, WatchResponse, WatchStream};
use proto::dcs::{Keyspace, Snapshot};
use proto::ids::Revision;
use proto::time::MonoTime;
use std::sync::Arc;
use std::time::Duration;
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;

/// Time between two checks. Together with [`ATTEMPT_LIMIT`] this means that a view which checks confirm is at most
/// 1.7 s old: a later answer confirms nothing. The first read may be older while etcd is slow ([`super::patience`]).
const CHECK_EVERY: Duration = Duration::from_millis(700);

/// The same while the leader waits for etcd. The view still counts as confirmed all the time.
const CHECK_SELDOM: Duration = Duration::from_millis(1800);

/// The next reading of the leader is waited for this long after the last one came. There is one every 1.25 s by default,
/// and one may be missed: more checks would only slow down a slow etcd. A view counts as confirmed for 3 s.
pub(super) const READING_LASTS: Duration = Duration::from_millis(2600);

/// The leader's readings do not show that this member reaches etcd. So it checks when it has had no answer of its own
/// for this long, not even to a keepalive. With the default `ttl` those come every 10 s.
const OWN_ANSWER_EVERY: Duration = Duration::from_secs(12);

/// Keepalives may go to another server than the watch, which is checked at least this often all the same. A watch that has missed a
/// change shows at once, since the leader sees something else, and a dead connection by its pings.
const OWN_CHECK_EVERY: Duration = Duration::from_secs(600);

/// Time until the next check when the watch has not come far enough yet.
const CHECK_AGAIN: Duration = Duration::from_millis(100);

/// A watch that has been behind for this long is replaced.
const BEHIND_LIMIT: Duration = Duration::from_secs(3);

/// After this long without a first read, etcd counts as unreachable.
const LIST_LIMIT: Duration = Duration::from_secs(3);

/// Pause after a failed first read.
const LIST_PAUSE: Duration = Duration::from_millis(200);

/// Pause after the list of etcd's servers could not be read for the first time.
const DISCOVER_AGAIN: Duration = Duration::from_secs(5);

/// A single answer that is older than what the watch has seen is a stale read (etcd issue 20418). This many in a row
/// mean that etcd was restored from a backup (S23).
const BACKWARD_READS_MAX: u32 = 3;

/// etcd may be restored on new hosts while we still know the addresses of the old ones, which never answer again. If
/// only servers of the other cluster have answered for this long, that cluster has replaced ours.
const REPLACED_AFTER: Duration = Duration::from_secs(30);

/// The task that watches.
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

/// Signs that another etcd has taken the place of ours, which are not enough yet.
#[derive(Default)]
struct Doubts {
    /// How many answers in a row were older than what the watch has seen.
    backward: u32,
    /// If only servers of another cluster answer: which cluster, and since when.
    other: Option<(u64, MonoTime)>,
}

impl Watcher {
    /// Watches until it is cancelled.
    pub(crate) async fn run(self, cancel: CancellationToken) {
        let watching = async {
            let mut doubts = Doubts::default();
            loop {
                let Lost(why) = self.one_life(&mut doubts).await;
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

    /// Reads the list of etcd's servers now and then. Without an answer the list stays as it is.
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
                    spread(self.refresh_every)
                }
                // Newer releases of etcd show the list only to root. The configured endpoints are enough then.
                Err(Fault::Denied(_)) => self.refresh_every,
                Err(_) if known => spread(self.refresh_every),
                Err(_) => DISCOVER_AGAIN,
            };
            tokio::time::sleep(pause).await;
        }
    }

    async fn one_life(&self, doubts: &mut Doubts) -> Lost {
        let (snapshot, url) = match self.list(doubts).await {
            Ok(found) => found,
            Err(why) => {
                tokio::time::sleep(self.endpoints.pause().max(LIST_PAUSE)).await;
                return Lost(why);
            }
        };
        let mut same_world = true;
        if snapshot.revision < self.view.watched() {
            doubts.backward += 1;
            if doubts.backward < BACKWARD_READS_MAX {
                tokio::time::sleep(LIST_PAUSE).await;
                return Lost(format!("{url} answers with revision {}", snapshot.revision));
            }
            let id = snapshot.cluster_id;
            self.outbox
                .send(EtcdEvent::OtherCluster { was: id, is: id });
            same_world = false;
        }
        *doubts = Doubts::default();
        let from = snapshot.revision;
        let stream = match self.open(&url, from).await {
            Ok(stream) => stream,
            Err(fault) => return Lost(fault.text()),
        };
        self.view.list(snapshot, same_world);
        self.view.doubt(false);
        self.outbox.send(EtcdEvent::Alive);
        self.follow(stream, &url).await
    }

    /// The first read. Reports if no endpoint answers, or if the endpoints belong to another cluster.
    async fn list(&self, doubts: &mut Doubts) -> Result<(Snapshot, Arc<str>), String> {
        let keyspace = self.keyspace.clone();
        let ask = |client: Client| store::range(client, keyspace.clone());
        let [all, one] = [LIST_LIMIT, ATTEMPT_LIMIT].map(|limit| self.endpoints.patient(limit));
        match self.endpoints.repeat(all, one, ask).await {
            Ok((response, url)) => Ok((store::snapshot(&response, &self.keyspace), url)),
            Err(Fault::Other { is }) => {
                self.other_cluster(is, doubts).await;
                Err(format!("etcd cluster {is:x} answers"))
            }
            Err(fault) => {
                let text = fault.text();
                self.outbox.send(EtcdEvent::Unreachable(text.clone()));
                Err(text)
            }
        }
    }

    /// An endpoint belongs to another etcd cluster. That may be a single address that was given to another server. We
    /// accept the other cluster if more than half of all endpoints belong to it. It is also enough if more than half of
    /// the configured ones do, and no endpoint of our cluster has answered for [`REPLACED_AFTER`].
    async fn other_cluster(&self, is: u64, doubts: &mut Doubts) {
        let directory = &self.endpoints.directory;
        let was = directory.cluster_id();
        let found = self.endpoints.survey().await;
        let votes = |found: &[(Arc<str>, Option<u64>)]| {
            let votes = found.iter().filter(|(_, id)| *id == Some(is)).count();
            votes * 2 > found.len()
        };
        let named = directory.configured();
        let (configured, _): (Vec<_>, Vec<_>) = found
            .iter()
            .cloned()
            .partition(|(url, _)| named.contains(url));
        let alone = votes(&configured) && found.iter().all(|(_, id)| *id != Some(was));
        let now = clock::now();
        let since = match doubts.other.filter(|(id, _)| alone && *id == is) {
            Some((_, since)) => since,
            None => now,
        };
        doubts.other = alone.then_some((is, since));
        if votes(&found) || (alone && now.since(since) >= REPLACED_AFTER) {
            directory.adopt_cluster(is);
            self.view.forget();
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
        let mut behind_since: Option<MonoTime> = None;
        let mut alarm = Alarm::default();
        let mut readings = self.view.readings();
        // When our own check was answered last, and the pause after it.
        let (mut checked_at, mut pause) = (clock::now(), CHECK_EVERY);
        let (mut next_check, own_every) = (checked_at + pause, spread(OWN_CHECK_EVERY));
        loop {
            // Nothing is lost when another branch wins: a message stays in the stream, and a finished check in its set.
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
                    pause = match self.judge(checked, &mut behind_since) {
                        Ok(pause) => pause,
                        Err(lost) => {
                            self.endpoints.leave(url);
                            return lost;
                        }
                    };
                    checked_at = clock::now();
                    self.view.doubt(pause != CHECK_EVERY);
                    let expects_reading = pause == CHECK_EVERY && self.view.has_readings(READING_LASTS);
                    next_check = checked_at + if expects_reading { READING_LASTS } else { self.gently(pause) };
                }
                // After a check that has failed, only another check can confirm the view.
                Ok(()) = readings.changed(), if checks.is_empty() && pause == CHECK_EVERY => {
                    let reading = *readings.borrow_and_update();
                    next_check = match reading.filter(|reading| self.confirms(reading)) {
                        Some(_) => {
                            self.outbox.send(EtcdEvent::Alive);
                            self.check_after_reading(clock::now(), checked_at, own_every)
                        }
                        None => checked_at + self.gently(pause),
                    };
                }
                () = alarm.sleep(clock::now().until(next_check)), if checks.is_empty() => {
                    self.outbox.flush();
                    let reading = *readings.borrow();
                    let reading = reading.filter(|r| pause == CHECK_EVERY && self.has_reached(r));
                    next_check = reading.map_or(next_check, |r| self.check_after_reading(r.sent_at, checked_at, own_every));
                    if next_check > clock::now() {
                        continue;
                    }
                    checks.spawn(self.clone().check(url.clone()));
                }
            }
        }
    }

    /// This pause, or a longer one while etcd is overloaded. Without a leader's readings every member checks, which is
    /// ten times the usual load, and the leaders have to get through.
    fn gently(&self, pause: Duration) -> Duration {
        if pause != CHECK_EVERY {
            return pause;
        }
        let least = match self.view.leader_lacks_etcd() {
            true => CHECK_SELDOM,
            false => pause,
        };
        least.max(spread(self.endpoints.patient(Duration::ZERO) / 2))
    }

    /// When to check, if a reading has confirmed the watch at `confirmed_at` and no other one comes.
    fn check_after_reading(
        &self,
        confirmed_at: MonoTime,
        checked_at: MonoTime,
        own_every: Duration,
    ) -> MonoTime {
        (confirmed_at + READING_LASTS)
            .min(checked_at.max(self.view.kept_alive_at()) + OWN_ANSWER_EVERY)
            .min(checked_at + own_every)
    }

    /// Whether the leader has just read in our etcd what the watch has brought.
    fn confirms(&self, reading: &Reading) -> bool {
        reading.is_fresh(clock::now()) && self.has_reached(reading)
    }

    fn has_reached(&self, reading: &Reading) -> bool {
        reading.cluster_id == self.endpoints.directory.cluster_id()
            && self.view.reached(reading.milestone, reading.revision)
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

    /// Decides after a check when the next one is due, or that the watch must be replaced.
    fn judge(
        &self,
        checked: Result<Checked, tokio::task::JoinError>,
        behind_since: &mut Option<MonoTime>,
    ) -> Result<Duration, Lost> {
        let now = clock::now();
        match checked {
            Ok(Checked::Reached(milestone, at, took)) if self.view.reached(milestone, at) => {
                *behind_since = None;
                if took <= ATTEMPT_LIMIT {
                    self.outbox.send(EtcdEvent::Alive);
                }
                Ok(CHECK_EVERY)
            }
            Ok(Checked::Reached(_, revision, _)) => {
                let since = *behind_since.get_or_insert(now);
                if now.since(since) < BEHIND_LIMIT {
                    return Ok(CHECK_AGAIN);
                }
                let watched = self.view.watched();
                Err(Lost(format!(
                    "the watch stays at revision {watched}, etcd is at {revision}"
                )))
            }
            Ok(Checked::EndpointDead(text)) => Err(Lost(text)),
            Ok(Checked::NobodyAnswers(why)) => {
                self.outbox.send(EtcdEvent::Unreachable(why));
                Ok(self.endpoints.pause())
            }
            Err(err) => Err(Lost(format!("the check ended: {err}"))),
        }
    }
}
