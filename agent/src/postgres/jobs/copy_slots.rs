//! Copies the leader's logical slots to a standby: reads their state files over SQL, stops PostgreSQL, writes the
//! files, and starts it again. PostgreSQL is stopped only after checking that the copies can be used.

use super::super::conf;
use super::super::connect::{self, Role};
use super::super::context::PgContext;
use super::super::pgdata;
use super::super::shared::{JobCx, JobError};
use super::stop::{self, Stop};
use super::{start, would_start};
use crate::postgres::pgdata::controldata;
use crate::postgres::slots::{STATEMENT_LIMIT, proof};
use garden_client::postgres::ConnectError;
use proto::config::PermanentSlot;
use proto::core::seen::{Failure, JobEnd, Upstream};
use proto::wal::Lsn;
use std::fs;
use std::io;
use std::os::unix::fs::DirBuilderExt;
use std::path::Path;
use std::time::Duration;
use tokio::time::Instant;

/// How long replay may stall before it has reached what the consumer has confirmed on the leader.
const REPLAY_LIMIT: Duration = Duration::from_secs(5);

/// How long an operator's restart waits for the slots, before it proceeds without them.
const REQUESTED_LIMIT: Duration = Duration::from_secs(15);

/// `SLOT_MAGIC` (PostgreSQL source, `slot.c`).
const MAGIC: u32 = 0x0105_1CA1;

/// The offset of `restart_lsn` in a state file. It follows a 16-byte header, the name and 16 more bytes in versions 11
/// to 18 (PostgreSQL source, `ReplicationSlotOnDisk`).
const RESTART_LSN: usize = 96;

/// A logical slot as stored on the leader's disk.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SlotFile {
    /// The slot's name.
    pub name: String,
    /// The content of `pg_replslot/<name>/state`. It may be older than the slot in the leader's memory; the copy then
    /// starts at an earlier position.
    pub state: Vec<u8>,
    /// The slot's `confirmed_flush_lsn` on the leader.
    pub confirmed: Lsn,
}

impl SlotFile {
    /// The position where decoding starts; `None` if the state file is invalid.
    fn restart_lsn(&self) -> Option<Lsn> {
        let word = self.state.get(..4)?.try_into().ok()?;
        if u32::from_ne_bytes(word) != MAGIC {
            return None;
        }
        let bytes = self.state.get(RESTART_LSN..)?.get(..8)?.try_into().ok()?;
        Lsn(u64::from_ne_bytes(bytes)).some()
    }
}

/// Copies logical slots from the leader, which restarts this standby ([`proto::core::seen::Job::CopySlots`]).
pub(in crate::postgres) async fn run(
    job: &JobCx,
    slots: &[String],
    leader: &Upstream,
    follow: &Upstream,
    timeout: Duration,
) -> Result<JobEnd, JobError> {
    let found = prepare(job, slots, leader, follow).await?;
    restart_with(job, found, leader, follow, timeout).await
}

/// An operator's restart of a standby also takes the copies that it lacks, which is how the last synchronous standby gets
/// them. `None` if there is nothing to copy, or if that fails: the restart must not depend on the leader.
pub(in crate::postgres) async fn with_requested_restart(
    job: &JobCx,
    follow: &Upstream,
    timeout: Duration,
) -> Option<Result<JobEnd, JobError>> {
    let (ctx, cluster) = (job.ctx(), job.ctx().cluster());
    let keeps =
        cluster.use_slots && cluster.standby_cluster.is_none() && !ctx.config().tags.never_leads();
    let logical = cluster
        .slots
        .iter()
        .filter(|(_, slot)| matches!(slot, PermanentSlot::Logical { .. }));
    let mut names: Vec<String> = logical.map(|(name, _)| name.clone()).collect();
    if !keeps || names.is_empty() || !matches!(follow, Upstream::Member { .. }) {
        return None;
    }
    let dir = ctx.data_dir();
    let lacking = move || -> io::Result<Vec<String>> {
        let is_standby = pgdata::has_signal_file(&dir);
        names.retain(|name| is_standby && !dir.join("pg_replslot").join(name).exists());
        Ok(names)
    };
    let names = job
        .blocking(lacking)
        .await
        .ok()
        .filter(|names| !names.is_empty())?;
    let prepared = tokio::time::timeout(REQUESTED_LIMIT, prepare(job, &names, follow, follow));
    let why = match prepared.await {
        Ok(Ok(found)) => return Some(restart_with(job, found, follow, follow, timeout).await),
        Ok(Err(JobError::Failed(failure) | JobError::Diagnosed(failure, _))) => failure.to_string(),
        Ok(Err(other)) => return Some(Err(other)),
        Err(_) => format!(
            "they could not be read within {}",
            proto::time::human(REQUESTED_LIMIT)
        ),
    };
    tracing::warn!("this restart copies no logical slots: {why}");
    None
}

/// Reads those of the slots that this standby can use.
async fn prepare(
    job: &JobCx,
    slots: &[String],
    leader: &Upstream,
    follow: &Upstream,
) -> Result<Vec<SlotFile>, JobError> {
    job.phase("reading logical slots from the leader").await;
    let found = fetch(job.ctx(), leader, slots)
        .await
        .map_err(|err| JobError::source(&err))?;
    let mut found = usable(job, found).await?;
    if found.is_empty() {
        let why = String::from("none of the leader's logical slots can be copied to this standby");
        return Err(JobError::Failed(Failure::SourceUnavailable(why)));
    }
    found.truncate(room(job, follow).await?);
    replayed(job, &found).await?;
    Ok(found)
}

/// How many more logical slots this standby can start with; at least one. With too many, or with too low a `wal_level`,
/// PostgreSQL would stay down.
async fn room(job: &JobCx, follow: &Upstream) -> Result<usize, JobError> {
    let state = job.shared.conf_state(true, follow);
    let settings = conf::wanted_settings(job.ctx(), &state).await?;
    let level = settings.get("wal_level").map_or("replica", String::as_str);
    // PostgreSQL 19 switches logical decoding on by itself.
    if !level.eq_ignore_ascii_case("logical") && job.ctx().major_version().await? < 19 {
        return Err(JobError::other(format!(
            "wal_level is {level} on this standby, but a logical slot needs logical"
        )));
    }
    let sql = "SELECT pg_catalog.count(*) FROM pg_catalog.pg_replication_slots WHERE NOT temporary";
    let client = connect::superuser(job.ctx()).await?;
    let used: i64 = client.query_one(sql, &[]).await?.try_get(0)?;
    let limit = settings
        .get("max_replication_slots")
        .and_then(|text| text.parse::<i64>().ok());
    let free = limit.and_then(|limit| usize::try_from(limit.saturating_sub(used)).ok());
    free.filter(|free| *free > 0).ok_or_else(|| {
        JobError::other(format!("this standby has {used} replication slots and no room for another: raise max_replication_slots"))
    })
}

/// Stops the standby, writes the slots, and starts it again.
async fn restart_with(
    job: &JobCx,
    found: Vec<SlotFile>,
    leader: &Upstream,
    follow: &Upstream,
    timeout: Duration,
) -> Result<JobEnd, JobError> {
    would_start::check(job, true, follow).await?;
    job.check()?;
    let stop = Stop {
        checkpoint_first: true,
        ..Stop::fast(None)
    };
    stop::halt(job, &stop).await?;
    // Check again, because the shutdown may have removed WAL that the slots need.
    let found = usable(job, found).await?;
    let dir = job.ctx().data_dir();
    let mut copied = Vec::new();
    for slot in found {
        let (dir, name) = (dir.clone(), slot.name.clone());
        match job.blocking(move || install(&dir, &[slot])).await {
            Ok(()) => {
                tracing::info!(slot = name, "logical slot copied from the leader");
                copied.push(name);
            }
            // The standby is started again even if a slot could not be written.
            Err(err) => tracing::error!(slot = name, %err, "logical slot not copied"),
        }
    }
    let end = start::standby(job, follow, timeout).await?;
    let (shared, leader, follow) = (job.shared.clone(), leader.clone(), follow.clone());
    tokio::spawn(async move { proof::prove(&shared, &leader, &follow, &copied).await });
    Ok(end)
}

/// The slots whose WAL is in the local `pg_wal`. Decoding never reads the archive.
async fn usable(job: &JobCx, slots: Vec<SlotFile>) -> Result<Vec<SlotFile>, JobError> {
    let segment = controldata::read_all(job.ctx()).await?.wal_segment;
    let dir = job.ctx().data_dir().join("pg_wal");
    let names = move || -> io::Result<Vec<String>> {
        fs::read_dir(dir)?
            .map(|entry| Ok(entry?.file_name().to_string_lossy().into_owned()))
            .collect()
    };
    let names = job.blocking(names).await?;
    let here = |slot: &SlotFile| {
        let start = slot.restart_lsn();
        let here = start.is_some_and(|start| has_segment(&names, start, segment));
        if !here {
            let from = start.unwrap_or_default();
            tracing::warn!(slot = slot.name, %from, "logical slot not copied yet, because this standby lacks the WAL that the slot needs");
        }
        here
    };
    Ok(slots.into_iter().filter(here).collect())
}

/// Whether a segment with this position is among the names, on any timeline.
fn has_segment(names: &[String], lsn: Lsn, segment: u64) -> bool {
    let Some(number) = lsn.0.checked_div(segment) else {
        return false;
    };
    let per_file = (1u64 << 32) / segment;
    let Some(high) = number.checked_div(per_file) else {
        return false;
    };
    let suffix = format!("{high:08X}{:08X}", number % per_file);
    names
        .iter()
        .any(|name| name.len() == 24 && name.get(8..).is_some_and(|place| place == suffix))
}

/// Waits until this standby has replayed up to the slots' confirmed positions. After a promotion, a slot that is ahead
/// of its server would skip new changes before its position.
async fn replayed(job: &JobCx, slots: &[SlotFile]) -> Result<(), JobError> {
    let Some(goal) = slots.iter().map(|slot| slot.confirmed).max() else {
        return Ok(());
    };
    let client = connect::superuser(job.ctx()).await?;
    let (mut before, mut until) = (None, Instant::now() + REPLAY_LIMIT);
    let sql = "SELECT pg_catalog.pg_last_wal_replay_lsn()::text";
    loop {
        let text: Option<String> = client.query_one(sql, &[]).await?.try_get(0)?;
        let replayed = text.and_then(|text| text.parse::<Lsn>().ok());
        if replayed.is_some_and(|at| at >= goal) {
            return Ok(());
        }
        if replayed > before {
            (before, until) = (replayed, Instant::now() + REPLAY_LIMIT);
        }
        if Instant::now() >= until {
            let why = format!(
                "this standby has not yet replayed up to the slot's confirmed position {goal}"
            );
            return Err(JobError::Failed(Failure::SourceUnavailable(why)));
        }
        job.pause(Duration::from_millis(100)).await?;
    }
}

/// Reads logical slots from the leader. Skips missing and invalidated slots, and failover slots (version 17 and later),
/// because a copy would prevent PostgreSQL from synchronizing them.
pub async fn fetch(
    ctx: &PgContext,
    leader: &Upstream,
    names: &[String],
) -> Result<Vec<SlotFile>, ConnectError> {
    let client = connect::remote(ctx, leader, Role::Rewind).await?;
    let query = "SELECT slot_name::text, \
        pg_catalog.pg_read_binary_file('pg_replslot/' || slot_name || '/state'), \
        confirmed_flush_lsn::text \
        FROM pg_catalog.pg_replication_slots s \
        WHERE slot_type = 'logical' AND NOT temporary AND confirmed_flush_lsn IS NOT NULL \
        AND NOT COALESCE((pg_catalog.to_jsonb(s)->>'failover')::bool, false) \
        AND wal_status IS DISTINCT FROM 'lost' AND pg_catalog.to_jsonb(s)->>'invalidation_reason' IS NULL \
        AND NOT pg_catalog.pg_is_in_recovery() AND slot_name::text = ANY($1)";
    let rows = tokio::time::timeout(STATEMENT_LIMIT, client.query(query, &[&names]))
        .await
        .map_err(|_| {
            ConnectError::Silent(format!(
                "no answer within {}",
                proto::time::human(STATEMENT_LIMIT)
            ))
        })?
        .map_err(|err| connect::classify(&err))?;
    let file = |row: &tokio_postgres::Row| -> Result<SlotFile, ConnectError> {
        let confirmed: String = row.try_get(2).map_err(|err| connect::classify(&err))?;
        Ok(SlotFile {
            name: row.try_get(0).map_err(|err| connect::classify(&err))?,
            state: row.try_get(1).map_err(|err| connect::classify(&err))?,
            confirmed: confirmed
                .parse()
                .map_err(|_| ConnectError::Other(format!("not a position: {confirmed}")))?,
        })
    };
    rows.iter().map(file).collect()
}

/// Writes slots into the data directory of a stopped server. A slot directory without its state file would prevent a
/// start, so it is built as `NAME.tmp` and then renamed. PostgreSQL removes such leftovers itself (`slot.c`,
/// `CreateSlotOnDisk`). Does blocking I/O.
pub fn install(data_dir: &Path, slots: &[SlotFile]) -> io::Result<()> {
    for slot in slots {
        // The name becomes a path, so accept only the characters that PostgreSQL allows in slot names.
        let plain = |b: u8| b.is_ascii_lowercase() || b.is_ascii_digit() || b == b'_';
        if slot.name.is_empty() || slot.name.len() > 63 || !slot.name.bytes().all(plain) {
            let text = format!("not a slot name: {:?}", slot.name);
            return Err(io::Error::new(io::ErrorKind::InvalidData, text));
        }
        let mode = pgdata::file_mode(data_dir);
        let parent = data_dir.join("pg_replslot");
        let unfinished = parent.join(format!("{}.tmp", slot.name));
        match fs::remove_dir_all(&unfinished) {
            Err(err) if err.kind() != io::ErrorKind::NotFound => return Err(err),
            Ok(()) | Err(_) => {}
        }
        let dir_mode = if mode & 0o040 == 0 { 0o700 } else { 0o750 };
        fs::DirBuilder::new().mode(dir_mode).create(&unfinished)?;
        pgdata::write_durably(&unfinished.join("state"), &slot.state, mode)?;
        fs::rename(&unfinished, parent.join(&slot.name))?;
        fs::File::open(&parent)?.sync_all()?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn slot(name: &str) -> SlotFile {
        SlotFile {
            name: name.into(),
            state: b"state".to_vec(),
            confirmed: Lsn(1),
        }
    }

    #[test]
    fn a_slot_name_cannot_leave_its_directory() {
        let err = install(Path::new("/nonexistent"), &[slot("../../x")]).expect_err("refused");
        assert_eq!(err.kind(), io::ErrorKind::InvalidData);
    }

    #[test]
    fn a_slot_is_installed_atomically_and_never_overwritten() {
        let temp = tempfile::tempdir().expect("a temporary directory");
        let dir = temp.path().to_path_buf();
        let slots = dir.join("pg_replslot");
        // Left by a copy that was interrupted.
        fs::create_dir_all(slots.join("cdc.tmp")).expect("create");
        install(&dir, &[slot("cdc")]).expect("installed");
        assert_eq!(fs::read(slots.join("cdc/state")).expect("there"), b"state");
        assert!(!slots.join("cdc.tmp").exists());
        let again = SlotFile {
            state: b"other".to_vec(),
            ..slot("cdc")
        };
        install(&dir, &[again]).expect_err("it is there");
        assert_eq!(fs::read(slots.join("cdc/state")).expect("there"), b"state");
    }

    #[test]
    fn a_segment_is_found_by_position_on_any_timeline() {
        let names: Vec<String> = [
            "000000030000000200000001",
            "00000003.history",
            "archive_status",
        ]
        .map(str::to_owned)
        .into();
        let segment = 16 << 20;
        assert!(has_segment(&names, Lsn(0x2_0100_0028), segment));
        assert!(!has_segment(&names, Lsn(0x2_0200_0028), segment));
        assert!(!has_segment(&names, Lsn(0x1_0100_0028), segment));
        let gigabytes = ["000000010000000200000001".to_owned()];
        assert!(has_segment(&gigabytes, Lsn(0x2_4000_0000), 1 << 30));
        assert!(!has_segment(&names, Lsn(5), 0));
    }

    #[test]
    fn restart_lsn_is_read_only_from_a_valid_state_file() {
        assert_eq!(slot("cdc").restart_lsn(), None);
        let mut state = MAGIC.to_ne_bytes().to_vec();
        state.resize(RESTART_LSN, 0);
        state.extend(0x0200_0028u64.to_ne_bytes());
        let file = SlotFile {
            state,
            ..slot("cdc")
        };
        assert_eq!(file.restart_lsn(), Some(Lsn(0x0200_0028)));
    }
}
