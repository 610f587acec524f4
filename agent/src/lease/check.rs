//! Checks whether the etcd watch is up to date and its server still responds.

use super::EtcdEvent;
use super::watch::Watcher;
use crate::clock;
use etcd_client::Client;
use garden_client::etcd::failures::{among, no_answer};
use garden_client::etcd::store;
use proto::lease::ATTEMPT_LIMIT;
use proto::lease::reading::Reading;
use proto::lease::timeouts::spread;
use proto::lease::watch::{WAIT_MAX, WAIT_STEP, Waiting};
use std::sync::Arc;
use std::time::Duration;

/// The result of checking the etcd endpoint that serves the watch.
pub(super) enum Checked {
    /// The endpoint has reported the revision that the watch should have reached.
    Reached(Reading),
    /// The watch's etcd endpoint does not respond, but another endpoint does.
    EndpointDead(String),
    /// No etcd endpoint responds, because of an etcd election or a network failure. The watch may
    /// survive the outage.
    NobodyAnswers(String),
}

impl Watcher {
    /// Asks the watch's endpoint which revision the watch should have reached. Without a response, checks whether
    /// another endpoint responds.
    pub(super) async fn check(self, url: Arc<str>) -> Checked {
        let endpoints = &self.endpoints;
        let ask = |client: Client| store::milestone(client, self.keyspace.clone());
        let (began, limit) = (clock::now(), endpoints.patient(ATTEMPT_LIMIT));
        let give_up = self.wait_for(&url, limit);
        let silent = match endpoints.attempt_until(&url, give_up, &ask).await {
            Ok(response) => match store::read_milestone(response.header(), &response, began) {
                Some(reading) => return Checked::Reached(reading),
                None => format!("{url} has sent a response without a header"),
            },
            Err(fault) => fault.text(),
        };
        let mut others = endpoints.urls();
        others.retain(|other| *other != url);
        for other in &others {
            if endpoints.attempt(other, limit, &ask).await.is_ok() {
                return Checked::EndpointDead(silent);
            }
        }
        Checked::NobodyAnswers(among(silent, others.len() + 1))
    }

    /// Implements the timeout for a check of the etcd watch, and returns the time waited. Sleeps
    /// for `limit`. The wait is then extended, up to about `WAIT_MAX`, while the cluster's leader
    /// either sees the same etcd keys as this member or also cannot reach etcd.
    async fn wait_for(&self, url: &str, limit: Duration) -> Duration {
        tokio::time::sleep(limit).await;
        let (mut waited, mut told, most) = (limit, false, spread(WAIT_MAX, fastrand::u64(..)));
        while waited < most {
            let Some(waiting) = self.view.lock().keeps_waiting(clock::now()) else {
                break;
            };
            if waiting == Waiting::Outage && !std::mem::replace(&mut told, true) {
                let why = no_answer(url, limit);
                self.outbox.send(EtcdEvent::Unreachable(why));
            }
            tokio::time::sleep(WAIT_STEP).await;
            waited += WAIT_STEP;
        }
        waited
    }
}
