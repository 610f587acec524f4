//! The form in which `restore_command` passes the owner's command to `garden-agent fetch-wal`.

/// `text` as one word of a shell command.
pub(crate) fn quoted(text: &str) -> String {
    format!("'{}'", text.replace('\'', r"'\''"))
}
