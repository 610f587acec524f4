//! Durations, sizes and lists as operators type them.

use super::text;
use crate::fuzz::engine::Seen;
use proto::typed::{self, Unit};

/// Up to this number, an `f64` represents every integer.
const EXACT_MAX: u64 = 1 << 53;

pub fn duration(input: &[u8]) -> Seen {
    let text = text(input);
    let lenient = typed::duration_or_seconds(&text);
    let Some(read) = typed::duration(&text) else {
        return Seen::from(lenient.is_some());
    };
    assert_eq!(lenient, Some(read), "{text:?}");
    let millis = u64::try_from(read.as_millis()).expect("64 bits");
    if millis < EXACT_MAX {
        assert_eq!(typed::duration(&format!("{millis}ms")), Some(read));
    }
    for (unit, length) in [
        (Unit::Milliseconds, 1),
        (Unit::Seconds, 1_000),
        (Unit::Days, 86_400_000),
    ] {
        let whole = millis.is_multiple_of(length).then_some(millis / length);
        assert_eq!(unit.count(&text), whole, "{text:?} in {unit:?}");
    }
    Seen::Accepted
}

pub fn size(input: &[u8]) -> Seen {
    let text = text(input);
    let Some(bytes) = typed::size(&text) else {
        return Seen::Refused;
    };
    assert_eq!(
        typed::size(&text.to_ascii_uppercase()),
        Some(bytes),
        "{text:?}"
    );
    if bytes < EXACT_MAX {
        assert_eq!(typed::size(&format!("{bytes}B")), Some(bytes));
    }
    // A plain number is in the unit of its setting.
    if let Some(count) = Unit::Megabytes
        .count(&text)
        .filter(|_| text.trim().parse::<u64>().is_err())
    {
        assert_eq!(count.checked_mul(1 << 20), Some(bytes), "{text:?}");
    }
    Seen::Accepted
}

pub fn list(input: &[u8]) -> Seen {
    let text = text(input);
    let items = Vec::from_iter(typed::list(&text));
    let content = |text: &str| text.replace(|c: char| c == ',' || c.is_whitespace(), "");
    assert_eq!(
        content(&items.concat()),
        content(&text),
        "nothing is dropped"
    );
    assert!(
        items
            .iter()
            .all(|item| !item.is_empty() && item.trim() == *item)
    );
    assert_eq!(Vec::from_iter(typed::list(&items.join(", "))), items);
    Seen::Accepted
}
