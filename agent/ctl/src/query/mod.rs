//! `query`: SQL on a member.

mod datetimes;
mod statement;
mod target;
mod values;

use crate::access::session::Session;
use crate::args::{Cli, Format, Query, Role};
use crate::error::{CtlResult, says};
use crate::keys::show::{address, one_member};
use crate::output::console;
use crate::output::table::{Column, Empty, Sheet};
use crate::output::terminal::Screen;
use crate::reports::members::again;
use crate::{outcome, sayn};
use clap::CommandFactory;
use garden_config::text;
use proto::dcs::MemberRecord;
use serde_json::Value;
use target::{Target, problem};
use tokio_postgres::types::Type;
use tokio_postgres::{Client, SimpleQueryMessage};
use values::{Cell, unquoted};

/// Maximum size of SQL from a file or a pipe. More is refused: its first part could be a `DELETE` without `WHERE`.
const SQL_MIB_MAX: u64 = 64;

/// The column names and rows of a query result.
type Table = (Vec<String>, Vec<Vec<Cell>>);

/// `query`.
pub async fn query(session: &Session, args: Query) -> CtlResult<()> {
    if args.role.is_some() && args.member.is_some() {
        return says(
            "--role and --member are mutually exclusive options",
            "use one of them",
        );
    }
    let (sql, format) = (sql(&args)?, format(&args.format)?);
    let password = if args.password {
        Some(console::secret("Password")?)
    } else {
        None
    };
    loop {
        let cluster = session
            .look_or(args.cluster_name.as_deref(), args.group)
            .await?;
        let member = one_member(&cluster, args.role, args.member.as_deref())?;
        let (names, rows) = match connect(member, &args, password.as_deref()).await {
            Ok(Some(client)) => run(&client, &sql).await,
            Ok(None) => failure(no_connection(&args)),
            Err(why) => {
                console::hint(
                    "-U names the user, -d the database; the password comes from PGPASSWORD, ~/.pgpass or --password",
                );
                failure(format!("ERROR, SQLSTATE: {why}"))
            }
        };
        print_result(&args, format, names, rows);
        if !again(args.watch).await {
            return Ok(());
        }
    }
}

fn sql(args: &Query) -> CtlResult<String> {
    match (&args.command, &args.file) {
        (Some(_), Some(_)) => says(
            "--file and --command are mutually exclusive options",
            "use one of them",
        ),
        (None, None) => says(
            "You need to specify either --command or --file",
            "for example -c 'SELECT now()'",
        ),
        (Some(sql), None) => Ok(sql.clone()),
        (None, Some(file)) => text::read_argument(file, SQL_MIB_MAX).map_err(|err| {
            let text = format!("--file {}: {err}", file.display());
            Cli::command()
                .error(clap::error::ErrorKind::InvalidValue, text)
                .into()
        }),
    }
}

fn format(name: &str) -> CtlResult<Format> {
    match name {
        "pretty" => Ok(Format::Pretty),
        "tsv" => Ok(Format::Tsv),
        "json" => Ok(Format::Json),
        "yaml" | "yml" => Ok(Format::Yaml),
        _ => {
            let text = format!("--format {name:?} is not one of pretty, tsv, json, yaml");
            let kind = clap::error::ErrorKind::InvalidValue;
            Err(Cli::command().error(kind, text).into())
        }
    }
}

fn no_connection(args: &Query) -> String {
    match (&args.member, args.role) {
        (Some(member), _) => format!("No connection to member {member} is available"),
        (None, Some(role)) => format!("No connection to role '{}' is available", role.name()),
        (None, None) => String::from("No connection is available"),
    }
}

/// Fails the command, and returns the error message as a result.
fn failure(text: String) -> Table {
    outcome::fail();
    message(text)
}

/// A result with one row and no column names.
fn message(text: String) -> Table {
    (
        Vec::new(),
        vec![vec![
            Cell::Json(Value::from(console::timestamp_seconds())),
            Cell::Json(Value::from(text)),
        ]],
    )
}

/// Connects to a member's PostgreSQL; `None` if there is no such member or it lacks the requested role. Errors come
/// from PostgreSQL or the network.
async fn connect(
    member: Option<&MemberRecord>,
    args: &Query,
    password: Option<&str>,
) -> Result<Option<Client>, String> {
    let Some((host, port)) = member.and_then(address) else {
        return Ok(None);
    };
    let target = Target::new(&host, port, args, password);
    let client = target.connect().await.map_err(|why| {
        format!("connection failed: connection to server at \"{host}\", port {port} failed: {why}")
    })?;
    let in_recovery = match args.role {
        None | Some(Role::Leader | Role::Any) => return Ok(Some(client)),
        Some(Role::Primary) => false,
        Some(Role::StandbyLeader | Role::Replica | Role::Standby) => true,
    };
    let answer = client
        .query_one("SELECT pg_catalog.pg_is_in_recovery()", &[])
        .await;
    let found: Option<bool> = answer.ok().and_then(|row| row.try_get(0).ok());
    Ok((found == Some(in_recovery)).then_some(client))
}

/// Runs the statements, and shows the result of the last one.
async fn run(client: &Client, sql: &str) -> Table {
    let messages = match client.simple_query(sql).await {
        Ok(messages) => messages,
        Err(err) => {
            // Scripts expect only the SQLSTATE on standard output, so the message goes to standard error.
            console::complain(&problem(&err));
            let code = err.code().map(|code| code.code().to_owned());
            let code = code.unwrap_or_else(|| crate::error::chain(&err));
            return failure(format!("ERROR, SQLSTATE: {code}"));
        }
    };
    let Some((names, rows)) = last_result(messages) else {
        console::note("the last statement was executed, and returns no rows");
        return message(String::from("ERROR, SQLSTATE: no results to fetch"));
    };
    // The types are requested after execution, because the last statement may use objects that earlier ones create.
    let types: Vec<Type> = match client.prepare(statement::last(sql)).await {
        Ok(statement) => {
            let columns = statement.columns().iter();
            columns.map(|column| column.type_().clone()).collect()
        }
        // Without types, all values are printed as text.
        Err(_) => Vec::new(),
    };
    let read = |row: Vec<Option<String>>| {
        let cells = row.iter().enumerate();
        cells
            .map(|(at, text)| Cell::read(text.as_deref(), types.get(at)))
            .collect()
    };
    (names, rows.into_iter().map(read).collect())
}

/// The column names and rows of a result, as text.
type Texts = (Vec<String>, Vec<Vec<Option<String>>>);

/// The result of the last statement; `None` if that statement returns no result set.
fn last_result(messages: Vec<SimpleQueryMessage>) -> Option<Texts> {
    let (mut current, mut last) = (None, None);
    for message in messages {
        match message {
            SimpleQueryMessage::RowDescription(columns) => {
                let names = columns.iter().map(|column| column.name().to_owned());
                current = Some((names.collect(), Vec::new()));
            }
            SimpleQueryMessage::Row(row) => {
                let texts = (0..row.len()).map(|at| row.get(at).map(str::to_owned));
                if let Some((_, rows)) = &mut current {
                    rows.push(texts.collect());
                }
            }
            // The end of a statement.
            _ => last = current.take(),
        }
    }
    last
}

fn print_result(args: &Query, format: Format, names: Vec<String>, rows: Vec<Vec<Cell>>) {
    let shown = |cell: &Cell| match format {
        Format::Pretty | Format::Tsv => Value::from(cell.text()),
        Format::Json => cell.json(),
        Format::Yaml | Format::Yml => cell.yaml(),
    };
    let columns: Vec<Column> = names.iter().cloned().map(Column::named).collect();
    let sheet = Sheet {
        columns,
        rows: rows
            .iter()
            .map(|row| row.iter().map(shown).collect())
            .collect(),
        tone: None,
    };
    match format {
        // An error message has no column names: TSV omits the header, and a table numbers the columns.
        Format::Tsv if names.is_empty() => sayn!("{}", sheet.tsv_rows(&args.delimiter)),
        Format::Tsv => sayn!("{}", sheet.tsv(&args.delimiter)),
        Format::Pretty if names.is_empty() => {
            let fields = sheet.rows.first().map_or(0, Vec::len);
            let columns = (1..=fields)
                .map(|n| Column::named(format!("Field {n}")))
                .collect();
            let sheet = Sheet { columns, ..sheet };
            sayn!("{}", sheet.draw(None, Screen::of_output()));
        }
        format => sayn!("{}", unquoted(&sheet.render(format, Empty::Null))),
    }
}
