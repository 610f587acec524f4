use super::*;
use crate::config::OwnChoices;
use crate::core::judge::{failsafe, protocol};
use crate::core::seen::Remembered;
use crate::dcs::{Entry, Snapshot, Txn};
use crate::ids::{LeaseId, Revision};
use serde_json::json;

/// The keys of a cluster that `a` leads.
#[derive(Clone)]
struct Keys(Snapshot);

fn member(choices: &[&str]) -> Value {
    json!({"api_url": "http://host/patroni", "state": "running", "replication_state": "streaming",
        "garden": protocol::capabilities(), "garden_choices": choices})
}

fn released() -> Value {
    let mut record = member(&[]);
    record["garden"] = json!({"protocol": 1, "record": true, "fence": true});
    record
}

fn patroni() -> Value {
    let mut record = member(&[]);
    record["garden"] = Value::Null;
    record
}

fn cluster(config: Value, standbys: &[Value]) -> Keys {
    let keys = Keys(Snapshot::default()).with("config", &config);
    let keys = keys
        .with("leader", &"a".into())
        .with("members/a", &member(&[]));
    let named = ["members/b", "members/c", "members/d"].iter().zip(standbys);
    named.fold(keys, |keys, (key, record)| keys.with(key, record))
}

impl Keys {
    fn with(mut self, key: &str, value: &Value) -> Self {
        let entry = Entry {
            value: value.as_str().map_or(value.to_string(), str::to_owned),
            lease: LeaseId(1),
            created: Revision(1),
            modified: Revision(self.0.revision.0 + 1),
        };
        self.0.apply_put(key, entry);
        self
    }

    fn without(mut self, key: &str) -> Self {
        self.0.entries.remove(key);
        self
    }

    fn synchronous(self) -> Self {
        self.with("sync", &json!({"leader": "a", "sync_standby": "b"}))
    }

    fn commit(mut self, txn: &Txn) -> Self {
        assert!(txn.when.iter().all(|compare| self.0.holds(compare)));
        self.0
            .apply_own(txn, LeaseId(1), Revision(self.0.revision.0 + 1));
        self
    }

    /// After the leader has updated `/joined`.
    fn listed(self) -> Self {
        match joined::update(&self.view(), &self.config(), &"a".into()) {
            Some(txn) => self.commit(&txn),
            None => self,
        }
    }

    fn view(&self) -> ClusterView {
        ClusterView::read(&self.0)
    }

    fn config(&self) -> ClusterConfig {
        let view = self.view();
        of_view(&view).unwrap_or_else(|| in_force(ClusterConfig::default(), &view))
    }

    fn outlook(&self) -> Outlook {
        outlook(&self.config(), &self.view())
    }

    fn is_strict(&self) -> bool {
        self.config().synchronous_mode_strict
    }
}

fn settings(dynamic: &Value) -> Settings {
    let all = json!({"me": "a", "scope": "s", "version": "4.1.4", "conn_url": "", "api_url": "", "tags": {},
        "cluster": ClusterConfig::parse(dynamic.as_object().expect("an object")), "dynamic": dynamic,
        "can_bootstrap": true, "can_clone_without_leader": false, "use_pg_rewind": false,
        "wipe_on_rewind_failure": false, "wipe_on_divergence": false, "has_pre_promote": false,
        "watchdog_required": false, "conf_generation": 1});
    serde_json::from_value(all).expect("settings")
}

fn parameter(name: &str, value: Value) -> Value {
    json!({"postgresql": {"parameters": {name: value}}})
}

fn three() -> Keys {
    let standbys = [member(&[]), member(&[])];
    cluster(json!({"synchronous_mode": "quorum"}), &standbys).synchronous()
}

#[test]
fn quorum_is_due_unless_the_owner_has_chosen_otherwise() {
    use Outlook::{Chosen, Declined, Due, NoFitStandby, StandbyCluster};
    let (names, lowered) = (Declined(Choice::OwnNames), Declined(Choice::LoweredCommit));
    let fit = || vec![member(&[])];
    for (config, standbys, expected) in [
        (json!({}), vec![], Due),
        (json!({"synchronous_mode": null}), fit(), Due),
        (json!({"synchronous_mode": false}), fit(), Chosen),
        (json!({"synchronous_mode": "off"}), fit(), Chosen),
        (
            json!({"standby_cluster": {"host": "far"}}),
            fit(),
            StandbyCluster,
        ),
        (
            parameter("Synchronous_Standby_Names", json!("x")),
            fit(),
            names.clone(),
        ),
        (
            parameter("synchronous_standby_names", json!("")),
            fit(),
            Due,
        ),
        (
            parameter("synchronous_commit", json!(false)),
            fit(),
            lowered.clone(),
        ),
        (
            parameter("synchronous_commit", json!("Local")),
            fit(),
            lowered.clone(),
        ),
        (
            parameter("synchronous_commit", json!("remote_write")),
            fit(),
            Due,
        ),
        (json!({}), vec![member(&["own_names"])], names),
        (
            json!({}),
            vec![member(&[]), member(&["lowered_commit"])],
            lowered,
        ),
        (
            json!({}),
            vec![
                member(&["no_sync"]),
                member(&["no_failover"]),
                member(&["delayed"]),
            ],
            NoFitStandby,
        ),
        (
            json!({}),
            vec![member(&["no_sync"]), member(&["of_a_later_version"])],
            Due,
        ),
    ] {
        assert_eq!(
            cluster(config.clone(), &standbys).outlook(),
            expected,
            "{config} {standbys:?}"
        );
    }
    let witness_away = cluster(json!({}), &[member(&["no_failover"])]).listed();
    assert_eq!(witness_away.without("members/b").outlook(), NoFitStandby);
}

#[test]
fn quorum_waits_for_each_member_that_may_read_a_missing_key_as_off() {
    let b = Outlook::Waits(vec!["b".into()]);
    for older in [released(), patroni()] {
        let mixed = cluster(json!({}), &[older, member(&[])]).listed();
        assert_eq!(mixed.outlook(), b);
        assert_eq!(mixed.clone().without("members/b").outlook(), b);
        let upgraded = mixed.with("members/b", &member(&[])).listed();
        assert_eq!(upgraded.without("members/b").outlook(), Outlook::Due);
    }
    for (key, value) in [
        ("failsafe", json!({"a": "url", "b": "url"})),
        ("status", json!({"retain_slots": ["a", "b"]})),
        ("members/b", json!("garbage")),
    ] {
        assert_eq!(
            cluster(json!({}), &[]).with(key, &value).outlook(),
            b,
            "{key}"
        );
    }
}

#[test]
fn the_standbys_are_kept_when_the_key_disappears() {
    let mode = |keys: Keys, config: Value| keys.with("config", &config).config().synchronous_mode;
    assert_eq!(mode(three(), json!({})), SyncMode::Quorum);
    let absent = three().with("failsafe", &json!({"d": "url"}));
    assert_eq!(mode(absent, json!({})), SyncMode::Quorum);
    assert_eq!(
        mode(three().without("leader").without("members/a"), json!({})),
        SyncMode::Quorum
    );
    assert_eq!(mode(three().without("sync"), json!({})), SyncMode::Off);
    assert_eq!(
        mode(three(), json!({"synchronous_mode": false})),
        SyncMode::Off
    );
    assert_eq!(
        mode(three(), parameter("synchronous_standby_names", json!("x"))),
        SyncMode::Off
    );
    assert_eq!(
        mode(three().with("members/c", &patroni()), json!({})),
        SyncMode::Off
    );
}

#[test]
fn strict_mode_is_implied_from_three_members_until_one_is_forgotten() {
    let alone = three()
        .listed()
        .without("members/b")
        .without("members/c")
        .listed();
    assert!(alone.is_strict());
    assert_eq!(absent(&alone.view()).count(), 2);
    let forget = failsafe::forget(&alone.view(), &"c".into()).expect("a transaction");
    assert!(!alone.clone().commit(&forget).listed().is_strict());
    for (config, expected) in [
        (json!({"synchronous_mode": true}), true),
        (
            json!({"synchronous_mode": true, "failsafe_mode": false}),
            true,
        ),
        (
            json!({"synchronous_mode": true, "synchronous_mode_strict": false}),
            false,
        ),
        (
            json!({"synchronous_mode": true, "synchronous_node_count": 0}),
            false,
        ),
        (
            json!({"synchronous_mode": true, "standby_cluster": {"host": "far"}}),
            false,
        ),
        (json!({"synchronous_mode": false}), false),
    ] {
        assert_eq!(
            alone.clone().with("config", &config).listed().is_strict(),
            expected,
            "{config}"
        );
    }
    assert!(
        !alone.with("members/a", &patroni()).is_strict(),
        "its leader does not imply it"
    );
}

#[test]
fn only_members_that_could_confirm_commits_count_for_strict_mode() {
    let mut cloning = member(&[]);
    (cloning["state"], cloning["replication_state"]) = (json!("creating replica"), Value::Null);
    let mut leaving = member(&[]);
    leaving["tags"] = json!({"nosync": true, "sync_priority": 0});
    for (third, expected) in [
        (member(&["no_failover"]), true),
        (leaving, true),
        (member(&["no_sync"]), false),
        (member(&["delayed"]), false),
        (member(&["cascaded"]), false),
        (cloning, false),
        (released(), false),
    ] {
        assert_eq!(
            three().with("members/c", &third).listed().is_strict(),
            expected,
            "{third}"
        );
    }
    assert!(
        !three().without("sync").listed().is_strict(),
        "commits would block at once"
    );
}

#[test]
fn an_outdated_leader_does_not_list_a_forgotten_member_again() {
    let before = three();
    let txn = joined::update(&before.view(), &before.config(), &"a".into()).expect("a write");
    let after = before.without("members/c");
    assert!(!txn.when.iter().all(|compare| after.0.holds(compare)));
    assert!(
        three()
            .with("joined", &"garbage".into())
            .listed()
            .is_strict()
    );
}

#[test]
fn an_agent_that_starts_without_etcd_remembers_strict_mode() {
    let s = settings(&json!({"synchronous_mode": "quorum"}));
    let known = Remembered {
        scope: s.scope.clone(),
        listed: [(s.me.clone(), s.api_url.clone())].into(),
        joined: joined::current(&three().view()),
        ..Remembered::default()
    };
    let o = Observation {
        remembered: Some(Box::new(known)),
        ..Observation::default()
    };
    assert!(changed(&o, &s).is_some_and(|config| config.synchronous_mode_strict));
}

#[test]
fn a_cluster_that_has_lost_its_standby_is_not_single() {
    let single = |keys: Keys| is_single(&keys.config(), &keys.view());
    assert!(single(cluster(json!({}), &[]).listed()));
    assert!(!single(
        cluster(json!({}), &[member(&[])])
            .listed()
            .without("members/b")
    ));
    let chosen = json!({"synchronous_mode": true, "synchronous_mode_strict": false});
    let listed = |members: Value| cluster(chosen.clone(), &[]).with("failsafe", &members);
    assert!(single(listed(json!({"a": "url"}))));
    assert!(!single(listed(json!({"a": "url", "b": "url"}))));
    assert!(
        !single(cluster(chosen, &[])),
        "no list shows absent members"
    );
}

#[test]
fn a_new_cluster_with_a_site_prefers_remote_standbys_unless_its_file_says_otherwise() {
    let first = |dynamic: Value| {
        let site = Some("east".into());
        first_document(&Settings {
            site,
            ..settings(&dynamic)
        })["synchronous_cross_site"]
            .clone()
    };
    assert_eq!(first(json!({})), "prefer_remote");
    assert_eq!(first(json!({"synchronous_cross_site": "any"})), "any");
}

#[test]
fn a_new_cluster_gets_quorum_and_rewinds_unless_its_file_says_otherwise() {
    let first = |dynamic: Value, own: OwnChoices| {
        Value::Object(first_document(&Settings {
            own,
            ..settings(&dynamic)
        }))
    };
    let both = json!({"synchronous_mode": "quorum", "postgresql": {"use_pg_rewind": true}, "garden": {"auto_reinit": true}});
    assert_eq!(first(json!({}), OwnChoices::default()), both);
    assert_eq!(
        first(
            json!({"synchronous_mode": null, "postgresql": null}),
            OwnChoices::default()
        ),
        both
    );
    let neither = json!({"synchronous_mode": false, "postgresql": {"use_pg_rewind": false}, "garden": {"auto_reinit": false}});
    assert_eq!(first(neither.clone(), OwnChoices::default()), neither);
    let local = OwnChoices {
        commits: [Choice::OwnNames].into(),
        no_rewind: true,
    };
    assert_eq!(
        first(json!({}), local),
        json!({"garden": {"auto_reinit": true}})
    );
    let lowered = first(
        parameter("synchronous_commit", json!("off")),
        OwnChoices::default(),
    );
    assert_eq!(lowered.get("synchronous_mode"), None);
}

#[test]
fn a_member_that_abstains_for_a_procedure_has_made_no_choice() {
    let mut tags = Tags::default();
    tags.abstain();
    assert_eq!(Choice::of_tags(&tags).count(), 0);
}

#[test]
fn quorum_needs_two_members_that_can_replace_each_other() {
    let (nosync, mut cascaded) = (member(&["no_sync"]), member(&["cascaded"]));
    cascaded["tags"] = json!({"replicatefrom": "b"});
    let pair = cluster(json!({}), std::slice::from_ref(&nosync));
    let switched = pair.clone().with("leader", &"b".into());
    let relay = cluster(json!({}), &[nosync, cascaded.clone()]);
    let chain = cluster(json!({}), &[member(&[]), cascaded]);
    for (keys, outlook, excluded) in [
        (pair, Outlook::NoFitStandby, true),
        (switched, Outlook::NoFitStandby, false),
        (relay, Outlook::NoFitStandby, true),
        (chain, Outlook::Due, false),
    ] {
        assert_eq!(
            (keys.outlook(), tags_exclude_all_standbys(&keys.view())),
            (outlook, excluded)
        );
    }
    let tags = Tags(
        [("replicatefrom".to_owned(), json!("b"))]
            .into_iter()
            .collect(),
    );
    assert!(Choice::of_tags(&tags).eq([Choice::Cascaded]));
}
