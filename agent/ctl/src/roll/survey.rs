//! Asks each agent whether it has loaded the current configuration, and what a restart would do.

use crate::access::cluster::Cluster;
use crate::access::session::Session;
use crate::error::{CtlError, CtlResult, lists, says};
use crate::keys::show::server_version;
use hyper::Method;
use proto::dcs::{Key, MemberRecord};
use proto::ids::MemberName;
use serde_json::Value;
use std::collections::BTreeMap;
use std::time::{Duration, Instant};

/// Timeout of `GET /garden/restart`. The agent waits up to 3 s for PostgreSQL, and then runs a few programs.
const REQUEST_LIMIT: Duration = Duration::from_secs(30);

/// How long a member may take to load the configuration.
const APPLY_LIMIT: Duration = Duration::from_secs(30);

/// Interval between requests to a member that has not loaded the configuration yet.
const POLL: Duration = Duration::from_millis(200);

/// The response to `GET /garden/restart`.
#[derive(Clone, Debug, Default)]
pub struct Report {
    /// PostgreSQL has loaded the current configuration, so the pending restarts are up to date.
    pub applied: bool,
    /// Why PostgreSQL would not start.
    pub obstacle: Option<String>,
    /// The running and the installed version, such as `15.18->15.20`, if they differ.
    pub version_change: Option<String>,
}

/// Each member's response to `GET /garden/restart`. Patroni members and older agents are missing.
pub type Reports = BTreeMap<MemberName, Report>;

impl Report {
    /// Parses a response to `GET /garden/restart`; `None` for any other document.
    pub fn parse(document: &Value) -> Option<Self> {
        let version = |key: &str| document.get(key)?.as_u64();
        let versions = version("running_version").zip(version("installed_version"));
        let change = |(old, new)| format!("{}->{}", server_version(old), server_version(new));
        let obstacle = document.get("obstacle").and_then(Value::as_str);
        Some(Self {
            applied: document.get("applied")?.as_bool()?,
            obstacle: obstacle.map(str::to_owned),
            version_change: versions.filter(|(old, new)| old != new).map(change),
        })
    }
}

/// The reports of all members, after each of them has loaded the current configuration.
///
/// # Errors
/// When an agent does not respond, refuses the request, or does not load the configuration within 30 s.
pub async fn when_applied(session: &Session, cluster: &Cluster) -> CtlResult<Reports> {
    let mut reports = Reports::new();
    for (name, record) in cluster.members() {
        let Some(report) = of_member(session, cluster, (name, record)).await? else {
            continue;
        };
        if !report.applied {
            refuse_obstacles([(name, &report)].into_iter())?;
            return says(
                format!("{name} has not loaded the current configuration"),
                format!("`gardenctl explain {name}` and the log of its agent show why"),
            );
        }
        reports.insert(name.clone(), report);
    }
    if reports.len() < cluster.members().count() {
        // Patroni and older agents do not report when they have loaded the configuration, so wait
        // for one HA cycle (`loop_wait`).
        tokio::time::sleep(cluster.config.timing.loop_wait() + Duration::from_secs(2)).await;
    }
    Ok(reports)
}

/// The report of one member, as soon as it has loaded the configuration, and after 30 s at the latest.
///
/// # Errors
/// When its agent does not respond, or refuses the request.
pub async fn of_member(
    session: &Session,
    cluster: &Cluster,
    (name, record): (&MemberName, &MemberRecord),
) -> CtlResult<Option<Report>> {
    if record.capabilities.is_none() {
        return Ok(None);
    }
    let config = cluster.snapshot.entries.get(&Key::Config.to_string());
    let config = config.filter(|_| cluster.etcd_away.is_none());
    let revision = config.map_or(0, |entry| entry.modified.0);
    let endpoint = format!("garden/restart?revision={revision}");
    let began = Instant::now();
    loop {
        let request = session.request(record, Method::GET, Some(&endpoint), None, REQUEST_LIMIT);
        let response = request.await.map_err(|source| CtlError::Member {
            member: name.to_string(),
            source,
        })?;
        if matches!(response.status.as_u16(), 401 | 403) {
            return says(
                format!("{name} refuses the request: {}", response.text()),
                "check ctl.authentication or restapi.authentication in the configuration, and restapi.allowlist",
            );
        }
        let report = Report::parse(&response.json().unwrap_or_default());
        let waits = |report: &Report| !report.applied && report.obstacle.is_none();
        if !report.as_ref().is_some_and(waits) || began.elapsed() >= APPLY_LIMIT {
            return Ok(report);
        }
        tokio::time::sleep(POLL).await;
    }
}

/// Why this member would not start again, if it says so promptly. A leader that hangs must not delay its switchover.
pub async fn known_obstacle(session: &Session, record: &MemberRecord) -> Option<String> {
    const LIMIT: Duration = Duration::from_secs(5);
    record.capabilities.as_ref()?;
    let request = session.request(record, Method::GET, Some("garden/restart"), None, LIMIT);
    Report::parse(&request.await.ok()?.json().ok()?)?.obstacle
}

/// Fails if one of these members would not start again.
pub fn refuse_obstacles<'r>(
    reports: impl Iterator<Item = (&'r MemberName, &'r Report)>,
) -> CtlResult<()> {
    let line = |(name, report): (&MemberName, &Report)| {
        Some(format!("  {name}: {}", report.obstacle.as_ref()?))
    };
    let lines: Vec<String> = reports.filter_map(line).collect();
    if lines.is_empty() {
        return Ok(());
    }
    lists(
        "PostgreSQL would not start again, so it was not stopped:",
        lines,
        "correct the setting with `gardenctl edit-config`, or install what is missing; then run the command again",
    )
}
