//! Turns pgBackRest's error into one sentence that names the cause. The whole text may contain requests with keys, and
//! bytes that a wrong passphrase has decrypted.

use garden_config::secret::Secret;

const PASSPHRASE: &str =
    "garden.backup.passphrase is wrong or missing, or the repository is not encrypted";

pub(super) const NOT_ARCHIVED: &str =
    "the backup's WAL has not reached this repository: check archive_command";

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

/// The most characters that are quoted.
const QUOTED: usize = 400;

pub(super) fn explain(said: &str, secrets: &[Secret]) -> String {
    // OpenSSL reports problems with certificates as a `CryptoError`, too.
    let is_about_tls = said.contains("certificate") || said.contains("TLS");
    if !is_about_tls && UNDECRYPTED.iter().any(|sign| said.contains(sign)) {
        return PASSPHRASE.to_owned();
    }
    let error = said.split_once("ERROR: ").map_or(said, |(_, rest)| rest);
    let is_detail = |line: &&str| line.starts_with("***") || line.starts_with("HINT");
    let lines = error
        .lines()
        .map(str::trim)
        .take_while(|line| !is_detail(line));
    let mut quoted = Vec::from_iter(lines.take(2)).join(" ");
    for secret in secrets
        .iter()
        .map(Secret::reveal)
        .filter(|it| it.len() >= 6)
    {
        quoted = quoted.replace(secret, "***");
    }
    let quoted: String = quoted
        .chars()
        .filter(|c| !c.is_control())
        .take(QUOTED)
        .collect();
    let quoted = quoted.trim_end_matches(':');
    match CAUSES.iter().find(|(sign, _)| said.contains(sign)) {
        Some((_, cause)) => format!("{cause} (pgBackRest: {quoted})"),
        None => format!("pgBackRest: {quoted}"),
    }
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
}
