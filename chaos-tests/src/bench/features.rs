//! The time of each command and route, on a usual cluster and on one with ten times as much of everything.

use super::{Figures, Part};
use crate::builder::Builder;
use crate::cluster::Cluster;
use crate::member::Member;
use crate::report::median;
use crate::steps::{REST, SETTLE_LIMIT};
use crate::template::{SCOPE, SUPERUSER_PASSWORD};
use crate::{http, process, wait};
use anyhow::{Context, Result, ensure};
use serde_json::{Map, Value, json};
use std::process::Command;
use std::time::Instant;

/// What the usual cluster has.
const DATABASES: usize = 10;
const TABLES: usize = 100;
const SLOTS: usize = 4;
const SETTINGS: usize = 10;
const EVENTS: usize = 3;

/// The factor and the name of each size.
const SIZES: [(usize, &str); 2] = [(1, "usual"), (10, "tenfold")];

/// A route responds so quickly that one request says little.
const REQUESTS_PER_ROUND: usize = 10;

/// Commands that `patronictl` has, too. `STANDBY` stands for a standby's name, and `NEW` for a new number.
const COMMANDS: [&str; 11] = [
    "list",
    "topology",
    "dsn",
    "history",
    "show-config",
    "version garden",
    "query --username postgres --dbname postgres --command select(1)",
    "edit-config --force --pg app.round=NEW",
    "reload garden --force",
    "pause --wait",
    "resume --wait",
];

/// The same, but the cluster must settle afterwards.
const OPERATIONS: [&str; 4] = [
    "restart garden STANDBY --force",
    "switchover --candidate STANDBY --force",
    "failover --candidate STANDBY --force",
    "reinit garden STANDBY --force --wait",
];

const OWN_COMMANDS: [&str; 7] = [
    "doctor",
    "explain",
    "events",
    "timeline",
    "lost",
    "monitoring",
    "roll --force",
];

const ROUTES: [&str; 9] = [
    "/primary",
    "/health",
    "/liveness",
    "/readiness",
    "/patroni",
    "/cluster",
    "/history",
    "/config",
    "/metrics",
];

const OWN_ROUTES: [&str; 13] = [
    "/backup",
    "/failsafe",
    "/garden",
    "/garden/archive",
    "/garden/journal",
    "/garden/logins",
    "/garden/lost",
    "/garden/profile",
    "/garden/records",
    "/garden/restart",
    "/garden/targets",
    "/garden/ui",
    "/openapi.json",
];

struct Bench<'a> {
    cluster: &'a Cluster,
    size: &'a str,
    figures: &'a mut Figures,
}

pub(super) async fn measure(builder: Builder, rounds: usize, figures: &mut Figures) -> Result<()> {
    let first = figures.rows.len();
    for (factor, size) in SIZES {
        let builder = builder.clone().configure(|it| it.dynamic = config(factor));
        let cluster = super::start(builder.without_backups(), Part::Features, figures.progress);
        let cluster = cluster.await?;
        fill(&cluster, factor).await?;
        let mut bench = Bench {
            cluster: &cluster,
            size,
            figures,
        };
        for _ in 0..rounds {
            bench.round().await?;
        }
        let agents = cluster.members().iter().filter_map(Member::agent);
        let peak = agents.filter_map(process::peak_mib).reduce(f64::max);
        bench.note("an agent's peak, MiB", peak.context("no agent runs")?);
    }
    note_growth(figures);
    figures.rows[first..].sort_by(|(a, _), (b, _)| a.cmp(b));
    Ok(())
}

fn config(factor: usize) -> Value {
    let slot = |n| (format!("slot_{n}"), json!({"type": "physical"}));
    let setting = |n| (format!("app.setting_{n}"), json!(n));
    let mut parameters: Map<_, _> = (0..SETTINGS * factor).map(setting).collect();
    parameters.insert("max_replication_slots".into(), json!(SLOTS * factor + 10));
    let slots: Map<_, _> = (0..SLOTS * factor).map(slot).collect();
    json!({"slots": slots, "postgresql": {"parameters": parameters}})
}

async fn fill(cluster: &Cluster, factor: usize) -> Result<()> {
    let leader = cluster.member(cluster.settle(SETTLE_LIMIT).await?.leader)?;
    for n in 0..DATABASES * factor {
        leader.sql(&format!("CREATE DATABASE app_{n}")).await?;
    }
    for n in 0..TABLES * factor {
        let sql = format!("CREATE TABLE table_{n} (id int PRIMARY KEY)");
        leader.sql(&sql).await?;
    }
    for n in 0..EVENTS * factor {
        let setting = format!("app.event={n}");
        let edit = ["edit-config", SCOPE, "--force", "--pg", &setting];
        cluster.ctl_ok(&edit).await?;
    }
    // One attempt has a time limit, which is too short for the files of a hundred databases on a slow disk.
    let checkpoint = || async {
        leader
            .sql("CHECKPOINT")
            .await
            .map_err(|err| err.to_string())
    };
    wait::until("a checkpoint", SETTLE_LIMIT, checkpoint).await?;
    cluster.steady(REST, SETTLE_LIMIT).await.map(drop)
}

fn note_growth(figures: &mut Figures) {
    let [usual, tenfold] = SIZES.map(|(_, size)| format!(": {size}"));
    for (row, values) in figures.rows.clone() {
        let Some(name) = row.strip_suffix(&usual) else {
            continue;
        };
        let large = median(figures.values(&format!("{name}{tenfold}")));
        if let Some((large, small)) = large.zip(median(&values)) {
            figures.note(&format!("{name}{tenfold} / usual"), large / small);
        }
    }
}

impl Bench<'_> {
    fn note(&mut self, name: &str, value: f64) {
        self.figures.note(&format!("{name}: {}", self.size), value);
    }

    async fn round(&mut self) -> Result<()> {
        let settled = self.cluster.steady(REST, SETTLE_LIMIT).await?;
        let leader = self.cluster.member(settled.leader)?;
        let ours = !self.cluster.binaries().is_patroni();
        for path in ROUTES.iter().chain(OWN_ROUTES.iter().filter(|_| ours)) {
            self.route(leader, path).await?;
        }
        for line in OWN_COMMANDS.iter().filter(|_| ours).chain(&COMMANDS) {
            self.command(line, "")?;
        }
        for line in OPERATIONS {
            self.cluster.steady(REST, SETTLE_LIMIT).await?;
            self.command(line, &self.synchronous_standby().await?)?;
        }
        Ok(())
    }

    /// Patroni refuses other candidates.
    async fn synchronous_standby(&self) -> Result<String> {
        let listed = |sync: &Value| sync["sync_standby"].is_string();
        let sync = self.cluster.key_until("sync", "a standby", listed).await?;
        let names = sync["sync_standby"].as_str().unwrap_or_default();
        Ok(names.split(',').next().unwrap_or_default().to_owned())
    }

    async fn route(&mut self, leader: &Member, path: &str) -> Result<()> {
        let mut times = Vec::new();
        for _ in 0..REQUESTS_PER_ROUND {
            let begin = Instant::now();
            let answer = http::get(leader.rest_port, path, SETTLE_LIMIT).await?;
            times.push(begin.elapsed().as_secs_f64() * 1e3);
            ensure!(answer.status == 200, "GET {path}: {answer:?}");
        }
        let time = median(&times).context("no request")?;
        self.note(&format!("GET {path}, ms"), time);
        Ok(())
    }

    /// [`Cluster::ctl`] polls for the end of the command, which is too coarse here.
    fn command(&mut self, line: &str, standby: &str) -> Result<()> {
        let filled = line.replace("STANDBY", standby);
        let filled = filled.replace("NEW", &fastrand::u32(..).to_string());
        let mut command = Command::new(&self.cluster.binaries().ctl);
        command.env("HOME", self.cluster.dir().join("ctl"));
        command.env("PGPASSWORD", SUPERUSER_PASSWORD);
        command.arg("-c").arg(&self.cluster.member(0)?.config);
        command.args(filled.split(' '));
        let begin = Instant::now();
        process::tool(command, "").with_context(|| line.to_owned())?;
        let time = begin.elapsed().as_secs_f64() * 1e3;
        let name = line.split(' ').next().unwrap_or(line);
        self.note(&format!("{name}, ms"), time);
        Ok(())
    }
}
