//! Gathers the facts and executes the steps with which [`garden_backup::ownership`] settles whether this cluster writes
//! to its repository.

use super::copy::path_option;
use super::{Repository, blocking, notes, read};
use crate::postgres::pgdata::unarchived::Unarchived;
use crate::postgres::pgdata::{controldata, history};
use crate::postgres::{PgContext, connect};
use anyhow::{Context, Result, anyhow, bail};
use garden_backup::Access;
use garden_backup::ownership::gate::PERMIT;
use garden_backup::ownership::{
    Change, Disk, Facts, Keys, Primary, Read, Refusal, Settings, Step, Task, next,
};
use garden_client::etcd::EtcdClient;
use garden_config::layout::BACKUP_TOKEN_FILE;
use proto::archive::{Ledger, WalFile};
use proto::dcs::txn::TxnOutcome;
use proto::dcs::{ClusterView, Compare, Key, Op, Txn};
use proto::ids::SystemId;
use proto::time::WallTime;
use proto::wal::{Lsn, Timeline, TimelineHistory};
use std::collections::BTreeMap;
use std::os::unix::fs::MetadataExt;
use std::time::Duration;
use tokio_util::sync::CancellationToken;

const LIMIT: Duration = Duration::from_secs(10);

/// The insert position never lies on the border of two segments.
const SEGMENT: &str = "SELECT pg_catalog.pg_walfile_name(pg_catalog.pg_current_wal_insert_lsn())";

fn now() -> WallTime {
    WallTime(jiff::Timestamp::now().as_millisecond())
}

fn random() -> String {
    format!("{:016x}{:016x}", fastrand::u64(..), now().0)
}

/// What one round of a member works with.
struct Round<'a> {
    repository: &'a Repository,
    ctx: &'a PgContext,
    etcd: &'a EtcdClient,
    cancel: &'a CancellationToken,
}

impl Repository {
    /// For the primary: prepares the stanza, and makes the cluster the writer unless another one is. With `take_over`,
    /// it replaces that cluster, or starts again in a repository that has lost its content.
    ///
    /// # Errors
    /// When the repository cannot be used. PostgreSQL then keeps its WAL.
    pub async fn claim(
        &self,
        ctx: &PgContext,
        etcd: &EtcdClient,
        take_over: bool,
        cancel: &CancellationToken,
    ) -> Result<Access> {
        let task = match take_over {
            true => Task::TakeOver,
            false => Task::Lead,
        };
        self.round(task, ctx, etcd, cancel).await
    }

    /// For every other member: stores the cluster's token, so that it can archive right after a promotion, and checks
    /// that it sees the leader's repository.
    ///
    /// # Errors
    /// When this member could not use the repository.
    pub async fn follow(
        &self,
        ctx: &PgContext,
        etcd: &EtcdClient,
        cancel: &CancellationToken,
    ) -> Result<Access> {
        self.round(Task::Follow, ctx, etcd, cancel).await
    }

    async fn round(
        &self,
        task: Task,
        ctx: &PgContext,
        etcd: &EtcdClient,
        cancel: &CancellationToken,
    ) -> Result<Access> {
        let round = Round {
            repository: self,
            ctx,
            etcd,
            cancel,
        };
        cancel
            .run_until_cancelled(round.run(task))
            .await
            .context("cancelled")?
    }

    /// What the operator changes to move to another repository.
    pub(super) fn place(&self) -> String {
        let endpoint = self.settings.s3.endpoint.as_deref().unwrap_or_default();
        format!("{} {} {endpoint}", self.location, self.stanza)
    }
}

impl Round<'_> {
    async fn run(&self, task: Task) -> Result<Access> {
        let config = self.ctx.config();
        let local = &config.overrides.local;
        let settings = Settings {
            scope: config.scope.clone(),
            place: self.repository.place(),
            is_local: local.iter().any(|key| key == "garden.backup.repository"),
            is_standby_cluster: self.ctx.cluster().standby_cluster.is_some(),
        };
        let mut facts = Facts::new(task, settings, random(), random());
        loop {
            match next(&facts) {
                Step::Read(what) => self.read(what, &mut facts).await?,
                Step::Change(change) => {
                    self.change(change, &facts).await?;
                    facts.changes += 1;
                }
                Step::Done(access) => return Ok(access),
                Step::Fail(refusal) => return Err(self.explain(refusal)),
            }
        }
    }

    async fn read(&self, what: Read, facts: &mut Facts) -> Result<()> {
        let (repository, cancel) = (self.repository, self.cancel);
        match what {
            Read::Disk => facts.disk = Some(self.disk().await?),
            Read::Keys => facts.keys = Some(self.keys().await?),
            Read::Clock => facts.now = Some(now()),
            Read::Primary => facts.primaries.push(primary(self.ctx).await?),
            Read::Catalog => facts.catalog = Some(repository.info(cancel).await?),
            Read::Record => facts.records.push(repository.record(cancel).await?),
            Read::Archive(system) => {
                let catalog = facts.catalog.as_ref().context("the catalog is not read")?;
                facts.archive = Some(repository.timelines_in(catalog, system, cancel).await?);
            }
            Read::Dropped => facts.dropped = Some(repository.dropped().await?),
            Read::HistoryTimes(timelines) => {
                facts.history_times = Some(self.history_times(timelines).await?);
            }
            Read::Comparison(name) => {
                let pushed = self.push_if_present(&name).await;
                facts.comparison = Some(pushed.map_err(|error| format!("{error:#}")));
            }
        }
        Ok(())
    }

    async fn change(&self, change: Change, facts: &Facts) -> Result<()> {
        let location = &self.repository.location;
        match change {
            Change::PutClaim { expected, text } => self.put_claim(expected, &text).await?,
            Change::WriteReader(token) => self.write(notes::READER, token).await?,
            Change::WriteNote(note) => {
                let text = serde_json::to_string(&note)?;
                self.write(BACKUP_TOKEN_FILE, Some(text)).await?;
            }
            Change::CreateStanza => {
                self.repository.remove_half_stanza(self.cancel).await?;
                self.call(&["stanza-create", "--no-online"]).await?;
            }
            Change::UpgradeStanza => self.call(&["stanza-upgrade", "--no-online"]).await?,
            Change::PushHistory(timeline) => {
                self.push_if_present(&history::name(timeline)).await?;
            }
            Change::OweAfter(last) => {
                let primary = facts.primaries.last().context("the primary is not read")?;
                if let Err(error) = self.owe_after(last, primary.clone()).await {
                    tracing::warn!(
                        "cannot keep the WAL that the former writer has not archived: {error:#}"
                    );
                }
            }
            Change::PutRecord(record) => {
                let text = serde_json::to_string(&record)?;
                self.write(read::RECORD, Some(text)).await?;
                let file = self.repository.home.join(read::RECORD);
                self.push(&file.to_string_lossy()).await?;
            }
            Change::AwaitPermits => tokio::time::sleep(PERMIT).await,
            Change::LogWriter => {
                tracing::info!("this cluster now writes to the repository {location}");
            }
            Change::LogReader { owner } => tracing::warn!(
                owner,
                "another cluster writes to {location}, so this one archives nothing"
            ),
            Change::WakeArchiver => wake_archiver(self.ctx).await,
        }
        Ok(())
    }

    fn explain(&self, refusal: Refusal) -> anyhow::Error {
        let (location, stanza) = (&self.repository.location, &self.repository.stanza);
        match refusal {
            Refusal::DamagedKey(why) => {
                anyhow!("{why}").context("/backup_token in etcd is damaged: delete that key")
            }
            Refusal::NoSystem => anyhow!("the cluster has no system identifier in etcd yet"),
            Refusal::Elsewhere => self.repository.elsewhere(),
            Refusal::OtherDatabase { owner } => anyhow!(
                "the stanza {stanza} in {location} belongs to another database{}: choose another garden.backup.repository or garden.backup.stanza",
                owner
                    .map(|scope| format!(", of the cluster {scope}"))
                    .unwrap_or_default()
            ),
            Refusal::Collision(number) => anyhow!(
                "{location} has another timeline {number} than this cluster, and a restore would mix the two. Nothing was \
                 changed: choose another garden.backup.repository or garden.backup.stanza"
            ),
            Refusal::SharedTimeline(own) => anyhow!(
                "{location} has WAL of timeline {own} that may be another cluster's. Nothing was changed: begin a new \
                 timeline with `gardenctl switchover`, and take over then"
            ),
            Refusal::Unconfirmed { segment, why } => {
                anyhow!("cannot confirm that {segment} in {location} is this cluster's: {why}")
            }
            Refusal::Overtaken => {
                anyhow!("another cluster has claimed the repository at the same time")
            }
        }
    }

    async fn disk(&self) -> Result<Disk> {
        let (repository, data_dir) = (self.repository.clone(), self.ctx.data_dir());
        blocking(move || {
            repository.write_conf()?;
            Ok(Disk {
                note: notes::note(&repository.home)?,
                has_data: data_dir.join("PG_VERSION").try_exists()?,
            })
        })
        .await
    }

    async fn keys(&self) -> Result<Keys> {
        let snapshot = self.etcd.read(LIMIT).await;
        let snapshot = snapshot.context("cannot read /backup_token")?;
        let value = |key: Key| Some(&snapshot.entries.get(&key.to_string())?.value);
        let view = ClusterView::read(&snapshot);
        let leader = view.leader_name().and_then(|name| view.member(name));
        let primary = leader.filter(|leader| leader.is_primary());
        Ok(Keys {
            claim: value(Key::BackupToken).cloned(),
            system: value(Key::Initialize).and_then(|text| SystemId::parse(text)),
            timeline: primary.and_then(|leader| leader.timeline),
            leads: view
                .leader_name()
                .is_some_and(|name| name.as_str() == self.ctx.config().name),
        })
    }

    async fn history_times(
        &self,
        timelines: Vec<Timeline>,
    ) -> Result<BTreeMap<Timeline, WallTime>> {
        let wal = self.ctx.data_dir().join("pg_wal");
        let written = move |timeline: Timeline| {
            let seconds = wal.join(history::name(timeline)).metadata().ok()?.mtime();
            Some((timeline, WallTime(seconds.saturating_mul(1000))))
        };
        blocking(move || Ok(timelines.into_iter().filter_map(written).collect())).await
    }

    async fn owe_after(&self, last: WalFile, primary: Primary) -> Result<()> {
        // Only this mode has a ledger, and only the gate keeps a reader's files from the archive.
        let archives = "SELECT CASE pg_catalog.current_setting('archive_mode') \
            WHEN 'on' THEN pg_catalog.current_setting('archive_command') ELSE '' END";
        if !super::is_gate(&query(self.ctx, archives).await?) {
            return Ok(());
        }
        let files = Unarchived::of(&self.ctx.data_dir());
        let mut ledger = Ledger::new(primary.system, primary.segment_bytes);
        let current = ledger.parse(&primary.segment).and_then(|file| file.segment);
        let writes =
            Lsn(current.context("the position is not understood")? * primary.segment_bytes);
        blocking(move || {
            files.record(&mut ledger, &primary.history, Some(writes))?;
            // The members know better what they have archived of their own timelines.
            if !ledger.tracks(last.timeline) {
                let history = WalFile {
                    segment: None,
                    ..last
                };
                ledger.settle(history, last);
                files.record(&mut ledger, &primary.history, Some(writes))?;
            }
            Ok(())
        })
        .await
    }

    async fn put_claim(&self, expected: Option<String>, text: &str) -> Result<()> {
        let unchanged = match expected {
            Some(stored) => Compare::Value(Key::BackupToken, stored),
            None => Compare::Absent(Key::BackupToken),
        };
        let txn = Txn::when(vec![unchanged], vec![Op::put(Key::BackupToken, text)]);
        match self.etcd.commit(&txn, LIMIT).await {
            TxnOutcome::Committed(_) => Ok(()),
            TxnOutcome::Unknown(why) => bail!("cannot write to etcd: {why}"),
            TxnOutcome::Refused | TxnOutcome::LeaseGone => {
                bail!("another member has written to etcd at the same time")
            }
        }
    }

    async fn write(&self, name: &'static str, content: Option<String>) -> Result<()> {
        let home = self.repository.home.clone();
        blocking(move || notes::write(&home, name, content.as_deref())).await
    }

    /// Archives a file of `pg_wal`; `false` if it is not there.
    async fn push_if_present(&self, name: &str) -> Result<bool> {
        let file = self.ctx.data_dir().join("pg_wal").join(name);
        let path = file.to_string_lossy().into_owned();
        if !blocking(move || Ok(file.try_exists()?)).await? {
            return Ok(false);
        }
        self.push(&path).await?;
        Ok(true)
    }

    async fn push(&self, path: &str) -> Result<()> {
        self.call(&["archive-push", "--no-archive-async", path])
            .await
    }

    async fn call(&self, args: &[&str]) -> Result<()> {
        let mut call = self.repository.request(args).await?;
        call.tool = call.tool.arg(path_option("pg1-path", &self.ctx.data_dir()));
        let done = call.text(self.cancel).await;
        let location = &self.repository.location;
        done.map(drop)
            .map_err(|error| anyhow!("cannot write to the repository {location}: {error:#}"))
    }
}

async fn query(ctx: &PgContext, sql: &str) -> Result<String> {
    let query = async {
        anyhow::Ok(
            connect::superuser(ctx)
                .await?
                .query_one(sql, &[])
                .await?
                .try_get(0)?,
        )
    };
    tokio::time::timeout(LIMIT, query)
        .await
        .context("PostgreSQL does not respond")?
}

/// After three failures the archiver sleeps for a minute, unless another segment is finished. That needs a record in it.
async fn wake_archiver(ctx: &PgContext) {
    let switch = "SELECT pg_catalog.pg_create_restore_point('garden-agent')::text, pg_catalog.pg_switch_wal()";
    let _ = query(ctx, switch).await;
}

/// Fails on a standby.
async fn primary(ctx: &PgContext) -> Result<Primary> {
    let segment = query(ctx, SEGMENT)
        .await
        .context("cannot read the primary's position")?;
    let timeline = Timeline(u32::from_str_radix(
        segment.get(..8).unwrap_or_default(),
        16,
    )?);
    let (control, data_dir) = (controldata::read_all(ctx).await?, ctx.data_dir());
    Ok(Primary {
        system: control.data.system_id,
        version: ctx.major_version().await?,
        history: match timeline {
            Timeline::FIRST => TimelineHistory::first(),
            _ => blocking(move || Ok(history::read(&data_dir, timeline)?)).await?,
        },
        segment,
        segment_bytes: control.wal_segment,
    })
}
