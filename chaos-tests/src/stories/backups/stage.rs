//! The cluster of a story, what is known about it, and the verdict at the end.

use super::draw::{Act, Story};
use super::rows::{self, Era, Restored, Row};
use crate::backups::{self, LIMIT, archive_all, state_until};
use crate::procedures::{shell, whole};
use crate::workload::{TABLE, create_table};
use crate::{Binaries, Builder, Cluster, Member, Writer, disks};
use anyhow::{Context, Result, ensure};
use proto::time::WallTime;
use serde_json::{Value, json};
use std::fs;
use std::os::unix::fs::{MetadataExt, chown};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant, SystemTime};

const PACE: Duration = Duration::from_millis(50);

/// A longer time between two rows is a pause. This leaves room for a busy machine.
const PAUSE_MAX: Duration = Duration::from_secs(5);

/// The size of the table `ballast`, which nobody reads or writes.
const BALLAST: u32 = 2000;

pub(super) struct Stage<'c> {
    pub cluster: &'c Cluster,
    pub random: fastrand::Rng,
    /// The same moment on both clocks.
    origin: (Instant, WallTime),
    writer: Option<Writer>,
    eras: Vec<Era>,
    /// The labels of full backups that are intact, as is all WAL after them. There may be more.
    pub sound: Vec<String>,
    /// Those of them that were made before the last restore. No restorable period reaches across a restore.
    pub before_restore: Vec<String>,
    /// The story has damaged the repository.
    pub is_harmed: bool,
    pub has_damaged_page: bool,
    /// When the dates of the backups were changed. They no longer say which backup precedes an earlier time.
    pub aged: Option<Instant>,
}

pub(super) fn builder(binaries: Binaries, members: u16) -> Builder {
    let builder = Builder::new(binaries).quick().etcds(1).members(members);
    builder.configure(|settings| {
        settings.synchronous_mode = json!("quorum");
        let initdb = json!([{"locale": "C"}, {"wal-segsize": "1"}, "data-checksums"]);
        settings.local = json!({"bootstrap": {"initdb": initdb}});
    })
}

pub(super) fn prepare(story: &Story, binaries: Binaries) -> Result<Cluster> {
    let cluster = builder(binaries, story.members).prepare()?;
    match story.acts.contains(&Act::RepositoryFull) {
        true => repository_on_disk(&cluster)?,
        false => backups::new_directory(&cluster, "repository")?,
    };
    Ok(cluster)
}

/// Creates the cluster's repository on a file system of its own, which can be full or hang.
///
/// # Errors
/// When the file system cannot be made; see [`disks`].
pub fn repository_on_disk(cluster: &Cluster) -> Result<PathBuf> {
    let dir = backups::new_directory(cluster, "repository")?;
    let owner = fs::metadata(&dir)?;
    disks::make(&dir)?;
    chown(&dir, Some(owner.uid()), Some(owner.gid()))?;
    fs::remove_dir(dir.join("lost+found"))?;
    Ok(dir)
}

/// Saves the agents' logs, their view of the backups, and the names of the repository's files.
pub(super) async fn keep_logs(cluster: &Cluster, dir: &Path) -> Result<()> {
    fs::create_dir_all(dir)?;
    for member in cluster.members() {
        let file = |end| dir.join(&member.name).with_extension(end);
        fs::write(file("log"), member.log_since(0))?;
        let state = member.document("/backup").await.unwrap_or_default();
        fs::write(file("json"), format!("{state:#}"))?;
    }
    let files = backups::files(&backups::repository(cluster));
    Ok(fs::write(dir.join("repository"), format!("{files:#?}"))?)
}

impl<'c> Stage<'c> {
    /// Creates the tables before the first backup, so that every restorable time has them.
    pub async fn start(cluster: &'c Cluster, seed: u64) -> Result<Self> {
        let dir = backups::repository(cluster);
        let off = json!({"repository": dir, "same_disk": true, "verify": "off", "full": "off", "incremental": "off"});
        backups::start_with(cluster, &off).await?;
        let leader = whole(cluster).await?;
        create_table(leader.postgres_port).await?;
        let ballast = format!("CREATE TABLE ballast AS SELECT generate_series(1, {BALLAST}) AS n");
        leader.sql(&ballast).await?;
        leader.sql("VACUUM (FREEZE, ANALYZE) ballast").await?;
        let since_1970 = SystemTime::UNIX_EPOCH.elapsed()?.as_millis();
        let mut stage = Self {
            cluster,
            random: fastrand::Rng::with_seed(!seed),
            origin: (Instant::now(), WallTime(since_1970.try_into()?)),
            writer: None,
            eras: Vec::new(),
            sound: Vec::new(),
            before_restore: Vec::new(),
            is_harmed: false,
            has_damaged_page: false,
            aged: None,
        };
        stage.begin_era().await?;
        let usual = json!({"garden": {"backup": {"full": null, "incremental": null}}});
        cluster.patch(usual).await?;
        let state = backups::await_backups(cluster, 1).await?;
        stage.sound.extend(labels(&state).into_iter().take(1));
        Ok(stage)
    }

    pub fn wall(&self, moment: Instant) -> Result<WallTime> {
        let millis = i64::try_from(moment.duration_since(self.origin.0).as_millis())?;
        Ok(WallTime(self.origin.1.0 + millis))
    }

    fn moment(&self, time: WallTime) -> Instant {
        let millis = u64::try_from(time.0 - self.origin.1.0).unwrap_or(0);
        self.origin.0 + Duration::from_millis(millis)
    }

    pub async fn begin_era(&mut self) -> Result<()> {
        let (number, port) = (self.eras.len().try_into()?, self.cluster.ports().writes);
        self.writer = Some(Writer::start_paced(number, port, PACE));
        self.await_row().await
    }

    pub async fn end_era(&mut self) -> Result<()> {
        let ledger = self.writer.take().context("no writer")?.stop().await;
        let restored = None;
        self.eras.push(Era { ledger, restored });
        Ok(())
    }

    pub fn note_restore(&mut self, restored: Restored) {
        if let Some(era) = self.eras.last_mut() {
            era.restored = Some(restored);
        }
    }

    pub async fn await_row(&self) -> Result<()> {
        let writer = self.writer.as_ref().context("no writer")?;
        writer.wait_ack_after(Instant::now(), LIMIT).await.map(drop)
    }

    pub fn check_pause(&self, since: Instant) -> Result<()> {
        let ledger = self.writer.as_ref().context("no writer")?.ledger();
        let pause = ledger.gap(since, Instant::now());
        ensure!(
            pause <= PAUSE_MAX,
            "writes have paused for {pause:.1?}: {}",
            ledger.last_error
        );
        Ok(())
    }

    /// Restores the first, the last and a random time of the range that the leader reports after a verification.
    pub async fn judge(mut self) -> Result<String> {
        let (leader, began) = (whole(self.cluster).await?, Instant::now());
        self.await_row().await?;
        archive_all(leader).await?;
        self.verify().await?;
        self.check_pause(began)?;
        self.end_era().await?;
        // The file system's clock, which dates the WAL, may lag.
        // The leader makes a backup after a restore, but the story may have harmed that one.
        let may_lack = self.is_harmed || self.has_damaged_page;
        let is_current =
            (self.sound.iter()).any(|label| !may_lack || !self.before_restore.contains(label));
        let due = match is_current {
            true => Some(self.wall(began)?.0 - 1000),
            false => (!self.sound.is_empty()).then_some(0),
        };
        let is_due =
            |state: &Value| state["running"].is_null() && state["restorable"]["to"].as_i64() >= due;
        let what = format!("a range, although the backups {:?} are sound", self.sound);
        let state = state_until(leader, &what, is_due).await?;
        if !is_current && !self.sound.is_empty() {
            // Even if each later backup is damaged, the latest state must be restorable.
            archive_all(leader).await?;
            let found = self.recover(leader, "latest")?;
            rows::compare(&self.eras, self.moment(self.wall(Instant::now())?), &found)?;
        }
        let end = |name: &str| state["restorable"][name].as_i64();
        let Some((from, to)) = end("from").zip(end("to")) else {
            return Ok("no range, and no backup is known to be sound".into());
        };
        let range = format!("{} to {}", WallTime(from).to_iso(), WallTime(to).to_iso());
        ensure!(from <= to, "false range {range}");
        if from == to {
            let found = self.recover(leader, "latest --accept-short")?;
            let before = self.moment(WallTime(from - 1000));
            rows::compare_earlier(&self.eras, before, &found)?;
            return Ok(format!("restored the {} rows of one backup", found.len()));
        }
        let aged = self.aged.map(|at| self.wall(at)).transpose()?;
        let from = aged.map_or(from, |at| from.max(at.0)).min(to);
        let (mut counts, mut faults) = (Vec::new(), Vec::new());
        let times = [
            ("first", from),
            ("random", self.random.i64(from..=to)),
            ("last", to),
        ];
        for (which, time) in times.map(|(which, time)| (which, WallTime(time))) {
            let compared = self.recover(leader, &time.to_iso()).and_then(|found| {
                counts.push(found.len());
                rows::compare(&self.eras, self.moment(time), &found)
            });
            let place = format!("the {which} time {}", time.to_iso());
            faults.extend(compared.err().map(|error| format!("{place}: {error:#}")));
        }
        ensure!(faults.is_empty(), "{range}\n{}", faults.join("\n"));
        Ok(format!("restored {counts:?} rows"))
    }

    /// Only damage excuses a failure.
    pub async fn verify(&self) -> Result<()> {
        let (status, printed) = self.cluster.ctl(&["backup", "verify"]).await?;
        let is_excused = self.is_harmed || self.has_damaged_page;
        ensure!(status.success() || is_excused, "verify fails: {printed}");
        Ok(())
    }

    fn recover(&self, member: &Member, to: &str) -> Result<Vec<Row>> {
        let query = format!(
            "SELECT 'rows=' || coalesce(string_agg(writer || ':' || seq, ' '), '') FROM {TABLE} \
             HAVING (SELECT count(DISTINCT n) FROM ballast) = {BALLAST}"
        );
        let agent = self.cluster.binaries().agent.display();
        let recover = format!(
            "rm -rf copy; TMPDIR=$PWD {agent} recover patroni.yml --into copy --to {to} --query \"{query}\""
        );
        let printed = shell(member, &recover).context("false range")?;
        let rows = printed.lines().find_map(|line| line.strip_prefix("rows="));
        let rows = rows.with_context(|| format!("wrong rows in ballast: {printed}"))?;
        let row = |text: &str| {
            let (writer, seq) = text.split_once(':').context("a row")?;
            Ok((writer.parse()?, seq.parse()?))
        };
        rows.split_whitespace().map(row).collect()
    }
}

/// The backups in a response to `GET /backup`, oldest first.
pub(super) fn labels(state: &Value) -> Vec<String> {
    let backups = state["backups"].as_array().into_iter().flatten();
    let labels = backups.filter_map(|backup| backup["label"].as_str());
    labels.map(str::to_owned).collect()
}
