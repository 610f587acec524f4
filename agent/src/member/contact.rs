//! The first contact with etcd. Until etcd has responded once, a member makes no decisions, but it
//! does respond to the leader's `POST /failsafe`.

use super::start::StartError;
use crate::lease::peers::Peers;
use crate::lease::{Etcd, EtcdEvent};
use garden_client::etcd::EtcdError;
use proto::config::Settings;
use proto::dcs::{ClusterView, Snapshot};
use proto::ids::MemberName;
use proto::lease::peer::ClusterIdentity;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::mpsc;

/// How long startup waits for etcd before this member serves requests without it. A leader in failsafe mode needs this
/// member's response before its 5 s lease expires.
const PATIENCE: Duration = Duration::from_millis(300);

/// How often the log says that the agent still waits for etcd.
const WAITING_EVERY: Duration = Duration::from_secs(5);

/// Timeout of the read that checks whether etcd refuses the password.
const ASK_LIMIT: Duration = Duration::from_secs(2);

/// The capacity of the etcd event queue to the HA loop, if the agent starts before etcd has
/// responded.
const EVENTS_MAX: usize = 16;

/// A future that completes with an error if the member, although already started, must exit.
type Refusal = Pin<Box<dyn Future<Output = StartError> + Send>>;

/// Receives etcd's events until the first snapshot has been checked.
pub(super) struct Contact {
    etcd: Etcd,
    events: mpsc::Receiver<EtcdEvent>,
    me: MemberName,
    scope: String,
    /// Our own `api_url`.
    api_url: String,
    peers: Peers,
    /// Whether this agent already serves its REST API at `api_url`.
    serving: bool,
    /// The events of our etcd lease that [`Self::at_once`] has received. Without them, the HA loop could not take the
    /// leader lock until the next keepalive.
    pub(super) lease_events: Vec<EtcdEvent>,
}

impl Contact {
    pub(super) fn new(
        etcd: &Etcd,
        events: mpsc::Receiver<EtcdEvent>,
        settings: &Settings,
        peers: &Peers,
    ) -> Self {
        Self {
            etcd: etcd.clone(),
            events,
            me: settings.me.clone(),
            scope: settings.scope.clone(),
            api_url: settings.api_url.clone(),
            peers: peers.clone(),
            serving: false,
            lease_events: Vec::new(),
        }
    }

    /// The first snapshot, or `None` if etcd does not respond at once.
    ///
    /// # Errors
    /// etcd refuses our password, so waiting does not help; or another member with our name is running.
    pub(super) async fn at_once(&mut self) -> Result<Option<Arc<Snapshot>>, StartError> {
        let end = tokio::time::Instant::now() + PATIENCE;
        while let Ok(Some(event)) =
            tokio::time::timeout_at(end, next_event(&mut self.events, &mut self.lease_events)).await
        {
            if let Some(snapshot) = self.judge(&event).await? {
                return Ok(Some(snapshot));
            }
        }
        // This agent does not serve its REST API yet, so a response at its `api_url` comes from
        // another agent with the same configuration.
        if self.peers.answers(&self.api_url).await {
            return Err(StartError::NameTaken(self.me.clone()));
        }
        tracing::info!(
            "waiting on etcd; until etcd responds, this member serves its REST API but is not promoted"
        );
        Ok(None)
    }

    /// Returns the etcd events for the HA loop, and a future that completes only if this member
    /// must exit.
    pub(super) fn events(self, met: bool) -> (mpsc::Receiver<EtcdEvent>, Refusal) {
        if met {
            return (self.events, Box::pin(std::future::pending()));
        }
        let (to, events) = mpsc::channel(EVENTS_MAX);
        (events, Box::pin(self.hand_on(to)))
    }

    /// Forwards events to the HA loop. The first snapshot is forwarded only if no other member has
    /// our name.
    async fn hand_on(mut self, to: mpsc::Sender<EtcdEvent>) -> StartError {
        self.serving = true;
        let mut met = false;
        loop {
            let event = match tokio::time::timeout(WAITING_EVERY, self.events.recv()).await {
                Ok(Some(event)) => event,
                Ok(None) => break,
                Err(_) if met => continue,
                Err(_) => {
                    tracing::info!("waiting on etcd");
                    continue;
                }
            };
            if !met {
                match self.judge(&event).await {
                    Ok(snapshot) => met = snapshot.is_some(),
                    Err(refused) => return refused,
                }
            }
            if to.send(event).await.is_err() {
                break;
            }
        }
        // Closing the channel makes the HA loop exit.
        drop(to);
        std::future::pending().await
    }

    async fn judge(&self, event: &EtcdEvent) -> Result<Option<Arc<Snapshot>>, StartError> {
        match event {
            EtcdEvent::Snapshot(snapshot) => {
                self.name_is_free(snapshot).await?;
                Ok(Some(Arc::clone(snapshot)))
            }
            EtcdEvent::Unreachable(why) => {
                if let Err(refused @ EtcdError::Credentials(_)) =
                    self.etcd.client().read(ASK_LIMIT).await
                {
                    return Err(refused.into());
                }
                tracing::warn!("waiting on etcd: {why}");
                Ok(None)
            }
            _ => Ok(None),
        }
    }

    /// Fails if another agent with our name is running, that is, if the `api_url` in our member key responds. A
    /// response from this agent itself, or from a member with another name, does not count.
    async fn name_is_free(&self, snapshot: &Snapshot) -> Result<(), StartError> {
        let view = ClusterView::read(snapshot);
        let (member, cluster) = (
            view.member(&self.me),
            ClusterIdentity::of(&self.scope, None),
        );
        match member.and_then(|member| member.api_url.as_deref()) {
            Some(url)
                if !(self.serving && url == self.api_url)
                    && self.peers.answers(url).await
                    && !self.peers.is_stranger(&cluster, &self.me, url).await =>
            {
                Err(StartError::NameTaken(self.me.clone()))
            }
            _ => Ok(()),
        }
    }
}

/// Returns the next event that is not about our etcd lease, and appends the others to `lease_events`. Cancel-safe.
async fn next_event(
    events: &mut mpsc::Receiver<EtcdEvent>,
    lease_events: &mut Vec<EtcdEvent>,
) -> Option<EtcdEvent> {
    loop {
        match events.recv().await? {
            event @ EtcdEvent::Lease(_) => lease_events.push(event),
            event => return Some(event),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::lease::LeaseEvent;
    use proto::ids::LeaseId;

    #[tokio::test]
    async fn a_lease_event_before_the_first_snapshot_is_kept() {
        let (sender, mut events) = mpsc::channel(2);
        let lease = EtcdEvent::Lease(LeaseEvent::SessionLost(LeaseId(1)));
        for event in [lease, EtcdEvent::Snapshot(Arc::default())] {
            sender.try_send(event).expect("room");
        }
        let mut kept = Vec::new();
        let next = next_event(&mut events, &mut kept).await;
        assert!(matches!(next, Some(EtcdEvent::Snapshot(_))));
        assert!(matches!(kept[..], [EtcdEvent::Lease(_)]));
    }
}
