//! The cluster of a story, and its machines.

use super::habits::{self, AGENT_USER, Habit};
use super::lasting;
use super::story::{Commits, Etcd, Lasting, Story};
use crate::netns::{Cut, Network};
use crate::ports::{self, Ports};
use crate::steps::BOOTSTRAP_LIMIT;
use crate::{Binaries, Builder, Cluster, Fault, Member, Settled, wait, workload};
use anyhow::{Context, Result};
use nix::sys::signal::Signal;
use serde_json::{Value, json};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};
use tokio::time::sleep;

/// After this time, a machine that shuts down kills what still runs.
const STOP_LIMIT: Duration = Duration::from_secs(30);

/// Many stories share the machine, so they check their clusters rarely.
pub const POLL: Duration = Duration::from_secs(1);

pub struct Stage {
    pub cluster: Cluster,
    pub network: Network,
    pub story: Story,
    /// The members whose agent stays stopped.
    without_agent: Mutex<Vec<usize>>,
}

/// The indexes of the members that an act concerns, by their roles at its beginning.
#[derive(Clone, Copy)]
pub struct Cast {
    pub leader: usize,
    pub standby: usize,
    /// Another standby, or the same if there is only one.
    pub spare: usize,
}

impl Cast {
    pub fn of(settled: &Settled) -> Result<Self> {
        let standby = settled.synchronous.first().or(settled.replicas.first());
        let standby = *standby.context("there is no standby")?;
        let spare = settled.replicas.iter().rfind(|other| **other != standby);
        Ok(Self {
            leader: settled.leader,
            standby,
            spare: spare.copied().unwrap_or(standby),
        })
    }

    /// The roles after an event that may have changed the leader.
    pub async fn after_event(mut self, stage: &Stage) -> Self {
        for (index, member) in stage.cluster.members().iter().enumerate() {
            if member.check("/primary").await == Some(200) {
                if self.standby == index {
                    self.standby = self.leader;
                }
                self.leader = index;
            }
        }
        self
    }
}

fn builder(story: &Story, binaries: Binaries) -> Builder {
    // Each script fails while a file of this name exists in the member's directory.
    let script = |file: &str| format!("/bin/sh -c '! test -e $HOME/{file}'");
    let callback = script("callbacks-fail");
    Builder::new(binaries).configure(|settings| {
        settings.synchronous_mode = match story.commits {
            Commits::Async => json!(false),
            Commits::On | Commits::Strict => json!(true),
            Commits::Quorum => json!("quorum"),
        };
        settings.dynamic = json!({
            "synchronous_mode_strict": story.commits == Commits::Strict,
            "postgresql": { "parameters": { "max_connections": 25 } },
        });
        settings.local = json!({
            "bootstrap": {
                "initdb": habits::initdb(None),
                "post_bootstrap": "psql -c 'SET synchronous_commit = local; CREATE USER postgres SUPERUSER'",
            },
            "postgresql": {
                "authentication": { "superuser": { "username": AGENT_USER } },
                "basebackup": { "checkpoint": "fast" },
                "parameters": { "shared_buffers": "8MB" },
                "pg_hba": habits::access_rules(&story.habits, true),
                "pre_promote": script("promotion-refused"),
                "callbacks": { "on_start": callback, "on_stop": callback, "on_role_change": callback },
            },
        });
    })
}

impl Stage {
    /// Starts a cluster with the default timing. The process must have its own network and mount namespaces.
    pub async fn start(story: &Story, binaries: Binaries) -> Result<Self> {
        let ports = Ports::block(31_000);
        let etcds = if story.etcd == Etcd::Apart { 1 } else { 3 };
        let network = Network::with_wires(&ports, story.members, etcds, story.wire)?;
        let mut builder = builder(story, binaries).members(story.members).etcds(etcds);
        if story.etcd == Etcd::OnMembers {
            for index in 0..etcds.min(story.members) {
                let host = ports::host(ports.rest + index);
                ports::place(ports.etcd + index, host);
                ports::place(ports.etcd_peer + index, host);
            }
            builder = builder.etcd_networks(network.namespaces());
        }
        let builder = builder.ports(ports).networks(network.namespaces());
        let cluster = builder.disks(true).prepare()?;
        // The clients connect to the members directly.
        cluster.haproxy().signal(Signal::SIGKILL)?;
        habits::adopt(&cluster, &story.habits)?;
        lasting::prepare(&cluster, story)?;
        cluster.start_etcd().await?;
        let stage = Self {
            cluster,
            network,
            story: story.clone(),
            without_agent: Mutex::default(),
        };
        stage.member(0)?.start()?;
        stage.cluster.settle(BOOTSTRAP_LIMIT).await?;
        stage.boot_all()?;
        let leader = stage.healthy(BOOTSTRAP_LIMIT).await?.leader;
        workload::create_table(stage.member(leader)?.postgres_port).await?;
        habits::live_in(&stage).await?;
        crate::wire::begin_losses();
        Ok(stage)
    }

    /// `postgresql.pg_hba` of these hosts.
    pub fn access_rules(&self, admits_agents: bool) -> Value {
        habits::access_rules(&self.story.habits, admits_agents)
    }

    pub fn member(&self, index: usize) -> Result<&Member> {
        self.cluster.member(index)
    }

    pub fn all(&self) -> Vec<usize> {
        (0..self.cluster.members().len()).collect()
    }

    fn without_agent(&self) -> MutexGuard<'_, Vec<usize>> {
        self.without_agent
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
    }

    /// Kills the agent. No boot starts it before [`Self::allow_all_agents`].
    pub fn stop_agent_for_good(&self, index: usize) -> Result<()> {
        self.without_agent().push(index);
        Fault::KillAgent(index).inject(&self.cluster)
    }

    pub fn allow_all_agents(&self) {
        self.without_agent().clear();
    }

    /// Waits until every member with an agent streams from one leader, and all that can be synchronous are.
    pub async fn healthy(&self, limit: Duration) -> Result<Settled> {
        wait::until("a healthy cluster", limit, || async {
            sleep(POLL).await;
            let settled = self.cluster.look().await?;
            if settled.replicas.len() + 1 + self.without_agent().len()
                < self.cluster.members().len()
            {
                return Err("an agent has exited".to_owned());
            }
            let is_tagged = self.story.has(Habit::Tags) && self.story.members > 2;
            let has_namesake = self.story.suffers(Lasting::ForeignStandby);
            let barred = usize::from(is_tagged) + usize::from(has_namesake);
            let voters = settled.replicas.len().saturating_sub(barred);
            if self.story.commits == Commits::Quorum && settled.synchronous.len() < voters {
                return Err("a standby is no voter".to_owned());
            }
            Ok(settled)
        })
        .await
    }

    fn etcd_on(&self, index: usize) -> Option<&crate::etcd::Etcd> {
        match self.story.etcd {
            Etcd::Apart => None,
            Etcd::OnMembers => self.cluster.etcds().get(index),
        }
    }

    /// The machines fall silent together, and lose their unsynced writes.
    pub fn cut_power(&self, machines: &[usize]) -> Result<()> {
        for index in machines {
            self.network.cut(*index, Cut::Link)?;
        }
        for index in machines {
            if let Some(etcd) = self.etcd_on(*index) {
                etcd.signal(Signal::SIGKILL)?;
                etcd.stop()?;
            }
            self.member(*index)?.lose()?;
        }
        machines
            .iter()
            .try_for_each(|index| self.member(*index)?.cut_power())
    }

    /// Shuts the machines down at once: on each one the agent, then a PostgreSQL that it has left running, then etcd.
    pub fn shut_down(&self, machines: &[usize]) -> Result<()> {
        for index in machines {
            self.member(*index)?.signal_agent(Signal::SIGTERM)?;
        }
        let end = Instant::now() + STOP_LIMIT;
        let shut_down_one = |index: usize| {
            let member = self.member(index)?;
            let has_stopped = member.wait_agent(end.saturating_duration_since(Instant::now()));
            if has_stopped && member.postmaster().is_some() {
                // What does not stop in time is killed below.
                let _ = self.cluster.pg_ctl(member, &["stop", "--timeout=10"]);
            }
            member.lose()?;
            self.etcd_on(index).map_or(Ok(()), |etcd| etcd.stop())?;
            self.network.cut(index, Cut::Link)
        };
        std::thread::scope(|scope| {
            let spawn = |index: &usize| {
                let index = *index;
                scope.spawn(move || shut_down_one(index))
            };
            let threads: Vec<_> = machines.iter().map(spawn).collect();
            threads
                .into_iter()
                .try_for_each(|thread| thread.join().ok().context("a shutdown has panicked")?)
        })
    }

    /// Starts whatever does not run on this machine.
    pub fn boot(&self, index: usize) -> Result<()> {
        self.network.reconnect(index)?;
        if let Some(etcd) = self.etcd_on(index).filter(|etcd| !etcd.running()) {
            etcd.start()?;
        }
        let member = self.member(index)?;
        match member.agent() {
            None if !self.without_agent().contains(&index) => member.start(),
            _ => Ok(()),
        }
    }

    pub fn boot_all(&self) -> Result<()> {
        self.all()
            .into_iter()
            .try_for_each(|index| self.boot(index))
    }
}

/// The arguments with which `pg_basebackup` reaches this member.
pub fn backup_source(member: &Member) -> String {
    let port = member.postgres_port;
    format!(
        "--dbname=host={} port={port} user=replicator",
        ports::host(port)
    )
}
