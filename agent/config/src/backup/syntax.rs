//! The values of `garden.backup` that have a syntax of their own.

use crate::value::{self, python_text};
use garden_backup::Schedule;
use garden_backup::retention::Keep;
use serde_json::Value;
use std::fmt;
use std::path::PathBuf;
use std::str::FromStr;

/// A kind of text.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Syntax {
    /// Any text that pgBackRest's file can hold. That file has no quoting.
    Line,
    /// A [`Location`].
    Location,
    /// A name that is safe in paths and commands.
    Stanza,
    /// A schedule.
    Schedule,
    /// A [`Keep`].
    Keep,
    /// A size with a unit.
    Size,
}

impl Syntax {
    /// Whether a text has this syntax.
    pub fn accepts(self, text: &str) -> bool {
        let is_plain = |c: char| c.is_ascii_alphanumeric() || "_-.".contains(c);
        match self {
            Self::Line => !text.contains(char::is_control) && text.trim() == text,
            Self::Location => text.parse::<Location>().is_ok(),
            Self::Stanza => {
                text.starts_with(|c: char| is_plain(c) && c != '.') && text.chars().all(is_plain)
            }
            Self::Schedule => text.parse::<Schedule>().is_ok(),
            Self::Keep => text.parse::<Keep>().is_ok(),
            Self::Size => Self::bytes(text).is_some(),
        }
    }

    /// The text of a single value. YAML reads `off` as a Boolean.
    pub(crate) fn text(value: &Value) -> Option<String> {
        match value {
            Value::Array(_) | Value::Object(_) => None,
            Value::Bool(false) => Some(String::from("off")),
            single => Some(python_text(single)),
        }
    }

    /// A smaller limit than four segments would drop WAL in normal operation.
    pub(crate) fn bytes(text: &str) -> Option<u64> {
        proto::typed::size(text).filter(|bytes| *bytes >= 64 << 20)
    }

    /// Describes the valid values.
    pub fn expected(self) -> &'static str {
        match self {
            Self::Line => "one line of text, without spaces at its ends",
            Self::Location => "an absolute path, or s3://bucket/path",
            Self::Stanza => "a name of letters, digits, '_', '-' and '.'",
            Self::Schedule => {
                "a schedule such as 'daily 02:00', 'mon,thu 02:00', 'mon-sat 02:00', 'monthly 2 03:30' (all in UTC), 'weekly' or 'off'"
            }
            Self::Keep => "days or weeks, such as 14d or 4w, or a number of full backups",
            Self::Size => "a size of at least 64MB, such as 16GB",
        }
    }
}

/// Where a repository is.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Location {
    /// A directory.
    Directory(PathBuf),
    /// A place in a bucket.
    S3 {
        /// The bucket.
        bucket: String,
        /// The path, with a leading slash.
        path: String,
    },
}

impl FromStr for Location {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let wrong = || format!("expected {}", Syntax::Location.expected());
        let normal = |path: &str| {
            let path = value::path(path);
            let is_plain = path.is_absolute() && path.iter().all(|name| name != "..");
            let fits = Syntax::Line.accepts(&path.to_string_lossy());
            (is_plain && fits).then_some(path).ok_or_else(wrong)
        };
        let Some(rest) = text.strip_prefix("s3://") else {
            return normal(text).map(Self::Directory);
        };
        let (bucket, path) = rest.split_once('/').unwrap_or((rest, ""));
        // This also refuses a login in the URL, which everybody could read. A secret key may contain a slash.
        if !Syntax::Stanza.accepts(bucket) {
            return Err(wrong());
        }
        Ok(Self::S3 {
            bucket: bucket.to_owned(),
            path: normal(&format!("/{path}"))?.display().to_string(),
        })
    }
}

impl fmt::Display for Location {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Directory(path) => write!(f, "{}", path.display()),
            Self::S3 { bucket, path } => write!(f, "s3://{bucket}{}", path.trim_end_matches('/')),
        }
    }
}
