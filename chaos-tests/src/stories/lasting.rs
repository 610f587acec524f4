//! The conditions that begin before the first event of a story, and last to its end.

use super::name_server::{self, ARCHIVE_HOST};
use super::stage::{Cast, POLL, Stage};
use super::story::{Lasting, Story};
use crate::process::{Launch, Process};
use crate::{Cluster, ports};
use anyhow::Result;
use nix::sys::signal::Signal;
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::Duration;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};
use tokio_postgres::{Client, Config, NoTls};

/// The time between the beginning of the conditions and the first event: more than `loop_wait` and `archive_timeout`.
const ONSET: Duration = Duration::from_secs(12);

/// How often the application has a request for each member.
const REQUESTS: Duration = Duration::from_millis(200);

/// The shell script that both commands of the archive run first. `restore_command` sets the variable `restores`.
pub fn archive_gate(cluster: &Cluster) -> PathBuf {
    cluster.dir().join("archive-gate")
}

/// The archive's and the name server's faults last while this file exists.
pub fn switch(cluster: &Cluster) -> PathBuf {
    cluster.dir().join("outage")
}

/// Prepares the neighbours, which still work, before the agents start.
pub fn prepare(cluster: &Cluster, story: &Story) -> Result<()> {
    let is_on = format!("[ -e {} ]", switch(cluster).display());
    let fail = "echo 'could not connect to the archive' >&2; exit 1";
    let line = |lasting: &Lasting| match lasting {
        Lasting::ArchiveSlow => format!("if {is_on}; then sleep 3; fi\n"),
        Lasting::ArchiveHangs => format!("while {is_on}; do sleep 2; done\n"),
        Lasting::RestoreHangs => format!("while [ $restores ] && {is_on}; do sleep 2; done\n"),
        Lasting::ArchiveTimesOut => format!("if {is_on}; then sleep 10; {fail}; fi\n"),
        Lasting::ArchiveFails => format!("if {is_on}; then {fail}; fi\n"),
        Lasting::NoDns => {
            format!("until getent hosts {ARCHIVE_HOST} >/dev/null; do sleep 1; done\n")
        }
        _ => String::new(),
    };
    let script: String = story.lasting.iter().map(line).collect();
    std::fs::write(archive_gate(cluster), script)?;
    if story.suffers(Lasting::NoDns) {
        name_server::start(cluster, switch(cluster))?;
    }
    Ok(())
}

/// The clients that the conditions have started.
#[derive(Default)]
pub struct Suffered {
    has_begun: bool,
    applications: JoinSet<()>,
    foreign: Option<Process>,
}

impl Suffered {
    /// Imposes the story's conditions, unless an earlier act has done so. Returns whether it has imposed any.
    pub async fn begin(&mut self, stage: &Stage, cast: Cast) -> Result<bool> {
        if stage.story.lasting.is_empty() || std::mem::replace(&mut self.has_begun, true) {
            return Ok(false);
        }
        if stage.story.suffers(Lasting::ClientsPileUp) {
            self.start_application(stage, cast).await?;
        }
        std::fs::write(switch(&stage.cluster), "")?;
        for lasting in &stage.story.lasting {
            match lasting {
                Lasting::LeaderAgentStopped => stage.stop_agent_for_good(cast.leader)?,
                Lasting::StandbyAgentStopped => stage.stop_agent_for_good(cast.spare)?,
                Lasting::ForeignStandby => self.foreign = Some(foreign_standby(stage, cast)?),
                _ => {}
            }
        }
        sleep(ONSET).await;
        Ok(true)
    }

    async fn start_application(&mut self, stage: &Stage, cast: Cast) -> Result<()> {
        // The standbys would log each refused row.
        let objects = "CREATE ROLE app LOGIN; ALTER ROLE app SET log_min_messages = fatal; \
                       CREATE TABLE piled (n int); GRANT ALL ON piled TO app";
        stage.member(cast.leader)?.sql(objects).await?;
        for member in stage.cluster.members() {
            self.applications.spawn(application(member.postgres_port));
        }
        Ok(())
    }

    /// Repairs the neighbours, as an operator would do first. Returns whether any was broken.
    pub fn end(&mut self, stage: &Stage) -> Result<bool> {
        if !self.has_begun {
            return Ok(false);
        }
        self.applications.abort_all();
        if let Some(foreign) = &mut self.foreign {
            nix::sys::signal::killpg(nix::unistd::Pid::from_raw(foreign.pid()), Signal::SIGKILL)?;
        }
        std::fs::remove_file(switch(&stage.cluster))?;
        stage.allow_all_agents();
        stage.boot_all()?;
        Ok(true)
    }
}

/// Starts a client that follows each primary, and confirms its WAL under the name of a standby.
fn foreign_standby(stage: &Stage, cast: Cast) -> Result<Process> {
    let cluster = &stage.cluster;
    let list = |of: fn(u16) -> String| {
        let all = cluster.members().iter().map(|one| of(one.postgres_port));
        all.collect::<Vec<_>>().join(",")
    };
    let server = format!(
        "host={} port={} user=replicator application_name={} target_session_attrs=primary connect_timeout=2",
        list(|port| ports::host(port).to_string()),
        list(|port| port.to_string()),
        stage.member(cast.spare)?.name,
    );
    // Its old WAL may have diverged from that of the next primary.
    let script = r#"while :; do rm -rf wal; mkdir wal; "$0" -d "$1" --synchronous --no-loop -D wal; sleep 2; done"#;
    let program = cluster.binaries().postgres.join("pg_receivewal");
    let dir = crate::builder::directory(cluster.dir(), "foreign", None)?;
    Process::spawn(&Launch {
        program: Path::new("/bin/sh"),
        args: vec!["-c".into(), script.into(), program.into(), server.into()],
        env: BTreeMap::new(),
        cwd: &dir,
        log: &dir.join("log"),
        user: None,
        network: None,
    })
}

/// A pool without a limit: it keeps one idle session, and opens another for each request that finds none.
async fn application(port: u16) {
    let (release, mut idle) = tokio::sync::mpsc::channel(1);
    let mut requests = JoinSet::new();
    loop {
        sleep(REQUESTS).await;
        while requests.try_join_next().is_some() {}
        let client = match idle.try_recv() {
            Ok(client) => Some(client),
            Err(_) => connect(port).await,
        };
        let Some(client) = client else {
            sleep(POLL).await;
            continue;
        };
        let release = release.clone();
        requests.spawn(async move {
            let done = client.batch_execute("INSERT INTO piled VALUES (1)").await;
            if !done.is_err_and(|error| error.as_db_error().is_none()) {
                // If another session is idle, this one is closed.
                let _ = release.try_send(client);
            }
        });
    }
}

async fn connect(port: u16) -> Option<Client> {
    let mut config = Config::new();
    config.host(ports::host(port).to_string()).port(port);
    config.user("app").dbname("postgres");
    let (client, connection) = timeout(POLL, config.connect(NoTls)).await.ok()?.ok()?;
    tokio::spawn(connection);
    Some(client)
}
