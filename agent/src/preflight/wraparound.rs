//! Names what keeps `VACUUM` from freezing old rows, when a counter is running out.

use super::query::{Failed, session};
use crate::postgres::PgContext;
use crate::postgres::lossy::Lossy;
use crate::postgres::observe::counters;
use garden_report::overview::slots;
use garden_report::rest::preflight::{Problem, Topic};
use garden_report::rest::wraparound::Counter;
use proto::dcs::ClusterView;

/// The oldest holders of a transaction ID: the kind, the name, a statement that ends it, the age, and whether it is a
/// transaction of over an hour. Only such a transaction holds multixacts. A WAL sender without a slot counts as a session.
const HOLDERS: &str = "SELECT * FROM (\
    SELECT 'slot', slot_name::text, '', greatest(age(xmin), age(catalog_xmin)), false FROM pg_replication_slots \
    UNION ALL SELECT 'prepared transaction', quote_literal(gid), format('COMMIT PREPARED or ROLLBACK PREPARED in database %I', database), \
    age(transaction), prepared < now() - interval '1 hour' FROM pg_prepared_xacts \
    UNION ALL SELECT 'session', format('%s (%s)', pid, backend_type), format('SELECT pg_terminate_backend(%s)', pid), \
    greatest(age(backend_xid), age(backend_xmin)), coalesce(xact_start < now() - interval '1 hour', false) \
    FROM pg_stat_activity WHERE backend_type <> 'autovacuum worker' AND pid NOT IN (SELECT pid FROM pg_stat_progress_vacuum)\
    ) h (kind, name, cure, age, is_long) WHERE age IS NOT NULL ORDER BY age DESC LIMIT 20";

const DATABASE: &str = "SELECT quote_ident(datname) FROM pg_database WHERE datconnlimit <> -2 \
    ORDER BY CASE WHEN $1 THEN age(datfrozenxid) ELSE mxid_age(datminmxid) END DESC LIMIT 1";

/// How many holders are named.
const NAMED_MAX: usize = 5;

pub(super) async fn problem(
    ctx: &PgContext,
    view: &ClusterView,
) -> Result<Option<Problem>, Failed> {
    let client = session(ctx, None).await?;
    let Some(shortage) = counters::shortage(&client).await? else {
        return Ok(None);
    };
    let of_xids = shortage.counter == Counter::Transactions;
    let mut sentences = vec![shortage.to_string()];
    for row in client.query(HOLDERS, &[]).await? {
        let (kind, Lossy(name), Lossy(cure)): (&str, _, _) =
            (row.try_get(0)?, row.try_get(1)?, row.try_get(2)?);
        let (age, is_long): (i32, bool) = (row.try_get(3)?, row.try_get(4)?);
        // A younger holder does not keep the counter this high.
        let holds = if of_xids {
            i64::from(age) > shortage.used / 2
        } else {
            is_long
        };
        if holds && sentences.len() <= NAMED_MAX {
            let cure = match kind {
                "slot" => slots::release(&ctx.config().scope, view, &ctx.cluster(), &name),
                _ => format!("run {cure}"),
            };
            sentences.push(format!("The {kind} {name} holds VACUUM back: {cure}"));
        }
    }
    let Lossy(database) = client.query_one(DATABASE, &[&of_xids]).await?.try_get(0)?;
    sentences.push(format!(
        "Run VACUUM (VERBOSE) in each old database, first in {database}, and close sessions with old temporary tables. \
         A failover does not help"
    ));
    let topic = match shortage.is_urgent() {
        true => Topic::Wraparound,
        false => Topic::OldRows,
    };
    Ok(Some(Problem::new(topic, sentences.join(". "))))
}
