//! Text that must never be printed.

use std::fmt;
use std::path::Path;

/// A password. Not shown by `Debug`; there is no `Display` and no `Serialize`.
#[derive(Clone, PartialEq, Eq, Default)]
pub struct Secret(String);

impl Secret {
    /// Wraps a password.
    pub fn new(text: impl Into<String>) -> Self {
        Self(text.into())
    }

    /// Returns the password in clear text. Call this only where the password is sent or written.
    pub fn reveal(&self) -> &str {
        &self.0
    }
}

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Secret(…)")
    }
}

/// The only line of the file, without its line ending. The error completes a sentence about the file.
pub(crate) fn only_line(path: &Path) -> Result<String, String> {
    let unreadable = |error| format!("cannot be read: {error}");
    // Opening a FIFO would block the agent.
    if !path.metadata().map_err(unreadable)?.is_file() {
        return Err("is no regular file".into());
    }
    let text = crate::text::read_file(path).map_err(unreadable)?;
    match text.trim_end_matches(['\r', '\n']) {
        "" => Err("is empty".into()),
        line if line.contains(['\r', '\n', '\0']) => Err("is not one line of text".into()),
        line => Ok(line.to_owned()),
    }
}
