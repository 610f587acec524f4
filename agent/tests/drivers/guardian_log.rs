//! The guardian's log lines have the agent's format and go to the same file, from the first line on.

use garden_agent::clock;
use garden_agent::guardian::{AttachOptions, GuardianClient};
use garden_agent::log::for_guardian;
use garden_config::LogConfig;
use garden_guardian::proc;
use proto::ids::Epoch;
use rustix::process::Signal;
use serde_json::Value;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

/// Longest wait for a line.
const LIMIT: Duration = Duration::from_secs(20);

/// Waits until a line is in the file.
fn wait_for(file: &Path, wanted: &str) {
    let begin = Instant::now();
    loop {
        let text = std::fs::read_to_string(file).expect("the log");
        if text.lines().any(|line| line == wanted) {
            return;
        }
        assert!(begin.elapsed() < LIMIT, "no line {wanted:?} in:\n{text}");
        std::thread::sleep(Duration::from_millis(20));
    }
}

fn children(parent: i32) -> Vec<i32> {
    let mut list = Vec::new();
    proc::all(&mut list).expect("/proc");
    let alive = list.iter().filter(|p| p.parent == parent && p.is_alive());
    alive.map(|p| p.pid).collect()
}

#[test]
fn the_guardian_writes_as_the_agent_is_configured() {
    let scratch = tempfile::tempdir().expect("a directory");
    let dir = scratch.path().canonicalize().expect("a path");
    let file = dir.join("patroni.log");
    // The agent creates the log file before it starts a guardian.
    std::fs::write(&file, "").expect("a file");
    let mut config = LogConfig {
        format: Value::from("%(levelname)s <%(message)s>"),
        dir: Some(dir.clone()),
        ..LogConfig::default()
    };
    let options = AttachOptions {
        program: PathBuf::from(env!("CARGO_BIN_EXE_garden-agent")),
        log_form: for_guardian(&config),
        ..AttachOptions::default()
    };
    let data = dir.join("data");
    let (client, _events, hello) = GuardianClient::attach(&data, options).expect("a guardian");
    wait_for(
        &file,
        &format!("INFO <guardian: guarding {}>", data.display()),
    );

    // The log writer may be killed, for example by the OOM killer.
    let before = children(hello.pid);
    for child in before.iter().filter_map(|pid| proc::Process::read(*pid)) {
        child.signal(Signal::KILL);
    }
    let begin = Instant::now();
    while children(hello.pid)
        .iter()
        .filter(|pid| !before.contains(pid))
        .count()
        < before.len()
    {
        assert!(begin.elapsed() < LIMIT, "they are replaced");
        std::thread::sleep(Duration::from_millis(20));
    }
    let arm = |epoch| client.arm(Epoch(epoch), clock::now() + Duration::from_secs(60));
    arm(1).expect("armed");
    wait_for(&file, "INFO <guardian: armed, epoch 1>");

    config.format = Value::from("%(message)s");
    client.log_as(for_guardian(&config)).expect("told");
    client.disarm(Epoch(1)).expect("disarmed");
    client.disarm(Epoch(1)).expect("disarmed again");
    arm(2).expect("armed");
    wait_for(&file, "guardian: armed, epoch 2");
    let log = std::fs::read_to_string(&file).expect("read");
    assert_eq!(log.matches("guardian: disarmed").count(), 1, "{log}");
    client.disarm(Epoch(2)).expect("disarmed");
    client.leave().expect("it may end");
    drop(client);
}
