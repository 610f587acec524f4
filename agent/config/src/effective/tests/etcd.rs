//! Selection of the DCS section and its endpoints.

use super::{local, warnings};
use crate::{EtcdConfig, EtcdSection};
use serde_json::{Map, json};

#[test]
fn etcd_credentials_alone_in_the_environment_are_left_unread() {
    let user = ("PATRONI_ETCD3_USERNAME", "root");
    let (config, notes) = local("", &[user])
        .effective(&Map::new())
        .expect("effective");
    assert_eq!(config.etcd.username, None);
    assert_eq!(notes.len(), 1, "{notes:?}");
    let more = [user, ("PATRONI_ETCD3_PROTOCOL", "https")];
    let (config, _) = local("", &more).effective(&Map::new()).expect("effective");
    assert_eq!(config.etcd.username.as_deref(), Some("root"));
    assert_eq!(
        config.etcd.endpoints,
        ["https://127.0.0.1:2379", "https://b:2379"]
    );
}

#[test]
fn other_stores_are_refused_by_name() {
    for (more, word) in [
        ("consul: {host: a}", "consul"),
        ("{etcd3: null, kubernetes: {}}", "kubernetes"),
        ("{etcd3: null, raft: {}}", "raft"),
    ] {
        let error = local(more, &[])
            .effective(&Map::new())
            .expect_err(more)
            .to_string();
        assert!(error.contains(word), "{more}: {error}");
    }
    // Patroni also prefers `etcd3` to `kubernetes`.
    let notes = warnings(&local("kubernetes: {labels: {}}", &[]), json!({}));
    assert!(
        notes.iter().any(|n| n.contains("kubernetes is ignored")),
        "{notes:?}"
    );
}

/// With an `etcd` section Patroni uses the v2 API. The agent uses the v3 API on the same endpoints.
#[test]
fn endpoints_of_an_etcd_section_are_used_through_v3() {
    let keys = "{hosts: [x, 'y:1'], protocol: https, username: u, password: p, use_proxies: on, cacert: /ca}";
    let v3 = local(&format!("etcd3: {keys}"), &[]).effective(&Map::new());
    let v3 = v3.expect("effective").0.etcd;
    assert_eq!(v3.endpoints, ["https://x:2379", "https://y:1"]);
    for more in ["", "etcd3: null"] {
        let (config, notes) = local(&format!("etcd: {keys}\n{more}"), &[])
            .effective(&Map::new())
            .expect("effective");
        let expected = EtcdConfig {
            section: EtcdSection::V2,
            ..v3.clone()
        };
        assert_eq!(config.etcd, expected, "{more}");
        assert_eq!(notes.len(), 1, "{notes:?}");
        assert!(notes.concat().contains("etcd's v3 API"), "{notes:?}");
    }
}

#[test]
fn endpoints_that_are_run_together_are_refused_with_their_key() {
    for hosts in [
        "'127.0.0.1:2379 localhost:2379'",
        "['a:2379,b:2379']",
        "[\"'a:1'\"]",
    ] {
        let error = local(&format!("etcd3: {{hosts: {hosts}}}"), &[])
            .effective(&Map::new())
            .expect_err(hosts)
            .to_string();
        assert!(error.contains("etcd3.hosts: expected a list"), "{error}");
    }
    let env = [("PATRONI_ETCD3_HOSTS", "a:1 b:1")];
    let error = local("", &env).effective(&Map::new()).expect_err("a blank");
    assert!(
        error
            .to_string()
            .starts_with("PATRONI_ETCD3_HOSTS: etcd3.hosts"),
        "{error}"
    );
}

#[test]
fn without_a_store_the_message_is_patronis() {
    let error = local("etcd3: null", &[])
        .effective(&Map::new())
        .expect_err("no store")
        .to_string();
    assert!(
        error.starts_with(
            "Can not find suitable configuration of distributed configuration store\n"
        ),
        "{error}"
    );
}
