//! Parses and prints single values as Python does, because scripts, comparisons and log lines depend on Patroni's
//! behaviour.

pub use proto::config::parse_bool;

use proto::units;
use serde_json::{Number, Value};
use std::path::{Path, PathBuf};

/// Whether Python treats the value as true. Any non-empty string is true, even `"false"`.
pub fn truthy(value: &Value) -> bool {
    match value {
        Value::Null => false,
        Value::Bool(flag) => *flag,
        Value::Number(number) => number.as_f64() != Some(0.0),
        Value::String(text) => !text.is_empty(),
        Value::Array(items) => !items.is_empty(),
        Value::Object(map) => !map.is_empty(),
    }
}

/// `str(value)` of Python: `True`, `None`, `[1, 'a']`.
pub fn python_text(value: &Value) -> String {
    match value {
        Value::String(text) => text.clone(),
        other => python_repr(other),
    }
}

/// `repr(value)` of Python.
pub fn python_repr(value: &Value) -> String {
    match value {
        Value::Null => String::from("None"),
        Value::Bool(true) => String::from("True"),
        Value::Bool(false) => String::from("False"),
        Value::Number(number) => python_number(number),
        Value::String(text) => repr_text(text),
        Value::Array(items) => {
            format!(
                "[{}]",
                items.iter().map(python_repr).collect::<Vec<_>>().join(", ")
            )
        }
        Value::Object(map) => {
            let pair = |(k, v): (&String, &Value)| format!("{}: {}", repr_text(k), python_repr(v));
            format!(
                "{{{}}}",
                map.iter().map(pair).collect::<Vec<_>>().join(", ")
            )
        }
    }
}

fn repr_text(text: &str) -> String {
    let quote = if text.contains('\'') && !text.contains('"') {
        '"'
    } else {
        '\''
    };
    let mut out = String::from(quote);
    for c in text.chars() {
        match c {
            '\\' => out.push_str("\\\\"),
            '\n' => out.push_str("\\n"),
            '\r' => out.push_str("\\r"),
            '\t' => out.push_str("\\t"),
            c if c == quote => {
                out.push('\\');
                out.push(c);
            }
            c if c.is_control() => out.push_str(&format!("\\x{:02x}", u32::from(c))),
            c => out.push(c),
        }
    }
    out.push(quote);
    out
}

/// Formats a number as Python does: with the fewest digits needed, and with an exponent if the
/// number is at least 1e+16 or below 1e-04.
pub fn python_number(number: &Number) -> String {
    match number.as_f64() {
        Some(float) if number.is_f64() => python_float(float),
        _ => number.to_string(),
    }
}

fn python_float(float: f64) -> String {
    let shown = format!("{float:e}");
    let Some((mantissa, exponent)) = shown.split_once('e') else {
        return shown;
    };
    let exponent: i32 = exponent.parse().unwrap_or(0);
    if (-4..16).contains(&exponent) {
        let plain = format!("{float}");
        return if plain.contains('.') {
            plain
        } else {
            format!("{plain}.0")
        };
    }
    let sign = if exponent < 0 { '-' } else { '+' };
    format!("{mantissa}e{sign}{:02}", exponent.abs())
}

/// Python's `int(value)`, used for `ttl`, `loop_wait` and `retry_timeout`. A fraction is truncated, and a string must
/// be a plain decimal integer.
pub fn python_int(value: &Value) -> Option<i64> {
    match value {
        Value::Bool(flag) => Some(i64::from(*flag)),
        Value::Number(number) => number.as_i64().or_else(|| {
            // The cast saturates, and a timeout beyond an i64 is clamped anyway.
            number.as_f64().map(|float| float.trunc() as i64)
        }),
        Value::String(text) => {
            let text = text.trim();
            let digits = text.strip_prefix(['+', '-']).unwrap_or(text);
            let well_formed = digits
                .split('_')
                .all(|part| !part.is_empty() && part.bytes().all(|b| b.is_ascii_digit()));
            well_formed
                .then(|| text.replace('_', "").parse().ok())
                .flatten()
        }
        _ => None,
    }
}

/// Parses an integer with an optional unit, and converts it to `base_unit`. If that is `None`, no unit is accepted.
pub fn parse_int(value: &Value, base_unit: Option<&str>) -> Option<i64> {
    match value {
        Value::Number(number) if number.is_f64() => units::round(number.as_f64()?),
        Value::Number(number) => number.as_i64(),
        Value::String(text) => parse_int_text(text.trim(), base_unit),
        _ => None,
    }
}

fn parse_int_text(text: &str, base_unit: Option<&str>) -> Option<i64> {
    // `08.5` begins with an invalid octal number, and is not a valid integer setting.
    let unsigned = text.trim_start_matches(['-', '+']);
    let mut digits = unsigned.bytes().take_while(u8::is_ascii_digit);
    if digits.next() == Some(b'0') && digits.any(|digit| digit > b'7') {
        return None;
    }
    match units::split_number(text)? {
        (number, "") => units::round(number),
        (number, unit) => units::round(units::convert(number, unit, base_unit?)?),
    }
}

/// Parses a real number with an optional unit, and converts it to `base_unit`.
pub fn parse_real(value: &Value, base_unit: Option<&str>) -> Option<f64> {
    match value {
        Value::Number(number) => number.as_f64(),
        Value::String(text) => {
            let (number, unit) = units::split_decimal(text)?;
            if unit.is_empty() {
                Some(number)
            } else {
                units::convert(number, unit, base_unit?)
            }
        }
        _ => None,
    }
}

/// Normalizes a path by removing trailing or repeated slashes and `.` components. The agent appends suffixes to paths,
/// and `data/` would otherwise become `data/.failed` instead of `data.failed`.
pub fn path(text: &str) -> PathBuf {
    Path::new(text).components().collect()
}

/// Decodes the percent escapes of a URL: `%41` becomes `A`. An invalid escape is left unchanged.
pub fn percent_decode(text: &str) -> String {
    percent_encoding::percent_decode_str(text)
        .decode_utf8_lossy()
        .into_owned()
}

/// A host, without brackets, and a port.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HostPort {
    /// As written; may be empty, `*` or a comma-separated list.
    pub host: String,
    /// Port.
    pub port: u16,
}

/// Splits an address at the last colon. `None` if the port is invalid, or missing without a default, or if the host is
/// invalid, such as two names separated by a space.
pub fn split_host_port(text: &str, default_port: Option<u16>) -> Option<HostPort> {
    let text = text.trim();
    let bracketed = text.ends_with(']');
    let (host, port) = match text.rsplit_once(':') {
        Some((host, port)) if !bracketed => (host, Some(port)),
        _ => (text, None),
    };
    let port = match port {
        Some(port) => port.trim().parse().ok()?,
        None => default_port?,
    };
    let host = host.trim();
    let inner = host
        .strip_prefix('[')
        .and_then(|h| h.strip_suffix(']'))
        .unwrap_or(host);
    if !inner.split(',').map(str::trim).all(may_be_host) {
        return None;
    }
    Some(HostPort {
        host: inner.to_owned(),
        port,
    })
}

/// Whether a text could be a name or an address: no name holds a blank, a quotation mark or a slash.
fn may_be_host(text: &str) -> bool {
    !text.contains(|c: char| c.is_whitespace() || c.is_control() || "'\"[]{}/@#?".contains(c))
}

impl HostPort {
    /// `host:port`, with brackets around an IPv6 address.
    pub fn text(&self) -> String {
        if self.host.contains(':') && !self.host.contains(',') {
            format!("[{}]:{}", self.host, self.port)
        } else {
            format!("{}:{}", self.host, self.port)
        }
    }
}

/// Splits a command as a POSIX shell would, without running one. `None`: a quote is not closed.
pub fn shell_words(text: &str) -> Option<Vec<String>> {
    let mut words = Vec::new();
    let mut word: Option<String> = None;
    let mut chars = text.chars();
    while let Some(c) = chars.next() {
        match c {
            c if c.is_ascii_whitespace() => words.extend(word.take()),
            '\'' => {
                let word = word.get_or_insert_default();
                loop {
                    match chars.next()? {
                        '\'' => break,
                        c => word.push(c),
                    }
                }
            }
            '"' => double_quoted_word(&mut chars, word.get_or_insert_default())?,
            '\\' => word.get_or_insert_default().push(chars.next()?),
            c => word.get_or_insert_default().push(c),
        }
    }
    words.extend(word);
    Some(words)
}

fn double_quoted_word(chars: &mut std::str::Chars<'_>, word: &mut String) -> Option<()> {
    loop {
        match chars.next()? {
            '"' => return Some(()),
            '\\' => match chars.next()? {
                c @ ('"' | '\\') => word.push(c),
                c => word.extend(['\\', c]),
            },
            c => word.push(c),
        }
    }
}

#[cfg(test)]
mod tests;
