//! The name of a backup, as the operator gives it.

use serde::{Deserialize, Serialize};
use std::fmt;
use std::str::FromStr;

/// The form of the longest label. `9` stands for a digit, and `I` also for the `D` of a differential backup.
const FORM: &[u8; 33] = b"99999999-999999F_99999999-999999I";

/// The length of a full backup's label, with which each other label begins.
const FULL: usize = 16;

/// A label in pgBackRest's form, such as `20261125-040506F`.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct Label([u8; FORM.len()]);

impl Label {
    /// Whether a text contains a label, or the second half of one. Its digits could pass for a time, but no recovery to
    /// that time can start from that backup, which has ended later.
    pub fn is_in(text: &str) -> bool {
        let text = text.to_ascii_uppercase();
        let halves = FORM.split(|byte| *byte == b'_');
        let is_half = |part: &[u8]| halves.clone().any(|half| fits(part, half));
        text.as_bytes().windows(FULL).any(is_half)
    }
}

fn fits(text: &[u8], form: &[u8]) -> bool {
    text.iter().zip(form).all(|(byte, wanted)| match wanted {
        b'9' => byte.is_ascii_digit(),
        b'I' => matches!(byte, b'I' | b'D'),
        _ => byte == wanted,
    })
}

impl FromStr for Label {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        if ![FULL, FORM.len()].contains(&text.len()) || !fits(text.as_bytes(), FORM) {
            return Err(
                "expected a label as `gardenctl backup list` prints it, such as 20261125-040506F",
            );
        }
        let mut bytes = text.bytes();
        Ok(Self(FORM.map(|_| bytes.next().unwrap_or_default())))
    }
}

impl TryFrom<String> for Label {
    type Error = &'static str;

    fn try_from(text: String) -> Result<Self, Self::Error> {
        text.parse()
    }
}

impl From<Label> for String {
    fn from(label: Label) -> Self {
        label.to_string()
    }
}

impl fmt::Display for Label {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(String::from_utf8_lossy(&self.0).trim_end_matches('\0'))
    }
}

impl fmt::Debug for Label {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn labels_are_kept_as_they_are_and_are_no_times() {
        for text in [
            "20261125-040506F",
            "20261125-040506F_20261126-040506I",
            "20261125-040506F_20261126-040506D",
        ] {
            assert_eq!(text.parse::<Label>().map(String::from), Ok(text.into()));
            assert!(Label::is_in(text));
        }
        for text in ["20261125-040506f", "20261126-040506I", "20261125-040506F Z"] {
            assert!(text.parse::<Label>().is_err() && Label::is_in(text));
        }
        for text in ["", "latest", "20261125-040506", "20261125-040506Z"] {
            assert!(text.parse::<Label>().is_err() && !Label::is_in(text));
        }
    }
}
