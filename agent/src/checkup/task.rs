//! The loop that chooses the speaker, runs the checks, and sends what is due.

use super::state::Run;
use super::{Handle, INTERVAL_MAX, RUN_LIMIT, agents, child, deliver, times};
use crate::clock;
use crate::lease::Etcd;
use crate::lease::peers::Peers;
use crate::log::Pauses;
use garden_config::{AgentConfig, Loader};
use garden_ctl::unattended::Unattended;
use garden_report::diagnosis::{Check, Diagnosis, Level};
use garden_report::events::Log;
use garden_report::notify::{Receiver, Times, Voice, pulse, speaker};
use garden_report::rest::Published;
use proto::time::MonoTime;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tokio::task::JoinSet;

/// The costly checks are repeated after this many intervals.
const COSTLY_EVERY: u32 = 30;

/// A member that does not respond within this time does not speak for this one.
const VOICE_LIMIT: Duration = Duration::from_secs(3);

/// The shortest pause between two runs. Anybody may open the status page.
const PAUSE_MIN: Duration = Duration::from_secs(1);

/// What a member does for the cluster.
#[derive(Clone, Copy, Default)]
struct Duty {
    speaks: bool,
    beats: bool,
}

impl Duty {
    fn exists(self) -> bool {
        self.speaks || self.beats
    }
}

struct Task {
    handle: Handle,
    loader: Loader,
    config: watch::Receiver<Arc<AgentConfig>>,
    published: watch::Receiver<Arc<Published>>,
    peers: Peers,
    etcd: Etcd,
    /// When the last run has begun, or else the agent: its first moments are not worth a diagnosis.
    began: MonoTime,
    last_heartbeat: Option<MonoTime>,
    /// etcd logs each anonymous connection that it refuses, so a refusal is trusted until this time.
    etcd_closed_until: MonoTime,
    logged: Pauses,
}

/// Starts the task, which runs the checks with the configuration of `loader`.
pub fn spawn(
    loader: Loader,
    config: watch::Receiver<Arc<AgentConfig>>,
    published: watch::Receiver<Arc<Published>>,
    peers: Peers,
    etcd: Etcd,
) -> Handle {
    let handle = Handle::default();
    handle.state().runs = true;
    let task = Task {
        handle: handle.clone(),
        loader,
        config,
        published,
        peers,
        etcd,
        began: clock::now(),
        last_heartbeat: None,
        etcd_closed_until: MonoTime::default(),
        logged: Pauses::default(),
    };
    tokio::spawn(task.repeat());
    handle
}

impl Task {
    async fn repeat(mut self) {
        let handle = self.handle.clone();
        loop {
            let config = self.config.borrow_and_update().clone();
            let times = times(&config);
            // A lost speaker is noticed within half an interval.
            let pause = times.map_or(INTERVAL_MAX, |times| {
                match clock::now().until(self.next_run(times)) {
                    Duration::ZERO => times.confirm(),
                    left => left.min(times.confirm()),
                }
            });
            let is_wished = tokio::select! {
                () = tokio::time::sleep(pause) => false,
                () = handle.0.wish.notified() => true,
                changed = self.config.changed() => match changed {
                    Ok(()) => continue,
                    Err(_) => return,
                },
            };
            let duty = self.duty(&config).await;
            let is_wanted = {
                let state = handle.state();
                duty.exists()
                    || state.failure.is_some()
                    || state.scraped.is_some_and(|(_, last)| last >= self.began)
            };
            if is_wished
                || (is_wanted && times.is_some_and(|times| self.next_run(times) <= clock::now()))
            {
                handle.state().busy_since = Some(clock::now());
                let diagnosis = self.run(&config).await;
                // The run may have been so long that another member has spoken.
                handle.state().busy_since = Some(clock::now());
                if let Some(times) = times.filter(|_| duty.exists()) {
                    let duty = self.duty(&config).await;
                    let told = async {
                        if duty.speaks {
                            self.tell(&config, &diagnosis, times).await;
                        }
                    };
                    let beaten = self.beat(&config, &diagnosis, times, duty);
                    self.last_heartbeat = tokio::join!(told, beaten).1.or(self.last_heartbeat);
                }
                handle.state().busy_since = None;
                // The page may have waited for a later run than this one.
                handle.0.ended.notify_waiters();
                tokio::time::sleep(PAUSE_MIN.min(pause)).await;
            }
        }
    }

    fn next_run(&self, times: Times) -> MonoTime {
        let state = self.handle.state();
        let retry = state
            .refusals
            .map(|(count, at)| at + times.retry(count))
            .filter(|at| *at > self.began);
        let usual = self.began
            + if state.watcher.is_unsettled() {
                times.recheck()
            } else {
                times.0
            };
        retry.map_or(usual, |at| at.min(usual))
    }

    /// Asks the other members, learns what they have told, and returns what this one has to do.
    async fn duty(&self, config: &AgentConfig) -> Duty {
        let Some(times) = times(config) else {
            return Duty::default();
        };
        let published = self.published.borrow().clone();
        let me = &published.settings.me;
        let mut requests = JoinSet::new();
        for (name, url) in agents(&published)
            .into_iter()
            .filter(|(name, _)| name != me)
        {
            let (peers, scope) = (self.peers.clone(), config.scope.clone());
            requests.spawn(async move {
                let document = peers.document(&url, "garden/notify", VOICE_LIMIT).await?;
                // Another member, or another cluster, may have that address now.
                let is_same =
                    document["name"] == name.as_str() && document["scope"] == scope.as_str();
                Some((name, Voice::parse(&document).filter(|_| is_same)?))
            });
        }
        let mut voices = BTreeMap::from_iter(requests.join_all().await.into_iter().flatten());
        voices.insert(me.clone(), self.handle.voice(config, &published));
        let watcher = &mut self.handle.state().watcher;
        voices
            .values()
            .for_each(|voice| watcher.ledger.merge(&voice.ledger));
        watcher.ledger.prune(times, clock::wall());
        let speaks = speaker(&voices) == Some(me);
        if !speaks {
            watcher.rest();
        }
        Duty {
            speaks,
            beats: pulse(&voices) == Some(me),
        }
    }

    async fn run(&mut self, config: &AgentConfig) -> Arc<Diagnosis> {
        let max_age = times(config).map_or(INTERVAL_MAX, |times| times.0) * COSTLY_EVERY;
        let is_outdated = self.began < self.handle.state().outdated;
        self.began = clock::now();
        let options = Unattended {
            max_age: max_age.as_secs(),
            probe_etcd: self.began >= self.etcd_closed_until || is_outdated,
        };
        let result = child::run(self.loader.source(), options, RUN_LIMIT).await;
        let (ended, failure) = (clock::now(), result.as_ref().err().cloned());
        let diagnosis = Arc::new(result.unwrap_or_else(|why| {
            if self.logged.problem(&why, ended, max_age) {
                tracing::warn!("the checks of doctor could not run: {why}");
            }
            Diagnosis::failed(&config.name.as_str().into(), &why)
        }));
        if options.probe_etcd {
            let mut findings = diagnosis.findings.iter();
            let is_closed =
                findings.any(|one| one.check == Check::EtcdAccess && one.level == Level::Ok);
            self.etcd_closed_until = if is_closed { ended + max_age } else { ended };
        }
        let run = Run {
            began: self.began,
            ended,
            diagnosis: Arc::clone(&diagnosis),
        };
        self.handle.state().note_run(run, failure);
        self.handle.0.ended.notify_waiters();
        diagnosis
    }

    async fn tell(&self, config: &AgentConfig, diagnosis: &Diagnosis, times: Times) {
        let now = clock::now();
        let log = Log::read(&self.etcd.last_watched());
        let message = {
            let mut state = self.handle.state();
            if deliver::receivers(config)
                .iter()
                .all(|one| *one == Receiver::Heartbeat)
            {
                return state.watcher.rest();
            }
            let due = state
                .watcher
                .observe(diagnosis, &log.events(), times, (now, clock::wall()));
            due.filter(|_| {
                state
                    .refusals
                    .is_none_or(|(count, at)| now >= at + times.retry(count))
            })
        };
        let Some(message) = message else { return };
        let results = deliver::message(config, &message).await;
        let mut state = self.handle.state();
        state.note_attempts(&results, clock::now());
        if results.iter().any(|(_, result)| result.is_ok()) {
            tracing::info!("told the owner: {}", message.title(&config.scope));
            state.watcher.delivered(&message, times, clock::wall());
        } else {
            state.refusals = Some((
                state
                    .refusals
                    .map_or(0, |(count, _)| count.saturating_add(1)),
                clock::now(),
            ));
        }
        for (receiver, why) in results
            .iter()
            .filter_map(|(receiver, result)| Some((receiver, result.as_ref().err()?)))
        {
            tracing::warn!("{} has failed: {why}", receiver.key());
        }
    }

    /// Sends the heartbeat, at most about once in an interval. Returns the time if it has tried.
    async fn beat(
        &self,
        config: &AgentConfig,
        diagnosis: &Diagnosis,
        times: Times,
        duty: Duty,
    ) -> Option<MonoTime> {
        let is_due = self
            .last_heartbeat
            .is_none_or(|at| self.began.since(at) >= times.gather());
        if !duty.beats || !diagnosis.serves || !is_due {
            return None;
        }
        let results = Vec::from_iter(deliver::heartbeat(config).await);
        self.handle.state().note_attempts(&results, clock::now());
        Some(self.began)
    }
}
