//! What follows from the dates of backups, although a wrong clock may have written some of them.
//!
//! The worst case: a clock that steps forward twice within the retention, and stays wrong, looks like time that passes.
//! A clock that is wrong only between two backups is not noticed, nor is one whose date comes before further backups.

use proto::time::WallTime;

/// The clocks of two members may differ by this many milliseconds without being wrong.
const SKEW: i64 = 5 * 60_000;

/// Whether `time` cannot have come before `now`.
pub fn is_future(time: WallTime, now: WallTime) -> bool {
    now.millis_until(time) > SKEW
}

/// For each of these times, which are in the order of their events, whether it is wrong.
///
/// Where the times step back, one side is wrong. It is the later side if that leaps forward by as much, as a clock does that
/// was behind and is corrected. Otherwise the earlier side was ahead.
pub fn misdated(times: &[WallTime], now: WallTime) -> Vec<bool> {
    let all = [times, &[now]].concat();
    let mut wrong = vec![false; times.len()];
    for step in (1..all.len()).filter(|at| is_future(all[at - 1], all[*at])) {
        let (high, low) = (all[step - 1], all[step]);
        let back = (step..all.len()).find(|at| !is_future(high, all[*at]));
        let is_leap = |at: &usize| all[at - 1].millis_until(all[*at]) >= low.millis_until(high);
        let ahead = all[..step]
            .iter()
            .rev()
            .take_while(|it| is_future(**it, low));
        let side = back
            .filter(is_leap)
            .map_or(step - ahead.count()..step, |back| step..back);
        wrong[side].fill(true);
    }
    wrong
}

/// How many milliseconds have surely passed since the first of these times. One step of a clock lengthens one interval
/// between them, so the longest interval does not count.
pub fn sure_age(times: &[WallTime], now: WallTime) -> i64 {
    let ends = times.iter().skip(1).chain([&now]);
    let intervals = times.iter().zip(ends).map(|(a, b)| a.millis_until(*b));
    let whole = times.first().map_or(0, |first| first.millis_until(now));
    whole.saturating_sub(intervals.max().unwrap_or(0).max(0))
}

#[cfg(test)]
mod tests {
    use super::*;

    const DAY: i64 = 86_400_000;

    fn days(all: &[i64]) -> Vec<WallTime> {
        all.iter().map(|day| WallTime(day * DAY)).collect()
    }

    #[test]
    fn only_the_dates_that_contradict_the_others_are_wrong() {
        let cases: [(&[i64], _, _); 6] = [
            (&[1, 2, 3], 3, "..."),
            (&[1, 2, 367], 3, "..x"),
            (&[1, 367, 368, 369, 5], 5, ".xxx."),
            (&[1, 2, -362, 4], 4, "..x."),
            (&[1, -363, -362], 4, ".xx"),
            (&[1, 2, 22, 4, 9, 23], 24, "..x..."),
        ];
        for (dates, now, expected) in cases {
            let wrong = misdated(&days(dates), WallTime(now * DAY));
            let shown = String::from_iter(wrong.iter().map(|it| if *it { 'x' } else { '.' }));
            assert_eq!(shown, expected, "{dates:?}");
        }
    }

    #[test]
    fn one_step_of_the_clock_adds_nothing_to_an_age() {
        let cases: [(&[i64], _, _); 5] = [
            (&[1, 2, 3], 4, 2),
            (&[1, 2, 3], 369, 2),
            (&[1, 2, 368], 369, 2),
            (&[-364, 2, 3], 4, 2),
            (&[1], 369, 0),
        ];
        for (dates, now, age) in cases {
            let found = sure_age(&days(dates), WallTime(now * DAY));
            assert_eq!(found, age * DAY, "{dates:?} {now}");
        }
    }
}
