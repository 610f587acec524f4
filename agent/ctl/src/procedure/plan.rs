//! Surveys the members, and decides whether a procedure may begin.

use super::agents::Agents;
use crate::access::cluster::Cluster;
use crate::access::session::Session;
use crate::args::Course;
use crate::error::{CtlResult, lists, says};
use crate::say;
use garden_report::overview::way_out;
use proto::config::ClusterConfig;
use proto::core::judge::election::Obstacle;
use proto::core::judge::tenure;
use proto::dcs::{Initialize, Key, Op, Txn};
use proto::ids::MemberName;
use proto::procedure::{Goal, Procedure, Report, Request, Stage, Step};
use std::collections::BTreeMap;

/// The result of one step on each member.
pub type Reports = BTreeMap<MemberName, Report>;

/// Refuses a cluster whose members could not be parked.
pub fn refuse_state(cluster: &Cluster) -> CtlResult<()> {
    if cluster.config.pause {
        return says(
            "the cluster is paused, so its agents would not stop PostgreSQL",
            cluster.hint(way_out::Goal::EndOfPause),
        );
    }
    if cluster.config.standby_cluster.is_some() {
        return says(
            "a standby cluster gets its data from its source",
            "run the command there, and create this cluster again",
        );
    }
    if cluster
        .view
        .failover
        .as_ref()
        .is_some_and(|request| request.scheduled_at.is_some())
    {
        return says(
            "a switchover is scheduled",
            format!(
                "cancel it with `gardenctl flush {} switchover`",
                cluster.scope
            ),
        );
    }
    if !tenure::is_native(&cluster.view) {
        return says(
            "the cluster does not use /record as its leader lock",
            "replace Patroni on all members, and leave garden.record_lease on",
        );
    }
    Ok(())
}

/// Refuses `--without` for a member that could still lead.
pub fn refuse_running(cluster: &Cluster, course: &Course) -> CtlResult<()> {
    match cluster
        .words
        .iter()
        .find(|(name, words)| words.is_ok() && course.without.contains(&name.to_string()))
    {
        Some((name, _)) => says(
            format!("{name} is running, so it cannot be left out"),
            "stop its agent, or remove --without",
        ),
        None => Ok(()),
    }
}

/// The members that could lead afterwards. A procedure replaces the data, so a fork in it is no obstacle.
pub fn able_to_lead(cluster: &Cluster) -> Vec<MemberName> {
    let able = cluster.members().filter(|(name, record)| {
        let obstacles = cluster.heard.obstacles(name, record);
        obstacles
            .iter()
            .all(|obstacle| *obstacle == Obstacle::Forked)
    });
    able.map(|(name, _)| name.clone()).collect()
}

/// The procedure in which `origin` creates the new data.
pub fn draft(
    cluster: &Cluster,
    course: &Course,
    goal: Goal,
    origin: Option<MemberName>,
) -> CtlResult<Procedure> {
    let Some(Initialize::System(system)) = cluster.view.initialize else {
        return says(
            format!("etcd has no cluster {}", cluster.scope),
            "check the name of the cluster",
        );
    };
    refuse_state(cluster)?;
    let takes_part = |name: &MemberName| !course.without.contains(&name.to_string());
    let mut members = cluster.contacts();
    members.retain(|name, _| takes_part(name));
    let mut known = cluster
        .view
        .failsafe
        .iter()
        .flat_map(|list| list.members.keys());
    if let Some(name) = known.find(|name| takes_part(name) && !members.contains_key(name)) {
        return says(
            format!("{name} is absent"),
            format!("start its agent, or add --without {name} and create it again afterwards"),
        );
    }
    let mut eligible = able_to_lead(cluster);
    eligible.retain(takes_part);
    let Some(origin) = origin
        .or_else(|| eligible.first().cloned())
        .filter(|name| eligible.contains(name))
    else {
        return says(
            "the member that would lead afterwards is unknown, or has the tag nofailover, no usable watchdog or a rejected login",
            format!("the members are {}", cluster.names()),
        );
    };
    Ok(Procedure {
        id: fastrand::u64(1..1 << 53),
        run: 0,
        goal,
        stage: Stage::Prepare,
        back: false,
        abandoned: None,
        new_data: None,
        members,
        leader: origin.clone(),
        origin,
        eligible,
        reserves: Vec::new(),
        stopped: None,
        system,
        poolers: serde_json::Value::Null,
        strict_meanwhile: None,
        strict_unset: cluster.config.unset.strict,
        committed: None,
    })
}

/// The page with the steps that replace this command.
pub fn by_hand(command: &str) -> &'static str {
    match command {
        "upgrade" => "docs/how-to/major-upgrade-by-hand.md",
        _ => "docs/how-to/restore-by-hand.md",
    }
}

/// Asks all members, and fails with all their obstacles at once. With `only`, those of the others are left in the reports.
pub async fn survey(
    session: &Session,
    cluster: &Cluster,
    procedure: &Procedure,
    only: Option<&MemberName>,
) -> CtlResult<Reports> {
    let agents = Agents {
        session,
        urls: procedure.members.clone(),
        run: fastrand::u64(..),
    };
    let request = Request {
        run: agents.run,
        step: Step::Survey(procedure.goal),
    };
    let rehearses = !request.only_inspects();
    if rehearses {
        let permission = Op::put(Key::Rehearsal, serde_json::json!(request).to_string());
        cluster
            .commit(&Txn::when(Vec::new(), vec![permission]))
            .await?;
    }
    let results = agents.each(request.step, None).await;
    if rehearses {
        cluster
            .commit(&Txn::when(Vec::new(), vec![Op::Delete(Key::Rehearsal)]))
            .await?;
    }
    let (mut reports, mut advice) = (Reports::new(), String::from("correct the cause"));
    for (name, result) in results {
        let report = result.unwrap_or_else(|err| {
            advice = err.advice().unwrap_or_default().to_owned();
            let why = err.to_string().replacen(&format!("{name}: "), "", 1);
            Report {
                obstacles: vec![why],
                ..Report::default()
            }
        });
        reports.insert(name, report);
    }
    let mut needed = reports.clone();
    needed.retain(|name, _| only.is_none_or(|only| only == name));
    let command = procedure.goal.command();
    match obstacles(&needed) {
        None => Ok(reports),
        Some(obstacles) => lists(
            format!("the {command} cannot begin, and nothing was changed:"),
            obstacles,
            format!("{advice}, or follow {}", by_hand(command)),
        ),
    }
}

/// The members' obstacles, as indented lines.
pub fn obstacles(reports: &Reports) -> Option<Vec<String>> {
    let mut lines = Vec::new();
    for obstacle in grouped(reports, |report| &report.obstacles) {
        let (text, quotes) = super::agents::split_quotes(&obstacle);
        lines.push(format!("  {text}"));
        lines.extend(quotes);
    }
    (!lines.is_empty()).then_some(lines)
}

/// Each text once, after the names of the members that report it.
fn grouped(reports: &Reports, texts: fn(&Report) -> &Vec<String>) -> Vec<String> {
    let mut lines = Vec::new();
    for text in reports.values().flat_map(texts) {
        let names: Vec<_> = reports
            .iter()
            .filter(|(_, report)| texts(report).contains(text))
            .map(|(name, _)| name.as_str())
            .collect();
        let line = format!("{}: {text}", names.join(", "));
        if !lines.contains(&line) {
            lines.push(line);
        }
    }
    lines
}

/// Prints the members' notes.
pub fn print_notes(reports: &Reports) {
    grouped(reports, |report| &report.notes)
        .iter()
        .for_each(|line| say!("  {line}"));
}

/// The logical slots that are lost, separated by commas.
pub fn lost_slots(reports: &Reports) -> Option<String> {
    let names: Vec<_> = reports
        .values()
        .flat_map(|report| report.lost_slots.clone())
        .collect();
    (!names.is_empty()).then(|| names.join(", "))
}

/// What happens to synchronous commits while the leader is alone.
pub fn without_standby(config: &ClusterConfig) -> Option<&'static str> {
    config
        .is_synchronous()
        .then_some(match config.synchronous_mode_strict {
            true => "Commits wait until a standby streams.",
            false => "Until a standby streams, the leader alone acknowledges commits.",
        })
}
