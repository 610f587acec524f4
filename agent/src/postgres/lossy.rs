//! Reads the names of databases and roles. PostgreSQL stores each one in the encoding of the database from which it was
//! created, so it may be invalid in ours.

use std::error::Error;
use tokio_postgres::types::{FromSql, Type};

/// Text or `bytea`, with a replacement character for what is not UTF-8.
pub(crate) struct Lossy(pub String);

impl FromSql<'_> for Lossy {
    fn from_sql(_: &Type, raw: &[u8]) -> Result<Self, Box<dyn Error + Sync + Send>> {
        Ok(Self(String::from_utf8_lossy(raw).into_owned()))
    }

    fn accepts(kind: &Type) -> bool {
        *kind == Type::BYTEA || String::accepts(kind)
    }
}

/// SQL for the bytes of a text expression. A database with the encoding `SQL_ASCII` refuses to send invalid text.
pub(crate) fn bytes_of(text: &str) -> String {
    format!(
        "CASE getdatabaseencoding() WHEN 'SQL_ASCII' THEN convert_to({text}, 'SQL_ASCII') ELSE textsend({text}) END"
    )
}
