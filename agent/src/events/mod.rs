//! Records the cluster's events in etcd. What counts as an event is decided in [`garden_report::events`].
//!
//! ```text
//!  HA loop ─▶ Recorder ─▶ queue ─▶ outbox, also on disk ─┐
//!  as the leader: the watched keys, the journals ────────┴─▶ compare-and-set on /events/*
//! ```
//!
//! The loop only puts events into a queue. One task does everything else, and nothing waits for it.
//!
//! The worst cases: events are lost if their host is lost before it reaches etcd again. And while events keep coming, a
//! member writes once a minute, so they appear that much later.

mod outbox;
mod review;
mod writer;

use crate::lease::Etcd;
use crate::lease::peers::Peers;
use garden_config::accepted::changed_keys;
use garden_report::events::{self, Event, Witness};
use garden_report::rest::Published;
use proto::config::ClusterConfig;
use proto::core::{Decision, Observation};
use proto::ids::{MemberName, Revision};
use serde_json::{Map, Value};
use std::path::Path;
use std::sync::Arc;
use tokio::sync::{mpsc, watch};

/// The loop's end of the recording.
pub(crate) struct Recorder {
    witness: Witness,
    /// The last `/config`, and its revision.
    config: Option<(Revision, Map<String, Value>)>,
    queue: mpsc::Sender<Event>,
}

impl Recorder {
    /// Starts the task, which runs until the agent exits.
    pub(crate) fn spawn(
        data_dir: &Path,
        etcd: &Etcd,
        peers: &Peers,
        published: &watch::Sender<Arc<Published>>,
    ) -> Self {
        let (queue, events) = mpsc::channel(outbox::EVENTS_MAX);
        let outbox = outbox::Outbox::new(data_dir);
        let writer = writer::Writer::new(etcd.clone(), peers.clone(), outbox);
        tokio::spawn(writer.run(events, published.subscribe()));
        Self {
            witness: Witness::default(),
            config: None,
            queue,
        }
    }

    /// Passes on the events that a decision shows. It never waits.
    pub(crate) fn note(&mut self, me: &MemberName, seen: &Observation, made: &Decision) {
        let settings = self.settings(seen);
        for event in self
            .witness
            .note(me, seen, made)
            .into_iter()
            .chain(settings)
        {
            // The task empties the queue every few seconds, also without etcd or a disk.
            let _ = self.queue.try_send(event);
        }
    }

    fn settings(&mut self, seen: &Observation) -> Option<Event> {
        let stored = &seen.dcs.view.as_ref()?.config;
        let (new, revision) = stored.document().zip(stored.modified())?;
        if self.config.as_ref().is_some_and(|(at, _)| *at == revision) {
            return None;
        }
        let (before, old) = self.config.replace((revision, new.clone()))?;
        // A lower revision comes from a restored etcd, and the leader writes the newer settings back.
        if revision < before {
            self.config = Some((revision, old));
            return None;
        }
        let [was, is] = [&old, new].map(|document| ClusterConfig::parse(document).pause);
        let paused = (was != is).then_some(is);
        events::of_settings(revision, seen.wall, paused, &changed_keys(&old, new))
    }
}
