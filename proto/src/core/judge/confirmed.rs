//! Guarantee S3: the position up to which commits are known to be confirmed. A name in `/sync` proves only that a
//! member had these commits once; its disk may have gone back in time since.
//!
//! The worst case: a position is published that no intact member reports, and only an operator can name a leader. So it
//! is always the end of a record, and one that every winner of a synchronous election must have anyway.

use super::standby_names::parse_names;
use crate::config::ClusterConfig;
use crate::core::seen::{SqlSample, WalSender};
use crate::dcs::{ClusterView, WalPoint};
use crate::wal::{Lsn, Timeline};
use std::collections::BTreeMap;

/// The smallest WAL page with which PostgreSQL can be built, in bytes.
const WAL_PAGE_MIN: u64 = 1024;

/// The position in `/status`, if commits are synchronous and it belongs to this cluster's data.
pub fn published(view: &ClusterView, config: &ClusterConfig) -> Option<WalPoint> {
    let point = view.status.confirmed?;
    let system = view.initialize.as_ref()?.system()?;
    (config.is_synchronous() && point.system == system).then_some(point)
}

/// The [`published`] position, if a server whose WAL ends at `end` does not have it.
pub fn missing(
    view: &ClusterView,
    config: &ClusterConfig,
    timeline: Option<Timeline>,
    end: Lsn,
) -> Option<WalPoint> {
    let point = published(view, config)?;
    let has_it = match timeline {
        Some(own) if own < point.timeline => false,
        // A later leader has passed this check, or an operator has chosen its data.
        Some(own) if own > point.timeline && timeline <= view.highest_timeline() => true,
        _ => end >= point.lsn,
    };
    (!has_it).then_some(point)
}

/// The position up to which this primary acknowledges commits now; `None` if too few standbys are connected.
pub fn of_primary(view: &ClusterView, sample: &SqlSample) -> Option<Lsn> {
    let needed = parse_names(&sample.synchronous_standby_names)?.count;
    let Some(last_needed) = needed.checked_sub(1) else {
        let is_alone = view.sync.standbys.is_empty() && !sample.commits_locally();
        return (is_alone && is_end_of_record(sample.flush_lsn)).then_some(sample.flush_lsn);
    };
    // A standby that has reconnected can have two WAL senders. A foreign sender counts for as long as PostgreSQL counts it:
    // the commits that it has confirmed are acknowledged, and no member may lead without them.
    let mut standbys = BTreeMap::new();
    for sender in sample.wal_senders.iter().filter(|sender| confirms(sender)) {
        // The primary's position is read first, and may be lower. It must not seem to lack what it publishes.
        let flushed = sender.flush_lsn.min(sample.flush_lsn);
        let end = match is_end_of_record(flushed) {
            true => flushed,
            false if sender.replay_lsn <= flushed => sender.replay_lsn,
            false => Lsn::NONE,
        };
        let known = standbys
            .entry(sender.application_name.to_ascii_lowercase())
            .or_insert(end);
        *known = end.max(*known);
    }
    let mut ends: Vec<Lsn> = standbys.into_values().collect();
    ends.sort_unstable_by(|a, b| b.cmp(a));
    ends.get(usize::try_from(last_needed).ok()?)?.some()
}

fn confirms(sender: &WalSender) -> bool {
    sender.sync_state.confirms() && !sender.ahead
}

/// PostgreSQL flushes and sends WAL up to the end of a record or of a page (PostgreSQL source, `XLogSendPhysical`). A
/// server that is restarted with an incomplete record reports the position before that record.
fn is_end_of_record(flushed: Lsn) -> bool {
    !flushed.0.is_multiple_of(WAL_PAGE_MIN)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::dcs::{Initialize, StatusRecord};
    use crate::ids::SystemId;

    fn sender(name: &str, flushed: u64) -> WalSender {
        WalSender {
            application_name: name.into(),
            sync_state: "quorum".into(),
            flush_lsn: Lsn(flushed),
            replay_lsn: Lsn(8),
            ..WalSender::default()
        }
    }

    #[test]
    fn the_position_is_a_record_that_enough_standbys_have_flushed() {
        let ahead = WalSender {
            ahead: true,
            ..sender("b", 99_000)
        };
        let rows = [
            (
                "ANY 1 (b,c)",
                vec![sender("b", 40), sender("c", 80)],
                Some(80),
            ),
            (
                "ANY 2 (b,c)",
                vec![sender("b", 40), sender("c", 80)],
                Some(40),
            ),
            ("ANY 2 (b,c)", vec![sender("b", 40), sender("B", 80)], None),
            ("b", vec![sender("b", 8192)], Some(8)),
            ("b", vec![sender("b", 9_400)], Some(9_000)),
            ("b", vec![ahead], None),
            ("", vec![], Some(9_000)),
        ];
        for (names, wal_senders, expected) in rows {
            let sample = SqlSample {
                flush_lsn: Lsn(9_000),
                synchronous_standby_names: names.into(),
                wal_senders,
                ..SqlSample::default()
            };
            assert_eq!(
                of_primary(&ClusterView::default(), &sample),
                expected.map(Lsn),
                "{sample:?}"
            );
        }
    }

    #[test]
    fn the_position_binds_only_the_synchronous_cluster_that_has_published_it() {
        let value = r#"{"optime":90,"garden_confirmed":{"system":"7000000000000000007","timeline":2,"lsn":80}}"#;
        let status = StatusRecord::parse(value).expect("a status");
        assert_eq!(status.to_value(), value);
        let lacks = |system: u64, synchronous: bool, timeline, end| {
            let view = ClusterView {
                status: status.clone(),
                initialize: Some(Initialize::System(SystemId(
                    7_000_000_000_000_000_000 + system,
                ))),
                ..ClusterView::default()
            };
            let dynamic = [("synchronous_mode".to_owned(), synchronous.into())];
            let config = ClusterConfig::parse(&dynamic.into_iter().collect());
            missing(&view, &config, Some(Timeline(timeline)), Lsn(end)).is_some()
        };
        assert!(!lacks(7, true, 2, 80));
        assert!(lacks(7, true, 2, 72));
        assert!(lacks(7, true, 1, 900), "an older timeline");
        assert!(lacks(7, true, 3, 72), "a timeline of no leader");
        assert!(!lacks(8, true, 1, 72), "upgraded data");
        assert!(!lacks(7, false, 2, 72), "asynchronous commits");
    }
}
