//! Checks of etcd: its servers, its free space and its compaction.

use super::Patient;
use super::evidence::Evidence;
use super::notes::{Concern, Notes};
use crate::access::cluster::Cluster;
use garden_client::etcd::{EtcdMember, EtcdStatus, NoStatus, REVISIONS_MAX};
use garden_report::diagnosis::{Check, Diagnosis, Finding, Level};
use garden_report::rest::MemberReport;
use proto::core::seen::EtcdAddresses;
use proto::ids::Revision;
use proto::wal::megabytes;
use std::time::Duration;

/// Timeout of the status requests to etcd.
const LIMIT: Duration = Duration::from_secs(3);

/// The status of the etcd servers.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Store {
    /// The etcd servers; empty if the request has failed.
    pub servers: Vec<EtcdMember>,
    /// Whether etcd still keeps the revision that is [`REVISIONS_MAX`] revisions old.
    pub keeps_history: bool,
    /// About how long an election of etcd's leader may take, if that is known.
    pub election: Option<Duration>,
    /// Whether the configured addresses are one etcd cluster.
    pub addresses: EtcdAddresses,
    /// The members' sites whose loss would leave etcd without a majority.
    pub needs_sites: Vec<String>,
}

impl Store {
    /// Requests the status of etcd. Errors are ignored, because the availability of etcd is already known.
    pub async fn ask(cluster: &Cluster) -> Self {
        if cluster.etcd_away.is_some() {
            return Self::default();
        }
        let etcd = cluster.etcd();
        // A new etcd has too few revisions to show whether it is compacted.
        let old = cluster.view.revision.0 > REVISIONS_MAX;
        // A cluster that Patroni manages is only read.
        let lease = match cluster.view.record {
            Some(_) => etcd.shortest_lease(LIMIT).await.ok(),
            None => None,
        };
        let (servers, addresses) = tokio::join!(etcd.survey(LIMIT), etcd.compare_addresses());
        Self {
            addresses,
            needs_sites: super::sites::needed_by_etcd(cluster).await,
            // A follower waits for up to twice the election timeout.
            election: lease.map(|lease| lease * 4 / 3),
            servers: servers.unwrap_or_default(),
            keeps_history: old
                && etcd
                    .keeps_revision(REVISIONS_MAX, LIMIT)
                    .await
                    .unwrap_or(false),
        }
    }
}

fn away(why: &str) -> Finding {
    let text = format!(
        "it does not answer ({why}). There is no failover until it is back: start it, or correct section etcd3. \
         Until then, restart neither a node nor the leader's agent"
    );
    Finding::new(Check::Etcd, Level::Fail, text)
}

/// The diagnosis of an agent that can ask neither etcd nor a member.
pub fn alone(why: &str) -> Diagnosis {
    Diagnosis {
        findings: vec![away(why)],
        ..Diagnosis::default()
    }
}

/// Checks that etcd responds, and is not about to lose its quorum or run out of space.
pub fn etcd(patient: &Patient<'_>, notes: &mut Notes) {
    const CHECK: Check = Check::Etcd;
    if let Some(why) = &patient.cluster.etcd_away {
        return notes.keep([away(why)]);
    }
    match &patient.store.addresses {
        EtcdAddresses::One => {}
        EtcdAddresses::Uncompared => {
            notes.add(
                CHECK,
                Concern::Unchecked,
                "its addresses were not compared, because none has returned a key of this cluster",
            );
        }
        EtcdAddresses::Split { addresses } => {
            notes.fail(
            CHECK,
            format!(
                "the addresses in section etcd3 are not one etcd cluster: {addresses}. Each could have its own leader. \
                 Stop all primaries but one; then join the etcd servers into one cluster, or correct etcd3.hosts"
            ),
        );
        }
    }
    let reports = patient.reports();
    for (name, report) in reports.members {
        // Both responses must say so, because a single request to etcd may be slow.
        let earlier = patient
            .cluster
            .report(name)
            .is_some_and(MemberReport::lacks_etcd);
        if earlier && report.lacks_etcd() {
            notes.fail(CHECK, format!("the agent of {name} cannot use etcd, so it takes part in no failover: see its log, and its section etcd3")).of(name);
        }
    }
    let Store {
        servers,
        keeps_history,
        ..
    } = &patient.store;
    if servers.is_empty() {
        notes.add(
            CHECK,
            Concern::Unchecked,
            "its servers were not checked, because it did not list them",
        );
    }
    report(
        servers,
        *keeps_history,
        patient.cluster.view.revision,
        reports.evidence.of_current_agents(),
        notes,
    );
}

fn report(
    servers: &[EtcdMember],
    keeps_history: bool,
    revision: Revision,
    evidence: Evidence,
    notes: &mut Notes,
) {
    const CHECK: Check = Check::Etcd;
    let voters = || servers.iter().filter(|server| !server.is_learner);
    let answering = voters()
        .filter(|server| !matches!(server.status, Err(NoStatus::Silent(_))))
        .count();
    for server in servers {
        if server.is_learner {
            let text = format!(
                "server {} is a learner, so only {} servers count for the majority: run `etcdctl member promote` once it has caught up",
                name(server),
                voters().count()
            );
            notes.warn(CHECK, text);
        }
        match &server.status {
            Err(NoStatus::Silent(why)) => {
                notes.warn(CHECK, silent(server, why, answering, voters().count()));
            }
            Err(NoStatus::Denied) => {}
            Ok(status) => space(server, status, revision, notes),
        }
    }
    history(servers, keeps_history, notes);
    if servers.iter().any(is_denied) && !notes.has(CHECK) {
        notes.add(CHECK, Concern::Unchecked,
            "all its servers answer. This user may not see their status, so their space was not checked: run doctor \
             with etcd's user root in PATRONI_ETCD3_USERNAME and PATRONI_ETCD3_PASSWORD",
        );
    }
    notes.else_pass(CHECK, evidence, "all its servers answer and have space");
}

/// Warns if etcd is not compacted, because old revisions fill it up.
fn history(servers: &[EtcdMember], keeps_history: bool, notes: &mut Notes) {
    let statuses = servers
        .iter()
        .filter_map(|server| server.status.as_ref().ok());
    let large = statuses.filter(|status| status.used_bytes > status.quota() / 4);
    let what = match large.map(|status| status.used_bytes).max() {
        Some(used) => format!("it holds {} MB with many old revisions", megabytes(used)),
        None if servers.iter().any(is_denied) => format!(
            "it keeps more than {REVISIONS_MAX} old revisions, this user may not see its size"
        ),
        None => return,
    };
    if keeps_history {
        notes.warn(
            Check::Etcd,
            format!("{what}, and it may fill up: start it with --auto-compaction-retention=1h"),
        );
    }
}

fn is_denied(server: &EtcdMember) -> bool {
    server.status == Err(NoStatus::Denied)
}

fn name(server: &EtcdMember) -> String {
    match server.name.as_str() {
        "" => server.urls.join(", "),
        name => format!("{name} ({})", server.urls.join(", ")),
    }
}

fn silent(server: &EtcdMember, why: &str, answering: usize, all: usize) -> String {
    let name = name(server);
    // etcd needs a majority of its servers.
    let spare = answering.saturating_sub(all / 2 + 1);
    let danger = match spare {
        0 => "If one more is lost, etcd stops, and there is no failover",
        _ => "The other servers still have a quorum",
    };
    format!("server {name} does not answer ({why}): start it, or remove it from etcd. {danger}")
}

fn space(server: &EtcdMember, status: &EtcdStatus, revision: Revision, notes: &mut Notes) {
    const CHECK: Check = Check::Etcd;
    let (name, size) = (name(server), megabytes(status.size_bytes));
    if status.is_full() {
        notes.fail(
            CHECK,
            format!(
                "server {name} is full ({size} MB) and takes no writes. The primary keeps running, but nobody can take over: \
                 run `etcdctl compact {revision}`, `etcdctl defrag --cluster` and `etcdctl alarm disarm`"
            ),
        );
        return;
    }
    for alarm in &status.alarms {
        notes.fail(
            CHECK,
            format!("server {name} has an alarm: {alarm}. See `etcdctl alarm list`"),
        );
    }
    // Warn above three quarters of the quota.
    if status.size_bytes > status.quota() / 4 * 3 {
        let what = if status.used_bytes < status.size_bytes / 2 {
            "`etcdctl defrag` frees most of that space"
        } else {
            "`etcdctl compact` and `defrag` make room"
        };
        let quota = megabytes(status.quota());
        let limit = match status.quota_bytes {
            Some(_) => "quota",
            None => "default quota",
        };
        notes.warn(
            CHECK,
            format!("server {name} uses {size} MB of its {limit} of {quota} MB: {what}"),
        );
    }
}

#[cfg(test)]
mod tests {

    use super::*;

    fn server(status: Result<EtcdStatus, NoStatus>) -> EtcdMember {
        EtcdMember {
            name: String::from("e1"),
            urls: vec![String::from("http://h:2379")],
            is_learner: false,
            status,
        }
    }

    #[test]
    fn a_learner_is_not_taken_for_a_voter() {
        let mut servers = vec![server(Ok(status(1, ""))); 3];
        servers[2].is_learner = true;
        let mut notes = Notes::default();
        report(
            &servers,
            false,
            Revision(7),
            Evidence::first_hand(),
            &mut notes,
        );
        assert!(notes.into_findings()[0].fact.contains("only 2 servers"));
    }

    fn status(size_mb: u64, alarm: &str) -> EtcdStatus {
        EtcdStatus {
            version: String::from("3.5.1"),
            size_bytes: size_mb << 20,
            used_bytes: size_mb << 20,
            quota_bytes: None,
            leads: true,
            applied: 1,
            alarms: Some(alarm.to_owned())
                .into_iter()
                .filter(|a| !a.is_empty())
                .collect(),
        }
    }

    #[test]
    fn low_space_is_reported_before_etcd_is_full() {
        for (size, alarm, expected) in [
            (100, "", vec![]),
            (1600, "", vec![Level::Warn]),
            (2100, "memberID:1 alarm:NOSPACE", vec![Level::Fail]),
            (100, "CORRUPT", vec![Level::Fail]),
        ] {
            let status = status(size, alarm);
            let mut notes = Notes::default();
            space(
                &server(Ok(status.clone())),
                &status,
                Revision(7),
                &mut notes,
            );
            assert_eq!(notes.levels(), expected, "{size} MB, {alarm:?}");
        }
    }

    #[test]
    fn a_large_uncompacted_history_is_reported() {
        for (size, kept, told) in [(600, true, 1), (600, false, 0), (100, true, 0)] {
            let mut notes = Notes::default();
            history(&[server(Ok(status(size, "")))], kept, &mut notes);
            assert_eq!(notes.levels().len(), told, "{size} MB, {kept}");
        }
    }

    #[test]
    fn a_server_that_denies_the_status_request_is_not_reported_as_down() {
        let servers = [server(Err(NoStatus::Denied))];
        for (keeps_history, level) in [(false, Level::Unchecked), (true, Level::Warn)] {
            let mut notes = Notes::default();
            report(
                &servers,
                keeps_history,
                Revision(7),
                Evidence::first_hand(),
                &mut notes,
            );
            assert_eq!(notes.levels(), [level]);
        }
    }

    #[test]
    fn the_quota_that_a_server_reports_replaces_the_default() {
        for (size, quota_mb, level) in [(1600, 8192, Level::Ok), (90, 100, Level::Warn)] {
            let status = EtcdStatus {
                quota_bytes: Some(quota_mb << 20),
                ..status(size, "")
            };
            let mut notes = Notes::default();
            report(
                &[server(Ok(status))],
                false,
                Revision(7),
                Evidence::first_hand(),
                &mut notes,
            );
            assert_eq!(notes.levels(), [level], "{size} of {quota_mb} MB");
        }
    }

    #[test]
    fn the_warning_for_a_lost_server_says_whether_the_quorum_is_at_risk() {
        let lost = server(Err(NoStatus::Silent(String::from("connection refused"))));
        assert!(silent(&lost, "x", 2, 3).contains("If one more is lost"));
        assert!(silent(&lost, "x", 4, 5).contains("The other servers still have a quorum"));
    }
}
