//! Collects the facts about the cluster and this host from which [`super::decide`] chooses.

use super::decide::{Holder, Margin};
use super::units::Unit;
use crate::access::cluster::{Cluster, ETCD_LIMIT, can_be_synchronous};
use crate::access::session::{QUESTION_LIMIT, Session};
use crate::access::turn::{Job, Turn};
use crate::error::{CtlResult, chain};
use crate::roll::successors::Successors;
use crate::roll::{self, wait};
use crate::setup::files::{self, failed};
use crate::setup::host::systemd::{self, ETCD};
use crate::setup::peers;
use garden_client::etcd::survey::NoStatus;
use garden_report::rest::cluster::host_and_port;
use garden_report::rest::host::Host;
use nix::fcntl::{FcntlArg, fcntl};
use nix::libc;
use proto::config::{SyncMode, Tags};
use proto::core::judge::sites::Sites;
use proto::ids::MemberName;
use proto::wal::Lsn;
use std::path::Path;

/// Created before this host takes a turn. `/run` is empty after a boot.
pub const SAME_BOOT: &str = "/run/garden-patch.turn";

/// apt and dpkg lock this file while they work.
const DPKG_LOCK: &str = "/var/lib/dpkg/lock-frontend";

/// Which host has this turn.
pub fn holder(turn: Option<&Turn>, me: &MemberName) -> CtlResult<Holder> {
    Ok(match turn {
        None => Holder::None,
        Some(turn) if turn.member != *me || turn.job() != Job::Patch => {
            Holder::Other(turn.describe())
        }
        Some(_) if files::exists(SAME_BOOT)? => Holder::Me,
        Some(_) => Holder::MeBeforeBoot,
    })
}

/// What is wrong with this host. The units of its `turn` must run.
pub fn host_unrest(units: &[Unit], turn: Option<&Turn>) -> CtlResult<Option<String>> {
    // A reboot that was requested must not lose its turn to a repeated command.
    if systemd::run("systemctl", &["is-system-running"])?.stdout == b"stopping\n" {
        return Ok(Some(String::from("this host is shutting down")));
    }
    let is_due = |unit: &&Unit| unit.runs || turn.is_some_and(|it| it.units.contains(&unit.name));
    if let Some(unit) = units.iter().filter(is_due).find(|unit| !unit.is_steady) {
        return Ok(Some(format!("{} is not ready on this host", unit.name)));
    }
    Ok(is_dpkg_running()?.then(|| String::from("packages are being installed on this host")))
}

fn is_dpkg_running() -> CtlResult<bool> {
    let path = Path::new(DPKG_LOCK);
    if !files::exists(path)? {
        return Ok(false);
    }
    let file = std::fs::File::open(path).map_err(failed("read", path))?;
    let mut lock = libc::flock {
        l_type: libc::F_WRLCK as libc::c_short,
        l_whence: 0,
        l_start: 0,
        l_len: 0,
        l_pid: 0,
    };
    let tested = fcntl(&file, FcntlArg::F_GETLK(&mut lock));
    tested.map_err(|errno| failed("read", path)(errno.into()))?;
    Ok(lock.l_type != libc::F_UNLCK as libc::c_short)
}

/// What is wrong with the cluster. The standbys must reach `goal`, which is set to the leader's position if it is `None`.
pub async fn cluster_unrest(
    session: &Session,
    cluster: &Cluster,
    me: &MemberName,
    goal: &mut Option<Lsn>,
) -> Option<String> {
    if let Some(why) = member_unrest(cluster, me) {
        return Some(why);
    }
    // After a failover or a restore, the leader itself may be behind the earlier goal.
    let position = cluster.leader_member()?.1.xlog_location;
    *goal = goal.filter(|it| Some(*it) <= position).or(position);
    let mut standbys = cluster.standbys();
    let behind =
        standbys.find_map(|(name, _)| wait::behind(cluster, name, *goal, |it| it.xlog_location));
    if behind.is_some() {
        return behind;
    }
    let (etcd, proxies) = tokio::join!(etcd_unrest(cluster), proxy_unrest(session, cluster));
    etcd.or(proxies)
}

fn member_unrest(cluster: &Cluster, me: &MemberName) -> Option<String> {
    if let Err(refusal) = roll::refuse_now(cluster) {
        return Some(refusal.to_string());
    }
    if cluster.view.procedure {
        return Some(String::from("an upgrade or a restore is not finished"));
    }
    if cluster.view.failover.is_some() {
        return Some(String::from("a switchover or failover is pending"));
    }
    let missing = cluster.facts().missing();
    let own = cluster.view.member(me).is_none().then_some(me);
    if let Some(name) = own.or(missing.first()) {
        return Some(format!("{name} is missing"));
    }
    if let Some(why) = wait::unhealthy(cluster) {
        return Some(why);
    }
    if let Some((name, _)) = cluster.members().find(|(_, record)| !record.is_running()) {
        return Some(format!("{name} is not running"));
    }
    // A standby that has just returned enters the quorum a moment later.
    let named = cluster.standbys();
    let named = named.filter(|(name, _)| cluster.view.sync.involves(name));
    let is_quorum = cluster.config.synchronous_mode == SyncMode::Quorum;
    (is_quorum && named.count() < confirmers(cluster).len().min(2))
        .then(|| String::from("a standby is not in the quorum yet"))
}

/// The standbys that the leader may choose to confirm commits.
fn confirmers(cluster: &Cluster) -> Vec<MemberName> {
    let (config, Some(leader)) = (&cluster.config, cluster.leader()) else {
        return Vec::new();
    };
    if config.standby_cluster.is_some() {
        return Vec::new();
    }
    let sites = Sites::of(&cluster.view, config, leader);
    let wanted = sites.map(|sites| sites.wanted_standbys(leader));
    let wanted = wanted.filter(|names| !names.is_empty());
    let able = cluster.standbys().filter(|(name, record)| match &wanted {
        Some(wanted) => wanted.contains(name),
        None => can_be_synchronous(record) && !Tags(record.tags.clone()).nofailover(),
    });
    able.map(|(name, _)| name.clone()).collect()
}

async fn etcd_unrest(cluster: &Cluster) -> Option<String> {
    let servers = match cluster.etcd().survey(ETCD_LIMIT).await {
        Ok(servers) => servers,
        Err(err) => return Some(format!("failed to {}", chain(&err))),
    };
    servers.iter().find_map(|server| {
        let problem = match &server.status {
            _ if server.is_learner => "is still joining",
            Ok(status) => status.alarms.first()?,
            Err(NoStatus::Denied) => return None,
            Err(NoStatus::Silent(_)) => "does not respond",
        };
        let mut names = [&server.name].into_iter().chain(&server.urls);
        let name = names
            .find(|name| !name.is_empty())
            .map_or("", String::as_str);
        Some(format!("etcd's member {name}: {problem}"))
    })
}

/// The clients of this host's proxies need those of the other hosts.
async fn proxy_unrest(session: &Session, cluster: &Cluster) -> Option<String> {
    let urls = cluster.contacts();
    let asked = session.ask_all(&cluster.scope, &urls, Some("garden/host"), QUESTION_LIMIT);
    asked.await.into_iter().find_map(|(name, response)| {
        let host = match response {
            // Patroni and older agents check no proxy. The latter respond with another document.
            Ok(_) if cluster.view.member(&name)?.capabilities.is_none() => return None,
            Ok(it) if it.status.is_success() => match it.json().map(|it| (Host::parse(&it), it)) {
                Ok((Some(host), _)) => host,
                Ok((None, document)) if document.get("host").is_none() => return None,
                _ => return Some(format!("the response of {name} cannot be read")),
            },
            Ok(it) => return Some(format!("{name} responds with status {}", it.status)),
            Err(_) => return Some(format!("the agent of {name} does not respond")),
        };
        host.logins.into_iter().find_map(|login| {
            let (address, error) = (login.address, login.error?);
            Some(format!("a login through {address} fails: {error}"))
        })
    })
}

/// What the healthy cluster would lack without this host.
pub async fn margin(cluster: &Cluster, me: &MemberName, units: &[Unit]) -> CtlResult<Margin> {
    let (config, leads) = (&cluster.config, cluster.leader() == Some(me));
    let Successors { fit, harms, .. } = Successors::of(cluster);
    let no_successor = fit.is_empty().then(|| {
        let texts = [vec![String::from("no standby can take over")], harms];
        texts.concat().join("; ")
    });
    let confirmers = confirmers(cluster);
    let is_strict = config.is_synchronous() && config.synchronous_mode_strict;
    let address = cluster
        .contacts()
        .get(me)
        .and_then(|url| host_and_port(url));
    let addresses = Vec::from_iter(address.map(|(address, _)| address));
    let runs_etcd = units.iter().any(|unit| unit.name == ETCD.name && unit.runs);
    // The host's etcd may be another unit, or have another address than its agent.
    let etcd_needs_host = cluster.etcd().depends_on(&addresses).await == Some(true)
        || (runs_etcd
            && peers::voters(&cluster.etcd().peers(ETCD_LIMIT).await?).count() < peers::FOUNDERS);
    Ok(Margin {
        leads,
        no_successor,
        is_alone: cluster.members().count() == 1,
        commits_need_host: is_strict && confirmers.len() == 1 && (leads || confirmers.contains(me)),
        etcd_needs_host,
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::args::Global;
    use garden_client::etcd::EtcdClient;
    use garden_report::rest::records;
    use proto::dcs::Keyspace;
    use serde_json::json;
    use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
    use tokio::net::TcpListener;

    /// The finding about a member that responds with status 200 and this body.
    async fn unrest(is_ours: bool, body: &str) -> Option<String> {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("bound");
        let address = listener.local_addr().expect("an address");
        let dir = tempfile::tempdir().expect("a directory");
        let file = format!("{}/patroni.yml", dir.path().display());
        let config = format!("scope: demo\netcd3:\n  host: {address}\n");
        std::fs::write(&file, config).expect("written");
        let session = Session::open(&Global::of_file(file.as_str())).expect("a session");
        let etcd = EtcdClient::open(&session.config().etcd, Keyspace::new("/service/", "demo"));
        let mut member = json!({"api_url": format!("http://{address}/patroni")});
        if is_ours {
            member["garden"] = json!({"protocol": 1, "record": true, "fence": true});
        }
        let keys = [("members/a", member.to_string())].into_iter();
        let texts = keys.map(|(key, text)| (key.into(), text.into()));
        let snapshot = records::snapshot(&texts.collect());
        let cluster = Cluster::new("demo", None, snapshot, etcd.expect("a client"));
        let response = format!(
            "HTTP/1.1 200 OK\r\nContent-Length: {}\r\n\r\n{body}",
            body.len()
        );
        tokio::spawn(async move {
            let (mut stream, _) = listener.accept().await.expect("accepted");
            let mut lines = BufReader::new(&mut stream).lines();
            while lines
                .next_line()
                .await
                .expect("read")
                .is_some_and(|line| !line.is_empty())
            {}
            stream
                .write_all(response.as_bytes())
                .await
                .expect("written");
        });
        proxy_unrest(&session, &cluster).await
    }

    #[tokio::test]
    async fn an_unreadable_response_is_no_proof_of_healthy_proxies() {
        for body in ["", "<html>", r#"{"host": {"logins": 1}}"#] {
            assert!(unrest(true, body).await.is_some(), "{body}");
            assert_eq!(unrest(false, body).await, None, "{body}");
        }
        // A current agent, and an older one.
        for body in [r#"{"host": {"logins": []}}"#, r#"{"state": "running"}"#] {
            assert_eq!(unrest(true, body).await, None, "{body}");
        }
    }
}
