//! `explain`: the role and the last decision of each member, and what happens if the leader is lost.

use crate::access::cluster::Cluster;
use crate::access::requests::{no_report, report};
use crate::access::session::{QUESTION_LIMIT, Session};
use crate::args::Explain;
use crate::error::{CtlResult, says};
use crate::output::terminal::{Screen, wrapped};
use crate::say;
use garden_report::overview::way_out::{self, Goal};
use garden_report::overview::{problems, tree, verdict};
use garden_report::rest::MemberReport;
use garden_report::rest::live::SILENT;
use proto::core::reason::{Rule, with_advice};
use proto::dcs::MemberRecord;
use proto::ids::MemberName;

/// Indentation of the lines below a member, in columns.
const INDENT: usize = 4;

/// `explain`.
pub async fn explain(session: &Session, args: Explain) -> CtlResult<()> {
    let mut cluster = session.look_or(args.cluster.as_deref(), args.group).await?;
    if let Some(text) = crate::procedure::outage(&cluster) {
        print(&format!("{text}."), 0);
        // Once it is unparked, only the next leader can say why it does not lead.
        for (name, report) in &cluster.words {
            let reason = report
                .as_ref()
                .ok()
                .and_then(|report| report.reason.as_deref());
            reason.inspect(|reason| print(&format!("{name}: {reason}"), INDENT));
        }
        return Ok(());
    }
    cluster.add_etcd_majority().await;
    // Most commands take the cluster name first, so operators often pass it here instead of a member.
    let is_member = |name: &&str| *name != cluster.scope || cluster.member(name).is_some();
    let members: Vec<_> = match args.member.as_deref().filter(is_member) {
        None => cluster.leader_first(),
        Some(name) => match cluster.member(name) {
            Some(member) => vec![member],
            None => {
                return says(
                    format!("{name} is not a member of cluster {}", cluster.scope),
                    format!("members: {}", cluster.names()),
                );
            }
        },
    };
    let facts = cluster.facts();
    if let Some(problem) = problems::unknown_cluster(&facts) {
        print(&format!("{problem}."), 0);
        return Ok(());
    }
    for (name, record) in members {
        print(&format!("{name}: {}", tree::place(&facts, name, record)), 0);
        let seen = problems::from_outside(&facts, name, record);
        let silent = record.state.as_deref() == Some(SILENT);
        if let Some(problem) = seen {
            print(&problem.text(), INDENT);
        }
        if let Some(problem) = problems::damaged_pages(&facts, name, record) {
            print(&problem.text(), INDENT);
        }
        if !silent {
            if let Some(trouble) = record.trouble {
                print(&format!("{trouble}. {}", trouble.advice()), INDENT);
            }
            for line in own_words(session, &cluster, name, record).await {
                print(&line, INDENT);
            }
        }
    }
    if let Some((text, _)) = crate::procedure::unfinished(&cluster) {
        print(&format!("{text}."), 0);
    }
    if let Some(text) = crate::access::site_notes::unfinished(&cluster) {
        print(&format!("{text}."), 0);
    }
    print_outlook(&facts);
    Ok(())
}

/// What blocks writes, what restores them, and whether a failover is possible.
fn print_outlook(facts: &garden_report::overview::Facts) {
    if let Some(why) = problems::commits_blocked(facts) {
        print(&format!("Writes: {why}."), 0);
    }
    if !way_out::has_primary(facts) {
        let steps = way_out::sentences(facts, &way_out::steps(facts, Goal::Writes));
        print(&format!("To restore writes now: {steps}."), 0);
    }
    print(&format!("Failover: {}.", verdict::failover_line(facts)), 0);
}

/// Prints a sentence, wrapped to the width of the terminal.
fn print(text: &str, indent: usize) {
    let blanks = " ".repeat(indent);
    match Screen::of_output().width {
        None => say!("{blanks}{text}"),
        Some(width) => {
            for (at, line) in wrapped(text, width.saturating_sub(INDENT))
                .iter()
                .enumerate()
            {
                let more = if at > 0 && indent == 0 { "    " } else { "" };
                say!("{blanks}{more}{line}");
            }
        }
    }
}

/// The member's report of its last decision. If there is no report yet, the request is repeated with a longer timeout.
async fn own_words(
    session: &Session,
    cluster: &Cluster,
    name: &MemberName,
    record: &MemberRecord,
) -> Vec<String> {
    let scope = &cluster.scope;
    if let Some(Ok(document)) = cluster.words.get(name)
        && document.rule.is_some()
    {
        return words(scope, name, document);
    }
    let url = record.api_url.clone().unwrap_or_default();
    let only = [(name.clone(), url)].into();
    let mut answers = session
        .ask_all(scope, &only, Some("garden"), QUESTION_LIMIT)
        .await;
    let Some(answer) = answers.remove(name) else {
        return Vec::new();
    };
    match answer {
        Err(err) => vec![problems::no_report(scope, name, &no_report(&err)).text()],
        Ok(answer) => match report(&answer) {
            Some(document) if answer.status.is_success() && document.rule.is_some() => {
                words(scope, name, &document)
            }
            _ => vec![String::from(
                "its agent is Patroni, which does not report its decisions: see its log",
            )],
        },
    }
}

fn words(scope: &str, name: &MemberName, document: &MemberReport) -> Vec<String> {
    let mut lines = Vec::new();
    let rule = document.rule.as_deref().unwrap_or_default();
    let decision = problems::decision(document);
    let reason = decision.as_ref().map_or("", |(reason, _)| reason);
    lines.push(match &decision {
        None => String::from("it has just been started and has not decided anything yet"),
        Some((reason, advice)) => format!("{} [{rule}]", with_advice(reason, advice.as_deref())),
    });
    let reason_has_step = matches!(
        Rule::of(rule),
        Rule::HandoverPreparing | Rule::ShutdownPreparing
    );
    if let Some(step) = document.preparation.as_deref().filter(|_| !reason_has_step) {
        lines.push(format!("it is preparing a restart: {step}"));
    }
    if let Some(left) = document.lease_remaining_ms {
        lines.push(format!("its lease lasts for another {left} ms"));
    }
    if let Some(why) = document.held_back.as_deref() {
        lines.push(format!(
            "HAProxy sends no clients here at the moment: {why}"
        ));
    }
    if let Some(timeline) = document.target_timeline {
        lines.push(format!(
            "it was started for timeline {timeline}, because the archive has a newer timeline that no leader created: see `gardenctl doctor`"
        ));
    }
    if let Some(why) = document
        .failure
        .as_deref()
        .filter(|why| !reason.contains(why))
    {
        lines.push(format!("last: {why}"));
    }
    let found = [
        problems::replay_paused(document),
        problems::archive(document),
        problems::wraparound(document),
        problems::not_reloaded(scope, name, document),
    ];
    lines.extend(found.into_iter().flatten().map(|problem| problem.text()));
    if let Some(job) = document.job.as_deref() {
        lines.push(format!("in progress: {job}"));
    }
    lines
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::{Value, json};

    fn words(document: &Value) -> Vec<String> {
        super::words("demo", &"n1".into(), &MemberReport::parse(document))
    }

    #[test]
    fn fields_that_a_member_does_not_report_are_omitted() {
        let document = json!({"rule": "leading", "reason": "I lead", "lease_remaining_ms": 7});
        assert_eq!(
            words(&document),
            ["I lead [leading]", "its lease lasts for another 7 ms"]
        );
        let held = json!({"rule": "x", "reason": "y", "held_back": "no standby has everything"});
        assert_eq!(
            words(&held).last().map(String::as_str),
            Some("HAProxy sends no clients here at the moment: no standby has everything")
        );
        assert_eq!(words(&json!({"rule": ""})).len(), 1);
    }

    #[test]
    fn a_failure_is_printed_once_and_with_advice() {
        let why = "start failed: postmaster 7 ended";
        let document = json!({"rule": "wait-start", "failure": why, "advice": "See the log of PostgreSQL",
            "reason": format!("PostgreSQL failed to start 2 times: {why}")});
        let [line] = <[String; 1]>::try_from(words(&document)).expect("one line");
        assert!(line.contains("ended. See the log of PostgreSQL"), "{line}");
        let told = json!({"rule": "new-rule", "reason": "all is lost", "advice": "Go home"});
        assert_eq!(words(&told), ["all is lost. Go home [new-rule]"]);
    }
}
