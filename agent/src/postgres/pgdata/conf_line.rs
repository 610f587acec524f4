//! Reads one line of PostgreSQL's configuration files.

/// The value that a line of `postgresql.conf` gives to this setting, without its quotes.
pub(crate) fn value_of<'a>(name: &str, line: &'a str) -> Option<&'a str> {
    let line = line.trim_start();
    let (word, rest) = (line.get(..name.len())?, line.get(name.len()..)?);
    let separated = rest.starts_with(|c: char| c.is_whitespace() || "='".contains(c));
    if !word.eq_ignore_ascii_case(name) || !separated {
        return None;
    }
    let value = rest.trim_start().trim_start_matches('=').trim_start();
    match value.strip_prefix('\'') {
        Some(quoted) => quoted.split('\'').next(),
        None => value.split([' ', '\t', '#']).next(),
    }
}
