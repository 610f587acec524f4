//! Reads the replication slots from `pg_replslot`, which needs no running server. A slot is stored at each checkpoint,
//! so a running server's position may be later. The layout is that of `ReplicationSlotOnDisk` in PostgreSQL's source.

use proto::wal::Lsn;
use std::path::Path;
use std::{fs, io};

const MAGIC: u32 = 0x0105_1CA1;

/// The offsets of `database` and `restart_lsn`.
const DATABASE: usize = 80;
const RESTART: usize = 96;

/// A slot that keeps WAL.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct StoredSlot {
    pub name: String,
    pub is_physical: bool,
    pub restart: Lsn,
}

fn parse(name: String, bytes: &[u8]) -> Option<StoredSlot> {
    let word = |at: usize| Some(u32::from_ne_bytes(*bytes.get(at..)?.first_chunk()?));
    (word(0)? == MAGIC).then_some(StoredSlot {
        name,
        is_physical: word(DATABASE)? == 0,
        restart: Lsn(u64::from_ne_bytes(*bytes.get(RESTART..)?.first_chunk()?)),
    })
}

/// Fails if any slot cannot be read. Does blocking I/O.
pub(crate) fn read(data_dir: &Path) -> io::Result<Vec<StoredSlot>> {
    let mut slots = Vec::new();
    for entry in fs::read_dir(data_dir.join("pg_replslot"))? {
        let entry = entry?;
        let name = entry.file_name().to_string_lossy().into_owned();
        // PostgreSQL ignores these, too. The dot is that of `.tmp`, and no slot's name has one.
        if name.contains('.') || !entry.path().is_dir() {
            continue;
        }
        let unknown = io::Error::other(format!("the slot {name} has an unknown format"));
        let slot = parse(name, &fs::read(entry.path().join("state"))?).ok_or(unknown)?;
        slots.extend((slot.restart != Lsn::NONE).then_some(slot));
    }
    Ok(slots)
}
