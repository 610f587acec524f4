//! Parses parameter values and compares them with those of the running server.

use proto::units;

/// Parses a Boolean: `on`, `true`, `yes`, `1` or their opposites, ignoring case.
pub fn parse_bool(text: &str) -> Option<bool> {
    match text.to_ascii_lowercase().as_str() {
        "on" | "true" | "yes" | "1" => Some(true),
        "off" | "false" | "no" | "0" => Some(false),
        _ => None,
    }
}

/// Like `parse_real`, rounded half to even.
pub fn parse_int(text: &str, unit: Option<&str>) -> Option<i64> {
    units::round(parse_real(text, unit)?)
}

/// Parses a number with an optional unit and converts it to `unit`. `None` if the text is invalid for that unit.
fn parse_real(text: &str, unit: Option<&str>) -> Option<f64> {
    match units::split_number(text)? {
        (number, "") => Some(number),
        (number, written) => units::convert_exact(number, written, unit?),
    }
}

/// One row of `pg_settings`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Setting {
    /// The current value, in `unit`.
    pub setting: String,
    /// The parameter's unit, such as `8kB` or `ms`.
    pub unit: Option<String>,
    /// `bool`, `integer`, `real`, `enum` or `string`.
    pub vartype: String,
}

/// Formats a value as `SHOW` does, in the largest unit that gives a whole number.
pub fn human(value: &str, row: &Setting) -> String {
    let unit = row.unit.as_deref();
    match row.vartype.as_str() {
        "bool" => match parse_bool(value) {
            Some(true) => String::from("on"),
            Some(false) => String::from("off"),
            None => value.to_owned(),
        },
        "integer" => match (parse_int(value, unit), unit) {
            (Some(number), Some(unit)) => units::show(number, unit),
            (Some(number), None) => number.to_string(),
            (None, _) => value.to_owned(),
        },
        _ => value.to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn integers_follow_the_published_vectors() {
        for (text, unit, value) in [
            ("0x10", None, Some(16)),
            ("010", None, Some(8)),
            ("08", None, None),
            ("1.5", None, Some(2)),
            (".5", None, Some(0)),
            ("2.5", None, Some(2)),
            ("1e3", None, Some(1000)),
            ("true", None, None),
            ("", None, None),
            ("5 min", Some("s"), Some(300)),
            ("1d", Some("s"), Some(86_400)),
            ("30MIN", Some("s"), None),
            ("1MB", None, None),
            ("1.5GB", Some("MB"), Some(1536)),
            ("1MB", Some("B"), Some(1_048_576)),
            ("512kB", Some("B"), Some(524_288)),
            ("0.5MB", Some("kB"), Some(512)),
            ("128MB", Some("8kB"), Some(16_384)),
            ("-1", Some("8kB"), Some(-1)),
            ("--1", None, None),
            ("1s", Some("kB"), None),
        ] {
            assert_eq!(parse_int(text, unit), value, "{text:?} in {unit:?}");
        }
    }

    fn row(vartype: &str, setting: &str, unit: Option<&str>) -> Setting {
        Setting {
            setting: setting.into(),
            unit: unit.map(str::to_owned),
            vartype: vartype.into(),
        }
    }

    #[test]
    fn values_are_formatted_with_the_largest_whole_unit() {
        assert_eq!(human("16384", &row("integer", "", Some("8kB"))), "128MB");
        assert_eq!(human("300", &row("integer", "", Some("s"))), "5min");
        assert_eq!(human("2min", &row("integer", "", Some("ms"))), "2min");
        assert_eq!(human("100", &row("integer", "", None)), "100");
        assert_eq!(human("-1", &row("integer", "", Some("8kB"))), "-1");
        assert_eq!(human("True", &row("bool", "", None)), "on");
    }

    proptest! {
        #[test]
        fn parsers_never_panic(text in "\\PC*", unit in "\\PC{0,6}") {
            let _ = parse_int(&text, Some(&unit));
            let _ = parse_real(&text, None);
            let _ = human(&text, &row("integer", "", Some(&unit)));
        }

        #[test]
        fn human_values_parse_back(number in 1_i64..1_000_000_000) {
            let row = row("integer", "", Some("8kB"));
            prop_assert_eq!(parse_int(&human(&number.to_string(), &row), Some("8kB")), Some(number));
        }
    }
}
