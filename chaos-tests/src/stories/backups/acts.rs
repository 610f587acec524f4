//! Plays the acts of a story.

use super::damage;
use super::draw::Act;
use super::rows::Restored;
use super::stage::{self, Stage, labels};
use crate::Member;
use crate::backups::{self, LIMIT, archive_all, state_until};
use crate::procedures::{shell, whole};
use crate::template::SCOPE;
use crate::workload::TABLE;
use anyhow::{Context, Result, ensure};
use nix::sys::signal::Signal;
use serde_json::{Value, json};
use std::fs;
use std::path::PathBuf;
use std::time::{Duration, Instant};
use tokio::time::sleep;

/// How long the repository cannot be written.
const OUTAGE: Duration = Duration::from_secs(3);

/// Requests a backup, and returns the request's id.
async fn request(leader: &Member, kind: &str) -> Result<u64> {
    let body = json!({"kind": kind});
    let answer = leader.ask("POST", "/backup", Some(&body)).await?;
    ensure!(answer.status == 202, "POST /backup: {}", answer.body);
    answer.json()?["id"].as_u64().context("an id")
}

/// Waits until the backup has ended, with or without success, and returns the outcome.
async fn ended(leader: &Member, id: u64) -> Result<Value> {
    let has_ended = |state: &Value| state["last_backup_attempt"]["id"].as_u64() >= Some(id);
    let state = state_until(leader, "the end of the backup", has_ended).await?;
    Ok(state["last_backup_attempt"].clone())
}

async fn idle(leader: &Member) -> Result<Value> {
    let is_idle = |state: &Value| state["running"].is_null() && state["access"] == "writes";
    state_until(leader, "the end of all work", is_idle).await
}

impl Stage<'_> {
    pub async fn play(&mut self, act: Act) -> Result<()> {
        let cluster = self.cluster;
        let (leader, began) = (whole(cluster).await?, Instant::now());
        archive_all(leader).await?;
        let state = idle(leader).await?;
        match act {
            Act::Full => self.back_up(leader, "full").await?,
            Act::Incremental => self.back_up(leader, "incremental").await?,
            Act::LeaderLost | Act::AgentKilled => self.interrupt(leader, act).await?,
            Act::Switchover => drop(cluster.ctl_ok(&["switchover", "--force"]).await?),
            Act::Trial => self.verify().await?,
            Act::Restore => self.restore().await?,
            Act::BackupDamaged | Act::BackupDeleted => self.harm_backup(&state, act)?,
            Act::WalTruncated | Act::WalDeleted => self.harm_wal(act)?,
            Act::PageDamaged => self.harm_page(leader).await?,
            Act::RepositoryFull | Act::RepositoryReadOnly => self.outage(leader, act).await?,
            Act::KeepLowered => {
                let keep = json!({"garden": {"backup": {"keep": "1d"}}});
                cluster.patch(keep).await?;
            }
            Act::ClockStep => {
                let info = self.part("backup").join("backup.info");
                backups::age(leader, &info, &[self.random.i64(10..400); 32])?;
                // pgBackRest rounds the end of a backup to seconds.
                sleep(Duration::from_secs(1)).await;
                self.aged = Some(Instant::now());
                self.back_up(leader, "full").await?;
            }
            Act::SecondCluster => self.second_cluster().await?,
        }
        whole(cluster).await?;
        self.await_row().await?;
        match act.interrupts() {
            true => Ok(()),
            false => self.check_pause(began),
        }
    }

    fn part(&self, name: &str) -> PathBuf {
        backups::repository(self.cluster).join(name).join(SCOPE)
    }

    async fn back_up(&mut self, leader: &Member, kind: &str) -> Result<()> {
        let outcome = ended(leader, request(leader, kind).await?).await?;
        let label = outcome["backup"].as_str();
        // An incremental backup may have lost its base.
        let is_excused = self.is_harmed && kind != "full";
        ensure!(label.is_some() || is_excused, "no backup: {outcome}");
        if kind == "full" && !self.has_damaged_page {
            self.sound.extend(label.map(str::to_owned));
        }
        Ok(())
    }

    async fn interrupt(&mut self, leader: &Member, act: Act) -> Result<()> {
        let id = request(leader, "full").await?;
        sleep(Duration::from_millis(self.random.u64(..2500))).await;
        if act == Act::LeaderLost {
            leader.lose()?;
            self.cluster.settle(LIMIT).await?;
        } else {
            leader.signal_agent(Signal::SIGKILL)?;
            ensure!(leader.wait_agent(LIMIT), "the agent has not ended");
        }
        leader.start()?;
        ended(whole(self.cluster).await?, id).await.map(drop)
    }

    async fn restore(&mut self) -> Result<()> {
        // The target must lie after the end of the last backup, which is rounded to seconds.
        sleep(Duration::from_secs(1)).await;
        let target = Instant::now();
        sleep(Duration::from_secs(1)).await;
        self.end_era().await?;
        let (cluster, began, to) = (self.cluster, Instant::now(), self.wall(target)?.to_iso());
        let (status, printed) = cluster.ctl(&["restore", "--to", &to, "--force"]).await?;
        if status.success() {
            let ended = Instant::now();
            self.note_restore(Restored {
                target,
                began,
                ended,
            });
            cluster.ctl_ok(&["restore", "--finish", "--force"]).await?;
            self.has_damaged_page = false;
            self.before_restore.clone_from(&self.sound);
        } else {
            let sound = &self.sound;
            ensure!(sound.is_empty(), "{sound:?} are sound, but: {printed}");
            // This fails if the refusal has left nothing to undo.
            cluster.ctl(&["restore", "--back", "--force"]).await?;
        }
        self.begin_era().await
    }

    fn harm_backup(&mut self, state: &Value, act: Act) -> Result<()> {
        let mut all = labels(state);
        all.retain(|label| self.part("backup").join(label).exists());
        let Some(label) = self.random.choice(all) else {
            return Ok(());
        };
        self.is_harmed = true;
        // Among old backups, the others may have expired in favour of this one.
        let is_aged = self.aged.is_some();
        self.sound.retain(|sound| !is_aged && *sound != label);
        let dir = self.part("backup").join(label);
        if act == Act::BackupDeleted {
            return Ok(fs::remove_dir_all(dir)?);
        }
        let size = |file: &PathBuf| file.metadata().map_or(0, |meta| meta.len());
        let largest = backups::files(&dir).into_iter().max_by_key(size);
        let largest = largest.context("an empty backup")?;
        damage::garble(&largest, size(&largest) / 2)
    }

    fn harm_wal(&mut self, act: Act) -> Result<()> {
        let mut segments = backups::files(&self.part("archive"));
        // The name of a segment is followed by a dash and its checksum.
        segments.retain(|file| {
            let name = file.file_name().unwrap_or_default();
            name.as_encoded_bytes().get(24) == Some(&b'-')
        });
        let file = self.random.choice(segments).context("an empty archive")?;
        self.is_harmed = true;
        self.sound.clear();
        match act {
            Act::WalDeleted => Ok(fs::remove_file(file)?),
            _ => damage::truncate(&file),
        }
    }

    async fn harm_page(&mut self, leader: &Member) -> Result<()> {
        leader.sql("CHECKPOINT").await?;
        let file = leader.sql("SELECT pg_relation_filepath('ballast')").await?;
        let page = self.random.u64(..8);
        damage::garble(&leader.data_dir().join(file), page * 8192 + 4096)?;
        self.has_damaged_page = true;
        self.back_up(leader, "full").await
    }

    /// A backup and a segment meet a repository that cannot be written.
    async fn outage(&mut self, leader: &Member, act: Act) -> Result<()> {
        let dir = backups::repository(self.cluster);
        let chmod = |mode| shell(leader, &format!("chmod -R {mode} {}", dir.display()));
        match act {
            Act::RepositoryFull => drop(crate::disks::fill(&dir, self.random.u64(..1 << 20))?),
            _ => drop(chmod("a-w")?),
        }
        let id = request(leader, "full").await?;
        leader.sql("SELECT pg_switch_wal()").await?;
        sleep(OUTAGE).await;
        match act {
            Act::RepositoryFull => fs::remove_file(dir.join("filler"))?,
            _ => drop(chmod("u+w")?),
        }
        archive_all(leader).await?;
        ended(leader, id).await.map(drop)
    }

    async fn second_cluster(&self) -> Result<()> {
        if self.sound.is_empty() {
            return Ok(());
        }
        let copy = stage::builder(self.cluster.binaries().clone(), 1).prepare()?;
        let backup = json!({"repository": backups::repository(self.cluster)});
        let method = json!({"bootstrap": {"method": "backup"}, "garden": {"backup": backup}});
        let member = copy.member(0)?;
        member.edit(&method)?;
        let started = backups::start_with(&copy, &json!({"verify": "off"})).await;
        started.with_context(|| member.log_since(0))?;
        let insert = format!("INSERT INTO {TABLE} (writer, seq) VALUES (-1, 1)");
        member.sql(&insert).await?;
        let reads = |state: &Value| state["access"]["reads"].is_object();
        state_until(member, "only reads", reads).await?;
        // Its archiver gets a segment and the time to offer it, which the repository must not accept.
        member.sql("SELECT pg_switch_wal()").await?;
        sleep(Duration::from_secs(2)).await;
        Ok(())
    }
}
