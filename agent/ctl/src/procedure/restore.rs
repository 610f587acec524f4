//! `restore`: recovers a backup beside the running cluster, and replaces the cluster's data if the operator accepts it.

use super::course::{self, Found};
use super::run::{Run, primary};
use super::{plan, status};
use crate::access::cluster::Cluster;
use crate::access::session::Session;
use crate::args::Restore;
use crate::error::{CtlError, CtlResult, chain, declined, says};
use crate::output::console::parse_moment;
use crate::say;
use garden_client::procedure::{Goal, Procedure, Stage, Step};
use jiff::Timestamp;
use jiff::tz::TimeZone;
use proto::ids::MemberName;

/// `restore`.
pub async fn restore(session: &Session, args: Restore) -> CtlResult<()> {
    let target = args
        .to
        .as_deref()
        .map(|text| target(text, &TimeZone::system(), Timestamp::now()))
        .transpose()?;
    let goal = target.map(|(time, echo)| {
        say!("Target: {echo}.");
        Goal::Restore(time.as_microsecond())
    });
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
    say!(
        "The cluster runs with the restored data. Make a full backup.\n{}.",
        status::next(&run.procedure)
    );
    Ok(())
}

/// The target, and how it was understood.
fn target(text: &str, zone: &TimeZone, now: Timestamp) -> CtlResult<(Timestamp, String)> {
    let micros = parse_moment(text, zone).and_then(|stamp| stamp.micros());
    let Some(time) = micros.and_then(|micros| Timestamp::from_microsecond(micros).ok()) else {
        return says(
            format!("{text:?} is not a time"),
            "write it as in '2026-11-25 04:05:06+01'",
        );
    };
    let local = time.to_zoned(zone.clone());
    let echo = format!(
        "{} in this machine's zone, which is {time}",
        local.strftime("%Y-%m-%d %H:%M:%S%.f %Z (%:z)")
    );
    match time > now {
        true => says(
            format!("the target lies in the future: {echo}"),
            "check its zone",
        ),
        false => Ok((time, echo)),
    }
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
    let (reports, origin) = (plan::survey(session, &procedure).await?, &procedure.origin);
    say!("Plan for cluster {}:", cluster.scope);
    say!("  1. Restore a copy on {origin}, while the cluster keeps running.");
    say!(
        "  2. If you accept the copy: stop all members, set their data aside, and start {origin} with the copy."
    );
    say!("  3. Clone the standbys. Until then no failover is possible.");
    plan::without_standby(&cluster.config).inspect(|text| say!("  {text}"));
    plan::lost_slots(&reports).inspect(|slots| {
        say!("  The consumers of the logical slots {slots} need a new copy of the data.")
    });
    plan::print_notes(&reports);
    Ok(procedure)
}

/// Only a primary archives its current segment, so a failover in progress is awaited. At worst, the restore of a
/// cluster that gets no primary begins `ttl` later.
async fn archive_latest_wal(run: &Run<'_>) -> CtlResult<()> {
    let limit = run.cluster.config.timing.ttl();
    let leader = run.until(&run.procedure.origin, "lead", limit, primary);
    run.agents
        .ask(&leader.await?, Step::Archive)
        .await
        .map(drop)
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
    if run.procedure.stage == Stage::Prepare {
        run.agents.all(Step::Begin, None).await?;
        if let Err(err) = archive_latest_wal(run).await {
            say!("The archive may lack the latest WAL: {}.", chain(&err));
        }
        say!("Restoring a copy on {origin}.");
        let copy = run.agents.ask(&origin, Step::Create).await.or_else(|err| says(chain(&err), "correct the cause, or choose another time between the end of a backup and the last archived commit"))?;
        say!(
            "The restore method and recovery took {:.1} s.",
            copy.seconds
        );
        copy.notes.iter().for_each(|note| say!("  {note}"));
        run.agents
            .all(Step::Room(copy.bytes), Some(&origin))
            .await?;
        match run
            .approved("Replace the cluster's data with this copy, and give up all later commits?")
        {
            Ok(true) => {}
            Ok(false) | Err(CtlError::Aborted) => return declined(KEPT),
            Err(err) => return Err(err),
        }
        run.agents.ask(&origin, Step::Seal).await?;
        run.begin_stop(!args.no_hold, false).await?;
    }
    run.complete().await
}

const KEPT: &str = "the copy was not accepted, and stays open for queries. The cluster is unchanged.\n\
    Repeat the command with the same or another time, or remove the copy with `gardenctl restore --back`";

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_time_without_a_zone_is_echoed_with_the_zone_in_use() {
        let (zone, now) = (
            TimeZone::fixed(jiff::tz::offset(9)),
            "2026-11-25T00:00:00Z".parse().expect("a time"),
        );
        let (time, echo) = target("2026-11-25 04:05:06.5", &zone, now).expect("valid");
        assert_eq!(time.to_string(), "2026-11-24T19:05:06.5Z");
        assert!(
            echo.contains("04:05:06.5") && echo.contains("+09:00"),
            "{echo}"
        );
        assert!(
            target("2026-11-25 04:05:06+00", &zone, now)
                .is_err_and(|err| err.to_string().contains("future"))
        );
    }
}
