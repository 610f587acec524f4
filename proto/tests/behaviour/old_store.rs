//! The configuration is Patroni's section `etcd`, whose v2 store may hold the cluster.

use crate::fixture::*;

fn rule(scene: &Fixture) -> String {
    scene.decide().0.reason.rule().to_owned()
}

fn led_by(leader: Option<&str>) -> impl Fn(&mut Fixture) + use<> {
    let leader = leader.map(Into::into);
    move |scene| {
        scene.o.dcs.old_store = OldStore::Cluster {
            leader: leader.clone(),
        }
    }
}

/// A member without data, and an empty v3 store.
fn newcomer() -> Fixture {
    let mut scene = scene("node2", json!({}), json!({})).down();
    scene.keys.clear();
    scene.o.postgres.data_dir = DataDir::Empty;
    scene.o.postgres.control = None;
    scene.m = Memory::default();
    scene
}

#[test]
fn no_second_cluster_is_made_beside_one_in_the_old_store() {
    assert_eq!(rule(&newcomer()), "bootstrap-race");
    let unread = newcomer().with(|scene| scene.o.dcs.old_store = OldStore::Unread);
    assert_eq!(rule(&unread), "wait-v2");
    for leader in [Some("node1"), Some("node2"), None] {
        let lives = newcomer().with(led_by(leader));
        let (decision, _) = lives.decide();
        assert_eq!(decision.reason.rule(), "lives-in-v2", "{leader:?}");
        let jobs = decision
            .actions
            .iter()
            .filter(|action| matches!(action, Action::Start(_)));
        assert_eq!(jobs.count(), 0, "{leader:?}");
    }
}

/// The members are migrated one by one during a pause, and the pause was ended too early.
#[test]
fn a_migrated_standby_does_not_lead_while_the_leader_is_in_the_v2_store() {
    let moved = scene("node2", json!({}), json!({})).key("leader", None);
    assert!(rule(&moved).starts_with("race"), "{}", rule(&moved));
    assert_eq!(
        rule(&moved.clone().with(led_by(Some("node1")))),
        "lives-in-v2"
    );
    // After the leader's own migration, the v2 leader key names it until it expires, or was deleted at shutdown.
    for leader in [Some("node2"), None] {
        let last = moved.clone().with(led_by(leader));
        assert!(
            rule(&last).starts_with("race"),
            "{leader:?}: {}",
            rule(&last)
        );
    }
    // A migrated cluster does not wait for an unreadable v2 store.
    let unread = moved.with(|scene| scene.o.dcs.old_store = OldStore::Unread);
    assert!(rule(&unread).starts_with("race"), "{}", rule(&unread));
    let led = scene("node2", json!({}), json!({})).with(led_by(Some("node1")));
    assert_eq!(rule(&led), "following");
}

#[test]
fn no_cluster_is_created_until_the_addresses_are_known_to_be_one_etcd() {
    use proto::core::seen::EtcdAddresses::{One, Split, Uncompared};
    let addresses = String::from("a has other keys than b");
    for (found, expected, claims) in [
        (One, "bootstrap-race", true),
        (Uncompared, "bootstrap-race", false),
        (Split { addresses }, "etcd-split", false),
    ] {
        let mut scene = newcomer();
        scene.o.dcs.addresses = found;
        let (decision, _) = scene.decide();
        let claim = |action: &Action| action.task() == Some(proto::core::seen::Task::Initialize);
        assert_eq!(decision.reason.rule(), expected);
        assert_eq!(decision.actions.iter().any(claim), claims, "{expected}");
    }
}
