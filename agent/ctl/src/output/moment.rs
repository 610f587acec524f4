//! Reads the times that operators give. Each part of the text is understood, or the text is refused.

use garden_report::rest::stamp::Stamp;
use jiff::tz::TimeZone;
use jiff::{Timestamp, ZonedDateTime};

/// Why a text does not name exactly one moment.
#[derive(Debug, PartialEq, Eq)]
pub enum Unclear {
    /// It is no timestamp.
    Malformed,
    /// It has this abbreviation, which the local zone did not use at that time.
    Abbreviation(String),
    /// The clocks were changed at that local time. This is the usual reading.
    Ambiguous(Stamp),
}

impl Unclear {
    /// What to write instead, if the cause is known.
    pub fn advice(&self) -> Option<String> {
        match self {
            Self::Malformed => None,
            Self::Abbreviation(name) => Some(format!(
                "{name} is not this machine's time zone: replace it with an offset such as +01, or a name such as Europe/Berlin"
            )),
            Self::Ambiguous(_) => {
                Some("the clocks were changed at that time: add an offset such as +01".into())
            }
        }
    }
}

/// Parses a timestamp, and gives it an offset. One without a time zone is in `local`.
///
/// # Errors
/// The text does not name exactly one moment.
pub fn parse(text: &str, local: &TimeZone) -> Result<Stamp, Unclear> {
    let text = text.trim();
    if let Some(seconds) = text
        .strip_prefix('@')
        .and_then(|digits| digits.parse().ok())
    {
        let time = Timestamp::from_second(seconds).or(Err(Unclear::Malformed))?;
        return with_offset(&time.to_zoned_datetime(local.clone()));
    }
    let named = split_zone(text);
    let (text, zone) = named
        .as_ref()
        .map_or((text, local), |(rest, zone)| (rest, zone));
    let today = Timestamp::now().to_zoned_datetime(zone.clone()).date();
    let stamp = Stamp::parse_loosely(text, today).ok_or(Unclear::Malformed)?;
    if stamp.micros().is_some() {
        return named.is_none().then_some(stamp).ok_or(Unclear::Malformed);
    }
    let readings = zone.to_ambiguous_zoned_datetime(stamp.local());
    if let Some(name) = stamp.abbreviation() {
        let fits = |time: &ZonedDateTime| {
            time.datetime() == stamp.local()
                && time.strftime("%Z").to_string().eq_ignore_ascii_case(name)
        };
        let found = [readings.clone().earlier(), readings.later()]
            .into_iter()
            .flatten()
            .find(fits);
        return with_offset(&found.ok_or_else(|| Unclear::Abbreviation(name.to_owned()))?);
    }
    let usual = with_offset(&readings.clone().compatible().or(Err(Unclear::Malformed))?)?;
    match readings.is_ambiguous() {
        true => Err(Unclear::Ambiguous(usual)),
        false => Ok(usual),
    }
}

/// Splits off a last word such as `Europe/Berlin`.
fn split_zone(text: &str) -> Option<(&str, TimeZone)> {
    let (rest, name) = text
        .rsplit_once(' ')
        .filter(|(_, name)| name.contains('/'))?;
    Some((rest, TimeZone::get(name).ok()?))
}

fn with_offset(time: &ZonedDateTime) -> Result<Stamp, Unclear> {
    Stamp::parse(&time.strftime("%Y-%m-%dT%H:%M:%S%.f%:z").to_string()).ok_or(Unclear::Malformed)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn in_berlin(text: &str) -> Result<String, Unclear> {
        let zone = TimeZone::get("Europe/Berlin").expect("the package tzdata is installed");
        parse(text, &zone).map(|stamp| stamp.render(' '))
    }

    #[test]
    fn what_postgresql_pgbackrest_and_date_print_is_understood() {
        for text in [
            "2026-11-25 14:05:06",
            "2026-11-25 14:05:06.000 CET",
            "2026-11-25 14:05:06+01",
            "2026-11-25 02:05:06 PM",
            "25.11.2026 14:05:06 CET",
            "20261125-140506",
            "20261125-140506F",
            "Wed Nov 25 14:05:06 CET 2026",
            "Wed 25 Nov 2026 02:05:06 PM CET",
            "Wed, 25 Nov 2026 14:05:06 CET",
            "Wed, 25 Nov 2026 14:05:06 +0100",
            "@1795611906",
        ] {
            assert_eq!(
                in_berlin(text).as_deref(),
                Ok("2026-11-25 14:05:06+01:00"),
                "{text}"
            );
        }
        for (text, part) in [
            ("2031-01-01 00:00:00.123456", "00:00:00.123456+01:00"),
            ("2031-01-01T00:00Z", "00:00:00+00:00"),
            ("2031-01-05 9:00 Asia/Tokyo", "09:00:00+09:00"),
            ("2026-10-25 02:30 CEST", "02:30:00+02:00"),
            ("2026-10-25 02:30 CET", "02:30:00+01:00"),
            ("9pm", " 21:00:00+0"),
        ] {
            assert!(
                in_berlin(text).is_ok_and(|read| read.contains(part)),
                "{text}"
            );
        }
    }

    #[test]
    fn no_part_of_a_time_is_dropped() {
        for text in [
            "soon",
            "2026-11-25 08:05:06 EST",
            "2026-11-25 08:05:06 CEST",
            "Wed, 25 Nov 2026 14:05:06 MSK",
            "2026-11-25 14.05",
            "2026-11-25-14:05",
            "2026-11-25 noon",
            "Mon Nov 25 14:05:06 2026",
            "1801011210",
            "2026-10-25 02:30",
            "2026-03-29 02:30",
            "2026-11-25 14:05+01 Asia/Tokyo",
        ] {
            assert!(in_berlin(text).is_err(), "{text}");
        }
    }
}
