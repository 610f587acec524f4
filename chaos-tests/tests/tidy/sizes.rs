//! Checks that functions are short.

use super::{files, none, read, shown};

/// The longest allowed function, in lines.
const FUNCTION_LINES_MAX: usize = 70;

#[test]
fn functions_are_short() {
    let mut long = Vec::new();
    for path in files(&["rs"]) {
        for (name, at, lines) in functions(&read(&path)) {
            if lines > FUNCTION_LINES_MAX {
                long.push((lines, format!("{}:{at}: {name}", shown(&path))));
            }
        }
    }
    long.sort();
    let shown = long
        .iter()
        .rev()
        .map(|(lines, what)| format!("{lines} lines, {what}"));
    none(&shown.collect::<Vec<_>>(), "functions to split");
}

/// The name, the first line and the length of every function in a formatted file.
fn functions(text: &str) -> Vec<(&str, usize, usize)> {
    let lines: Vec<&str> = text.lines().collect();
    let mut found = Vec::new();
    for (at, line) in lines.iter().enumerate() {
        let code = line.trim_start();
        let Some(name) = name_of_function(code) else {
            continue;
        };
        let indent = line.len() - code.len();
        // The closing brace has the same indentation as the first line. A declaration without a body ends after its
        // arguments.
        let ends = |line: &&str| match line.split_at_checked(indent) {
            Some((blank, rest)) => {
                let closes = rest == "}" || (rest.starts_with(')') && rest.ends_with(';'));
                closes && blank.trim().is_empty()
            }
            None => false,
        };
        let one_line = code.ends_with('}') || code.ends_with(';');
        let after = lines.get(at..).unwrap_or_default();
        let length = if one_line {
            0
        } else {
            after.iter().position(ends).unwrap_or(0)
        };
        found.push((name, at + 1, length + 1));
    }
    found
}

fn name_of_function(code: &str) -> Option<&str> {
    let before = ["pub", "const", "async", "unsafe", "extern", "\"C\""];
    let mut words = code.split(' ');
    let word = words.find(|word| {
        let visibility = word.starts_with("pub(") || word.ends_with(')') && !word.contains('(');
        !before.contains(word) && !visibility
    });
    let name = words.next().filter(|_| word == Some("fn"))?;
    name.split(['(', '<']).next()
}

#[test]
fn lengths_of_functions_are_counted() {
    let text = "\
impl X {
    pub(super) async fn one(
        a: u8,
    ) -> u8 {
        let f = || {
        };
        a
    }
    fn short(&self) {}
    fn declared(
        &self,
    );
}
const fn top() -> u8 {
    1
}
";
    let found = functions(text);
    assert_eq!(
        found,
        [
            ("one", 2, 7),
            ("short", 9, 1),
            ("declared", 10, 3),
            ("top", 14, 3)
        ]
    );
}
