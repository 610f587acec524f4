//! A real Prometheus with the files that `gardenctl monitoring` writes.

use anyhow::{Context, Result, ensure};
use chaos_tests::process::{Launch, Process};
use chaos_tests::{Cluster, http, wait};
use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::time::Duration;

const PORT: u16 = 9090;
const REQUEST_LIMIT: Duration = Duration::from_secs(10);

/// Time limit for an alert with a `for` of up to two minutes, on a busy machine.
const LIMIT: Duration = Duration::from_secs(300);

/// The pause between two queries.
const POLL: Duration = Duration::from_secs(1);

/// The `garden.doctor_interval` of the test, a fifteenth of the default.
pub const DOCTOR_INTERVAL: u64 = 4;

pub struct Prometheus {
    dir: PathBuf,
    _process: Process,
}

impl Prometheus {
    /// Starts it with the written files. Only the interval of evaluations, which is the owner's setting, and the wait of
    /// `DoctorFails`, in proportion to [`DOCTOR_INTERVAL`], are changed.
    pub async fn start(cluster: &Cluster) -> Result<Self> {
        let program = std::env::var_os("GARDEN_PROMETHEUS");
        let program = program.context("GARDEN_PROMETHEUS must name Prometheus' program")?;
        let dir = cluster.dir().join("prometheus");
        let path = dir.to_str().context("the directory")?;
        cluster.ctl_ok(&["monitoring", "--directory", path]).await?;
        let config = dir.join("garden-prometheus.yml");
        edit(&config, |text| text + "global: {evaluation_interval: 2s}\n")?;
        edit(&dir.join("garden-alerts.yml"), |text| {
            text.replace("for: 10m", "for: 20s")
        })?;
        let launch = Launch {
            program: Path::new(&program),
            args: vec![
                format!("--config.file={}", config.display()).into(),
                format!("--storage.tsdb.path={path}/data").into(),
                format!("--web.listen-address=127.0.0.1:{PORT}").into(),
            ],
            env: BTreeMap::new(),
            cwd: &dir,
            log: &dir.join("prometheus.log"),
            user: None,
            network: None,
        };
        let _process = Process::spawn(&launch).context("start Prometheus")?;
        Ok(Self { dir, _process })
    }

    async fn api(&self, path: &str) -> Result<Value> {
        let answer = http::get(PORT, &format!("/api/v1/{path}"), REQUEST_LIMIT).await?;
        ensure!(answer.status == 200, "{path}: {}", answer.body);
        Ok(answer.json()?["data"].take())
    }

    /// The labels of each series that a query returns.
    pub async fn query(&self, query: &str) -> Result<Vec<Value>> {
        let encoded: String = query.bytes().map(|byte| format!("%{byte:02X}")).collect();
        let data = self.api(&format!("query?query={encoded}")).await?;
        let result = data["result"].as_array().context("a vector")?;
        Ok(result.iter().map(|one| one["metric"].clone()).collect())
    }

    /// Waits until a query returns this many series.
    pub async fn until(&self, query: &str, count: usize) -> Result<()> {
        let what = format!("{count} series of {query}");
        wait::until(&what, LIMIT, || async {
            let found = self.query(query).await.map_err(|err| format!("{err:#}"));
            if found.as_ref().is_ok_and(|found| found.len() == count) {
                return Ok(());
            }
            tokio::time::sleep(POLL).await;
            Err(format!("{found:?}"))
        })
        .await?;
        println!("{what}");
        Ok(())
    }

    /// Waits until this many alerts with this name and these further label matchers fire.
    pub async fn fires(&self, alert: &str, matchers: &str, count: usize) -> Result<()> {
        let query = format!("ALERTS{{alertstate='firing',alertname='{alert}',{matchers}}}");
        self.until(&query, count).await
    }

    /// The selectors of all loaded rules and of the dashboards. Fails if a rule cannot be evaluated.
    pub async fn selectors(&self) -> Result<BTreeSet<String>> {
        let (data, mut found) = (self.api("rules").await?, BTreeSet::new());
        for rule in items(&data["groups"]).flat_map(|group| items(&group["rules"])) {
            ensure!(rule["health"] != "err", "{rule}");
            found.extend(selectors(rule["query"].as_str().context("a query")?));
        }
        for file in ["garden-dashboard.json", "garden-dashboard-stack.json"] {
            let dashboard: Value = serde_json::from_slice(&std::fs::read(self.dir.join(file))?)?;
            for target in items(&dashboard["panels"]).flat_map(|panel| items(&panel["targets"])) {
                let query = target["expr"].as_str().context("a query")?;
                let query = query.replace("$scope", "garden");
                self.query(&query).await?;
                found.extend(selectors(&query));
            }
        }
        Ok(found)
    }
}

fn edit(file: &Path, change: impl FnOnce(String) -> String) -> Result<()> {
    let text = std::fs::read_to_string(file)?;
    Ok(std::fs::write(file, change(text))?)
}

fn items(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().into_iter().flatten()
}

/// Each name of a series in a query, with its label matchers.
fn selectors(mut query: &str) -> Vec<String> {
    const PREFIXES: [&str; 6] = ["patroni_", "garden_", "garden:", "haproxy_", "etcd_", "pg_"];
    let is_end = |c: char| !(c.is_ascii_alphanumeric() || c == '_' || c == ':');
    let mut found = Vec::new();
    while !query.is_empty() {
        let (name, rest) = query.split_at(query.find(is_end).unwrap_or(query.len()));
        let matchers = rest.find('}').filter(|_| rest.starts_with('{'));
        let end = name.len() + matchers.map_or(0, |end| end + 1);
        if name == "up" || PREFIXES.iter().any(|prefix| name.starts_with(prefix)) {
            found.push(query[..end].to_owned());
        }
        query = &query[end.max(1)..];
    }
    found
}
