//! `roll`: applies pending restarts and newly installed programs to the whole cluster, one member at a time.
//!
//! ```text
//! wait: all members healthy ─▶ survey: configuration loaded, would it start? ─▶ plan ─▶ steps, each followed by wait
//! ```
//!
//! Nothing is stored. The plan follows from what the members report, so the same command continues an interrupted roll.

pub mod command;
mod invalid;
mod plan;
mod single;
pub mod steps;
pub(crate) mod successors;
pub mod survey;
pub mod wait;

pub use single::{drain, hand_over, refuse_last_stop};

use crate::access::cluster::Cluster;
use crate::access::session::Session;
use crate::access::turn::Turn;
use crate::args::Roll;
use crate::error::{CtlResult, declined, lists, says};
use crate::output::console::confirm;
use crate::say;
use garden_report::overview::way_out::Goal;
use plan::Plan;
use proto::ids::MemberName;
use std::time::{Duration, Instant};
use wait::Health;

/// How long the members may take to become healthy before the first step, for example after an interrupted roll.
const START_LIMIT: Duration = Duration::from_secs(60);

/// `roll`.
pub async fn roll(session: &Session, args: Roll) -> CtlResult<()> {
    let name = args.cluster_name.as_deref();
    let cluster = session.cluster_or(name, args.group).await?;
    refuse_now(&cluster)?;
    refuse_in_turn(&cluster)?;
    let only = args.members.as_slice();
    refuse_unknown(&cluster, only)?;
    let limit = Duration::from_secs(args.timeout);
    let health = Health::of(&cluster, limit.min(START_LIMIT));
    let cluster = health.reached(session, &cluster).await?;
    let (cluster, plan) = planned(session, &cluster, args.all || !only.is_empty(), only).await?;
    invalid::check(&cluster)?;
    if plan.steps.is_empty() {
        say!("Nothing to do: no member needs a restart. --all restarts them anyway.");
        return analyze(session, &cluster, &args).await;
    }
    say!("Plan for cluster {}:", cluster.scope);
    plan.lines().iter().for_each(|line| say!("{line}"));
    if args.dry_run {
        return Ok(());
    }
    if !args.force.force && !confirm("Are you sure you want to carry out this plan?")? {
        return declined("Aborted roll");
    }
    let began = Instant::now();
    let mut run = steps::Run {
        session,
        args: &args,
        command: "roll",
        health: Health::of(&cluster, limit),
        cluster,
    };
    for (index, step) in plan.steps.iter().enumerate() {
        refuse_in_turn(&run.cluster.read_again().await?)?;
        say!("[{}/{}] {step}", index + 1, plan.steps.len());
        run.carry_out(step).await?;
    }
    let (cluster, left) = planned(session, &run.cluster, false, only).await?;
    if !left.steps.is_empty() {
        return lists(
            "some members still need a restart:",
            left.lines(),
            "if the configuration was changed meanwhile, run the command again. In a standby cluster, lower \
             max_connections and similar parameters on the remote primary first",
        );
    }
    let leader = cluster.leader().map_or("no member", |name| name.as_str());
    let seconds = began.elapsed().as_secs();
    let nobody = match only {
        [] => "no member",
        _ => "none of the named members",
    };
    say!("Done in {seconds} s. {leader} is the leader, and {nobody} needs a restart.");
    analyze(session, &cluster, &args).await
}

/// Carries out `--analyze`. That is also done if nothing was restarted, so that an interrupted roll can be completed.
async fn analyze(session: &Session, cluster: &Cluster, args: &Roll) -> CtlResult<()> {
    let Some(leader) = cluster
        .leader_member()
        .filter(|_| args.analyze && !args.dry_run)
    else {
        return Ok(());
    };
    say!("Running ANALYZE in all databases on {}.", leader.0);
    let response = steps::upkeep(session, leader, "analyze").await?;
    let why = match response.status.as_u16() {
        200 => return Ok(()),
        503 => response.text(),
        code => format!(
            "{} has refused to run ANALYZE, with status {code}",
            leader.0
        ),
    };
    says(
        why,
        "the restarts are complete; run `vacuumdb --all --analyze-only` on the primary",
    )
}

/// The plan, and the state of the cluster that it is based on. Fails if a member of the plan would not start.
async fn planned(
    session: &Session,
    cluster: &Cluster,
    all: bool,
    only: &[String],
) -> CtlResult<(Cluster, Plan)> {
    let reports = survey::when_applied(session, cluster).await?;
    let health = Health::of(cluster, START_LIMIT);
    let mut cluster = health.reached(session, cluster).await?;
    // The profiles cost a login to each database, and decide only how the leader is restarted.
    let plan = Plan::new(&cluster, &reports, all, only);
    if plan.steps.is_empty() {
        return Ok((cluster, plan));
    }
    session.add_complete_profiles(&mut cluster).await;
    let plan = Plan::new(&cluster, &reports, all, only);
    let affected = |name: &MemberName| plan.steps.iter().any(|step| step.member == *name);
    let reports = reports.iter().filter(|(name, _)| affected(name));
    survey::refuse_obstacles(reports)?;
    for (name, profile) in cluster.profiles.iter().filter(|(name, _)| affected(name)) {
        if let Some(plugin) = profile.forbidden_plugins.first() {
            return says(
                format!(
                    "after its restart, {name} would not decode with the output plugin {plugin}"
                ),
                "add it to output_plugin_libraries with `gardenctl edit-config`, and run the command again",
            );
        }
    }
    Ok((cluster, plan))
}

/// A host that has the turn may stop its member at any moment, and a second one must not be down then.
fn refuse_in_turn(cluster: &Cluster) -> CtlResult<()> {
    match Turn::read(cluster).or_else(|why| says(why, ""))? {
        Some(turn) => says(
            turn.describe(),
            format!("repeat the command later. {}", turn.advice()),
        ),
        None => Ok(()),
    }
}

fn refuse_unknown(cluster: &Cluster, names: &[String]) -> CtlResult<()> {
    let Some(name) = names.iter().find(|name| cluster.member(name).is_none()) else {
        return Ok(());
    };
    let known: Vec<&str> = cluster.members().map(|(name, _)| name.as_str()).collect();
    says(
        format!("{name} is not a member of cluster {}", cluster.scope),
        format!("its members are {}", known.join(", ")),
    )
}

/// Refuses a roll if the cluster has no members, is paused, or has a scheduled switchover.
pub fn refuse_now(cluster: &Cluster) -> CtlResult<()> {
    let scope = &cluster.scope;
    if cluster.members().next().is_none() {
        return says(
            format!("cluster {scope} has no members"),
            "check the name of the cluster, and that its agents run",
        );
    }
    if cluster.config.pause {
        return says(
            "the cluster is paused, so a member that does not start would not be replaced",
            cluster.hint(Goal::EndOfPause),
        );
    }
    let request = cluster.view.failover.as_ref();
    if request.is_some_and(|request| request.scheduled_at.is_some()) {
        return says(
            "a switchover is scheduled",
            format!("wait for it, or cancel it with `gardenctl flush {scope} switchover`"),
        );
    }
    Ok(())
}
