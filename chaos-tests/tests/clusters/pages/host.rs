//! Runs the commands of a page on a test cluster, as if each node were a server that was installed as the pages say.
//! Paths, ports and `systemctl` are replaced.

use super::blocks::{self, Block, On};
use anyhow::{Context, Result, bail, ensure};
use chaos_tests::backups::Share;
use chaos_tests::binaries::server_account;
use chaos_tests::mixed::end_agent;
use chaos_tests::process::{self, Launch};
use chaos_tests::steps::SETTLE_LIMIT;
use chaos_tests::{Cluster, Member, http, wait};
use nix::sys::signal::Signal;
use std::collections::BTreeMap;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// Time limit for one block, which may make a base backup or restart all members.
const BLOCK_LIMIT: Duration = Duration::from_secs(300);
/// How often we look for a `systemctl` request of the script.
const LOOK: Duration = Duration::from_millis(20);

/// Time limit for asking an agent whether it runs.
const REST_LIMIT: Duration = Duration::from_secs(1);

/// Writes its arguments into a file and waits for the file with the response.
const SYSTEMCTL: &str = "#!/bin/sh
request=$REQUESTS/$$
echo \"$NODE $*\" > \"$request.new\" && mv \"$request.new\" \"$request\"
while [ ! -e \"$request.done\" ]; do sleep 0.05; done
exit \"$(cat \"$request.done\")\"
";

/// A cluster on which the commands of the pages run.
pub struct Host<'c> {
    /// The cluster.
    pub cluster: &'c Cluster,
    dir: PathBuf,
    /// The leader before the last change.
    old_leader: String,
    commands: u32,
    /// What the pages call `/mnt/backups`.
    _share: Share,
}

/// Wraps the script so that it reads `answers` from its standard input.
fn answered(script: &str, answers: &[String]) -> String {
    match answers.is_empty() {
        true => script.to_owned(),
        false => format!("{{\n{script}}} <<'END'\n{}\nEND\n", answers.join("\n")),
    }
}

impl<'c> Host<'c> {
    /// Creates a directory with replacements for commands that are not available here.
    pub fn new(cluster: &'c Cluster) -> Result<Self> {
        let dir = cluster.dir().join("pages");
        let (bin, requests) = (dir.join("bin"), dir.join("requests"));
        for made in [&bin, &requests] {
            std::fs::create_dir_all(made)?;
            std::fs::set_permissions(made, PermissionsExt::from_mode(0o1777))?;
        }
        let program = bin.join("systemctl");
        std::fs::write(&program, SYSTEMCTL)?;
        std::fs::set_permissions(&program, PermissionsExt::from_mode(0o755))?;
        Ok(Self {
            cluster,
            dir,
            old_leader: "node1".to_owned(),
            commands: 0,
            _share: Share::new(cluster, "pages/repository", 2000)?,
        })
    }

    /// Replaces the paths and addresses of the pages by those of this cluster.
    pub fn here(&self, text: &str, member: &Member) -> String {
        let ports = self.cluster.ports();
        let (dir, postgres) = (member.dir.display(), &self.cluster.binaries().postgres);
        let mut text = text
            .replace(
                "/etc/garden-agent/patroni.yml",
                &member.config.display().to_string(),
            )
            .replace("/etc/garden-agent/", &format!("{dir}/"))
            .replace(
                "/var/lib/postgresql/15/garden",
                &member.data_dir().display().to_string(),
            )
            .replace("/var/run/postgresql", &dir.to_string())
            .replace(
                "/usr/lib/postgresql/15/bin",
                &postgres.display().to_string(),
            )
            .replace(
                "/mnt/backups",
                &self
                    .cluster
                    .dir()
                    .join("pages/repository")
                    .display()
                    .to_string(),
            )
            .replace("/var/tmp/", &format!("{dir}/"))
            .replace(
                "10.0.0.1 port=5000",
                &format!("127.0.0.1 port={}", ports.writes),
            );
        for (index, member) in self.cluster.members().iter().enumerate() {
            text = text.replace(
                &format!("127.0.0.1:1800{}", index + 1),
                &format!("127.0.0.1:{}", member.rest_port),
            );
        }
        text
    }

    /// Waits until the cluster is healthy and makes node1 the leader, as in the examples on the pages.
    pub async fn ready(&self) -> Result<()> {
        let settled = self
            .cluster
            .steady(Duration::from_secs(1), SETTLE_LIMIT)
            .await?;
        if settled.leader != 0 {
            self.cluster
                .ctl_ok(&["switchover", "--candidate", "node1", "--force"])
                .await?;
            self.cluster.led_by(0).await?;
        }
        Ok(())
    }

    /// Runs a block, each part of it on the right node.
    pub async fn run(&mut self, block: &Block) -> Result<()> {
        println!("{}", block.place);
        for (on, script) in blocks::parts(&block.text) {
            if on == On::Settled {
                self.cluster.settle(SETTLE_LIMIT).await?;
            }
            let leader = self.leader().await;
            for node in self.nodes(&on, leader.as_deref()) {
                let member = self
                    .cluster
                    .members()
                    .iter()
                    .find(|member| member.name == node);
                let member = member.with_context(|| format!("there is no {node}"))?;
                let done = self
                    .script(&answered(&script, &block.answers), member)
                    .await;
                done.with_context(|| format!("{}, on {node}", block.place))?;
            }
            if let Some(leader) = leader
                && self.leader().await.is_some_and(|now| now != leader)
            {
                self.old_leader = leader;
            }
        }
        Ok(())
    }

    async fn leader(&self) -> Option<String> {
        for member in self.cluster.members() {
            if member.check("/leader").await == Some(200) {
                return Some(member.name.clone());
            }
        }
        None
    }

    fn nodes(&self, on: &On, leader: Option<&str>) -> Vec<String> {
        let all = self
            .cluster
            .members()
            .iter()
            .map(|member| member.name.clone());
        match on {
            On::Any | On::Settled => vec!["node1".to_owned()],
            On::Node(name) => vec![name.clone()],
            On::Each => all.collect(),
            On::EachStandby => all.filter(|name| Some(name.as_str()) != leader).collect(),
            On::Leader => leader.into_iter().map(str::to_owned).collect(),
            On::OldLeader => vec![self.old_leader.clone()],
        }
    }

    async fn script(&mut self, script: &str, member: &Member) -> Result<()> {
        self.commands += 1;
        let log = self.dir.join(format!("{}.out", self.commands));
        let script = self.here(script, member);
        let binaries = self.cluster.binaries();
        let beside = |program: &Path| {
            program
                .parent()
                .map(|dir| dir.display().to_string())
                .unwrap_or_default()
        };
        let path = [
            self.dir.join("bin").display().to_string(),
            beside(&binaries.ctl),
            binaries.postgres.display().to_string(),
            process::search_path(),
        ];
        let env = BTreeMap::from([
            ("PATH".to_owned(), path.join(":")),
            ("NODE".to_owned(), member.name.clone()),
            ("HOME".to_owned(), member.dir.display().to_string()),
            (
                "REQUESTS".to_owned(),
                self.dir.join("requests").display().to_string(),
            ),
            (
                "PATRONICTL_CONFIG_FILE".to_owned(),
                member.config.display().to_string(),
            ),
            (
                "PGPASSWORD".to_owned(),
                chaos_tests::template::SUPERUSER_PASSWORD.to_owned(),
            ),
        ]);
        let (cwd, user) = (member.dir.clone(), server_account()?);
        let said = script.clone();
        let task = tokio::task::spawn_blocking(move || {
            let launch = Launch {
                program: Path::new("/bin/bash"),
                args: vec!["-euo".into(), "pipefail".into(), "-c".into(), script.into()],
                env,
                cwd: &cwd,
                log: &log,
                user: user.as_ref(),
                network: None,
            };
            process::run(&launch, BLOCK_LIMIT)
        });
        while !task.is_finished() {
            self.serve().await?;
            tokio::time::sleep(LOOK).await;
        }
        let (status, output) = task.await.context("run the commands")??;
        ensure!(
            status.success(),
            "it ended with {status}:\n{said}\n{output}"
        );
        // A pipe hides the exit status, and patronictl exits with 0 after a refusal.
        let refused = output.contains(", details:") || output.contains("Failed:");
        ensure!(!refused, "refused:\n{said}\n{output}");
        Ok(())
    }

    /// Carries out the requests to `systemctl`.
    async fn serve(&self) -> Result<()> {
        for entry in std::fs::read_dir(self.dir.join("requests"))?.flatten() {
            let path = entry.path();
            if path.extension().is_some() || path.with_extension("done").exists() {
                continue;
            }
            let words = std::fs::read_to_string(&path)?;
            let done = self.systemd(words.trim()).await;
            if let Err(error) = &done {
                println!("systemctl {}: {error:#}", words.trim());
            }
            // Write another file first and rename it, so that the script never reads an unfinished response.
            let answer = path.with_extension("answer");
            std::fs::write(&answer, if done.is_ok() { "0" } else { "1" })?;
            std::fs::rename(&answer, path.with_extension("done"))?;
        }
        Ok(())
    }

    async fn systemd(&self, words: &str) -> Result<()> {
        let words: Vec<&str> = words.split(' ').collect();
        let [node, action, "garden-agent"] = words.as_slice() else {
            bail!("not understood");
        };
        let member = self
            .cluster
            .members()
            .iter()
            .find(|member| member.name == *node);
        let member = member.context("there is no such node")?;
        match *action {
            "stop" => end_agent(member).await,
            "start" => member.start(),
            "is-active" => member.agent().map(drop).context("the agent has exited"),
            "reload" => member.signal_agent(Signal::SIGHUP),
            "restart" => {
                end_agent(member).await?;
                member.start()?;
                // As with a unit of Type=notify, the start has finished when the agent responds.
                wait::until("the agent's answer", SETTLE_LIMIT, || async {
                    let answer = http::get(member.rest_port, "/liveness", REST_LIMIT).await;
                    match answer {
                        Ok(answer) if answer.status == 200 => Ok(()),
                        Ok(answer) => Err(format!("it is {}", answer.status)),
                        Err(error) => Err(format!("{error:#}")),
                    }
                })
                .await
            }
            _ => bail!("not understood"),
        }
    }
}
