//! What is wrong with single members, each with what to do next: below the table of `list`, and in `explain`.

use super::cluster::Cluster;
use super::error::chain;
use super::outlook;
use crate::http::HttpError;
use garden_config::dynamic;
use proto::core::reason::{Cause, advice, with_advice};
use proto::dcs::MemberRecord;
use proto::ids::MemberName;
use proto::rest::live::SILENT;
use serde_json::Value;

/// These are the same for each member of a paused cluster, which has one remark.
const PAUSED: [&str; 2] = ["paused-leading", "paused-following"];

/// About all members. There is none about a healthy cluster.
pub fn all(cluster: &Cluster) -> Vec<String> {
    let mut remarks = Vec::new();
    let mut reports = cluster.words.values().flatten();
    let moving = reports.any(|report| report.get("rule").is_some_and(|rule| rule == "lives-in-v2"));
    if cluster.config.pause && moving {
        remarks.push(String::from(
            "the cluster is paused while it moves out of etcd's v2 store. Do not resume it: `migrate-node` does that after the last node",
        ));
    } else if cluster.config.pause {
        remarks.push(format!(
            "the cluster is paused, so there is no automatic failover. `gardenctl resume {}` ends the pause",
            cluster.scope
        ));
    }
    if cluster.etcd_full {
        remarks.push(String::from(
            "etcd is full, so there is no failover. `gardenctl doctor` says how to make room",
        ));
    }
    remarks.extend(outlook::hanging(cluster));
    let unusable = cluster.view.config.document().map(dynamic::problems);
    remarks.extend(unusable.into_iter().flatten().map(|problem| {
        format!(
            "{problem}. The members go on with the value before it, so what is shown here may be wrong. Correct it with \
             `gardenctl edit-config {}`",
            cluster.scope
        )
    }));
    let unknown = cluster.members().next().is_none() && cluster.view.initialize.is_none();
    if unknown && cluster.etcd_away.is_none() {
        remarks.push(format!(
            "etcd knows no cluster {}. Check the name, and namespace in the configuration. If Patroni runs with a section `etcd`, \
             the cluster is in the v2 store, which only patronictl reads",
            cluster.scope
        ));
    }
    for (name, record) in cluster.members() {
        let seen = from_outside(cluster, name, record);
        let document = match cluster.words.get(name) {
            Some(Ok(document)) => Some(document),
            Some(Err(err)) if record.state.as_deref() != Some(SILENT) => {
                remarks.push(format!("{name}: {}", unheard(&cluster.scope, name, err)));
                None
            }
            Some(Err(_)) | None => None,
        };
        let told = document.and_then(|document| trouble(cluster, name, document));
        let told = told.or_else(|| document.and_then(replay_paused));
        let archive = document.and_then(archive);
        let file = document.and_then(|document| not_reloaded(&cluster.scope, name, document));
        let alone = document.and_then(commits_alone).map(str::to_owned);
        let all = seen.or(told).into_iter().chain(archive).chain(file);
        let all = all.chain(machine(cluster, name, record)).chain(alone);
        remarks.extend(all.map(|text| format!("{name}: {text}")));
    }
    remarks
}

/// What is seen without the words of the member.
pub fn from_outside(cluster: &Cluster, name: &MemberName, record: &MemberRecord) -> Option<String> {
    if record.state.as_deref() == Some(SILENT) {
        let lives = cluster.heard.without_agent.contains(name);
        let lives = if lives {
            ", although its PostgreSQL seems to run"
        } else {
            ""
        };
        return Some(format!(
            "its agent does not answer{lives}. Start the agent on that machine, or see its log"
        ));
    }
    let watchdog = cluster.heard.without_watchdog.contains(name);
    watchdog.then(|| {
        let advice = advice("release-watchdog", None, &cluster.scope, name.as_str());
        with_advice(
            "it requires a watchdog and has none, so it cannot lead",
            advice.as_deref(),
        )
    })
}

/// What is wrong with the disk or the postmaster of a member.
pub fn machine(cluster: &Cluster, name: &MemberName, record: &MemberRecord) -> Option<String> {
    let trouble = record.trouble?;
    let text = format!("{trouble}. {}", trouble.advice());
    Some(
        match trouble.is_outage() && cluster.leader() == Some(name) {
            true => format!("{text}. {}", outlook::successor(cluster)),
            false => text,
        },
    )
}

/// What a primary says that has no synchronous standby.
fn commits_alone(document: &Value) -> Option<&'static str> {
    document.get("commits_without_standby")?;
    Some("commits are acknowledged without a synchronous standby, so a failover could lose them")
}

/// Why the words of a member are missing.
pub fn unheard(scope: &str, name: &MemberName, err: &HttpError) -> String {
    let text = format!("its agent does not answer: {}", chain(err));
    let advice = advice(
        "",
        is_tls(err).then_some(Cause::Certificate),
        scope,
        name.as_str(),
    );
    with_advice(&text, advice.as_deref().or(Some("See its log")))
}

/// Whether the agent runs, and the TLS handshake with it has failed.
fn is_tls(err: &HttpError) -> bool {
    crate::http::tls_failure(err).is_some()
}

/// What the member says about its last decision, if that needs somebody.
fn trouble(cluster: &Cluster, name: &MemberName, document: &Value) -> Option<String> {
    let rule = document.get("rule").and_then(Value::as_str)?;
    let (reason, advice) = decision(&cluster.scope, name, document)?;
    let of_pause = PAUSED.contains(&rule) && document.get("cause").is_none();
    let told = advice.filter(|_| !of_pause);
    let told = told.map(|advice| with_advice(reason, Some(&advice)));
    // Attempts that fail may follow each other with hardly a pause in between.
    told.or_else(|| {
        document.get("job")?;
        let failure = document.get("failure")?.as_str()?;
        Some(format!("{reason}; before that, {failure}"))
    })
}

/// What a standby says whose replay is paused. It still streams, so nothing else shows that its data is getting old.
pub fn replay_paused(document: &Value) -> Option<String> {
    let paused = document.pointer("/status/xlog/paused")?.as_bool()?;
    paused.then(|| {
        String::from(
            "WAL replay is paused. The agent resumes it unless the cluster is paused; PostgreSQL's log gives the cause",
        )
    })
}

/// What the member says about WAL that it cannot archive.
pub fn archive(document: &Value) -> Option<String> {
    let trouble = document.get("archiving")?.as_str()?;
    Some(with_advice(trouble, Some(Cause::ArchiveBacklog.advice())))
}

/// What the member says about files of its configuration that it could not read again. Nothing else shows that, until the
/// agent is restarted and does not come back.
pub fn not_reloaded(scope: &str, name: &MemberName, document: &Value) -> Option<String> {
    let why = document.get("not_reloaded")?.as_str()?;
    Some(format!(
        "its configuration was not reloaded, and its agent could not be started with it: {why}. Correct it, then run \
         `gardenctl reload {scope} {name}`"
    ))
}

/// The reason of the last decision, and what to do about it. An older agent says only the first.
pub fn decision<'d>(
    scope: &str,
    name: &MemberName,
    document: &'d Value,
) -> Option<(&'d str, Option<String>)> {
    let text = |key: &str| document.get(key).and_then(Value::as_str);
    let reason = text("reason").filter(|reason| !reason.is_empty())?;
    let told = text("advice").map(str::to_owned);
    let known = || advice(text("rule")?, None, scope, name.as_str());
    Some((reason, told.or_else(known)))
}
