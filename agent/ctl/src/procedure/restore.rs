//! `restore`: recovers a backup beside the running cluster, and replaces the cluster's data if the operator accepts it.

use super::agents::Agents;
use super::course::{self, Found};
use super::plan;
use super::run::{Run, primary};
use crate::access::cluster::Cluster;
use crate::access::poolers::Poolers;
use crate::access::session::Session;
use crate::args::Restore;
use crate::error::{CtlError, CtlResult, chain, declined, says};
use crate::output::moment;
use crate::say;
use jiff::ZonedDateTime;
use proto::config::ClusterConfig;
use proto::ids::MemberName;
use proto::procedure::{Goal, LATEST, Procedure, Recovery, Report, Step};
use proto::wal::Timeline;

/// `restore`.
pub async fn restore(session: &Session, args: Restore) -> CtlResult<()> {
    // clap waives a required option that conflicts with a given one, such as --copy beside --no-hold.
    let copy = &args.copy;
    let names = [&copy.table, &copy.before_drop, &copy.database];
    if copy.remove
        || copy.dump.is_some()
        || copy.backups.is_some()
        || names.iter().any(|name| name.is_some())
    {
        return says("these options are for a copy", "add --copy");
    }
    let goal = args.to.as_deref().map(goal).transpose()?;
    let mut run = match (
        course::open(session, &args.course, "restore", goal).await?,
        goal,
    ) {
        (Found::Begun(run), _) => *run,
        (Found::Nothing(cluster), Some(goal)) => {
            let procedure = planned(session, &cluster, &args, goal).await?;
            if args.course.dry_run {
                return Ok(());
            }
            Run::claim(session, &args.course, *cluster, procedure).await?
        }
        _ => return Ok(()),
    };
    let result = forward(&mut run, &args).await;
    run.advised(result)?;
    say!("The cluster runs with the restored data. Make a full backup.");
    say!("{}.", run.advice());
    Ok(())
}

/// Reads the value of `--to`, and prints how it was understood.
pub fn goal(text: &str) -> CtlResult<Goal> {
    let now = ZonedDateTime::now();
    let target = moment::target(text, &now).or_else(|(what, advice)| says(what, advice))?;
    let Some(time) = target else {
        say!("Target: the end of the archive.");
        return Ok(Goal::Restore(LATEST));
    };
    say!("Target: {}.", moment::echo(time, now.time_zone()));
    Ok(Goal::Restore(time.as_microsecond()))
}

async fn planned(
    session: &Session,
    cluster: &Cluster,
    args: &Restore,
    goal: Goal,
) -> CtlResult<Procedure> {
    let origin = args
        .member
        .as_deref()
        .map(MemberName::from)
        .or_else(|| primary(cluster));
    let procedure = plan::draft(cluster, &args.course, goal, origin)?;
    let origin = &procedure.origin;
    // An operator who is asked may only want the copy, which needs no other member.
    let needs_all = args.course.force.force || args.course.dry_run;
    let reports =
        plan::survey(session, cluster, &procedure, (!needs_all).then_some(origin)).await?;
    let found = backup(session, &procedure, args).await?;
    say!("Plan for cluster {}:", cluster.scope);
    say!("  1. Restore a copy on {origin}, while the cluster keeps running.");
    found.iter().for_each(|note| say!("     {note}"));
    say!(
        "  2. If you accept the copy: stop all members, set their data aside, and start {origin} with the copy."
    );
    say!("  3. Clone the standbys. Until then no failover is possible.");
    let config = until_cloned(cluster, args.write_without_standby);
    about_commits(&config).inspect(|text| say!("  {text}"));
    if config.is_synchronous() && config.synchronous_mode_strict {
        // A console that refuses the login is reported when the clients are to be held.
        let poolers = Poolers::survey(session, cluster).await.unwrap_or_default();
        poolers.wait_limit().inspect(|limit| {
            say!(
                "  If the first clone takes longer than PgBouncer's query_wait_timeout of {} s, the clients in its queue are disconnected.",
                limit.as_secs()
            )
        });
    }
    plan::lost_slots(&reports).inspect(|slots| {
        say!("  The consumers of the logical slots {slots} need a new copy of the data.")
    });
    plan::print_notes(&reports);
    if let Some(lines) = plan::obstacles(&reports) {
        say!("The copy can be made, but correct this before step 2:");
        lines.iter().for_each(|line| say!("{line}"));
    }
    Ok(procedure)
}

fn options(args: &Restore) -> Recovery {
    Recovery {
        timeline: args.timeline.map(Timeline),
        accept_short: args.accept_short,
        backup: args.backup,
        accept_damage: args.accept_damage,
        ..Recovery::default()
    }
}

/// Asks the member that would restore which backup it would use.
async fn backup(
    session: &Session,
    procedure: &Procedure,
    args: &Restore,
) -> CtlResult<Vec<String>> {
    let Goal::Restore(time) = procedure.goal else {
        return Ok(Vec::new());
    };
    let agents = Agents {
        session,
        urls: procedure.members.clone(),
        run: fastrand::u64(..),
    };
    let found = agents.ask(&procedure.origin, Step::Plan(time, options(args)));
    Ok(found.await?.notes)
}

/// The configuration until the first standby has been cloned.
fn until_cloned(cluster: &Cluster, lifts_strict: bool) -> ClusterConfig {
    let mut config = cluster.config.clone();
    config.synchronous_mode_strict &= !lifts_strict;
    config
}

/// Whether commits wait for the first clone, and how to let them go on.
fn about_commits(config: &ClusterConfig) -> Option<String> {
    let option = match config.synchronous_mode_strict {
        true => " With --write-without-standby, the leader alone acknowledges them until then.",
        false => "",
    };
    plan::without_standby(config).map(|text| format!("{text}{option}"))
}

/// Only a primary archives its current segment, so a failover in progress is awaited. At worst, the restore of a
/// cluster that has data but gets no primary begins `ttl` later. Returns `None` if no member has data.
async fn archive_latest_wal(run: &Run<'_>) -> CtlResult<Option<Report>> {
    let limit = run.cluster.config.timing.ttl();
    let settled = |now: &Cluster| match primary(now) {
        None => (now.facts().are_all_empty()).then_some(None),
        leader => Some(leader),
    };
    match run
        .until(&run.procedure.origin, "lead", limit, settled)
        .await?
    {
        Some(leader) => Ok(Some(run.agents.ask(&leader, Step::Archive).await?)),
        None => Ok(None),
    }
}

/// Lets the primary archive its WAL, and returns the options with what the copy must then have. `--to latest` gives up
/// no commit that a member still has, unless the operator accepts that.
async fn after_archiving(run: &Run<'_>, args: &Restore) -> CtlResult<Recovery> {
    let mut options = options(args);
    let needs_all = run.procedure.goal == Goal::Restore(LATEST)
        && args.timeline.is_none()
        && !args.accept_short;
    let (position, doubts) = match archive_latest_wal(run).await {
        Ok(Some(report)) if needs_all && report.oldest_open.is_none() => {
            return says(
                "the leader has not reported its transactions, so the restore could give up commits unnoticed",
                "install this version of garden-agent on all members and repeat the command, or add --accept-short",
            );
        }
        Ok(Some(report)) => {
            options.count_from = report.oldest_open.filter(|_| needs_all);
            let position = report.position.or(run.cluster.view.status.optime);
            (position, report.notes)
        }
        Ok(None) => (None, vec!["no member has data".to_owned()]),
        Err(err) if needs_all => {
            return says(
                format!(
                    "the latest WAL cannot be archived, so the restore could give up commits that the members still have: {}",
                    chain(&err)
                ),
                "correct the cause, or add --accept-short to restore only what is archived",
            );
        }
        Err(err) => (None, vec![chain(&err)]),
    };
    for why in doubts {
        say!("The archive may lack the latest WAL: {why}.");
    }
    options.must_reach = position;
    Ok(options)
}

async fn forward(run: &mut Run<'_>, args: &Restore) -> CtlResult<()> {
    let origin = run.procedure.origin.clone();
    if args
        .member
        .as_ref()
        .is_some_and(|name| name != origin.as_str())
    {
        return says(
            format!("this restore has begun on {origin}"),
            "remove --member, or cancel it first",
        );
    }
    if args.write_without_standby {
        run.lift_strict().await?;
    }
    run.complete(async |run| prepare(run, args).await).await
}

async fn prepare(run: &mut Run<'_>, args: &Restore) -> CtlResult<()> {
    let origin = run.procedure.origin.clone();
    let mut begun = run.agents.each(Step::Begin, None).await;
    begun.remove(&origin).transpose()?;
    let published = run.cluster.view.status.optime;
    let options = after_archiving(run, args).await?;
    say!("Restoring a copy on {origin}.");
    let copy = run.agents.ask(&origin, Step::Recover(options)).await?;
    say!(
        "The restore method and recovery took {:.1} s.",
        copy.seconds
    );
    copy.notes.iter().for_each(|note| say!("  {note}"));
    if let (Goal::Restore(LATEST), None, None, Some(end), Some(published)) = (
        run.procedure.goal,
        options.must_reach,
        args.timeline,
        copy.position,
        published,
    ) && end < published
    {
        say!(
            "Warning: the copy ends at {end}, {} kB before the last published position. That WAL was not archived.",
            (published.0 - end.0).div_ceil(1024)
        );
    }
    let others = async {
        run.agents.all(Step::Begin, Some(&origin)).await?;
        run.agents.all(Step::Room(copy.bytes), Some(&origin)).await
    };
    if let Err(err) = others.await {
        return says(
            format!(
                "the copy is open for queries, but cannot replace the cluster's data: {}",
                chain(&err)
            ),
            format!("correct the cause, or follow {}", plan::by_hand("restore")),
        );
    }
    // A repeated command has printed no plan, and the plan may be hours old.
    let config = until_cloned(&run.cluster, run.procedure.strict_meanwhile.is_some());
    if config.synchronous_mode_strict {
        about_commits(&config).inspect(|text| say!("{text}"));
    }
    match run.approved("Replace the cluster's data with this copy, and give up all later commits?")
    {
        Ok(true) => {}
        Ok(false) | Err(CtlError::Aborted) => return declined(KEPT),
        Err(err) => return Err(err),
    }
    // The stop checks again. This check keeps the cluster running, and the copy open.
    run.refresh().await?;
    run.refuse_later_commits(&copy).await?;
    run.agents.ask(&origin, Step::Seal).await?;
    run.begin_stop(!args.no_hold).await
}

const KEPT: &str = "the copy was not accepted, and stays open for queries. The cluster is unchanged. \
    Repeat the command with the same or another time, or remove the copy with `gardenctl restore --back`. \
    `gardenctl restore --copy` opens a copy without asking";
