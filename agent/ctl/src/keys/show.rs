//! Read-only commands: `history`, `show-config`, `version`.

use crate::access::cluster::Cluster;
use crate::access::session::{QUESTION_LIMIT, Session};
use crate::args::{History, OneCluster, Role, Version};
use crate::error::{CtlResult, chain, says};
use crate::output::table::{Column, Empty, Sheet};
use crate::{failed, say, sayn};
use garden_client::http::HttpError;
use garden_config::yaml;
use garden_report::rest::MemberReport;
use garden_report::rest::cluster::{history_document, host_and_port};
use hyper::Method;
use proto::dcs::MemberRecord;
use serde_json::Value;

/// Column after which a long text of the configuration is folded.
const YAML_WIDTH: usize = 200;

/// `history`.
pub async fn history(session: &Session, args: History) -> CtlResult<()> {
    let cluster = session
        .look_or(args.cluster_name.as_deref(), args.group)
        .await?;
    let columns = vec![
        Column::right("TL"),
        Column::right("LSN"),
        Column::left("Reason"),
        Column::left("Timestamp"),
        Column::left("New Leader"),
    ];
    let cells = |row: &Value| {
        let mut cells = row.as_array().cloned().unwrap_or_default();
        cells.resize(columns.len(), Value::Null);
        cells
    };
    let document = history_document(&cluster.view);
    let rows = document.as_array().map(Vec::as_slice).unwrap_or_default();
    let sheet = Sheet {
        rows: rows.iter().map(cells).collect(),
        columns,
        tone: None,
    };
    sayn!("{}", sheet.render(args.format, Empty::Keep));
    Ok(())
}

/// `show-config`.
pub async fn show_config(session: &Session, args: OneCluster) -> CtlResult<()> {
    let cluster = session
        .look_or(args.cluster_name.as_deref(), args.group)
        .await?;
    if let Some(document) = cluster.view.config.document() {
        sayn!("{}\n", config_text(&Value::Object(document.clone())));
    }
    Ok(())
}

/// The dynamic configuration as YAML, for display and editing.
pub fn config_text(document: &Value) -> String {
    yaml::to_string_wide(document, YAML_WIDTH)
}

/// Where a member's PostgreSQL listens.
pub fn address(record: &MemberRecord) -> Option<(String, u16)> {
    record.conn_url.as_deref().and_then(host_and_port)
}

/// The member that was named, or the first one with the role.
pub fn one_member<'c>(
    cluster: &'c Cluster,
    role: Option<Role>,
    member: Option<&str>,
) -> CtlResult<Option<&'c MemberRecord>> {
    if role.is_some() && member.is_some() {
        return says(
            "--role and --member are mutually exclusive options",
            "use one of them",
        );
    }
    let found = match (member, role.unwrap_or(Role::Leader)) {
        (Some(name), _) => cluster.member(name),
        (None, role) => cluster.with_role(role).into_iter().next(),
    };
    Ok(found.map(|(_, record)| record))
}

/// `version`.
pub async fn version(session: Option<&Session>, args: Version, own: &str) -> CtlResult<()> {
    say!("{own}");
    let (Some(session), Some(name)) = (session, args.cluster_name.as_deref()) else {
        return Ok(());
    };
    say!("");
    let cluster = session.look(name, args.group).await?;
    cluster.report_unknown(&args.member_names);
    let wanted =
        |name: &str| args.member_names.is_empty() || args.member_names.iter().any(|m| m == name);
    for (name, record) in cluster.members().filter(|(name, _)| wanted(name.as_str())) {
        if record.api_url.is_none() {
            continue;
        }
        let status = document(session, record, None).await;
        match status.as_ref().map(member_version) {
            Ok(Some(version)) => {
                let agent = agent_version(session, record).await;
                say!("{name}: {version}{agent}");
            }
            Ok(None) => failed!("{name}: failed to get version: the response contains no version"),
            Err(why) => failed!("{name}: failed to get version: {}", chain(why)),
        }
    }
    Ok(())
}

/// Requests a JSON document from a member. A response that is not JSON gives `null`.
async fn document(
    session: &Session,
    record: &MemberRecord,
    endpoint: Option<&str>,
) -> Result<Value, HttpError> {
    let answer = session
        .request(record, Method::GET, endpoint, None, QUESTION_LIMIT)
        .await?;
    Ok(answer.json().unwrap_or_default())
}

/// The Patroni version that a member runs or is compatible with, and the version of its PostgreSQL.
fn member_version(status: &Value) -> Option<String> {
    let agent = status.get("patroni")?.get("version")?.as_str()?;
    let server = status.get("server_version").and_then(Value::as_u64);
    Some(match server {
        Some(number) => format!("Patroni {agent} PostgreSQL {}", server_version(number)),
        None => format!("Patroni {agent}"),
    })
}

/// The garden-agent version of a member; empty for a Patroni member.
async fn agent_version(session: &Session, record: &MemberRecord) -> String {
    if record.capabilities.is_none() {
        return String::new();
    }
    let about = document(session, record, Some("garden")).await;
    let report = MemberReport::parse(&about.unwrap_or_default());
    match (&report.version, report.other_guardian()) {
        (Some(version), Some(other)) => format!(" (garden-agent {version}) (guardian {other})"),
        (Some(version), None) => format!(" (garden-agent {version})"),
        (None, _) => String::from(" (garden-agent)"),
    }
}

/// A note if the member reports that the installed PostgreSQL binaries are newer than its running server.
pub fn newer_postgres(report: &MemberReport) -> Option<String> {
    let installed = u64::from(report.newer_postgres?);
    let running = report.status("server_version")?.as_u64()?;
    let advice = match installed / 10_000 == running / 10_000 {
        true => "`gardenctl roll` restarts the members one at a time",
        false => {
            "It cannot start with another major version: correct postgresql.bin_dir, or use pg_upgrade"
        }
    };
    let (installed, running) = (server_version(installed), server_version(running));
    Some(format!(
        "PostgreSQL {installed} is installed, but {running} still runs. {advice}"
    ))
}

/// 140008 is 14.8, and 90624 is 9.6.24.
pub fn server_version(number: u64) -> String {
    let (major, rest) = (number / 10_000, number % 10_000);
    match major {
        10.. => format!("{major}.{rest}"),
        _ => format!("{major}.{}.{}", rest / 100, rest % 100),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn server_version_numbers_are_formatted_as_in_postgres() {
        assert_eq!(server_version(140_008), "14.8");
        assert_eq!(server_version(90_624), "9.6.24");
    }
}
