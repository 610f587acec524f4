//! The types of configuration values, used for the JSON schema and for validation.

use super::backup::Syntax;
use super::value::{parse_bool, parse_int, parse_real, python_int, python_text};
use proto::config::garden::Millis;
use proto::typed::Unit;
use serde_json::Value;

/// The type of a value in its canonical spelling. Patroni also accepts other spellings, such as `"30"` for 30 and `on`
/// for true.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Form {
    /// Text.
    Text,
    /// `true` or `false`.
    Flag,
    /// An integer with this minimum.
    Number(i64),
    /// A whole number, or a text of digits.
    Whole,
    /// A port, or several that are separated by commas.
    Ports,
    /// A whole number, or a text with a unit.
    Amount,
    /// A whole number of this unit, or a text with another unit.
    Count(Unit),
    /// Seconds, or a text with a unit, within these limits.
    Time((Millis, Millis)),
    /// A text with this syntax.
    Parsed(Syntax),
    /// One of these words.
    Word(&'static [&'static str]),
    /// `true`, `false` or one of these words.
    FlagOrWord(&'static [&'static str]),
    /// A list of texts.
    Texts,
    /// A list of `pg_hba.conf` or `pg_ident.conf` lines.
    Rules,
    /// A text, or a list of texts.
    TextOrTexts,
    /// Command-line options: either a mapping, or a list whose items are strings or one-pair mappings.
    Options,
    /// A text, or a list of texts and mappings.
    LogFormat,
    /// A mapping of anything.
    Mapping,
    /// A list of mappings.
    Mappings,
    /// A section whose keys are all known.
    Section,
    /// A section that may also contain bootstrap or replica methods, whose names the operator chooses.
    SectionWithMethods,
}

impl Form {
    /// Whether a value is valid in any spelling that Patroni accepts. Null means unset and is always valid.
    pub fn takes(self, value: &Value) -> bool {
        let is_word = |words: &[&str]| words.contains(&python_text(value).to_lowercase().as_str());
        match self {
            _ if value.is_null() => true,
            Self::Text => !value.is_array() && !value.is_object(),
            Self::Flag => parse_bool(value).is_some(),
            Self::Number(_) => parse_int(value, None).is_some(),
            Self::Whole => python_int(value).is_some(),
            Self::Ports => python_int(value).is_some() || value.as_str().is_some_and(are_ports),
            Self::Amount => ["s", "B"]
                .iter()
                .any(|unit| parse_real(value, Some(unit)).is_some()),
            Self::Count(unit) => unit.count(&python_text(value)).is_some(),
            Self::Time(limits) => Millis::is_within(value, limits),
            Self::Parsed(syntax) => {
                Syntax::text(value).is_some_and(|text| text.is_empty() || syntax.accepts(&text))
            }
            Self::Word(words) => is_word(words),
            Self::FlagOrWord(words) => parse_bool(value).is_some() || is_word(words),
            Self::Texts => value.is_array(),
            Self::Rules => rule_lines(value).is_some(),
            Self::TextOrTexts | Self::LogFormat => value.is_string() || value.is_array(),
            Self::Options => value.is_array() || value.is_object(),
            Self::Mapping | Self::Section | Self::SectionWithMethods => value.is_object(),
            Self::Mappings => value
                .as_array()
                .is_some_and(|items| items.iter().all(Value::is_object)),
        }
    }

    /// Describes the valid values, for error messages.
    pub fn expected(self) -> String {
        let or = |words: &[&str]| words.join(" or ");
        String::from(match self {
            Self::Text => "a text",
            Self::Flag => "true or false",
            Self::Number(_) | Self::Whole => "a whole number",
            Self::Ports => "a port, or ports from 1 to 65535 that are separated by commas",
            Self::Amount => "a number, with a unit if it is a text (30, '5min', '1MB')",
            Self::Count(unit) => unit.expected(),
            Self::Time((least, most)) => {
                return format!("a time from {least} to {most}, such as 1500ms, 10s or 2min");
            }
            Self::Parsed(syntax) => syntax.expected(),
            Self::Word(words) => return or(words),
            Self::FlagOrWord(words) => return format!("true, false or {}", or(words)),
            Self::Texts => "a list",
            Self::Rules => EXPECTED_RULES,
            Self::TextOrTexts | Self::LogFormat => "a text or a list",
            Self::Options => "a list or a mapping of options",
            Self::Mapping | Self::Section | Self::SectionWithMethods => "a mapping",
            Self::Mappings => "a list of mappings",
        })
    }
}

/// Whether the text is a comma-separated list of ports from 1 to 65535.
pub(crate) fn are_ports(text: &str) -> bool {
    let is_port = |port: &str| port.trim().parse::<std::num::NonZeroU16>().is_ok();
    text.split(',').all(is_port)
}

/// Describes a valid `pg_hba` or `pg_ident` value, for error messages.
pub(crate) const EXPECTED_RULES: &str =
    "a list with one rule in each item; put a rule in quotes if it contains \": \"";

/// The lines of a `pg_hba` or `pg_ident` list. An empty string counts as an empty list; any other value gives `None`.
pub(crate) fn rule_lines(value: &Value) -> Option<Vec<String>> {
    match value {
        Value::String(text) if text.is_empty() => Some(Vec::new()),
        Value::Array(items) => items
            .iter()
            .filter(|item| !item.is_null())
            .map(|item| item.as_str().map(str::to_owned))
            .collect(),
        _ => None,
    }
}
