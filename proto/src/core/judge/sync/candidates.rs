//! The standbys that may become synchronous, best first.

use crate::config::{ClusterConfig, Tags};
use crate::core::judge::{cascade, damage};
use crate::core::seen::{SqlSample, SyncState, WalSender};
use crate::dcs::{ClusterView, MemberRecord};
use crate::ids::MemberName;
use crate::wal::Lsn;
use serde::{Deserialize, Serialize};
use std::cmp::Reverse;

/// A standby that streams from us and may be synchronous.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Candidate {
    /// The standby's name as its member key spells it.
    pub name: String,
    /// The WAL position that the standby has acknowledged, at the current level of `synchronous_commit`.
    pub lsn: Lsn,
    /// The WAL position that the standby has flushed, which shows whether it has caught up.
    pub flush_lsn: Lsn,
    /// Whether commits wait for the standby, as PostgreSQL shows it.
    pub sync_state: SyncState,
    /// `sync_priority` of its tags.
    pub priority: i64,
    /// The standby is never promoted, so it is chosen only if no other is available.
    pub nofailover: bool,
}

/// All standbys that may be synchronous and are within `maximum_lag_on_syncnode`, best first.
///
/// Unlike Patroni, a standby that is already in `/sync` comes before one with equal priority and state that is a few
/// bytes further: positions of healthy standbys overtake each other all the time, and each swap would briefly leave
/// `/sync` with too few standbys.
pub fn candidates(
    view: &ClusterView,
    me: &MemberName,
    sample: &SqlSample,
    config: &ClusterConfig,
) -> Vec<Candidate> {
    let mut found: Vec<Candidate> = view
        .members
        .iter()
        .filter(|(name, entry)| *name != me && may_be_synchronous(&entry.record))
        .filter(|(name, _)| name.fits_sync_key())
        .filter(|(name, entry)| !cascades(view, sample, name, &entry.record))
        .filter_map(|(name, entry)| {
            let sender = sender_of(sample, name.as_str())?;
            // Guarantee S3: a diverged standby streams for a moment at each attempt. Patroni publishes its timeline late.
            let timeline = entry
                .record
                .timeline
                .filter(|_| entry.record.capabilities.is_some());
            if sender.sync_state.is_async()
                && timeline.is_some_and(|its| Some(its) < sample.timeline)
            {
                return None;
            }
            let tags = Tags(entry.record.tags.clone());
            Some(Candidate {
                name: name.as_str().to_owned(),
                lsn: acknowledged(sample, sender).some()?,
                flush_lsn: sender.flush_lsn,
                sync_state: sender.sync_state.clone(),
                priority: tags.sync_priority(),
                nofailover: tags.nofailover(),
            })
        })
        .collect();
    let furthest = match found.as_slice() {
        [_] => Some(sample.flush_lsn),
        several => several.iter().map(|c| c.lsn).max(),
    };
    if let (Some(limit), Some(furthest)) = (config.maximum_lag_on_syncnode, furthest) {
        found.retain(|c| furthest.bytes_ahead_of(c.lsn) <= limit);
    }
    found.sort_by_key(|c| {
        (
            c.nofailover,
            // In mode `on`, only a synchronous standby can take over.
            damage::is_damaged(view, &c.name.as_str().into()),
            Reverse(c.priority),
            Reverse(c.sync_state.clone()),
            Reverse(view.sync.lists(&c.name.as_str().into())),
            Reverse(c.lsn),
        )
    });
    found
}

pub(super) fn may_be_synchronous(member: &MemberRecord) -> bool {
    member.is_running() && !Tags(member.tags.clone()).nosync()
}

/// Whether the member is meant to stream from a standby that could acknowledge in its place. Such a
/// member streams from us only temporarily, until it connects to that standby.
fn cascades(
    view: &ClusterView,
    sample: &SqlSample,
    name: &MemberName,
    member: &MemberRecord,
) -> bool {
    let Some(source) = cascade::source(view, name, &Tags(member.tags.clone())) else {
        return false;
    };
    let connected = sender_of(sample, source.as_str()).is_some();
    connected && view.member(&source).is_some_and(may_be_synchronous)
}

/// The streaming WAL sender of a standby. After a reconnect there can be two of one name until the old one has timed
/// out; the one that is synchronous and further ahead is preferred.
pub(crate) fn sender_of<'s>(sample: &'s SqlSample, name: &str) -> Option<&'s WalSender> {
    sample
        .wal_senders
        .iter()
        .filter(|s| s.streams() && s.application_name.eq_ignore_ascii_case(name))
        .filter(|s| !s.ahead)
        .max_by(|a, b| (&a.sync_state, a.flush_lsn).cmp(&(&b.sync_state, b.flush_lsn)))
}

/// Whether the standby streams and has reported a position. PostgreSQL shows none until its first reply.
pub(super) fn has_reported(sample: &SqlSample, name: &str) -> bool {
    sender_of(sample, name).is_some_and(|sender| acknowledged(sample, sender).some().is_some())
}

fn acknowledged(sample: &SqlSample, sender: &WalSender) -> Lsn {
    match sample.synchronous_commit.as_str() {
        "remote_apply" => sender.replay_lsn,
        "remote_write" => sender.write_lsn,
        _ => sender.flush_lsn,
    }
}
