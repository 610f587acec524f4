//! An upper bound for the end of the WAL, from a few page headers.
//!
//! The start of a crashed primary waits for it, and `pg_waldump` would read everything since the last checkpoint. No
//! checksum is verified, so damaged WAL only makes the bound higher. The layout is that of `XLogPageHeaderData` and
//! `XLogRecord` in PostgreSQL's source.

use super::{controldata, wal_end};
use crate::postgres::context::PgContext;
use crate::postgres::context::control_cache::Control;
use garden_client::disk;
use proto::core::seen::{ControlData, ControlState};
use proto::wal::{Lsn, Timeline};
use std::os::unix::fs::FileExt;
use std::path::Path;

/// The offsets of `xlp_pageaddr` and `xlp_rem_len` in a page header.
const PAGE_ADDRESS: usize = 8;
const CONTINUED_LENGTH: usize = 16;

/// The length of a page header, and of the first one in a segment.
const SHORT_HEADER: u64 = 24;
const LONG_HEADER: u64 = 40;

/// The length of a record that switches to the next segment. It has only a header.
const SWITCH_RECORD: u64 = 24;
const ALIGNMENT: u64 = 8;

/// The most that a checkpoint record occupies, with a page header inside it.
const CHECKPOINT_RECORD_MAX: u64 = 128 + LONG_HEADER;

/// Fills in [`ControlData::is_backup`] and [`ControlData::wal_ends_by`] for a server that is `stopped`, or starting.
/// What cannot be read stays unchanged.
pub(crate) async fn add(ctx: &PgContext, data: &mut ControlData, stopped: bool) -> Option<()> {
    let control = controldata::read_all(ctx).await.ok()?;
    let label = ctx.data_dir().join("backup_label");
    let of_a_primary = data.state.is_of_a_primary();
    // After a rewind, and in the backup of a standby, the minimum recovery point shows which WAL is needed.
    data.is_backup = match of_a_primary {
        true => disk::on_disk(move || label.exists()).await?,
        false => control.in_backup,
    };
    if stopped && !data.is_backup && data.state == ControlState::ShutDown {
        // After a clean shutdown PostgreSQL ignores later WAL, which a separate volume may still have.
        data.wal_ends_by = data
            .checkpoint_end
            .or(Some(Lsn(data.checkpoint.0 + CHECKPOINT_RECORD_MAX)));
    } else if data.is_backup || (stopped && of_a_primary) {
        let wal = ctx.data_dir().join("pg_wal");
        let bound = disk::on_disk(move || Wal::new(&wal, &control).bound(&control.data)).await??;
        data.wal_ends_by = data.checkpoint_end.or(Some(bound));
    }
    Some(())
}

/// The segments of one timeline. Sizes are in bytes.
struct Wal<'a> {
    dir: &'a Path,
    timeline: Timeline,
    page_size: u64,
    segment_size: u64,
}

impl<'a> Wal<'a> {
    fn new(dir: &'a Path, control: &Control) -> Self {
        Self {
            dir,
            timeline: control.data.last_timeline(),
            page_size: control.wal_page,
            segment_size: control.wal_segment,
        }
    }

    /// `None` if the WAL is unreadable or encrypted, or continues on a later timeline. Does blocking I/O.
    fn bound(&self, control: &ControlData) -> Option<Lsn> {
        let known = control.checkpoint.max(control.min_recovery_end);
        let first_name = wal_end::segment(self.timeline, known, self.segment_size);
        let mut names = wal_end::segments(self.dir)?;
        names.retain(|name| *name >= first_name);
        if names.is_empty() {
            return Some(known);
        }
        if names
            .iter()
            .any(|name| name.get(..8) != first_name.get(..8))
        {
            return None;
        }
        // Written pages are followed by pages that are empty or recycled, so a binary search finds the last one.
        let mut written = known.0.checked_div(self.page_size)?;
        let mut last_page = self.page(written).ok()??;
        let mut unwritten = written + names.len() as u64 * (self.segment_size / self.page_size);
        while unwritten > written + 1 {
            let middle = written.midpoint(unwritten);
            match self.page(middle).ok()? {
                Some(page) => (written, last_page) = (middle, page),
                None if self.next_segment_is_written(middle)? => written = middle,
                None => unwritten = middle,
            }
        }
        Some(self.end_in(&last_page, written * self.page_size))
    }

    /// A switch leaves the rest of its segment empty.
    fn next_segment_is_written(&self, page: u64) -> Option<bool> {
        let first = (page + 1).checked_next_multiple_of(self.segment_size / self.page_size)?;
        Some(self.page(first).ok()?.is_some())
    }

    /// The page with this number; `None` if it holds no WAL of that position.
    fn page(&self, number: u64) -> std::io::Result<Option<Vec<u8>>> {
        let address = number * self.page_size;
        let name = wal_end::segment(self.timeline, Lsn(address), self.segment_size);
        let file = match std::fs::File::open(self.dir.join(name)) {
            Err(err) if err.kind() == std::io::ErrorKind::NotFound => return Ok(None),
            other => other?,
        };
        let mut page = vec![0; usize::try_from(self.page_size).map_err(std::io::Error::other)?];
        file.read_exact_at(&mut page, address % self.segment_size)?;
        let is_written = bytes_at(&page, PAGE_ADDRESS) == Some(address.to_ne_bytes());
        Ok(is_written.then_some(page))
    }

    /// Where the records of the last page end. A primary fills the rest of a page with zeros.
    fn end_in(&self, page: &[u8], address: u64) -> Lsn {
        let length_at =
            |offset| bytes_at(page, offset).map_or(0, |bytes| u64::from(u32::from_ne_bytes(bytes)));
        let header = match address.is_multiple_of(self.segment_size) {
            true => LONG_HEADER,
            false => SHORT_HEADER,
        };
        let mut last_length = length_at(CONTINUED_LENGTH);
        let mut offset = header + last_length.next_multiple_of(ALIGNMENT);
        while let length @ 1.. = usize::try_from(offset).map_or(0, length_at) {
            last_length = length;
            offset += length.next_multiple_of(ALIGNMENT);
        }
        let end = address + offset.min(self.page_size);
        match last_length <= SWITCH_RECORD {
            true => Lsn(end.next_multiple_of(self.segment_size)),
            false => Lsn(end),
        }
    }
}

fn bytes_at<const N: usize>(page: &[u8], offset: usize) -> Option<[u8; N]> {
    page.get(offset..)?.first_chunk().copied()
}
