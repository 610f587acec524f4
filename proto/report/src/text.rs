//! Keeps names and values from acting as line breaks or terminal commands in a message.
//!
//! Any role can name a table, so every part of a message may be hostile. A whole line is therefore escaped just before
//! it is printed or logged, and colours and line breaks are added afterwards.

use proto::time::WallTime;
use std::fmt::Write;

/// A time for a message, such as `2026-11-25 04:05:06 UTC`. The reader and the member may be in different time zones.
pub fn utc(time: WallTime) -> String {
    let stamp = jiff::Timestamp::from_millisecond(time.0).unwrap_or_default();
    stamp.strftime("%Y-%m-%d %H:%M:%S UTC").to_string()
}

/// The text on one line, with control characters written as `\n`, `\r`, `\t`, `\x1b` or `\u2028`.
///
/// A backslash stays as it is, so that paths and `bytea` values do not change, and escaping twice does no harm. The
/// result is for reading; JSON and YAML have the exact value.
pub fn printable(text: &str) -> String {
    let mut out = String::with_capacity(text.len());
    for c in text.chars() {
        // Writing to a string cannot fail.
        let _ = match c {
            '\n' | '\r' | '\t' => write!(out, "{}", c.escape_default()),
            c if c.is_control() => write!(out, "\\x{:02x}", u32::from(c)),
            // Unicode's line breaks, and the characters that reverse the rest of a line.
            '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}' => {
                write!(out, "\\u{:04x}", u32::from(c))
            }
            c => out.write_char(c),
        };
    }
    out
}

#[cfg(test)]
mod tests {
    use super::printable;

    #[test]
    fn only_control_characters_are_escaped_and_only_once() {
        for (text, shown) in [
            ("a\r\nb\tc", r"a\r\nb\tc"),
            ("\x1b[8m\0\x7f\u{9b}5n", r"\x1b[8m\x00\x7f\x9b5n"),
            ("a\u{2028}b\u{202e}c\u{2067}", r"a\u2028b\u202ec\u2067"),
            (
                r#"名前 é שלום 'a' "b" \x00ff"#,
                r#"名前 é שלום 'a' "b" \x00ff"#,
            ),
        ] {
            assert_eq!(printable(text), shown);
            assert_eq!(printable(shown), shown);
        }
    }
}
