//! What this agent has seen of the WAL that its own server has written.

use crate::dcs::WalPoint;
use crate::wal::{Lsn, Timeline};
use serde::{Deserialize, Serialize};

/// The positions that the local primary has reached. They outlast a stop of PostgreSQL, and never decrease on one
/// timeline.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct OwnWal {
    flushed: Option<WalPoint>,
    confirmed: Option<WalPoint>,
    forked: Option<Timeline>,
    reverted_from: Option<WalPoint>,
    #[serde(skip_serializing_if = "Option::is_none")]
    first_confirmed: Option<FirstConfirmed>,
    #[serde(skip_serializing_if = "Option::is_none")]
    stopped_at: Option<Lsn>,
    #[serde(skip_serializing_if = "Option::is_none")]
    first_flushed: Option<WalPoint>,
}

/// The first new position that standbys have confirmed to the running postmaster.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct FirstConfirmed {
    postmaster: i32,
    point: WalPoint,
}

fn advance(known: &mut Option<WalPoint>, seen: WalPoint) {
    let is_later = |known: &WalPoint| {
        known.system == seen.system && known.timeline == seen.timeline && known.lsn > seen.lsn
    };
    *known = known.filter(is_later).or(Some(seen));
}

impl OwnWal {
    /// Whether nothing is known.
    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    /// The highest position that the primary has flushed.
    pub fn flushed(&self) -> Option<WalPoint> {
        self.flushed
    }

    /// The first position that the primary was seen to flush on its timeline. Safe bound: the timeline begins no later.
    pub fn first_flushed(&self) -> Option<WalPoint> {
        self.first_flushed
    }

    /// The highest position that its synchronous standbys have confirmed.
    pub fn confirmed(&self) -> Option<WalPoint> {
        self.confirmed
    }

    /// The timeline on which the server has run as a primary after losing a part of it. Its WAL then differs from that
    /// of other members at the same positions, and nothing in PostgreSQL shows that.
    pub fn forked(&self) -> Option<Timeline> {
        self.forked
    }

    /// A position that the stopped primary was found to lack in pause, while an operator may still choose its data.
    pub fn reverted_from(&self) -> Option<WalPoint> {
        self.reverted_from
    }

    /// The last checkpoint of data that was found stopped as a primary. A start as a standby keeps the checkpoint, but
    /// the control file then no longer shows who wrote it.
    pub fn stopped_at(&self) -> Option<Lsn> {
        self.stopped_at
    }

    /// Sets [`Self::stopped_at`].
    pub fn note_stop(&mut self, checkpoint: Option<Lsn>) {
        self.stopped_at = checkpoint;
    }

    /// Sets [`Self::reverted_from`].
    pub fn note_revert(&mut self, reached: WalPoint) {
        self.reverted_from = Some(reached);
    }

    /// The operator has chosen this data, or that of the other members.
    pub fn forget_revert(&mut self) {
        self.reverted_from = None;
    }

    /// Notes a position that the primary has flushed.
    pub fn note_flushed(&mut self, point: WalPoint) {
        advance(&mut self.flushed, point);
        let is_same =
            |first: &WalPoint| first.system == point.system && first.timeline == point.timeline;
        self.first_flushed = self.first_flushed.filter(is_same).or(Some(point));
    }

    /// Notes a position that the synchronous standbys have confirmed.
    pub fn note_confirmed(&mut self, point: WalPoint) {
        advance(&mut self.confirmed, point);
    }

    /// Notes a confirmed position that is beyond the published one, unless this postmaster has had one before.
    pub fn note_progress(&mut self, postmaster: i32, point: WalPoint) {
        self.first_confirmed
            .get_or_insert(FirstConfirmed { postmaster, point });
    }

    /// Forgets the progress of any other postmaster than the one that leads now.
    pub fn leads_with(&mut self, postmaster: Option<i32>) {
        self.first_confirmed
            .take_if(|first| Some(first.postmaster) != postmaster);
    }

    /// Whether the `published` position stems from the postmaster that still runs. Its data has not gone back since.
    pub fn has_published(&self, published: WalPoint) -> bool {
        self.first_confirmed.is_some_and(|first| {
            first.point.timeline == published.timeline && first.point.lsn <= published.lsn
        })
    }

    /// The server is no synchronous primary any more, so it has nothing to publish.
    pub fn forget_confirmed(&mut self) {
        (self.confirmed, self.first_confirmed) = (None, None);
    }

    /// Sets [`Self::forked`].
    pub fn note_fork(&mut self, timeline: Timeline) {
        self.forked = Some(timeline);
    }

    /// The data directory was replaced, or has left the timeline.
    pub fn forget_fork(&mut self) {
        self.forked = None;
    }
}
