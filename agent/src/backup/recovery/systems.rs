//! Chooses among the database systems of one stanza. A major upgrade begins a new one, and its `--back` returns to the
//! old one. Only the times of the archived files say when each was in use.

use garden_backup::catalog::ArchivedTimeline;
use proto::ids::SystemId;
use proto::time::WallTime;

/// The last moment of which a timeline may have WAL. The archive's times are whole seconds.
fn end(timeline: &ArchivedTimeline) -> Option<WallTime> {
    timeline
        .last_at
        .map(|at| WallTime(at.0.saturating_add(999)))
}

/// The system that was in use at `target`: that of the first timeline which was still archived afterwards. `None` if
/// the target lies after all archived WAL. `backed_up` has the last backup before the target, and wins if it fits.
pub(super) fn in_use(
    archives: &[(SystemId, Vec<ArchivedTimeline>)],
    backed_up: Option<SystemId>,
    target: WallTime,
) -> Option<SystemId> {
    let all = archives.iter();
    let all = all.flat_map(|(system, timelines)| timelines.iter().map(move |one| (*system, one)));
    let later = all.filter(|(_, timeline)| end(timeline) >= Some(target));
    let first = later.min_by_key(|(system, timeline)| {
        let fits = Some(*system) == backed_up && timeline.began <= Some(target);
        (!fits, timeline.last_at)
    });
    first.map(|(system, _)| system)
}

/// The last target before `target` for which [`in_use`] chooses the system of these timelines.
pub(super) fn left_at(timelines: &[ArchivedTimeline], target: WallTime) -> Option<WallTime> {
    let ends = timelines.iter().filter_map(end);
    ends.filter(|end| *end < target).max()
}
