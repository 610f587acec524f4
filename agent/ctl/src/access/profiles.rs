//! Requests the values with which each member would lead. For that, a member logs in to each of its databases.

use crate::access::cluster::Cluster;
use crate::access::contacts::Contacts;
use crate::access::session::Session;
use garden_report::rest::profile::Profile;
use proto::dcs::MemberRecord;
use proto::ids::MemberName;
use std::collections::BTreeMap;
use std::time::{Duration, Instant};

/// An agent takes up to 6 s for its profile.
const LIMIT: Duration = Duration::from_secs(7);

const ROUTE: &str = "garden/profile";

type Profiles = BTreeMap<MemberName, Profile>;

impl Session {
    /// Requests the profiles of the running agents that have responded to [`Self::refresh`].
    pub async fn add_profiles(&self, cluster: &mut Cluster) {
        cluster.profiles = self.profiles(cluster, |_| true, ROUTE).await;
    }

    /// As [`Self::add_profiles`], and repeats the request for as long as a member gets to further databases.
    pub async fn add_complete_profiles(&self, cluster: &mut Cluster) {
        let began = Instant::now();
        self.add_profiles(cluster).await;
        let mut before = usize::MAX;
        loop {
            let pending = |name: &MemberName| {
                let profile = cluster.profiles.get(name);
                profile.map_or(0, |profile| profile.pending_databases)
            };
            let left = cluster.profiles.keys().map(pending).sum();
            if left == 0 || left >= before {
                return;
            }
            before = left;
            let route = format!("{ROUTE}?max_age={}", began.elapsed().as_secs() + 1);
            let further = self.profiles(cluster, |name| pending(name) > 0, &route);
            let further = further.await;
            cluster.profiles.extend(further);
        }
    }

    /// The profiles of the leader and of the candidate, or without a candidate of all standbys.
    ///
    /// A standby has the leader's catalogs. So the leader, which serves the clients, logs in to its databases only if
    /// that can change the result: a defect that both have is no difference.
    pub async fn profiles_for_switchover(
        &self,
        cluster: &Cluster,
        candidate: Option<&str>,
    ) -> Profiles {
        let leads = |name: &MemberName| cluster.leader() == Some(name);
        let may_lead =
            |name: &MemberName| !leads(name) && candidate.is_none_or(|it| it == name.as_str());
        let brief = format!("{ROUTE}?databases=0");
        let (mut leader, mut standbys) = tokio::join!(
            self.profiles(cluster, leads, &brief),
            self.profiles(cluster, may_lead, ROUTE)
        );
        for now in leader.values_mut() {
            if now.pending_databases == 0 {
                continue;
            }
            let is_sound = |then: &Profile| then.defects.is_subset(&now.defects);
            let is_admitted = |then: &Profile| then.unchecked_databases == then.pending_databases;
            if standbys.values().all(is_sound) && standbys.values().any(is_admitted) {
                let tables = standbys.values().flat_map(|then| &then.unlogged_tables);
                now.unlogged_tables.extend(tables.cloned());
            } else if let Some((_, whole)) = self.profiles(cluster, leads, ROUTE).await.pop_first()
            {
                *now = whole;
            }
        }
        standbys.extend(leader);
        standbys
    }

    async fn profiles(
        &self,
        cluster: &Cluster,
        is_wanted: impl Fn(&MemberName) -> bool,
        route: &str,
    ) -> Profiles {
        let mut urls: Contacts = cluster.contacts();
        urls.retain(|name, _| {
            is_wanted(name)
                && cluster.words.get(name).is_some_and(Result::is_ok)
                && (cluster.view.member(name)).is_some_and(MemberRecord::is_running)
        });
        let answers = self.ask_all(&cluster.scope, &urls, Some(route), LIMIT);
        (answers.await.into_iter())
            .filter_map(|(name, answer)| Some((name, Profile::parse(&answer.ok()?.json().ok()?)?)))
            .collect()
    }
}
