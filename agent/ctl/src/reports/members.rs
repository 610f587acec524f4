//! `list` and `topology`: the table of the members, which most other commands print, too.
//!
//! In a pipe, the table is identical to that of `patronictl`. On a terminal it has colours, and columns that do not fit
//! are printed below the table.

use crate::access::cluster::Cluster;
use crate::access::session::Session;
use crate::args::{Format, Group, List, Topology, Watch};
use crate::error::CtlResult;
use crate::output::console;
use crate::output::table::{Column, Empty, Sheet};
use crate::output::terminal::{Screen, Tone};
use crate::{say, sayn};
use garden_config::yaml;
use garden_report::cluster_table::{self, FooterLine, MemberRow, WalCell};
use garden_report::overview::problems;
use garden_report::rest::live::SILENT;
use garden_report::text::printable;
use serde_json::Value;
use std::time::Duration;

/// The reason for a pending restart is omitted from a table if it has more characters than this.
const REASON_CHARS_MAX: usize = 50;

/// The interval of `-W`.
const REPEAT_EVERY: Duration = Duration::from_secs(2);

/// How the members are shown.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Layout {
    /// Ordered by name, in this format.
    List(Format),
    /// As a tree, in a table.
    Topology,
}

/// Which members and columns are shown, and how.
#[derive(Clone, Copy, Debug)]
pub struct Shown<'a> {
    layout: Layout,
    /// Also the columns without a value.
    extended: bool,
    /// Only the members of this site.
    site: Option<&'a str>,
}

impl From<Layout> for Shown<'_> {
    fn from(layout: Layout) -> Self {
        Self {
            layout,
            extended: false,
            site: None,
        }
    }
}

/// `list`.
pub async fn list(session: &Session, args: List) -> CtlResult<()> {
    let shown = Shown {
        layout: Layout::List(args.format),
        extended: args.extended,
        site: args.site.as_deref(),
    };
    loop {
        let (text, remarks) = read(session, &args.cluster_names, args.group, shown).await?;
        if period(args.watch).is_some() {
            console::clear();
        }
        if args.timestamp && !text.is_empty() {
            say!("{}", console::timestamp_seconds());
        }
        sayn!("{text}");
        remarks.iter().for_each(|text| console::note(text));
        if !again(args.watch).await {
            return Ok(());
        }
    }
}

/// `topology`.
pub async fn topology(session: &Session, args: Topology) -> CtlResult<()> {
    loop {
        let (names, layout) = (&args.cluster_names, Layout::Topology);
        let (text, remarks) = read(session, names, args.group, layout.into()).await?;
        if period(args.watch).is_some() {
            console::clear();
        }
        sayn!("{text}");
        remarks.iter().for_each(|text| console::note(text));
        if !again(args.watch).await {
            return Ok(());
        }
    }
}

/// The output for the named clusters, or else for the configured cluster, and the notes about problems that follow a
/// table.
async fn read(
    session: &Session,
    named: &[String],
    group: Group,
    shown: Shown<'_>,
) -> CtlResult<(String, Vec<String>)> {
    let layout = shown.layout;
    let configured: Vec<String> = session.scope().map(str::to_owned).into_iter().collect();
    let names = if named.is_empty() { &configured } else { named };
    if names.is_empty() {
        crate::outcome::fail();
        tracing::warn!("Listing members: No cluster names were provided");
    }
    let (mut text, mut trouble) = (String::new(), Vec::new());
    for name in names {
        let cluster = session.look(name, group).await?;
        text.push_str(&members(&cluster, shown, Screen::of_output()));
        if let Some(text) = crate::procedure::outage(&cluster).filter(|_| is_table(layout)) {
            trouble.push(text);
        } else if is_table(layout) {
            let notes = problems::notes(&cluster.facts());
            trouble.extend(crate::procedure::unfinished(&cluster).map(|(text, _)| text));
            trouble.extend(notes.iter().map(ToString::to_string));
            trouble.extend(crate::access::site_notes::notes(&cluster));
            trouble.extend(cluster.words.iter().filter_map(|(name, document)| {
                let progress = document.as_ref().ok()?.progress.as_ref()?;
                Some(format!("{name}: {progress}"))
            }));
            trouble.extend(cluster.words.iter().filter_map(|(name, document)| {
                let text = crate::keys::show::newer_postgres(document.as_ref().ok()?)?;
                Some(format!("{name}: {text}"))
            }));
        }
    }
    Ok((text, trouble))
}

/// Waits until the command is due again; `false` if it is not repeated.
pub async fn again(watch: Watch) -> bool {
    match period(watch) {
        Some(pause) => {
            tokio::time::sleep(pause).await;
            true
        }
        None => false,
    }
}

/// How often a command is repeated. `-w 0` means once, as with `patronictl`.
fn period(watch: Watch) -> Option<Duration> {
    let seconds = watch
        .watch
        .map(|s| Duration::try_from_secs_f64(s).unwrap_or_default());
    let period = seconds.or(watch.repeat.then_some(REPEAT_EVERY));
    period.filter(|period| !period.is_zero())
}

/// The table of the members with its footer, as other commands print it.
pub fn table(cluster: &Cluster) -> String {
    let layout = Layout::List(Format::Pretty);
    members(cluster, layout.into(), Screen::of_output())
}

/// Reads a cluster and prints its table of members, before a command changes the cluster.
pub async fn read_and_show(session: &Session, scope: &str, group: Group) -> CtlResult<Cluster> {
    let cluster = session.cluster(scope, group).await?;
    let cluster = crate::access::expired_keys::wait_for_keys(session, cluster).await?;
    say!("Current cluster topology");
    sayn!("{}", table(&cluster));
    Ok(cluster)
}

/// Renders the members in the given layout.
pub fn members(cluster: &Cluster, shown: Shown<'_>, screen: Screen) -> String {
    let Shown {
        layout,
        extended,
        site,
    } = shown;
    let mut rows = match layout {
        Layout::List(_) => cluster_table::rows(&cluster.view, &cluster.config),
        Layout::Topology => cluster_table::tree(&cluster.view, &cluster.config),
    };
    rows.retain(|row| site.is_none() || row.site.as_deref() == site);
    let sheet = sheet(cluster, &rows, layout, extended);
    if let Layout::List(format) = layout
        && format != Format::Pretty
    {
        return sheet.render(format, Empty::Drop);
    }
    let caption = caption(cluster);
    let fits = screen.width.is_none_or(|width| sheet.width() <= width);
    let mut text = if fits {
        sheet.draw(Some(&caption), screen)
    } else {
        narrow(&rows).draw(Some(&caption), screen) + &details(&rows)
    };
    for line in cluster_table::footer(&cluster.view, &cluster.config) {
        let notice = (line == FooterLine::Pause).then_some(Tone::Notice);
        text.push_str(&screen.paint(notice, line.text()));
        text.push('\n');
    }
    text
}

fn caption(cluster: &Cluster) -> String {
    let scope = &cluster.scope;
    let identity = match cluster.etcd_away.is_some() && cluster.view.initialize.is_none() {
        true => "unknown",
        false => cluster_table::identity(&cluster.snapshot),
    };
    let site = only_site(cluster).map_or_else(String::new, |site| format!("Site: {site}, "));
    match cluster.group {
        Some(group) => format!("{site}Citus cluster: {scope} (group: {group}, {identity})"),
        None => format!("{site}Cluster: {scope} ({identity})"),
    }
}

/// The site of the members, if they all have the same one.
fn only_site(cluster: &Cluster) -> Option<&str> {
    let mut sites = cluster.members().map(|(_, record)| record.site.as_deref());
    let first = sites.next()?;
    first.filter(|_| sites.all(|site| site == first))
}

/// A column, and the function that computes its cell for a member.
type Filled<'r> = (Column, Box<dyn Fn(&'r MemberRow) -> Value + 'r>);

fn sheet<'r>(cluster: &'r Cluster, rows: &'r [MemberRow], layout: Layout, extended: bool) -> Sheet {
    let mut columns: Vec<Filled<'r>> = Vec::new();
    if !is_table(layout) {
        let scope = &cluster.scope;
        let name = Column::left("Cluster");
        columns.push((name, Box::new(move |_| Value::from(scope.as_str()))));
    }
    if only_site(cluster).is_none() && cluster.members().any(|(_, it)| it.site.is_some()) {
        let site = |row: &MemberRow| Value::from(row.site.clone());
        columns.push((Column::left("Site"), Box::new(site)));
    }
    columns.extend(columns_of_members());
    columns.extend(columns_of_wal());
    let says_something =
        |value: &Value| !matches!(value, Value::Null) && value.as_str() != Some("");
    for (column, cell) in optional_columns(layout) {
        if extended || rows.iter().any(|row| says_something(&cell(row))) {
            columns.push((column, cell));
        }
    }
    filled(columns, rows)
}

fn filled<'r>(columns: Vec<Filled<'r>>, rows: &'r [MemberRow]) -> Sheet {
    let row = |row| columns.iter().map(|(_, cell)| cell(row)).collect();
    Sheet {
        rows: rows.iter().map(row).collect(),
        columns: columns.into_iter().map(|(column, _)| column).collect(),
        tone: Some(tone),
    }
}

fn columns_of_members<'r>() -> [Filled<'r>; 5] {
    [
        (Column::left("Member"), Box::new(|row| indented(row).into())),
        (
            Column::left("Host"),
            Box::new(|row| row.host.clone().into()),
        ),
        (
            Column::left("Role"),
            Box::new(|row| row.role.clone().into()),
        ),
        (
            Column::left("State"),
            Box::new(|row| row.state.clone().into()),
        ),
        (Column::right("TL"), Box::new(|row| row.timeline.into())),
    ]
}

fn columns_of_wal<'r>() -> [Filled<'r>; 4] {
    let lag = |key| Column {
        title: "Lag".into(),
        ..Column::right(key)
    };
    [
        (
            Column::right("Receive LSN"),
            Box::new(|row| position(row.receive)),
        ),
        (lag("Receive Lag"), Box::new(|row| distance(row.receive))),
        (
            Column::right("Replay LSN"),
            Box::new(|row| position(row.replay)),
        ),
        (lag("Replay Lag"), Box::new(|row| distance(row.replay))),
    ]
}

/// The columns that appear only where some member has a value.
fn optional_columns<'r>(layout: Layout) -> [Filled<'r>; 4] {
    let in_table = is_table(layout);
    [
        (
            Column::left("Pending restart"),
            Box::new(|row| Value::from(if row.pending_restart { "*" } else { "" })),
        ),
        (
            Column::left("Pending restart reason"),
            Box::new(move |row| match reasons(row, in_table) {
                lines if in_table && !lines.is_empty() => Value::from(lines),
                lines => Value::from(lines.join("\n")),
            }),
        ),
        (
            Column::left("Scheduled restart"),
            Box::new(|row| Value::from(row.scheduled_restart.clone())),
        ),
        (Column::left("Tags"), Box::new(move |row| tags(row, layout))),
    ]
}

/// The reduced table for a narrow terminal: one lag instead of two positions and two lags.
fn narrow(rows: &[MemberRow]) -> Sheet {
    let mut columns: Vec<Filled<'_>> = columns_of_members().into();
    let behind = |row: &MemberRow| match (row.receive, row.replay) {
        (WalCell::Leader, _) => Value::Null,
        (WalCell::At { lag_mb: one, .. }, WalCell::At { lag_mb: other, .. }) => {
            Value::from(one.max(other))
        }
        (WalCell::At { lag_mb, .. }, _) | (_, WalCell::At { lag_mb, .. }) => Value::from(lag_mb),
        _ => Value::from("unknown"),
    };
    columns.push((Column::right("Lag in MB"), Box::new(behind)));
    filled(columns, rows)
}

/// The details that the narrow table omits, one on each line.
fn details(rows: &[MemberRow]) -> String {
    let mut text = String::new();
    for row in rows {
        let mut put = |what: &str, value: String| {
            text.push_str(&printable(&format!(" {}: {what}{value}", row.name)));
            text.push('\n');
        };
        if let Some(site) = &row.site {
            put("site ", site.clone());
        }
        if row.pending_restart {
            put("needs a restart for ", reasons(row, false).join(", "));
        }
        if let Some(at) = &row.scheduled_restart {
            put("restart scheduled at ", at.clone());
        }
        if !row.tags.is_empty() {
            let tags = yaml::to_flow(&Value::Object(row.tags.clone()));
            put("tags ", tags);
        }
    }
    text
}

/// How a cell is coloured.
fn tone(column: &str, text: &str) -> Option<Tone> {
    match (column, text) {
        ("Role", "Leader" | "Promoted" | "Standby Leader") => Some(Tone::Strong),
        ("State", "running" | "streaming") => Some(Tone::Good),
        ("State", "stopped" | "crashed" | "unknown" | SILENT) => Some(Tone::Bad),
        ("State", text) if text.ends_with("failed") => Some(Tone::Bad),
        ("State" | "Pending restart", _) => Some(Tone::Notice),
        _ => None,
    }
}

fn is_table(layout: Layout) -> bool {
    matches!(layout, Layout::Topology | Layout::List(Format::Pretty))
}

fn indented(row: &MemberRow) -> String {
    match row.depth {
        0 => row.name.to_string(),
        depth => format!("{}+ {}", "  ".repeat(depth - 1), row.name),
    }
}

fn position(cell: WalCell) -> Value {
    match cell {
        WalCell::Leader => Value::Null,
        WalCell::Unknown => Value::from("unknown"),
        WalCell::At { lsn, .. } => Value::from(lsn.to_string()),
    }
}

fn distance(cell: WalCell) -> Value {
    match cell {
        WalCell::Leader | WalCell::Unknown => Value::Null,
        WalCell::At { lag_mb, .. } => Value::from(lag_mb),
    }
}

fn reasons(row: &MemberRow, shorten: bool) -> Vec<String> {
    let line = |(parameter, change): &(String, String)| {
        let line = format!("{parameter}: {change}");
        match shorten && line.chars().count() > REASON_CHARS_MAX {
            true => format!("{parameter}: [hidden - too long]"),
            false => line,
        }
    };
    row.pending_reasons.iter().map(line).collect()
}

fn tags(row: &MemberRow, layout: Layout) -> Value {
    let tags = Value::Object(row.tags.clone());
    match layout {
        _ if row.tags.is_empty() => Value::Null,
        Layout::Topology => Value::from(yaml::to_flow(&tags)),
        Layout::List(_) => tags,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use garden_report::rest::records::snapshot;
    use proto::config::ClusterConfig;
    use proto::dcs::ClusterView;
    use serde_json::json;

    #[test]
    fn the_table_fits_into_eighty_columns() {
        let member = |host: &str, more: Value| {
            let mut record = json!({"conn_url": format!("postgres://{host}:5432/postgres"),
                "state": "running", "role": "replica", "replication_state": "streaming",
                "timeline": 5, "receive_lsn": 67419744, "replay_lsn": 62176864});
            let more = more.as_object().cloned().unwrap_or_default();
            record.as_object_mut().expect("an object").extend(more);
            Value::from(record.to_string())
        };
        let reason = json!({"max_connections": {"old_value": "100", "new_value": "200"}});
        let restart = json!({"pending_restart": true, "pending_restart_reason": reason});
        let texts = json!({
            "leader": "node1",
            "status": r#"{"optime": 67419744}"#,
            "members/node1": member("192.168.100.101", json!({"role": "primary"})),
            "members/node2": member("192.168.100.102", restart),
            "members/node3": member("192.168.100.103", json!({"tags": {"clonefrom": true}})),
        });
        let view = ClusterView::read(&snapshot(texts.as_object().expect("an object")));
        let rows = cluster_table::rows(&view, &ClusterConfig::default());
        let text =
            narrow(&rows).table(Some("Cluster: demo (7268616322854375442)")) + &details(&rows);
        assert!(
            text.lines().all(|line| line.chars().count() <= 80),
            "{text}"
        );
        assert!(
            text.contains("| node2  | 192.168.100.102 | Replica | streaming |  5 |         5 |"),
            "{text}"
        );
        assert!(
            text.contains(" node2: needs a restart for max_connections: 100->200\n"),
            "{text}"
        );
        assert!(text.contains(" node3: tags {clonefrom: true}\n"), "{text}");
    }

    #[test]
    fn a_watch_interval_of_zero_runs_once() {
        let watch = |repeat, watch| period(Watch { repeat, watch });
        assert_eq!(watch(true, None), Some(REPEAT_EVERY));
        assert_eq!(watch(true, Some(0.5)), Some(Duration::from_millis(500)));
        assert_eq!(watch(true, Some(0.0)), None);
        assert_eq!(watch(false, Some(-1.0)), None);
        assert_eq!(watch(false, None), None);
    }
}
