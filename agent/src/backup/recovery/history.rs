//! A cluster's own history: as etcd knows it, and as a restore continues it.

use super::History;
use crate::postgres::pgdata::history;
use anyhow::{Context, Result};
use garden_backup::choice::replacement;
use jiff::Timestamp;
use proto::dcs::records::CLAIMED;
use proto::dcs::{ClusterView, Initialize};
use proto::wal::{Switch, Timeline, TimelineHistory};
use std::path::Path;

/// The history of the cluster's last leader. The newest file in `data_dir` does not decide, because a standby fetches
/// any timeline that appears in the archive.
pub fn own_history(view: &ClusterView, data_dir: &Path) -> Result<History> {
    let system = view.initialize.as_ref().and_then(Initialize::system);
    let leader = view.leader_name().and_then(|name| view.member(name));
    let noted = view.history.cluster_timeline();
    let timeline = noted.max(leader.and_then(|leader| leader.timeline));
    let timeline = timeline.unwrap_or(Timeline::FIRST);
    let switches = match noted == Some(timeline) {
        true => noted_switches(view),
        false => Vec::new(),
    };
    let fork = |switches: &[Switch]| switches.last().map(|last| last.switch);
    let local = history::of(data_dir, timeline)
        .filter(|local| switches.is_empty() || fork(&local.switches) == fork(&switches));
    Ok(History::Own {
        system: system.context("etcd has no cluster")?,
        history: local.unwrap_or(TimelineHistory { timeline, switches }),
        must_reach: None,
    })
}

/// Each line of `/history` has the number below the timeline that it begins.
fn noted_switches(view: &ClusterView) -> Vec<Switch> {
    let mut parent = None;
    let lines = view.history.lines.iter();
    let switches = lines
        .filter(|line| line.reason != CLAIMED)
        .map(|line| Switch {
            parent: parent
                .replace(line.timeline.next())
                .unwrap_or(line.timeline),
            switch: line.lsn,
            reason: line.reason.clone(),
        });
    switches.collect()
}

/// Records that the stopped copy in `dir`, on its timeline `own`, takes the place of `replaced` now. The copy has not
/// archived that file yet.
pub fn record_replacement(dir: &Path, own: Timeline, replaced: Timeline) -> Result<()> {
    let mut file = history::read(dir, own)?;
    replacement::record(&mut file, replaced, Timestamp::now());
    Ok(history::write(dir, &file)?)
}
