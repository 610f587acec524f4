//! Logs a program's output line by line, with passwords masked.

use garden_config::secret::Secret;

/// Writes lines to the log.
pub(super) struct Teller {
    pub program: String,
    pub hidden: Vec<Secret>,
    /// Whether the lines that a meter takes are logged, too.
    pub with_progress: bool,
}

impl Teller {
    /// Logs and removes the complete lines in `open`. An incomplete last line stays.
    pub fn tell(&self, open: &mut Vec<u8>) {
        while let Some(end) = open.iter().position(|b| *b == b'\n') {
            let line: Vec<u8> = open.drain(..=end).collect();
            let line = masked(&String::from_utf8_lossy(&line), &self.hidden);
            if !line.trim().is_empty() {
                tracing::info!("{}: {}", self.program, line.trim_end());
            }
        }
        if open.len() > LINE_MAX {
            open.clear();
        }
    }
}

/// An incomplete line with more bytes than this is discarded.
const LINE_MAX: usize = 64 << 10;

/// Masks these passwords, also in their SQL-escaped form. A match inside a longer word is not masked.
pub(super) fn masked(text: &str, hidden: &[Secret]) -> String {
    let mut text = text.to_owned();
    for secret in hidden {
        let plain = secret.reveal();
        let literal = plain.replace('\\', "\\\\").replace('\'', "''");
        for form in [plain, &literal] {
            text = without(&text, form);
        }
    }
    text
}

/// The values in a command line that look like secrets: those of options and variables with a name such as `key` or
/// `password`, and passwords in URLs.
pub(super) fn secrets_in(command: &str) -> Vec<Secret> {
    let is_secret = |name: &str| {
        let name = name.to_ascii_lowercase();
        let ends = [
            "key",
            "secret",
            "secrets",
            "pass",
            "passwd",
            "password",
            "passphrase",
            "token",
        ];
        ends.iter().any(|end| name.ends_with(end))
    };
    let (mut found, mut before) = (Vec::new(), "");
    for word in command.split_whitespace() {
        let mut assignments = word.match_indices('=').map(|(at, _)| word.split_at(at));
        let assigned = assignments.find(|(name, _)| is_secret(name));
        found.extend(assigned.and_then(|(_, value)| value.get(1..)));
        if before.starts_with('-') && is_secret(before) && !word.starts_with('-') {
            found.push(word);
        }
        let login = word
            .split_once("://")
            .and_then(|(_, url)| url.rsplit_once('@'));
        found.extend(login.and_then(|(login, _)| Some(login.split_once(':')?.1)));
        before = word;
    }
    let plain = |value: &str| Secret::new(value.trim_matches(['\'', '"', ';']));
    found.into_iter().map(plain).collect()
}

fn without(text: &str, secret: &str) -> String {
    let (mut masked, mut rest) = (String::with_capacity(text.len()), text);
    while let Some(at) = rest.find(secret).filter(|_| !secret.is_empty()) {
        let (before, found) = rest.split_at(at);
        let after = found.get(secret.len()..).unwrap_or_default();
        let part =
            before.ends_with(char::is_alphanumeric) || after.starts_with(char::is_alphanumeric);
        masked.push_str(before);
        masked.push_str(if part { secret } else { "***" });
        rest = after;
    }
    masked + rest
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn secrets_in_a_command_line_are_masked() {
        let command = "AWS_SECRET_ACCESS_KEY='k1=' get --token k2 --no-password --from=s3://me:k3@host/%f --stanza=main";
        assert_eq!(
            masked(command, &secrets_in(command)),
            "AWS_SECRET_ACCESS_KEY='***' get --token *** --no-password --from=s3://me:***@host/%f --stanza=main"
        );
    }

    /// `initdb` prints the statement that sets the password when that fails.
    #[test]
    fn passwords_in_the_output_are_masked() {
        let hidden = [Secret::new("it's"), Secret::new("rep")];
        assert_eq!(
            masked(
                "ALTER USER replicator PASSWORD E'it''s'; rep, (it's)",
                &hidden
            ),
            "ALTER USER replicator PASSWORD E'***'; ***, (***)"
        );
        assert_eq!(masked("a", &[Secret::new("")]), "a");
    }
}
