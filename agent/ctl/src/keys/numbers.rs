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
        let advice = advice(value.as_str()?)?;
        Some(format!("PostgreSQL does not read {value} as a number, so {name} may keep its last accepted value; {advice}"))
    });
    notes.collect()
}

fn parameters(document: &Map<String, Value>) -> Option<&Map<String, Value>> {
    document.get("postgresql")?.get("parameters")?.as_object()
}

/// How to correct a number that PostgreSQL rejects; `None` for a valid number, and for other text.
fn advice(text: &str) -> Option<String> {
    let digits = text.trim_end_matches(char::is_alphabetic);
    let written = text.strip_prefix(digits)?;
    let separator = if has_thousands(digits.trim()) {
        ""
    } else {
        "."
    };
    let number = digits.replace(',', separator);
    number.trim().parse::<f64>().ok()?;
    let unit = match written {
        "" => "",
        "k" | "K" | "KiB" => "kB",
        "M" | "MiB" => "MB",
        "G" | "GiB" => "GB",
        "m" => return Some(format!("did you mean {number}min or {number}MB?")),
        _ if text.to_lowercase().starts_with("0x") => return None,
        _ => match UNITS.iter().find(|unit| unit.eq_ignore_ascii_case(written)) {
            Some(unit) => unit,
            None => return Some(format!("its units are {}", UNITS.join(", "))),
        },
    };
    let meant = number + unit;
    (meant != text).then(|| format!("did you mean {meant}?"))
}

/// Whether the commas separate thousands, as in `1,000`, and are no decimal point, as in `1,5` or `0,125`.
fn has_thousands(digits: &str) -> bool {
    let whole = digits.split('.').next().unwrap_or_default();
    !whole.starts_with('0') && whole.split(',').skip(1).all(|group| group.len() == 3)
}

#[cfg(test)]
mod tests {
    use super::advice;

    #[test]
    fn only_numbers_that_postgresql_rejects_are_corrected() {
        for (text, meant) in [
            ("8mb", "8MB"),
            ("1,1", "1.1"),
            ("0,125", "0.125"),
            ("1,000,000", "1000000"),
            ("1,024mb", "1024MB"),
            ("4G", "4GB"),
            ("64 KB", "64 kB"),
        ] {
            assert_eq!(advice(text), Some(format!("did you mean {meant}?")));
        }
        for text in [
            "8MB",
            "1.1",
            "5 min",
            "on",
            "a,b",
            "10.0.0.1,10.0.0.2",
            "1e3",
            "0xff",
            "",
        ] {
            assert_eq!(advice(text), None, "{text}");
        }
    }
}
