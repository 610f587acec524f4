//! The query string of a request, parsed as Patroni does.

use percent_encoding::percent_decode_str;
use std::collections::BTreeMap;

/// The query parameters. Empty values are ignored, and the first value of a repeated name wins.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Query(BTreeMap<String, String>);

impl Query {
    /// Reads the part after `?`; `+` is a blank, `%xx` a byte.
    pub fn parse(text: &str) -> Self {
        let mut pairs = BTreeMap::new();
        for part in text.split('&') {
            let (name, value) = part.split_once('=').unwrap_or((part, ""));
            if !value.is_empty() {
                pairs
                    .entry(unescape(name))
                    .or_insert_with(|| unescape(value));
            }
        }
        Self(pairs)
    }

    /// The parameters whose names begin with `prefix`, with the prefix removed.
    pub fn with_prefix<'q>(&'q self, prefix: &str) -> impl Iterator<Item = (&'q str, &'q str)> {
        let pairs = self.0.iter();
        pairs.filter_map(move |(name, value)| Some((name.strip_prefix(prefix)?, value.as_str())))
    }

    /// The value of a parameter.
    pub fn get(&self, name: &str) -> Option<&str> {
        self.0.get(name).map(String::as_str)
    }
}

fn unescape(text: &str) -> String {
    let text = text.replace('+', " ");
    percent_decode_str(&text).decode_utf8_lossy().into_owned()
}
