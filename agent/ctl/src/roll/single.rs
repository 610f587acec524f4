//! Single steps of a roll, for `patch`, which stops the member itself.

use super::plan::Step;
use super::steps::Run;
use super::wait::Health;
use super::{invalid, survey};
use crate::access::cluster::Cluster;
use crate::access::session::Session;
use crate::args::{Force, Group, Roll};
use crate::error::CtlResult;
use proto::ids::MemberName;
use std::time::Duration;

/// Fails if this member's PostgreSQL would not start again, or would lose a setting.
pub async fn refuse_last_stop(
    session: &Session,
    cluster: &Cluster,
    name: &MemberName,
) -> CtlResult<()> {
    invalid::check(cluster)?;
    let Some(member) = cluster.member(name.as_str()) else {
        return Ok(());
    };
    let report = survey::of_member(session, cluster, member).await?;
    survey::refuse_obstacles(report.iter().map(|report| (name, report)))
}

/// Switches over from this leader, and returns when it is a healthy standby.
pub async fn hand_over(
    session: &Session,
    cluster: Cluster,
    name: &MemberName,
    now: bool,
) -> CtlResult<()> {
    let args = defaults(now);
    run(session, &args, cluster)
        .carry_out(&Step::switchover(name))
        .await
}

/// Prepares the stop of this standby, which must follow within a few seconds.
pub async fn drain(
    session: &Session,
    cluster: Cluster,
    name: &MemberName,
    now: bool,
) -> CtlResult<()> {
    let args = defaults(now);
    let run = run(session, &args, cluster);
    match run.cluster.member(name.as_str()) {
        Some((_, record)) => run.prepare_standby(&run.cluster, name, record).await,
        None => Ok(()),
    }
}

fn run<'r>(session: &'r Session, args: &'r Roll, cluster: Cluster) -> Run<'r> {
    Run {
        session,
        args,
        command: "patch",
        health: Health::of(&cluster, Duration::from_secs(args.timeout)),
        cluster,
    }
}

/// The options of a plain `roll`.
fn defaults(now: bool) -> Roll {
    Roll {
        cluster_name: None,
        group: Group { group: None },
        dry_run: false,
        all: false,
        members: Vec::new(),
        restart_command: None,
        now,
        analyze: false,
        drain: 3,
        timeout: 300,
        force: Force { force: true },
    }
}
