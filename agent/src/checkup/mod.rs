//! Runs the checks of `gardenctl doctor`, and tells the owner. [`garden_report::notify`] decides what is told.
//!
//! One member, the speaker, runs them all the time. Any other does so while it is scraped, or its status page is open.
//! They run in a [`child`] process with its own connections, so that they cannot take the time or the memory of the HA
//! loop, and nothing waits for this task or for a receiver.
//!
//! The worst cases: a run that hangs is killed after three minutes, and another member speaks long before that. Checks
//! that log in to every member or fetch WAL are too costly for each run, so the agents reuse those results
//! (`rest::recent`), and such a finding can come half an hour late.

pub mod child;
mod deliver;
pub(crate) mod host;
mod state;
mod task;

pub use task::spawn;

use crate::clock;
use crate::lease::peers::Peers;
use garden_client::http::sibling_url;
use garden_config::AgentConfig;
use garden_report::diagnosis::Diagnosis;
use garden_report::metrics::doctor::Checkup;
use garden_report::notify::{Attempt, Message, Receiver, Times, Voice};
use garden_report::rest::Published;
use hyper::Method;
use proto::ids::MemberName;
use proto::time::MonoTime;
use state::State;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tokio::sync::Notify;
use tokio::task::{JoinHandle, JoinSet};

/// The longest interval. With a longer one, a single run that sees a switchover could raise `DoctorFails`.
const INTERVAL_MAX: Duration = Duration::from_secs(180);

/// A run takes a second, and about a minute if several members hang.
const RUN_LIMIT: Duration = Duration::from_secs(180);

/// How long a shutdown may wait for the members to learn that it is planned.
const LEAVE_LIMIT: Duration = Duration::from_secs(1);

/// The REST server's access to the task. The default belongs to an agent that runs no checks.
#[derive(Clone, Default)]
pub struct Handle(Arc<Inner>);

#[derive(Default)]
struct Inner {
    state: Mutex<State>,
    /// The status page wants a run.
    wish: Notify,
    /// A run has ended.
    ended: Notify,
    /// Held during a test message, so that requests cannot pile up programs.
    test: tokio::sync::Mutex<()>,
}

impl Handle {
    fn state(&self) -> MutexGuard<'_, State> {
        self.0.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The last result; `None` if the checks are switched off. The call also asks for the next run.
    pub fn scrape(&self, config: &AgentConfig) -> Option<Checkup> {
        self.state().scrape(times(config), clock::now())
    }

    /// For the status page: a recent diagnosis whose run began after `changed`, and after the last `gardenctl doctor`.
    /// Asks for a new one in time, and waits for it for `patience` at most.
    pub async fn current(&self, changed: MonoTime, patience: Duration) -> Option<Arc<Diagnosis>> {
        let wait = async {
            loop {
                let ended = self.0.ended.notified();
                let (found, is_wanted) = self.state().view(changed, clock::now());
                if is_wanted {
                    self.0.wish.notify_one();
                }
                match found {
                    Some(diagnosis) => return diagnosis,
                    None => ended.await,
                }
            }
        };
        tokio::time::timeout(patience, wait).await.ok()
    }

    /// Notes that `gardenctl doctor` has found something that the last diagnosis may lack.
    pub fn outdate(&self) {
        self.state().outdated = clock::now();
    }

    /// The document of `GET /garden/notify`.
    pub fn voice(&self, config: &AgentConfig, published: &Published) -> Voice {
        self.state()
            .voice(config, published.view.is_none(), clock::now())
    }

    /// Notes that the agent of this member is being stopped on purpose.
    pub fn note_leave(&self, name: MemberName, config: &AgentConfig) {
        if let Some(times) = times(config) {
            self.state().watcher.note_leave(name, times, clock::now());
        }
    }

    /// Sends a test to each receiver; `None` while another test is running.
    pub async fn test(&self, config: &AgentConfig) -> Option<Vec<Attempt>> {
        let _turn = self.0.test.try_lock().ok()?;
        let message = Message::test();
        let (mut results, beat) = tokio::join!(
            deliver::message(config, &message),
            deliver::heartbeat(config)
        );
        results.extend(beat);
        self.state().note_attempts(&results, clock::now());
        let attempt = |(receiver, result): (Receiver, Result<(), String>)| Attempt {
            receiver,
            age_ms: 0,
            error: result.err(),
        };
        Some(results.into_iter().map(attempt).collect())
    }
}

fn times(config: &AgentConfig) -> Option<Times> {
    let seconds = config.garden.doctor_interval;
    (seconds > 0).then(|| Times(Duration::from_secs(seconds).min(INTERVAL_MAX)))
}

/// The addresses of all agents. One that has lost its key may still run, and speak.
fn agents(published: &Published) -> BTreeMap<MemberName, String> {
    let Some(view) = &published.last_view else {
        return BTreeMap::new();
    };
    let mut urls = view
        .failsafe
        .as_ref()
        .map(|list| list.members.clone())
        .unwrap_or_default();
    for (name, entry) in &view.members {
        match entry
            .record
            .api_url
            .clone()
            .filter(|_| entry.record.capabilities.is_some())
        {
            Some(url) => urls.insert(name.clone(), url),
            None => urls.remove(name),
        };
    }
    urls
}

/// Tells all agents, and so whichever speaks next, that this one is stopped on purpose. One that misses it tells the
/// owner of a lost member.
pub fn announce_leave(peers: &Peers, published: &Published) -> JoinHandle<()> {
    let body = serde_json::json!({"member": published.settings.me}).to_string();
    let mut requests = JoinSet::new();
    for url in agents(published)
        .values()
        .flat_map(|url| sibling_url(url, "garden/leave"))
    {
        let (client, body) = (peers.client(), body.clone());
        requests.spawn(async move {
            client
                .request(Method::POST, &url, Some(body), LEAVE_LIMIT)
                .await
        });
    }
    tokio::spawn(async move { drop(requests.join_all().await) })
}

/// For a parked member, which runs no checks: tells the owner if that lasts. Each such member speaks for itself.
pub async fn while_parked(config: &AgentConfig) -> ! {
    let Some(times) = times(config) else {
        std::future::pending::<!>().await
    };
    let mut pause = times.quiet();
    loop {
        tokio::time::sleep(pause).await;
        let results =
            deliver::message(config, &Message::parked(&config.name.as_str().into())).await;
        let is_told = results.iter().any(|(_, result)| result.is_ok());
        pause = if is_told { times.day() } else { times.quiet() };
    }
}
