//! Carries out the steps. Each one writes on the condition that the configuration from which it was derived is unchanged.

use super::record::{self, KEY, Record, STANDBY, Stage};
use super::{TARGET_LIMIT, detour, identity, proof, survey, way_back};
use crate::access::poolers::Poolers;
use crate::access::preparation::{Preparation, await_archiver};
use crate::access::wait::{self, Site, number, text};
use crate::args::SwitchoverSite;
use crate::error::{CtlResult, says};
use crate::roll::command;
use crate::say;
use garden_report::rest::MemberReport;
use serde_json::{Map, Value, json};
use std::time::Duration;

/// How long a site may take to assume its new role, which may include an election.
pub const ROLE_LIMIT: Duration = Duration::from_secs(90);

const EXPLAIN: &str =
    "`gardenctl explain` in that site shows why. Run this command again afterwards";

/// Shortens the shutdown, and stores the record.
pub async fn prepare(
    source: Site<'_>,
    target: Site<'_>,
    args: &SwitchoverSite,
    poolers: &Poolers,
) -> CtlResult<Record> {
    let preparation = Preparation {
        site: source,
        standbys: Vec::new(),
        limit: Duration::from_secs(args.timeout),
        is_repair: false,
    };
    preparation.run().await?;
    let timeline = survey::caught_up(source, target, args).await?;
    let record = Record {
        id: format!("{:016x}", fastrand::u64(..)),
        stage: Stage::Begun,
        target: identity(target),
        members: source.cluster.contacts(),
        timeline,
        highest_timeline: source.cluster.view.highest_timeline().max(Some(timeline)),
        poolers: poolers.clone(),
        usual_upstream: None,
        needs_route: args.route_command.is_some(),
    };
    record::write(source.cluster, &[record.at(Stage::Begun)]).await?;
    Ok(record)
}

/// Holds the clients, and makes the source a standby cluster.
pub async fn demote(
    source: Site<'_>,
    target: Site<'_>,
    args: &SwitchoverSite,
    record: &Record,
) -> CtlResult<()> {
    // The record may be from a run that was interrupted long ago.
    await_archiver(source, Duration::from_secs(args.timeout)).await?;
    if survey::caught_up(source, target, args).await? != record.timeline {
        return says(proof::FAILED_OVER, "run the command again");
    }
    record.poolers.pause(source.session).await?;
    let section = [
        ("host", json!(args.host)),
        ("port", json!(args.port)),
        ("primary_slot_name", json!(args.primary_slot_name)),
        ("restore_command", json!(args.restore_command)),
    ];
    let given = section.into_iter().filter(|(_, value)| !value.is_null());
    let section: Map<_, _> = given.map(|(key, value)| (key.to_owned(), value)).collect();
    record::write(source.cluster, &[(STANDBY, section.into())]).await
}

/// Waits for the proof, and then **commits** the switchover. Returns the new record, which is still undecided if the
/// target was sent on a detour instead. `waited` counts against `--timeout`.
pub async fn prove(
    source: Site<'_>,
    target: Site<'_>,
    args: &SwitchoverSite,
    record: &Record,
    waited: Duration,
) -> CtlResult<Record> {
    let proof = async || {
        let end = proof::final_position(source, record).await?;
        match proof::ends_at(target, end, record).await {
            Ok(()) => Ok((end, None)),
            Err(why) => Ok((
                end,
                Some(detour::needed(source, target, end).await.ok_or(why)?),
            )),
        }
    };
    let limit = Duration::from_secs(args.timeout).saturating_sub(waited);
    let (end, detour) = wait::until(limit, proof).await.or_else(|why| {
        says(
            format!("after {} s, {why}", args.timeout),
            "run `gardenctl doctor` in both sites, and then this command again",
        )
    })?;
    if let Some(direct) = detour {
        return detour::begin(source, target, record, &direct).await;
    }
    say!(
        "The WAL of both sites ends at {end} on timeline {}.",
        record.timeline
    );
    let stage = Stage::Committed(end);
    record::write(source.cluster, &[record.at(stage)]).await?;
    Ok(Record {
        stage,
        ..record.clone()
    })
}

/// Makes the target an independent cluster.
pub async fn promote(source: Site<'_>, target: Site<'_>, record: &Record) -> CtlResult<()> {
    // The target may have another leader than at the commit.
    let complete = async || {
        let (name, status) = target.leader("patroni").await?;
        let position = proof::replayed(&name, &status, None)?;
        let has_all = matches!(record.stage, Stage::Committed(end) if position >= end);
        has_all
            .then_some(())
            .ok_or(format!("{name} has replayed WAL only up to {position}"))
    };
    if let Err(why) = wait::until(ROLE_LIMIT, complete).await {
        return says(format!("the other site cannot be promoted: {why}"), EXPLAIN);
    }
    // During a long wait, an operator may have given the target up and promoted the source.
    if source
        .cluster
        .read_again()
        .await?
        .config
        .standby_cluster
        .is_none()
    {
        return Ok(());
    }
    record::promote(source.cluster, target.cluster).await
}

/// Lets the clients continue on the target's primary.
pub async fn route(
    source: Site<'_>,
    target: Site<'_>,
    args: &SwitchoverSite,
    record: &Record,
) -> CtlResult<()> {
    let primary = wait::until(ROLE_LIMIT, async || target.primary().await).await;
    let (primary, _) =
        primary.or_else(|why| says(format!("the other site has no primary: {why}"), EXPLAIN))?;
    if record.needs_route && args.route_command.is_none() {
        return says(
            format!("{primary} is the primary, but this switchover began with --route-command"),
            "the poolers are still paused. Run this command again with that option, or with `--route-command true` if \
             the clients already go to the other site",
        );
    }
    if let Some(route) = &args.route_command
        && let Err(why) = command::shell(route, &primary).await
    {
        return says(
            format!("{primary} is the primary, but the route command has failed: {why}"),
            "the poolers are still paused. Correct the cause, and run this command again",
        );
    }
    record.poolers.resume(source.session).await?;
    record::write(source.cluster, &[(KEY, Value::Null)]).await
}

/// Waits until the source's leader streams on the target's timeline, and prints the result.
pub async fn follow(source: Site<'_>, target: Site<'_>) -> CtlResult<()> {
    let streams = async || {
        let (primary, theirs) = target.primary().await?;
        let (leader, ours) = source.leader("patroni").await?;
        let system = "/database_system_identifier";
        let follows = text(&ours, "/replication_state") == Some("streaming")
            && number(&ours, "/timeline") == number(&theirs, "/timeline")
            && text(&ours, system) == text(&theirs, system);
        match follows {
            true => Ok((primary, leader)),
            false => Err(format!("{leader} does not stream from {primary}")),
        }
    };
    let (primary, leader) = wait::until(ROLE_LIMIT, streams).await.or_else(|why| says(
        format!("the other site was promoted, but {why}"),
        "run `gardenctl doctor` in both sites. `gardenctl edit-config` changes the address in standby_cluster",
    ))?;
    say!(
        "Done. {primary} in the other site is the primary, and {leader} is the standby leader of this site."
    );
    Ok(())
}

/// Rules out the commit, and makes the source an independent cluster again.
pub async fn cancel(
    source: Site<'_>,
    target: Option<Site<'_>>,
    args: &SwitchoverSite,
    record: &Record,
) -> CtlResult<()> {
    let leader = way_back::required_leader(source, Duration::from_secs(args.timeout)).await?;
    // During a long wait, an operator may have given the source up and promoted the target.
    if let Some(target) = target.filter(|_| leader.is_some())
        && let Ok(now) = wait::until(TARGET_LIMIT, async || target.read().await).await
        && now.config.standby_cluster.is_none()
    {
        return Ok(());
    }
    let changes = [record.at(Stage::Cancelled), (STANDBY, Value::Null)];
    record::write_under(source.cluster, leader.as_ref(), &changes).await
}

/// Lets the clients continue on the source's primary.
pub async fn reopen(source: Site<'_>, target: Option<Site<'_>>, record: &Record) -> CtlResult<()> {
    let settled = async || {
        // A primary that has begun its demotion still stops.
        let (name, report) = source.leader("garden").await?;
        match MemberReport::parse(&report).job {
            Some(job) => Err(format!("{name} is busy ({job})")),
            None => source.primary().await,
        }
    };
    let primary = wait::until(ROLE_LIMIT, settled).await;
    let (primary, _) =
        primary.or_else(|why| says(format!("this site has no primary: {why}"), EXPLAIN))?;
    record.poolers.resume(source.session).await?;
    say!("{primary} in this site is the primary.");
    match (&record.usual_upstream, target) {
        (None, _) => {}
        (Some(usual), Some(target)) => detour::point(target.cluster, usual).await?,
        (Some(_), None) => {
            return says(
                "the switchover was cancelled, but standby_cluster in the other site still names one member and no slot",
                "run the command with --back when the other site's etcd responds",
            );
        }
    }
    record::write(source.cluster, &[(KEY, Value::Null)]).await
}
