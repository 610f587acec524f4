//! When a backup or a trial restore is due: the values of `garden.backup.full`, `incremental` and `verify`.

use jiff::civil::{Date, Time};
use jiff::tz::Offset;
use proto::time::WallTime;
use proto::typed::{self, WEEKDAYS};
use serde::{Deserialize, Serialize};
use std::fmt;
use std::str::FromStr;

/// The words that stand alone, and their intervals in hours.
const INTERVALS: [(&str, u16); 4] = [
    ("hourly", 1),
    ("daily", 24),
    ("weekly", 7 * 24),
    ("monthly", 30 * 24),
];

/// An error quotes at most this many characters.
const QUOTED_MAX: usize = 80;

/// A schedule in UTC.
///
/// | text | due |
/// |---|---|
/// | `hourly`, `daily`, `weekly`, `monthly` | that long after the last time; a month has 30 days |
/// | `daily 02:00` | every day |
/// | `sun 02:00`, `mon,thu 02:00`, `mon-sat 02:00 UTC` | on these days |
/// | `monthly 2 03:30` | on this day of each month, or on the last day of a shorter month |
/// | `off` | never |
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct Schedule(Rule);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Rule {
    Off,
    Hours(u16),
    /// One flag for each day, from Monday. At least one is set.
    Weekdays([bool; 7], Time),
    /// From 1 to 31.
    DayOfMonth(i8, Time),
}

/// Text that is not a [`Schedule`]. The message does not name the setting.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BadSchedule(String);

impl fmt::Display for BadSchedule {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "{:?} is not a schedule; write `daily 02:00`, `mon,thu 02:00`, `monthly 2 03:30` (all in UTC), `weekly` or `off`",
            self.0
        )
    }
}

impl std::error::Error for BadSchedule {}

impl Schedule {
    /// Never due.
    pub const OFF: Self = Self(Rule::Off);
    /// `sun 02:00`, the default of full backups.
    pub const FULL: Self = Self(Rule::Weekdays(
        [false, false, false, false, false, false, true],
        Time::constant(2, 0, 0, 0),
    ));
    /// `daily 02:00`, the default of incremental backups.
    pub const INCREMENTAL: Self = Self(Rule::Weekdays([true; 7], Time::constant(2, 0, 0, 0)));
    /// `weekly`, the default of trial restores.
    pub const VERIFY: Self = Self(Rule::Hours(7 * 24));

    /// Whether it is never due.
    pub fn is_off(self) -> bool {
        self == Self::OFF
    }

    /// The first time after `last` at which the work is due again. `None` if the schedule is off.
    pub fn next_after(self, last: WallTime) -> Option<WallTime> {
        match self.0 {
            Rule::Off => None,
            Rule::Hours(hours) => Some(WallTime(
                last.0.saturating_add(i64::from(hours) * 3_600_000),
            )),
            Rule::Weekdays(days, time) => first_after(last, time, |date| {
                days[usize::from(date.weekday().to_monday_zero_offset().unsigned_abs())]
            }),
            Rule::DayOfMonth(day, time) => first_after(last, time, |date| {
                date.day() == day.min(date.days_in_month())
            }),
        }
    }
}

fn first_after(last: WallTime, time: Time, is_day: impl Fn(Date) -> bool) -> Option<WallTime> {
    let start = Offset::UTC.to_datetime(jiff::Timestamp::from_millisecond(last.0).ok()?);
    std::iter::successors(Some(start.date()), |date| date.tomorrow().ok())
        .filter(|date| is_day(*date))
        .filter_map(|date| Offset::UTC.to_timestamp(date.to_datetime(time)).ok())
        .map(|stamp| WallTime(stamp.as_millisecond()))
        .find(|next| *next > last)
}

fn parse_time(text: &str) -> Option<Time> {
    let (hour, minute) = text.split_once(':')?;
    let is_plain = minute.len() == 2 && text.bytes().all(|b| b == b':' || b.is_ascii_digit());
    Time::new(hour.parse().ok()?, minute.parse().ok()?, 0, 0)
        .ok()
        .filter(|_| is_plain)
}

fn parse_weekdays(text: &str) -> Option<[bool; 7]> {
    let mut days = [false; 7];
    let day = |word: &str| typed::position(&WEEKDAYS, word.trim());
    for item in typed::list(text) {
        let (first, last) = item.split_once('-').unwrap_or((item, item));
        let (first, last) = (day(first)?, day(last)?);
        // A range may cross the end of the week.
        for at in first..=last + if last < first { 7 } else { 0 } {
            days[at % 7] = true;
        }
    }
    days.contains(&true).then_some(days)
}

fn parse_rule(text: &str) -> Option<Rule> {
    let text = text.trim_end();
    let text = text.strip_suffix("utc").unwrap_or(text);
    Some(match text.split_whitespace().collect::<Vec<_>>()[..] {
        // YAML reads a bare `off` as false.
        ["off" | "false"] => Rule::Off,
        [word] => Rule::Hours(INTERVALS.iter().find(|(name, _)| *name == word)?.1),
        ["daily", time] => Rule::Weekdays([true; 7], parse_time(time)?),
        ["monthly", day, time] => Rule::DayOfMonth(
            day.parse().ok().filter(|day| (1..=31).contains(day))?,
            parse_time(time)?,
        ),
        [ref days @ .., time] => {
            Rule::Weekdays(parse_weekdays(&days.join(" "))?, parse_time(time)?)
        }
        [] => return None,
    })
}

impl FromStr for Schedule {
    type Err = BadSchedule;

    fn from_str(text: &str) -> Result<Self, BadSchedule> {
        parse_rule(&text.to_ascii_lowercase())
            .map(Self)
            .ok_or_else(|| BadSchedule(text.chars().take(QUOTED_MAX).collect()))
    }
}

impl fmt::Display for Schedule {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let clock = |time: Time| format!("{:02}:{:02}", time.hour(), time.minute());
        match self.0 {
            Rule::Off => f.write_str("off"),
            Rule::Hours(hours) => INTERVALS
                .iter()
                .filter(|(_, length)| *length == hours)
                .try_for_each(|(name, _)| f.write_str(name)),
            Rule::Weekdays(days, time) if days == [true; 7] => write!(f, "daily {}", clock(time)),
            Rule::Weekdays(days, time) => {
                let chosen = WEEKDAYS.iter().zip(days).filter(|(_, is_set)| *is_set);
                let names: Vec<_> = chosen.map(|(day, _)| &day[..3]).collect();
                write!(f, "{} {}", names.join(","), clock(time))
            }
            Rule::DayOfMonth(day, time) => write!(f, "monthly {day} {}", clock(time)),
        }
    }
}

impl TryFrom<String> for Schedule {
    type Error = BadSchedule;

    fn try_from(text: String) -> Result<Self, BadSchedule> {
        text.parse()
    }
}

impl From<Schedule> for String {
    fn from(schedule: Schedule) -> Self {
        schedule.to_string()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(text: &str) -> WallTime {
        WallTime::parse(&format!("{text}:00Z")).unwrap()
    }

    /// 2027-01-05 is a Tuesday.
    #[test]
    fn the_next_time_is_after_the_last() {
        for (text, last, next) in [
            ("daily 02:00", "2027-01-05 01:59", "2027-01-05 02:00"),
            ("daily 02:00", "2027-01-05 02:00", "2027-01-06 02:00"),
            ("sun 02:00", "2027-01-05 13:00", "2027-01-10 02:00"),
            ("mon,thu 23:30", "2027-01-07 23:31", "2027-01-11 23:30"),
            ("monthly 2 03:30", "2027-12-02 04:00", "2028-01-02 03:30"),
            ("monthly 31 00:00", "2027-01-31 00:00", "2027-02-28 00:00"),
            ("weekly", "2027-01-05 13:07", "2027-01-12 13:07"),
            ("hourly", "2027-01-05 23:07", "2027-01-06 00:07"),
        ] {
            let schedule: Schedule = text.parse().unwrap();
            assert_eq!(schedule.next_after(at(last)), Some(at(next)), "{text}");
            assert_eq!(schedule.to_string(), text);
        }
        assert_eq!(Schedule::OFF.next_after(WallTime(0)), None);
    }

    #[test]
    fn other_spellings_have_one_meaning() {
        for (text, meaning) in [
            (" Sunday  2:00", Schedule::FULL),
            ("mon, tue,wed,thu,fri,sat,sun 02:00", Schedule::INCREMENTAL),
            ("sun 02:00 UTC", Schedule::FULL),
            ("Mon-Sat, sun 02:00", Schedule::INCREMENTAL),
            ("thurs - wed 2:00", Schedule::INCREMENTAL),
            ("WEEKLY", Schedule::VERIFY),
            ("False", Schedule::OFF),
        ] {
            assert_eq!(text.parse(), Ok(meaning));
        }
        let weekend: Schedule = "sat-mon 03:00".parse().unwrap();
        assert_eq!(weekend.to_string(), "mon,sat,sun 03:00");
    }

    #[test]
    fn anything_else_is_refused() {
        for text in [
            "",
            "sun",
            "02:00",
            "daily 24:00",
            "daily 2:5",
            "daily +2:00",
            "daily 02:00 CET",
            "weekly 02:00",
            "monthly 0 02:00",
            "monthly 32 02:00",
            "mon thu 02:00",
            "mon- 02:00",
            ", 02:00",
            "0 2 * * 0",
        ] {
            assert!(text.parse::<Schedule>().is_err(), "{text}");
        }
    }
}
