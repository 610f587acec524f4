//! The hints that gardenctl adds to Patroni's error messages, and the actions that it refuses.

use super::usual;
use garden_client::etcd::EtcdClient;
use proto::dcs::txn::TxnOutcome;
use proto::dcs::{Key, Keyspace, Op, Txn};
use std::fs::File;
use std::io::{BufRead, BufReader};
use std::os::fd::FromRawFd;
use std::process::{Command, Stdio};
use std::ptr::{null, null_mut};
use std::time::Duration;

#[tokio::test]
async fn an_error_comes_with_a_hint() {
    let stage = usual().await;
    std::fs::write(stage.file("empty.yml"), "{}\n").expect("write");
    let empty = stage.file("empty.yml").display().to_string();
    let refusal = "candidate name does not match with sync_standby";
    stage.agents.answer("", "POST /switchover", 412, refusal);
    let file = "-c FILE or set PATRONICTL_CONFIG_FILE";
    for (args, advice) in [
        (&["-c", &empty, "list"][..], file),
        (&["-c", &empty, "topology"], file),
        (&["-c", &empty, "doctor"], file),
        (&["-c", &empty, "list", "demo"], file),
        (
            &["restart", "demo", "gd-x", "--force"],
            "gd-x is not a member; members: gd-a, gd-b, gd-c",
        ),
        (
            &["switchover", "--candidate", "gd-c", "--force"],
            "gd-c is not synchronous: only gd-b can take over",
        ),
    ] {
        let outcome = stage.gardenctl(args, "");
        assert!(outcome.stderr.contains(advice), "{args:?}: {outcome:?}");
    }
}

#[tokio::test]
async fn an_error_sends_no_control_sequences_to_the_terminal() {
    let stage = usual().await;
    let outcome = stage.gardenctl(&["explain", "a\x1b[2Jb"], "");
    assert!(outcome.stderr.contains("is not a member"), "{outcome:?}");
    assert!(!outcome.stderr.contains('\x1b'), "{outcome:?}");
}

/// With `namespace: /service/demo`, a cluster has its keys below those of the cluster `demo`.
#[tokio::test]
async fn remove_leaves_other_clusters_below_the_same_name_alone() {
    let stage = usual().await;
    let keyspace = Keyspace::new("service/demo", "shop");
    let other = EtcdClient::open(&stage.etcd.config(), keyspace).expect("a connection");
    let put = Txn::always(vec![Op::put(
        Key::Initialize,
        String::from("7268616322854375443"),
    )]);
    let outcome = other.commit(&put, Duration::from_secs(15)).await;
    assert!(matches!(outcome, TxnOutcome::Committed(_)), "{outcome:?}");
    let remove = || stage.gardenctl(&["remove", "demo"], "demo\nYes I am aware\ngd-a\n");
    let outcome = remove();
    assert!(
        stage.value("shop/initialize").await.is_some(),
        "{outcome:?}"
    );
    assert_eq!(outcome.code, Some(1));
    assert!(outcome.stderr.contains("below demo: shop"), "{outcome:?}");

    // A member named `config` must not be mistaken for a nested cluster.
    stage
        .put(&stage.usual_but(&[("members/config", "{}")]))
        .await;
    assert_eq!(remove().code, Some(0));
    assert!(stage.snapshot().await.entries.is_empty());
}

#[tokio::test]
async fn the_doctor_names_slots_that_fill_the_disk() {
    let stage = usual().await;
    super::diagnosis::healthy(&stage);
    let words = r#"{"rule": "leading", "slots": [
        {"name": "forgotten", "active": false, "kept_bytes": 2147483648},
        {"name": "too_late", "active": false, "lost": true},
        {"name": "fine_in_use", "active": true, "kept_bytes": 2147483648},
        {"name": "fine_small", "active": false, "kept_bytes": 1000}]}"#;
    stage.agents.answer("gd-a", "GET /garden", 200, words);
    let said = stage.gardenctl(&["doctor"], "").stdout;
    for line in [
        "forgotten on gd-a is not in use and keeps 2048 MB of WAL",
        "too_late on gd-a has lost WAL",
    ] {
        assert!(said.contains(line), "{said}");
    }
    assert!(!said.contains("fine_"), "{said}");
}

#[tokio::test]
async fn the_doctor_names_slots_that_a_failover_would_lose_and_a_paused_replay() {
    let stage = usual().await;
    super::diagnosis::healthy(&stage);
    let leader = r#"{"rule": "leading", "slots": [
        {"name": "stray", "active": true, "logical": true, "owner": "unknown"},
        {"name": "uncopied", "active": true, "logical": true, "owner": "cluster"},
        {"name": "fine_copied", "active": true, "logical": true, "failover": true, "owner": "postgresql"},
        {"name": "fine_ignored", "active": true, "logical": true, "owner": "operator"}]}"#;
    let standby = r#"{"rule": "following", "status": {"xlog": {"paused": true}},
        "slots": [{"name": "fine_copied", "logical": true, "owner": "postgresql"}]}"#;
    stage.agents.answer("gd-a", "GET /garden", 200, leader);
    stage.agents.answer("gd-b", "GET /garden", 200, standby);
    let said = stage.gardenctl(&["doctor"], "").stdout;
    for line in [
        "stray on gd-a is in neither slots nor ignore_slots",
        "uncopied is not on gd-b yet",
        "gd-b: WAL replay is paused",
    ] {
        assert!(said.contains(line), "{said}");
    }
    assert!(!said.contains("fine_"), "{said}");
    let said = stage.gardenctl(&["explain", "gd-b"], "").stdout;
    assert!(said.contains("WAL replay is paused"), "{said}");
}

/// The leader is then a Patroni whose lock the agents cannot see, so `resume` could give a second primary.
#[tokio::test]
async fn no_refusal_hints_at_resume_during_a_migration_from_the_v2_store() {
    let stage = usual().await;
    let ours = format!(
        r#"{{"api_url":"{}","state":"running","role":"replica","garden":{{"protocol":1,"record":true,"fence":true}}}}"#,
        stage.agents.api_url("gd-b")
    );
    let changes = [("config", r#"{"pause":true}"#), ("members/gd-b", &ours)];
    stage.put(&stage.usual_but(&changes)).await;
    for (rule, is_moving) in [("paused-following", false), ("lives-in-v2", true)] {
        let report = format!(r#"{{"rule": "{rule}"}}"#);
        stage.agents.answer("gd-b", "GET /garden", 200, &report);
        for line in [
            "roll",
            "restart demo --force --scheduled 2099-01-01",
            "switchover --force --candidate gd-b --scheduled 2099-01-01",
            "list",
            "explain",
            "doctor",
        ] {
            let outcome = stage.gardenctl(&Vec::from_iter(line.split(' ')), "");
            let said = format!("{}{}", outcome.stdout, outcome.stderr);
            let hints = (
                said.contains("gardenctl resume"),
                said.contains("`migrate-node` does"),
            );
            assert_eq!(hints, (!is_moving, is_moving), "{line}: {said}");
        }
    }
}

/// The default leader lease is shorter than Patroni's, so machines that freeze during snapshots may see new failovers.
#[tokio::test]
async fn doctor_warns_a_patroni_cluster_of_the_shorter_lease() {
    let stage = usual().await;
    super::diagnosis::healthy(&stage);
    for (config, told) in [
        (r#"{"ttl":60}"#, true),
        (r#"{"ttl":60,"garden":{"patience":"30s"}}"#, false),
        (r#"{"ttl":60,"garden":{"record_lease":false}}"#, false),
    ] {
        stage.put(&stage.usual_but(&[("config", config)])).await;
        let said = stage.gardenctl(&["doctor"], "").stdout;
        assert_eq!(said.contains("although ttl is 60 s"), told, "{said}");
    }
}

/// A leader may be healthy although its agent is unreachable, and a standby may have commits that a reinitialization
/// destroys.
#[tokio::test]
async fn doctor_draws_no_conclusions_from_missing_information() {
    let stage = usual().await;
    super::diagnosis::healthy(&stage);
    let quiet = r#"{"v":1,"epoch":3,"owner":"gd-a","session":"s","seq":7,"state":"held","l_ms":5000,
        "w_ms":71000,"challenge_ms":5600,"members":["gd-a","gd-b","gd-c"]}"#;
    stage.put(&stage.usual_but(&[("record", quiet)])).await;
    let old = r#"{"state": "running", "role": "replica", "timeline": 4}"#;
    stage.agents.answer("gd-c", "GET /patroni", 200, old);
    let said = stage.gardenctl(&["doctor"], "").stdout;
    assert!(said.contains("gd-c is on timeline 4"), "{said}");
    assert!(!said.contains("reinit"), "{said}");
    // Now the agent responds, but reports no lease.
    assert!(said.contains("gd-a has not renewed"), "{said}");
    for request in ["GET /patroni", "GET /garden"] {
        stage.agents.answer("gd-a", request, 0, "");
    }
    let said = stage.gardenctl(&["doctor"], "").stdout;
    assert!(said.contains("the agent of gd-a does not answer"), "{said}");
    assert!(!said.contains("has not renewed"), "{said}");
}

const HELD: &str = r#"{"v":1,"epoch":3,"owner":"gd-a","session":"s","seq":7,"state":"held","l_ms":5000,
    "w_ms":71000,"challenge_ms":5600,"members":["gd-a","gd-b","gd-c"]}"#;

/// After etcd has stalled for `ttl`, the keys that are attached to leases are missing for some seconds.
#[tokio::test]
async fn a_leader_whose_keys_have_expired_is_still_the_leader() {
    let stage = usual().await;
    super::diagnosis::healthy(&stage);
    let url = |name| stage.agents.api_url(name);
    let list = serde_json::json!({ "gd-a": url("gd-a"), "gd-b": url("gd-b") }).to_string();
    for gone in [&["leader"][..], &["leader", "members/"], &["members/"]] {
        let mut keys = stage.usual_but(&[("record", HELD), ("failsafe", &list)]);
        keys.retain(|(key, _)| !gone.iter().any(|prefix| key.starts_with(prefix)));
        stage.put(&keys).await;
        for left in [4000, 0] {
            let status = r#"{"state": "running", "role": "primary", "timeline": 5}"#;
            let words = format!(
                r#"{{"rule": "leading", "lease_remaining_ms": {left}, "status": {status}}}"#
            );
            stage.agents.answer("gd-a", "GET /garden", 200, &words);
            let said = stage.gardenctl(&["doctor", "--all"], "").stdout;
            let leads = said.contains("gd-a leads and its PostgreSQL runs");
            assert_eq!(leads, left > 0, "{gone:?}: {said}");
            assert!(!(leads && said.contains("stop its PostgreSQL")), "{said}");
        }
    }
}

/// "This cluster has no leader" would make people force a failover.
#[tokio::test]
async fn a_switchover_waits_for_the_keys_of_a_leader_that_has_its_lease() {
    let stage = usual().await;
    let list = serde_json::json!({ "gd-a": stage.agents.api_url("gd-a") }).to_string();
    let all = stage.usual_but(&[("record", HELD), ("failsafe", &list)]);
    let mut lapsed = all.clone();
    lapsed.retain(|(key, _)| key != "leader" && !key.starts_with("members/"));
    stage.put(&lapsed).await;
    let switchover = ["switchover", "--force"];
    for (left, expected) in [(0, "has no leader"), (4000, "gd-a leads, but has not")] {
        let words = format!(r#"{{"lease_remaining_ms": {left}}}"#);
        stage.agents.answer("gd-a", "GET /garden", 200, &words);
        let said = stage.gardenctl(&switchover, "");
        assert!(said.stderr.contains(expected), "{}", said.stderr);
        assert_eq!(said.code, Some(1));
    }

    stage.agents.answer("gd-a", "POST /switchover", 200, "done");
    let mut waiting = Command::new(env!("CARGO_BIN_EXE_gardenctl"))
        .env("PATRONICTL_CONFIG_FILE", stage.file("ctl.yml"))
        .env("XDG_CACHE_HOME", stage.file("cache"))
        .args(switchover)
        .stdout(Stdio::null())
        .stderr(Stdio::piped())
        .spawn()
        .expect("gardenctl");
    let mut notes = BufReader::new(waiting.stderr.take().expect("piped")).lines();
    assert!(notes.any(|line| line.is_ok_and(|line| line.contains("waiting for the members"))));
    stage.put(&all).await;
    assert!(waiting.wait().expect("it ends").success());
    let asked = stage.agents.asked().join("\n");
    assert!(asked.contains("POST /switchover"), "{asked}");
}

/// The output of a repeated `query` serves as a log, so earlier results must stay visible.
#[tokio::test]
async fn on_a_terminal_list_clears_the_screen_and_query_does_not() {
    let stage = usual().await;
    for (command, each, clears) in [
        ("list", "Member", true),
        ("query -m nobody -c x", "No connection", false),
    ] {
        let (screen, device) = terminal();
        let mut child = Command::new(env!("CARGO_BIN_EXE_gardenctl"))
            .env("PATRONICTL_CONFIG_FILE", stage.file("ctl.yml"))
            .env("XDG_CACHE_HOME", stage.file("cache"))
            .args(command.split(' ').chain(["-w", "0.05"]))
            .stdout(device)
            .spawn()
            .expect("gardenctl");
        let mut screen = BufReader::new(screen);
        let mut shown = String::new();
        for _ in 0..20 {
            if screen.read_line(&mut shown).is_err() {
                break;
            }
        }
        child.kill().expect("end it");
        child.wait().expect("it ends");
        assert!(shown.matches(each).count() > 1, "{shown}");
        assert_eq!(shown.starts_with("\x1b[2J"), clears, "{shown}");
        assert_eq!(shown.contains("\x1b[2J"), clears, "{shown}");
    }
}

/// Opens a pseudo-terminal: the side that the test reads, and the side that the program writes to.
fn terminal() -> (File, File) {
    let (mut screen, mut device) = (0, 0);
    // SAFETY: the last three arguments may be null. After a success both descriptors are open and have no other owner.
    unsafe {
        let status =
            nix::libc::openpty(&raw mut screen, &raw mut device, null_mut(), null(), null());
        assert_eq!(status, 0, "no terminal");
        (File::from_raw_fd(screen), File::from_raw_fd(device))
    }
}
