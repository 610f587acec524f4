//! Numbers with PostgreSQL's units of memory and time, such as `128MB` or `5 min`. Units are case-sensitive.

/// PostgreSQL's units of memory, in bytes.
const MEMORY: [(&str, f64); 5] = [
    ("B", 1.0),
    ("kB", 1024.0),
    ("MB", 1_048_576.0),
    ("GB", 1_073_741_824.0),
    ("TB", 1_099_511_627_776.0),
];
/// PostgreSQL's units of time, in microseconds.
const TIME: [(&str, f64); 6] = [
    ("us", 1.0),
    ("ms", 1e3),
    ("s", 1e6),
    ("min", 6e7),
    ("h", 3.6e9),
    ("d", 8.64e10),
];

/// Splits a text into a decimal number and its unit, which may be empty. `None` if it does not begin with a number.
pub fn split_decimal(text: &str) -> Option<(f64, &str)> {
    let text = text.trim();
    let bytes = text.as_bytes();
    let digits_from = |mut at: usize| {
        while bytes.get(at).is_some_and(u8::is_ascii_digit) {
            at += 1;
        }
        at
    };
    let start = usize::from(text.starts_with(['-', '+']));
    let whole = digits_from(start);
    let mut end = whole;
    let mut count = whole - start;
    if bytes.get(end) == Some(&b'.') {
        let fraction = digits_from(end + 1);
        count += fraction - end - 1;
        end = fraction;
    }
    if count == 0 {
        return None;
    }
    if matches!(bytes.get(end), Some(b'e' | b'E')) {
        let sign = usize::from(matches!(bytes.get(end + 1), Some(b'+' | b'-')));
        let exponent = digits_from(end + 1 + sign);
        if exponent > end + 1 + sign {
            end = exponent;
        }
    }
    Some((
        text.get(..end)?.parse().ok()?,
        text.get(end..)?.trim_start(),
    ))
}

/// Like [`split_decimal`], but reads integers as C's `strtol` does: `0x10` is hexadecimal and `010` is octal.
pub fn split_number(text: &str) -> Option<(f64, &str)> {
    let text = text.trim();
    let unsigned = text.strip_prefix(['-', '+']).unwrap_or(text);
    let after_digits = unsigned.trim_start_matches(|c: char| c.is_ascii_digit());
    let (radix, digits) = match unsigned.split_at_checked(2) {
        Some(("0x" | "0X", digits)) => (16, digits),
        _ if unsigned.starts_with('0') && !after_digits.starts_with(['.', 'e', 'E']) => {
            (8, unsigned)
        }
        _ => return split_decimal(text),
    };
    // Consume the digits 8 and 9 in an octal number too, so that the number is rejected.
    let unit = digits.trim_start_matches(|c: char| c.is_ascii_digit() || c.is_digit(radix));
    let number = i64::from_str_radix(digits.strip_suffix(unit)?, radix).ok()? as f64;
    let sign = if text.starts_with('-') { -1.0 } else { 1.0 };
    Some((sign * number, unit.trim_start()))
}

/// The unit in which PostgreSQL stores a setting.
struct Base {
    /// All units of the same kind, in ascending order.
    units: &'static [(&'static str, f64)],
    /// In bytes or microseconds.
    size: f64,
}

impl Base {
    /// Reads a value of `pg_settings.unit`, which may have a multiplier: `s`, `8kB`.
    fn parse(text: &str) -> Option<Self> {
        let name = text.trim_start_matches(|c: char| c.is_ascii_digit());
        let multiplier: f64 = match text.strip_suffix(name)? {
            "" => 1.0,
            digits => digits.parse().ok()?,
        };
        let units: &[(&str, f64)] = if name.ends_with('B') { &MEMORY } else { &TIME };
        let size = unit_size(units, name)? * multiplier;
        Some(Self { units, size })
    }
}

fn unit_size(units: &[(&str, f64)], unit: &str) -> Option<f64> {
    units
        .iter()
        .find(|(name, _)| *name == unit)
        .map(|(_, size)| *size)
}

/// Converts `number` from `unit` to `base`, such as `s` or `8kB`, without rounding. `None` if a unit is unknown, or if
/// one measures memory and the other time.
pub fn convert_exact(number: f64, unit: &str, base: &str) -> Option<f64> {
    let base = Base::parse(base)?;
    Some(number * unit_size(base.units, unit)? / base.size)
}

/// Like [`convert_exact`], but first rounds a fraction to the next smaller unit, as PostgreSQL does.
pub fn convert(number: f64, unit: &str, base: &str) -> Option<f64> {
    let base = Base::parse(base)?;
    let size = unit_size(base.units, unit)?;
    let total = match base.units.iter().rfind(|(_, other)| *other < size) {
        Some(&(_, smaller)) if number.fract() != 0.0 => {
            (number * (size / smaller)).round_ties_even() * smaller
        }
        _ => number * size,
    };
    Some(total / base.size)
}

/// Rounds half to even. `None` if the result is near or beyond the limits of an `i64`.
pub fn round(number: f64) -> Option<i64> {
    let rounded = number.round_ties_even();
    (rounded.abs() <= 9.2e18).then_some(rounded as i64)
}

/// Formats `number` times `base` in the largest unit that gives a whole number, as `SHOW` does. Zero and negative
/// values, which have special meanings, get no unit.
pub fn show(number: i64, base: &str) -> String {
    let with_unit = Base::parse(base).and_then(|base| {
        let total = number as f64 * base.size;
        let (name, size) = base
            .units
            .iter()
            .rfind(|(_, size)| *size <= total && total % size == 0.0)?;
        Some(format!("{}{name}", total / size))
    });
    with_unit.unwrap_or_else(|| number.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_leading_zero_means_octal_only_in_an_integer() {
        assert_eq!(split_number("-010 kB"), Some((-8.0, "kB")));
        assert_eq!(split_number("010.5"), Some((10.5, "")));
        assert_eq!(split_decimal("010"), Some((10.0, "")));
    }

    #[test]
    fn a_fraction_is_rounded_to_the_next_smaller_unit() {
        assert_eq!(convert(0.125, "h", "s"), Some(480.0));
        assert_eq!(convert_exact(0.125, "h", "s"), Some(450.0));
    }
}
