//! Removes the originals of the values that the owner's script has masked in a staging copy.
//!
//! The worst cases: the copy needs room and time to rewrite each table, and a materialized view that cannot be
//! computed without another server stays empty.

use super::examine::texts;
use anyhow::Result;
use tokio_postgres::Client;

/// The planner's statistics quote values, and `ANALYZE` keeps those of a table that has become empty.
const STATISTICS: &str = "DELETE FROM pg_statistic; DELETE FROM pg_statistic_ext_data";

const VIEWS: &str =
    "SELECT oid::regclass::text FROM pg_class WHERE relkind = 'm' AND relispopulated ORDER BY oid";

/// Cleans the client's database. Returns the materialized views that stay empty.
pub(super) async fn remove_originals(client: &Client) -> Result<Vec<String>> {
    client.batch_execute(STATISTICS).await?;
    let mut views = texts(client, VIEWS).await?;
    for view in &views {
        client
            .batch_execute(&format!("REFRESH MATERIALIZED VIEW {view} WITH NO DATA"))
            .await?;
    }
    // The functions of an index or a view may rely on the usual path, and run as its owner.
    client
        .batch_execute("SET search_path = \"$user\", public")
        .await?;
    // Rows that production had deleted are in the files, too, so no table is left out. Only as a statement of its own
    // does this commit after each table, and so release its locks.
    client.batch_execute("VACUUM FULL").await?;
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
    client.batch_execute("ANALYZE").await?;
    Ok(views)
}
