//! One check of the watch: how far should it have come, and does its server still answer?

use super::EtcdEvent;
use super::endpoints::ATTEMPT_LIMIT;
use super::failures::{among, no_answer};
use super::patience::spread;
use super::store::{self, Milestone};
use super::watch::{READING_LASTS, Watcher};
use crate::clock;
use etcd_client::{Client, ResponseHeader};
use proto::ids::Revision;
use std::sync::Arc;
use std::time::Duration;

/// The longest wait for the watch's own server while another one would not help.
const WAIT_MAX: Duration = Duration::from_secs(30);

/// How often to look whether that is still so.
const LOOK_EVERY: Duration = Duration::from_millis(250);

/// What a check found.
pub(super) enum Checked {
    /// The endpoint has answered how far the watch should be, after so long.
    Reached(Milestone, Revision, Duration),
    /// The endpoint does not answer, but another one does.
    EndpointDead(String),
    /// No endpoint answers, because of an election or a network failure. The watch may survive that.
    NobodyAnswers(String),
}

impl Watcher {
    /// Asks the endpoint of the watch how far it should be. If it does not answer, finds out whether another one does.
    pub(super) async fn check(self, url: Arc<str>) -> Checked {
        let endpoints = &self.endpoints;
        let ask = |client: Client| store::milestone(client, self.keyspace.clone());
        let (began, limit) = (clock::now(), endpoints.patient(ATTEMPT_LIMIT));
        let give_up = self.wait_for(&url, limit);
        let silent = match endpoints.attempt_until(&url, give_up, &ask).await {
            Ok(response) => {
                let revision = Revision(response.header().map_or(0, ResponseHeader::revision));
                let took = clock::now().since(began);
                return Checked::Reached(store::read_milestone(&response), revision, took);
            }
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

    /// Waits for `limit`, and then for as long as the leader sees what we do, or [has no etcd either](super::outage).
    /// Returns how long that was.
    async fn wait_for(&self, url: &str, limit: Duration) -> Duration {
        tokio::time::sleep(limit).await;
        let (mut waited, mut told, most) = (limit, false, spread(WAIT_MAX));
        while waited < most {
            let outage = self.view.leader_lacks_etcd();
            if outage && !std::mem::replace(&mut told, true) {
                self.view.doubt(true);
                let why = no_answer(url, limit);
                self.outbox.send(EtcdEvent::Unreachable(why));
            }
            if !outage && !self.view.has_readings(READING_LASTS) {
                break;
            }
            tokio::time::sleep(LOOK_EVERY).await;
            waited += LOOK_EVERY;
        }
        waited
    }
}
