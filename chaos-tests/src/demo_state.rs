//! The cluster that the demo has left running (`--keep`): how to connect to it, and how to break and restart its nodes.

use crate::binaries::{Binaries, server_account};
use crate::cluster::{Cluster, KEPT};
use crate::http;
use crate::process::{self, Launch, Process};
use crate::session;
use crate::steps::SETTLE_LIMIT;
use crate::template::{SUPERUSER, SUPERUSER_PASSWORD};
use crate::wait;
use anyhow::{Context, Result, bail, ensure};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use serde_json::Value;
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

/// The file in the cluster's directory that a shell reads.
const ENVIRONMENT: &str = "env";
/// Time limit for asking an agent whether it leads.
const REST_LIMIT: Duration = Duration::from_secs(1);

/// The variables for the commands of the tutorial: `gardenctl` in the path with its configuration, and the addresses of
/// HAProxy. There are no `PG*` variables, because an agent that is started from the same shell would inherit them.
pub fn environment(cluster: &Cluster) -> String {
    let (dir, ports) = (cluster.dir().display(), cluster.ports());
    let url =
        |port| format!("postgresql://{SUPERUSER}:{SUPERUSER_PASSWORD}@127.0.0.1:{port}/postgres");
    format!(
        "# For a shell: . {dir}/{ENVIRONMENT}\n\
         DIR='{dir}'\n\
         export PATH=\"$DIR/bin:$PATH\"\n\
         export PATRONICTL_CONFIG_FILE=\"$DIR/node1/patroni.yml\"\n\
         WRITES='{}'\n\
         READS='{}'\n",
        url(ports.writes),
        url(ports.reads)
    )
}

/// Leaves the cluster running, and returns a text that says how to use it.
///
/// # Errors
/// When its files cannot be written.
pub fn leave(cluster: Cluster) -> Result<String> {
    let file = cluster.dir().join(ENVIRONMENT);
    std::fs::write(&file, environment(&cluster)).context("write the environment for shells")?;
    let text = format!(
        "The cluster keeps running. In each terminal, first run:\n\n    \
             . {}\n\n\
         then, for example:\n\n    \
             gardenctl list                 show the members and their roles\n    \
             gardenctl switchover --force   make another node the leader\n    \
             psql \"$WRITES\"                 a session on the primary; \"$READS\": on a standby\n    \
             ./deploy/demo --crash          kill every process of the leader's node\n    \
             ./deploy/demo --start          start the killed node again\n    \
             ./deploy/demo --stop           stop and remove the cluster\n\n\
         Every agent serves the status page; that of node1 is at http://127.0.0.1:{}/garden/ui.\n\
         HAProxy's statistics are at http://127.0.0.1:{}/; the agents' logs are $DIR/node*/agent.log.\n",
        file.display(),
        cluster.ports().rest,
        cluster.ports().statistics
    );
    cluster.keep(&text)?;
    Ok(text)
}

/// A cluster that was left running.
#[derive(Debug)]
pub struct DemoState {
    dir: PathBuf,
}

/// One of its nodes, as its configuration describes it.
#[derive(Debug)]
struct Node {
    name: String,
    dir: PathBuf,
    rest_port: u16,
    postgres: PathBuf,
}

impl DemoState {
    /// Finds the cluster whose directory begins with `prefix`.
    ///
    /// # Errors
    /// When there is no such cluster, or more than one.
    pub fn find(prefix: &str) -> Result<Self> {
        let entries =
            std::fs::read_dir(std::env::temp_dir()).context("read the temporary directory")?;
        let named = entries.flatten().filter(|entry| {
            let name = entry.file_name();
            name.to_str().is_some_and(|name| name.starts_with(prefix))
        });
        let mut found: Vec<PathBuf> = named.map(|entry| entry.path()).collect();
        found.retain(|dir| dir.join(KEPT).is_file());
        match found.as_slice() {
            [dir] => Ok(Self { dir: dir.clone() }),
            [] => bail!(
                "no cluster is running; ./deploy/demo --keep starts one and leaves it running"
            ),
            [..] => bail!(
                "{} clusters are running; ./deploy/demo --stop stops them all",
                found.len()
            ),
        }
    }

    /// Waits until the cluster is healthy, kills every process of a node at once, and waits until HAProxy has a primary
    /// again. Returns what happened.
    ///
    /// # Errors
    /// When there is no such node, a process does not end, or no server accepts writes afterwards.
    pub async fn crash(&self, node: &str) -> Result<String> {
        // If the cluster does not become healthy, the node is killed all the same.
        let _ = self.settled().await;
        let node = self.node(node).await?;
        // Kill the agent first, then its guardian, so that neither can react to the end of the other processes.
        for pid in node.agents(false).into_iter().chain(node.agents(true)) {
            // The process may have ended with the one before it.
            let _ = kill(Pid::from_raw(pid), Signal::SIGKILL);
        }
        let since = Instant::now();
        let left = process::sweep(&node.dir);
        ensure!(
            left.is_empty(),
            "processes {left:?} of {} did not exit",
            node.name
        );
        let port = self.writes()?;
        wait::until("a primary behind HAProxy", SETTLE_LIMIT, || async {
            let client = session::client(port).await;
            let answer = match &client {
                Ok(client) => client.simple_query("SELECT 1").await.map_err(Into::into),
                Err(error) => Err(anyhow::anyhow!("{error:#}")),
            };
            answer.map_err(|error| format!("{error:#}"))
        })
        .await?;
        Ok(format!(
            "every process of {} was killed; writes work again after {:.1} s",
            node.name,
            since.elapsed().as_secs_f64()
        ))
    }

    /// Kills only the agent of a node. Returns what happened.
    ///
    /// # Errors
    /// When there is no such node, or it has no agent.
    pub async fn kill_agent(&self, node: &str) -> Result<String> {
        let node = self.node(node).await?;
        let agents = node.agents(false);
        ensure!(
            !agents.is_empty(),
            "the agent of {} is not running",
            node.name
        );
        for pid in agents {
            kill(Pid::from_raw(pid), Signal::SIGKILL).with_context(|| format!("end {pid}"))?;
        }
        Ok(format!(
            "the agent of {} was killed, but not its PostgreSQL",
            node.name
        ))
    }

    /// Starts the agents that are not running, and waits until the cluster is healthy. Returns the names of the nodes
    /// that were started.
    ///
    /// # Errors
    /// When an agent cannot be started, or its member does not rejoin.
    pub async fn start(&self) -> Result<Vec<String>> {
        let mut nodes = self.nodes()?;
        nodes.retain(|node| node.agents(false).is_empty());
        for node in &nodes {
            node.start(&self.dir.join("bin/garden-agent"))?;
        }
        self.settled().await?;
        Ok(nodes.into_iter().map(|node| node.name).collect())
    }

    /// Waits until one member leads, all others with a running agent stream from it, and one of them is synchronous.
    async fn settled(&self) -> Result<()> {
        let seconds = SETTLE_LIMIT.as_secs();
        eprintln!("waiting up to {seconds} s until the cluster is healthy");
        let mut nodes = self.nodes()?;
        nodes.retain(|node| !node.agents(false).is_empty());
        wait::until("a leader with streaming standbys", SETTLE_LIMIT, || async {
            if are_paused(&nodes).await {
                eprintln!("the cluster is paused, so it repairs nothing until `gardenctl resume`");
                return Ok(());
            }
            let Some(leader) = leader_of(&nodes).await else {
                return Err("there is no leader".to_owned());
            };
            let answer = http::get(leader.rest_port, "/cluster", REST_LIMIT).await;
            let document = answer.and_then(|answer| answer.json());
            let document = document.map_err(|error| format!("{error:#}"))?;
            let members = document.get("members").and_then(Value::as_array);
            let members: Vec<&Value> = members.into_iter().flatten().collect();
            let text = |member: &Value, key: &str| {
                let value = member.get(key).and_then(Value::as_str);
                value.unwrap_or_default().to_owned()
            };
            for node in &nodes {
                let member = members
                    .iter()
                    .find(|member| text(member, "name") == node.name);
                let state = member
                    .map(|member| text(member, "state"))
                    .unwrap_or_default();
                let wanted = if node.name == leader.name {
                    "running"
                } else {
                    "streaming"
                };
                if state != wanted {
                    return Err(format!("{} is {state:?}, not {wanted}", node.name));
                }
            }
            let synchronous = |member: &&Value| text(member, "role").ends_with("_standby");
            match nodes.len() == 1 || members.iter().any(synchronous) {
                true => Ok(()),
                false => Err("no standby is synchronous".to_owned()),
            }
        })
        .await
    }

    /// HAProxy's port for writes, from the file for shells.
    fn writes(&self) -> Result<u16> {
        let text = std::fs::read_to_string(self.dir.join(ENVIRONMENT));
        let text = text.context("read the environment for shells")?;
        let line = text.lines().find_map(|line| line.strip_prefix("WRITES="));
        let port = line.and_then(|url| url.rsplit([':', '/']).nth(1)?.parse().ok());
        port.context("there is no port in WRITES")
    }

    fn nodes(&self) -> Result<Vec<Node>> {
        let entries = std::fs::read_dir(&self.dir).context("read the cluster's directory")?;
        let mut dirs: Vec<PathBuf> = entries.flatten().map(|entry| entry.path()).collect();
        dirs.retain(|dir| dir.join("patroni.yml").is_file());
        dirs.sort();
        dirs.iter().map(|dir| Node::read(dir)).collect()
    }

    /// The node with this name. `leader` means the current leader.
    async fn node(&self, name: &str) -> Result<Node> {
        let nodes = self.nodes()?;
        let name = match name {
            "leader" => match leader_of(&nodes).await {
                Some(leader) => leader.name.clone(),
                None => bail!("there is no leader; name a node, for example node1"),
            },
            name => name.to_owned(),
        };
        let found = nodes.into_iter().find(|node| node.name == name);
        found.with_context(|| format!("there is no {name}; the nodes are node1, node2 and node3"))
    }
}

/// Whether all these agents respond, and know of a pause.
async fn are_paused(nodes: &[Node]) -> bool {
    for node in nodes {
        let answer = http::get(node.rest_port, "/patroni", REST_LIMIT).await;
        let status = answer.and_then(|answer| answer.json()).unwrap_or_default();
        if status.get("pause") != Some(&Value::Bool(true)) {
            return false;
        }
    }
    !nodes.is_empty()
}

async fn leader_of(nodes: &[Node]) -> Option<&Node> {
    for node in nodes {
        if node.leads().await {
            return Some(node);
        }
    }
    None
}

impl Node {
    fn read(dir: &Path) -> Result<Self> {
        let text =
            std::fs::read_to_string(dir.join("patroni.yml")).context("read a node's file")?;
        let yaml: Value = serde_norway::from_str(&text).context("a node's file is not YAML")?;
        let text = |key: &str| {
            let value = yaml.pointer(key).and_then(Value::as_str);
            value.with_context(|| format!("a node's file has no {key}"))
        };
        let port = text("/restapi/listen")?
            .rsplit(':')
            .next()
            .unwrap_or_default();
        Ok(Self {
            name: text("/name")?.to_owned(),
            dir: dir.to_owned(),
            rest_port: port.parse().context("the port of the REST API")?,
            postgres: text("/postgresql/bin_dir")?.into(),
        })
    }

    async fn leads(&self) -> bool {
        let answer = http::get(self.rest_port, "/leader", REST_LIMIT).await;
        answer.is_ok_and(|answer| answer.status == 200)
    }

    /// The processes of its agent, or, with `guardian`, those of its guardian.
    fn agents(&self, guardian: bool) -> Vec<i32> {
        let mut found = process::below(&self.dir);
        found.retain(|pid| {
            let arguments = process::arguments(*pid);
            let program = arguments
                .first()
                .is_some_and(|word| word.ends_with("garden-agent"));
            program && arguments.iter().any(|word| word == "guardian") == guardian
        });
        found
    }

    fn start(&self, agent: &Path) -> Result<()> {
        let mut env = BTreeMap::from([("HOME".to_owned(), self.dir.display().to_string())]);
        if let Some(libraries) = Binaries::libraries_beside(&self.postgres) {
            env.insert(
                "LD_LIBRARY_PATH".to_owned(),
                libraries.display().to_string(),
            );
        }
        let user = server_account()?;
        let launch = Launch {
            program: agent,
            args: vec![self.dir.join("patroni.yml").into()],
            env,
            cwd: &self.dir,
            log: &self.dir.join("agent.log"),
            user: user.as_ref(),
            network: None,
        };
        Process::spawn(&launch).with_context(|| format!("start {}", self.name))?;
        Ok(())
    }
}
