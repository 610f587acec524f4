//! Carries out the events of an act.

use super::older_data;
use super::play::UNATTENDED;
use super::stage::{Cast, Stage};
use super::story::{Act, Event, Step};
use crate::netns::Cut;
use crate::{Fault, Member, http, wait};
use anyhow::Result;
use serde_json::{Value, json};
use std::time::Duration;
use tokio::time::sleep;

/// How long a machine needs to boot.
pub const BOOT: Duration = Duration::from_secs(4);

/// How long the caller of the REST API waits.
const REQUEST_LIMIT: Duration = Duration::from_secs(30);

/// Shorter than the default `retry_timeout`, for which Patroni's primary survives without etcd.
const ETCD_STALL: Duration = Duration::from_secs(8);

/// Longer than the default `loop_wait`, in which the leader publishes its position.
const COPY_AGE: Duration = Duration::from_secs(12);

/// Returns the response, unless the request has succeeded.
async fn request(member: &Member, path: &str, body: Value) -> Option<String> {
    let body = body.to_string();
    match http::request(member.rest_port, "POST", path, Some(&body), REQUEST_LIMIT).await {
        Ok(answer) if answer.status == 200 => None,
        Ok(answer) => Some(format!("{} {}", answer.status, answer.body.trim())),
        Err(error) => Some(format!("{error:#}")),
    }
}

/// Carries out the events. If the first is a request, and it has failed, returns the response. A later request may be
/// refused because the cluster has not recovered yet.
pub async fn happen(stage: &Stage, mut cast: Cast, act: &Act) -> Result<Option<String>> {
    let mut responses = Vec::new();
    for step in &act.steps {
        if !responses.is_empty() {
            cast = cast.after_event(stage).await;
        }
        let is_alone = act.steps.len() == 1 && act.conditions.is_empty();
        responses.push(match step.event {
            Event::Reinitialize if is_alone => replace(stage.member(cast.standby)?).await?,
            _ => one(stage, cast, *step).await?,
        });
    }
    Ok(responses.into_iter().next().flatten())
}

/// Requests a `reinit`, and checks that it begins. An agent may accept the request, and then keep its data.
async fn replace(standby: &Member) -> Result<Option<String>> {
    let old = standby.data_dir().join("old-data");
    std::fs::write(&old, "")?;
    if let Some(response) = request(standby, "/reinitialize", json!({})).await {
        return Ok(std::fs::remove_file(old).map(|()| Some(response))?);
    }
    let is_gone = || async { (!old.exists()).then_some(()).ok_or("it stays".to_owned()) };
    let gone = wait::until("the removal of the old data", REQUEST_LIMIT, is_gone).await;
    Ok(gone.err().map(|error| error.to_string()))
}

async fn one(stage: &Stage, cast: Cast, step: Step) -> Result<Option<String>> {
    let (cluster, all) = (&stage.cluster, stage.all());
    let (leader, standby) = (stage.member(cast.leader)?, stage.member(cast.standby)?);
    let (boot, age) = (step.lasts.unwrap_or(BOOT), step.lasts.unwrap_or(COPY_AGE));
    match step.event {
        Event::LeaderLosesPower => power_cut(stage, &[cast.leader], step.lasts).await?,
        Event::StandbyLosesPower => power_cut(stage, &[cast.standby], step.lasts).await?,
        Event::AllLosePower => power_cut(stage, &all, Some(boot)).await?,
        Event::LeaderReboots => reboot(stage, &[], cast.leader, boot).await?,
        Event::StandbyReboots => reboot(stage, &[], cast.standby, boot).await?,
        Event::AllReboot => {
            let standbys: Vec<usize> = all.into_iter().filter(|i| *i != cast.leader).collect();
            reboot(stage, &standbys, cast.leader, boot).await?;
        }
        Event::LeaderAgentCrashes => {
            Fault::KillAgent(cast.leader).inject(cluster)?;
            leader.start()?;
        }
        // The previous event may have stopped it.
        Event::PostmasterCrashes if leader.postmaster().is_none() => {}
        Event::PostmasterCrashes => Fault::KillPostmaster(cast.leader).inject(cluster)?,
        Event::LeaderIsolated => partition(stage, &[cast.leader], Cut::Cluster, step).await?,
        Event::StandbyIsolated => partition(stage, &[cast.standby], Cut::Cluster, step).await?,
        Event::AllIsolated => partition(stage, &all, Cut::Cluster, step).await?,
        Event::LeaderLosesEtcd => partition(stage, &[cast.leader], Cut::Etcd, step).await?,
        Event::EtcdStalls => {
            Fault::FreezeEtcd.inject(cluster)?;
            sleep(step.lasts.unwrap_or(ETCD_STALL)).await;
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
        Event::LeaderReverted => older_data::revert(stage, cast.leader, age).await?,
        Event::StandbyReverted => older_data::revert(stage, cast.standby, age).await?,
        Event::StandbyRestored => older_data::restore(stage, cast)?,
        Event::StandbyTried => older_data::try_backup(stage, cast, age).await?,
        Event::StandbyCopied => older_data::copy_leader(stage, cast, age).await?,
        Event::OnlyStandbysReturn => {
            stage.cut_power(&all)?;
            sleep(boot).await;
            let mut standbys = all.into_iter().filter(|index| *index != cast.leader);
            standbys.try_for_each(|index| stage.boot(index))?;
        }
        Event::Nothing => sleep(step.lasts.unwrap_or(UNATTENDED)).await,
    }
    Ok(None)
}

/// Without a time, the machines stay off until the end of the act.
async fn power_cut(stage: &Stage, machines: &[usize], lasts: Option<Duration>) -> Result<()> {
    stage.cut_power(machines)?;
    let Some(lasts) = lasts else {
        return Ok(());
    };
    sleep(lasts).await;
    machines.iter().try_for_each(|index| stage.boot(*index))
}

async fn partition(stage: &Stage, machines: &[usize], cut: Cut, step: Step) -> Result<()> {
    for index in machines {
        stage.network.cut(*index, cut)?;
    }
    // An asynchronous primary keeps taking writes, so their return cannot end this fault.
    sleep(step.lasts.unwrap_or(UNATTENDED)).await;
    stage.network.heal()
}

async fn reboot(stage: &Stage, first: &[usize], last: usize, lasts: Duration) -> Result<()> {
    stage.shut_down(&[first, &[last]].concat())?;
    first.iter().try_for_each(|index| stage.boot(*index))?;
    sleep(lasts).await;
    stage.boot(last)
}
