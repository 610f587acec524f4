//! Brings a cluster of the released Patroni and one of garden-agent into the same states, and compares all their
//! answers.
//!
//! ```text
//!             ┌─▶ cluster of Patroni ──▶ Reply ─┐
//! the same ───┤                                 ├─▶ normal form ─▶ fields ─▶ differences, explained or not
//! steps       └─▶ cluster of ours ─────▶ Reply ─┘
//! ```
//!
//! Some values must differ between two clusters: ports, system identifiers, WAL positions and times. [`normal`]
//! replaces them with the same name in both. Everything else is compared as it is, including the order of keys.
//! [`explained`] lists the intended differences with their reasons. Any other difference makes the test fail.

pub mod explained;
pub mod normal;
pub mod probe;
pub mod requests;
pub mod situation;
pub mod stage;
pub mod table;

use crate::cluster::Cluster;
use crate::http;
use crate::ports::Ports;
use crate::{Binaries, Builder, Member, wait};
use anyhow::{Context, Result};
use probe::{Probe, Reply};
use serde_json::{Value, json};
use std::path::Path;
use std::time::{Duration, Instant};
use table::{Seen, Table};

/// Two responses may differ because the clusters are not equally fast. Only differences that last this long count.
const AGREE_LIMIT: Duration = Duration::from_secs(25);
/// The pause between two comparisons.
const AGREE_PAUSE: Duration = Duration::from_secs(1);
/// A first member leads a new cluster within this time.
const BOOTSTRAP_LIMIT: Duration = Duration::from_secs(180);
/// A new state is reached within this time. For some, a lease of 20 s has to expire.
pub const STATE_LIMIT: Duration = Duration::from_secs(90);
/// Time limit for a request for a document.
const DOCUMENT_LIMIT: Duration = Duration::from_secs(15);

/// The user of the REST API in both clusters.
pub const REST_USER: &str = "operator";
/// Its password.
pub const REST_PASSWORD: &str = "rest-secret";

/// A cluster of each program, with the same members.
#[derive(Debug)]
pub struct Pair {
    /// The released Patroni.
    pub theirs: Cluster,
    /// The cluster of garden-agent.
    pub ours: Cluster,
}

impl Pair {
    /// Starts both clusters, with `node1` first, so that it becomes the leader in both.
    ///
    /// # Errors
    /// When one of them does not start.
    pub async fn start(patroni: &Path) -> Result<Self> {
        let ours = Binaries::find()?;
        let mut theirs = ours.clone();
        theirs.agent = patroni.to_owned();
        theirs.ctl = patroni.with_file_name("patronictl");
        // Choose both blocks together. Each one still looks free until its cluster runs.
        let [one, other] = Ports::free_blocks()?;
        let theirs = prepare(theirs, one).context("Patroni")?;
        let ours = prepare(ours, other).context("ours")?;
        let pair = Self { theirs, ours };
        tokio::try_join!(begin(&pair.theirs), begin(&pair.ours))?;
        Ok(pair)
    }

    /// Runs an action on both clusters concurrently.
    ///
    /// # Errors
    /// When the action fails on either cluster.
    pub async fn each<'a, T, F>(&'a self, act: impl Fn(&'a Cluster) -> F) -> Result<(T, T)>
    where
        F: Future<Output = Result<T>>,
    {
        tokio::try_join!(
            async { act(&self.theirs).await.context("Patroni") },
            async { act(&self.ours).await.context("ours") }
        )
    }

    /// Waits until a document of a member satisfies the condition in both clusters.
    ///
    /// # Errors
    /// When the wait times out.
    pub async fn until(
        &self,
        (index, path): (usize, &str),
        what: &str,
        fits: impl Fn(&Value) -> bool,
    ) -> Result<()> {
        let (what, fits) = (format!("node{} {path}: {what}", index + 1), &fits);
        let what = &what;
        let wait = |cluster: &'_ Cluster| {
            let port = cluster.member(index).map(|member| member.rest_port);
            async move {
                let port = port?;
                wait::until(what, STATE_LIMIT, || async {
                    let answer = http::get(port, path, DOCUMENT_LIMIT).await;
                    let found = answer.and_then(|answer| answer.json());
                    match found {
                        Ok(found) if fits(&found) => Ok(()),
                        Ok(found) => Err(found.to_string()),
                        Err(error) => Err(format!("{error:#}")),
                    }
                })
                .await
            }
        };
        tokio::try_join!(
            async { wait(&self.theirs).await.context("Patroni") },
            async { wait(&self.ours).await.context("ours") }
        )?;
        Ok(())
    }

    /// Sends a request to a member of both clusters, which must both respond with this status.
    ///
    /// # Errors
    /// When one of them answers with another status.
    pub async fn order(&self, index: usize, probe: &Probe, status: u16) -> Result<()> {
        for cluster in [&self.theirs, &self.ours] {
            let reply = probe.send(cluster, index).await;
            anyhow::ensure!(reply.status() == status, "{probe}: {reply:?}");
        }
        Ok(())
    }

    /// Compares all responses in this state until they are equal or the time is over. Differences go into the table.
    pub async fn compare(
        &self,
        state: &str,
        members: &[usize],
        probes: &[Probe],
        table: &mut Table,
    ) {
        self.ask_both(state, (members, probes), AGREE_LIMIT, table)
            .await;
    }

    /// Compares the responses to a request that must not be sent twice.
    pub async fn compare_once(&self, state: &str, member: usize, probe: Probe, table: &mut Table) {
        self.ask_both(state, (&[member], &[probe]), Duration::ZERO, table)
            .await;
    }

    async fn ask_both(
        &self,
        state: &str,
        (members, probes): (&[usize], &[Probe]),
        patience: Duration,
        table: &mut Table,
    ) {
        let until = Instant::now() + patience;
        loop {
            let (theirs, ours) = tokio::join!(
                ask(&self.theirs, members, probes),
                ask(&self.ours, members, probes)
            );
            let seen = Seen::of(state, members, probes, &theirs, &ours);
            let open = seen.unexplained();
            if open == 0 || Instant::now() > until {
                println!("{state}: {} answers, {open} open differences", theirs.len());
                table.add(seen);
                return;
            }
            tokio::time::sleep(AGREE_PAUSE).await;
        }
    }

    /// Runs both control tools on both clusters. Their output and their exit status must be exactly equal.
    ///
    /// # Errors
    /// When a tool cannot be run.
    pub async fn tools(&self, state: &str, lines: &[&str], table: &mut Table) -> Result<()> {
        let released = &self.theirs.binaries().ctl;
        // Under the name `patronictl`, our tool prints Patroni's version.
        let ctl = &self.ours.dir().join("bin").join("patronictl");
        if !ctl.exists() {
            std::os::unix::fs::symlink(&self.ours.binaries().ctl, ctl).context("link gardenctl")?;
        }
        for (whose, cluster) in [("Patroni's", &self.theirs), ("our", &self.ours)] {
            for line in lines {
                let words: Vec<&str> = line.split(' ').collect();
                let what = format!("{state}: {line}, on {whose} cluster");
                // `gardenctl` queries the members for their positions. `patronictl` reads them from etcd, where they
                // lag by up to `loop_wait`.
                let until = Instant::now() + AGREE_LIMIT;
                loop {
                    let theirs = cluster.control(released, &words).await?;
                    let (status, output) = cluster.control(ctl, &words).await?;
                    let ours = without_notes(&output);
                    let seen =
                        Seen::of_tools(&what, (theirs.0.code(), &theirs.1), (status.code(), &ours));
                    if seen.unexplained() == 0 || Instant::now() > until {
                        table.add_tools(seen);
                        break;
                    }
                    tokio::time::sleep(AGREE_PAUSE).await;
                }
            }
        }
        Ok(())
    }
}

/// Removes the diagnostics and advice that `gardenctl` prints on standard error, which are not part of the table.
fn without_notes(output: &str) -> String {
    let lines = output.split_inclusive('\n');
    lines.filter(|line| !line.starts_with("Note: ")).collect()
}

/// All replies, ordered by member and then by request.
async fn ask(cluster: &Cluster, members: &[usize], probes: &[Probe]) -> Vec<Reply> {
    let mut replies = Vec::new();
    for member in members {
        for probe in probes {
            replies.push(probe.send(cluster, *member).await.normal(cluster));
        }
    }
    replies
}

fn prepare(binaries: Binaries, ports: Ports) -> Result<Cluster> {
    let builder = Builder::new(binaries)
        .quick()
        .etcds(1)
        .ports(ports)
        .prefix("garden-beside-");
    let builder = builder.configure(|settings| {
        settings.synchronous_mode = Value::Bool(false);
        // Patroni behaves like this by default. A new cluster of ours would add `auto_reinit` to its configuration.
        settings.dynamic = json!({"failsafe_mode": false, "garden": {"auto_reinit": false}});
        settings.local = json!({
            "restapi": {
                "authentication": {"username": REST_USER, "password": REST_PASSWORD},
                "http_extra_headers": {"X-Extra": "given"},
                "server_tokens": "productonly",
            },
            "postgresql": {
                // Longer than the test keeps a server in any one state.
                "pg_ctl_timeout": 300,
                "recovery_conf": {"restore_command": without_limit(HANG)},
            },
        });
    });
    let cluster = builder.prepare()?;
    edit(cluster.member(1)?, |node| {
        overlay(node, "/tags/clonefrom", json!(true))
    })?;
    edit(cluster.member(2)?, |node| {
        let tags = json!({
            "nofailover": true, "noloadbalance": true, "nosync": true,
            "replicatefrom": "node2", "zone": "east", "weight": 1.5,
        });
        overlay(node, "/tags", tags);
    })?;
    Ok(cluster)
}

/// The `restore_command` of all members. It never finds a file. While the file [`hang_file`] exists, it hangs, so that
/// a server that is starting does not accept connections yet.
const HANG: &str = "while [ -e ../hang ]; do sleep 0.2; done";

/// A `restore_command` that runs `script` and finds no file. It freezes garden-agent's wrapper meanwhile, which would
/// otherwise end the hang that a comparison needs.
fn without_limit(script: &str) -> String {
    format!(
        "grep -qa fetch-wal /proc/$PPID/cmdline && kill -STOP $PPID; {script}; kill -CONT $PPID; exit 1"
    )
}

/// The file that makes a member's server hang while it starts. PostgreSQL runs the command in its data directory.
pub fn hang_file(member: &Member) -> std::path::PathBuf {
    member.dir.join("hang")
}

/// Changes a member's file.
///
/// # Errors
/// When it cannot be read or written.
pub fn edit(member: &Member, change: impl FnOnce(&mut Value)) -> Result<()> {
    let text = std::fs::read_to_string(&member.config).context("read a node's file")?;
    let mut node: Value = serde_norway::from_str(&text).context("a node's file")?;
    change(&mut node);
    std::fs::write(&member.config, serde_norway::to_string(&node)?).context("write a node's file")
}

fn overlay(node: &mut Value, pointer: &str, value: Value) {
    if let Some(place) = node.pointer_mut(pointer) {
        *place = value;
    }
}

async fn begin(cluster: &Cluster) -> Result<()> {
    cluster.start_etcd().await?;
    for (index, member) in cluster.members().iter().enumerate() {
        member.start()?;
        let wanted = if index == 0 { "/primary" } else { "/health" };
        let what = format!("{} to answer {wanted}", member.name);
        let up = wait::until(&what, BOOTSTRAP_LIMIT, || async {
            match member.check(wanted).await {
                Some(200) => Ok(()),
                other => Err(format!("{other:?}")),
            }
        });
        up.await?;
    }
    cluster.settle(BOOTSTRAP_LIMIT).await.map(|_| ())
}
