//! Finds settings that prevent a start only with this server's prepared transactions and replication slots.

use crate::postgres::conf::settings::Settings;
use crate::postgres::connect;
use crate::postgres::context::PgContext;

const COUNTS: &str = "SELECT (SELECT pg_catalog.count(*) FROM pg_catalog.pg_prepared_xacts), pg_catalog.count(*), \
    pg_catalog.min(slot_name::text) FILTER (WHERE slot_type = 'logical') \
    FROM pg_catalog.pg_replication_slots WHERE NOT temporary";

/// The first such setting. The agent passes all of them on the command line, so no file overrides them.
pub(super) async fn conflict(ctx: &PgContext, settings: &Settings) -> Option<String> {
    let row = connect::superuser(ctx)
        .await
        .ok()?
        .query_one(COUNTS, &[])
        .await
        .ok()?;
    let limits = [
        ("max_prepared_transactions", "prepared transactions"),
        ("max_replication_slots", "replication slots"),
    ];
    for (column, (name, what)) in limits.into_iter().enumerate() {
        let count: i64 = row.try_get(column).ok()?;
        let limit = settings
            .get(name)
            .and_then(|value| value.parse::<i64>().ok());
        if let Some(limit) = limit.filter(|limit| *limit < count) {
            return Some(format!(
                "{name} would be {limit}, but the number of {what} is {count}"
            ));
        }
    }
    let slot = row.try_get::<_, Option<String>>(2).ok()??;
    // PostgreSQL 19 switches logical decoding on by itself.
    let level = settings
        .get("wal_level")
        .filter(|level| !level.eq_ignore_ascii_case("logical"))?;
    (ctx.major_version().await.ok()? < 19)
        .then(|| format!("wal_level would be {level}, but the logical slot {slot} exists"))
}
