//! Parses timestamps from operators and from PostgreSQL, and formats them in one canonical form.

mod loose;

use jiff::civil::{Date, DateTime, Time};
use jiff::fmt::strtime::BrokenDownTime;
use jiff::tz::Offset;
use proto::time::WallTime;

/// A date and time, with an optional UTC offset.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Stamp {
    local: DateTime,
    zone: Zone,
}

/// What a timestamp says about its time zone.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Zone {
    #[default]
    Missing,
    Offset(Offset),
    /// An abbreviation, padded with blanks. Many stand for several offsets.
    Abbreviation([u8; 5]),
}

/// No zone is further from UTC than this many hours.
const OFFSET_HOURS_MAX: i32 = 24;

impl Stamp {
    /// Reads ISO 8601 in its long and short form, with `T` or a blank before the time and any number of digits in the
    /// fraction, and RFC 2822.
    pub fn parse(text: &str) -> Option<Self> {
        let text = text.trim();
        Self::parse_iso(text).or_else(|| Self::parse_mail(text))
    }

    /// Like [`Self::parse`], but also accepts informal text such as `Jan 5 9:00` or `9pm`. Missing parts come from
    /// `today`.
    pub fn parse_loosely(text: &str, today: Date) -> Option<Self> {
        Self::parse(text).or_else(|| loose::parse(text, today))
    }

    fn parse_iso(text: &str) -> Option<Self> {
        let (date, rest) = split_date(text)?;
        // As in the label of a backup, `20261125-140506`. The digits would pass for an offset.
        if rest.starts_with('-') {
            return None;
        }
        let rest = rest.strip_prefix(['T', 't']).unwrap_or(rest).trim_start();
        let end = rest
            .find(|c: char| !matches!(c, '0'..='9' | ':' | '.' | ','))
            .unwrap_or(rest.len());
        let time = parse_time(rest.get(..end)?)?;
        let zone = rest.get(end..)?.trim();
        Some(Self {
            local: DateTime::from_parts(date, time),
            zone: parse_zone(zone)?,
        })
    }

    fn parse_mail(text: &str) -> Option<Self> {
        // The library takes any other name for UTC.
        const NAMES: [&str; 10] = [
            "UT", "GMT", "EST", "EDT", "CST", "CDT", "MST", "MDT", "PST", "PDT",
        ];
        let without_comment = text.split('(').next()?;
        let zone = without_comment.split_whitespace().next_back()?;
        if !zone.starts_with(['+', '-']) && !NAMES.contains(&zone.to_uppercase().as_str()) {
            return None;
        }
        let zoned = jiff::fmt::rfc2822::parse(text).ok()?;
        // The library accepts offsets beyond a day, which could not be read again once stored.
        Some(Self {
            local: zoned.datetime(),
            zone: parse_zone(&zoned.offset().to_string())?,
        })
    }

    /// The date and the time as they were written.
    pub fn local(&self) -> DateTime {
        self.local
    }

    /// The abbreviation of the zone, unless it is one of UTC. Such a timestamp has no offset, but is not local time.
    pub fn abbreviation(&self) -> Option<&str> {
        match &self.zone {
            Zone::Abbreviation(letters) => str::from_utf8(letters.trim_ascii_end()).ok(),
            Zone::Missing | Zone::Offset(_) => None,
        }
    }

    /// Microseconds since 1970, rounded down; `None` without a zone.
    pub fn micros(&self) -> Option<i64> {
        let Zone::Offset(offset) = self.zone else {
            return None;
        };
        let stamp = offset.to_timestamp(self.local).ok()?;
        i64::try_from(stamp.as_nanosecond().div_euclid(1000)).ok()
    }

    /// The absolute time; `None` without a zone.
    pub fn wall(&self) -> Option<WallTime> {
        self.micros()
            .map(|micros| WallTime(micros.div_euclid(1000)))
    }

    /// Seconds since 1970 with a fraction, as the metrics show it: `1767225600.0`.
    pub fn epoch_text(&self) -> Option<String> {
        let micros = self.micros()?;
        let (whole, fraction) = (micros.div_euclid(1_000_000), micros.rem_euclid(1_000_000));
        let digits = format!("{fraction:06}");
        let digits = digits.trim_end_matches('0');
        Some(format!(
            "{whole}.{}",
            if digits.is_empty() { "0" } else { digits }
        ))
    }

    /// `YYYY-MM-DDThh:mm:ss[.ffffff]+hh:mm[:ss]` with `between` in the place of `T`.
    pub fn render(&self, between: char) -> String {
        let fraction = match self.local.microsecond() + self.local.millisecond() {
            0 => "",
            _ => "%.6f",
        };
        let mut text = self
            .local
            .strftime(&format!("%F{between}%T{fraction}"))
            .to_string();
        if let Zone::Offset(offset) = self.zone {
            let mut zone = BrokenDownTime::default();
            zone.set_offset(Some(offset));
            text.extend(zone.to_string("%:z"));
        }
        text
    }
}

/// Converts PostgreSQL's output for a `timestamptz` to the format of `GET /patroni`: with a blank
/// before the time, six digits of fraction or none, and minutes in the offset. Other text stays as
/// it is.
pub fn status_form(text: &str) -> String {
    Stamp::parse(text).map_or_else(|| text.to_owned(), |stamp| stamp.render(' '))
}

fn split_date(text: &str) -> Option<(Date, &str)> {
    let is_long = text.get(4..5)? == "-";
    let (date, rest) = text.split_at_checked(if is_long { 10 } else { 8 })?;
    let date: Date = date.parse().ok()?;
    // Other digits are rather the seconds that `date +%s` prints.
    (is_long || date.year() >= 1970).then_some((date, rest))
}

fn parse_time(text: &str) -> Option<Time> {
    // The library takes at most nine digits of a fraction.
    let end = text.find(['.', ',']).map_or(text.len(), |at| at + 10);
    match text.get(..end).unwrap_or(text) {
        "" => Some(Time::midnight()),
        time => format!("T{time}").parse().ok(),
    }
}

fn parse_zone(text: &str) -> Option<Zone> {
    if matches!(text, "Z" | "z" | "UTC" | "GMT") {
        return Some(Zone::Offset(Offset::UTC));
    }
    let (sign, digits) = match text.split_at_checked(1) {
        None if text.is_empty() => return Some(Zone::Missing),
        Some(signed @ ("+" | "-", _)) => signed,
        _ => {
            let is_name = text.len() >= 3 && text.bytes().all(|b| b.is_ascii_uppercase());
            let letters = format!("{text:5}").into_bytes().try_into().ok()?;
            return is_name.then_some(Zone::Abbreviation(letters));
        }
    };
    // The hours may have one digit: `-3`, `+5:30`.
    let has_one_digit = digits.split(':').next()?.len() == 1;
    let text = format!("{sign}{}{digits}", if has_one_digit { "0" } else { "" });
    let read = |format| BrokenDownTime::parse(format, &text).ok()?.offset();
    let offset = read("%:::z").or_else(|| read("%z"))?;
    (offset.seconds().abs() < OFFSET_HOURS_MAX * 3600).then_some(Zone::Offset(offset))
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn each_accepted_format_is_parsed_correctly() {
        let moment = |text: &str| Stamp::parse(text).and_then(|s| s.micros());
        for text in [
            "2030-01-01T00:00:00Z",
            "2030-01-01 00:00:00+00:00",
            "2030-01-01T02:00+02",
            "2030-01-01T02:00+2",
            "2030-01-01T05:30+5:30",
            "2029-12-31 19:00:00.000000-0500",
            "20300101T000000Z",
            "2030-01-01 00:00:00 UTC",
            "2030-01-01T00:00:00 GMT",
            "Tue, 01 Jan 2030 00:00:00 +0000",
        ] {
            assert_eq!(moment(text), Some(1_893_456_000_000_000), "{text}");
        }
        assert_eq!(
            moment("2030-01-01 00:00:00.5+02:00"),
            Some(1_893_448_800_500_000)
        );
    }

    #[test]
    fn local_time_is_recognised_as_such() {
        for text in ["2030-01-01T00:00:00", "2030-01-01", "2030-01-01 00:00 CET"] {
            assert_eq!(Stamp::parse(text).map(|s| s.micros()), Some(None), "{text}");
        }
    }

    #[test]
    fn invalid_timestamps_are_rejected() {
        for text in [
            "",
            "soon",
            "2030-13-01T00:00:00Z",
            "2030-01-01T25:00:00Z",
            "2030-01-01T0:0Z",
            "20300101-140506",
            "20300101-140506F",
            "12",
        ] {
            assert_eq!(Stamp::parse(text), None, "{text:?}");
        }
    }

    #[test]
    fn every_format_limits_the_offset_to_less_than_a_day() {
        let today = jiff::civil::date(2024, 7, 1);
        for time in ["2024-07-03T15:09:59", "3 Jul 24 15:09:59", "Jul 3 3pm"] {
            let parse = |offset| Stamp::parse_loosely(&format!("{time} {offset}"), today);
            for offset in ["-2359", "+2359"] {
                assert!(parse(offset).is_some(), "{time} {offset}");
            }
            for offset in ["-2400", "+2400", "+2559"] {
                assert_eq!(parse(offset), None, "{time} {offset}");
            }
        }
    }

    #[test]
    fn postgres_timestamps_are_normalized() {
        assert_eq!(
            status_form("2026-07-24 10:00:00.5+00"),
            "2026-07-24 10:00:00.500000+00:00"
        );
        assert_eq!(
            status_form("2026-07-24 10:00:00+05:30"),
            "2026-07-24 10:00:00+05:30"
        );
        assert_eq!(status_form("infinity"), "infinity");
        let epoch = |t: &str| Stamp::parse(t).and_then(|s| s.epoch_text());
        assert_eq!(
            epoch("2026-07-24 10:00:00.123456+00").as_deref(),
            Some("1784887200.123456")
        );
        assert_eq!(
            epoch("2026-01-01 00:00:00+00").as_deref(),
            Some("1767225600.0")
        );
    }

    proptest! {
        #[test]
        fn parsing_never_panics(text in "\\PC*") {
            let _ = status_form(&text);
        }

        #[test]
        fn timestamps_survive_a_round_trip(micros in 0i64..4_000_000_000_000_000) {
            let stamp = jiff::Timestamp::from_microsecond(micros).expect("in range");
            let read = Stamp::parse(&stamp.to_string()).expect("an ISO moment");
            prop_assert_eq!(read.micros(), Some(micros));
            prop_assert_eq!(Stamp::parse(&read.render('T')), Some(read));
        }
    }
}
