//! `lost`: shows the commits lost by each change of leader, and approves a rewind that would discard commits.

use crate::access::cluster::Cluster;
use crate::access::records::Records;
use crate::access::requests::ASK_LIMIT;
use crate::access::session::Session;
use crate::args::{Format, Lost};
use crate::error::{CtlResult, chain, says};
use crate::output::table::{Column, Empty, Sheet};
use crate::output::terminal::Screen;
use crate::{output::console, say, sayn};
use garden_report::lost::{Table, Tail};
use garden_report::overview::receipt::{self, Receipt};
use garden_report::rest::MemberReport;
use hyper::Method;
use proto::time::WallTime;
use serde_json::{Value, json};
use std::io::IsTerminal;

/// The number of journal entries that an agent keeps in memory.
pub const JOURNAL_ENTRIES: u32 = 500;

const ROUTE: &str = "garden/lost";

/// `lost`.
pub async fn lost(session: &Session, args: Lost) -> CtlResult<()> {
    let cluster = session
        .glance(args.cluster_name.as_deref(), args.group)
        .await?;
    if let Some(member) = &args.approve {
        return approve(session, &cluster, member).await;
    }
    let mut records = Records::fetch(session, &cluster, JOURNAL_ENTRIES).await;
    add_tables_and_paths(session, &cluster, &mut records).await;
    let mut receipts = receipt::all(&records.sources(&cluster));
    match args.format {
        Format::Pretty if receipts.is_empty() => {
            say!(
                "No change of leader in the history of cluster {}",
                cluster.scope
            );
        }
        Format::Pretty => {
            let caption = format!("Cluster: {}", cluster.scope);
            // A person looks for the losses; scripts get every row.
            if std::io::stdout().is_terminal() {
                shorten(&mut receipts);
            }
            sayn!(
                "{}",
                summary(&receipts).draw(Some(&caption), Screen::of_output())
            );
            receipts
                .iter()
                .for_each(|receipt| details(&cluster, receipt));
        }
        Format::Tsv => sayn!("{}", summary(&receipts).render(args.format, Empty::Null)),
        format => sayn!("{}", documents(&receipts).render(format, Empty::Null)),
    }
    Ok(())
}

/// Fetches the table names and file paths of each member's discarded WAL, which agents report only after
/// authentication.
async fn add_tables_and_paths(session: &Session, cluster: &Cluster, records: &mut Records) {
    let mut urls = cluster.contacts();
    urls.retain(|name, _| {
        records
            .documents
            .get(name)
            .is_some_and(MemberReport::has_discarded)
    });
    for (name, answer) in session
        .ask_all(&cluster.scope, &urls, Some(ROUTE), ASK_LIMIT)
        .await
    {
        let tails = answer.map_err(|err| chain(&err)).and_then(|answer| {
            let tails = answer
                .json()
                .ok()
                .and_then(|list| serde_json::from_value(list).ok());
            tails.ok_or_else(|| format!("it responds with {}", answer.status))
        });
        match (tails, records.documents.get_mut(&name)) {
            (Ok(tails), Some(report)) => report.lost = Some(tails),
            (Ok(_), None) => {}
            (Err(why), _) => {
                crate::outcome::fail();
                console::note(&format!(
                    "the tables and paths of {name} are missing: {why}"
                ));
            }
        }
    }
}

async fn approve(session: &Session, cluster: &Cluster, member: &str) -> CtlResult<()> {
    let Some((name, record)) = cluster.member(member) else {
        return says(
            format!("{member} is not a member of cluster {}", cluster.scope),
            format!("its members are: {}", cluster.names()),
        );
    };
    let answer = session
        .demand(name, record, Method::POST, ROUTE, None)
        .await?;
    let tails = answer.json().ok().filter(|_| answer.status.is_success());
    let Some(tails) = tails.and_then(|tails| serde_json::from_value::<Vec<Tail>>(tails).ok())
    else {
        let advice = match answer.status.as_u16() {
            401 | 403 => "use a configuration with the credentials of the REST API",
            _ => "`gardenctl lost` shows which members wait for approval",
        };
        let (status, text) = (answer.status.as_u16(), answer.text());
        return says(
            format!("{name} responds with status {status}: {}", text.trim()),
            advice,
        );
    };
    for tail in tails {
        say!("Success: {name} may discard {}", extent(&tail));
    }
    Ok(())
}

/// Removes the changes without a loss, except for the last three.
fn shorten(receipts: &mut Vec<Receipt>) {
    let harmless = |receipt: &mut Receipt| {
        receipt.lost() == Some(0) && receipt.tails.iter().all(|tail| !tail.may_hold_commits())
    };
    let hidden = receipts
        .extract_if(..receipts.len().saturating_sub(3), harmless)
        .count();
    if hidden > 0 {
        say!("Earlier changes of leader that lost nothing: {hidden}; --format tsv lists them.");
    }
}

fn summary(receipts: &[Receipt]) -> Sheet {
    let row = |receipt: &Receipt| {
        vec![
            json!(receipt.timeline),
            json!(receipt.at.map(seconds)),
            json!(receipt.from),
            json!(receipt.to),
            json!(receipt.state().as_str()),
            json!(receipt.lost()),
            json!(receipt.sentence()),
        ]
    };
    Sheet {
        columns: vec![
            Column::right("TL"),
            Column::left("Time, UTC"),
            Column::left("From"),
            Column::left("To"),
            Column::left("State"),
            Column::right("Commits"),
            Column::text("Receipt"),
        ],
        rows: receipts.iter().map(row).collect(),
        tone: None,
    }
}

fn documents(receipts: &[Receipt]) -> Sheet {
    let fields = |receipt: &Receipt| {
        [
            ("timeline", json!(receipt.timeline)),
            ("fork", json!(receipt.fork.to_string())),
            ("time", json!(receipt.at.map(WallTime::to_iso))),
            ("from", json!(receipt.from)),
            ("to", json!(receipt.to)),
            ("state", json!(receipt.state())),
            ("basis", json!(receipt.basis)),
            ("lost_commits", json!(receipt.lost())),
            ("exact", json!(receipt.is_exact())),
            ("discarded_commits", json!(receipt.discarded())),
            ("text", json!(receipt.sentence())),
            ("discarded", json!(receipt.tails)),
        ]
    };
    let keys = receipts.iter().take(1).flat_map(fields);
    let row = |receipt| fields(receipt).map(|(_, value)| value).to_vec();
    Sheet {
        columns: keys.map(|(key, _)| Column::left(key)).collect(),
        rows: receipts.iter().map(row).collect(),
        tone: None,
    }
}

/// Prints what each member has discarded, and where the WAL is saved.
fn details(cluster: &Cluster, receipt: &Receipt) {
    for (index, tail) in receipt
        .tails
        .iter()
        .filter(|t| t.may_hold_commits() || t.prepared > 0)
        .enumerate()
    {
        let member = &tail.member;
        let verb = match tail.awaits_approval {
            true => "would discard",
            false => "has discarded",
        };
        say!("");
        say!("{member} {verb} {}.", extent(tail));
        if tail.catalog_commits > 0 {
            say!(
                "{} of them changed only system catalogs.",
                tail.catalog_commits
            );
        }
        if tail.commits_with_unknown_tables > 0 {
            let early = tail.commits_with_unknown_tables;
            say!(
                "{early} of them may have changed other tables: they began before that position, ran TRUNCATE or DROP, or logged no rows."
            );
        }
        // List the tables only for the member that lost the most: the others lost a subset of the same commits.
        if index == 0 && !tail.tables.is_empty() {
            sayn!("{}", tables(&tail.tables).draw(None, Screen::of_output()));
        }
        if let Some(why) = &tail.not_kept {
            say!("The WAL was not saved completely: {why}");
        }
        if let Some(command) = &tail.inspect {
            let until = seconds(tail.expires);
            say!("To read the saved WAL (kept until {until} UTC), run on {member}:");
            say!("  {command}");
        }
        if tail.awaits_approval {
            let scope = &cluster.scope;
            say!("{member} waits for approval:");
            say!("  gardenctl lost {scope} --approve {member}");
        }
    }
}

fn extent(tail: &Tail) -> String {
    let bound = if tail.complete { "" } else { "at least " };
    let plural = if tail.commits == 1 { "" } else { "s" };
    let (commits, fork, timeline) = (tail.commits, tail.fork, tail.timeline.0);
    let prepared = match tail.prepared {
        0 => String::new(),
        1 => String::from(" and 1 prepared transaction"),
        count => format!(" and {count} prepared transactions"),
    };
    format!("{bound}{commits} commit{plural}{prepared} after {fork} on timeline {timeline}")
}

fn tables(tables: &[Table]) -> Sheet {
    let counts = ["Commits", "Inserts", "Updates", "Deletes"].map(Column::right);
    let row = |table: &Table| {
        let counts = [table.commits, table.inserts, table.updates, table.deletes];
        [json!(table.label())]
            .into_iter()
            .chain(counts.map(Value::from))
            .collect()
    };
    Sheet {
        columns: [Column::left("Table")].into_iter().chain(counts).collect(),
        rows: tables.iter().map(row).collect(),
        tone: None,
    }
}

fn seconds(at: WallTime) -> String {
    let stamp = jiff::Timestamp::from_millisecond(at.0).unwrap_or_default();
    stamp.strftime("%Y-%m-%d %H:%M:%S").to_string()
}
