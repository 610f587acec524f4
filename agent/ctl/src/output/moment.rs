//! Reads the times that operators give. Each part of the text is understood, or the text is refused.

use garden_report::rest::stamp::Stamp;
use jiff::civil::Date;
use jiff::tz::TimeZone;
use jiff::{Timestamp, ZonedDateTime};
use proto::procedure::Label;
use proto::typed;

/// Why a text does not name exactly one moment.
#[derive(Debug, PartialEq, Eq)]
pub enum Unclear {
    /// It is no timestamp.
    Malformed,
    /// It is the name of a backup.
    Label,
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
            Self::Label => Some("that is the label of a backup: give a time".into()),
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
    parse_at(text, &Timestamp::now().to_zoned_datetime(local.clone()))
}

/// Like [`parse`]. Words such as `yesterday` and `ago` refer to `now`, whose zone is the local one.
///
/// # Errors
/// The text does not name exactly one moment.
pub fn parse_at(text: &str, now: &ZonedDateTime) -> Result<Stamp, Unclear> {
    let (text, local) = (text.trim(), now.time_zone());
    if Label::is_in(text) {
        return Err(Unclear::Label);
    }
    if let Some(time) = relative(text, now) {
        return with_offset(&time);
    }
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
    let today = now.with_time_zone(zone.clone()).date();
    let stamp = with_dates(text, today).and_then(|text| Stamp::parse_loosely(&text, today));
    let stamp = stamp.ok_or(Unclear::Malformed)?;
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

/// Reads the target of a recovery. `None` is `latest`, the end of the archive.
///
/// # Errors
/// What is wrong, and what to write instead.
pub fn target(text: &str, now: &ZonedDateTime) -> Result<Option<Timestamp>, (String, String)> {
    if text.trim().eq_ignore_ascii_case("latest") {
        return Ok(None);
    }
    let refused = |what: &str, advice: &str| Err((format!("{text:?} is {what}"), advice.into()));
    let micros = match parse_at(text, now) {
        Ok(stamp) => stamp.micros(),
        Err(Unclear::Label) => {
            return refused(
                "the label of a backup, not a time",
                "name the backup with --backup, and give --to a time or latest",
            );
        }
        Err(unclear) => match unclear.advice() {
            Some(advice) => return refused("ambiguous", &advice),
            None => None,
        },
    };
    match micros.and_then(|micros| Timestamp::from_microsecond(micros).ok()) {
        None => refused(
            "not a time",
            "write it as in '2026-11-25 04:05:06+01', 'yesterday 14:05' or '10 minutes ago', or use --to latest",
        ),
        Some(time) if time > now.timestamp() => Err((
            format!(
                "the target lies in the future: {}",
                echo(time, now.time_zone())
            ),
            "check its zone".into(),
        )),
        Some(time) => Ok(Some(time)),
    }
}

/// Shows how a time was understood.
pub fn echo(time: Timestamp, local: &TimeZone) -> String {
    let local = time.to_zoned_datetime(local.clone());
    let local = local.strftime("%Y-%m-%d %H:%M:%S%.f %Z (%:z)");
    format!("{local} in this machine's zone, which is {time}")
}

/// Reads `10 minutes ago` and `in 2h`, in whole seconds. Without such a word, `14h` may be a time of day.
fn relative(text: &str, now: &ZonedDateTime) -> Option<ZonedDateTime> {
    let whole = Timestamp::from_second(now.timestamp().as_second()).ok()?;
    let time = match (text.split_once(' ')?, text.rsplit_once(' ')?) {
        (_, (span, word)) if word.eq_ignore_ascii_case("ago") => {
            whole.checked_sub(typed::duration(span)?)
        }
        ((word, span), _) if word.eq_ignore_ascii_case("in") => {
            whole.checked_add(typed::duration(span)?)
        }
        _ => return None,
    };
    Some(time.ok()?.to_zoned_datetime(now.time_zone().clone()))
}

/// Replaces the words for days with their dates.
fn with_dates(text: &str, today: Date) -> Option<String> {
    let word = |word: &str| match word.trim_end_matches(',').to_lowercase().as_str() {
        "yesterday" => Some(today.yesterday().ok()?.to_string()),
        "today" => Some(today.to_string()),
        "tomorrow" => Some(today.tomorrow().ok()?.to_string()),
        _ => Some(word.to_owned()),
    };
    let words: Option<Vec<String>> = text.split_whitespace().map(word).collect();
    Some(words?.join(" "))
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

    /// The clocks were put back in the night before.
    fn aimed(text: &str) -> Result<String, String> {
        let now = "2026-10-25T08:00:00.7[Europe/Berlin]"
            .parse()
            .expect("a time");
        let found = target(text, &now).map_err(|(what, advice)| format!("{what}: {advice}"))?;
        Ok(found.map_or_else(|| "latest".into(), |time| time.to_string()))
    }

    #[test]
    fn a_target_may_be_relative() {
        for (text, meant) in [
            ("Latest", "latest"),
            ("yesterday 14:05", "2026-10-24T12:05:00Z"),
            ("14:05 Yesterday", "2026-10-24T12:05:00Z"),
            ("yesterday at 2pm UTC", "2026-10-24T14:00:00Z"),
            ("today, 7:30", "2026-10-25T06:30:00Z"),
            ("10 minutes ago", "2026-10-25T06:50:00Z"),
            ("12H AGO", "2026-10-24T19:00:00Z"),
            ("2026-10-25 04:05:06.5", "2026-10-25T03:05:06.5Z"),
        ] {
            assert_eq!(aimed(text).as_deref(), Ok(meant), "{text}");
        }
    }

    #[test]
    fn a_target_that_is_refused_names_the_cause() {
        for (text, cause) in [
            ("20261024-040506F", "--backup"),
            (" 20261024-040506f UTC", "--backup"),
            ("20261023-040506F_20261024-040506I", "--backup"),
            ("today 02:30", "the clocks were changed"),
            ("08:05", "future: 2026-10-25 08:05:00 CET (+01:00)"),
            ("in 1h", "future"),
            ("tomorrow 03:00", "future"),
            ("12h", "not a time"),
        ] {
            assert!(aimed(text).is_err_and(|it| it.contains(cause)), "{text}");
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
            "20261125-140506",
            "20261125-140506F",
            "yesterday 2026-11-25 14:05",
            "14h",
            "10 ago",
            "in 10 minutes ago",
            "2026-10-25 02:30",
            "2026-03-29 02:30",
            "2026-11-25 14:05+01 Asia/Tokyo",
        ] {
            assert!(in_berlin(text).is_err(), "{text}");
        }
    }
}
