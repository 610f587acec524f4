//! Refuses a switchover that could not finish, before anything stops.

use super::proof;
use super::record::{Record, promoted};
use crate::access::cluster::Cluster;
use crate::access::poolers::Poolers;
use crate::access::wait::{self, Site, number};
use crate::args::SwitchoverSite;
use crate::error::{CtlResult, says};
use crate::output::console;
use crate::roll::survey::{refuse_obstacles, when_applied};
use crate::say;
use garden_client::postgres::session::{Session, SessionKind, connect};
use garden_client::postgres::{Address, CONNECT_LIMIT};
use garden_report::overview::differences;
use garden_report::overview::way_out::Goal;
use garden_report::rest::MemberReport;
use proto::config::PermanentSlot;
use proto::wal::{Lsn, Timeline};
use std::time::Duration;
use tokio::net::TcpStream;

/// Checks both sites, prints what the switchover leaves behind, and returns the poolers to pause. Changes nothing.
///
/// # Errors
/// At the first obstacle.
pub async fn check(
    source: Site<'_>,
    target: Site<'_>,
    args: &SwitchoverSite,
) -> CtlResult<Poolers> {
    refuse_site(source.cluster, "this site")?;
    refuse_site(target.cluster, "the other site")?;
    if source.cluster.view.initialize != target.cluster.view.initialize {
        return says(
            "the sites have different system identifiers",
            "--to must name a standby cluster of this cluster",
        );
    }
    refuse_target(target.cluster, args)?;
    let (here, there) = (&source.cluster.config, promoted(target.cluster));
    if here.is_synchronous()
        && (!there.is_synchronous() || target.cluster.standbys().next().is_none())
    {
        say!("Warning: commits are synchronous here, but will not be in the other site.");
    } else if here.is_synchronous()
        && here.synchronous_mode_strict
        && !there.synchronous_mode_strict
    {
        say!("Warning: synchronous_mode_strict is on here, but not in the other site.");
    }
    caught_up(source, target, args).await?;
    refuse_obstacles(when_applied(source.session, source.cluster).await?.iter())?;
    print_upstream(source.cluster, target.cluster, args);
    refuse_unreachable(source, target.cluster, args).await?;
    let poolers = Poolers::survey(source.session, source.cluster).await?;
    if let Some(limit) = poolers.wait_limit().map(|limit| limit.as_secs())
        && limit < 2 * args.timeout
    {
        return says(
            format!(
                "PgBouncer disconnects waiting clients after {limit} s, which is too short for going back"
            ),
            "make query_wait_timeout at least twice as long as --timeout",
        );
    }
    if poolers.is_empty() {
        say!("No pooler holds the clients, so they get errors until they reach the new primary.");
    }
    let report = source.leader("garden").await.ok();
    let slots = report.and_then(|(_, report)| MemberReport::parse(&report).slots);
    for slot in slots.iter().flatten().filter(|slot| slot.logical) {
        say!(
            "The logical slot {} does not move to the other site. Its consumer misses the changes that it has not read.",
            slot.name
        );
    }
    print_differences(source, target).await?;
    Ok(poolers)
}

/// Each site has its own dynamic configuration, so the primary's settings do not move.
async fn print_differences(source: Site<'_>, target: Site<'_>) -> CtlResult<()> {
    let mut here = source.cluster.read_again().await?;
    let mut there = target.cluster.read_again().await?;
    source.session.refresh(&mut here).await;
    target.session.refresh(&mut there).await;
    tokio::join!(
        source.session.add_profiles(&mut here),
        target.session.add_profiles(&mut there)
    );
    let found = differences::if_the_site_led(&here.facts(), &there.facts());
    if found.is_none() {
        console::note("the settings of the two sites could not be compared");
    }
    let texts = found
        .into_iter()
        .flatten()
        .map(|difference| difference.text);
    texts
        .chain(differences::of_any_change(&here.facts()))
        .for_each(|text| console::note(&text));
    Ok(())
}

/// Waits until the target has replayed what the primary has written by now, and returns the timeline. The state
/// `streaming` proves nothing, because it outlasts a failure of the link.
///
/// # Errors
/// When the source has no primary, or after `--timeout`.
pub async fn caught_up(
    source: Site<'_>,
    target: Site<'_>,
    args: &SwitchoverSite,
) -> CtlResult<Timeline> {
    let position = source.primary().await.ok().and_then(|(_, status)| {
        let timeline = Timeline(number(&status, "/timeline")?.try_into().ok()?);
        Some((timeline, Lsn(number(&status, "/xlog/location")?)))
    });
    let Some((timeline, position)) = position else {
        return says(
            "this site has no running primary",
            "`gardenctl explain` shows why",
        );
    };
    let replayed = async || proof::has_replayed(target, position, Some(timeline)).await;
    match wait::until(Duration::from_secs(args.timeout), replayed).await {
        Ok(_) => Ok(timeline),
        Err(why) => says(
            format!(
                "the other site has not caught up within {} s: {why}",
                args.timeout
            ),
            "run `gardenctl doctor` in the other site, and check the link between the sites",
        ),
    }
}

/// The address cannot be tested before the other site has a primary, so the operator must see it.
fn print_upstream(source: &Cluster, target: &Cluster, args: &SwitchoverSite) {
    say!(
        "This site will stream from {}, port {}, which must lead to the other site's primary.",
        args.host,
        args.port
    );
    let has_host = |cluster: &Cluster| {
        cluster
            .contacts()
            .values()
            .any(|url| url.contains(&format!("//{}:", args.host)))
    };
    if has_host(source) && !has_host(target) {
        say!("Warning: {} is a host of this site.", args.host);
    }
}

fn refuse_site(cluster: &Cluster, site: &str) -> CtlResult<()> {
    if cluster.config.pause {
        return says(
            format!("{site} is paused"),
            format!("in {site}: {}", cluster.hint(Goal::EndOfPause)),
        );
    }
    if cluster.view.failover.is_some() {
        return says(
            format!("a switchover is pending within {site}"),
            "wait for it, or cancel it with `gardenctl flush`",
        );
    }
    if let Some((text, _)) = crate::procedure::unfinished(cluster) {
        return says(
            format!("an upgrade or a restore is unfinished in {site}"),
            text,
        );
    }
    if Record::of(cluster)?.is_some() {
        return says(
            format!("a switchover from {site} is unfinished"),
            "repeat that command first",
        );
    }
    for (name, record) in cluster.members() {
        if record.capabilities.is_none() {
            return says(
                format!("{name} in {site} runs Patroni"),
                "use `gardenctl demote-cluster` and `gardenctl promote-cluster --after`",
            );
        }
        if !record.is_running() {
            return says(
                format!("{name} in {site} is not running"),
                "repair that member, or stop its agent and wait until `gardenctl list` omits it",
            );
        }
    }
    Ok(())
}

fn refuse_target(target: &Cluster, args: &SwitchoverSite) -> CtlResult<()> {
    let config = &target.config;
    let remote = config.standby_cluster.as_ref();
    let delay = remote.and_then(|remote| remote.recovery_min_apply_delay.as_deref());
    if delay.is_some_and(|delay| delay.contains(|digit| matches!(digit, '1'..='9'))) {
        return says(
            "the other site delays its replay",
            "remove standby_cluster.recovery_min_apply_delay there",
        );
    }
    let then = promoted(target);
    let is_strict = then.is_synchronous() && then.synchronous_mode_strict;
    if is_strict && target.standbys().next().is_none() {
        return says(
            "the other site has synchronous_mode_strict and no standby, so it could not commit",
            "add a member there",
        );
    }
    let Some(wanted) = &args.primary_slot_name else {
        return Ok(());
    };
    let is_wanted = |(name, slot): &(String, PermanentSlot)| {
        name == wanted
            && matches!(slot, PermanentSlot::Physical { cluster_type } if cluster_type.as_deref() != Some("standby"))
    };
    if config.use_slots && config.slots.iter().any(is_wanted) {
        return Ok(());
    }
    says(
        format!("the other site has no permanent slot {wanted}"),
        format!(
            "run `gardenctl edit-config -s slots.{wanted}.type=physical -s slots.{wanted}.cluster_type=primary` there"
        ),
    )
}

/// Tests the connection that the source needs afterwards. That is meaningful only on a member's host.
async fn refuse_unreachable(
    source: Site<'_>,
    target: &Cluster,
    args: &SwitchoverSite,
) -> CtlResult<()> {
    let member = source
        .session
        .local()
        .effective(&serde_json::Map::new())
        .ok();
    let member = member
        .map(|(config, _)| config.postgresql)
        .filter(|postgres| postgres.data_dir.exists());
    let leader = super::leader_address(target);
    let Some((postgres, (host, port))) = member.zip(leader) else {
        say!(
            "This is not a member's host, so the replication login to the other site is not checked."
        );
        return Ok(());
    };
    let mut listens = false;
    for host in args.host.split(',') {
        let attempt =
            tokio::time::timeout(CONNECT_LIMIT, TcpStream::connect((host.trim(), args.port)));
        listens = listens || matches!(attempt.await, Ok(Ok(_)));
    }
    if !listens {
        return says(
            format!("{} accepts no connection on port {}", args.host, args.port),
            "--host and --port must lead to the other site's future primary",
        );
    }
    let login = Session {
        database: &postgres.database,
        application_name: "gardenctl",
        credentials: &postgres.replication,
        kind: SessionKind::Replication,
        kept_password: None,
    };
    // A proxy at `--host` has no primary to route to yet, so the login is tested at the standby leader.
    match connect(&Address::Tcp(host.to_owned(), port), &login).await {
        Ok(_) => {}
        Err(err) if err.cause().is_some() => {
            return says(
                format!("the other site refuses replication to this host: {err}"),
                "admit this site's nodes in the other site's pg_hba",
            );
        }
        Err(err) => say!("The replication login to {host} could not be checked: {err}"),
    }
    Ok(())
}
