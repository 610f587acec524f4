//! `gardenctl doctor`: the security checks, and a change of leader during the checks.

use super::diagnosis::healthy;
use super::usual;
use crate::ctl_support::{Outcome, Stage};
use std::io::{BufRead, BufReader};
use tokio::net::{TcpListener, TcpStream};

/// The level of the first row that contains `text`.
fn level<'o>(outcome: &'o Outcome, text: &str) -> Option<&'o str> {
    let row = outcome.stdout.lines().find(|line| line.contains(text))?;
    row.split('|').nth(1).map(str::trim)
}

/// Makes etcd available at an address of this test's network namespace that is not a loopback address.
async fn expose(stage: &Stage) -> String {
    const HOST: &str = "198.51.100.1";
    let mut ip = std::process::Command::new("ip");
    let added = ip.args(["address", "add", HOST, "dev", "lo"]).status();
    assert!(added.expect("run ip").success());
    let listener = TcpListener::bind((HOST, 0)).await.expect("bind");
    let address = listener.local_addr().expect("bound");
    let port = stage.etcd.servers[0].port;
    tokio::spawn(async move {
        while let Ok((mut client, _)) = listener.accept().await {
            let mut etcd = TcpStream::connect(("127.0.0.1", port)).await.expect("etcd");
            tokio::spawn(
                async move { tokio::io::copy_bidirectional(&mut client, &mut etcd).await },
            );
        }
    });
    address.to_string()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn an_etcd_without_authentication_on_the_network_is_a_failure() {
    const OPEN: &str = "needs neither a password nor a client certificate";
    let stage = usual().await;
    healthy(&stage);
    assert_eq!(level(&stage.gardenctl(&["doctor"], ""), OPEN), None);

    // Credentials in the file do not protect an etcd that does not ask for them.
    let address = expose(&stage).await;
    let config =
        format!("scope: demo\netcd3: {{host: '{address}', username: root, password: x}}\n");
    std::fs::write(stage.file("ctl.yml"), config).expect("written");
    let beside_patroni = stage.gardenctl(&["doctor"], "");
    assert_eq!(
        level(&beside_patroni, OPEN),
        Some("WARN"),
        "{beside_patroni:?}"
    );
    let mut keys = stage.usual();
    for (_, value) in keys
        .iter_mut()
        .filter(|(key, _)| key.starts_with("members/"))
    {
        value.insert_str(1, r#""garden":{"protocol":1,"record":true,"fence":true},"#);
    }
    stage.put(&keys).await;
    let outcome = stage.gardenctl(&["doctor"], "");
    assert_eq!(level(&outcome, OPEN), Some("FAIL"), "{outcome:?}");

    let mut admin = stage.etcd.admin().await;
    admin.user_add("root", "x", None).await.expect("add a user");
    admin.user_grant_role("root", "root").await.expect("grant");
    admin.auth_enable().await.expect("enable");
    let outcome = stage.gardenctl(&["doctor"], "");
    assert_eq!(level(&outcome, "access to etcd"), Some("OK"), "{outcome:?}");

    // An overloaded server accepts the connection, and does not respond in time.
    let silent = TcpListener::bind("198.51.100.1:0").await.expect("bind");
    let silent_address = silent.local_addr().expect("bound").to_string();
    // A server whose name cannot be resolved here may be open, too.
    for other in [silent_address.as_str(), "nowhere.invalid:2379"] {
        let hosts = format!("{address},{other}");
        let config =
            format!("scope: demo\netcd3: {{hosts: '{hosts}', username: root, password: x}}\n");
        std::fs::write(stage.file("ctl.yml"), config).expect("written");
        let outcome = stage.gardenctl(&["doctor"], "");
        assert_eq!(
            level(&outcome, "access to etcd"),
            Some("SKIP"),
            "{other}: {outcome:?}"
        );
    }
}

#[tokio::test]
async fn credentials_in_the_dynamic_configuration_are_named_but_not_shown() {
    let stage = usual().await;
    healthy(&stage);
    let config = r#"{"postgresql":{"authentication":{"superuser":{"password":"hush-hush"}}}}"#;
    stage.put(&stage.usual_but(&[("config", config)])).await;
    let outcome = stage.gardenctl(&["doctor"], "");
    let text = "postgresql.authentication in the dynamic configuration has no effect";
    assert_eq!(level(&outcome, text), Some("WARN"), "{outcome:?}");
    assert!(!outcome.stdout.contains("hush-hush"), "{outcome:?}");
}

#[test]
fn doctor_names_the_new_leader_after_a_change_during_the_checks() {
    let runtime = tokio::runtime::Runtime::new().expect("a runtime");
    let stage = runtime.block_on(usual());
    healthy(&stage);
    let slow = std::net::TcpListener::bind(("127.0.0.1", 0)).expect("bind");
    let address = slow.local_addr().expect("bound");
    let member = format!(r#"{{"api_url":"http://{address}/patroni","state":"running"}}"#);
    runtime.block_on(stage.put(&stage.usual_but(&[("members/gd-c", &member)])));
    let promoted = stage.usual_but(&[("leader", "gd-b")]);
    let said = std::thread::scope(|scope| {
        let doctor = scope.spawn(|| stage.gardenctl(&["doctor"], ""));
        for stream in slow.incoming().flatten() {
            let mut request = String::new();
            let _ = BufReader::new(&stream).read_line(&mut request);
            if request.starts_with("GET /garden ") {
                runtime.block_on(stage.put(&promoted));
                break;
            }
        }
        drop(slow);
        doctor.join().expect("it ends").stdout
    });
    assert!(
        said.contains("gd-b leads and its PostgreSQL runs"),
        "{said}"
    );
}

/// A library for `LD_PRELOAD` that slowly resolves every name to the address of [`expose`].
const SLOW_RESOLVER: &str = r#"
#define _GNU_SOURCE
#include <dlfcn.h>
#include <unistd.h>
int getaddrinfo(const char *host, const char *service, const void *hints, void *found) {
    sleep(2);
    return ((__typeof__(&getaddrinfo)) dlsym(RTLD_NEXT, "getaddrinfo"))("198.51.100.1", service, hints, found);
}"#;

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_slow_name_server_does_not_hide_an_open_etcd() {
    let stage = usual().await;
    healthy(&stage);
    let address = expose(&stage).await;
    let (_, port) = address.split_once(':').expect("a port");
    let config = format!("scope: demo\netcd3: {{host: 'store.test:{port}'}}\n");
    std::fs::write(stage.file("ctl.yml"), config).expect("written");
    let library = stage.file("slow.so").display().to_string();
    let built = stage.run(
        "cc",
        &["-shared", "-fPIC", "-xc", "-", "-o", &library],
        SLOW_RESOLVER,
    );
    assert_eq!(built.code, Some(0), "{built:?}");
    let preload = format!("LD_PRELOAD={library}");
    let outcome = stage.run(
        "env",
        &[&preload, env!("CARGO_BIN_EXE_gardenctl"), "doctor"],
        "",
    );
    assert_eq!(
        level(&outcome, "access to etcd"),
        Some("WARN"),
        "{outcome:?}"
    );
}
