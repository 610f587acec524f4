//! Which rows a restore to a time must have, and which it must not have. A row is committed between its statement and the
//! acknowledgement, so only the row that is in transit at that time may be either.

use crate::Ledger;
use anyhow::{Result, ensure};
use std::collections::BTreeSet;
use std::time::{Duration, Instant};

/// Covers the rounding of a target to milliseconds, and the conversion between the clocks.
const TOLERANCE: Duration = Duration::from_millis(5);

/// A row, as its writer and its number.
pub(super) type Row = (i32, i64);

/// A restore of the cluster, which has given up the rows after its target.
#[derive(Clone, Copy)]
pub(super) struct Restored {
    pub target: Instant,
    /// At some moment between these two, the restored data has replaced the old.
    pub began: Instant,
    pub ended: Instant,
}

/// The rows of one writer. A restore ends an era.
pub(super) struct Era {
    pub ledger: Ledger,
    pub restored: Option<Restored>,
}

impl Era {
    /// The rows that must be there, and those that may.
    fn at(&self, time: Instant) -> (BTreeSet<Row>, BTreeSet<Row>) {
        let (least, most) = match self.restored {
            Some(it) if time >= it.ended => (it.target, it.target),
            Some(it) if time >= it.began => (it.target, time),
            _ => (time, time),
        };
        let (acks, row) = (&self.ledger.acks, |seq: i64| (self.ledger.writer, seq));
        let must = acks.iter().filter(|ack| ack.at + TOLERANCE < least);
        let too_late = acks.iter().find(|ack| ack.sent > most + TOLERANCE);
        let sent = acks.iter().map(|ack| ack.seq);
        let sent = sent.chain(self.ledger.unknown.iter().copied());
        let may = sent.filter(|seq| too_late.is_none_or(|first| *seq < first.seq));
        (
            must.map(|ack| row(ack.seq)).collect(),
            may.map(row).collect(),
        )
    }
}

/// Fails unless `found` is what the cluster had at this time.
pub(super) fn compare(eras: &[Era], time: Instant, found: &[Row]) -> Result<()> {
    let (mut must, mut may) = (BTreeSet::new(), BTreeSet::new());
    for (least, most) in eras.iter().map(|era| era.at(time)) {
        must.extend(least);
        may.extend(most);
    }
    let distinct = BTreeSet::from_iter(found.iter().copied());
    ensure!(
        distinct.len() == found.len(),
        "wrong rows: some are doubled"
    );
    let (missing, extra) = (&must - &distinct, &distinct - &may);
    ensure!(
        missing.is_empty() && extra.is_empty(),
        "wrong rows: {} are missing, from {:?} on, and {} are too many, from {:?} on",
        missing.len(),
        missing.first(),
        extra.len(),
        extra.first()
    );
    Ok(())
}

/// Fails unless `found` has all rows from before this time. It may have later ones.
pub(super) fn compare_earlier(eras: &[Era], time: Instant, found: &[Row]) -> Result<()> {
    let mut must = eras.iter().flat_map(|era| era.at(time).0);
    let missing = must.find(|row| !found.contains(row));
    ensure!(missing.is_none(), "wrong rows: {missing:?} is missing");
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::workload::Ack;

    #[test]
    fn a_restore_must_have_exactly_the_rows_of_its_time() {
        let start = Instant::now();
        let at = |tenths: u64| start + Duration::from_millis(100 * tenths);
        // Row n is sent at second n, and acknowledged 0.2 s later.
        let ack = |n: u8| Ack {
            seq: n.into(),
            sent: at(10 * u64::from(n)),
            at: at(10 * u64::from(n) + 2),
            server: 0,
        };
        let ledger = Ledger {
            acks: (1..=3).map(ack).collect(),
            ..Ledger::default()
        };
        let restored = Some(Restored {
            target: at(15),
            began: at(40),
            ended: at(50),
        });
        let eras = [Era { ledger, restored }];
        for (time, rows, is_right) in [
            (25, &[1, 2][..], true),
            (25, &[1], false),
            (25, &[1, 2, 3], false),
            (25, &[1, 2, 2], false),
            (21, &[1], true),
            (21, &[1, 2], true),
            (55, &[1], true),
            (55, &[1, 2], false),
        ] {
            let found = Vec::from_iter(rows.iter().map(|seq| (0, *seq)));
            let result = compare(&eras, at(time), &found);
            assert_eq!(result.is_ok(), is_right, "{time} {rows:?}");
        }
    }
}
