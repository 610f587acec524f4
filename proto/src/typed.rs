//! Durations, sizes and lists as people type them, in every option and setting that is ours. What PostgreSQL or Patroni
//! also read keeps their stricter syntax, which is in [`crate::units`].

use crate::units::split_decimal;
use std::time::Duration;

/// The days of the week.
pub const WEEKDAYS: [&str; 7] = [
    "monday",
    "tuesday",
    "wednesday",
    "thursday",
    "friday",
    "saturday",
    "sunday",
];

/// The minimum length of an abbreviated month or weekday.
const LETTERS_MIN: usize = 3;

const DAY_MS: u64 = 86_400_000;

/// The units of time in descending order, in milliseconds. Months and years are missing, because their length varies.
const TIMES: [(&[&str], u64); 6] = [
    (&["w", "wk", "wks", "week", "weeks"], 7 * DAY_MS),
    (&["d", "day", "days"], DAY_MS),
    (&["h", "hr", "hrs", "hour", "hours"], 3_600_000),
    (&["m", "min", "mins", "minute", "minutes"], 60_000),
    (&["s", "sec", "secs", "second", "seconds"], 1_000),
    (&["ms", "msec", "millisecond", "milliseconds"], 1),
];

/// The unit of an option or a setting whose value is a plain number.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Unit {
    /// Milliseconds.
    Milliseconds,
    /// Seconds.
    Seconds,
    /// Days of 24 hours.
    Days,
    /// Megabytes of 1024 kB.
    Megabytes,
}

impl Unit {
    /// Reads a plain number, or converts a text with a unit. `None` unless the result is a whole number.
    pub fn count(self, text: &str) -> Option<u64> {
        if let Ok(plain) = text.trim().parse() {
            return Some(plain);
        }
        let millis = || u64::try_from(duration(text)?.as_millis()).ok();
        let (total, unit) = match self {
            Self::Milliseconds => (millis()?, 1),
            Self::Seconds => (millis()?, 1_000),
            Self::Days => (millis()?, DAY_MS),
            Self::Megabytes => (size(text)?, 1 << 20),
        };
        (plain(text).is_none() && total.is_multiple_of(unit)).then_some(total / unit)
    }

    /// Describes the valid values.
    pub fn expected(self) -> &'static str {
        match self {
            Self::Milliseconds => "whole milliseconds, such as 500 or 2s",
            Self::Seconds => "whole seconds, such as 90 or 5min",
            Self::Days => "whole days, such as 30 or 4w",
            Self::Megabytes => "whole megabytes, such as 512 or 2GB",
        }
    }
}

/// Reads `90s`, `1.5 Hours`, `1h30m` or `1 day, 2 hours`, to the millisecond. A number needs its unit.
pub fn duration(text: &str) -> Option<Duration> {
    let (mut rest, mut total, mut next) = (text.trim(), 0.0, 0);
    loop {
        let (number, tail) = amount(rest)?;
        let after = tail.trim_start_matches(char::is_alphabetic);
        let word = tail.strip_suffix(after)?;
        // systemd reads `1M` as a month.
        if word == "M" && next == 0 {
            return None;
        }
        let word = word.to_lowercase();
        let mut smaller = TIMES.iter().enumerate().skip(next);
        let (at, (_, millis)) = smaller.find(|(_, (names, _))| names.contains(&word.as_str()))?;
        (total, next) = (total + number * *millis as f64, at + 1);
        rest = after.trim_start_matches([',', ' ']);
        if rest.is_empty() {
            return whole(total).map(Duration::from_millis);
        }
    }
}

/// Like [`duration`], but a number without a unit is in seconds.
pub fn duration_or_seconds(text: &str) -> Option<Duration> {
    match plain(text) {
        Some(seconds) => whole(seconds * 1e3).map(Duration::from_millis),
        None => duration(text),
    }
}

/// Reads `16GB`, `16 gb`, `1.5G`, `512MiB` or a number of bytes. Each unit is 1024 of the one before, as in PostgreSQL.
pub fn size(text: &str) -> Option<u64> {
    let (number, unit) = amount(text)?;
    let power = match unit.to_lowercase().as_str() {
        "" | "b" => 0,
        "k" | "kb" | "kib" => 1,
        "m" | "mb" | "mib" => 2,
        "g" | "gb" | "gib" => 3,
        "t" | "tb" | "tib" => 4,
        _ => return None,
    };
    whole(number * (1_u64 << (10 * power)) as f64)
}

/// The items between commas, without the blanks around them. Empty items are left out.
pub fn list(text: &str) -> impl Iterator<Item = &str> {
    let items = text.split(',').map(str::trim);
    items.filter(|item| !item.is_empty())
}

/// The index of the name that a word in lower case spells or abbreviates.
pub fn position(names: &[&str], word: &str) -> Option<usize> {
    let word = word.trim_end_matches('.');
    let fits = |name: &&str| word.len() >= LETTERS_MIN && name.starts_with(word);
    names.iter().position(fits)
}

/// A number that is not negative, and the text after it.
fn amount(text: &str) -> Option<(f64, &str)> {
    split_decimal(text).filter(|(number, _)| number.is_sign_positive())
}

fn plain(text: &str) -> Option<f64> {
    amount(text).and_then(|(number, unit)| unit.is_empty().then_some(number))
}

fn whole(number: f64) -> Option<u64> {
    (number < 9e18).then(|| number.round() as u64)
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn a_duration_has_any_case_and_several_parts() {
        for (text, seconds) in [
            ("90s", 90),
            ("12H", 43_200),
            (" 30 Days ", 2_592_000),
            ("1.5 hours", 5_400),
            ("1h30m", 5_400),
            ("1H30M", 5_400),
            ("1 day, 2 hours", 93_600),
            ("2000ms", 2),
        ] {
            assert_eq!(duration(text), Some(Duration::from_secs(seconds)), "{text}");
        }
    }

    #[test]
    fn a_duration_that_could_mean_something_else_is_refused() {
        for text in [
            "", "12", "h", "-1h", "1M", "1 month", "1y", "14h30", "1m 2h", "1h1h", "1,5h", "1e99d",
            "07:30",
        ] {
            assert_eq!(duration(text), None, "{text}");
        }
    }

    #[test]
    fn every_spelling_of_a_size_is_binary() {
        for text in ["16GB", "16gb", "16 G", "16GiB", "16384mb", "17179869184"] {
            assert_eq!(size(text), Some(16 << 30), "{text}");
        }
        for text in ["", "GB", "-1GB", "1,5GB", "16 Gbit", "1e30TB", "5min"] {
            assert_eq!(size(text), None, "{text}");
        }
    }

    #[test]
    fn a_count_is_never_rounded() {
        for (unit, text, count) in [
            (Unit::Seconds, "300", Some(300)),
            (Unit::Seconds, "5min", Some(300)),
            (Unit::Seconds, "1500ms", None),
            (Unit::Days, "4w", Some(28)),
            (Unit::Days, "36h", None),
            (Unit::Megabytes, "2gb", Some(2048)),
            (Unit::Megabytes, "1048576.0", None),
            (Unit::Milliseconds, "2GB", None),
        ] {
            assert_eq!(unit.count(text), count, "{text}");
        }
    }

    proptest! {
        #[test]
        fn reading_never_panics(text in "\\PC*", typed in "[0-9.,eé hmsdMGB+-]{0,12}") {
            for text in [text, typed] {
                let _ = (duration_or_seconds(&text), Unit::Megabytes.count(&text));
            }
        }
    }
}
