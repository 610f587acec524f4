//! Parses informal timestamps: `Jan 5 2031 9:00`, `2031/01/05 21:00`, `9pm`, `sunday 03:00`.
//!
//! Ambiguous dates, such as `01/05/2031`, are rejected.

use super::{Stamp, Zone, parse_time, parse_zone};
use jiff::civil::{Date, DateTime, Time, Weekday};
use proto::typed::{WEEKDAYS, position};

const MONTHS: [&str; 12] = [
    "january",
    "february",
    "march",
    "april",
    "may",
    "june",
    "july",
    "august",
    "september",
    "october",
    "november",
    "december",
];

/// Parses a timestamp. Missing parts of the date come from `today`; a missing time is midnight.
pub(super) fn parse(text: &str, today: Date) -> Option<Stamp> {
    let text = text.to_lowercase().replace(',', " ");
    let mut parts = Parts::default();
    for word in text.split_whitespace() {
        parts.take(word)?;
    }
    Some(Stamp {
        local: DateTime::from_parts(parts.date(today)?, parts.time.unwrap_or(Time::midnight())),
        zone: parts.zone.unwrap_or_default(),
    })
}

/// The parts of the timestamp that have been parsed so far.
#[derive(Default)]
struct Parts {
    year: Option<i16>,
    month: Option<i8>,
    day: Option<i8>,
    weekday: Option<usize>,
    time: Option<Time>,
    zone: Option<Zone>,
}

impl Parts {
    /// Parses one word; `None` if the word is invalid or repeats a part.
    fn take(&mut self, word: &str) -> Option<()> {
        if matches!(word, "at" | "on" | "today") {
            return Some(());
        }
        if matches!(word, "am" | "pm") {
            self.time = Some(in_half(self.time?, word)?);
            return Some(());
        }
        if let Some(at) = position(&WEEKDAYS, word) {
            return put(&mut self.weekday, at);
        }
        if let Some(at) = position(&MONTHS, word) {
            return put(&mut self.month, i8::try_from(at + 1).ok()?);
        }
        if let Some((date, time)) = word.split_once('t').filter(|(date, _)| is_date(date)) {
            self.take_date(date)?;
            return self.take_time(time);
        }
        if is_date(word) {
            return self.take_date(word);
        }
        if word.starts_with(|c: char| c.is_ascii_digit()) {
            return match word.contains(':') || word.ends_with('m') {
                true => self.take_time(word),
                false => self.take_number(word),
            };
        }
        put(&mut self.zone, parse_zone(&word.to_uppercase())?)
    }

    /// `2031-1-5`, `2031/01/05`, `5-jan-2031`, `25.12.2031`.
    fn take_date(&mut self, word: &str) -> Option<()> {
        let parts: Vec<&str> = word.split(['-', '/', '.']).collect();
        let [first, second, third] = parts.as_slice() else {
            return None;
        };
        let (year, others) = if first.len() == 4 {
            (first, [second, third])
        } else {
            (third, [first, second])
        };
        put(&mut self.year, number(year).filter(|_| year.len() == 4)?)?;
        let named = others.map(|part| position(&MONTHS, part));
        let (month, day) = match (named, others.map(|part| number::<i8>(part))) {
            ([Some(month), None], [_, Some(day)]) | ([None, Some(month)], [Some(day), _]) => {
                (i8::try_from(month + 1).ok()?, day)
            }
            (_, [Some(month), Some(day)]) if first.len() == 4 => (month, day),
            // Unless the year comes first, day and month may be in either order, so only an unambiguous date is
            // accepted.
            (_, [Some(day), Some(month)]) if day > 12 || day == month => (month, day),
            (_, [Some(month), Some(day)]) if day > 12 => (month, day),
            _ => return None,
        };
        put(&mut self.month, month)?;
        put(&mut self.day, day)
    }

    /// `9:00`, `09:00:30.5`, `9pm`, `9:30am`, each perhaps with a zone.
    fn take_time(&mut self, word: &str) -> Option<()> {
        let end = word.find(|c: char| !matches!(c, '0'..='9' | ':' | '.'));
        let (clock, rest) = word.split_at(end.unwrap_or(word.len()));
        let two_digits = clock.find(':').unwrap_or(clock.len()) != 1;
        let zero = if two_digits { "" } else { "0" };
        let time = parse_time(&format!("{zero}{clock}")).filter(|_| !clock.is_empty())?;
        let half = ["am", "pm"].into_iter().find(|half| rest.starts_with(half));
        let time = half.map_or(Some(time), |half| in_half(time, half))?;
        put(&mut self.time, time)?;
        match rest.get(half.map_or(0, str::len)..)? {
            "" => Some(()),
            zone => put(&mut self.zone, parse_zone(&zone.to_uppercase())?),
        }
    }

    /// A year, or a day of the month: `5`, `5th`.
    fn take_number(&mut self, word: &str) -> Option<()> {
        if word.len() == 4 {
            return put(&mut self.year, number(word)?);
        }
        let ends = ["st", "nd", "rd", "th"];
        let digits = ends.iter().find_map(|end| word.strip_suffix(end));
        put(&mut self.day, number(digits.unwrap_or(word))?)
    }

    fn date(&self, today: Date) -> Option<Date> {
        match (self.year, self.month, self.day) {
            (year, Some(month), Some(day)) => {
                let date = Date::new(year.unwrap_or(today.year()), month, day).ok()?;
                let weekday = usize::try_from(date.weekday().to_monday_zero_offset()).ok()?;
                self.weekday
                    .is_none_or(|named| named == weekday)
                    .then_some(date)
            }
            (None, None, None) => match self.weekday {
                Some(at) => {
                    let wanted = Weekday::from_monday_zero_offset(i8::try_from(at).ok()?).ok()?;
                    let same = today.weekday() == wanted;
                    let next = || today.nth_weekday(1, wanted).ok();
                    if same { Some(today) } else { next() }
                }
                // A time without a date means today.
                None => self.time.map(|_| today),
            },
            _ => None,
        }
    }
}

/// Stores a value; `None` if one was already set.
fn put<T>(place: &mut Option<T>, value: T) -> Option<()> {
    place.replace(value).is_none().then_some(())
}

fn number<T: std::str::FromStr>(digits: &str) -> Option<T> {
    let plain = !digits.is_empty() && digits.bytes().all(|b| b.is_ascii_digit());
    plain.then(|| digits.parse().ok()).flatten()
}

fn is_date(word: &str) -> bool {
    let parts: Vec<&str> = word.split(['-', '/', '.']).collect();
    let is_part = |part: &&str| number::<u16>(part).is_some() || position(&MONTHS, part).is_some();
    parts.len() == 3 && parts.iter().all(is_part)
}

/// Converts a time with `am` or `pm` to the 24-hour clock.
fn in_half(time: Time, half: &str) -> Option<Time> {
    let hour = match (time.hour(), half) {
        (12, "am") => 0,
        (12, _) => 12,
        (hour @ 1..=11, "am") => hour,
        (hour @ 1..=11, _) => hour + 12,
        _ => return None,
    };
    let (minute, second) = (time.minute(), time.second());
    Time::new(hour, minute, second, time.subsec_nanosecond()).ok()
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    /// A Friday.
    const TODAY: Date = jiff::civil::date(2031, 1, 3);

    fn read(text: &str) -> Option<String> {
        Stamp::parse_loosely(text, TODAY).map(|stamp| stamp.render('T'))
    }

    #[test]
    fn informal_timestamps_are_parsed() {
        for text in [
            "2031-01-05 9:00",
            "2031-1-5 09:00",
            "2031/01/05 09:00",
            "2031-01-05T9:00",
            "Jan 5 2031 09:00",
            "january 5th, 2031 at 9am",
            "5 Jan 2031 9:00 AM",
            "5-Jan-2031 09:00",
            "Sun Jan  5 09:00:00 2031",
            "Sunday 9:00",
            "sun 09:00",
            "Jan 5 9:00",
        ] {
            assert_eq!(read(text).as_deref(), Some("2031-01-05T09:00:00"), "{text}");
        }
        for (text, moment) in [
            ("9pm", "2031-01-03T21:00:00"),
            ("9:30 pm", "2031-01-03T21:30:00"),
            ("12am", "2031-01-03T00:00:00"),
            ("friday 10:00", "2031-01-03T10:00:00"),
            ("25.12.2031 10:00", "2031-12-25T10:00:00"),
            ("12/25/2031", "2031-12-25T00:00:00"),
            ("2031-01-05T09:00-3", "2031-01-05T09:00:00-03:00"),
            ("2031-01-05 9:00 +5:30", "2031-01-05T09:00:00+05:30"),
            ("Jan 5 2031 9:00 UTC", "2031-01-05T09:00:00+00:00"),
            ("9:00Z", "2031-01-03T09:00:00+00:00"),
        ] {
            assert_eq!(read(text).as_deref(), Some(moment), "{text}");
        }
    }

    #[test]
    fn invalid_and_ambiguous_timestamps_are_rejected() {
        for text in [
            "soon",
            "12",
            "2031",
            "01/05/2031",
            "1.2.31",
            "13pm",
            "25:00",
            "Jan 32 2031",
            "Jan Feb 5",
            "5 6 jan",
            "9:00 10:00",
            "",
            "monday tuesday",
        ] {
            assert_eq!(read(text), None, "{text:?}");
        }
    }

    proptest! {
        #[test]
        fn parsing_never_panics(text in "\\PC*", typed in "[0-9:/. apmjansuz+-]{0,20}") {
            let _ = (read(&text), read(&typed));
        }
    }
}
