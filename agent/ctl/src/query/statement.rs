//! Finds the last of several SQL statements, because PostgreSQL describes result types only for a single statement.

/// The last statement, including trailing whitespace, comments and semicolons.
pub fn last(sql: &str) -> &str {
    let (mut start, mut after) = (0, None);
    let mut at = 0;
    while let Some(rest) = sql.get(at..).filter(|rest| !rest.is_empty()) {
        let (length, silent) = token(rest);
        if rest.starts_with(';') {
            after = Some(at + length);
        } else if !silent && let Some(begin) = after.take() {
            start = begin;
        }
        at += length;
    }
    sql.get(start..).unwrap_or(sql)
}

/// The length of the first token, and whether it is whitespace or a comment. See "Lexical Structure" in the PostgreSQL
/// manual.
fn token(text: &str) -> (usize, bool) {
    let until = |from: usize, end: &str| {
        let found = text.get(from..).and_then(|rest| rest.find(end));
        found.map_or(text.len(), |at| from + at + end.len())
    };
    let Some(first) = text.chars().next() else {
        return (0, true);
    };
    match first {
        c if c.is_whitespace() => (c.len_utf8(), true),
        '-' if text.starts_with("--") => (until(2, "\n"), true),
        '/' if text.starts_with("/*") => (comment(text), true),
        // A doubled quote needs no special case: it is read as two adjacent quoted tokens.
        '\'' => (until(1, "'"), false),
        '"' => (until(1, "\""), false),
        'e' | 'E' if text.get(1..2) == Some("'") => (escaped(text), false),
        '$' => (dollar_quoted(text).unwrap_or(1), false),
        c if is_of_word(c) => (text.find(|c| !is_of_word(c)).unwrap_or(text.len()), false),
        c => (c.len_utf8(), false),
    }
}

fn is_of_word(c: char) -> bool {
    c.is_alphanumeric() || matches!(c, '_' | '$')
}

/// The length of a block comment, which may be nested.
fn comment(text: &str) -> usize {
    let (mut at, mut depth) = (2, 1);
    while depth > 0 {
        match text.get(at..at + 2) {
            Some("/*") => (at, depth) = (at + 2, depth + 1),
            Some("*/") => (at, depth) = (at + 2, depth - 1),
            // `get` also returns `None` inside a multibyte character.
            _ if at < text.len() => at += 1,
            _ => return text.len(),
        }
    }
    at
}

/// The length of `E'…'`, in which a backslash escapes the next character.
fn escaped(text: &str) -> usize {
    let mut taken = false;
    let end = text.char_indices().skip(2).find(|(_, c)| {
        let ends = *c == '\'' && !taken;
        taken = *c == '\\' && !taken;
        ends
    });
    end.map_or(text.len(), |(at, _)| at + 1)
}

/// The length of `$tag$…$tag$`; `None` for a parameter such as `$1`.
fn dollar_quoted(text: &str) -> Option<usize> {
    let tag = text.get(1..)?.split_once('$')?.0;
    if tag.starts_with(|c: char| c.is_ascii_digit()) || !tag.chars().all(is_of_word) {
        return None;
    }
    let open = tag.len() + 2;
    let end = text.get(open..)?.find(text.get(..open)?);
    Some(end.map_or(text.len(), |at| open + at + open))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_semicolon_ends_a_statement_only_between_tokens() {
        for (sql, expected) in [
            ("select 1", "select 1"),
            ("select 1; ", "select 1; "),
            (
                "select 1; -- all; of it\n/* no; /* more; */ ; */;",
                "select 1; -- all; of it\n/* no; /* more; */ ; */;",
            ),
            ("set a = b; select 2", " select 2"),
            ("select ';'; select ';''; x'", " select ';''; x'"),
            (
                r"select 1; select E'it\'s; so', 1",
                r" select E'it\'s; so', 1",
            ),
            (r"select type'a\'; select 2", " select 2"),
            ("select 1; do $x$ a; $$ b; $x$", " do $x$ a; $$ b; $x$"),
            ("select $1; select \";\"", " select \";\""),
            ("select 'not; ended", "select 'not; ended"),
            ("é; /* é", "é; /* é"),
        ] {
            assert_eq!(last(sql), expected, "{sql}");
        }
    }
}
