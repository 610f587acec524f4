//! `garden.notify`: who is told of problems.

use crate::secret::Secret;

/// Describes a valid address, for error messages. They never quote the value, which is a secret.
pub const EXPECTED_URL: &str = "a URL that begins with https:// or http://, without blanks";

/// The local section `garden.notify`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Notify {
    /// The URL that gets the messages.
    pub webhook: Option<Secret>,
    /// The shell command that gets the messages.
    pub command: Option<Secret>,
    /// The URL that is requested while clients are served.
    pub heartbeat: Option<Secret>,
    /// Whether `doctor` warns if nobody would be told.
    pub check: bool,
}

/// Whether the text has the form of a receiver's address. Only a request shows whether it works.
pub fn is_url(text: &str) -> bool {
    let rest = text
        .strip_prefix("https://")
        .or(text.strip_prefix("http://"));
    rest.is_some_and(|rest| {
        !rest.is_empty() && !rest.starts_with('/') && rest.chars().all(|c| c.is_ascii_graphic())
    })
}
