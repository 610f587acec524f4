//! Hosts that are slow. A preloaded library delays calls in the processes under test, so the machine needs no load.

use anyhow::{Result, ensure};
use chaos_tests::binaries::server_account;
use chaos_tests::process::{self, Launch, Process};
use chaos_tests::steps::{BOOTSTRAP_LIMIT, REST};
use chaos_tests::{Builder, Cluster, cluster_test};
use nix::sys::signal::Signal;
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::process::Command;
use std::time::{Duration, Instant};

/// The environment of a process in which the calls of `slow_host.c` take these milliseconds longer.
fn delayed(cluster: &Cluster, delays: &[(&str, u64)]) -> Result<BTreeMap<String, String>> {
    let library = cluster.dir().join("slow.so");
    if !library.exists() {
        let mut compile = Command::new("cc");
        compile
            .args(["-shared", "-fPIC", "-xc", "-", "-o"])
            .arg(&library);
        process::tool(compile, include_str!("slow_host.c"))?;
    }
    let delays = delays
        .iter()
        .map(|(name, ms)| ((*name).to_owned(), ms.to_string()));
    Ok(delays
        .chain([("LD_PRELOAD".into(), library.display().to_string())])
        .collect())
}

/// Starts a member whose guardian needs `scan_ms` to list the processes, and so twice that to kill them.
async fn start_slowly(
    cluster: &Cluster,
    index: usize,
    scan_ms: u64,
    fork_ms: u64,
) -> Result<Process> {
    let member = cluster.member(index)?;
    let guardian = Process::spawn(&Launch {
        program: &cluster.binaries().agent,
        args: vec![
            "guardian".into(),
            "--data-dir".into(),
            member.data_dir().into(),
        ],
        env: delayed(cluster, &[("SLOW_SCAN", scan_ms), ("SLOW_FORK", fork_ms)])?,
        cwd: &member.dir,
        log: &member.log(),
        user: server_account()?.as_ref(),
        network: None,
    })?;
    member.logs("guarding /").await?;
    member.start()?;
    Ok(guardian)
}

/// Two members with asynchronous commits, of which only node1 runs.
async fn led_by_node1(builder: Builder) -> Result<Cluster> {
    let builder = builder.members(2).etcds(1).configure(|settings| {
        settings.synchronous_mode = json!(false);
        settings.dynamic = json!({"ttl": 20, "garden": {"patience": "3s"}});
    });
    let cluster = builder.prepare()?;
    cluster.start_etcd().await?;
    cluster.member(0)?.start()?;
    cluster.steady(REST, BOOTSTRAP_LIMIT).await?;
    Ok(cluster)
}

/// The slow node2 takes over from node1. Its agent then freezes, and node1 must wait for its fencing time.
pub async fn leads_and_is_waited_for(builder: Builder) -> Result<()> {
    const SCAN_MS: u64 = 700;
    let cluster = led_by_node1(builder).await?;
    let (fast, slow) = (cluster.member(0)?, cluster.member(1)?);
    let _guardian = start_slowly(&cluster, 1, SCAN_MS, 0).await?;
    cluster.steady(REST, BOOTSTRAP_LIMIT).await?;
    fast.stop_agent()?;
    slow.check_until("/primary", 200).await?;
    fast.start()?;
    cluster.led_by(1).await?;

    let needed = 5000 + 4 * SCAN_MS;
    let announces = |record: &Value| {
        let wait = record["challenge_ms"].as_u64().or(record["w_ms"].as_u64());
        record["state"] == "held" && wait > Some(needed)
    };
    cluster
        .key_until("record", "a longer takeover wait", announces)
        .await?;
    let frozen = Instant::now();
    slow.signal_agent(Signal::SIGSTOP)?;
    cluster
        .key_until("record", "a takeover", |record| record["owner"] == "node1")
        .await?;
    let waited = frozen.elapsed();
    ensure!(slow.postmaster().is_none(), "the old primary still runs");
    // The wait may count from the last renewal before the freeze.
    ensure!(
        waited > Duration::from_millis(needed - 1000),
        "node1 has waited only {waited:?}"
    );
    fast.check_until("/primary", 200).await
}

#[test]
fn a_slow_host_leads_and_its_successor_waits_longer() {
    cluster_test("slow_host", async {
        leads_and_is_waited_for(Builder::from_environment()?.quick()).await
    });
}

#[test]
fn an_agent_waits_for_a_long_self_test() {
    cluster_test("long_self_test", async {
        let cluster = led_by_node1(Builder::from_environment()?.quick()).await?;
        let _guardian = start_slowly(&cluster, 1, 0, 400).await?;
        cluster.member(1)?.check_until("/replica", 200).await
    });
}

#[test]
fn the_tools_name_the_self_test_if_a_host_is_too_slow_to_lead() {
    cluster_test("unfit_host", async {
        let cluster = led_by_node1(Builder::from_environment()?.quick()).await?;
        let _guardian = start_slowly(&cluster, 1, 1600, 0).await?;
        cluster.steady(REST, BOOTSTRAP_LIMIT).await?;
        for command in ["list", "explain", "doctor"] {
            let (_, printed) = cluster.ctl(&[command]).await?;
            ensure!(
                printed.contains("self-test") && !printed.contains("requires a watchdog"),
                "{printed}"
            );
        }
        Ok(())
    });
}

#[test]
fn a_member_joins_although_each_name_lookup_takes_five_seconds() {
    cluster_test("slow_dns", async {
        let cluster = led_by_node1(Builder::from_environment()?.quick()).await?;
        let (member, port) = (cluster.member(1)?, cluster.etcds()[0].client_port);
        member.edit(&json!({
            "etcd3": {"hosts": [format!("localhost:{port}")], "use_proxies": true},
            // Another spelling, so that the lookup for etcd does not serve this address.
            "restapi": {"connect_address": format!("LOCALHOST:{}", member.rest_port)},
        }))?;
        let env = delayed(&cluster, &[("SLOW_LOOKUP", 5000)])?;
        member.start_with(env.clone())?;
        member.check_until("/replica", 200).await?;
        let ctl = |words: &[&str]| -> Result<String> {
            // A member that does not respond causes only a warning on standard error.
            let mut ctl = Command::new("sh");
            ctl.args(["-c", r#"exec "$0" "$@" 2>&1"#])
                .arg(&cluster.binaries().ctl)
                .envs(&env)
                .env("HOME", cluster.dir())
                .arg("-c")
                .arg(&member.config)
                .args(words);
            Ok(String::from_utf8(process::tool(ctl, "")?)?)
        };
        let printed = ctl(&["timeline", "--all"])?;
        ensure!(
            printed.contains("No change of leadership") && !printed.contains("cannot be read"),
            "{printed}"
        );
        let printed = ctl(&["list"])?;
        ensure!(
            printed.contains("Leader") && !printed.contains("etcd"),
            "{printed}"
        );
        Ok(())
    });
}

#[test]
fn a_slow_check_of_the_settings_does_not_fail_the_bootstrap() {
    cluster_test("slow_bootstrap", async {
        let cluster = crate::verdicts::prepared(1, json!({}))?;
        let member = cluster.member(0)?;
        let (slow, real) = (
            member.dir.join("slow"),
            cluster.binaries().postgres.join("postgres"),
        );
        let script = format!(
            "#!/bin/sh\n[ \"$1\" != -C ] || [ ! -e {0}/garden.unfinished ] || ! mkdir {1}.once || sleep 7\nexec {2} \"$@\"\n",
            member.data_dir().display(),
            slow.display(),
            real.display()
        );
        std::fs::write(&slow, script)?;
        std::fs::set_permissions(&slow, std::os::unix::fs::PermissionsExt::from_mode(0o755))?;
        member.edit(&json!({"postgresql": {"bin_name": {"postgres": slow}}}))?;
        crate::verdicts::start(&cluster).await?;
        ensure!(slow.with_extension("once").exists(), "no check was delayed");
        Ok(())
    });
}
