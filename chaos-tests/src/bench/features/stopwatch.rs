//! Times one line of [`super::lists`].

use crate::bench::Figures;
use crate::cluster::Cluster;
use crate::member::Member;
use crate::report::median;
use crate::steps::{REST, SETTLE_LIMIT};
use crate::template::SUPERUSER_PASSWORD;
use crate::{http, process};
use anyhow::{Context, Result, ensure};
use serde_json::Value;
use std::process::Command;
use std::time::{Duration, Instant};

/// A route responds so quickly that one request says little. A slow one is repeated only within [`REPEAT_FOR`].
const REPEATS: usize = 50;
const REPEAT_FOR: Duration = Duration::from_secs(1);

pub(super) struct Stopwatch<'a> {
    cluster: &'a Cluster,
    size: &'a str,
    figures: &'a mut Figures,
    new: u32,
    pub(super) leader: &'a Member,
    /// A synchronous one, because Patroni refuses other candidates.
    pub(super) standby: &'a Member,
}

impl<'a> Stopwatch<'a> {
    /// Waits until the cluster has settled, and finds out who has which role.
    pub(super) async fn settled(
        cluster: &'a Cluster,
        size: &'a str,
        figures: &'a mut Figures,
    ) -> Result<Self> {
        let leader = cluster.member(cluster.steady(REST, SETTLE_LIMIT).await?.leader)?;
        let is_current =
            |sync: &Value| sync["leader"] == leader.name && sync["sync_standby"].is_string();
        let sync = cluster.key_until("sync", "a standby", is_current).await?;
        let names = sync["sync_standby"].as_str().unwrap_or_default();
        let is_listed = |member: &&Member| names.split(',').any(|name| name == member.name);
        let standby = cluster.members().iter().find(is_listed);
        Ok(Self {
            cluster,
            size,
            figures,
            new: fastrand::u32(..),
            leader,
            standby: standby.context("no member is in /sync")?,
        })
    }

    fn note(&mut self, line: &str, millis: f64) {
        (self.figures).note(&format!("{line}, ms: {}", self.size), millis);
    }

    fn filled(&self, line: &str) -> String {
        line.replace("STANDBY", &self.standby.name)
            .replace("LEADER", &self.leader.name)
            .replace("NEW", &self.new.to_string())
            .replace("LATER", "2099-01-01T03:00:00+00:00")
            .replace("CONFIG", &self.leader.config.to_string_lossy())
    }

    /// The median of several requests.
    pub(super) async fn requests(&mut self, to: &Member, line: &str) -> Result<()> {
        let (began, mut times) = (Instant::now(), Vec::new());
        while times.len() < REPEATS && began.elapsed() < REPEAT_FOR {
            times.push(self.send(to, line).await?);
        }
        self.note(line, median(&times).context("no request")?);
        Ok(())
    }

    /// One request to the leader.
    pub(super) async fn request(&mut self, line: &str) -> Result<()> {
        let time = self.send(self.leader, line).await?;
        self.note(line, time);
        Ok(())
    }

    async fn send(&self, to: &Member, line: &str) -> Result<f64> {
        let filled = self.filled(line);
        let mut words = filled.splitn(3, ' ');
        let (method, path) = words.next().zip(words.next()).context("no path")?;
        let began = Instant::now();
        let answer = http::request(to.rest_port, method, path, words.next(), SETTLE_LIMIT).await?;
        let time = millis(began);
        ensure!(matches!(answer.status, 200 | 202), "{line}: {answer:?}");
        Ok(time)
    }

    /// Runs the control tool, and types `input`. [`Cluster::ctl`] polls for its end, which is too coarse here.
    pub(super) fn ctl(&mut self, line: &str, input: &str) -> Result<()> {
        let mut command = Command::new(&self.cluster.binaries().ctl);
        command.arg("-c").arg(&self.leader.config);
        self.run(command, line, input)
    }

    pub(super) fn agent(&mut self, line: &str) -> Result<()> {
        self.run(Command::new(&self.cluster.binaries().agent), line, "")
    }

    fn run(&mut self, mut command: Command, line: &str, input: &str) -> Result<()> {
        let home = self.cluster.dir().join("ctl");
        command.env("HOME", &home).current_dir(home);
        command.env("PGPASSWORD", SUPERUSER_PASSWORD);
        command.args(line.split(' ').map(|word| self.filled(word)));
        let (input, began) = (self.filled(input), Instant::now());
        let output = process::tool(command, &input).with_context(|| line.to_owned())?;
        self.note(line, millis(began));
        // `patronictl` exits with 0 after a refusal.
        let output = String::from_utf8_lossy(&output);
        let refusals = ["Failed: ", ", details: ", "No scheduled "];
        let is_refused = refusals.iter().any(|words| output.contains(words));
        ensure!(!is_refused, "{line}: {output}");
        Ok(())
    }
}

fn millis(since: Instant) -> f64 {
    since.elapsed().as_secs_f64() * 1e3
}
