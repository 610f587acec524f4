//! Turns pgBackRest's error into one sentence that names the cause. The whole text may contain requests with keys, and
//! bytes that a wrong passphrase has decrypted.

use crate::postgres::fetch_wal::is_about_an_option;
use garden_config::secret::Secret;

const PASSPHRASE: &str =
    "garden.backup.passphrase is wrong or missing, or the repository is not encrypted";

pub(super) const NOT_ARCHIVED: &str = "the backup's WAL has not reached this repository";

/// Signs of a wrong passphrase.
const UNDECRYPTED: [&str; 5] = [
    "CryptoError",
    "unable to flush",
    "cipher header invalid",
    "found outside of section",
    "was the repo encrypted",
];

/// Parts of pgBackRest's text, and their usual causes.
#[rustfmt::skip]
const CAUSES: &[(&str, &str)] = &[
    ("NoSuchBucket", "the bucket does not exist"),
    ("RequestTimeTooSkewed", "S3 refuses requests while this host's clock is wrong"),
    ("RFC-2818", "the bucket's name has a dot: that needs pgBackRest 2.58 or later, and garden.backup.s3.uri_style must not be host"),
    ("failed with 403", "S3 refuses garden.backup.s3.key and secret"),
    ("failed with 401", "S3 refuses garden.backup.s3.key and secret"),
    ("No space left on device", "the disk is full"),
    ("quota exceeded", "the disk's quota is used up"),
    ("failed with 507", "the storage is full"),
    ("Read-only file system", "the directory is read-only: mount it for writing, and add it to ReadWritePaths of the agent's systemd unit"),
    ("Permission denied", "the agent's user lacks a permission"),
    ("unable to verify certificate", "the server's certificate is not trusted: set garden.backup.s3.ca_file"),
    ("was not archived before", NOT_ARCHIVED),
    ("archive_mode=always", "pgBackRest makes no backups with archive_mode always: set it to on, and run `gardenctl roll`"),
];

/// The beginnings of PostgreSQL's own lines, which pgBackRest passes on.
const SEVERITIES: [&str; 4] = ["ERROR: ", "FATAL: ", "PANIC: ", "DETAIL: "];

/// Parts of the hints that mislead here: they concern pgBackRest's own setup, which the agent makes.
#[rustfmt::skip]
const UNHELPFUL: [&str; 8] = [
    "archive_command", "stanza-create", "stanza-upgrade", "pg1-", "--", "'check' command", "archiving scheme", ".info",
];

/// The most characters that are quoted of one line.
const LINE: usize = 300;

/// The most lines that are quoted, beside one hint.
const LINES: usize = 4;

pub(crate) fn explain(said: &str, secrets: &[Secret]) -> String {
    // OpenSSL reports problems with certificates as a `CryptoError`, too.
    let is_about_tls = said.contains("certificate") || said.contains("TLS");
    if !is_about_tls && UNDECRYPTED.iter().any(|sign| said.contains(sign)) {
        return PASSPHRASE.to_owned();
    }
    let error = said.split_once("ERROR: ").map_or(said, |(_, rest)| rest);
    let cause = CAUSES.iter().find(|(sign, _)| error.contains(sign));
    // The request follows the first heading, and has the keys. It is cut off before masks can look like headings.
    let (own, exchange) = error.split_once("*** ").unwrap_or((error, ""));
    let own = without_query(&masked(own, secrets));
    let mut parts = decisive(&own, cause.map(|(sign, _)| *sign));
    parts.extend(answer_of_s3(&masked(exchange, secrets)));
    // A known cause has better advice, in the terms of our settings.
    let mut hints = own
        .lines()
        .map(str::trim)
        .filter(|it| it.starts_with("HINT"));
    let hint = hints.find(|hint| !UNHELPFUL.iter().any(|part| hint.contains(part)));
    parts.extend(hint.filter(|_| cause.is_none()).map(shortened));
    let quoted = parts.join(" ");
    let quoted = quoted.trim_end_matches(':');
    match cause {
        Some((_, cause)) => format!("{cause} (pgBackRest: {quoted})"),
        None => format!("pgBackRest: {quoted}"),
    }
}

/// Skips the warnings about options that this pgBackRest does not know. It prints them before it has read its log
/// levels, and in newer versions to standard output, in front of its answer.
pub(super) fn after_option_warnings(mut text: &str) -> &str {
    while let Some((line, rest)) = text.split_once('\n')
        && is_about_an_option(line)
    {
        text = rest;
    }
    text
}

/// Hides the secrets. A short one is hidden only as a whole word, or little of the text would remain.
fn masked(text: &str, secrets: &[Secret]) -> String {
    let mut secrets = Vec::from_iter(secrets.iter().map(Secret::reveal));
    // One secret may contain another.
    secrets.sort_by_key(|secret| std::cmp::Reverse(secret.len()));
    secrets.retain(|secret| !secret.is_empty());
    secrets.into_iter().fold(text.to_owned(), |text, secret| {
        let (mut pieces, mut hidden) = (text.split(secret), String::new());
        hidden.extend(pieces.next());
        for next in pieces {
            let is_in_word =
                hidden.ends_with(char::is_alphanumeric) || next.starts_with(char::is_alphanumeric);
            hidden.push_str(if secret.len() < 6 && is_in_word {
                secret
            } else {
                "***"
            });
            hidden.push_str(next);
        }
        hidden
    })
}

/// Leaves out the text of a failed query, which takes many lines. PostgreSQL's answer follows it.
fn without_query(text: &str) -> String {
    let parts = text.split_once("query '");
    let parts = parts.and_then(|(before, rest)| Some((before, rest.split_once("': ")?.1)));
    parts.map_or_else(
        || text.to_owned(),
        |(before, answer)| format!("{before}query: {answer}"),
    )
}

/// The first two lines, those of PostgreSQL, and the first one with the sign of a known cause.
fn decisive(text: &str, sign: Option<&str>) -> Vec<String> {
    let lines = text.lines().map(str::trim);
    let lines = Vec::from_iter(lines.filter(|it| !it.is_empty() && !it.starts_with("HINT")));
    let signed = sign.and_then(|sign| lines.iter().position(|line| line.contains(sign)));
    let mut chosen = Vec::new();
    for (at, line) in lines.iter().enumerate() {
        // A retry repeats the error after `[Kind] on retry …: `.
        let news = line.strip_prefix('[').and_then(|it| it.split_once(": "));
        let news = news.map_or(*line, |(_, rest)| rest);
        let is_repeated = lines.iter().take(at).any(|earlier| earlier.ends_with(news));
        let is_wanted = at < 2 || SEVERITIES.iter().any(|it| line.contains(it));
        if signed == Some(at) || (is_wanted && !is_repeated && chosen.len() < LINES) {
            chosen.push(shortened(line));
        }
    }
    chosen
}

/// The code and the message in the body of S3's answer.
fn answer_of_s3(exchange: &str) -> Option<String> {
    let element = |name: &str| {
        let (_, rest) = exchange.split_once(&format!("<{name}>"))?;
        Some(rest.split_once('<')?.0)
    };
    let (code, message) = (element("Code")?, element("Message").unwrap_or_default());
    Some(shortened(&format!("{code}: {message}")))
}

/// Shortens a line in its middle, because the cause usually follows a long path.
fn shortened(line: &str) -> String {
    let mut chars = Vec::from_iter(line.chars().filter(|c| !c.is_control()));
    if chars.len() > LINE {
        chars.splice(LINE / 2..chars.len() - LINE / 2, ['…']);
    }
    String::from_iter(chars).trim_end().to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_cause_is_named_without_the_request() {
        let said = "ERROR: [039]: HTTP request failed with 403 (Forbidden) for AKIA123:\n  *** Path/Query ***:\n  GET /";
        assert_eq!(
            explain(said, &[Secret::new("AKIA123")]),
            "S3 refuses garden.backup.s3.key and secret (pgBackRest: [039]: HTTP request failed with 403 (Forbidden) for ***)"
        );
        let said = "unable to load info file:\nFormatError: key/value found outside of section at line 1: \u{1b}x";
        assert_eq!(explain(said, &[]), PASSPHRASE);
    }

    #[test]
    fn the_decisive_line_is_quoted_wherever_it_stands() {
        let path = "/long".repeat(100);
        let long =
            format!("ERROR: [041]: unable to open file '{path}' for read: [5] Input/output error");
        for (said, quoted, omitted) in [
            (
                "ERROR: [057]: unable to execute query 'select lsn::text as lsn,\n pg_walfile_name(lsn)::text as name\n \
                 from pg_backup_start(label => 'at ' || current_timestamp, fast => true) as lsn': FATAL:  terminating \
                 connection due to transaction timeout\n server closed the connection unexpectedly",
                "query: FATAL:  terminating connection due to transaction timeout",
                "select",
            ),
            (
                "ERROR: [056]: unable to find primary cluster\n on the first try\n and the second\n FATAL:  too many clients",
                "FATAL:  too many clients",
                "second",
            ),
            (long.as_str(), "[5] Input/output error", path.as_str()),
            (
                "ERROR: [064]: unable to write 'a': [2] No such file\n [FileWriteError] on retry after 0ms: unable to \
                 write 'a': [2] No such file\n [FileWriteError] on retry after 15s: unable to write 'a': [28] No space left on device",
                "[28] No space left on device",
                "0ms",
            ),
            (
                "ERROR: [039]: HTTP request failed with 403 (Forbidden):\n *** Path/Query ***:\n GET /\n *** Response Content ***:\n \
                 <Error><Code>RequestTimeTooSkewed</Code><Message>The difference is too large.</Message></Error>",
                "clock is wrong (pgBackRest: [039]: HTTP request failed with 403 (Forbidden): RequestTimeTooSkewed: The difference",
                "GET",
            ),
            (
                "ERROR: [032]: 'a.b' is not valid for option 'repo1-s3-bucket'\n HINT: RFC-2818 forbids dots in wildcard matches.",
                "the bucket's name has a dot",
                "HINT",
            ),
            (
                "ERROR: [031]: option 'repo-block' requires an index\n HINT: add the required index, e.g. repo1-block.",
                "requires an index HINT: add the required index",
                "ERROR",
            ),
            (
                "ERROR: [082]: WAL segment 1 was not archived before the 60000ms timeout\n HINT: check the archive_command",
                "has not reached this repository",
                "archive_command",
            ),
        ] {
            let told = explain(said, &[]);
            assert!(told.contains(quoted) && !told.contains(omitted), "{told}");
        }
    }

    #[test]
    fn secrets_are_masked_in_each_part_that_is_quoted() {
        let secrets = ["hush", "hushed-key", "hushed-key-longer"].map(Secret::new);
        for said in [
            "ERROR: [032]: 'hush' is not valid",
            "ERROR: [032]: no\n HINT: is hushed-key-longer right?",
            "ERROR: [039]: failed:\n *** Response Content ***:\n<Code>No</Code><Message>key hushed-key</Message>",
        ] {
            let told = explain(said, &secrets);
            assert!(
                told.contains("***") && !told.contains("hush") && !told.contains("longer"),
                "{told}"
            );
        }
    }
}
