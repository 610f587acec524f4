//! What follows from the dates of backups, although a wrong clock may have written some of them.
//!
//! The worst case: a clock that steps forward twice within the retention, and stays wrong, looks like time that passes.

use proto::time::WallTime;

/// The clocks of two members may differ by this many milliseconds without being wrong.
const SKEW: i64 = 5 * 60_000;

/// Whether `time` cannot have come before `now`.
pub fn is_future(time: WallTime, now: WallTime) -> bool {
    now.millis_until(time) > SKEW
}

/// For each of these times, which are in the order of their events, whether it is wrong: it is in the future, or some
/// longest ascending sequence does without it.
pub fn misdated(times: &[WallTime], now: WallTime) -> Vec<bool> {
    let mut wrong = Vec::from_iter(times.iter().map(|time| is_future(*time, now)));
    let past = Vec::from_iter((0..times.len()).filter(|index| !wrong[*index]));
    let follows = |a: usize, b: usize| !is_future(times[a], times[b]);
    if past.is_sorted_by(|a, b| follows(*a, *b)) {
        return wrong;
    }
    let up_to = longest(&past, follows);
    let backwards = Vec::from_iter(past.iter().rev().copied());
    let from = longest(&backwards, |a, b| follows(b, a));
    let best = up_to.iter().max().copied().unwrap_or_default();
    let places = up_to.iter().zip(from.iter().rev());
    let places = Vec::from_iter(places.map(|(a, b)| (a + b - 1 == best).then_some(a)));
    for (index, place) in past.into_iter().zip(&places) {
        wrong[index] = place.is_none() || places.iter().filter(|it| *it == place).count() > 1;
    }
    wrong
}

/// For each item, the length of the longest ascending sequence that ends with it.
fn longest(items: &[usize], follows: impl Fn(usize, usize) -> bool) -> Vec<usize> {
    let mut lengths: Vec<usize> = Vec::new();
    for item in items {
        let earlier = items.iter().zip(&lengths);
        let fitting = earlier.filter(|(before, _)| follows(**before, *item));
        lengths.push(fitting.map(|(_, length)| *length).max().unwrap_or(0) + 1);
    }
    lengths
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
            (&[1, -363, 3], 3, "xx."),
            (&[1, 2, 367, 4, 5], 400, "..x.."),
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
