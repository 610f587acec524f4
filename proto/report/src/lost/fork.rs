//! Finds where a member's timeline history diverges from the leader's, and the WAL after that point.

use proto::wal::{Lsn, Timeline, TimelineHistory};

/// The WAL of one timeline between two positions.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Stretch {
    /// The timeline whose segments contain the range.
    pub timeline: Timeline,
    /// The first byte of the range.
    pub from: Lsn,
    /// The first byte after the range; `None` if it continues to the end of the WAL.
    pub to: Option<Lsn>,
}

/// The point at which two timeline histories diverge.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Fork {
    /// The last timeline that both histories contain.
    pub timeline: Timeline,
    /// The first position that the histories do not share.
    pub at: Lsn,
    /// Where the member may have WAL that the leader lacks, oldest first. Never empty.
    pub beyond: Vec<Stretch>,
}

/// Compares two histories as `pg_rewind` does. `None` if they are the same, or share no timeline.
pub fn find(member: &TimelineHistory, leader: &TimelineHistory) -> Option<Fork> {
    let (mine, theirs) = (stretches(member), stretches(leader));
    let same = |(a, b): &(&Stretch, &Stretch)| (a.timeline, a.from) == (b.timeline, b.from);
    let (shared, leaders) = mine.iter().zip(&theirs).take_while(same).last()?;
    let at = shared.to.into_iter().chain(leaders.to).min()?;
    let beyond = mine.iter().filter(|part| part.to.is_none_or(|to| to > at));
    let beyond = beyond.map(|part| Stretch {
        from: part.from.max(at),
        ..*part
    });
    Some(Fork {
        timeline: shared.timeline,
        at,
        beyond: beyond.collect(),
    })
}

fn stretches(history: &TimelineHistory) -> Vec<Stretch> {
    let ended = history.switches.iter().map(|s| (s.parent, Some(s.switch)));
    let mut next = Lsn::NONE;
    let stretch = |(timeline, to): (Timeline, Option<Lsn>)| Stretch {
        timeline,
        from: std::mem::replace(&mut next, to.unwrap_or_default()),
        to,
    };
    let all = ended.chain([(history.timeline, None)]);
    all.map(stretch).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    type Found = (u32, u64, Vec<(u32, u64, Option<u64>)>);

    fn fork(member: (u32, &str), leader: (u32, &str)) -> Option<Found> {
        let history = |(n, text)| TimelineHistory::parse(Timeline(n), text).expect("well formed");
        let found = find(&history(member), &history(leader))?;
        let plain = |s: &Stretch| (s.timeline.0, s.from.0, s.to.map(|to| to.0));
        let beyond = found.beyond.iter().map(plain).collect();
        Some((found.timeline.0, found.at.0, beyond))
    }

    #[test]
    fn the_fork_is_the_earlier_end_of_the_last_shared_timeline() {
        assert_eq!(fork((2, "1 0/5"), (2, "1 0/5")), None);
        let old_primary = fork((1, ""), (3, "1 0/5\n2 0/9"));
        assert_eq!(old_primary, Some((1, 5, vec![(1, 5, None)])));
        let promoted_by_hand = fork((2, "1 0/5"), (1, ""));
        assert_eq!(promoted_by_hand, Some((1, 5, vec![(2, 5, None)])));
        let same_number = fork((2, "1 0/8"), (2, "1 0/5"));
        let both = vec![(1, 5, Some(8)), (2, 8, None)];
        assert_eq!(same_number, Some((1, 5, both)));
    }
}
