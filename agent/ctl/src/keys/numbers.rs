//! Numbers that PostgreSQL would reject. Only a server knows which parameters take numbers, so these are just notes.

use serde_json::{Map, Value};

const UNITS: [&str; 11] = [
    "B", "kB", "MB", "GB", "TB", "us", "ms", "s", "min", "h", "d",
];

/// A sentence for each changed parameter whose value looks like a misspelt number.
pub fn misspelt(before: &Map<String, Value>, after: &Map<String, Value>) -> Vec<String> {
    let is_changed = |(name, value): &(&String, &Value)| {
        parameters(before).and_then(|old| old.get(*name)) != Some(value)
    };
    let changed = parameters(after).into_iter().flatten().filter(is_changed);
    let notes = changed.filter_map(|(name, value)| {
        let meant = corrected(value.as_str()?)?;
        Some(format!("PostgreSQL does not read {value} as a number, so {name} may have no effect; did you mean {meant}?"))
    });
    notes.collect()
}

fn parameters(document: &Map<String, Value>) -> Option<&Map<String, Value>> {
    document.get("postgresql")?.get("parameters")?.as_object()
}

fn corrected(text: &str) -> Option<String> {
    let digits = text.trim_end_matches(char::is_alphabetic);
    let written = text.strip_prefix(digits)?;
    let number = digits.replace(',', ".");
    number.trim().parse::<f64>().ok()?;
    let unit = match written {
        "" => "",
        "k" | "K" | "KiB" => "kB",
        "M" | "MiB" => "MB",
        "G" | "GiB" => "GB",
        _ => UNITS
            .into_iter()
            .find(|unit| unit.eq_ignore_ascii_case(written))?,
    };
    Some(number + unit).filter(|meant| meant != text)
}

#[cfg(test)]
mod tests {
    use super::corrected;

    #[test]
    fn only_numbers_that_postgresql_rejects_are_corrected() {
        for (text, meant) in [
            ("8mb", "8MB"),
            ("1,1", "1.1"),
            ("4G", "4GB"),
            ("64 KB", "64 kB"),
        ] {
            assert_eq!(corrected(text).as_deref(), Some(meant));
        }
        for text in [
            "8MB",
            "1.1",
            "5 min",
            "on",
            "a,b",
            "10.0.0.1,10.0.0.2",
            "1e3",
            "",
        ] {
            assert_eq!(corrected(text), None, "{text}");
        }
    }
}
