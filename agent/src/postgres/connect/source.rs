//! Diagnoses why a standby receives no WAL from its source. PostgreSQL reports the reason only in its log.

use super::Role;
use super::target::credentials;
use crate::postgres::connect;
use crate::postgres::context::PgContext;
use garden_client::postgres::ConnectError;
use garden_client::postgres::user_of;
use proto::core::reason::{Cause, Diagnosis};
use proto::core::seen::Upstream;
use proto::ids::MemberName;
use std::time::Duration;

/// The timeout for all queries together.
const LIMIT: Duration = Duration::from_secs(8);

/// Queries the local standby and `source` for the reason why the standby does not stream. Takes at most 8 s.
pub async fn trouble(ctx: &PgContext, source: &Upstream) -> Diagnosis {
    let asked = async {
        let delay = apply_delay(ctx).await;
        if let Some((delay, true)) = &delay {
            let text = format!("replay is waiting for recovery_min_apply_delay of {delay}");
            return Diagnosis::new(Cause::ApplyDelay, text);
        }
        if let Err(err) = connect::replication(ctx, source, Role::Replication).await {
            let config = ctx.config();
            let user = user_of(credentials(&config.postgresql, Role::Replication));
            let cause = err.cause().unwrap_or(Cause::SourceUnreachable);
            return Diagnosis::new(
                cause,
                format!("could not open a replication connection as {user}: {err}"),
            );
        }
        if let Ok(Some(why)) = slot(ctx, source).await {
            return why;
        }
        if let Ok(true) = lacks_wal(ctx, source).await {
            let text = "WAL that this member needs has been removed on the source";
            return Diagnosis::new(Cause::WalRemoved, text);
        }
        // A delayed standby may hold the only copy of rows that were deleted by mistake, so `reinit` is not advised.
        let cause = delay.map_or(Cause::NotStreaming, |_| Cause::DelayedNotStreaming);
        Diagnosis::new(
            cause,
            "see the PostgreSQL log on this member for the reason",
        )
    };
    tokio::time::timeout(LIMIT, asked)
        .await
        .unwrap_or_else(|_| {
            let text = format!(
                "the source did not respond within {}",
                proto::time::human(LIMIT)
            );
            Diagnosis::new(Cause::SourceUnreachable, text)
        })
}

/// The `recovery_min_apply_delay` of a delayed standby, and whether replay waits for it now. PostgreSQL starts a WAL
/// receiver only when it has replayed the WAL that it has.
async fn apply_delay(ctx: &PgContext) -> Option<(String, bool)> {
    let query = "SELECT pg_catalog.current_setting('recovery_min_apply_delay'), \
        EXISTS (SELECT FROM pg_catalog.pg_stat_activity WHERE wait_event = 'RecoveryApplyDelay')";
    let local = connect::superuser(ctx).await.ok()?;
    let row = local.query_one(query, &[]).await.ok()?;
    let delay: String = row.try_get(0).ok()?;
    (delay != "0").then_some((delay, row.try_get(1).ok()?))
}

/// What is wrong with the slot that this standby streams through.
async fn slot(ctx: &PgContext, source: &Upstream) -> Result<Option<Diagnosis>, ConnectError> {
    let slot = match source {
        Upstream::Member { .. } => Some(MemberName::new(ctx.config().name.as_str()).slot_name()),
        Upstream::Remote { slot, .. } => slot.clone(),
        Upstream::None | Upstream::Voter { .. } => None,
    };
    let Some(slot) = slot.filter(|_| ctx.cluster().use_slots) else {
        return Ok(None);
    };
    let client = connect::remote(ctx, source, Role::Rewind).await?;
    let query = "SELECT active, COALESCE(wal_status, '') = 'lost' \
        FROM pg_catalog.pg_replication_slots WHERE slot_name::text = $1";
    let failed = |err: tokio_postgres::Error| connect::classify(&err);
    let Some(row) = client.query_opt(query, &[&slot]).await.map_err(failed)? else {
        let text = format!("replication slot {slot} does not exist on the source");
        return Ok(Some(Diagnosis::new(Cause::SlotUnusable, text)));
    };
    let (active, lost): (bool, bool) = (
        row.try_get(0).map_err(failed)?,
        row.try_get(1).map_err(failed)?,
    );
    Ok(if lost {
        let text = format!("WAL that replication slot {slot} needs has been removed on the source");
        Some(Diagnosis::new(Cause::WalRemoved, text))
    } else {
        let text = format!("replication slot {slot} is in use by another standby");
        active.then(|| Diagnosis::new(Cause::SlotUnusable, text))
    })
}

/// Whether `source` responds, and is not known to have removed this WAL segment.
pub(crate) async fn may_supply(ctx: &PgContext, source: &Upstream, segment: &str) -> bool {
    let query = "SELECT pg_catalog.substr($1::text, 9) < min(pg_catalog.substr(name, 9)) \
        FROM pg_catalog.pg_ls_dir('pg_wal', true, false) AS name WHERE name ~ '^[0-9A-F]{24}$'";
    let asked = async {
        let is_removed = async {
            let remote = connect::remote(ctx, source, Role::Rewind).await.ok()?;
            let row = remote.query_one(query, &[&segment]).await.ok()?;
            row.try_get::<_, bool>(0).ok()
        };
        connect::replication(ctx, source, Role::Replication)
            .await
            .is_ok()
            && is_removed.await != Some(true)
    };
    tokio::time::timeout(LIMIT, asked).await == Ok(true)
}

/// Whether the source has removed the WAL file that this standby needs next.
async fn lacks_wal(ctx: &PgContext, source: &Upstream) -> Result<bool, ConnectError> {
    let failed = |err: tokio_postgres::Error| connect::classify(&err);
    let local = connect::superuser(ctx).await?;
    let position = "SELECT GREATEST(pg_catalog.pg_last_wal_receive_lsn(), \
        pg_catalog.pg_last_wal_replay_lsn())::text";
    let row = local.query_one(position, &[]).await.map_err(failed)?;
    let Some(position) = row.try_get::<_, Option<String>>(0).map_err(failed)? else {
        return Ok(false);
    };
    // Compare the WAL file names without their timeline prefix.
    let query = "SELECT pg_catalog.substr(pg_catalog.pg_walfile_name($1::text::pg_catalog.pg_lsn), 9) \
        < (SELECT min(pg_catalog.substr(name, 9)) FROM pg_catalog.pg_ls_dir('pg_wal', true, false) AS name \
        WHERE name ~ '^[0-9A-F]{24}$')";
    let remote = connect::remote(ctx, source, Role::Rewind).await?;
    let row = remote
        .query_one(query, &[&position])
        .await
        .map_err(failed)?;
    Ok(row.try_get::<_, Option<bool>>(0).map_err(failed)? == Some(true))
}
