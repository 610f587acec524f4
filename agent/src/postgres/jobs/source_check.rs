//! Shows that a clone is possible before the local data is removed for it (guarantee S7): a replica method exists, its
//! options are valid, the source admits the login, it has the WAL senders and the slot that `pg_basebackup` needs, and it
//! can be read whole.
//!
//! The source is also read for a custom method, which cannot be tried. A sound source is then what shows that no page is
//! intact only here.
//!
//! The worst case: nothing is reserved, so another client may take the last slot or WAL sender after the check.

use super::wipe::By;
use super::{trial_backup, trial_options};
use crate::postgres::connect::remote_sql::{RemoteSql, literal};
use crate::postgres::connect::{self, Role};
use crate::postgres::context::chain;
use crate::postgres::shared::{JobCx, JobError};
use garden_client::postgres::ConnectError;
use garden_config::ReplicaMethod;
use proto::core::seen::{Failure, Upstream};
use proto::ids::MemberName;
use std::time::Duration;
use tokio::time::timeout;
use tokio_postgres::Client;
use tokio_postgres::error::SqlState;

/// The timeout for the logins and statements that test the WAL senders and the slot.
const ROOM_LIMIT: Duration = Duration::from_secs(30);

/// The source needs a moment to free the WAL sender of a session that was closed.
const SENDER_EXIT: Duration = Duration::from_millis(200);

/// Two WAL senders for `pg_basebackup`, and three for closed sessions that are no longer listed, but not yet gone.
const SPARE_SENDERS: u32 = 5;

/// What retains the WAL while `pg_basebackup` streams it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Slot {
    /// Whatever its options say: by default a temporary slot.
    AsConfigured,
    /// No slot is free, but this member's own slot retains the same WAL.
    Own,
}

/// Fails unless `methods` can replace the local data, and `source` is sound.
pub(super) async fn run(
    job: &JobCx,
    source: &Upstream,
    methods: &[ReplicaMethod],
    by: By<'_>,
) -> Result<(), JobError> {
    // A method that needs no source may be given none. `wipe` has then found another primary among these.
    let last_leader = job.shared.last_leader.borrow().clone();
    let known = [source.clone(), last_leader, job.shared.upstream()];
    let checked = async {
        let source = known.iter().find(|server| server.streams());
        let source = source.ok_or("no server is known that has the data")?;
        if !methods.iter().any(can_run) {
            return Err("none of create_replica_methods has a program that can be run".into());
        }
        if methods.contains(&ReplicaMethod::Basebackup) {
            trial_options::run(job).await?;
            let room = timeout(ROOM_LIMIT, has_room(job, source)).await;
            room.unwrap_or_else(|_| Err("it does not respond".into()))?;
            let_senders_exit(job, source).await;
        }
        trial_backup::run(job, source, by).await
    };
    let checked = job.cancel.run_until_cancelled(checked).await;
    job.check()?;
    // This kind of failure is retried, and never leads to a removal of the data.
    checked.ok_or(JobError::Cancelled)?.map_err(|why| {
        JobError::Failed(Failure::SourceUnavailable(format!(
            "{why}. Nothing was removed, because this member may have the only good copy. See `gardenctl doctor` before you use \
             `gardenctl reinit --skip-source-check`"
        )))
    })
}

/// The option with which `pg_basebackup` does without a free slot, if it must and can.
pub(super) async fn slot_option(job: &JobCx, source: &Upstream) -> Option<&'static str> {
    let ask = async {
        let session = connect::replication(job.ctx(), source, Role::Replication).await;
        slot(job, source, &session.ok()?).await.ok()
    };
    let found = job.cancel.run_until_cancelled(timeout(ROOM_LIMIT, ask));
    let found = found.await?.ok()?;
    let_senders_exit(job, source).await;
    (found? == Slot::Own).then_some("--no-slot")
}

/// Gives the sessions that were just closed time to end, unless `source` has enough WAL senders without theirs.
async fn let_senders_exit(job: &JobCx, source: &Upstream) {
    let query = format!(
        "SELECT 1 FROM pg_catalog.pg_stat_replication HAVING pg_catalog.count(*) + {SPARE_SENDERS} \
         <= pg_catalog.current_setting('max_wal_senders')::int"
    );
    if timeout(SENDER_EXIT, finds_a_row(job, source, &query)).await != Ok(true) {
        tokio::time::sleep(SENDER_EXIT).await;
    }
}

fn can_run(method: &ReplicaMethod) -> bool {
    let ReplicaMethod::Custom(custom) = method else {
        return true;
    };
    let program = custom.command.first();
    program.and_then(garden_config::programs::find).is_some()
}

/// Takes what `pg_basebackup` will take, and gives it back: two WAL senders and a slot.
async fn has_room(job: &JobCx, source: &Upstream) -> Result<(), String> {
    let login = async || connect::replication(job.ctx(), source, Role::Replication).await;
    let first = login().await.map_err(|err| chain(&err))?;
    slot(job, source, &first).await?;
    let_senders_exit(job, source).await;
    match login().await {
        Ok(_) => Ok(()),
        Err(ConnectError::Full(_)) if frees_a_sender(job, source).await => Ok(()),
        Err(err) => Err(format!("a clone needs two WAL senders: {}", chain(&err))),
    }
}

/// Whether the local server, which is stopped before the clone, streams from `source`.
async fn frees_a_sender(job: &JobCx, source: &Upstream) -> bool {
    let streams = "SELECT FROM pg_catalog.pg_stat_wal_receiver WHERE status = 'streaming'";
    let Ok(local) = connect::superuser(job.ctx()).await else {
        return false;
    };
    job.shared.upstream() == *source && local.query_one(streams, &[]).await.is_ok()
}

/// Creates and drops a temporary slot in the replication session `session`.
async fn slot(job: &JobCx, source: &Upstream, session: &Client) -> Result<Slot, String> {
    let config = job.ctx().config();
    let is_chosen = |option: &String| {
        ["--slot", "-S", "--no-slot"]
            .iter()
            .any(|name| option.starts_with(name))
            || ["--wal-method=fetch", "--wal-method=none"].contains(&option.as_str())
    };
    if config.postgresql.basebackup_options.iter().any(is_chosen) {
        return Ok(Slot::AsConfigured);
    }
    let own = MemberName::from(config.name.as_str()).slot_name();
    // Like the slot of `pg_basebackup`, it must differ from those of other members that check at the same moment.
    let name = format!("garden_check_{}", fastrand::u64(..));
    let create = format!("CREATE_REPLICATION_SLOT {name} TEMPORARY PHYSICAL");
    match session.simple_query(&create).await {
        Ok(_) => {
            let remove = format!("DROP_REPLICATION_SLOT {name}");
            let removed = session.simple_query(&remove).await;
            removed.map_err(|err| chain(&err))?;
            Ok(Slot::AsConfigured)
        }
        Err(err) if err.code() != Some(&SqlState::CONFIGURATION_LIMIT_EXCEEDED) => Err(chain(&err)),
        Err(_) if retains_wal(job, source, &own).await => Ok(Slot::Own),
        Err(_) => Err(format!(
            "all its replication slots are in use, and no slot {own} is known to retain WAL there: \
             drop a slot, or raise max_replication_slots"
        )),
    }
}

async fn retains_wal(job: &JobCx, source: &Upstream, slot: &str) -> bool {
    let query = format!(
        "SELECT 1 FROM pg_catalog.pg_replication_slots \
         WHERE slot_name = {} AND slot_type = 'physical' AND wal_status IN ('reserved', 'extended')",
        literal(slot)
    );
    finds_a_row(job, source, &query).await
}

async fn finds_a_row(job: &JobCx, source: &Upstream, query: &str) -> bool {
    let Ok(sql) = RemoteSql::open(job.ctx(), source).await else {
        return false;
    };
    matches!(sql.value(query).await, Ok(Some(_)))
}
