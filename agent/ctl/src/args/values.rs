//! The parsers of options whose values have a unit, or are lists.

use proto::typed::Unit;
use std::ops::RangeInclusive;

/// A number of `unit` within `range`, which may be written with another unit.
pub fn count<T: TryFrom<u64>>(
    unit: Unit,
    range: RangeInclusive<u64>,
) -> impl Fn(&str) -> Result<T, String> + Clone {
    move |text| {
        let count = (unit.count(text)).ok_or_else(|| format!("expected {}", unit.expected()))?;
        let fitting = T::try_from(count).ok().filter(|_| range.contains(&count));
        fitting.ok_or_else(|| format!("{count} is not from {} to {}", range.start(), range.end()))
    }
}

/// Seconds within `range`, which may be written as `5min`.
pub fn seconds(range: RangeInclusive<u64>) -> impl Fn(&str) -> Result<u64, String> + Clone {
    count(Unit::Seconds, range)
}

/// One item of a list that clap has split at its commas.
pub fn item(text: &str) -> Result<String, &'static str> {
    let item = proto::typed::list(text).next();
    item.map(str::to_owned).ok_or("an item is empty")
}
