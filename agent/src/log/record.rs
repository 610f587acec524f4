//! One line of the log before it is formatted.

use super::{levels, names};
use jiff::Timestamp;
use std::fmt::{self, Write as _};
use std::thread;
use tracing::Event;
use tracing::field::{Field, Visit};
use tracing::span::Attributes;

/// A field of an event.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct NamedValue {
    pub(super) name: &'static str,
    pub(super) text: String,
}

/// The fields of a span, which are appended to each event inside the span.
pub(super) struct SpanFields(Vec<NamedValue>);

impl SpanFields {
    pub(super) fn of(attributes: &Attributes<'_>) -> Self {
        let mut fields = Fields::default();
        attributes.record(&mut fields);
        Self(fields.others)
    }
}

/// A log line before formatting.
#[derive(Clone, Debug)]
pub(super) struct Record {
    pub(super) time: Timestamp,
    /// Python's number of the level.
    pub(super) level: u32,
    /// The logger name.
    pub(super) name: String,
    pub(super) message: String,
    pub(super) fields: Vec<NamedValue>,
    pub(super) file: &'static str,
    pub(super) line: u32,
    pub(super) process: u32,
    pub(super) thread_name: String,
    pub(super) thread_id: u64,
}

impl Record {
    pub(super) fn of(event: &Event<'_>) -> Self {
        let mut fields = Fields::default();
        event.record(&mut fields);
        let metadata = event.metadata();
        let level = if fields.critical {
            levels::CRITICAL
        } else {
            levels::of(*metadata.level())
        };
        let mut record = Self::new(level, fields.message);
        record.name = names::of_module(metadata.target());
        record.fields = fields.others;
        record.file = metadata.file().unwrap_or_default();
        record.line = metadata.line().unwrap_or_default();
        record
    }

    /// A record from the logging system itself.
    pub(super) fn new(level: u32, message: String) -> Self {
        let current = thread::current();
        // The id is opaque; its debug form is `ThreadId(7)`.
        let id = format!("{:?}", current.id());
        Self {
            time: Timestamp::now(),
            level,
            name: String::from("garden_agent.telemetry"),
            message,
            fields: Vec::new(),
            file: file!(),
            line: 0,
            process: std::process::id(),
            thread_name: current.name().unwrap_or("unnamed").to_owned(),
            thread_id: id
                .chars()
                .filter(char::is_ascii_digit)
                .collect::<String>()
                .parse()
                .unwrap_or(0),
        }
    }

    /// Appends those fields of a span that the record does not have yet.
    pub(super) fn inherit(&mut self, span: &SpanFields) {
        for field in &span.0 {
            if self.fields.iter().all(|own| own.name != field.name) {
                self.fields.push(field.clone());
            }
        }
    }

    pub(super) fn level_name(&self) -> &'static str {
        match self.level {
            levels::CRITICAL.. => "CRITICAL",
            levels::ERROR.. => "ERROR",
            levels::WARNING.. => "WARNING",
            levels::INFO.. => "INFO",
            _ => "DEBUG",
        }
    }

    /// The sentence and the fields after it.
    pub(super) fn full_message(&self) -> String {
        let mut text = self.message.clone();
        for field in &self.fields {
            if !text.is_empty() {
                text.push(' ');
            }
            // Writing to a string cannot fail.
            let _ = write!(text, "{}={}", field.name, field.text);
        }
        text
    }
}

#[derive(Default)]
struct Fields {
    message: String,
    critical: bool,
    others: Vec<NamedValue>,
}

impl Fields {
    fn push(&mut self, field: &Field, text: String) {
        match field.name() {
            "message" => self.message = text,
            name => self.others.push(NamedValue { name, text }),
        }
    }
}

impl Visit for Fields {
    fn record_bool(&mut self, field: &Field, value: bool) {
        if field.name() == "critical" {
            self.critical = value;
        } else {
            self.push(field, value.to_string());
        }
    }

    fn record_str(&mut self, field: &Field, value: &str) {
        let quoted =
            field.name() != "message" && (value.is_empty() || value.contains(char::is_whitespace));
        self.push(
            field,
            if quoted {
                format!("{value:?}")
            } else {
                value.to_owned()
            },
        );
    }

    fn record_error(&mut self, field: &Field, value: &(dyn std::error::Error + 'static)) {
        self.push(field, proto::causes::chain(value));
    }

    fn record_debug(&mut self, field: &Field, value: &dyn fmt::Debug) {
        self.push(field, format!("{value:?}"));
    }
}
