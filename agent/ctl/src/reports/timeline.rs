//! `timeline`: the steps of the last change of leader, and the automatic reinits, from the journals of the members.

use crate::access::cluster::Cluster;
use crate::access::records::Records;
use crate::access::session::Session;
use crate::args::Timeline;
use crate::error::{CtlError, CtlResult};
use crate::output::table::{Column, Sheet};
use crate::output::terminal::Screen;
use crate::{prose, sayn};
use garden_report::overview::change::{self, Change, Entry};
use garden_report::overview::receipt::{self, Receipt};
use jiff::tz::TimeZone;
use proto::core::reason::{Class, Rule};
use serde_json::{Value, json};
use std::io::IsTerminal;

/// `timeline`.
pub async fn timeline(session: &Session, args: Timeline) -> CtlResult<()> {
    let cluster = session
        .glance(args.cluster_name.as_deref(), args.group)
        .await?;
    let records = Records::fetch(session, &cluster, args.limit).await;
    if !records.has_journal {
        prose!("No journal of cluster {} could be read", cluster.scope);
        return Err(CtlError::Failed);
    }
    match change::last_change(records.entries.clone()) {
        Some(change) => show(&cluster, &records, change, args.all),
        None => prose!(
            "No change of leadership in the journals of cluster {}",
            cluster.scope
        ),
    }
    reinits(&records).for_each(|line| prose!("{line}"));
    Ok(())
}

/// The last automatic reinit of each member. The journal also has the attempts in which the job has kept the data.
fn reinits(records: &Records) -> impl Iterator<Item = String> {
    records.documents.iter().filter_map(|(name, report)| {
        let at = report.auto_reinit_ms?;
        let orders = |entry: &&Entry| {
            entry.member == name.as_str() && entry.kind() == Rule::AutoReinit && entry.wall_ms <= at
        };
        let order = records.entries.iter().filter(orders);
        let why = order.max_by_key(|entry| entry.wall_ms);
        let why = why.map_or("its journal no longer says why", |entry| &entry.reason);
        Some(format!("{name} was cloned again at {}: {why}", moment(at)))
    })
}

fn show(cluster: &Cluster, records: &Records, change: Change, all: bool) {
    let change = change.with_hold(&cluster.view);
    let receipts = receipt::all(&records.sources(cluster));
    let receipt = receipts.iter().rfind(|receipt| receipt.is_of(&change));
    let (above, below) = summary(
        headline(cluster, &change),
        change.waited(),
        receipt.map(Receipt::sentence),
        std::io::stdout().is_terminal(),
    );
    above.iter().for_each(|line| prose!("{line}"));
    let screen = Screen::of_output();
    sayn!("{}", steps(&change).draw(None, screen));
    let first = change.steps.first().map(|(_, entry)| &entry.member);
    if change
        .steps
        .iter()
        .any(|(_, entry)| Some(&entry.member) != first)
    {
        prose!("The times are from the clocks of the members, which may differ.");
    }
    if not_released(&change) && change.waited_ms().is_none() {
        prose!(
            "If the old leader was lost and not stopped, the standbys first had to detect the loss, which takes about {} s.",
            garden_report::overview::forecast::after_loss(&cluster.facts())
        );
    }
    if let Some((waited, entry)) = change.held_back() {
        // Drop Patroni's prefix from the message: it would mislead here, because there was no leader to follow.
        let why = (entry.reason).trim_start_matches("following a different leader because ");
        prose!("{} had to wait for {waited} ms: {why}", change.to);
    }
    if all {
        sayn!("{}", everything(&change).draw(None, screen));
    }
    below.iter().for_each(|line| prose!("{line}"));
}

/// The text above and below the tables. Scripts expect the headline first and the table directly after it.
fn summary(
    headline: String,
    waited: Option<String>,
    receipt: Option<String>,
    terminal: bool,
) -> (Vec<String>, Vec<String>) {
    match terminal {
        true => (
            waited
                .into_iter()
                .chain([headline])
                .chain(receipt)
                .collect(),
            Vec::new(),
        ),
        false => (vec![headline], waited.into_iter().chain(receipt).collect()),
    }
}

/// Whether the change of leader begins with an election: the old leader did not release the lock, or its journal is
/// missing.
fn not_released(change: &Change) -> bool {
    let first = change.steps.first();
    first.is_some_and(|(_, entry)| entry.is(Class::Race))
}

fn headline(cluster: &Cluster, change: &Change) -> String {
    let from = change
        .from
        .as_ref()
        .map_or_else(String::new, |from| format!(" from {from}"));
    let start = change.steps.first().map_or(0, |(_, entry)| entry.wall_ms);
    format!(
        "Cluster {}: {} took over{from} in {} ms, beginning at {}",
        cluster.scope,
        change.to,
        change.took_ms(),
        moment(start)
    )
}

/// Local time with milliseconds.
fn moment(wall_ms: i64) -> String {
    match jiff::Timestamp::from_millisecond(wall_ms) {
        Ok(stamp) => {
            let zoned = stamp.to_zoned_datetime(TimeZone::system());
            zoned.strftime("%Y-%m-%d %H:%M:%S.%3f").to_string()
        }
        Err(_) => format!("{wall_ms} ms"),
    }
}

/// A row for each step: when it was, and how long it took.
fn steps(change: &Change) -> Sheet {
    let columns = vec![
        Column::left("Phase"),
        Column::right("At, ms"),
        Column::right("Took, ms"),
        Column::left("Member"),
        Column::left("Rule"),
        Column::text("Reason"),
    ];
    let start = change.steps.first().map_or(0, |(_, entry)| entry.wall_ms);
    let mut before = start;
    let mut rows: Vec<Vec<Value>> = Vec::new();
    for (step, entry) in &change.steps {
        rows.push(vec![
            json!(step.name()),
            json!(entry.wall_ms.saturating_sub(start)),
            json!(entry.wall_ms.saturating_sub(before)),
            json!(entry.member),
            json!(entry.rule),
            json!(entry.reason),
        ]);
        before = entry.wall_ms;
    }
    Sheet {
        columns,
        rows,
        tone: None,
    }
}

/// The duration of the change, the table of its steps, and the table of all decisions.
pub fn told(change: &Change) -> String {
    let (steps, all) = (steps(change), everything(change));
    format!(
        "{} ms\n{}{}",
        change.took_ms(),
        steps.table(None),
        all.table(None)
    )
}

fn everything(change: &Change) -> Sheet {
    let columns = vec![
        Column::right("At, ms"),
        Column::left("Member"),
        Column::left("Rule"),
        Column::text("Reason"),
    ];
    let start = change.steps.first().map_or(0, |(_, entry)| entry.wall_ms);
    let row = |entry: &Entry| {
        vec![
            json!(entry.wall_ms.saturating_sub(start)),
            json!(entry.member),
            json!(entry.rule),
            json!(entry.reason),
        ]
    };
    let rows = change.entries.iter().map(row).collect();
    Sheet {
        columns,
        rows,
        tone: None,
    }
}

#[cfg(test)]
mod tests {
    use super::summary;

    #[test]
    fn in_a_pipe_only_the_headline_precedes_the_table() {
        let parts = |terminal| summary("h".into(), Some("w".into()), Some("r".into()), terminal);
        let joined = |(above, below): (Vec<String>, Vec<String>)| [above.concat(), below.concat()];
        assert_eq!(joined(parts(false)), ["h", "wr"]);
        assert_eq!(joined(parts(true)), ["whr", ""]);
    }
}
