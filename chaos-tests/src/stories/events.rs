//! Carries out the event of an act.

use super::stage::{Cast, Stage, backup_source};
use super::story::{Act, Event};
use crate::netns::Cut;
use crate::{Fault, Member, http};
use anyhow::Result;
use serde_json::{Value, json};
use std::time::Duration;
use tokio::time::sleep;

/// How long a machine needs to boot.
const BOOT: Duration = Duration::from_secs(4);

/// How long the caller of the REST API waits.
const REQUEST_LIMIT: Duration = Duration::from_secs(30);

/// Shorter than the default `retry_timeout`, for which Patroni's primary survives without etcd.
const ETCD_STALL: Duration = Duration::from_secs(8);

/// Longer than the default `loop_wait`, in which the leader publishes its position.
const SNAPSHOT_AGE: Duration = Duration::from_secs(12);

/// Returns the response, unless the request has succeeded.
async fn request(member: &Member, path: &str, body: Value) -> Option<String> {
    let body = body.to_string();
    match http::request(member.rest_port, "POST", path, Some(&body), REQUEST_LIMIT).await {
        Ok(answer) if answer.status == 200 => None,
        Ok(answer) => Some(format!("{} {}", answer.status, answer.body.trim())),
        Err(error) => Some(format!("{error:#}")),
    }
}

/// Carries out the event. If that is a request, and it has failed, returns the response.
pub async fn happen(stage: &Stage, cast: Cast, act: &Act) -> Result<Option<String>> {
    let (cluster, all) = (&stage.cluster, stage.all());
    let (leader, standby) = (stage.member(cast.leader)?, stage.member(cast.standby)?);
    match act.event {
        Event::LeaderLosesPower => stage.cut_power(&[cast.leader])?,
        Event::StandbyLosesPower => stage.cut_power(&[cast.standby])?,
        Event::AllLosePower => {
            stage.cut_power(&all)?;
            sleep(BOOT).await;
            stage.boot_all()?;
        }
        Event::LeaderReboots => reboot(stage, &[], cast.leader).await?,
        Event::StandbyReboots => reboot(stage, &[], cast.standby).await?,
        Event::AllReboot => {
            let standbys: Vec<usize> = all.into_iter().filter(|i| *i != cast.leader).collect();
            reboot(stage, &standbys, cast.leader).await?;
        }
        Event::LeaderAgentCrashes => {
            Fault::KillAgent(cast.leader).inject(cluster)?;
            leader.start()?;
        }
        Event::PostmasterCrashes => Fault::KillPostmaster(cast.leader).inject(cluster)?,
        Event::LeaderIsolated => {
            stage.network.cut(cast.leader, Cut::Cluster)?;
            // An asynchronous primary keeps taking writes, so their return cannot end this fault.
            sleep(act.lasts.unwrap_or(super::play::UNATTENDED)).await;
            if act.lasts.is_some() {
                stage.network.heal()?;
            }
        }
        Event::EtcdStalls => {
            Fault::FreezeEtcd.inject(cluster)?;
            sleep(ETCD_STALL).await;
            Fault::ThawEtcd.inject(cluster)?;
        }
        // Either command may lose the race against the agent, which also starts the server.
        Event::StopByHand => drop(cluster.pg_ctl(leader, &["stop", "--timeout=10"])),
        Event::RestartByHand => drop(cluster.pg_ctl(leader, &["restart", "--timeout=10"])),
        Event::Switchover => {
            let body = json!({ "leader": leader.name, "candidate": standby.name });
            return Ok(request(leader, "/switchover", body).await);
        }
        Event::Failover => {
            return Ok(request(leader, "/failover", json!({ "candidate": standby.name })).await);
        }
        Event::Restart => return Ok(request(leader, "/restart", json!({})).await),
        Event::Reinitialize => return Ok(request(standby, "/reinitialize", json!({})).await),
        Event::LeaderReverted => revert(stage, cast.leader).await?,
        Event::StandbyReverted => revert(stage, cast.standby).await?,
        Event::StandbyRestored => restore(stage, cast)?,
    }
    Ok(None)
}

async fn reboot(stage: &Stage, first: &[usize], last: usize) -> Result<()> {
    stage.shut_down(&[first, &[last]].concat())?;
    first.iter().try_for_each(|index| stage.boot(*index))?;
    sleep(BOOT).await;
    stage.boot(last)
}

async fn revert(stage: &Stage, index: usize) -> Result<()> {
    let member = stage.member(index)?;
    member.snapshot_disk()?;
    sleep(SNAPSHOT_AGE).await;
    stage.cut_power(&[index])?;
    member.revert_disk()?;
    sleep(BOOT).await;
    stage.boot(index)
}

fn restore(stage: &Stage, cast: Cast) -> Result<()> {
    let data = stage.member(cast.standby)?.data_dir();
    stage.shut_down(&[cast.standby])?;
    std::fs::remove_dir_all(&data)?;
    let source = backup_source(stage.member(cast.leader)?);
    let options = ["-Xnone", "-R", "-cfast", &source, "-D"].map(Into::into);
    let arguments = [&options[..], &[data.into_os_string()]].concat();
    // If the backup fails, the directory stays empty, and the agent clones it.
    stage
        .cluster
        .postgres_program("pg_basebackup", &arguments)?;
    stage.boot(cast.standby)
}
