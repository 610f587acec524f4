//! Commands for single members: `restart`, `reload`, `reinit`, `flush`. They need no etcd, only the agents.

use crate::access::cluster::Cluster;
use crate::access::order;
use crate::access::preparation::await_archiver_of;
use crate::access::progress::Progress;
use crate::access::session::Session;
use crate::actions::reinit_wait::wait_for_copies;
use crate::actions::restarts::{self, NOT_NOW};
use crate::actions::select::{Chosen, Purpose, among, choose, confirmed, names};
use crate::args::{Flush, Group, Reinit, Reload, Restart, Role};
use crate::error::{CtlResult, declined, says};
use crate::output::console::{self, confirm, prompt};
use crate::{failed, outcome, say};
use clap::CommandFactory;
use garden_report::overview::way_out::Goal;
use garden_report::rest::json::to_text;
use garden_report::rest::stamp::Stamp;
use hyper::Method;
use proto::dcs::{Compare, FailoverRecord, Key, Op, Txn};
use serde_json::{Map, json};

/// `restart`.
pub async fn restart(session: &Session, args: Restart) -> CtlResult<()> {
    let mut cluster = session.look(&args.cluster_name, args.group).await?;
    if args.pending && args.scheduled.is_none() {
        restarts::update_pending(session, &mut cluster).await;
    }
    let force = args.force.force;
    let mut chosen = choose(
        &cluster,
        &args.member_names,
        args.role,
        force,
        Purpose::Restart,
    )?;
    let when = match (&args.scheduled, force) {
        (Some(when), _) => when.clone(),
        (None, true) => String::new(),
        (None, false) => {
            let example = console::example_time();
            let question = format!("When should the restart take place (e.g. {example}) ");
            prompt(&question, Some("now"))?
        }
    };
    let scheduled = console::scheduled(&when)?;
    if args.pending && scheduled.is_none() {
        chosen.retain(|(_, record)| record.pending_restart);
        if chosen.is_empty() {
            console::note("no member has a pending restart");
        }
    }
    if args.any && chosen.len() > 1 {
        let at = fastrand::usize(..chosen.len());
        chosen = chosen.get(at).copied().into_iter().collect();
    }
    if !force {
        confirm_restart(&chosen, scheduled.as_ref(), args.pending)?;
    }
    let version = match (&args.pg_version, force) {
        (Some(version), _) => version.clone(),
        (None, true) => String::new(),
        (None, false) => prompt(
            "Restart if the PostgreSQL version is less than provided (e.g. 9.5.2) ",
            Some(""),
        )?,
    };
    let body = restart_body(&args, &version, scheduled.as_ref())?;
    if scheduled.is_some() && cluster.config.pause {
        return says(
            "Can't schedule restart in the paused state",
            format!(
                "leave out --scheduled, or end the pause first: {}",
                cluster.hint(Goal::EndOfPause)
            ),
        );
    }
    order::sort(&mut chosen, cluster.leader());
    restart_each(
        session,
        &cluster,
        &chosen,
        (&args, scheduled.is_some()),
        &body,
    )
    .await
}

/// Sends the request to one member at a time. A series of immediate restarts stops at the first failure.
async fn restart_each(
    session: &Session,
    cluster: &Cluster,
    chosen: &[Chosen<'_>],
    (args, scheduled): (&Restart, bool),
    body: &str,
) -> CtlResult<()> {
    let mut again = Vec::new();
    for (index, &(name, record)) in chosen.iter().enumerate() {
        // --force replaces an existing schedule. Without --force, the agent refuses the request.
        if args.force.force && scheduled && record.scheduled_restart.is_some() {
            flush_one(session, (name, record), Quiet::WhenDone).await?;
        }
        if cluster.leader() == Some(name) && !scheduled && !args.now {
            await_archiver_of(session, record).await;
        }
        let progress = Progress::start(format!("restarting {name}"));
        let asked = session.demand(name, record, Method::POST, "restart", Some(body.to_owned()));
        let answer = progress.during(session, &[(name, record)], asked).await?;
        if args.pending && answer.text().contains(NOT_NOW) {
            again.push(name.as_str());
        }
        restarts::report(name, &answer);
        if cluster.leader() == Some(name) {
            crate::access::held::print(cluster).await;
        }
        if scheduled || chosen.len() == 1 || answer.text().contains(NOT_NOW) {
            continue;
        }
        let left = chosen.get(index + 1..).unwrap_or_default();
        if !answer.status.is_success() {
            return restarts::stop(session, (name, record), left, &answer).await;
        }
        if !left.is_empty() {
            restarts::until_streaming(session, cluster, name).await?;
        }
    }
    if !again.is_empty() {
        console::note(&format!(
            "{} had to wait for the others: if `gardenctl list` still shows a pending restart, run the same command again",
            again.join(" and ")
        ));
    }
    Ok(())
}

fn confirm_restart(
    chosen: &[Chosen<'_>],
    scheduled: Option<&Stamp>,
    pending: bool,
) -> CtlResult<()> {
    let names = names(chosen);
    let question = match scheduled {
        None => return confirmed(chosen, false, Purpose::Restart),
        Some(_) if pending => String::from(
            "The nodes needing a restart will be identified at the scheduled time, and might be \
             different from the ones showing pending restart right now. Is this fine?",
        ),
        Some(at) => format!(
            "Are you sure you want to schedule restart of members {names} at {}?",
            at.render(' ')
        ),
    };
    if confirm(&question)? {
        Ok(())
    } else {
        declined("Aborted scheduled restart")
    }
}

/// The hint after an invalid `--pg-version`.
const VERSION: &str = "write it like 16.4; members with a lower version are restarted";

fn restart_body(args: &Restart, version: &str, scheduled: Option<&Stamp>) -> CtlResult<String> {
    let mut body = Map::new();
    if args.pending {
        body.insert("restart_pending".into(), json!(true));
    }
    if !version.is_empty() {
        let mut parts = version.split('.').map(str::parse::<u32>);
        if parts.any(|part| part.is_err()) {
            return says(format!("Invalid PostgreSQL version: {version}"), VERSION);
        }
        if !matches!(version.split('.').count(), 2 | 3) {
            return says(
                format!("Invalid PostgreSQL version format: X.Y or X.Y.Z is accepted: {version}"),
                VERSION,
            );
        }
        body.insert("postgres_version".into(), json!(version));
    }
    if let Some(at) = scheduled {
        body.insert("schedule".into(), json!(at.render('T')));
    }
    if let Some(timeout) = &args.timeout {
        body.insert("timeout".into(), json!(timeout));
    }
    if args.now {
        body.insert("now".into(), json!(true));
    }
    Ok(to_text(&body))
}

/// `reload`.
pub async fn reload(session: &Session, args: Reload) -> CtlResult<()> {
    let cluster = session.look(&args.cluster_name, args.group).await?;
    let force = args.force.force;
    let chosen = choose(
        &cluster,
        &args.member_names,
        args.role,
        force,
        Purpose::Reload,
    )?;
    confirmed(&chosen, force, Purpose::Reload)?;
    let wait = cluster.config.timing.loop_wait().as_secs();
    for (name, record) in chosen {
        let answer = session.demand(name, record, Method::POST, "reload", None);
        let answer = match answer.await {
            Ok(answer) => answer,
            // Continue with the other members: a reload is harmless, and they may need it.
            Err(err) => {
                failed!("Failed: reload for member {name}, {}", err.cause());
                err.advice()
                    .filter(|_| err.is_stranger())
                    .inspect(|advice| console::hint(advice));
                continue;
            }
        };
        match answer.status.as_u16() {
            200 => say!("No changes to apply on member {name}"),
            202 => say!(
                "Reload request received for member {name} and will be processed within {wait} seconds"
            ),
            code => failed!(
                "Failed: reload for member {name}, status code={code}, ({})",
                answer.text()
            ),
        }
        if answer.status.as_u16() == 401 {
            console::hint(&format!(
                "if the password was changed, the agent expects the old one until it has reloaded: run `systemctl reload garden-agent` on {name}, or send its agent SIGHUP"
            ));
        }
    }
    Ok(())
}

/// `reinit`.
pub async fn reinit(session: &Session, args: Reinit) -> CtlResult<()> {
    let cluster = session.look(&args.cluster_name, args.group).await?;
    let force = args.force.force;
    let chosen = choose(
        &cluster,
        &args.member_names,
        Role::Replica,
        force,
        Purpose::Reinitialize,
    )?;
    if chosen.is_empty() {
        return Ok(());
    }
    let stays = |(name, record): Chosen<'_>| {
        record.is_running() && chosen.iter().all(|(other, _)| *other != name)
    };
    let is_strict = cluster.config.is_synchronous() && cluster.config.synchronous_mode_strict;
    if is_strict && !cluster.standbys().any(stays) {
        console::note("no other standby runs, so commits wait until the clone is done");
    }
    confirmed(&chosen, force, Purpose::Reinitialize)?;
    let mut started = Vec::new();
    for member in chosen {
        if reinit_one(session, member, &args).await? {
            started.push(member);
        }
    }
    if args.wait && !started.is_empty() {
        say!(
            "Waiting for reinitialize to complete on: {}",
            names(&started)
        );
        wait_for_copies(session, started).await?;
    }
    Ok(())
}

/// Requests the reinitialization of one member, and returns whether it was accepted. If the member
/// is busy, the operator may agree to cancel its running job.
async fn reinit_one(
    session: &Session,
    (name, record): Chosen<'_>,
    args: &Reinit,
) -> CtlResult<bool> {
    let force = args.force.force;
    let mut cancel = force;
    loop {
        let mut body = Map::from_iter([
            (String::from("force"), cancel.into()),
            (String::from("from_leader"), args.from_leader.into()),
        ]);
        if args.skip_source_check {
            body.insert("skip_source_check".into(), true.into());
        }
        let body = Some(to_text(&body));
        let request = session.demand(name, record, Method::POST, "reinitialize", body);
        let progress = Progress::start(String::from("checking"));
        let answer = progress.during(session, &[(name, record)], request).await?;
        let (code, text) = (answer.status.as_u16(), answer.text());
        if code < 400 {
            say!("Success: reinitialize for member {name}");
            return Ok(true);
        }
        say!("Failed: reinitialize for member {name}, status code={code}, ({text})");
        let busy = text.trim_end().ends_with(" already in progress");
        if !busy || force || !confirm("Do you want to cancel it and reinitialize anyway?")? {
            outcome::fail();
            return Ok(false);
        }
        cancel = true;
    }
}

/// `flush`.
pub async fn flush(session: &Session, args: Flush) -> CtlResult<()> {
    let (target, named) = args
        .rest
        .split_last()
        .map_or(("", &[][..]), |(t, n)| (t.as_str(), n));
    match target {
        "restart" => {
            let cluster = session.look(&args.cluster_name, args.group).await?;
            let force = args.force.force;
            let chosen = choose(&cluster, named, args.role, force, Purpose::Flush)?;
            confirmed(&chosen, force, Purpose::Flush)?;
            for (name, record) in chosen {
                let report = cluster.report(name);
                let prepares = report.is_some_and(|report| report.preparation.is_some());
                if prepares || record.scheduled_restart.is_some() {
                    flush_one(session, (name, record), Quiet::Never).await?;
                } else {
                    say!("No scheduled restart for member {name}");
                }
            }
            Ok(())
        }
        "archive-gap" => accept_gap(session, &args, named).await,
        "switchover" => flush_switchover(session, &args.cluster_name, args.group).await,
        other => Err(crate::args::Cli::command()
            .error(
                clap::error::ErrorKind::InvalidValue,
                format!("'{other}' is not one of 'restart', 'switchover', 'archive-gap'"),
            )
            .into()),
    }
}

async fn accept_gap(session: &Session, args: &Flush, named: &[String]) -> CtlResult<()> {
    let cluster = session.look(&args.cluster_name, args.group).await?;
    let mut members = cluster.with_role(args.role);
    if !named.is_empty() {
        members = among(&cluster, named, members, args.role, Purpose::Flush)?;
    }
    let facts = cluster.facts();
    let reports_gap = |(name, _): &Chosen<'_>| {
        facts
            .report(name)
            .is_some_and(|report| report.archive_gap.is_some())
    };
    members.retain(reports_gap);
    if members.is_empty() {
        match named.is_empty() && args.role == Role::Any {
            true => say!("No member reports a gap in the archive"),
            false => say!("None of these members reports a gap in the archive"),
        }
    } else if !args.force.force
        && !confirm(&format!(
            "The WAL that was kept for the gap is deleted on {}. Have you taken a new backup?",
            names(&members)
        ))?
    {
        return crate::error::declined("Aborted flush");
    }
    for (name, record) in members {
        let answer = session
            .demand(name, record, Method::DELETE, "garden/archive", None)
            .await?;
        match answer.status.as_u16() {
            200 | 404 => say!("Success: flush archive-gap for member {name}"),
            code => failed!(
                "Failed: flush archive-gap for member {name}, status code={code}, ({})",
                answer.text()
            ),
        }
    }
    Ok(())
}

/// Whether a success is reported.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Quiet {
    Never,
    WhenDone,
}

async fn flush_one(session: &Session, member: Chosen<'_>, quiet: Quiet) -> CtlResult<()> {
    let (name, record) = member;
    let answer = session
        .demand(name, record, Method::DELETE, "restart", None)
        .await?;
    match answer.status.as_u16() {
        200 if quiet == Quiet::WhenDone => {}
        200 if answer.text() == "restart cancelled" => {
            say!("Success: restart cancelled for member {name}")
        }
        200 => say!("Success: flush scheduled restart for member {name}"),
        code => {
            say!(
                "Failed: flush scheduled restart for member {name}, status code={code}, ({})",
                answer.text()
            );
            // Otherwise the request for the new schedule follows, and its response counts.
            if quiet == Quiet::Never {
                outcome::fail();
            }
        }
    }
    Ok(())
}

async fn flush_switchover(session: &Session, scope: &str, group: Group) -> CtlResult<()> {
    let cluster = session.cluster(scope, group).await?;
    let scheduled = cluster
        .view
        .failover
        .as_ref()
        .is_some_and(|r| r.scheduled_at.is_some());
    if !scheduled {
        return cancel_preparation(session, &cluster).await;
    }
    for (name, record) in cluster.leader_first() {
        let answer = session.demand(name, record, Method::DELETE, "switchover", None);
        let answer = match answer.await {
            Ok(answer) => answer,
            Err(err) => {
                tracing::warn!("{}", err.cause());
                tracing::warn!("Member {name} is not accessible");
                continue;
            }
        };
        match answer.status.as_u16() {
            200 => say!("Success: {}", answer.text()),
            404 => failed!("Failed: {}", answer.text()),
            code => {
                say!(
                    "Failed: member={name}, status_code={code}, ({})",
                    answer.text()
                );
                continue;
            }
        }
        return Ok(());
    }
    tracing::warn!("Failing over to DCS");
    say!(
        "{} Could not find any accessible member of cluster {scope}",
        console::timestamp()
    );
    clear_switchover(&cluster).await
}

/// Asks the leader to cancel a switchover that has begun. Only the leader knows whether its primary still runs.
async fn cancel_preparation(session: &Session, cluster: &Cluster) -> CtlResult<()> {
    const NONE: &str = "No pending scheduled switchover";
    let (Some(_), Some((name, leader))) = (&cluster.view.failover, cluster.leader_member()) else {
        say!("{NONE}");
        return Ok(());
    };
    let request = session.demand(name, leader, Method::DELETE, "switchover", None);
    let response = request.await?;
    let text = response.text();
    match response.status.as_u16() {
        200 => say!("Success: {text}"),
        404 => say!("{NONE}"),
        code => failed!("Failed: member={name}, status_code={code}, ({text})"),
    }
    Ok(())
}

async fn clear_switchover(cluster: &Cluster) -> CtlResult<()> {
    let Some(modified) = cluster.view.failover_modified else {
        return Ok(());
    };
    let txn = Txn::when(
        vec![Compare::Unchanged(Key::Failover, modified)],
        vec![Op::put(
            Key::Failover,
            FailoverRecord::value(None, None, None),
        )],
    );
    match cluster.commit(&txn).await? {
        true => Ok(()),
        false => says(
            "the switchover was not cancelled, because its request has changed meanwhile",
            "check `gardenctl list`, and repeat the command if a switchover is still scheduled",
        ),
    }
}
