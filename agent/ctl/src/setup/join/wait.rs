//! The end of `join`: checks that the host has become a member.

use crate::access::session::Session;
use crate::error::{CtlResult, chain, says};
use crate::setup::bundle::{Bundle, Etcd};
use crate::setup::host::systemd;
use crate::setup::peers;
use crate::{proxy, say};
use futures_util::future::join_all;
use proto::dcs::hosts::Host;
use proto::dcs::{ClusterView, MemberRecord};
use proto::ids::MemberName;
use std::time::{Duration, Instant};
use tokio::net::TcpStream;

/// How long the member may take to lead or stream. A clone may take longer, and continues by itself.
const MEMBER_LIMIT: Duration = Duration::from_secs(180);

/// Timeout of one read of etcd, or one connection to it.
const ASK_LIMIT: Duration = Duration::from_secs(3);

/// The pause between two checks.
const PAUSE: Duration = Duration::from_millis(500);

/// The `state` of a member during its clone.
const CLONING: &str = "creating replica";

/// Waits until the services run, and the member leads or streams. The first host of a new cluster cannot wait for that.
pub async fn until_member(session: &Session, bundle: &Bundle, units: &[&str]) -> CtlResult<()> {
    let (name, scope) = (MemberName::new(bundle.host.name.clone()), bundle.scope());
    let (client, began) = (session.etcd_of(scope)?, Instant::now());
    let outcome = loop {
        let mut is_late = began.elapsed() > MEMBER_LIMIT;
        let mut stopped = None;
        for unit in units {
            let state = systemd::property(unit, "ActiveState")?;
            if state != "active" {
                stopped = Some(format!("{unit} does not run"));
            }
            // systemd has given up on it, so waiting cannot help.
            if state == "failed" && systemd::property(unit, "Job")?.is_empty() {
                is_late = true;
                break;
            }
        }
        let found = match (stopped, client.read(ASK_LIMIT).await) {
            (Some(why), _) => Err(why),
            (None, Ok(snapshot)) => role(ClusterView::read(&snapshot).member(&name), is_late),
            (None, Err(err)) => match awaited(bundle).await {
                Some(others) => {
                    say!(
                        "{name} is set up. The cluster starts when more of its hosts have joined; etcd cannot be reached on {others}."
                    );
                    return Ok(());
                }
                None => Err(format!("failed to {}", chain(&err))),
            },
        };
        match found {
            Ok(outcome) => break outcome,
            Err(why) if is_late => {
                return says(
                    format!("{name} is set up, but has not become a member: {why}"),
                    "see `gardenctl explain` and `journalctl -u 'garden-*'`, and repeat the command",
                );
            }
            Err(_) => tokio::time::sleep(PAUSE).await,
        }
    };
    // `init` has listed the poolers of the first hosts.
    if bundle.pgbouncer && bundle.origin != "init" {
        proxy::add_pooler(session, scope, &bundle.host.address).await?;
    }
    say!("Success: {name} {outcome} cluster {scope}.");
    Ok(())
}

/// What the member does, or why it is not ready.
fn role(record: Option<&MemberRecord>, is_late: bool) -> Result<&'static str, String> {
    let record = record.ok_or("its agent has not registered in etcd")?;
    match (
        record.state.as_deref(),
        record.role.as_deref(),
        record.replication_state.as_deref(),
    ) {
        (Some("running"), Some("primary" | "standby_leader"), _) => Ok("leads"),
        (Some("running"), _, Some("streaming")) => Ok("streams in"),
        (Some(CLONING), ..) if is_late => {
            Ok("is still being cloned, as `gardenctl list` shows, and will then stream in")
        }
        (state, ..) => Err(format!(
            "its state is {}, and it does not stream",
            state.unwrap_or("unknown")
        )),
    }
}

/// The hosts for which a new etcd waits; `None` if a majority listens, or if this host's own member has not started.
async fn awaited(bundle: &Bundle) -> Option<String> {
    let members: &[Host] = match &bundle.etcd {
        Etcd::Founder { members, .. } => members,
        _ if bundle.origin == "init" => bundle.hosts.get(..peers::FOUNDERS)?,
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
