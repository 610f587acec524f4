//! Characters that come with text copied from a web page or a word processor. They are invisible or look like ASCII,
//! but YAML and PostgreSQL treat them as ordinary letters.

use serde_json::{Map, Value};
use std::fmt;

/// The maximum number of lines reported for one file.
pub(crate) const REPORTED_MAX: usize = 10;

/// A character that is invisible or only looks like ASCII.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Odd {
    character: char,
    name: &'static str,
    /// The ASCII replacement that the author probably intended.
    plain: &'static str,
}

impl Odd {
    fn of(character: char) -> Option<Self> {
        let (name, plain) = match character {
            '\u{a0}' | '\u{2007}' | '\u{202f}' => ("a no-break space", " "),
            '\u{2000}'..='\u{200a}' | '\u{205f}' | '\u{3000}' => ("a typographic space", " "),
            '\u{ad}' => ("a soft hyphen", ""),
            '\u{200b}'..='\u{200f}'
            | '\u{202a}'..='\u{202e}'
            | '\u{2060}'..='\u{2069}'
            | '\u{feff}' => ("an invisible character", ""),
            '\u{2018}'..='\u{201b}' => ("a typographic quote", "'"),
            '\u{201c}'..='\u{201f}' => ("a typographic quote", "\""),
            '\u{2010}'..='\u{2015}' | '\u{2212}' => ("a typographic dash", "-"),
            '\u{ff1a}' => ("a full-width colon", ":"),
            _ => return None,
        };
        Some(Self {
            character,
            name,
            plain,
        })
    }
}

impl fmt::Display for Odd {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} (U+{:04X}): ", self.name, u32::from(self.character))?;
        match self.plain {
            "" => write!(f, "remove it"),
            " " => write!(f, "replace it with an ordinary space"),
            plain => write!(f, "replace it with {plain}"),
        }
    }
}

/// An invisible or look-alike character with its line and column, counted from one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Found {
    pub(crate) line: u64,
    pub(crate) column: u64,
    pub(crate) odd: Odd,
}

impl fmt::Display for Found {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { line, column, odd } = self;
        write!(f, "line {line}, column {column}: found {odd}")
    }
}

/// The first suspicious character of each line of YAML, outside of comments.
pub(crate) fn in_text(text: &str) -> impl Iterator<Item = Found> {
    let text = text.strip_prefix('\u{feff}').unwrap_or(text);
    (1..).zip(text.lines()).filter_map(|(line, content)| {
        let code = content.split(" #").next().unwrap_or_default();
        if code.trim_start_matches([' ', '\t']).starts_with('#') {
            return None;
        }
        (1..).zip(code.chars()).find_map(|(column, character)| {
            Odd::of(character).map(|odd| Found { line, column, odd })
        })
    })
}

/// Returns a warning for each key whose name or value contains an invisible or look-alike character. The warnings do
/// not show values.
pub fn in_document(document: &Map<String, Value>) -> Vec<String> {
    let mut notes = Vec::new();
    for (key, value) in document {
        visit(key, key, value, &mut notes);
    }
    notes
}

/// The first key with such a character that `stored` does not have yet, as a message.
pub fn in_new_key(document: &Map<String, Value>, stored: &Map<String, Value>) -> Option<String> {
    let none = Map::new();
    document.iter().find_map(|(key, value)| {
        let old = stored.get(key);
        if let Some(odd) = key.chars().find_map(Odd::of).filter(|_| old.is_none()) {
            return Some(format!("{} contains {odd}", key.trim()));
        }
        let old = old.and_then(Value::as_object).unwrap_or(&none);
        Some(format!("{key}.{}", in_new_key(value.as_object()?, old)?))
    })
}

fn visit(path: &str, key: &str, value: &Value, notes: &mut Vec<String>) {
    let mut characters = key
        .chars()
        .chain(value.as_str().unwrap_or_default().chars());
    if let Some(odd) = characters.find_map(Odd::of) {
        notes.push(format!("{path} contains {odd}"));
    }
    match value {
        Value::Object(map) => {
            for (key, value) in map {
                visit(&format!("{path}.{key}"), key, value, notes);
            }
        }
        Value::Array(items) => {
            for (position, item) in items.iter().enumerate() {
                visit(&format!("{path}.{position}"), "", item, notes);
            }
        }
        _ => {}
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn comments_letters_and_a_byte_order_mark_are_not_suspicious() {
        let text = "\u{feff}name: n\u{e9} # \u{201c}a\u{201d}\n# a\u{a0}b\n  #\u{2013}\n";
        assert_eq!(in_text(text).count(), 0);
    }

    #[test]
    fn a_character_in_the_dynamic_configuration_is_reported_with_its_key() {
        let document = json!({"postgresql": {
            "parameters": {"work_mem": "\u{201c}8MB\u{201d}"}, "pg_hba": ["a", "host\u{200b} all"],
        }});
        assert_eq!(
            in_document(document.as_object().expect("a mapping")),
            [
                "postgresql.parameters.work_mem contains a typographic quote (U+201C): replace it with \"",
                "postgresql.pg_hba.1 contains an invisible character (U+200B): remove it",
            ]
        );
    }
}
