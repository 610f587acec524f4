//! The facts that cost too much to collect every second: the members' profiles, and the state of etcd's servers.

use crate::clock;
use crate::rest::profile;
use crate::rest::shared::Shared;
use garden_client::etcd::EtcdClient;
use garden_report::overview::{EtcdState, Facts};
use garden_report::rest::profile::Profile;
use proto::dcs::Keyspace;
use proto::ids::MemberName;
use proto::time::MonoTime;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::OnceCell;
use tokio::task::{JoinHandle, JoinSet};

const EVERY: Duration = Duration::from_secs(10);

/// The page waits this long for a new survey, and otherwise shows its result with the next update.
const WAIT: Duration = Duration::from_millis(400);

/// The databases are examined again after this many seconds.
const DATABASES_AGE: u64 = 600;

/// The profiles, and the leader's host if etcd depends on it.
type Found = (BTreeMap<MemberName, Profile>, Option<String>);

#[derive(Default)]
pub(super) struct Survey {
    found: Found,
    /// The members that ran when the survey of `found` began.
    surveyed: Vec<MemberName>,
    running: Option<JoinHandle<Found>>,
    /// When the last survey began, and which members ran then.
    last: Option<(MonoTime, Vec<MemberName>)>,
    /// The page needs no authentication, so it must not load the connections on which the lease depends.
    etcd: Arc<OnceCell<Option<EtcdClient>>>,
}

impl Survey {
    pub(super) async fn complete(&mut self, shared: &Arc<Shared>, facts: &mut Facts) {
        let running = facts
            .members()
            .filter(|(name, record)| record.is_running() && facts.report(name).is_some());
        let names: Vec<MemberName> = running.map(|(name, _)| name.clone()).collect();
        let is_due = self
            .last
            .as_ref()
            .is_none_or(|(at, before)| clock::now().since(*at) >= EVERY || *before != names);
        if is_due && self.running.as_ref().is_none_or(JoinHandle::is_finished) {
            self.take(Duration::ZERO).await;
            self.last = Some((clock::now(), names.clone()));
            let names = names.clone();
            let (shared, facts, etcd) = (shared.clone(), facts.clone(), self.etcd.clone());
            self.running = Some(tokio::spawn(async move {
                tokio::join!(
                    profiles(&shared, &facts, names),
                    needed_host(&shared, &facts, &etcd)
                )
            }));
        }
        self.take(WAIT).await;
        facts.profiles.clone_from(&self.found.0);
        facts.etcd_needs_leader = self.found.1.is_some() && self.found.1 == facts.leader_host();
        // The next survey waits for the lost machine, which takes seconds.
        let is_lost = |name: &MemberName| !names.contains(name) && facts.leader() != Some(name);
        facts.etcd_count_is_outdated = self.surveyed.iter().any(is_lost);
    }

    async fn take(&mut self, limit: Duration) {
        if let Some(running) = &mut self.running
            && let Ok(found) = tokio::time::timeout(limit, running).await
        {
            (self.found, self.running) = (found.unwrap_or_default(), None);
            self.surveyed = self
                .last
                .iter()
                .flat_map(|(_, names)| names)
                .cloned()
                .collect();
        }
    }
}

async fn profiles(
    shared: &Arc<Shared>,
    facts: &Facts,
    names: Vec<MemberName>,
) -> BTreeMap<MemberName, Profile> {
    let mut requests = JoinSet::new();
    for name in names {
        let (shared, url) = (
            shared.clone(),
            facts
                .view
                .member(&name)
                .and_then(|record| record.api_url.clone()),
        );
        requests.spawn(async move {
            let route = format!("garden/profile?max_age={DATABASES_AGE}");
            let profile = match name == shared.published().settings.me {
                true => profile::own(&shared, Some(DATABASES_AGE)).await,
                false => Profile::parse(&shared.state.peers.document(&url?, &route, EVERY).await?),
            };
            Some((name, profile?))
        });
    }
    requests.join_all().await.into_iter().flatten().collect()
}

async fn needed_host(
    shared: &Shared,
    facts: &Facts,
    etcd: &OnceCell<Option<EtcdClient>>,
) -> Option<String> {
    let host = facts
        .leader_host()
        .filter(|_| facts.etcd == EtcdState::Available)?;
    let config = shared.config();
    let open = || async {
        EtcdClient::open(
            &config.etcd,
            Keyspace::new(&config.namespace, &config.scope),
        )
        .ok()
    };
    let etcd = etcd.get_or_init(open).await.as_ref()?;
    etcd.use_login(&config.etcd);
    etcd.depends_on(std::slice::from_ref(&host))
        .await?
        .then_some(host)
}
