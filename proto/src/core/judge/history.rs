//! The next value of `/history`.
//!
//! PostgreSQL's own `.history` file records when and why each timeline ended; the key repeats it for those who cannot
//! read the file, and adds who took over and at what time.

use crate::dcs::records::CLAIMED;
use crate::dcs::{ClusterView, HistoryLine, HistoryRecord, TimelineClaim};
use crate::ids::{MemberName, Revision, SystemId};
use crate::wal::{Lsn, Switch, Timeline, TimelineHistory};

/// How many timeline numbers a promotion skips if the archive cannot be asked. A copy or a manual promotion takes the
/// first number that the archive lacks, so any unknown timelines are just above the known ones.
pub const UNCHECKED_TIMELINES: u32 = 10;

/// Earlier versions of garden-agent wrote an extra `/history` line with this reason when a promotion skipped a timeline
/// number. Such a line does not count as a failover.
const SKIPPED: &str = "the number is taken by another promotion";

/// A number for the next timeline that no member has used (guarantee S4).
///
/// PostgreSQL uses the number after its current timeline, so two members promoted in turn from timeline 1 both create
/// timeline 2. If they also branch at the same position, the two are indistinguishable: `pg_rewind` finds nothing to
/// do, and a standby never streams or streams the wrong bytes. So before a promotion, a member reserves in `/timeline`
/// a number above all earlier ones.
#[derive(Clone, Debug, PartialEq)]
pub enum Claim {
    /// The reservation is in etcd. Holds the reserved timeline minus one, which the new timeline must exceed.
    Above(Timeline),
    /// This reservation must be written to `/timeline` first.
    Write(TimelineClaim),
}

/// The member that reserves a timeline number with [`claim`].
#[derive(Clone, Copy, Debug)]
pub struct Claimant<'a> {
    /// The local member.
    pub me: &'a MemberName,
    /// The highest timeline in use.
    pub timeline: Timeline,
    /// The member's WAL position before the promotion.
    pub position: Lsn,
    /// Now, as ISO text.
    pub now: &'a str,
    /// The system identifier.
    pub system: Option<SystemId>,
}

/// Chooses the next timeline for the member that holds the lock.
pub fn claim(view: &ClusterView, by: &Claimant<'_>) -> Claim {
    let standing = view.claimed_timeline();
    // A disk that went back in time does not show that its member has used the number.
    let used = view
        .history
        .cluster_timeline()
        .unwrap_or_default()
        .max(by.timeline);
    let unused = |claim: &&TimelineClaim| claim.member == *by.me && claim.timeline > used;
    if let Some(ours) = standing.filter(unused) {
        return Claim::Above(Timeline(ours.timeline.0.saturating_sub(1)));
    }
    let taken = view.highest_timeline().unwrap_or(Timeline::FIRST);
    Claim::Write(TimelineClaim {
        timeline: taken.max(by.timeline).next(),
        member: by.me.clone(),
        lsn: by.position,
        time: by.now.to_owned(),
        system: by.system.map(|id| id.to_string()),
        modified: Revision::default(),
    })
}

fn newest(lines: Vec<HistoryLine>, keep: usize) -> Vec<HistoryLine> {
    let surplus = if keep == 0 {
        0
    } else {
        lines.len().saturating_sub(keep)
    };
    lines.into_iter().skip(surplus).collect()
}

/// What the running primary should write to `/history`; `None` when the key is up to date, or the
/// history file of the current timeline does not exist yet.
///
/// There is one line for each failover. Readers compute the new timeline as the line's number plus one. So if a
/// promotion has skipped numbers, its line has the new timeline minus one instead of the parent timeline.
///
/// `local` is the newest local history file with its time of modification as ISO text. `keep` limits
/// the number of lines; zero keeps all.
pub fn next(
    key: &HistoryRecord,
    timeline: Timeline,
    local: Option<&(TimelineHistory, String)>,
    me: &MemberName,
    keep: usize,
) -> Option<HistoryRecord> {
    if timeline <= Timeline::FIRST {
        // Any existing lines are left from an earlier cluster of the same name, so clear them.
        let stale = !key.lines.is_empty();
        return stale.then(|| HistoryRecord {
            present: true,
            lines: Vec::new(),
            modified: key.modified,
        });
    }
    let (history, written_at) = local.filter(|(history, _)| history.timeline == timeline)?;
    let last = history.switches.last()?;
    let no_failover = |line: &HistoryLine| matches!(line.reason.as_str(), CLAIMED | SKIPPED);
    let complete = key.lines.last().is_some_and(|line| {
        line.timeline.next() == timeline
            && line.lsn == last.switch
            && line.timestamp.is_some()
            && line.new_leader.is_some()
    });
    if complete && !key.lines.iter().any(no_failover) {
        return None;
    }
    let began = history.switches.iter().skip(1).map(|next| next.parent);
    let lines = history.switches.iter().zip(began.chain([timeline]));
    let lines = lines.map(|(switch, began)| {
        let (timestamp, new_leader) = if began == timeline {
            (Some(written_at.clone()), Some(me.as_str().to_owned()))
        } else {
            known(key, switch)
        };
        HistoryLine {
            timeline: Timeline(began.0.saturating_sub(1)),
            lsn: switch.switch,
            reason: switch.reason.clone(),
            timestamp,
            new_leader,
        }
    });
    Some(HistoryRecord {
        present: true,
        lines: newest(lines.collect(), keep),
        modified: key.modified,
    })
}

/// The time and leader of an existing line, found by its LSN. The timeline may differ, because Patroni writes the
/// parent's number.
fn known(key: &HistoryRecord, switch: &Switch) -> (Option<String>, Option<String>) {
    let same = |line: &&HistoryLine| line.lsn == switch.switch && line.timeline >= switch.parent;
    let line = key.lines.iter().find(same);
    (
        line.and_then(|line| line.timestamp.clone()),
        line.and_then(|line| line.new_leader.clone()),
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use expect_test::{Expect, expect};

    const FILE: &str = "1\t0/1000000\tno recovery target specified\n\
                        2\t0/2000000\tno recovery target specified\n";

    fn local(timeline: u32) -> Option<(TimelineHistory, String)> {
        let history = TimelineHistory::parse(Timeline(timeline), FILE).expect("well formed");
        Some((history, "2026-01-02T03:04:05.678901+00:00".into()))
    }

    fn check(key: &str, timeline: u32, keep: usize, expected: Expect) {
        let key = match key {
            "" => HistoryRecord::default(),
            text => HistoryRecord::parse(text).expect("well formed"),
        };
        let wanted = next(
            &key,
            Timeline(timeline),
            local(3).as_ref(),
            &"pg1".into(),
            keep,
        );
        let shown = wanted.map_or("-".into(), |record| {
            record
                .to_value()
                .replace("no recovery target specified", "why")
        });
        expected.assert_eq(&shown);
    }

    #[test]
    fn the_key_repeats_the_file_and_adds_time_and_leader() {
        check(
            "",
            3,
            0,
            expect![[
                r#"[[1,16777216,"why"],[2,33554432,"why","2026-01-02T03:04:05.678901+00:00","pg1"]]"#
            ]],
        );
    }

    #[test]
    fn older_history_lines_keep_their_time_and_leader() {
        check(
            r#"[[1,16777216,"why","then","pg0"]]"#,
            3,
            0,
            expect![[
                r#"[[1,16777216,"why","then","pg0"],[2,33554432,"why","2026-01-02T03:04:05.678901+00:00","pg1"]]"#
            ]],
        );
        check(
            r#"[[1,7,"another past","then","pg0"]]"#,
            3,
            0,
            expect![[
                r#"[[1,16777216,"why"],[2,33554432,"why","2026-01-02T03:04:05.678901+00:00","pg1"]]"#
            ]],
        );
    }

    #[test]
    fn only_the_last_lines_are_kept() {
        check(
            r#"[[1,16777216,"why","then","pg0"]]"#,
            3,
            1,
            expect![[r#"[[2,33554432,"why","2026-01-02T03:04:05.678901+00:00","pg1"]]"#]],
        );
    }

    #[test]
    fn a_complete_key_stays_and_a_short_line_is_completed() {
        check(r#"[[2,33554432,"why","then","pg0"]]"#, 3, 0, expect!["-"]);
        check(
            r#"[[2,33554432,"why"]]"#,
            3,
            0,
            expect![[
                r#"[[1,16777216,"why"],[2,33554432,"why","2026-01-02T03:04:05.678901+00:00","pg1"]]"#
            ]],
        );
    }

    fn view(entries: &[(&str, &str)]) -> ClusterView {
        let mut snapshot = crate::dcs::Snapshot::default();
        for (key, value) in entries {
            let entry = crate::dcs::Entry {
                value: (*value).to_owned(),
                lease: crate::ids::LeaseId(0),
                created: Revision(1),
                modified: Revision(1),
            };
            snapshot.apply_put(key, entry);
        }
        ClusterView::read(&snapshot)
    }

    fn by<'a>(me: &'a MemberName, timeline: u32) -> Claimant<'a> {
        Claimant {
            me,
            timeline: Timeline(timeline),
            position: Lsn(77),
            now: "now",
            system: SystemId::parse("7268616322854375442"),
        }
    }

    /// The timeline that the claim would reserve.
    fn taken(claim: Claim) -> Option<u32> {
        match claim {
            Claim::Write(claim) => Some(claim.timeline.0),
            Claim::Above(_) => None,
        }
    }

    #[test]
    fn a_reserved_timeline_is_not_reserved_again() {
        const SYSTEM: (&str, &str) = ("initialize", "7268616322854375442");
        let me = MemberName::from("pg1");
        let history = ("history", r#"[[1,50,"why","then","pg2"]]"#);
        let Claim::Write(first) = claim(&view(&[SYSTEM, history]), &by(&me, 1)) else {
            panic!("nobody has claimed anything");
        };
        let written = first.to_value();
        expect![[
            r#"{"timeline":3,"member":"pg1","lsn":77,"time":"now","system":"7268616322854375442"}"#
        ]]
        .assert_eq(&written);
        let standing = view(&[SYSTEM, history, ("timeline", &written)]);
        assert_eq!(claim(&standing, &by(&me, 2)), Claim::Above(Timeline(2)));
        assert_eq!(taken(claim(&standing, &by(&me, 3))), Some(4), "used up");
        let other = MemberName::from("pg0");
        assert_eq!(taken(claim(&standing, &by(&other, 2))), Some(4));
        assert_eq!(
            standing.history.cluster_timeline(),
            Some(Timeline(2)),
            "nobody has led on 3"
        );
        assert_eq!(standing.highest_timeline(), Some(Timeline(3)));
        let elsewhere = view(&[
            ("initialize", "7000000000000000001"),
            ("timeline", &written),
        ]);
        assert_eq!(
            taken(claim(&elsewhere, &by(&other, 1))),
            Some(2),
            "another cluster"
        );
    }

    /// A member of version 0.1.0 has reserved a timeline, and its promotion has failed.
    #[test]
    fn a_reservation_line_is_no_failover_and_is_removed_at_the_next_failover() {
        let key = r#"[[1,50,"why","then","pg2"],[2,77,"claimed for a promotion","now","pg0"]]"#;
        let view = view(&[("history", key)]);
        assert_eq!(view.history.cluster_timeline(), Some(Timeline(2)));
        assert_eq!(taken(claim(&view, &by(&"pg1".into(), 2))), Some(4));
        let file = TimelineHistory::parse(Timeline(4), "1\t0/32\twhy\n2\t0/50\twhy\n");
        let local = (file.expect("well formed"), "later".to_owned());
        let written = next(&view.history, Timeline(4), Some(&local), &"pg1".into(), 0);
        expect![[r#"[[1,50,"why","then","pg2"],[3,80,"why","later","pg1"]]"#]]
            .assert_eq(&written.expect("news").to_value());
    }

    #[test]
    fn a_failover_that_skipped_a_number_has_one_line_and_readers_still_tell_the_timeline() {
        let history = TimelineHistory::parse(Timeline(4), "1\t0/10\twhy\n").expect("well formed");
        let local = (history, "then".to_owned());
        let key = HistoryRecord::default();
        let written = next(&key, Timeline(4), Some(&local), &"pg1".into(), 0).expect("news");
        expect![[r#"[[3,16,"why","then","pg1"]]"#]].assert_eq(&written.to_value());
        assert_eq!(written.cluster_timeline(), Some(Timeline(4)));
        let again = |key| next(key, Timeline(4), Some(&local), &"pg1".into(), 0);
        assert_eq!(again(&written), None);
        // This `/history` includes the extra line that the first version wrote for a skipped timeline number.
        let before = r#"[[1,16,"why","then","pg1"],[3,16,"the number is taken by another promotion","then","pg1"]]"#;
        let before = HistoryRecord::parse(before).expect("well formed");
        assert_eq!(
            again(&before).map(|r| r.to_value()),
            Some(written.to_value())
        );
        // The line stays when the next failover comes.
        let file = TimelineHistory::parse(Timeline(5), "1\t0/10\twhy\n4\t0/20\twhy\n");
        let local = (file.expect("well formed"), "later".to_owned());
        let written = next(&written, Timeline(5), Some(&local), &"pg2".into(), 0);
        expect![[r#"[[3,16,"why","then","pg1"],[4,32,"why","later","pg2"]]"#]]
            .assert_eq(&written.expect("news").to_value());
    }

    #[test]
    fn without_the_file_of_the_timeline_nothing_is_written() {
        check("", 4, 0, expect!["-"]);
        let none = next(
            &HistoryRecord::default(),
            Timeline(3),
            None,
            &"pg1".into(),
            0,
        );
        assert_eq!(none, None);
    }

    #[test]
    fn the_first_timeline_clears_what_an_earlier_cluster_left() {
        check("", 1, 0, expect!["-"]);
        check("[]", 1, 0, expect!["-"]);
        check(r#"[[2,33554432,"why","then","pg0"]]"#, 1, 0, expect!["[]"]);
    }
}
