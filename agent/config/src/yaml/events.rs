//! YAML events from `libyaml-safer`. A serde YAML crate cannot be used, because it resolves plain scalars by the rules
//! of YAML 1.2 and does not report which scalars were quoted.
//!
//! Version 0.3 of the parser panics on three kinds of input. [`FINAL_BREAK`] and [`reject_tag_before_comma`] prevent that.

use libyaml_safer::{Encoding, EventData, ScalarStyle, Scanner, TokenData};
use std::io::Cursor;

/// Appended to input without a final newline, because the parser panics if the input ends inside a
/// block scalar or after a backslash in double quotes. The parser does not normalize this Unicode
/// line separator, so it can be recognized and removed from the parsed value.
const FINAL_BREAK: char = '\u{2028}';

/// The nesting depth at which the scan for YAML tags stops. Deeper tags cannot cause a panic,
/// because the document is rejected as too deep before the parser or its lookahead reaches them.
const SCAN_DEPTH_LIMIT: usize = 1200;

/// Line and column of an event, counted from one.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Mark {
    pub(super) line: u64,
    pub(super) column: u64,
}

/// A node's anchor and tag, as written.
#[derive(Debug, Default)]
pub(super) struct Properties {
    pub(super) anchor: Option<String>,
    pub(super) tag: Option<String>,
}

/// A parser event.
#[derive(Debug)]
pub(super) enum Event {
    DocumentStart,
    DocumentEnd,
    StreamStart,
    StreamEnd,
    Alias(String),
    Scalar {
        properties: Properties,
        text: String,
        plain: bool,
    },
    SequenceStart(Properties),
    SequenceEnd,
    MappingStart(Properties),
    MappingEnd,
}

/// What the parser could not read, and where.
#[derive(Debug)]
pub(super) struct ParseError {
    pub(super) problem: String,
    pub(super) mark: Mark,
}

impl From<libyaml_safer::Error> for ParseError {
    fn from(error: libyaml_safer::Error) -> Self {
        let problem = match error.context() {
            Some(context) => format!("{} {context}", error.problem()),
            None => error.problem().to_owned(),
        };
        let advice = if problem.contains("cannot start any token") {
            ": a value that begins with @, ` or % needs quotes, and only spaces indent a line, not tabs"
        } else if problem.ends_with("while scanning a tag") {
            ": a value that begins with ! needs quotes"
        } else {
            ""
        };
        Self {
            problem: problem + advice,
            mark: mark(error.problem_mark().unwrap_or_default()),
        }
    }
}

/// Produces the events of one text.
pub(super) struct Parser {
    inner: libyaml_safer::Parser<Cursor<String>>,
    /// The length of the text in bytes, without [`FINAL_BREAK`].
    length: u64,
}

impl Parser {
    /// A parser at the start of `text`.
    pub(super) fn new(text: &str) -> Result<Self, ParseError> {
        let mut input = text.to_owned();
        if !input.ends_with('\n') {
            input.push(FINAL_BREAK);
        }
        reject_tag_before_comma(&input)?;
        let mut inner = libyaml_safer::Parser::new();
        inner.set_input(Cursor::new(input));
        inner.set_encoding(Encoding::Utf8);
        Ok(Self {
            inner,
            length: text.len() as u64,
        })
    }

    /// The next event and its position. Must not be called after `StreamEnd` or an error.
    pub(super) fn next(&mut self) -> Result<(Event, Mark), ParseError> {
        let event = self.inner.parse()?;
        let converted = match event.data {
            EventData::StreamStart { .. } => Event::StreamStart,
            EventData::StreamEnd => Event::StreamEnd,
            EventData::DocumentStart { .. } => Event::DocumentStart,
            EventData::DocumentEnd { .. } => Event::DocumentEnd,
            EventData::Alias { anchor } => Event::Alias(anchor),
            EventData::Scalar {
                anchor,
                tag,
                mut value,
                style,
                ..
            } => {
                if event.end_mark.index > self.length && value.ends_with(FINAL_BREAK) {
                    value.pop();
                }
                Event::Scalar {
                    properties: Properties { anchor, tag },
                    text: value,
                    plain: style == ScalarStyle::Plain,
                }
            }
            EventData::SequenceStart { anchor, tag, .. } => {
                Event::SequenceStart(Properties { anchor, tag })
            }
            EventData::SequenceEnd => Event::SequenceEnd,
            EventData::MappingStart { anchor, tag, .. } => {
                Event::MappingStart(Properties { anchor, tag })
            }
            EventData::MappingEnd => Event::MappingEnd,
        };
        Ok((converted, mark(event.start_mark)))
    }
}

/// Rejects a YAML tag directly followed by a comma, as in `{password: !abc, username: x}`, because
/// the parser would panic. To find such a tag, a copy of the text is scanned with `^` inserted
/// before each suspect comma: `^` is harmless in a scalar, but a syntax error after a tag.
fn reject_tag_before_comma(text: &str) -> Result<(), ParseError> {
    let mut copy = String::with_capacity(text.len());
    let mut may_be_tag = false;
    for character in text.chars() {
        if may_be_tag && character == ',' {
            copy.push('^');
        }
        copy.push(character);
        may_be_tag = matches!(character, '!' | '>')
            || (may_be_tag && !",<[]{}\" \t\r\n".contains(character));
    }
    if copy.len() == text.len() {
        return Ok(());
    }
    let mut scanner = Scanner::new();
    scanner.set_input(copy.as_bytes());
    scanner.set_encoding(Encoding::Utf8);
    let mut depth = 0_usize;
    // Limit the depth, because scanning time grows with its square.
    while depth < SCAN_DEPTH_LIMIT {
        match Scanner::scan(&mut scanner)?.data {
            TokenData::FlowSequenceStart | TokenData::FlowMappingStart => depth += 1,
            TokenData::FlowSequenceEnd | TokenData::FlowMappingEnd => {
                depth = depth.saturating_sub(1)
            }
            TokenData::StreamEnd => break,
            _ => {}
        }
    }
    Ok(())
}

fn mark(mark: libyaml_safer::Mark) -> Mark {
    Mark {
        line: mark.line + 1,
        column: mark.column + 1,
    }
}
