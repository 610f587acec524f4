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

/// Like [`value_of`], but the whole value, without its escapes. `None` also if its quote is not closed.
pub(crate) fn text_of(name: &str, line: &str) -> Option<String> {
    let short = value_of(name, line)?;
    let rest = line.trim_start().get(name.len()..)?.trim_start();
    let Some(quoted) = rest.trim_start_matches('=').trim_start().strip_prefix('\'') else {
        return Some(short.to_owned());
    };
    let (mut text, mut rest) = (Vec::new(), quoted.bytes().peekable());
    loop {
        text.push(match rest.next()? {
            b'\'' => match rest.next_if_eq(&b'\'') {
                Some(quote) => quote,
                None => return Some(String::from_utf8_lossy(&text).into_owned()),
            },
            b'\\' => match rest.next()? {
                b'b' => 8,
                b'f' => 12,
                b'n' => b'\n',
                b'r' => b'\r',
                b't' => b'\t',
                first @ b'0'..=b'7' => {
                    let more = std::iter::from_fn(|| rest.next_if(|b| matches!(b, b'0'..=b'7')));
                    let add = |sum: u8, digit: u8| sum.wrapping_mul(8).wrapping_add(digit - b'0');
                    more.take(2).fold(first - b'0', add)
                }
                other => other,
            },
            other => other,
        });
    }
}
