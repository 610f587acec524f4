//! A cluster of one program on which the situations are created, and what an operator can do and see there.
//!
//! All members have scripts that misbehave while a certain file exists. So a test starts a situation by creating the
//! file, and ends it by removing the file:
//!
//! | file | |
//! |---|---|
//! | `nodeN/dead` | `restore_command` hangs for a minute, even if the file is removed meanwhile |
//! | `nodeN/data/global/stuck` | `restore_command` hangs while the file exists. A new copy of the data does not have it |
//! | `nodeN/slow` | `archive_command` hangs |
//! | `nodeN/archived` | the files that `archive_command` was called for |
//! | `ctl/refuse` | `pre_promote` fails on the first member that runs it, and only there |
//! | `ctl/refuse_all` | `pre_promote` fails everywhere |

use super::probe::{Probe, Reply};
use crate::binaries::server_account;
use crate::cluster::{Cluster, Settled};
use crate::member::Member;
use crate::steps::BOOTSTRAP_LIMIT;
use crate::workload::{self, Writer};
use crate::{Binaries, Builder, Fault, operate, store, wait};
use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

/// The pause between two rows of the writer. It may be long, because these tests measure seconds.
const PACE: Duration = Duration::from_millis(20);
/// If a cluster has not recovered within this time after a situation, it is replaced.
const HEAL_LIMIT: Duration = Duration::from_secs(60);
/// A cluster must have been unchanged for this long before a situation begins.
const REST: Duration = Duration::from_secs(2);
/// The callbacks that are recorded.
const EVENTS: [&str; 5] = [
    "on_start",
    "on_stop",
    "on_restart",
    "on_reload",
    "on_role_change",
];
const RESTORE: &str =
    "if [ -e ../dead ]; then sleep 60; fi; while [ -e global/stuck ]; do sleep 0.2; done";

/// A running cluster with a client that writes all the time.
#[derive(Debug)]
pub struct Stage {
    /// The cluster.
    pub cluster: Cluster,
    /// The client.
    pub writer: Writer,
}

/// The member that accepts writes after an event.
#[derive(Clone, Copy, Debug)]
pub struct Taken {
    /// The index of the member that took over.
    pub member: usize,
    /// The time from the event until the member accepted writes.
    pub after: Duration,
}

impl Stage {
    /// Starts three members with asynchronous replication and the shortest lease that Patroni allows.
    ///
    /// # Errors
    /// When they do not start.
    pub async fn start(binaries: Binaries) -> Result<Self> {
        let builder = Builder::new(binaries).quick().etcds(1);
        let builder = builder.prefix("garden-stage-").configure(|settings| {
            settings.synchronous_mode = Value::Bool(false);
            settings.dynamic = json!({"check_timeline": true, "failsafe_mode": false, "garden": {"auto_reinit": false}});
            settings.local = json!({"postgresql": {
                "recovery_conf": {"restore_command": super::without_limit(RESTORE)},
            }});
        });
        let cluster = builder.prepare()?;
        for member in cluster.members() {
            member.edit(&json!({"postgresql": scripts(&cluster, member)?}))?;
        }
        cluster.start_etcd().await?;
        for member in cluster.members() {
            member.start()?;
        }
        cluster.settle(BOOTSTRAP_LIMIT).await?;
        workload::create_table(cluster.ports().writes).await?;
        let writer = Writer::start_paced(1, cluster.ports().writes, PACE);
        Ok(Self { cluster, writer })
    }

    /// Waits until the cluster is healthy and does not change any more.
    ///
    /// # Errors
    /// When that takes too long.
    pub async fn rest(&self) -> Result<Settled> {
        let settled = self.cluster.steady(REST, HEAL_LIMIT).await?;
        self.writer
            .wait_ack_after(Instant::now(), HEAL_LIMIT)
            .await?;
        Ok(settled)
    }

    /// One member.
    ///
    /// # Errors
    /// When there is no such member.
    pub fn member(&self, index: usize) -> Result<&Member> {
        self.cluster.member(index)
    }

    /// A file in the directory that all members see.
    pub fn shared(&self, file: &str) -> PathBuf {
        self.cluster.dir().join("ctl").join(file)
    }

    /// Undoes everything that a situation has changed.
    ///
    /// # Errors
    /// When a member cannot be started or the configuration not be changed.
    pub async fn heal(&self) -> Result<()> {
        for file in ["refuse", "refuse_all", "refuser"] {
            remove(&self.shared(file));
        }
        Fault::ThawEtcd.inject(&self.cluster)?;
        for member in self.cluster.members() {
            let data = member.data_dir();
            // While a member is reinitialized, it has no data directory for a moment.
            let _ = std::fs::set_permissions(&data, PermissionsExt::from_mode(0o700));
            for file in [
                member.dir.join("dead"),
                member.dir.join("slow"),
                data.join("global/stuck"),
            ] {
                remove(&file);
            }
            if member.agent().is_none() {
                member.start()?;
            }
        }
        let usual = json!({
            "pause": null, "failsafe_mode": false, "synchronous_mode": false, "loop_wait": 2,
            "ttl": 20, "retry_timeout": 5, "garden": null,
            "slots": null, "standby_cluster": null, "primary_start_timeout": null, "maximum_lag_on_failover": 1_048_576,
        });
        wait::until("the usual configuration", operate::NOTICED, || async {
            let done = self.cluster.patch(usual.clone()).await;
            done.map_err(|error| format!("{error:#}"))
        })
        .await
    }

    /// Waits until another member than `old` accepts writes.
    pub async fn taken_over(&self, old: usize, from: Instant, limit: Duration) -> Option<Taken> {
        let old = self.member(old).ok()?.postgres_port;
        wait::until("another leader", limit, || async {
            let ledger = self.writer.ledger();
            let mut acks = ledger.acks.iter().skip_while(|ack| ack.at <= from);
            let first = acks.find(|ack| ack.server != old);
            first.copied().ok_or_else(String::new)
        })
        .await
        .ok()
        .and_then(|ack| {
            let mut members = self.cluster.members().iter();
            let member = members.position(|member| member.postgres_port == ack.server)?;
            Some(Taken {
                member,
                after: ack.at - from,
            })
        })
    }

    /// Sends a request. Returns the status, the text, and how long it took.
    pub async fn ask(&self, member: usize, path: &str, body: Value) -> String {
        let from = Instant::now();
        let probe = Probe::with("POST", path, &body.to_string());
        let answer = match probe.send(&self.cluster, member).await {
            Reply::Answer(answer) => format!("{} {}", answer.status, answer.body.trim()),
            Reply::Nothing => "no answer".to_owned(),
        };
        format!("{answer}, after {}", seconds(from.elapsed()))
    }

    /// The value of `/failover`.
    ///
    /// # Errors
    /// When etcd does not respond.
    pub async fn request_left(&self) -> Result<Option<String>> {
        let found = store::get(&self.cluster, "failover").await?;
        let found = found.map(|entry| entry.value);
        // Patroni empties the key, it does not delete it.
        Ok(found.filter(|text| !text.is_empty() && text != "{}"))
    }

    /// The callbacks of a member in their order, each as `event role`.
    pub fn callbacks(&self, member: usize) -> Vec<String> {
        let file = self.shared(&format!("node{}.callbacks", member + 1));
        let text = std::fs::read_to_string(file).unwrap_or_default();
        text.lines().map(str::to_owned).collect()
    }

    /// Creates a file that the servers may remove.
    ///
    /// # Errors
    /// When it cannot be written.
    pub fn lay(&self, file: &Path) -> Result<()> {
        std::fs::write(file, "").with_context(|| format!("write {}", file.display()))?;
        if let Some(user) = server_account()? {
            nix::unistd::chown(file, Some(user.uid), Some(user.gid))?;
        }
        Ok(())
    }
}

/// The lines that the agent has logged since its log had this many bytes. PostgreSQL writes to the same file, but its
/// times have a point before the milliseconds, and those of the agents a comma.
pub fn said(member: &Member, bytes: usize) -> Vec<String> {
    let log = member.log_since(bytes);
    let own = log.lines().filter(|line| line.get(19..20) == Some(","));
    own.map(str::to_owned).collect()
}

/// Removes a file if it exists.
pub fn remove(file: &Path) {
    let _ = std::fs::remove_file(file);
}

/// A duration in seconds, for the table.
pub fn seconds(duration: Duration) -> String {
    format!("{:.1} s", duration.as_secs_f64())
}

fn scripts(cluster: &Cluster, member: &Member) -> Result<Value> {
    let shared = cluster.dir().join("ctl");
    let (dir, name) = (shared.display(), &member.name);
    let told = format!("#!/bin/sh\necho \"$1 $2\" >>{dir}/{name}.callbacks\n");
    let asked = format!(
        "#!/bin/sh\ncd {dir}\n[ ! -e refuse_all ] || exit 1\n[ -e refuse ] || exit 0\n\
         ln -s {name} refuser 2>/dev/null\n[ \"$(readlink refuser)\" != {name} ]\n"
    );
    let mut paths = Vec::new();
    for (kind, text) in [("callback", told), ("pre_promote", asked)] {
        let path = shared.join(format!("{name}.{kind}.sh"));
        std::fs::write(&path, text)?;
        std::fs::set_permissions(&path, PermissionsExt::from_mode(0o755))?;
        paths.push(path.display().to_string());
    }
    let [callback, pre_promote] = paths.as_slice() else {
        anyhow::bail!("two scripts");
    };
    ensure!(!pre_promote.contains(' '), "a directory without spaces");
    let callbacks = EVENTS.map(|event| (event.to_owned(), json!(callback)));
    let callbacks: serde_json::Map<String, Value> = callbacks.into_iter().collect();
    // This only records the names of the files. The path is absolute, because an agent may also run the command, from
    // another directory.
    let own = member.dir.display();
    let archive = format!("while [ -e {own}/slow ]; do sleep 0.2; done; echo %f >>{own}/archived");
    Ok(json!({
        "pre_promote": pre_promote,
        "callbacks": callbacks,
        "parameters": {"archive_mode": "on", "archive_command": archive},
    }))
}
