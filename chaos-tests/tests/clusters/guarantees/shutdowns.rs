//! Agents that are stopped or killed, and start again.

use super::synchronous;
use crate::networked::{scene, scene_with};
use anyhow::ensure;
use chaos_tests::operate::NOTICED;
use chaos_tests::{Builder, Fault, wait};
use nix::fcntl::OFlag;
use nix::sys::signal::{Signal, kill};
use nix::sys::stat::Mode;
use serde_json::json;
use std::io::Read;
use std::os::unix::fs::PermissionsExt;
use std::time::{Duration, Instant};

#[test]
fn a_stop_that_may_be_killed_does_not_wait_for_its_first_checkpoint() {
    scene(2, synchronous(), async |scene| {
        let checkpointer = scene.suspend_checkpointer(0).await?;
        scene.member(0)?.signal_agent(Signal::SIGTERM)?;
        scene
            .member(0)?
            .logs("received fast shutdown request")
            .await?;
        kill(checkpointer, Signal::SIGCONT)?;
        scene.continues_without_loss().await
    });
}

#[test]
fn a_restarted_agent_never_reports_its_running_primary_as_stopped() {
    scene(1, json!({}), async |scene| {
        let leader = scene.member(0)?;
        for _ in 0..5 {
            Fault::KillAgent(0).inject(&scene.cluster)?;
            leader.start()?;
            let (end, mut state) = (Instant::now() + NOTICED, String::new());
            while state != "running" {
                state = leader.status().await.unwrap_or_default().state;
                ensure!(state != "stopped" && Instant::now() < end, "it is {state}");
            }
            leader.check_until("/primary", 200).await?;
        }
        Ok(())
    });
}

#[test]
fn the_watchdog_of_a_killed_leader_is_stopped_when_it_returns_as_a_standby() {
    let path = std::env::temp_dir().join("watchdog");
    nix::unistd::mkfifo(&path, Mode::empty()).expect("a FIFO");
    std::fs::set_permissions(&path, PermissionsExt::from_mode(0o666)).expect("a mode");
    let device = nix::fcntl::open(&path, OFlag::O_RDONLY | OFlag::O_NONBLOCK, Mode::empty());
    let device = std::fs::File::from(device.expect("a reader"));
    let watchdog = json!({ "watchdog": { "driver": "testing", "device": path } });
    let adjust = |builder: Builder| Ok(builder.node(0, watchdog));
    scene_with(2, synchronous(), adjust, async |scene| {
        let written = || {
            let mut bytes = Vec::new();
            // The error only says that the writer is still there.
            let _ = (&device).read_to_end(&mut bytes);
            String::from_utf8_lossy(&bytes).into_owned()
        };
        scene.member(0)?.lose()?;
        scene.writes_on(&[1]).await?;
        ensure!(written().ends_with('1'), "the watchdog is not armed");
        scene.member(0)?.start()?;
        wait::until("the magic close", NOTICED, || async {
            let text = written();
            text.ends_with('V').then_some(()).ok_or(text)
        })
        .await?;
        // Opening a device that is not armed could arm it for good.
        scene.member(0)?.lose()?;
        scene.member(0)?.start()?;
        scene.member(0)?.check_until("/replica", 200).await?;
        ensure!(written().is_empty(), "a standby has opened the device");
        Ok(std::fs::remove_file(&path)?)
    });
}

mod quick {
    use super::*;

    #[test]
    fn a_standby_that_boots_first_waits_for_the_last_commits_of_the_leader() {
        scene(2, json!({ "ttl": 90 }), async |scene| {
            let (leader, standby) = (scene.member(0)?, scene.member(1)?);
            standby.stop_agent()?;
            scene.writes_on(&[0]).await?;
            leader.stop_agent()?;
            standby.start()?;
            standby.check_until("/health", 200).await?;
            scene.does_not_lead(1, Duration::from_secs(5)).await?;
            leader.start()?;
            scene.recovers_without_loss().await
        });
    }
}
