//! `pause` and `resume`, `demote-cluster` and `promote-cluster`: an agent is asked to change the dynamic configuration.

use super::old_primary::{possible_primary, release_lock};
use crate::access::cluster::Cluster;
use crate::access::session::{QUESTION_LIMIT, Session};
use crate::access::wait::between_checks;
use crate::args::Resume;
use crate::args::{DemoteCluster, Group, Pause, PromoteCluster};
use crate::error::{CtlError, CtlResult, declined, says};
use crate::output::console::{self, confirm};
use crate::reports::members;
use crate::sites::by_hand;
use crate::{failed, say, sayn};
use garden_report::rest::json::to_text;
use hyper::Method;
use proto::ids::MemberName;
use proto::wal::Lsn;
use serde_json::{Map, Value, json};
use std::time::Duration;
use tokio::time::Instant;

/// Interval between two lines of progress.
const PRINT_EVERY: Duration = Duration::from_secs(1);

/// With a short `loop_wait`, a member that is only slow must not be reported as unaware of a pause.
const LEAST_WAIT: Duration = Duration::from_secs(10);

/// `pause`.
pub async fn pause(session: &Session, args: Pause) -> CtlResult<()> {
    set(session, args, true, false).await
}

/// `resume`.
pub async fn resume(session: &Session, args: Resume) -> CtlResult<()> {
    set(session, args.pause, false, !args.old_primary_is_down).await
}

/// Begins or ends the pause. With `through_primary`, only the agent of a possible primary may make the change.
async fn set(session: &Session, args: Pause, wanted: bool, through_primary: bool) -> CtlResult<()> {
    let cluster = session
        .cluster_or(args.cluster_name.as_deref(), args.group)
        .await?;
    if cluster.config.pause == wanted && !has_newer_pause(session, &cluster).await {
        return nothing_to_do(wanted);
    }
    let (verb, done) = if wanted {
        ("pause", "paused")
    } else {
        ("resume", "resumed")
    };
    let body = to_text(&json!({"pause": wanted.then_some(true)}));
    let primary = if through_primary {
        possible_primary(&cluster).await
    } else {
        None
    };
    let members = cluster.leader_first().into_iter();
    for (name, record) in members.filter(|(name, _)| primary.is_none_or(|only| only == *name)) {
        let answer = session.demand(name, record, Method::PATCH, "config", Some(body.clone()));
        match answer.await {
            Err(err) => {
                tracing::warn!("{}", err.cause());
                tracing::warn!("Member {name} is not accessible");
            }
            Ok(answer) if answer.status.as_u16() == 200 => {
                if !wanted && primary.is_none() {
                    release_lock(&cluster).await?;
                }
                let unaware = if args.wait {
                    wait(&cluster, wanted, verb).await?
                } else {
                    None
                };
                match unaware {
                    Some(text) => failed!("{text}"),
                    None => say!("Success: cluster management is {done}"),
                }
                return Ok(());
            }
            Ok(answer) => {
                failed!(
                    "Failed: {verb} cluster management status code={}, ({})",
                    answer.status.as_u16(),
                    answer.text()
                );
                return Ok(());
            }
        }
    }
    unreachable(primary)
}

/// Whether a member keeps another `pause` than that of a restored etcd. Its key alone may merely lag behind a change.
async fn has_newer_pause(session: &Session, cluster: &Cluster) -> bool {
    let stored = cluster.config.pause;
    if cluster.members().all(|(_, record)| record.pause == stored) {
        return false;
    }
    let contacts = cluster.contacts();
    let reports = session
        .reports(&cluster.scope, &contacts, QUESTION_LIMIT)
        .await;
    let mut keys = reports
        .values()
        .flat_map(|report| report.not_applied.iter().flatten());
    keys.any(|key| key == "pause")
}

fn nothing_to_do(paused: bool) -> CtlResult<()> {
    let (how, other) = if paused {
        ("already", "resume")
    } else {
        ("not", "pause")
    };
    says(
        format!("Cluster is {how} paused"),
        format!("nothing to do; the opposite is `gardenctl {other}`"),
    )
}

/// The error if no agent has accepted the change.
fn unreachable(primary: Option<&MemberName>) -> CtlResult<()> {
    let Some(leader) = primary else {
        return says(
            "Can not find accessible cluster member",
            "check that the agents run; `gardenctl doctor` shows the response of each agent",
        );
    };
    says(
        format!(
            "PostgreSQL of {leader} may still take writes, and its agent is down or cannot reach etcd"
        ),
        format!(
            "repair the agent of {leader}. Or make sure that its PostgreSQL is down and stays down, and add --old-primary-is-down"
        ),
    )
}

/// Waits until all member keys show the wanted pause state. After the timeout, returns a message
/// that names the members that still show the old state. An agent that hangs or cannot reach etcd is
/// among them, because it may still act on that state.
async fn wait(cluster: &Cluster, wanted: bool, verb: &str) -> CtlResult<Option<String>> {
    say!("'{verb}' request sent, waiting until it is recognized by all nodes");
    let patience = cluster.config.timing.loop_wait().max(LEAST_WAIT);
    let limit = patience + Duration::from_secs(1);
    let began = Instant::now();
    let mut now = cluster.read_again().await?;
    while began.elapsed() < limit {
        if now.members().all(|(_, record)| record.pause == wanted) {
            return Ok(None);
        }
        between_checks(began).await;
        now = now.read_again().await?;
    }
    let unaware: Vec<&str> = now
        .members()
        .filter(|(_, record)| record.pause != wanted)
        .map(|(name, _)| name.as_str())
        .collect();
    Ok((!unaware.is_empty()).then(|| {
        format!(
            "{} members didn't recognized {verb} state after {} seconds",
            unaware.join(", "),
            patience.as_secs()
        )
    }))
}

/// `demote-cluster`.
pub async fn demote(session: &Session, args: DemoteCluster) -> CtlResult<()> {
    let mut section = Map::new();
    let mut put = |key: &str, value: Option<Value>| {
        section.extend(value.map(|value| (key.to_owned(), value)));
    };
    put("host", args.host.map(Value::from));
    put("port", args.port.map(Value::from));
    if section.is_empty() && args.restore_command.is_none() {
        return says(
            "At least --host, --port or --restore-command should be specified",
            "say where the WAL of the other cluster comes from, for example --host 192.0.2.10",
        );
    }
    let mut put = |key: &str, value: Option<String>| {
        section.extend(value.map(|value| (key.to_owned(), Value::from(value))));
    };
    put("primary_slot_name", args.primary_slot_name);
    put("restore_command", args.restore_command);
    put("application_name", args.application_name);
    let change = Change {
        verb: "demote",
        noun: "demotion",
        target: "standby_leader",
        document: Value::Object(section),
        after: None,
        warning: None,
    };
    let named = args.cluster_name.as_deref();
    let before = change_cluster(session, named, args.force.force, change).await?;
    by_hand::print_end(session, &before).await;
    Ok(())
}

/// `promote-cluster`.
pub async fn promote(session: &Session, args: PromoteCluster) -> CtlResult<()> {
    let change = Change {
        verb: "promote",
        noun: "promotion",
        target: "primary",
        document: Value::Null,
        after: args.after.map(|end| (end, Duration::from_secs(args.timeout))),
        warning: args.after.is_none().then_some(
            "commits that this cluster has not received will be lost. For a planned move, use `gardenctl switchover-site` or --after",
        ),
    };
    let named = args.cluster_name.as_deref();
    let cluster = change_cluster(session, named, args.force.force, change).await?;
    crate::backup::after_promotion(session, &cluster).await;
    Ok(())
}

/// A change between an independent cluster and a standby cluster.
struct Change {
    verb: &'static str,
    noun: &'static str,
    /// The role that the leader has afterwards.
    target: &'static str,
    document: Value,
    /// The position that must be replayed first, and how long that may take.
    after: Option<(Lsn, Duration)>,
    warning: Option<&'static str>,
}

/// Makes the change, and returns the cluster as it was before.
async fn change_cluster(
    session: &Session,
    named: Option<&str>,
    force: bool,
    change: Change,
) -> CtlResult<Cluster> {
    let (verb, noun, target) = (change.verb, change.noun, change.target);
    let cluster = session.cluster_or(named, Group { group: None }).await?;
    let scope = &cluster.scope;
    let Some((name, record)) = cluster.leader_member() else {
        return says(
            format!("Cluster has no leader, {noun} is not possible"),
            "`gardenctl explain` shows why there is no leader",
        );
    };
    if record.role.as_deref() == Some(target) {
        return says(
            "Cluster is already in the required state",
            "nothing to do; `gardenctl show-config` shows the section standby_cluster",
        );
    }
    say!("Current cluster topology");
    sayn!("{}", members::table(&cluster));
    change
        .warning
        .into_iter()
        .chain(crate::access::site_notes::unfinished(&cluster))
        .for_each(console::note);
    if !force && !confirm(&format!("Are you sure you want to {verb} {scope} cluster?"))? {
        return declined(format!("Aborted cluster {noun}"));
    }
    if let Some((end, limit)) = change.after {
        by_hand::await_replay(session, &cluster, end, limit).await?;
    }
    let body = to_text(&json!({"standby_cluster": change.document}));
    let failed = |why: String| {
        // The prefix appears twice, as in the message of `patronictl`.
        let text = format!("Failed to {verb} {scope} cluster");
        CtlError::Says {
            text: format!("{text}: {text}: {why}"),
            advice: String::from(
                "check the current setting with `gardenctl show-config`, then repeat the command",
            ),
        }
    };
    let answer = session.demand(name, record, Method::PATCH, "config", Some(body));
    let answer = answer.await.map_err(|err| match err {
        CtlError::Unproven { .. } => err,
        _ => failed(err.cause()),
    })?;
    if answer.status.as_u16() != 200 {
        let code = answer.status.as_u16();
        return Err(failed(format!(
            "/config PATCH status code={code}, ({})",
            answer.text()
        )));
    }
    follow_change(&cluster, name, target).await?;
    say!("{} cluster is successfully {verb}d", console::timestamp());
    let mut now = cluster.read_again().await?;
    session.refresh(&mut now).await;
    sayn!("{}", members::table(&now));
    Ok(cluster)
}

/// Shows the progress until the leader runs in the target role. There is no timeout, because a
/// demotion depends on the other cluster.
async fn follow_change(cluster: &Cluster, old_leader: &MemberName, target: &str) -> CtlResult<()> {
    let began = Instant::now();
    let mut printed = began;
    loop {
        between_checks(began).await;
        let now = cluster.read_again().await?;
        let leader = now.leader_member();
        let role = leader.and_then(|(_, record)| record.role.as_deref());
        let state = leader.and_then(|(_, record)| record.state.as_deref());
        let old = now
            .member(old_leader.as_str())
            .filter(|_| now.leader() != Some(old_leader));
        let old_state = old.and_then(|(_, record)| record.state.as_deref());
        let demoted = target != "standby_leader" || old.is_none() || old_state == Some("running");
        if role == Some(target) && state == Some("running") && demoted {
            return Ok(());
        }
        if printed.elapsed() < PRINT_EVERY {
            continue;
        }
        printed = Instant::now();
        let unlocked = if now.leader().is_none() {
            "True"
        } else {
            "False"
        };
        let mut line = format!(
            "{} cluster is unlocked: {unlocked}, leader role: {}, leader state: {}",
            console::timestamp_seconds(),
            role.unwrap_or("None"),
            state.unwrap_or("None")
        );
        if let Some(state) = old_state {
            line.push_str(&format!(", previous leader state: '{state}'"));
        }
        say!("{line}");
    }
}
