//! Dates, times and intervals as Python prints them: alone (`1 day, 2:00:00`) and in an array
//! (`datetime.timedelta(days=1, seconds=7200)`). Values that Python cannot represent, such as `infinity`, give `None`.

use super::values::Typed;

/// Units of time, in microseconds.
const SECOND: i128 = 1_000_000;
const HOUR: i128 = 3600 * SECOND;
const DAY: i128 = 24 * HOUR;

/// Parses a date such as `2031-01-05`.
pub fn date(text: &str) -> Option<Typed> {
    Some(typed("date", &date_fields(text)?, text.to_owned(), true))
}

/// Parses a timestamp such as `2031-01-05 09:00:00.5+02`.
pub fn timestamp(text: &str) -> Option<Typed> {
    let (date, time) = text.split_once(' ')?;
    let clock = Clock::parse(time)?;
    let mut fields = date_fields(date)?;
    fields.extend(clock.fields());
    let text = format!("{date} {}", clock.text());
    Some(typed("datetime", &fields, text, true))
}

/// Parses a time such as `09:00:00.5+02`. YAML has no such type.
pub fn time(text: &str) -> Option<Typed> {
    let clock = Clock::parse(text)?;
    Some(typed("time", &clock.fields(), clock.text(), false))
}

/// `1 year 2 mons -3 days +04:05:06.7`. A month has 30 days in Python, and a year 365.
pub fn interval(text: &str) -> Option<Typed> {
    let mut words = text.split(' ');
    let mut total = 0;
    while let Some(word) = words.next() {
        total += match words.next() {
            Some(unit) => {
                let days = match unit.trim_end_matches('s') {
                    "year" => 365,
                    "mon" => 30,
                    "day" => 1,
                    _ => return None,
                };
                word.parse::<i128>().ok()? * days * DAY
            }
            None => length(word)?,
        };
    }
    Some(Typed {
        text: delta_text(total),
        repr: delta_repr(total),
        json: text.to_owned(),
        yaml: false,
    })
}

fn typed(name: &str, fields: &[String], text: String, yaml: bool) -> Typed {
    Typed {
        repr: format!("datetime.{name}({})", fields.join(", ")),
        json: text.clone(),
        text,
        yaml,
    }
}

/// Year, month and day; `None` outside Python's range of years, 1 to 9999.
fn date_fields(text: &str) -> Option<Vec<String>> {
    let number = |part: &str| part.parse::<u32>().ok().map(|number| number.to_string());
    let fields: Vec<String> = text.split('-').map(number).collect::<Option<_>>()?;
    (fields.len() == 3 && text.len() == "2031-01-05".len()).then_some(fields)
}

/// `[-]hh:mm[:ss[.ffffff]]` in microseconds.
fn length(text: &str) -> Option<i128> {
    let (sign, clock) = match text.strip_prefix('-') {
        Some(clock) => (-1, clock),
        None => (1, text.strip_prefix('+').unwrap_or(text)),
    };
    let (whole, fraction) = clock.split_once('.').unwrap_or((clock, ""));
    let mut total = 0;
    for (part, unit) in whole.split(':').zip([HOUR, 60 * SECOND, SECOND]) {
        total += part.parse::<i128>().ok()? * unit;
    }
    total += format!("{fraction:0<6}").parse::<i128>().ok()?;
    Some(sign * total)
}

/// A time of day and its UTC offset, in microseconds.
struct Clock {
    since_midnight: i128,
    offset: Option<i128>,
}

impl Clock {
    fn parse(text: &str) -> Option<Self> {
        let (time, offset) = text.split_at(text.find(['+', '-']).unwrap_or(text.len()));
        let offset = if offset.is_empty() {
            None
        } else {
            Some(length(offset)?)
        };
        let since_midnight = length(time).filter(|time| *time < DAY)?;
        Some(Self {
            since_midnight,
            offset,
        })
    }

    fn text(&self) -> String {
        let text = two_digits(self.since_midnight);
        let Some(offset) = self.offset else {
            return text;
        };
        let sign = if offset < 0 { '-' } else { '+' };
        let shown = two_digits(offset.abs());
        format!(
            "{text}{sign}{}",
            shown.strip_suffix(":00").unwrap_or(&shown)
        )
    }

    /// The arguments of the Python constructor for this time.
    fn fields(&self) -> Vec<String> {
        let time = self.since_midnight;
        let (second, micros) = (time / SECOND % 60, time % SECOND);
        let mut fields = vec![time / HOUR, time / SECOND / 60 % 60];
        if second + micros > 0 {
            fields.push(second);
        }
        if micros > 0 {
            fields.push(micros);
        }
        let mut fields: Vec<String> = fields.iter().map(i128::to_string).collect();
        fields.extend(self.offset.map(|offset| match offset {
            0 => String::from("tzinfo=datetime.timezone.utc"),
            offset => format!("tzinfo=datetime.timezone({})", delta_repr(offset)),
        }));
        fields
    }
}

/// Formats a time with a two-digit hour: `09:00:00`.
fn two_digits(micros: i128) -> String {
    let zero = if micros < 10 * HOUR { "0" } else { "" };
    format!("{zero}{}", clock_text(micros))
}

/// Formats a time as `9:00:00` or `9:00:00.500000`.
fn clock_text(micros: i128) -> String {
    let (hours, seconds) = (micros / HOUR, micros / SECOND);
    let whole = format!("{hours}:{:02}:{:02}", seconds / 60 % 60, seconds % 60);
    match micros % SECOND {
        0 => whole,
        rest => format!("{whole}.{rest:06}"),
    }
}

/// Formats an interval as Python does, where only the days can be negative: minus one hour is `-1 day, 23:00:00`.
fn delta_text(micros: i128) -> String {
    let (days, rest) = (micros.div_euclid(DAY), clock_text(micros.rem_euclid(DAY)));
    match days {
        0 => rest,
        -1 | 1 => format!("{days} day, {rest}"),
        _ => format!("{days} days, {rest}"),
    }
}

fn delta_repr(micros: i128) -> String {
    let rest = micros.rem_euclid(DAY);
    let parts = [
        ("days", micros.div_euclid(DAY)),
        ("seconds", rest / SECOND),
        ("microseconds", rest % SECOND),
    ];
    let parts = parts.iter().filter(|(_, number)| *number != 0);
    let parts: Vec<String> = parts
        .map(|(name, number)| format!("{name}={number}"))
        .collect();
    let parts = if parts.is_empty() {
        String::from("0")
    } else {
        parts.join(", ")
    };
    format!("datetime.timedelta({parts})")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn dates_and_times_are_formatted_as_in_python() {
        let both = |typed: Option<Typed>| typed.map(|typed| (typed.text, typed.repr));
        let pair = |text: &str, repr: &str| Some((text.to_owned(), format!("datetime.{repr}")));
        for (found, expected) in [
            (date("2031-01-05"), pair("2031-01-05", "date(2031, 1, 5)")),
            (date("0044-03-15 BC"), None),
            (date("12000-01-01"), None),
            (timestamp("infinity"), None),
            (
                timestamp("2031-01-05 09:00:00"),
                pair("2031-01-05 09:00:00", "datetime(2031, 1, 5, 9, 0)"),
            ),
            (
                timestamp("2031-01-05 09:00:00.5+02"),
                pair(
                    "2031-01-05 09:00:00.500000+02:00",
                    "datetime(2031, 1, 5, 9, 0, 0, 500000, tzinfo=datetime.timezone(datetime.timedelta(seconds=7200)))",
                ),
            ),
            (
                timestamp("1800-01-01 00:00:00-04:56:02"),
                pair(
                    "1800-01-01 00:00:00-04:56:02",
                    "datetime(1800, 1, 1, 0, 0, tzinfo=datetime.timezone(datetime.timedelta(days=-1, seconds=68638)))",
                ),
            ),
            (
                time("09:00:01+00"),
                pair(
                    "09:00:01+00:00",
                    "time(9, 0, 1, tzinfo=datetime.timezone.utc)",
                ),
            ),
            (time("24:00:00"), None),
            (interval("00:00:00"), pair("0:00:00", "timedelta(0)")),
            (
                interval("1 year 2 mons 3 days 04:05:06.789"),
                pair(
                    "428 days, 4:05:06.789000",
                    "timedelta(days=428, seconds=14706, microseconds=789000)",
                ),
            ),
            (
                interval("-01:00:00"),
                pair("-1 day, 23:00:00", "timedelta(days=-1, seconds=82800)"),
            ),
            (
                interval("2 days -00:00:01.5"),
                pair(
                    "1 day, 23:59:58.500000",
                    "timedelta(days=1, seconds=86398, microseconds=500000)",
                ),
            ),
            (interval("P1D"), None),
        ] {
            assert_eq!(both(found), expected);
        }
    }
}
