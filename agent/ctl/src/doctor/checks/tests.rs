//! No check passes without the data of those of whom it speaks.

use super::super::{Agent, Documents, Finding, Level, Part, Patient, Store};
use crate::access::cluster::Cluster;
use garden_client::etcd::{EtcdClient, EtcdMember, EtcdStatus};
use garden_config::EtcdConfig;
use garden_report::diagnosis::Check;
use garden_report::findings::Reply;
use garden_report::notify::Voice;
use garden_report::rest::host::{Disk, Host, Login, Proxy};
use garden_report::rest::live::SILENT;
use garden_report::rest::profile::Profile;
use garden_report::rest::{MemberReport, records};
use proto::dcs::Keyspace;
use proto::ids::MemberName;
use serde_json::{Value, json};
use std::collections::BTreeSet;

const MEMBERS: [&str; 3] = ["a", "b", "c"];

/// `a` leads, and both standbys could take over.
fn cluster() -> Cluster {
    cluster_with([])
}

/// [`cluster`], with other values of these keys.
fn cluster_with<const N: usize>(changed: [(&str, Value); N]) -> Cluster {
    let member = |role| {
        json!({"state": "running", "role": role, "timeline": 1, "xlog_location": 9, "replication_state": "streaming",
            "garden": {"protocol": 1, "record": true, "fence": true, "damage": true}})
    };
    let keys = [
        ("initialize", json!(7_268_616_322_854_375_442_u64)),
        ("leader", json!("a")),
        (
            "config",
            json!({"synchronous_mode": "quorum", "garden": {"poolers": [{"console": "127.0.0.1:6432", "databases": ["shop"]}]}}),
        ),
        (
            "sync",
            json!({"leader": "a", "sync_standby": "b,c", "quorum": 1}),
        ),
        (
            "record",
            json!({"v": 1, "epoch": 1, "owner": "a", "session": "s", "seq": 1, "state": "held",
            "l_ms": 6000, "w_ms": 8000, "members": MEMBERS}),
        ),
        ("members/a", member("primary")),
        ("members/b", member("replica")),
        ("members/c", member("replica")),
    ];
    let text = |value: Value| value.as_str().map_or(value.to_string(), str::to_owned);
    let texts = keys
        .into_iter()
        .chain(changed)
        .map(|(key, value)| (key.into(), text(value).into()));
    let config = EtcdConfig {
        endpoints: vec!["http://127.0.0.1:1".into()],
        ..EtcdConfig::default()
    };
    let etcd = EtcdClient::open(&config, Keyspace::new("/service/", "demo")).unwrap();
    let mut cluster = Cluster::new("demo", None, records::snapshot(&texts.collect()), etcd);
    let profile = Profile {
        custom_settings: Some([].into()),
        ..Profile::default()
    };
    cluster.profiles = MEMBERS.map(|name| (name.into(), profile.clone())).into();
    cluster
}

fn agent(trouble: Option<&str>) -> Agent {
    Agent::Answers(Box::new(Documents {
        report: Some(MemberReport::parse(
            &json!({"lost": [], "slots": [], "trouble": trouble}),
        )),
        problems: Some(Vec::new()),
        checks_wraparound: true,
        poolers: json!([]),
        unreachable: Some([].into()),
        host: Part::Sent(Host {
            disks: Some(Vec::new()),
            ..Host::default()
        }),
        voice: Part::Sent(Voice {
            is_watched: true,
            ..Voice::default()
        }),
        ..Documents::default()
    }))
}

fn patient(cluster: &Cluster) -> Patient<'_> {
    let server = EtcdMember {
        name: "e1".into(),
        urls: Vec::new(),
        is_learner: false,
        status: Ok(EtcdStatus::default()),
    };
    Patient {
        cluster,
        store: Store {
            servers: vec![server],
            ..Store::default()
        },
        open_etcd: Vec::new(),
        agents: MEMBERS.map(|name| (name.into(), agent(None))).into(),
        record_renewed: Some(true),
        notes: Vec::new(),
        certificates: Vec::new(),
        receipts: Vec::new(),
        backups: MEMBERS
            .map(|name| {
                (
                    name.into(),
                    Reply::parse(200, &json!({"leads": name == "a", "check": false})),
                )
            })
            .into(),
    }
}

fn passed(patient: &Patient<'_>) -> BTreeSet<&'static str> {
    let findings = super::all(patient).into_iter();
    findings
        .filter(|finding| finding.level == Level::Ok)
        .map(|finding| finding.check.name())
        .collect()
}

fn passed_with(cluster: &Cluster, name: &str, agent: Agent) -> BTreeSet<&'static str> {
    let mut patient = patient(cluster);
    patient.agents.insert(name.into(), agent);
    passed(&patient)
}

#[tokio::test]
async fn every_check_passes_on_the_healthy_cluster() {
    let findings = super::all(&patient(&cluster()));
    assert!(
        findings.iter().all(|finding| finding.level == Level::Ok),
        "{findings:#?}"
    );
    assert!(
        findings
            .iter()
            .any(|finding| finding.check == Check::Poolers)
    );
}

#[tokio::test]
async fn beside_a_silent_member_only_the_checks_pass_that_do_not_speak_of_it() {
    let (mut cluster, silent) = (cluster(), || Agent::silent("timeout"));
    let of_nobody = BTreeSet::from([
        "local configuration",
        "records in etcd",
        "system identifier",
        "access to etcd",
    ]);
    let of_the_leader = BTreeSet::from(["leader", "lease"]);
    assert_eq!(passed_with(&cluster, "a", silent()), of_nobody);
    assert_eq!(
        passed_with(&cluster, "c", silent()),
        &of_nobody | &of_the_leader
    );
    cluster.etcd_away = Some("timeout".into());
    assert_eq!(
        passed_with(&cluster, "a", silent()),
        ["local configuration"].into()
    );
}

#[tokio::test]
async fn the_advice_to_remove_the_start_timeout_names_its_conditions() {
    let config = json!({"synchronous_mode": "quorum", "primary_start_timeout": 300});
    let cluster = cluster_with([("config", config)]);
    let findings = super::all(&patient(&cluster));
    let advises = |finding: &Finding| {
        finding.check == Check::CrashRecovery && finding.fact.contains("can rejoin automatically")
    };
    assert!(findings.iter().any(advises), "{findings:#?}");
}

#[tokio::test]
async fn an_agent_that_responds_only_to_the_later_request_is_reported() {
    let mut cluster = cluster();
    let entry = cluster
        .view
        .members
        .get_mut(&MemberName::from("b"))
        .unwrap();
    entry.record.state = Some(SILENT.into());
    let findings = super::all(&patient(&cluster));
    let warns = |finding: &Finding| {
        finding.level == Level::Warn && finding.fact.starts_with("the agent of b did not")
    };
    assert!(findings.iter().any(warns), "{findings:#?}");
}

#[tokio::test]
async fn a_member_stays_silent_after_its_key_has_expired() {
    let mut cluster = cluster();
    cluster.view.status.retain_slots.push("d".into());
    assert!(!passed(&patient(&cluster)).contains("machines"));
}

#[tokio::test]
async fn an_unknown_value_and_an_unchecked_database_are_no_evidence() {
    let mut cluster = cluster();
    assert!(!passed_with(&cluster, "b", agent(Some("on_fire"))).contains("machines"));
    cluster
        .profiles
        .entry("b".into())
        .or_default()
        .unchecked_databases = 1;
    assert!(!passed(&patient(&cluster)).contains("next leader"));
}

#[tokio::test]
async fn a_warning_about_one_member_does_not_hide_that_another_has_refused_the_check() {
    use garden_report::rest::preflight::{Problem, Topic};
    let cluster = cluster();
    let mut patient = patient(&cluster);
    let warning = vec![Problem::new(Topic::Journal, "no journal")];
    for (name, problems) in [("a", Some(warning)), ("b", None)] {
        if let Some(Agent::Answers(documents)) = patient.agents.get_mut(&MemberName::from(name)) {
            documents.problems = problems;
        }
    }
    let mut findings = super::all(&patient);
    findings.retain(|finding| finding.check == Check::Prerequisites);
    let levels = Vec::from_iter(findings.iter().map(|finding| finding.level));
    assert_eq!(levels, [Level::Warn, Level::Unchecked]);
}

/// The diagnosis of the cluster whose agents have reported these hosts.
fn with_hosts(cluster: &Cluster, hosts: [Host; 3]) -> garden_report::diagnosis::Diagnosis {
    let mut patient = patient(cluster);
    for (agent, host) in patient.agents.values_mut().zip(hosts) {
        if let Agent::Answers(documents) = agent {
            documents.host = Part::Sent(host);
        }
    }
    patient.diagnosis()
}

fn levels(findings: &[Finding], check: Check) -> Vec<Level> {
    findings
        .iter()
        .filter(|one| one.check == check)
        .map(|one| one.level)
        .collect()
}

#[tokio::test]
async fn the_client_path_fails_only_when_no_proxy_of_a_kind_works() {
    let diagnosis = |stopped: &[&str]| {
        let login = |proxy, address: String| Login {
            proxy,
            error: stopped
                .contains(&address.as_str())
                .then(|| "refused".into()),
            address,
        };
        let host = |name| Host {
            logins: vec![
                login(Proxy::Haproxy, format!("{name}:5000")),
                login(Proxy::Pgbouncer, format!("{name}:6432")),
            ],
            disks: Some(Vec::new()),
            ..Host::default()
        };
        let found = with_hosts(&cluster(), MEMBERS.map(host));
        (levels(&found.findings, Check::ClientPath), found.serves)
    };
    assert_eq!(diagnosis(&[]), (vec![Level::Ok], true));
    assert_eq!(
        diagnosis(&["a:5000", "b:5000"]),
        (vec![Level::Warn; 2], true)
    );
    assert_eq!(
        diagnosis(&["a:6432", "b:6432", "c:6432"]),
        (vec![Level::Fail; 3], false)
    );
}

#[tokio::test]
async fn free_space_is_judged_by_share_and_by_size() {
    for (free, total, level) in [
        (500_u64, 6_000, Level::Warn),
        (700, 6_000, Level::Ok),
        (100_000, 4_000_000, Level::Ok),
        (10, 6_000, Level::Fail),
        (0, 0, Level::Ok),
    ] {
        let disk = Disk {
            path: "/data".into(),
            free: free << 20,
            total: total << 20,
        };
        let hosts = [vec![], vec![disk], vec![]].map(|disks| Host {
            disks: Some(disks),
            ..Host::default()
        });
        assert_eq!(
            levels(&with_hosts(&cluster(), hosts).findings, Check::Machines),
            [level],
            "{free} of {total} MB"
        );
    }
}

#[tokio::test]
async fn without_keys_nothing_is_said_about_them() {
    let mut cluster = cluster();
    cluster.view.initialize = None;
    cluster.config = proto::config::ClusterConfig::default();
    cluster.view.config = proto::dcs::ConfigRecord::Absent;
    cluster.etcd_away = Some("timeout".into());
    let findings = super::all(&patient(&cluster));
    for check in [Check::Identifier, Check::Dynamic, Check::Commits] {
        assert_eq!(levels(&findings, check), [Level::Unchecked], "{check:?}");
    }
}

/// `a` and `b` share a site, and can acknowledge a commit without `c`, which runs this version of Patroni.
fn about_sites(mode: &str, setting: &str, version: &str) -> Vec<Finding> {
    let member = |role, site, version| json!({"state": "running", "role": role, "api_url": "http://host/patroni", "site": site, "version": version});
    let config = json!({"synchronous_mode": mode, "synchronous_cross_site": setting, "postgresql": {"use_pg_rewind": true}});
    let cluster = cluster_with([
        ("config", config),
        ("sync", json!({"leader": "a", "sync_standby": "b"})),
        ("members/a", member("primary", "east", "5.0.0")),
        ("members/b", member("replica", "east", "5.0.0")),
        ("members/c", member("replica", "west", version)),
    ]);
    let mut findings = super::all(&patient(&cluster));
    findings.retain(|finding| finding.check == Check::Sites);
    findings
}

#[tokio::test]
async fn commits_in_one_site_are_a_finding_unless_the_owner_has_chosen_them() {
    const CHOSEN: (Level, &str) = (Level::Ok, "as synchronous_cross_site allows");
    const LACKS: (Level, &str) = (Level::Warn, "Bring back a standby in another site");
    for (mode, setting, version, (level, text)) in [
        ("on", "prefer_local", "5.0.0", CHOSEN),
        ("quorum", "prefer_local", "5.0.0", CHOSEN),
        ("on", "local_only", "5.0.0", CHOSEN),
        ("quorum", "balanced", "5.0.0", CHOSEN),
        ("on", "balanced", "5.0.0", LACKS),
        ("on", "prefer_remote", "5.0.0", LACKS),
        ("on", "any", "4.1.5", (Level::Warn, "=prefer_remote")),
        (
            "on",
            "local_only",
            "4.1.5",
            (Level::Warn, "c runs Patroni 4"),
        ),
    ] {
        let findings = about_sites(mode, setting, version);
        let fits = |one: &Finding| one.level == level && format!("{one:?}").contains(text);
        assert!(
            matches!(findings.as_slice(), [only] if fits(only)),
            "{mode}, {setting}, {version}: {findings:#?}"
        );
    }
}
