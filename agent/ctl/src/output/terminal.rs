//! The width and colour support of the terminal on standard output. In a pipe there is neither a
//! width nor a colour, and tables are exactly those of `patronictl`.

use std::io::{self, IsTerminal};
use std::os::fd::AsRawFd;

/// The width and colour support of the output.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Screen {
    /// The width in columns; `None` if it is unlimited.
    pub width: Option<usize>,
    /// Whether colours are shown.
    pub colours: bool,
}

/// The meaning of a colour.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Tone {
    /// Healthy: green.
    Good,
    /// A warning: yellow.
    Notice,
    /// A failure: red.
    Bad,
    /// Emphasis: bold.
    Strong,
}

impl Tone {
    fn code(self) -> &'static str {
        match self {
            Self::Good => "32",
            Self::Notice => "33",
            Self::Bad => "31",
            Self::Strong => "1",
        }
    }
}

impl Screen {
    /// The screen of standard output.
    pub fn of_output() -> Self {
        let stdout = io::stdout();
        if !stdout.is_terminal() {
            return Self::default();
        }
        let variable = |name: &str| std::env::var(name).unwrap_or_default();
        // See https://no-color.org.
        let colours = variable("NO_COLOR").is_empty() && variable("TERM") != "dumb";
        Self {
            width: columns(stdout.as_raw_fd()),
            colours,
        }
    }

    /// Breaks each line of running text at blanks, if the screen has a width. Each line ends with a newline.
    pub fn prose(self, text: &str) -> String {
        let broken = |line: &str| match self.width {
            Some(width) => wrapped(line, width).join("\n") + "\n",
            None => format!("{line}\n"),
        };
        text.lines().map(broken).collect()
    }

    /// Colours the text, if the screen supports colours.
    pub fn paint(self, tone: Option<Tone>, text: &str) -> String {
        match tone.filter(|_| self.colours && !text.trim().is_empty()) {
            Some(tone) => format!("\x1b[{}m{text}\x1b[0m", tone.code()),
            None => text.to_owned(),
        }
    }
}

fn columns(terminal: i32) -> Option<usize> {
    let mut size = nix::libc::winsize {
        ws_row: 0,
        ws_col: 0,
        ws_xpixel: 0,
        ws_ypixel: 0,
    };
    // SAFETY: the call fills the structure, which lives until it returns.
    let done = unsafe { nix::libc::ioctl(terminal, nix::libc::TIOCGWINSZ, &raw mut size) };
    Some(usize::from(size.ws_col)).filter(|columns| done == 0 && *columns > 0)
}

/// Replaces control characters in a table cell, because names and query results are untrusted.
pub fn printable(text: &str) -> String {
    let safe = |c: char| {
        if c.is_control() && c != '\n' {
            REPLACED
        } else {
            c
        }
    };
    text.chars().map(safe).collect()
}

/// Neutralizes all terminal control sequences except colours.
pub fn harmless(text: &str) -> String {
    let mut out = String::with_capacity(text.len());
    let mut rest = text;
    while let Some(c) = rest.chars().next() {
        let colour = if c == '\x1b' { colour(rest) } else { None };
        let (part, after) = rest.split_at(colour.unwrap_or(c.len_utf8()));
        let command = c.is_control() && !matches!(c, '\n' | '\t');
        if command && colour.is_none() {
            out.push(REPLACED);
        } else {
            out.push_str(part);
        }
        rest = after;
    }
    out
}

/// Shown for a control character.
const REPLACED: char = '\u{fffd}';

/// The length of the colour sequence, such as `ESC [ 31 m`, at the start of the text.
fn colour(text: &str) -> Option<usize> {
    let codes = text.strip_prefix("\x1b[")?;
    let end = codes.find(|c: char| !c.is_ascii_digit() && c != ';')?;
    codes
        .get(end..)?
        .starts_with('m')
        .then_some("\x1b[".len() + end + 1)
}

/// Wraps the text into lines of at most `width` characters, between words if possible.
pub fn wrapped(text: &str, width: usize) -> Vec<String> {
    let width = width.max(1);
    let mut lines: Vec<String> = Vec::new();
    for word in text.split(' ') {
        let fits = |line: &&mut String| line.chars().count() + 1 + word.chars().count() <= width;
        match lines.last_mut().filter(fits) {
            Some(line) => {
                line.push(' ');
                line.push_str(word);
            }
            None => {
                let letters: Vec<char> = word.chars().collect();
                let parts = letters.chunks(width).map(|part| part.iter().collect());
                lines.extend(parts);
                if letters.is_empty() {
                    lines.push(String::new());
                }
            }
        }
    }
    lines
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sentences_are_wrapped_only_on_a_terminal() {
        let terminal = Screen {
            width: Some(9),
            colours: false,
        };
        assert_eq!(terminal.prose("one two three"), "one two\nthree\n");
        assert_eq!(Screen::default().prose("one two three"), "one two three\n");
    }

    #[test]
    fn colours_are_used_only_on_a_terminal() {
        let terminal = Screen {
            width: Some(80),
            colours: true,
        };
        let red = Some(Tone::Bad);
        assert_eq!(terminal.paint(red, "stopped"), "\x1b[31mstopped\x1b[0m");
        assert_eq!(Screen::default().paint(red, "stopped"), "stopped");
        assert_eq!(terminal.paint(None, "x"), "x");
    }

    #[test]
    fn lines_are_broken_between_words_and_long_words_anywhere() {
        assert_eq!(wrapped("one two three", 7), ["one two", "three"]);
        assert_eq!(wrapped("abcdefgh ij", 3), ["abc", "def", "gh", "ij"]);
        assert_eq!(wrapped("", 5), [""]);
    }

    #[test]
    fn control_sequences_in_names_do_not_reach_the_terminal() {
        assert_eq!(printable("a\x1b[2Jb\tc\nd"), "a\u{fffd}[2Jb\u{fffd}c\nd");
        assert_eq!(harmless("a\x1b[2Jb\tc\nd"), "a\u{fffd}[2Jb\tc\nd");
        assert_eq!(harmless("\x1b[31mred\x1b[0m"), "\x1b[31mred\x1b[0m");
        assert_eq!(harmless("\x1b[3\x1b"), "\u{fffd}[3\u{fffd}");
        assert_eq!(harmless("é\u{9b}5n"), "é\u{fffd}5n");
    }
}
