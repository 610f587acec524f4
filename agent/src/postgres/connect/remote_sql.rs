//! SQL on the server that this member is to follow, even if that server has no free connection.
//!
//! Commits that wait for a standby can occupy every connection, also those reserved for superusers, and they release
//! them only when the standby has rejoined (guarantee L2). A WAL sender counts against `max_wal_senders` instead, and
//! runs SQL if it names a database, but only by the simple query protocol. So this module offers no other.
//!
//! The worst case: a check occupies one WAL sender while it runs.

use super::Role;
use crate::postgres::connect;
use crate::postgres::context::PgContext;
use garden_client::postgres::ConnectError;
use proto::core::seen::Upstream;
use tokio_postgres::{Client, Error, SimpleQueryMessage};

/// The columns of a row as text; `None` is NULL.
pub(crate) type Row = Vec<Option<String>>;

/// A session with another server.
pub(crate) struct RemoteSql(Client);

impl RemoteSql {
    /// Logs in as the rewind user, or as the superuser if the rewind user does not exist yet or the server is full.
    pub(crate) async fn open(ctx: &PgContext, upstream: &Upstream) -> Result<Self, ConnectError> {
        let login = match connect::remote(ctx, upstream, Role::Rewind).await {
            Err(ConnectError::Other(_) | ConnectError::Denied(..))
                if ctx.config().postgresql.rewind.is_some() =>
            {
                connect::remote(ctx, upstream, Role::Superuser).await
            }
            other => other,
        };
        match login {
            // A refusal of the superuser is not reported: callers skip a check for which no login is permitted.
            Err(full @ ConnectError::Full(_)) => Self::of_full(ctx, upstream).await.or(Err(full)),
            other => other.map(Self),
        }
    }

    /// Logs in as the superuser: as a WAL sender, or else through a reserved connection.
    pub(crate) async fn of_full(
        ctx: &PgContext,
        upstream: &Upstream,
    ) -> Result<Self, ConnectError> {
        match connect::remote_wal_sender(ctx, upstream).await {
            Err(ConnectError::Full(_)) => connect::remote(ctx, upstream, Role::Superuser).await,
            other => other,
        }
        .map(Self)
    }

    /// Runs one or more statements, and returns all their rows.
    pub(crate) async fn rows(&self, sql: &str) -> Result<Vec<Row>, Error> {
        let mut rows = Vec::new();
        for message in self.0.simple_query(sql).await? {
            if let SimpleQueryMessage::Row(row) = message {
                let columns = (0..row.len()).map(|index| Ok(row.try_get(index)?.map(String::from)));
                rows.push(columns.collect::<Result<Row, Error>>()?);
            }
        }
        Ok(rows)
    }

    /// The first column of each row, without NULLs.
    pub(crate) async fn column(&self, sql: &str) -> Result<Vec<String>, Error> {
        let rows = self.rows(sql).await?.into_iter();
        Ok(rows.filter_map(|row| row.into_iter().next()?).collect())
    }

    /// The first column of the first row; `None` for NULL or no row.
    pub(crate) async fn value(&self, sql: &str) -> Result<Option<String>, Error> {
        Ok(self.column(sql).await?.into_iter().next())
    }

    /// Whether a file of the data directory has these bytes at `offset`; `None` if there is no such file.
    pub(crate) async fn has_bytes(
        &self,
        file: &str,
        offset: i64,
        bytes: [u8; 8],
    ) -> Result<Option<bool>, Error> {
        let sql = format!(
            "SELECT pg_catalog.encode(pg_catalog.pg_read_binary_file({}, {offset}, 8, true), 'hex')",
            literal(file)
        );
        let expected = format!("{:016x}", u64::from_be_bytes(bytes));
        Ok(self.value(&sql).await?.map(|found| found == expected))
    }
}

/// `text` as a string constant, whatever `standard_conforming_strings` is.
pub(crate) fn literal(text: &str) -> String {
    format!("E'{}'", text.replace('\\', "\\\\").replace('\'', "''"))
}
