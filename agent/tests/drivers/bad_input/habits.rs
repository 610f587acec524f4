//! Runs the real programs with configuration files as users write them in practice.

use super::{Case, NOWHERE, words};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use std::fs;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::os::unix::fs::PermissionsExt;
use std::time::{Duration, Instant};
use support::etcd::Cluster;

/// Long enough for `initdb` and a start of PostgreSQL on a busy machine.
const LIMIT: Duration = Duration::from_secs(90);

fn is_primary(address: &str) -> bool {
    let mut response = String::new();
    let asked = TcpStream::connect(address).and_then(|mut stream| {
        stream.write_all(b"GET /primary HTTP/1.0\r\n\r\n")?;
        stream.read_to_string(&mut response)
    });
    asked.is_ok() && response.split(' ').nth(1) == Some("200")
}

fn becomes_true(condition: impl Fn() -> bool) -> bool {
    let until = Instant::now() + LIMIT;
    while !condition() && Instant::now() < until {
        std::thread::sleep(Duration::from_millis(50));
    }
    condition()
}

#[test]
fn a_cluster_with_relative_paths_reloads_and_keeps_its_rules_if_they_become_text() {
    let runtime = tokio::runtime::Runtime::new().expect("a runtime");
    let cluster = runtime.block_on(Cluster::start(1));
    let mut case = Case::new("relative", &cluster.servers[0].url());
    case.text = case.text.replace(&format!("{}/", case.dir.display()), "");
    let rules = "[local all all peer, host all all 127.0.0.1/32 scram-sha-256]";
    let case = case.with(
        "data_dir: data",
        &format!(
            "data_dir: data/postgresql0\n  parameters: {{unix_socket_directories: '..', work_mem: 5MB}}\n  \
             pg_hba: {rules}"
        ),
    );
    let address = case.text.split("listen: ").nth(1);
    let address = address.and_then(|rest| rest.lines().next()).expect("REST");
    let read = |name: &str| {
        fs::read_to_string(case.dir.join("data/postgresql0").join(name)).unwrap_or_default()
    };
    let agent = case.spawn();
    let pid = Pid::from_raw(agent.id().try_into().expect("a pid"));
    let reloaded = becomes_true(|| is_primary(address)) && {
        let changed = case.text.replace("work_mem: 5MB", "work_mem: 77MB");
        let changed = changed.replace(rules, "local all all reject");
        fs::write(case.dir.join("patroni.yml"), changed).expect("write the configuration");
        kill(pid, Signal::SIGHUP).expect("reload");
        becomes_true(|| read("postgresql.conf").contains("77MB") && is_primary(address))
    };
    kill(pid, Signal::SIGTERM).expect("stop");
    let output = agent.wait_with_output().expect("read its log");
    assert!(reloaded, "{}", words(&output));
    let written = read("pg_hba.conf");
    assert!(
        written.ends_with("local all all peer\nhost all all 127.0.0.1/32 scram-sha-256\n"),
        "{written}"
    );
    let log = words(&output);
    assert!(log.contains("these access rules are NOT in force"), "{log}");
}

#[test]
fn gardenctl_says_that_it_may_not_read_a_file() {
    let case = Case::new("forbidden", NOWHERE);
    let file = case.dir.join("patroni.yml");
    fs::write(&file, &case.text).expect("write the configuration");
    fs::set_permissions(&file, fs::Permissions::from_mode(0o000)).expect("set its mode");
    let mut command = case.command(env!("CARGO_BIN_EXE_gardenctl"));
    let output = command.arg("-c").arg(&file).arg("list").output();
    let said = words(&output.expect("run gardenctl"));
    assert!(
        said.contains("patroni.yml: permission denied") && said.contains("sudo -u"),
        "{said}"
    );
}

/// The test provokes the failure with a user namespace that has no ID mapping, in which no namespace can be created.
#[test]
fn a_pid_namespace_that_cannot_be_created_is_refused() {
    let case = Case::new("namespace", NOWHERE);
    let file = case.dir.join("patroni.yml");
    fs::write(
        &file,
        format!("{}garden: {{pid_namespace: true}}\n", case.text),
    )
    .expect("write");
    let output = |mut command: std::process::Command| {
        let output = command.arg("--validate-config").arg(&file).output();
        words(&output.expect("run the agent"))
    };
    let agent = env!("CARGO_BIN_EXE_garden-agent");
    let mut confined = case.command("unshare");
    confined.args(["--user", agent]);
    let said = output(confined);
    assert!(said.contains("garden.pid_namespace is on, but"), "{said}");
    let said = output(case.command(agent));
    assert!(!said.contains("pid_namespace"), "{said}");
}
