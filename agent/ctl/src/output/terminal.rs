//! The width and colour support of the terminal on standard output. In a pipe there is neither a
//! width nor a colour, and tables are exactly those of `patronictl`.

use garden_report::text::printable;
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

    /// Escapes running text, and breaks it at blanks if the screen has a width. Each line ends with a newline.
    pub fn prose(self, text: &str) -> String {
        let text = printable(text);
        match self.width {
            Some(width) => wrapped(&text, width).join("\n") + "\n",
            None => text + "\n",
        }
    }

    /// Escapes the text, and then colours it if the screen supports colours.
    pub fn paint(self, tone: Option<Tone>, text: &str) -> String {
        let text = printable(text);
        match tone.filter(|_| self.colours && !text.trim().is_empty()) {
            Some(tone) => format!("\x1b[{}m{text}\x1b[0m", tone.code()),
            None => text,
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
    fn a_value_is_escaped_before_it_is_coloured_or_wrapped() {
        let terminal = Screen {
            width: Some(80),
            colours: true,
        };
        let painted = terminal.paint(Some(Tone::Bad), "a\x1b[8m");
        assert_eq!(painted, "\x1b[31ma\\x1b[8m\x1b[0m");
        assert_eq!(terminal.prose("a\nb"), "a\\nb\n");
    }
}
