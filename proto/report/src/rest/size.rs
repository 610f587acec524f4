//! Sizes and durations as the REST API accepts them: written as in PostgreSQL's settings, with
//! units that are case sensitive.

use proto::config::SECONDS_MAX;
use proto::units::{convert, convert_exact, round, split_number};
use serde_json::Value;

/// Parses a size into bytes. A negative size is accepted, as in Patroni.
pub fn bytes(text: &str) -> Option<i64> {
    match split_number(text)? {
        (number, "") => round(number),
        (number, unit) => round(convert(number, unit, "B")?),
    }
}

/// Parses a duration into whole seconds, capped at [`SECONDS_MAX`]. `None` if it is invalid or not positive.
pub fn positive_seconds(value: &Value) -> Option<u64> {
    let seconds = match value {
        Value::Number(n) => n.as_i64().or_else(|| n.as_f64().and_then(round))?,
        Value::String(text) => match split_number(text)? {
            (number, unit @ ("ms" | "us")) => round(convert_exact(number, unit, "s")?)?,
            (number, "") => round(convert(number, "s", "ms")?)? / 1000,
            (number, unit) => round(convert(number, unit, "ms")?)? / 1000,
        },
        _ => return None,
    };
    let seconds = u64::try_from(seconds).ok().filter(|s| *s > 0);
    seconds.map(|seconds| seconds.min(SECONDS_MAX))
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use serde_json::json;

    #[test]
    fn sizes_follow_the_published_table() {
        for (text, expected) in [
            ("10", 10),
            ("16kB", 16_384),
            ("64MB", 67_108_864),
            ("1GB", 1_073_741_824),
            ("1TB", 1 << 40),
            ("1 GB", 1_073_741_824),
            (" 5MB", 5_242_880),
            (".5MB", 524_288),
            ("0x10", 16),
            ("010", 8),
            ("1e3", 1000),
            ("-5", -5),
            ("+7B", 7),
            ("10.4", 10),
            ("0", 0),
        ] {
            assert_eq!(bytes(text), Some(expected), "{text}");
        }
        for text in [
            "1gb", "1KB", "1MiB", "5b", "08", "abc", "", ".", "e3", "1e400", "MB", "1 2",
        ] {
            assert_eq!(bytes(text), None, "{text:?}");
        }
    }

    #[test]
    fn timeouts_are_whole_seconds_above_zero() {
        for (value, expected) in [
            (json!(5), Some(5)),
            (json!("5"), Some(5)),
            (json!("1500ms"), Some(2)),
            (json!("2min"), Some(120)),
            (json!("1h"), Some(3600)),
            (json!("1d"), Some(86_400)),
            (json!("10 s"), Some(10)),
            (json!(0), None),
            (json!(-1), None),
            (json!("100ms"), None),
            (json!("soon"), None),
            (json!(null), None),
            (json!([1]), None),
        ] {
            assert_eq!(positive_seconds(&value), expected, "{value}");
        }
    }

    proptest! {
        #[test]
        fn reading_never_panics(text in "\\PC*") {
            let _ = bytes(&text);
            let _ = positive_seconds(&Value::String(text));
        }
    }
}
