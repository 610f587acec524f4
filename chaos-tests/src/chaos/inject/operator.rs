//! What operators do, with the control tool and by hand.

use super::{Fixture, Held, Who};
use crate::cluster::Cluster;
use crate::etcd_api;
use crate::process::{self, Launch};
use crate::session;
use crate::steps::SETTLE_LIMIT;
use crate::template::SCOPE;
use crate::wait;
use anyhow::{Context, Result, ensure};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use std::collections::BTreeMap;
use std::os::fd::AsRawFd;
use std::time::{Duration, Instant};

/// The largest number of sessions that is opened to use up all connections.
const SESSIONS_MAX: usize = 120;
/// Time limit for stopping PostgreSQL by hand.
const STOP_LIMIT: Duration = Duration::from_secs(60);
/// How long a member stays down in pause.
const PAUSE: Duration = Duration::from_secs(6);
/// How long an operator needs to notice a primary that cannot work.
const NOTICING: Duration = Duration::from_secs(5);
/// Time limit for the last leader to lead again after etcd was lost. It must wait for `ttl`, because another
/// member could
/// still hold a lease that the new etcd does not know, and then start its PostgreSQL.
const LOST_ETCD: Duration = Duration::from_secs(60);
/// Time limit for a member to become the leader after `gardenctl failover` has named it.
const NAMED: Duration = Duration::from_secs(20);
/// How often the failover is tried, because the member may just be restarting.
const NAMED_MAX: usize = 4;

/// Something that an operator does.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OperatorFault {
    /// A planned switchover.
    Switchover,
    /// Two switchovers at once, to different members.
    SwitchoverTwice,
    /// A switchover to a dead member, which must be refused.
    SwitchoverToDead,
    /// A switchover to a standby whose PostgreSQL is suspended.
    SwitchoverToStopped,
    /// A switchover while callbacks never end.
    SwitchoverHungCallback,
    /// A failover to a named standby, forced.
    ForcedFailover,
    /// A forced failover while the primary's postmaster is suspended.
    FailoverFromStopped,
    /// The cluster is paused (maintenance mode) until the fault ends.
    Pause,
    /// All standbys get the tag `nofailover`, until the cluster is repaired.
    NoFailover,
    /// The cluster is paused, the primary's postmaster is killed, and the cluster is resumed.
    PauseKillResume,
    /// The cluster is paused, the primary's node is lost, and the cluster is resumed.
    PauseLoseResume,
    /// `pg_promote()` on a standby.
    HandPromote,
    /// `pg_ctl stop -m fast` on the primary.
    HandStop,
    /// `ALTER SYSTEM SET synchronous_standby_names = ''` on the primary.
    HandSyncNames,
    /// A restart of the primary.
    Restart,
    /// A standby is reinitialized.
    Reinit,
    /// Replication becomes asynchronous, and then synchronous again.
    ModeChange,
    /// All connections of the primary are in use.
    ConnectionsGone,
}

impl OperatorFault {
    pub(super) async fn inject(self, scene: &mut Fixture<'_>) -> Result<()> {
        let cluster = scene.cluster;
        let leader = scene.member(Who::Primary)?.name.clone();
        let standby = scene.member(Who::Standby)?.name.clone();
        let switchover = ["switchover", SCOPE, "--leader", &leader, "--force"];
        match self {
            Self::Switchover => cluster.ctl_asks(&switchover).await.map(|_| ()),
            Self::SwitchoverTwice => twice(scene, &switchover).await,
            Self::SwitchoverToDead => to_dead(scene, &switchover, &standby).await,
            Self::SwitchoverToStopped => {
                let pids = process::below(&scene.member(Who::Standby)?.data_dir());
                super::stop(&pids)?;
                let to = [&switchover[..], &["--candidate", &standby]].concat();
                cluster.ctl(&to).await.map(|_| ())
            }
            Self::SwitchoverHungCallback => {
                let flag = cluster.dir().join(HANG);
                std::fs::write(&flag, "").context("make callbacks hang")?;
                scene.held.files.push(flag);
                cluster.ctl_asks(&switchover).await.map(|_| ())
            }
            Self::ForcedFailover => {
                let args = ["failover", SCOPE, "--candidate", &standby, "--force"];
                cluster.ctl_asks(&args).await.map(|_| ())
            }
            Self::FailoverFromStopped => from_stopped(scene).await,
            Self::Pause => pause(scene).await,
            Self::NoFailover => forbid_failover(scene).await,
            Self::PauseKillResume => {
                pause(scene).await?;
                let pid = scene.member(Who::Primary)?.postmaster();
                let pid = pid.context("no postmaster runs")?;
                kill(Pid::from_raw(pid), Signal::SIGKILL).context("send SIGKILL")?;
                tokio::time::sleep(PAUSE).await;
                resume(cluster, scene.held).await
            }
            Self::PauseLoseResume => {
                pause(scene).await?;
                scene.member(Who::Primary)?.lose()?;
                tokio::time::sleep(PAUSE).await;
                resume(cluster, scene.held).await
            }
            Self::HandPromote => {
                let query = "SELECT pg_promote(false)";
                run_sql(scene.member(Who::Standby)?.postgres_port, &[query]).await
            }
            Self::HandStop => hand_stop(scene).await,
            Self::HandSyncNames => {
                let set = "ALTER SYSTEM SET synchronous_standby_names = ''";
                let statements = [set, "SELECT pg_reload_conf()"];
                run_sql(scene.member(Who::Primary)?.postgres_port, &statements).await
            }
            Self::Restart => {
                let args = ["restart", SCOPE, &leader, "--force"];
                cluster.ctl_asks(&args).await.map(|_| ())
            }
            Self::Reinit => {
                let args = ["reinit", SCOPE, &standby, "--force"];
                cluster.ctl_asks(&args).await.map(|_| ())
            }
            Self::ModeChange => {
                scene.held.mode_changed = true;
                set_mode(cluster, "off").await
            }
            Self::ConnectionsGone => take_connections(scene).await,
        }
    }
}

/// Orders a failover from a primary that cannot work, once an operator could have noticed that.
pub(super) async fn order_failover(scene: &Fixture<'_>) -> Result<()> {
    tokio::time::sleep(NOTICING).await;
    let standby = &scene.member(Who::Standby)?.name;
    let args = ["failover", SCOPE, "--candidate", standby, "--force"];
    scene.cluster.ctl_asks(&args).await.map(|_| ())
}

/// While this file exists, the callbacks of all members hang.
pub(in crate::chaos) const HANG: &str = "callbacks-hang";

async fn from_stopped(scene: &Fixture<'_>) -> Result<()> {
    let postmaster = scene.member(Who::Primary)?.postmaster();
    super::stop(&[postmaster.context("no postmaster runs")?])?;
    order_failover(scene).await
}

async fn to_dead(scene: &mut Fixture<'_>, switchover: &[&str], standby: &str) -> Result<()> {
    scene.member(Who::Standby)?.lose()?;
    tokio::time::sleep(Duration::from_secs(1)).await;
    let to = [switchover, &["--candidate", standby]].concat();
    let (status, output) = scene.cluster.ctl(&to).await?;
    // The leader shows whether the switchover was refused. The tool may have stopped waiting before it had a response.
    ensure!(
        !status.success() || !output.is_empty(),
        "the control tool printed nothing"
    );
    Ok(())
}

async fn twice(scene: &Fixture<'_>, switchover: &[&str]) -> Result<()> {
    let mut asked = Vec::new();
    for index in &scene.now.replicas {
        asked.push(scene.cluster.member(*index)?.name.clone());
    }
    let [one, other] = asked.as_slice() else {
        anyhow::bail!("this fault needs two standbys");
    };
    let one = [switchover, &["--candidate", one]].concat();
    let other = [switchover, &["--candidate", other]].concat();
    let (one, other) = tokio::join!(scene.cluster.ctl_asks(&one), scene.cluster.ctl_asks(&other));
    one.or(other).map(drop)
}

pub(super) async fn pause(scene: &mut Fixture<'_>) -> Result<()> {
    scene.held.paused = true;
    let (status, output) = scene.cluster.ctl(&["pause", SCOPE, "--wait"]).await?;
    // Another fault may keep a member from confirming the pause.
    anyhow::ensure!(
        status.success() || output.contains(" members didn't "),
        "{output}"
    );
    Ok(())
}

async fn forbid_failover(scene: &mut Fixture<'_>) -> Result<()> {
    for index in &scene.now.replicas {
        scene.held.tagged.push(*index);
        set_nofailover(scene.cluster, *index, true).await?;
    }
    Ok(())
}

async fn set_nofailover(cluster: &Cluster, member: usize, value: bool) -> Result<()> {
    let change = serde_json::json!({"tags": {"nofailover": value}});
    cluster.member(member)?.reconfigure(&change).await
}

async fn resume(cluster: &Cluster, held: &mut Held) -> Result<()> {
    // Not with the control tool, because the pause must also end while the primary's agent is down.
    cluster.patch(serde_json::json!({ "pause": null })).await?;
    held.paused = false;
    Ok(())
}

async fn set_mode(cluster: &Cluster, mode: &str) -> Result<()> {
    let set = format!("synchronous_mode={mode}");
    cluster
        .ctl_ok(&["edit-config", SCOPE, "--set", &set, "--force"])
        .await?;
    Ok(())
}

/// Undoes what the operator had changed.
pub(super) async fn heal(cluster: &Cluster, held: &mut Held) -> Result<()> {
    for index in std::mem::take(&mut held.tagged) {
        set_nofailover(cluster, index, false).await?;
    }
    let end = Instant::now() + SETTLE_LIMIT;
    while held.paused {
        match resume(cluster, held).await {
            Err(error) if Instant::now() > end => return Err(error),
            _ => tokio::time::sleep(wait::POLL).await,
        }
    }
    if std::mem::take(&mut held.mode_changed) {
        let mode = match cluster.synchronous() {
            serde_json::Value::String(mode) => mode.clone(),
            other => other.to_string(),
        };
        set_mode(cluster, &mode).await?;
    }
    Ok(())
}

/// Does what `docs/how-to/recover-from-lost-etcd.md` says if the last leader is lost together with etcd (S23). No
/// member takes over by itself then, so the operator names the one with the most WAL.
pub(super) async fn name_the_best(cluster: &Cluster, held: &mut Held) -> Result<()> {
    if !std::mem::take(&mut held.etcd_wiped) {
        return Ok(());
    }
    let ports = super::etcd_ports(cluster);
    let key = format!("/service/{SCOPE}/initialize");
    let known = || async {
        let entry = etcd_api::get(&ports, &key).await;
        let entry = entry.map_err(|error| format!("{error:#}"))?;
        // The key is empty while a member bootstraps the cluster.
        let known = !entry.value.is_empty();
        known.then_some(()).ok_or("there is no leader".to_owned())
    };
    let mut limit = LOST_ETCD;
    for _ in 0..NAMED_MAX {
        if wait::until("the last primary to lead", limit, known)
            .await
            .is_ok()
        {
            return Ok(());
        }
        let best = most_wal(cluster).await;
        let best = best.context("no member reports its WAL position")?;
        println!("    etcd was lost with the last primary: manual failover to {best}");
        let args = ["failover", SCOPE, "--candidate", &best, "--force"];
        cluster.ctl(&args).await?;
        limit = NAMED;
    }
    wait::until("the failover candidate to become the leader", limit, known).await
}

/// The name of the member with the most WAL, by timeline first and then by position.
pub(super) async fn most_wal(cluster: &Cluster) -> Option<String> {
    let mut best = None;
    for member in cluster.members() {
        if let Some(status) = member.status().await {
            let has = (status.timeline, status.position, &member.name);
            best = best.max(status.position.is_some().then_some(has));
        }
    }
    best.map(|(_, _, name)| name.clone())
}

async fn run_sql(port: u16, statements: &[&str]) -> Result<()> {
    let client = session::client(port).await?;
    for statement in statements {
        let done = tokio::time::timeout(session::STATEMENT_LIMIT, client.batch_execute(statement));
        done.await
            .with_context(|| format!("{statement}: no answer"))?
            .with_context(|| (*statement).to_owned())?;
    }
    Ok(())
}

async fn take_connections(scene: &mut Fixture<'_>) -> Result<()> {
    let port = scene.member(Who::Primary)?.postgres_port;
    for _ in 0..SESSIONS_MAX {
        match session::client(port).await {
            Ok(client) => scene.held.sessions.push(client),
            Err(_) => return Ok(()),
        }
    }
    anyhow::bail!("{SESSIONS_MAX} sessions did not use up all connections")
}

async fn hand_stop(scene: &Fixture<'_>) -> Result<()> {
    let primary = scene.member(Who::Primary)?;
    let program = scene.cluster.binaries().postgres.join("pg_ctl");
    let (data, dir) = (primary.data_dir(), primary.dir.clone());
    let (user, network) = (primary.user.clone(), primary.network.clone());
    let task = tokio::task::spawn_blocking(move || {
        let log = dir.join("pg_ctl.log");
        let args = ["stop", "-m", "fast", "-w", "-D"].map(Into::into);
        let launch = Launch {
            program: &program,
            args: args.into_iter().chain([data.into_os_string()]).collect(),
            env: BTreeMap::new(),
            cwd: &dir,
            log: &log,
            user: user.as_ref(),
            network: network.as_ref().map(AsRawFd::as_raw_fd),
        };
        process::run(&launch, STOP_LIMIT)
    });
    let (status, output) = task.await.context("run pg_ctl")??;
    // The agent may have noticed the stop earlier than pg_ctl, and started PostgreSQL again.
    ensure!(status.success() || output.contains("stop"), "{output}");
    Ok(())
}
