//! No check passes without the data of those of whom it speaks.

use super::super::{Agent, Documents, Finding, Level, Patient, Store};
use crate::access::cluster::Cluster;
use garden_client::etcd::{EtcdClient, EtcdMember, EtcdStatus};
use garden_config::EtcdConfig;
use garden_report::findings::Reply;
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
        .map(|finding| finding.check)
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
    assert!(findings.iter().any(|finding| finding.check == "poolers"));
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
        finding.level == Level::Warn && finding.text.starts_with("the agent of b did not")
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
    findings.retain(|finding| finding.check == "prerequisites");
    let levels = Vec::from_iter(findings.iter().map(|finding| finding.level));
    assert_eq!(levels, [Level::Warn, Level::Unchecked]);
}
