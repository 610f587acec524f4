//! Reads the counters that can wrap around, and those of checksum failures. The queries assign no transaction ID, so they
//! also work at the limit.

use crate::postgres::context::PgContext;
use garden_report::rest::wraparound::{Counter, Shortage};
use tokio_postgres::{Client, Error};

/// A file of `pg_multixact/members` has 32 pages, with four members in 20 bytes. PostgreSQL 19 has no limit for them.
/// A connection limit of -2 marks a database whose `DROP` was interrupted, and which PostgreSQL does not count.
const COUNTERS: &str = "SELECT max(age(datfrozenxid))::int8, current_setting('autovacuum_freeze_max_age')::int8, \
    max(mxid_age(datminmxid))::int8, current_setting('autovacuum_multixact_freeze_max_age')::int8, \
    (SELECT count(*) * 32 * (current_setting('block_size')::int / 20 * 4) FROM pg_ls_dir('pg_multixact/members', true, false) \
    WHERE current_setting('server_version_num')::int < 190000), pg_is_in_recovery() FROM pg_database WHERE datconnlimit <> -2";

/// The counter that a primary is running out of. A standby has the same, and can do nothing about it.
pub(crate) async fn shortage(client: &Client) -> Result<Option<Shortage>, Error> {
    let row = client.query_one(COUNTERS, &[]).await?;
    let worst = Shortage::worst([
        (Counter::Transactions, row.try_get(0)?, row.try_get(1)?),
        (Counter::Multixacts, row.try_get(2)?, row.try_get(3)?),
        (Counter::MultixactMembers, row.try_get(4)?, 0),
    ]);
    let is_standby: bool = row.try_get(5)?;
    Ok(worst.filter(|_| !is_standby))
}

/// The view `pg_stat_database` would compute all its columns. Zero stands for the shared catalogs.
const CHECKSUM_FAILURES: &str = "SELECT oid, coalesce(extract(epoch FROM pg_stat_get_db_checksum_last_failure(oid)) * 1000000, 0)::int8 \
    FROM (SELECT 0::oid UNION ALL SELECT oid FROM pg_database) d (oid) WHERE pg_stat_get_db_checksum_failures(oid) > 0";

/// Requests a scan of the databases in which PostgreSQL has counted a wrong checksum.
pub(crate) async fn note_checksum_failures(ctx: &PgContext, client: &Client) -> Result<(), Error> {
    let rows = client.query_typed(CHECKSUM_FAILURES, &[]).await?;
    let last_failures = rows
        .iter()
        .map(|row| Ok((row.try_get(0)?, row.try_get(1)?)));
    ctx.damage
        .note_counters(last_failures.collect::<Result<_, Error>>()?);
    Ok(())
}
