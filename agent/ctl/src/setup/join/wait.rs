//! The end of `join`: checks that the host has become a member, and that its backups work.

use super::backups;
use super::restore::Succession;
use crate::access::cluster::Cluster;
use crate::access::progress::Progress;
use crate::access::session::Session;
use crate::error::{CtlResult, chain, lists, says};
use crate::output::console::AFTER_INTERRUPT;
use crate::setup::bundle::{Bundle, Etcd};
use crate::setup::host::systemd;
use crate::setup::peers;
use crate::{prose, proxy, say};
use futures_util::future::join_all;
use garden_client::etcd::EtcdClient;
use proto::dcs::Initialize;
use proto::dcs::hosts::Host;
use std::time::{Duration, Instant};
use tokio::net::TcpStream;

/// How long nothing may happen. A restore and a clone take as long as they need.
const IDLE_LIMIT: Duration = Duration::from_secs(180);

/// Timeout of one read of etcd, or one connection to it.
const ASK_LIMIT: Duration = Duration::from_secs(3);

/// The pause between two checks.
const PAUSE: Duration = Duration::from_millis(300);

/// A wait is named when it has lasted this long.
const NOTICEABLE: Duration = Duration::from_secs(2);

/// The `state` of a member during its clone.
const CLONING: &str = "creating replica";

/// The result of one check.
enum Found {
    /// The member does this in the cluster, and its backups work.
    Ready(&'static str),
    /// etcd has no majority without these hosts.
    Alone(String),
    /// This is being done.
    Work(String),
    /// This is not as it should be yet.
    Obstacle(String),
}

/// Waits until the services run, the member leads or streams, and the cluster writes to its repository. The first host
/// of a new cluster cannot wait for that.
pub async fn until_member(
    session: &Session,
    bundle: &Bundle,
    units: &[&str],
    succession: Option<&Succession>,
) -> CtlResult<()> {
    let (name, scope) = (&bundle.host.name, bundle.scope());
    let _ = AFTER_INTERRUPT.set("the services continue; repeat the command to wait for them again");
    let (client, progress) = (session.etcd_of(scope)?, Progress::start("joining".into()));
    let (mut worked, mut named) = (Instant::now(), Vec::new());
    let mut latest = (String::new(), Instant::now());
    let outcome = loop {
        let (found, cluster) = match stopped(units)? {
            Some(why) => (Found::Obstacle(why), None),
            None => look(session, bundle, &client, succession).await?,
        };
        let why = match found {
            Found::Ready(outcome) => break outcome,
            Found::Alone(others) => {
                say!(
                    "{name} is set up. The cluster starts when more of its hosts have joined; etcd cannot be reached on {others}."
                );
                return Ok(());
            }
            Found::Work(what) => {
                worked = Instant::now();
                what
            }
            Found::Obstacle(why) if worked.elapsed() > IDLE_LIMIT => {
                return says(
                    format!("{name} is set up, but is not ready: {why}"),
                    "see `gardenctl doctor` and `journalctl -u 'garden-*'`, and repeat the command",
                );
            }
            Found::Obstacle(why) => why,
        };
        if latest.0 != why {
            latest = (why, Instant::now());
        } else if latest.1.elapsed() > NOTICEABLE && !named.contains(&why) {
            prose!("Waiting: {why}");
            named.push(why);
        }
        // The line changes once a second, and only on a terminal.
        let pause = tokio::time::sleep(if progress.is_shown() {
            5 * PAUSE
        } else {
            PAUSE
        });
        let members = cluster.iter().flat_map(Cluster::members);
        let busy = Vec::from_iter(members.filter(|(_, record)| !record.is_running()));
        progress.during(session, &busy, pause).await;
    };
    // `init` has listed the poolers of the first hosts.
    if bundle.pgbouncer && !bundle.is_first() {
        proxy::add_pooler(session, scope, &bundle.host.address).await?;
    }
    say!("Success: {name} {outcome} cluster {scope}.");
    Ok(())
}

/// Names a unit that does not run. Fails if systemd has given up on it, because waiting cannot help then.
fn stopped(units: &[&str]) -> CtlResult<Option<String>> {
    let mut found = None;
    for unit in units {
        let state = systemd::property(unit, "ActiveState")?;
        if state == "failed" && systemd::property(unit, "Job")?.is_empty() {
            let run = format!(
                "_SYSTEMD_INVOCATION_ID={}",
                systemd::property(unit, "InvocationID")?
            );
            let log = systemd::demand(
                "journalctl",
                &["--quiet", "--output=cat", "--lines=10", &run],
            )?;
            return lists(
                format!("this host is set up, but {unit} has failed:"),
                log.lines().map(|line| format!("  {line}")).collect(),
                "remove the cause, and repeat the command; other options of a restore need new bundles from `gardenctl init`. \
                 `journalctl -u 'garden-*'` has the whole log",
            );
        }
        if state != "active" {
            found = Some(format!("{unit} does not run"));
        }
    }
    Ok(found)
}

async fn look(
    session: &Session,
    bundle: &Bundle,
    client: &EtcdClient,
    succession: Option<&Succession>,
) -> CtlResult<(Found, Option<Cluster>)> {
    let snapshot = match client.read(ASK_LIMIT).await {
        Ok(snapshot) => snapshot,
        Err(err) => {
            let unread = || Found::Obstacle(format!("failed to {}", chain(&err)));
            return Ok((
                awaited(bundle).await.map_or_else(unread, Found::Alone),
                None,
            ));
        }
    };
    if let Some(txn) = succession.and_then(|succession| succession.txn(&snapshot)) {
        // The next check shows whether the write is still missing.
        let _ = client.commit(&txn, ASK_LIMIT).await;
        let why = "etcd does not say yet that this cluster replaces the lost one";
        return Ok((Found::Obstacle(why.into()), None));
    }
    let cluster = Cluster::new(bundle.scope(), None, snapshot, client.clone());
    let found = match role(&cluster, bundle) {
        Found::Ready(role) => match backups::obstacle(session, &cluster, bundle).await {
            Some(why) => Found::Obstacle(why),
            None => Found::Ready(role),
        },
        other => other,
    };
    Ok((found, Some(cluster)))
}

/// What the member does, or why it is not ready.
fn role(cluster: &Cluster, bundle: &Bundle) -> Found {
    if let Some(Initialize::Bootstrapping(_)) = cluster.view.initialize {
        return Found::Work(String::from(match bundle.restores() {
            true => "a member restores the backup, and replays the archive",
            false => "a member creates the database",
        }));
    }
    let Some((name, record)) = cluster.member(&bundle.host.name) else {
        return Found::Obstacle("the agent has not registered in etcd".into());
    };
    match (
        record.state.as_deref(),
        record.role.as_deref(),
        record.streams(),
    ) {
        (Some("running"), Some("primary" | "standby_leader"), _) => Found::Ready("leads"),
        (Some("running"), _, true) => Found::Ready("streams in"),
        (Some(CLONING), ..) if cluster.leader().is_some() => {
            Found::Work(format!("{name} is being cloned"))
        }
        (state, ..) => Found::Obstacle(format!(
            "the state of {name} is {}, and it does not stream",
            state.unwrap_or("unknown")
        )),
    }
}

/// The hosts for which a new etcd waits; `None` if a majority listens, or if this host's own member has not started.
async fn awaited(bundle: &Bundle) -> Option<String> {
    let members: &[Host] = match &bundle.etcd {
        Etcd::Founder { members, .. } => members,
        _ if bundle.is_first() => bundle.hosts.get(..peers::FOUNDERS)?,
        Etcd::IfNeeded | Etcd::Elsewhere => return None,
    };
    let silent: Vec<String> = join_all(members.iter().map(name_if_silent))
        .await
        .into_iter()
        .flatten()
        .collect();
    let lacks_majority = 2 * silent.len() >= members.len();
    (lacks_majority && !silent.contains(&bundle.host.name)).then(|| silent.join(", "))
}

async fn name_if_silent(host: &Host) -> Option<String> {
    let connect = TcpStream::connect((host.address.as_str(), 2379));
    let connected = tokio::time::timeout(ASK_LIMIT, connect).await;
    (!matches!(connected, Ok(Ok(_)))).then(|| host.name.clone())
}
