//! What the loss of a site would cost.

use super::Patient;
use super::notes::Notes;
use crate::access::cluster::Cluster;
use garden_report::diagnosis::Check;
use garden_report::rest::cluster::host_and_port;
use proto::config::{CrossSite, SyncMode, parse_bool};
use proto::core::judge::sites::{Sites, applies_setting};
use std::collections::BTreeMap;

const CHECK: Check = Check::Sites;

/// The hosts of the members, by site.
fn hosts(cluster: &Cluster) -> BTreeMap<&str, Vec<String>> {
    let mut sites = BTreeMap::<_, Vec<_>>::new();
    for (_, record) in cluster.members() {
        if let Some(site) = record.site.as_deref() {
            let address = record.conn_url.as_deref().and_then(host_and_port);
            let hosts = sites.entry(site).or_default();
            hosts.extend(address.map(|(host, _)| host));
        }
    }
    sites
}

/// The sites without whose members' machines etcd has no majority, if there are several sites.
pub async fn needed_by_etcd(cluster: &Cluster) -> Vec<String> {
    let (sites, mut needed) = (hosts(cluster), Vec::new());
    for (site, hosts) in sites.iter().filter(|_| sites.len() > 1) {
        if cluster.etcd().depends_on(hosts).await == Some(true) {
            needed.push((*site).to_owned());
        }
    }
    needed
}

/// Checks that commits and etcd survive the loss of a site. A cluster in one site gets no finding.
pub fn loss(patient: &Patient<'_>, notes: &mut Notes) {
    let (cluster, config) = (patient.cluster, &patient.cluster.config);
    let has_several = hosts(cluster).len() > 1;
    for site in &patient.store.needs_sites {
        let text = format!(
            "etcd has no majority without site {site}, so nobody takes over if that site is lost. Spread the etcd servers over three sites"
        );
        notes.warn(CHECK, text);
    }
    if !config.is_synchronous() {
        return;
    }
    if config.synchronous_cross_site != CrossSite::Any {
        members(cluster, has_several, notes);
        if has_several && !rewinds(cluster) {
            let text = format!(
                "after a failover to another site, the old leader's neighbours can be ahead and cannot rejoin without a \
                 rewind. Run `gardenctl edit-config {} --set postgresql.use_pg_rewind=true`",
                cluster.scope
            );
            notes.warn(CHECK, text);
        }
    }
    let setting = config.synchronous_cross_site;
    let is_unordered = setting == CrossSite::Balanced && config.synchronous_mode != SyncMode::On;
    if setting.wants_local() || is_unordered {
        // The operator has chosen a value under which commits need not leave the leader's site.
        if has_several {
            let text = "as synchronous_cross_site allows, commits may be in the leader's site only";
            notes.else_pass(CHECK, patient.statuses().evidence, text);
        }
        return;
    }
    commits(cluster, notes);
    if has_several && cluster.leader().is_some() {
        let text = "commits wait for a standby in another site. A failover after the loss of a site also needs an etcd \
                    server in a third site";
        notes.else_pass(CHECK, patient.statuses().evidence, text);
    }
}

/// Whether the dynamic configuration turns `pg_rewind` on.
fn rewinds(cluster: &Cluster) -> bool {
    let document = cluster.view.config.document();
    let value = document.and_then(|it| it.get("postgresql")?.get("use_pg_rewind"));
    value.and_then(parse_bool) == Some(true)
}

/// Reports the members that would not apply `synchronous_cross_site` as leaders.
fn members(cluster: &Cluster, has_several: bool, notes: &mut Notes) {
    let matters = has_several || cluster.config.synchronous_cross_site == CrossSite::RemoteOnly;
    for (name, record) in cluster.members() {
        if !applies_setting(record) && (matters || record.site.is_none()) {
            let text = format!(
                "{name} runs Patroni 4 or an older agent, which ignores synchronous_cross_site while it leads: upgrade it"
            );
            notes.warn(CHECK, text);
        } else if record.site.is_none() {
            let text = format!(
                "{name} has no site, so synchronous_cross_site has no effect while it leads: set site in its file"
            );
            match cluster.leader() == Some(name) {
                true => notes.fail(CHECK, text),
                false => notes.warn(CHECK, text),
            };
        }
    }
}

/// Reports commits that the leader's site acknowledges alone, and those that depend on one remote standby.
fn commits(cluster: &Cluster, notes: &mut Notes) {
    let (view, scope) = (&cluster.view, &cluster.scope);
    let is_off = cluster.config.synchronous_cross_site == CrossSite::Any;
    let mut config = cluster.config.clone();
    if is_off {
        config.synchronous_cross_site = CrossSite::PreferRemote;
    }
    let Some(leader) = cluster.leader() else {
        return;
    };
    let Some(sites) = Sites::of(view, &config, leader) else {
        let text = format!("the leader {leader} has no site: set site in its file");
        if is_off && hosts(cluster).len() > 1 {
            notes.warn(CHECK, text);
        }
        return;
    };
    // Only strict mode has sites without a home, and no standby is remote then.
    let Some(home) = sites.home else {
        return;
    };
    let remote = sites.remote_standbys();
    if sites.is_strict() {
        if let [only] = remote.as_slice() {
            let text = format!(
                "{only} is the only standby outside site {home}, so strict remote_only stops all commits while it is away. \
                 Add another, or choose prefer_remote"
            );
            notes.warn(CHECK, text);
        }
        return;
    }
    let spare = usize::try_from(view.sync.quorum).unwrap_or(usize::MAX);
    let needed = view.sync.standbys.len().saturating_sub(spare);
    let stays = needed < sites.count_to_leave(&view.sync.standbys) as usize;
    if !stays || (remote.is_empty() && hosts(cluster).len() < 2) {
        return;
    }
    let action = match (is_off, remote.is_empty()) {
        (_, true) => {
            String::from("The tags of all members in other sites keep them from being synchronous")
        }
        (true, false) => format!(
            "Run `gardenctl edit-config {scope} --set synchronous_cross_site=prefer_remote`"
        ),
        (false, false) => String::from(
            "Bring back a standby in another site, or `gardenctl forget` those that are gone",
        ),
    };
    let text = format!(
        "site {home} alone can acknowledge a commit, so its loss can lose commits. {action}"
    );
    notes.warn(CHECK, text);
}
