//! The file that keeps a promoted server read-only until its WAL has been advanced. It is part of PostgreSQL's
//! configuration, and also tells a restarted agent that the advance is still owed. Does blocking I/O.

use super::{file_mode, remove_durably, write_durably};
use proto::wal::Lsn;
use std::io;
use std::path::Path;

/// Base backups and `pg_rewind` skip files that begin with `pgsql_tmp`.
pub(crate) const FILE: &str = "pgsql_tmp.advance.conf";

const BEGINNING: &str = "default_transaction_read_only = on\n\
    # garden-agent removes this file after the promotion, when it has advanced the WAL past ";

/// Whether the file exists.
pub(crate) fn is_owed(data_dir: &Path) -> bool {
    data_dir.join(FILE).exists()
}

/// Creates the file.
pub(crate) fn owe(data_dir: &Path, past: Lsn) -> io::Result<()> {
    let text = format!("{BEGINNING}{past}\n");
    write_durably(&data_dir.join(FILE), text.as_bytes(), file_mode(data_dir))
}

/// The position in the file; zero if it cannot be read, and `None` without the file.
pub(crate) fn owed(data_dir: &Path) -> Option<Lsn> {
    let text = std::fs::read_to_string(data_dir.join(FILE)).unwrap_or_default();
    let past = text
        .strip_prefix(BEGINNING)
        .and_then(|rest| rest.trim().parse().ok());
    is_owed(data_dir).then(|| past.unwrap_or_default())
}

/// Removes the file, if there is one.
pub(crate) fn settle(data_dir: &Path) -> io::Result<()> {
    match is_owed(data_dir) {
        true => remove_durably(&data_dir.join(FILE)),
        false => Ok(()),
    }
}
