//! Distinguishes a file that the archive lacks from an archive that fails.
//!
//! | program | missing file | error |
//! |---|---|---|
//! | pgBackRest | 1 | 25 to 125, and `ERROR: [number]` |
//! | WAL-G | 74; older versions 1, and a message | 1 |
//! | Barman | 1, with or without a message | 2 to 4; 1 and another message |
//! | `cp`, `scp`, `rsync`, `gzip`, `aws`, `curl` | any status, and a message | any status, and another message |
//!
//! The worst case: a script that hides both the status and the message of an error reports a missing file. The
//! recovery then ends early, which only its comparison with the expected end reveals.

/// What a command has reported.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Answer {
    Found,
    Missing,
    /// An error that may pass.
    Error,
    /// The shell cannot run the program.
    Unusable,
}

/// WAL-G's status for a missing file, `EX_IOERR`.
const WAL_G_MISSING: i32 = 74;

/// pgBackRest's errors. With several repositories, it only warns of one that fails.
const PGBACKREST_ERRORS: [&str; 2] = ["error: [", "error] "];

/// These words count only in a line with the file's name, so that a missing configuration or key is an error.
const ABSENT: [&str; 7] = [
    "no such file",
    "unable to find",
    "' does not exist",
    "\" does not exist",
    " for server ",
    "not found in server",
    "file is not available",
];

/// The messages of `curl` and `wget`, which do not name the file.
const HTTP_ABSENT: [&str; 2] = ["returned error: 404", "error 404: not found"];

/// With these words, status 1 is an error.
const COMPLAINTS: [&str; 11] = [
    "error",
    "fatal",
    "fail",
    "cannot",
    "can't",
    "could not",
    "unable",
    "denied",
    "refused",
    "timed out",
    "no such",
];

/// Reads the status (`None` after a signal) and the output of `command`, which was asked for the file `name`.
pub(crate) fn of(command: &str, name: &str, status: Option<i32>, output: &str) -> Answer {
    let (output, name) = (output.to_lowercase(), name.to_lowercase());
    let has = |text: &str, words: &[&str]| words.iter().any(|word| text.contains(word));
    let names_absence = |line: &str| line.contains(&name) && has(line, &ABSENT);
    let is_absent = output.lines().any(names_absence) || has(&output, &HTTP_ABSENT);
    match status {
        Some(0) => Answer::Found,
        Some(126 | 127) => Answer::Unusable,
        None | Some(128..) => Answer::Error,
        _ if has(&output, &PGBACKREST_ERRORS) => Answer::Error,
        _ if is_absent => Answer::Missing,
        Some(WAL_G_MISSING) => Answer::Missing,
        Some(1) if !has(&output, &COMPLAINTS) && !command.contains("wal-g ") => Answer::Missing,
        Some(_) => Answer::Error,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NAME: &str = "00000001000000000000040A";

    fn check(expected: Answer, cases: &[(&str, i32, &str)]) {
        for (command, status, output) in cases {
            let output = output.replace("%f", NAME);
            let found = of(command, NAME, Some(*status), &output);
            assert_eq!(found, expected, "{command}: {status} {output}");
        }
    }

    #[test]
    fn each_program_reports_a_missing_file_in_its_own_way() {
        let cases = [
            ("pgbackrest", 1, ""),
            (
                "pgbackrest",
                1,
                "INFO: begin --log-level-file=error\nINFO: unable to find %f in the archive",
            ),
            ("wal-g wal-fetch", 74, ""),
            (
                "wal-g wal-fetch",
                1,
                "ERROR: 2024/01/01 Archive '%f' does not exist.",
            ),
            (
                "barman-wal-restore",
                1,
                "ERROR: WAL file '%f' not found in server 'pg'\nERROR: failed!",
            ),
            (
                "barman-cloud-wal-restore",
                1,
                "ERROR: WAL file %f for server pg does not exist",
            ),
            (
                "cp",
                1,
                "cp: cannot stat '/a/%f': No such file or directory",
            ),
            ("gunzip", 2, "sh: 1: cannot open /a/%f.gz: No such file"),
            (
                "curl",
                22,
                "curl: (22) The requested URL returned error: 404",
            ),
            ("script", 1, "fetching %f"),
        ];
        check(Answer::Missing, &cases);
    }

    #[test]
    fn an_error_is_no_missing_file() {
        let cases = [
            (
                "pgbackrest",
                39,
                "ERROR: [039]: HTTP request failed with 429",
            ),
            (
                "pgbackrest",
                55,
                "ERROR: [055]: unable to open '%f-1.gz': No such file",
            ),
            (
                "pgbackrest",
                1,
                "WARN: repo1: [HostConnectError] no\nINFO: unable to find %f in the archive",
            ),
            ("pgbackrest", 103, ""),
            ("wal-g wal-fetch", 1, ""),
            (
                "wal-g wal-fetch",
                1,
                "ERROR: read '%f.br': The Access Key Id does not exist",
            ),
            (
                "barman-wal-restore",
                2,
                "ERROR: Connection problem with ssh",
            ),
            (
                "barman-cloud-wal-restore",
                1,
                "ERROR: Bucket b does not exist",
            ),
            ("cp", 1, "cp: cannot stat '/a/%f': Permission denied"),
            ("cp", 1, "cp: error reading '/a/%f': Input/output error"),
            ("script", 1, "cat: /etc/key: No such file or directory"),
            (
                "curl",
                22,
                "curl: (22) The requested URL returned error: 503",
            ),
            ("scp", 255, ""),
        ];
        check(Answer::Error, &cases);
        check(Answer::Unusable, &[("get", 127, "sh: 1: get: not found")]);
        assert_eq!(of("get", NAME, None, ""), Answer::Error);
    }
}
