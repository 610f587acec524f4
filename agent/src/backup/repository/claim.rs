//! Settles whether this cluster writes to its repository; see [`garden_backup::ownership`].
//!
//! A new writer stores its token in etcd, then the record in the repository, then the record's `id` in etcd, and last
//! the note that opens the gate. So no WAL goes to a directory that the other members cannot recognize.
//!
//! The worst case: a repository has no compare-and-set. If the former writer updates the record in the moment of a
//! take-over, the take-over is undone, and is reported so.

use super::copy::path_option;
use super::notes::{self, Note};
use super::{Repository, blocking, permit, read};
use crate::postgres::pgdata::{controldata, history};
use crate::postgres::{PgContext, connect};
use anyhow::{Context, Result, anyhow, bail, ensure};
use garden_backup::Access;
use garden_backup::catalog::{ArchivedTimeline, Catalog, OwnerRecord};
use garden_backup::ownership::{Claim, Primary, Standing};
use garden_client::etcd::EtcdClient;
use garden_config::layout::BACKUP_TOKEN_FILE;
use proto::dcs::txn::TxnOutcome;
use proto::dcs::{ClusterView, Compare, Key, Op, Txn};
use proto::ids::SystemId;
use proto::time::WallTime;
use proto::wal::{Timeline, TimelineHistory};
use std::collections::BTreeMap;
use std::time::Duration;
use tokio_util::sync::CancellationToken;

const LIMIT: Duration = Duration::from_secs(10);

/// The name of a writer that has left no record.
const UNNAMED: &str = "a cluster that does not use garden.backup";

/// The insert position never lies on the border of two segments.
const SEGMENT: &str = "SELECT pg_catalog.pg_walfile_name(pg_catalog.pg_current_wal_insert_lsn())";

fn now() -> WallTime {
    WallTime(jiff::Timestamp::now().as_millisecond())
}

fn random() -> String {
    format!("{:016x}{:016x}", fastrand::u64(..), now().0)
}

/// One round of a member.
struct Round<'a> {
    repository: &'a Repository,
    ctx: &'a PgContext,
    etcd: &'a EtcdClient,
    cancel: &'a CancellationToken,
    view: ClusterView,
    /// The text of `/backup_token`.
    stored: Option<String>,
    note: Note,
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
        let work = async {
            let mut round = Round::begin(self, ctx, etcd, cancel).await?;
            round.lead(take_over).await
        };
        cancel
            .run_until_cancelled(work)
            .await
            .context("cancelled")?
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
        let work = async { Round::begin(self, ctx, etcd, cancel).await?.follow().await };
        cancel
            .run_until_cancelled(work)
            .await
            .context("cancelled")?
    }

    /// What the operator changes to move to another repository.
    pub(super) fn place(&self) -> String {
        let endpoint = self.settings.s3.endpoint.as_deref().unwrap_or_default();
        format!("{} {} {endpoint}", self.location, self.stanza)
    }
}

impl<'a> Round<'a> {
    /// Makes etcd and the member's note agree. This needs no repository.
    async fn begin(
        repository: &'a Repository,
        ctx: &'a PgContext,
        etcd: &'a EtcdClient,
        cancel: &'a CancellationToken,
    ) -> Result<Self> {
        let this = repository.clone();
        let data_dir = ctx.data_dir();
        let (note, has_data) = blocking(move || {
            this.write_conf()?;
            Ok((
                notes::note(&this.home)?,
                data_dir.join("PG_VERSION").try_exists()?,
            ))
        })
        .await?;
        let snapshot = etcd
            .read(LIMIT)
            .await
            .context("cannot read /backup_token")?;
        let stored = snapshot.entries.get(&Key::BackupToken.to_string());
        let stored = stored.map(|entry| entry.value.clone());
        let shared = stored
            .as_deref()
            .map(serde_json::from_str::<Claim>)
            .transpose();
        let mut shared = shared
            .context("/backup_token in etcd is damaged: delete that key")?
            .unwrap_or_default();
        let initialize = snapshot.entries.get(&Key::Initialize.to_string());
        let system = initialize.and_then(|entry| SystemId::parse(&entry.value));
        let scope = ctx.config().scope.clone();
        let mut note = note.filter(|note| note.scope == scope).unwrap_or_default();
        if system.is_some() && note.system != system {
            note.followed = None;
        }
        // A machine without data may have been a member of the cluster of which this one is a copy.
        let reads = note.claim.reads.clone().filter(|_| stored.is_none());
        let is_lost = shared.token.is_none() && (note.claim.token.is_some() || reads.is_some());
        let is_outdated = shared.token.is_some()
            && shared.token == note.claim.token
            && shared.changed < note.claim.changed;
        if has_data && (is_lost || is_outdated) {
            ensure!(
                system.is_some(),
                "the cluster has no system identifier in etcd yet"
            );
            if note.system == system {
                shared = Claim {
                    reads: shared.reads.or(reads),
                    inherits: shared.inherits,
                    ..note.claim.clone()
                };
            }
        }
        (note.scope, note.system) = (scope, system.or(note.system));
        let mut round = Self {
            repository,
            ctx,
            etcd,
            cancel,
            view: ClusterView::read(&snapshot),
            stored,
            note,
        };
        round.store(shared).await?;
        Ok(round)
    }

    /// Stores the claim in etcd, and then in the note.
    async fn store(&mut self, claim: Claim) -> Result<()> {
        let text = serde_json::to_string(&claim)?;
        let before = self
            .stored
            .as_deref()
            .and_then(|it| serde_json::from_str(it).ok());
        if claim != before.unwrap_or_default() {
            let unchanged = match self.stored.clone() {
                Some(stored) => Compare::Value(Key::BackupToken, stored),
                None => Compare::Absent(Key::BackupToken),
            };
            self.commit(Txn::when(
                vec![unchanged],
                vec![Op::put(Key::BackupToken, &text)],
            ))
            .await?;
            self.stored = Some(text);
        }
        let begins_to_read = claim.reads.is_some() && claim.reads != self.note.claim.reads;
        let is_found_here = claim.place == Some(self.repository.place());
        if claim.repository != self.note.claim.repository || begins_to_read || is_found_here {
            self.note.place = self.repository.place();
        }
        // After a promotion, a standby cluster keeps its WAL until it knows whether it takes over.
        self.note.is_standby_cluster = self.ctx.cluster().standby_cluster.is_some();
        let is_final = !self.note.is_standby_cluster && claim.inherits.is_none();
        self.write(notes::READER, claim.reads.clone().filter(|_| is_final))
            .await?;
        self.note.claim = claim;
        self.write(BACKUP_TOKEN_FILE, Some(serde_json::to_string(&self.note)?))
            .await
    }

    async fn commit(&self, txn: Txn) -> Result<()> {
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

    fn standing(&self, record: Option<&OwnerRecord>) -> Standing {
        let has_moved = self.note.place != self.repository.place();
        self.note
            .claim
            .standing(&self.note.scope, record, has_moved)
    }

    /// Whether the place is empty although the cluster has read there.
    fn is_unmounted(&self, catalog: &Catalog) -> bool {
        let has_read =
            self.note.claim.reads.is_some() && self.note.place == self.repository.place();
        has_read && catalog.databases.is_empty()
    }

    fn found_here(&self, claim: Claim) -> Claim {
        claim.found_at(self.repository.place(), &self.note.claim, now())
    }

    async fn follow(&mut self) -> Result<Access> {
        let is_standby_cluster = self.ctx.cluster().standby_cluster.is_some();
        let leader = self
            .view
            .leader_name()
            .and_then(|name| self.view.member(name));
        let primary = leader.filter(|leader| leader.is_primary() && !is_standby_cluster);
        self.note.followed = primary
            .and_then(|leader| leader.timeline)
            .or(self.note.followed);
        self.store(self.note.claim.clone()).await?;
        if self.is_unmounted(&self.repository.info(self.cancel).await?) {
            return Err(self.repository.elsewhere());
        }
        let record = self.repository.owner(self.cancel).await?;
        let (claim, config) = (self.note.claim.clone(), self.ctx.config());
        let is_local = config
            .overrides
            .local
            .iter()
            .any(|key| key == "garden.backup.repository");
        let is_claimed = claim.repository.is_some()
            && claim.repository == record.as_ref().map(|it| it.id.clone());
        match (self.standing(record.as_ref()), record) {
            (Standing::Elsewhere, _) => Err(self.repository.elsewhere()),
            // Only this member's file has changed, so the leader will not follow.
            _ if is_local && claim.repository.is_some() && !is_claimed => {
                Err(self.repository.elsewhere())
            }
            (Standing::Owner, _) if is_claimed => self.writes(claim).await,
            // The leader may be claiming the repository at this moment.
            (Standing::Reader, Some(record)) if is_standby_cluster || claim.reads.is_some() => {
                Ok(Access::Reads {
                    owner: record.scope,
                })
            }
            (Standing::Unclaimed, _) if claim.reads.is_some() => Ok(Access::Reads {
                owner: UNNAMED.into(),
            }),
            _ => Ok(Access::Unknown),
        }
    }

    async fn writes(&mut self, claim: Claim) -> Result<Access> {
        self.note.place = self.repository.place();
        self.store(claim).await?;
        Ok(Access::Writes)
    }

    async fn reads(&mut self, record: Option<&OwnerRecord>) -> Result<Access> {
        let (token, owner) =
            record.map_or(("", UNNAMED), |record| (&*record.token, &*record.scope));
        let mut claim = self.note.claim.clone();
        let is_new = claim.reads.as_deref() != Some(token);
        (claim.inherits, claim.reads) = (None, Some(token.to_owned()));
        claim
            .repository
            .take_if(|id| record.is_none_or(|record| record.id != *id));
        self.store(self.found_here(claim)).await?;
        if is_new {
            let location = &self.repository.location;
            tracing::warn!(
                owner,
                "another cluster writes to {location}, so this one archives nothing"
            );
            wake_archiver(self.ctx).await;
        }
        Ok(Access::Reads {
            owner: owner.to_owned(),
        })
    }

    async fn lead(&mut self, asked: bool) -> Result<Access> {
        let primary = primary(self.ctx).await?;
        let catalog = self.repository.info(self.cancel).await?;
        let (record, directory) = self.repository.record(self.cancel).await?.unzip();
        let writer = record.as_ref().map_or("", |record| &record.token);
        let takes_over = asked || self.note.claim.inherits.as_deref() == Some(writer);
        let standing = self.standing(record.as_ref());
        if (standing == Standing::Elsewhere || self.is_unmounted(&catalog)) && !asked {
            return Err(self.repository.elsewhere());
        }
        // A copy that was upgraded has another system identifier.
        let is_known_reader =
            self.note.claim.reads.as_deref() == Some(writer) && !catalog.is_empty();
        if standing == Standing::Reader
            && !takes_over
            && (catalog.knows(primary.system) || is_known_reader)
        {
            return self.reads(record.as_ref()).await;
        }
        let fits = match standing {
            Standing::Owner => primary.fits(&catalog),
            _ => {
                catalog.knows(primary.system) || (catalog.is_empty() && (record.is_none() || asked))
            }
        };
        ensure!(
            fits,
            "the stanza {} in {} belongs to another database{}: choose another garden.backup.repository or garden.backup.stanza",
            self.repository.stanza,
            self.repository.location,
            record
                .as_ref()
                .map(|it| format!(", of the cluster {}", it.scope))
                .unwrap_or_default()
        );
        if let (Standing::Owner, Some(record)) = (standing, &record) {
            let current = catalog.current().filter(|db| db.system == primary.system);
            let is_upgraded = current.map(|db| &db.directory) != directory.as_ref();
            return self
                .keep(&primary, &catalog, record.clone(), is_upgraded)
                .await;
        }
        self.adopt(&catalog, primary.system, record, takes_over)
            .await
    }

    /// Becomes the writer of a repository that has no record, or is taken over.
    async fn adopt(
        &mut self,
        catalog: &Catalog,
        system: SystemId,
        record: Option<OwnerRecord>,
        takes_over: bool,
    ) -> Result<Access> {
        let archive = self
            .repository
            .timelines_in(catalog, system, self.cancel)
            .await?;
        // The operator's archive_command has gone on meanwhile, and its files must not seem to be ahead of the primary.
        let primary = primary(self.ctx).await?;
        let is_current = catalog.current().is_none_or(|db| db.system == system);
        // The standbys of a copy have followed only that copy.
        let followed = self
            .note
            .followed
            .filter(|_| self.note.claim.reads.is_none());
        if takes_over {
            self.refuse_collisions(&primary, &archive, record.as_ref())
                .await?;
        } else if !(catalog.is_empty() || (is_current && primary.continues(&archive, followed))) {
            return self.reads(None).await;
        }
        let mut record = record.unwrap_or_else(|| OwnerRecord {
            id: random(),
            inherited_days: catalog.days(now()),
            ..OwnerRecord::default()
        });
        record.keep_shared(&primary);
        record.complete_since = takes_over.then(now);
        self.acquire(&primary, catalog, &archive, record).await
    }

    /// The usual round of a writer. It writes only after a promotion, an upgrade or a dropped segment.
    async fn keep(
        &mut self,
        primary: &Primary,
        catalog: &Catalog,
        before: OwnerRecord,
        is_upgraded: bool,
    ) -> Result<Access> {
        self.prepare_stanza(primary, catalog).await?;
        let mut record = before.clone();
        let dropped = self.repository.dropped().await?;
        record.complete_since = record.complete_since.max(dropped.map(|dropped| dropped.at));
        let claimed = self.note.claim.repository.as_ref();
        if claimed.is_some_and(|id| *id != record.id) {
            // The cluster has archived elsewhere in between.
            record.complete_since = Some(now());
            let archive = self
                .repository
                .timelines_in(catalog, primary.system, self.cancel)
                .await?;
            return self.acquire(primary, catalog, &archive, record).await;
        }
        self.note_timelines(&mut record, primary, &[]).await?;
        if is_upgraded || record != before {
            self.put(&record).await?;
        }
        self.open_gate(&record, is_upgraded).await
    }

    /// Makes this cluster the writer.
    async fn acquire(
        &mut self,
        primary: &Primary,
        catalog: &Catalog,
        archive: &[ArchivedTimeline],
        mut record: OwnerRecord,
    ) -> Result<Access> {
        let mut claim = self.note.claim.clone();
        let replaces = !record.token.is_empty() && claim.token.as_ref() != Some(&record.token);
        record.token = claim.token.get_or_insert_with(random).clone();
        record.scope = self.note.scope.clone();
        claim.reads = None;
        self.store(claim).await?;
        self.prepare_stanza(primary, catalog).await?;
        // PostgreSQL archives a history file once, and a reader has discarded it.
        let is_archived = |timeline| {
            archive
                .iter()
                .any(|it| it.timeline == timeline && it.history.is_some())
        };
        let missing = Vec::from_iter(
            primary
                .timelines()
                .filter(|timeline| !is_archived(*timeline)),
        );
        for timeline in missing {
            self.push_if_present(&history::name(timeline)).await?;
        }
        self.note_timelines(&mut record, primary, archive).await?;
        self.put(&record).await?;
        if replaces {
            tokio::time::sleep(permit::LIFETIME).await;
        }
        tracing::info!(
            "this cluster now writes to the repository {}",
            self.repository.location
        );
        self.open_gate(&record, true).await
    }

    async fn open_gate(&mut self, record: &OwnerRecord, was_closed: bool) -> Result<Access> {
        let claim = Claim {
            token: Some(record.token.clone()),
            repository: Some(record.id.clone()),
            ..Claim::default()
        };
        let access = self.writes(self.found_here(claim)).await?;
        if was_closed {
            wake_archiver(self.ctx).await;
        }
        Ok(access)
    }

    async fn refuse_collisions(
        &self,
        primary: &Primary,
        archive: &[ArchivedTimeline],
        record: Option<&OwnerRecord>,
    ) -> Result<()> {
        let (own, location) = (primary.history.timeline, &self.repository.location);
        if let Some(number) = primary.collision(archive) {
            bail!(
                "{location} has another timeline {number} than this cluster, and a restore would mix the two. Nothing was \
                 changed: choose another garden.backup.repository or garden.backup.stanza"
            );
        }
        let shared = archive.iter().find(|theirs| theirs.timeline == own);
        let Some(last) = shared.and_then(|theirs| theirs.last.as_deref()) else {
            return Ok(());
        };
        // pgBackRest accepts a file that it has already only if the content is the same.
        let has_written = self.note.claim.repository.is_some()
            && record.is_none_or(|it| Some(&it.id) == self.note.claim.repository.as_ref());
        match self.push_if_present(last).await {
            Ok(is_same) if is_same || has_written => Ok(()),
            Ok(_) => bail!(
                "{location} has WAL of timeline {own} that may be another cluster's. Nothing was changed: begin a new \
                 timeline with `gardenctl switchover`, and take over then"
            ),
            Err(error) => {
                bail!("cannot confirm that {last} in {location} is this cluster's: {error:#}")
            }
        }
    }

    async fn note_timelines(
        &self,
        record: &mut OwnerRecord,
        primary: &Primary,
        archive: &[ArchivedTimeline],
    ) -> Result<()> {
        let (wal, timelines) = (
            self.ctx.data_dir().join("pg_wal"),
            Vec::from_iter(primary.timelines()),
        );
        let mut began: BTreeMap<Timeline, WallTime> = blocking(move || {
            let written = |timeline: Timeline| {
                let seconds = std::os::unix::fs::MetadataExt::mtime(
                    &wal.join(history::name(timeline)).metadata().ok()?,
                );
                Some((timeline, WallTime(seconds.saturating_mul(1000))))
            };
            Ok(timelines.into_iter().filter_map(written).collect())
        })
        .await?;
        began.extend(
            archive
                .iter()
                .filter_map(|it| Some((it.timeline, it.began?))),
        );
        record.note(primary, |timeline| began.get(&timeline).copied(), now());
        Ok(())
    }

    async fn prepare_stanza(&self, primary: &Primary, catalog: &Catalog) -> Result<()> {
        let command = match catalog.current() {
            Some(db) if db.system == primary.system => return Ok(()),
            Some(_) => "stanza-upgrade",
            None => {
                self.repository.remove_half_stanza(self.cancel).await?;
                "stanza-create"
            }
        };
        self.change(&[command, "--no-online"]).await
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
        self.change(&["archive-push", "--no-archive-async", path])
            .await
    }

    async fn change(&self, args: &[&str]) -> Result<()> {
        let mut call = self.repository.request(args).await?;
        call.tool = call.tool.arg(path_option("pg1-path", &self.ctx.data_dir()));
        let done = call.text(self.cancel).await;
        let location = &self.repository.location;
        done.map(drop)
            .map_err(|error| anyhow!("cannot write to the repository {location}: {error:#}"))
    }

    async fn put(&self, record: &OwnerRecord) -> Result<()> {
        self.write(read::RECORD, Some(serde_json::to_string(record)?))
            .await?;
        let file = self.repository.home.join(read::RECORD);
        self.push(&file.to_string_lossy()).await?;
        let found = self.repository.owner(self.cancel).await?;
        ensure!(
            found.as_ref() == Some(record),
            "another cluster has claimed the repository at the same time"
        );
        Ok(())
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
