//! What Prometheus should scrape in a cluster: the agents, their hosts' HAProxy, and etcd.
//!
//! Prometheus keeps the last list of an agent that no longer responds, and that list has the lost host forever. So each
//! agent also exports its list as a series, and the alerts ignore a target that no running agent lists.

use super::{Page, Published, escape};
use crate::rest::cluster::host_and_port;
use proto::config::ClusterConfig;
use proto::core::judge::failsafe::{self, Members};
use proto::dcs::ClusterView;
use proto::ids::MemberName;
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};

/// The port of etcd's `--listen-metrics-urls`.
pub const ETCD_PORT: u16 = 2381;

/// The port on which HAProxy serves `/metrics`.
pub const HAPROXY_PORT: u16 = 7000;

/// The most members without a key that [`Roster`] keeps on its own.
const LOST_MAX: usize = 64;

/// The kind of a target.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Job {
    /// A member's REST API.
    Agent,
    /// A server of etcd.
    Etcd,
    /// The HAProxy on a member's host.
    Haproxy,
}

impl Job {
    /// The value of the label `job`. Dashboards and rules for Patroni look for `patroni`.
    pub fn label(self) -> &'static str {
        match self {
            Self::Agent => "patroni",
            Self::Etcd => "etcd",
            Self::Haproxy => "haproxy",
        }
    }
}

/// One server with a `/metrics` page.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Target {
    /// What the server is.
    pub job: Job,
    /// `http` or `https`.
    pub scheme: &'static str,
    /// Host and port, which become the label `instance`.
    pub address: String,
}

impl Target {
    fn new(job: Job, scheme: &'static str, host: &str, port: u16) -> Self {
        let address = match host.contains(':') {
            true => format!("[{host}]:{port}"),
            false => format!("{host}:{port}"),
        };
        Self {
            job,
            scheme,
            address,
        }
    }
}

/// The members, including the lost ones: a target that disappears raises no alert.
#[derive(Clone, Debug, Default)]
pub struct Roster {
    members: Members,
    /// `/forgotten` at the last update. An old entry does not concern a later member with the same name.
    forgotten: BTreeMap<MemberName, u64>,
}

impl Roster {
    /// Takes the members from the keys. With `failsafe_mode` set, etcd does not keep the address of a member whose key
    /// has expired, so it is kept here.
    pub fn update(&mut self, view: &ClusterView, config: &ClusterConfig) {
        let listed = view.failsafe.iter().flat_map(|list| &list.members);
        let known = listed.chain(failsafe::present(view));
        let mut members = Members::from_iter(known.map(|(name, url)| (name.clone(), url.clone())));
        // Patroni as the leader also removes such members.
        let has_patroni = (view.members.values()).any(|one| one.record.capabilities.is_none());
        if config.failsafe_mode.is_some() || has_patroni || view.failsafe.is_none() {
            let mut lost = std::mem::take(&mut self.members);
            lost.retain(|name, _| {
                !members.contains_key(name) && view.forgotten.get(name) <= self.forgotten.get(name)
            });
            members.extend(lost.into_iter().take(LOST_MAX));
        }
        self.members = members;
        self.forgotten.clone_from(&view.forgotten);
    }

    /// The targets of these members, and of the etcd servers with these client URLs.
    pub fn targets<'u>(&self, etcd: impl IntoIterator<Item = &'u str>) -> BTreeSet<Target> {
        let mut targets = BTreeSet::new();
        for url in self.members.values() {
            let Some((host, port)) = host_and_port(url) else {
                continue;
            };
            let scheme = match url.starts_with("https://") {
                true => "https",
                false => "http",
            };
            targets.insert(Target::new(Job::Agent, scheme, &host, port));
            targets.insert(Target::new(Job::Haproxy, "http", &host, HAPROXY_PORT));
        }
        let mut hosts = Vec::from_iter(etcd.into_iter().filter_map(host_and_port));
        // Beside other addresses, loopback is a second address of one of the servers.
        let is_local = |host: &str| ["localhost", "127.0.0.1", "::1"].contains(&host);
        if !hosts.iter().all(|(host, _)| is_local(host)) {
            hosts.retain(|(host, _)| !is_local(host));
        }
        let servers = hosts.iter();
        targets.extend(servers.map(|(host, _)| Target::new(Job::Etcd, "http", host, ETCD_PORT)));
        targets
    }
}

/// The targets in the format of Prometheus' `http_sd_configs` and `static_configs`.
pub fn groups(scope: &str, targets: &BTreeSet<Target>) -> Value {
    let mut groups = BTreeMap::<_, Vec<&str>>::new();
    for target in targets {
        let group = groups.entry((target.job, target.scheme)).or_default();
        group.push(&target.address);
    }
    let group = |((job, scheme), addresses): ((Job, &str), Vec<&str>)| {
        let labels = json!({"job": job.label(), "scope": scope, "discovered_by": "garden-agent", "__scheme__": scheme});
        json!({"targets": addresses, "labels": labels})
    };
    groups.into_iter().map(group).collect()
}

/// This part of the response to `GET /metrics`.
pub fn series(published: &Published, targets: &BTreeSet<Target>) -> String {
    const NAME: &str = "garden_target";
    let mut page = Page::new(published);
    let help = "1 for each server that belongs to the cluster, with its job in the label service and its address in target.";
    page.head("gauge", NAME, help, "");
    let labels = page.labels.trim_end_matches('}');
    for target in targets {
        let (service, address) = (target.job.label(), escape(&target.address));
        page.text.push_str(&format!(
            "{NAME}{labels},service=\"{service}\",target=\"{address}\"}} 1\n"
        ));
    }
    page.text
}

#[cfg(test)]
mod tests {
    use super::*;
    use proto::core::judge::protocol;
    use proto::dcs::{FailsafeRecord, MemberEntry, MemberRecord};
    use proto::ids::{LeaseId, Revision};

    /// The keys with these running members, and these members in `/failsafe`.
    fn view(running: &[&str], listed: &[&str]) -> ClusterView {
        let url = |name: &str| format!("https://{name}:8008/patroni");
        let entry = |name: &str| MemberEntry {
            record: MemberRecord {
                api_url: Some(url(name)),
                capabilities: Some(protocol::capabilities()),
                ..MemberRecord::default()
            },
            lease: LeaseId(0),
            modified: Revision(0),
        };
        ClusterView {
            members: running.iter().map(|&n| (n.into(), entry(n))).collect(),
            failsafe: Some(FailsafeRecord {
                members: listed.iter().map(|&n| (n.into(), url(n))).collect(),
                ..FailsafeRecord::default()
            }),
            ..ClusterView::default()
        }
    }

    fn addresses(roster: &Roster, etcd: &[&str], job: Job) -> Vec<String> {
        let targets = roster.targets(etcd.iter().copied()).into_iter();
        let of_job = targets.filter(|target| target.job == job);
        of_job.map(|target| target.address).collect()
    }

    #[test]
    fn a_lost_member_is_a_target_until_it_is_forgotten() {
        let (mut roster, config) = (Roster::default(), ClusterConfig::default());
        roster.update(&view(&["a", "c"], &["a", "b"]), &config);
        let agents = addresses(&roster, &[], Job::Agent);
        assert_eq!(agents, ["a:8008", "b:8008", "c:8008"]);
        roster.update(&view(&["a", "c"], &["a", "c"]), &config);
        assert_eq!(addresses(&roster, &[], Job::Agent), ["a:8008", "c:8008"]);
        assert_eq!(addresses(&roster, &[], Job::Haproxy), ["a:7000", "c:7000"]);
    }

    #[test]
    fn a_lost_member_stays_although_failsafe_mode_removes_it_from_etcd() {
        let config = ClusterConfig {
            failsafe_mode: Some(true),
            ..ClusterConfig::default()
        };
        let mut roster = Roster::default();
        let mut update = |running: &[&str], stamp: u64| {
            let mut keys = view(running, running);
            keys.forgotten.insert("b".into(), stamp);
            roster.update(&keys, &config);
            addresses(&roster, &[], Job::Agent)
        };
        update(&["a", "b"], 1);
        assert_eq!(update(&["a"], 1), ["a:8008", "b:8008"]);
        assert_eq!(update(&["a"], 2), ["a:8008"]);
    }

    #[test]
    fn each_etcd_server_is_one_target() {
        let roster = Roster::default();
        let urls = [
            "https://e:2379",
            "https://127.0.0.1:2379",
            "https://[2001:db8::1]:2379",
            "https://e:4001",
        ];
        let servers = addresses(&roster, &urls, Job::Etcd);
        assert_eq!(servers, ["[2001:db8::1]:2381", "e:2381"]);
        let alone = addresses(&roster, &["http://127.0.0.1:2379"], Job::Etcd);
        assert_eq!(alone, ["127.0.0.1:2381"]);
    }
}
