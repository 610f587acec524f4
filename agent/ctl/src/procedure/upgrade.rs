//! `upgrade`: `pg_upgrade --link` on the leader. The standbys are cloned, and their old data is the way back.

use super::course::{self, Found};
use super::plan;
use super::run::{Run, primary};
use crate::access::cluster::Cluster;
use crate::access::poolers::Poolers;
use crate::access::session::Session;
use crate::args::Upgrade;
use crate::error::{CtlResult, declined, says};
use crate::output::console::confirm;
use crate::say;
use proto::config::{ClusterConfig, Tags};
use proto::core::judge::damage;
use proto::procedure::{Event, Goal, Procedure, Report, Stage, Step};

/// The seconds that the stop, the start and the load balancer add to those of `pg_upgrade`.
const OVERHEAD: f64 = 3.0;

/// The assumed speed of a clone in MB per second, which a gigabit network achieves.
const CLONE_RATE: f64 = 100.0;

/// `upgrade`.
pub async fn upgrade(session: &Session, args: Upgrade) -> CtlResult<()> {
    let goal = args.to.map(Goal::Upgrade);
    let mut run = match (
        course::open(session, &args.course, "upgrade", goal).await?,
        goal,
    ) {
        (Found::Begun(run), _) => *run,
        (Found::Nothing(cluster), Some(goal)) => {
            let procedure = planned(session, &cluster, &args, goal).await?;
            if args.course.dry_run {
                return Ok(());
            }
            if !args.course.force.force
                && !confirm("Are you sure you want to carry out this plan?")?
            {
                return declined("Aborted, nothing was changed");
            }
            Run::claim(session, &args.course, *cluster, procedure).await?
        }
        _ => return Ok(()),
    };
    let result = forward(&mut run, &args).await;
    run.advised(result)?;
    say!(
        "The cluster runs PostgreSQL {}. Make a full backup, and write the new paths into the agents' files.",
        args.to.unwrap_or_default()
    );
    say!("{}.", run.advice());
    Ok(())
}

async fn forward(run: &mut Run<'_>, args: &Upgrade) -> CtlResult<()> {
    let strict = run
        .procedure
        .strict_meanwhile
        .unwrap_or(run.cluster.config.synchronous_mode_strict);
    let is_open = matches!(run.procedure.stage, Stage::Prepare | Stage::Stop)
        || run.procedure.strict_meanwhile.is_some();
    if is_open
        && run.cluster.config.is_synchronous()
        && if strict {
            args.write_without_standby
        } else {
            args.wait_for_standby
        }
    {
        return says(
            "this upgrade has begun with the opposite choice about commits without a standby",
            "leave the option out",
        );
    }
    run.complete(async |run| prepare(run, args).await).await
}

async fn prepare(run: &mut Run<'_>, args: &Upgrade) -> CtlResult<()> {
    // The leader may have changed during the question or an interruption.
    let found = |now: &Cluster| Some((primary(now)?, refuse_damage(now)));
    let (origin, verdict) = run
        .until(&run.procedure.origin, "lead", run.timeout(), found)
        .await?;
    verdict?;
    run.record(Event::OriginFound(origin.clone())).await?;
    say!("Preparing the new data directory on {origin}.");
    run.agents.all(Step::Begin, None).await?;
    run.agents.ask(&origin, Step::Create).await?;
    run.agents.ask(&origin, Step::Archive).await?;
    run.begin_stop(!args.no_hold).await
}

/// The standbys would be cloned from the leader's damaged pages, and their good ones set aside.
fn refuse_damage(cluster: &Cluster) -> CtlResult<()> {
    if damage::forbids_removal(&cluster.view).is_some() && cluster.standbys().next().is_some() {
        return says(
            "the leader has damaged pages, or is still looking for them",
            "repair it first; see `gardenctl explain`",
        );
    }
    Ok(())
}

/// Whether commits wait for the first clone; `None` with asynchronous replication. A dry run assumes that they do.
fn waits(cluster: &Cluster, args: &Upgrade) -> CtlResult<Option<bool>> {
    if !cluster.config.is_synchronous() {
        return match args.wait_for_standby {
            true => says(
                "commits do not wait for a standby in this cluster",
                "remove --wait-for-standby, or set synchronous_mode",
            ),
            false => Ok(None),
        };
    }
    if !args.wait_for_standby && !args.write_without_standby && !args.course.dry_run {
        return says(
            "commits are synchronous, but after the upgrade there is no standby until one has been cloned",
            "choose --wait-for-standby or --write-without-standby; --check estimates the time",
        );
    }
    let has_standby = cluster
        .standbys()
        .any(|(_, record)| !Tags(record.tags.clone()).nosync());
    if args.wait_for_standby && !has_standby {
        return says(
            "no member can become a synchronous standby",
            "use --write-without-standby",
        );
    }
    Ok(Some(!args.write_without_standby))
}

/// Rehearses, and prints the plan.
async fn planned(
    session: &Session,
    cluster: &Cluster,
    args: &Upgrade,
    goal: Goal,
) -> CtlResult<Procedure> {
    let leader = primary(cluster);
    let mut procedure = plan::draft(cluster, &args.course, goal, leader.clone())?;
    if leader.is_none() {
        return says("the cluster has no primary", "see `gardenctl explain`");
    }
    refuse_damage(cluster)?;
    let mut config = cluster.config.clone();
    procedure.strict_meanwhile =
        waits(cluster, args)?.filter(|waits| *waits != config.synchronous_mode_strict);
    config.synchronous_mode_strict ^= procedure.strict_meanwhile.is_some();
    let poolers = if args.no_hold {
        Poolers::default()
    } else {
        Poolers::survey(session, cluster).await?
    };
    say!("Checking the members, and rehearsing with a copy of the schema.");
    let reports = plan::survey(session, cluster, &procedure, None).await?;
    let rehearsal = reports.get(&procedure.origin).cloned().unwrap_or_default();
    let (lines, pause) = describe(&procedure, &config, &rehearsal, !poolers.is_empty());
    say!("Plan for cluster {}:", cluster.scope);
    lines.iter().for_each(|line| say!("  {line}"));
    plan::print_notes(&reports);
    if let Some(slots) = plan::lost_slots(&reports).filter(|_| !args.drop_logical_slots) {
        return says(
            format!("pg_upgrade would lose the logical slots {slots}"),
            "stop the writers, let the consumers catch up, and add --drop-logical-slots",
        );
    }
    if let Some(limit) = poolers
        .wait_limit()
        .filter(|limit| pause > limit.as_secs_f64() / 2.0)
    {
        return says(
            format!(
                "the pause would exceed half of PgBouncer's query_wait_timeout of {} s",
                limit.as_secs()
            ),
            "raise query_wait_timeout, or add --no-hold",
        );
    }
    Ok(procedure)
}

/// The lines of the plan, and the expected pause of writes in seconds.
fn describe(
    procedure: &Procedure,
    config: &ClusterConfig,
    rehearsal: &Report,
    holds: bool,
) -> (Vec<String>, f64) {
    let (origin, megabytes) = (&procedure.origin, rehearsal.bytes >> 20);
    let clone = 2.0 + megabytes as f64 / CLONE_RATE;
    let waits = config.is_synchronous() && config.synchronous_mode_strict;
    let pause = rehearsal.seconds + OVERHEAD + if waits { clone } else { 0.0 };
    let clients = if holds {
        "PgBouncer holds its clients"
    } else {
        "Clients get errors"
    };
    let mut lines = vec![
        format!("1. Stop all members. {clients}."),
        format!(
            "2. Run pg_upgrade --link on {origin} ({:.1} s in the rehearsal), and start it.",
            rehearsal.seconds
        ),
        format!(
            "3. Clone the standbys ({megabytes} MB, about {clone:.0} s at {CLONE_RATE} MB/s). Until then no failover is possible."
        ),
    ];
    lines.extend(plan::without_standby(config).map(str::to_owned));
    lines.push(format!("Writes pause for about {pause:.0} s."));
    lines.push(String::from(match procedure.eligible.len() {
        ..2 => "No standby may lead, so there is no way back after the start but a backup.",
        _ => "The standbys keep their old data as the way back.",
    }));
    (lines, pause)
}
