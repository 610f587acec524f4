//! Removes the originals of the values that the owner's script has masked in a staging copy.
//!
//! The worst cases: the copy needs room and time to rewrite each changed table, and a materialized view that cannot be
//! computed without another server stays empty.

use super::examine::texts;
use anyhow::Result;
use std::time::Duration;
use tokio_postgres::Client;

/// The planner's statistics quote values, and `ANALYZE` keeps those of a table that has become empty.
const STATISTICS: &str = "DELETE FROM pg_statistic; DELETE FROM pg_statistic_ext_data";

const VIEWS: &str =
    "SELECT oid::regclass::text FROM pg_class WHERE relkind = 'm' AND relispopulated ORDER BY oid";

/// The tables whose files may have old versions of rows, or a dropped column. A recovery resets the counters. Before
/// version 15, PostgreSQL may lose some of them.
const CHANGED: &str = "SELECT oid::regclass::text FROM pg_class c WHERE relkind = 'r' AND relpersistence <> 't' AND (
    oid IN ('pg_statistic'::regclass, 'pg_statistic_ext_data'::regclass)
    OR pg_stat_get_tuples_updated(oid) + pg_stat_get_tuples_deleted(oid) > 0
    OR EXISTS (SELECT FROM pg_attribute WHERE attrelid = c.oid AND attisdropped)
    OR current_setting('server_version_num')::int < 150000 OR NOT current_setting('track_counts')::bool)";

const OTHERS: &str = "SELECT pid::text FROM pg_stat_activity WHERE backend_type = 'client backend' AND application_name <> 'garden-agent'";

/// Waits for the script's sessions, which report their counters as they end.
pub(super) async fn await_script(client: &Client) -> Result<()> {
    while !texts(client, OTHERS).await?.is_empty() {
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    Ok(())
}

/// Cleans the client's database. Returns the materialized views that stay empty.
pub(super) async fn remove_originals(client: &Client) -> Result<Vec<String>> {
    client.batch_execute(STATISTICS).await?;
    let (mut views, changed) = (texts(client, VIEWS).await?, texts(client, CHANGED).await?);
    // Each of these statements commits, and so releases its locks.
    for table in changed {
        client
            .batch_execute(&format!("VACUUM FULL {table}"))
            .await?;
    }
    for view in &views {
        client
            .batch_execute(&format!("REFRESH MATERIALIZED VIEW {view} WITH NO DATA"))
            .await?;
    }
    // The functions of a view may rely on the usual path, and run as its owner.
    client
        .batch_execute("SET search_path = \"$user\", public")
        .await?;
    // A view that reads an empty one fails, so no view can copy an original.
    loop {
        let mut left = Vec::new();
        for view in &views {
            let refreshed = client
                .batch_execute(&format!("REFRESH MATERIALIZED VIEW {view}"))
                .await;
            left.extend(refreshed.is_err().then(|| view.clone()));
        }
        if std::mem::replace(&mut views, left).len() == views.len() {
            break;
        }
    }
    client.batch_execute("SET search_path = pg_catalog").await?;
    client.batch_execute("ANALYZE").await?;
    Ok(views)
}
