//! What one run of the command shows by itself. [`super::trial`] decides where that is not enough.
//!
//! | program | missing file | error |
//! |---|---|---|
//! | pgBackRest | 1 | 25 to 125, and `ERROR: [number]` |
//! | WAL-G | 74; older versions 1, and a message | 1 |
//! | Barman | 1, with or without a message | 2 to 4; 1 and another message |
//! | `cp`, `scp`, `rsync`, `gzip`, `aws`, `curl` | any status, and a message | any status, and another message |

use std::process::ExitStatus;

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

/// The end of one run.
#[derive(Clone, Debug)]
pub(super) struct Reply {
    pub status: ExitStatus,
    pub output: String,
}

/// What a [`Reply`] shows.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Reading {
    /// The reply follows a known convention.
    Plain(Answer),
    /// It follows none. The answer is a guess from its words.
    Unclear(Answer),
}

/// WAL-G's status for a missing file, `EX_IOERR`.
const WAL_G_MISSING: i32 = 74;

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

/// With these words, status 1 is guessed to be an error.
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

/// `ERROR: [039]: …`. With several repositories, pgBackRest only warns of one that fails.
fn is_pgbackrest_error(line: &str) -> bool {
    let code = line
        .split_once("ERROR: [")
        .and_then(|(_, rest)| rest.split_once("]: "));
    code.is_some_and(|(code, _)| code.len() == 3 && code.bytes().all(|b| b.is_ascii_digit()))
        || line.contains("WARN: repo") && line.contains("Error] ")
}

/// pgBackRest names each option that its version does not know, such as `checksum-page-error`.
pub(crate) fn is_about_an_option(line: &str) -> bool {
    let line = line.trim_start_matches("P00").trim_start();
    [
        "WARN: configuration file contains",
        "WARN: environment contains",
    ]
    .iter()
    .any(|start| line.starts_with(start))
}

impl Reply {
    /// Reads the reply of `command`, which was asked for the file `name`.
    pub fn read(&self, command: &str, name: &str) -> Reading {
        let lines = Vec::from_iter(self.output.lines().filter(|line| !is_about_an_option(line)));
        let (output, name) = (lines.join("\n").to_lowercase(), name.to_lowercase());
        let has = |text: &str, words: &[&str]| words.iter().any(|word| text.contains(word));
        let names_absence = |line: &str| line.contains(&name) && has(line, &ABSENT);
        let is_absent = output.lines().any(names_absence) || has(&output, &HTTP_ABSENT);
        match self.status.code() {
            Some(0) => Reading::Plain(Answer::Found),
            Some(126 | 127) => Reading::Plain(Answer::Unusable),
            None | Some(128..) => Reading::Plain(Answer::Error),
            _ if lines.iter().copied().any(is_pgbackrest_error) => Reading::Plain(Answer::Error),
            _ if is_absent => Reading::Plain(Answer::Missing),
            Some(WAL_G_MISSING) => Reading::Plain(Answer::Missing),
            Some(1) if command.contains("wal-g ") => Reading::Unclear(Answer::Error),
            Some(1) if output.trim().is_empty() => Reading::Plain(Answer::Missing),
            Some(1) if !has(&output, &COMPLAINTS) => Reading::Unclear(Answer::Missing),
            Some(_) => Reading::Unclear(Answer::Error),
        }
    }
}

impl Reading {
    /// The answer, if there can be no trial.
    pub fn guess(self) -> Answer {
        let (Self::Plain(answer) | Self::Unclear(answer)) = self;
        answer
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::process::ExitStatusExt;

    const NAME: &str = "00000001000000000000040A";

    fn of(command: &str, name: &str, status: Option<i32>, output: &str) -> Answer {
        let status = ExitStatus::from_raw(status.map_or(9, |code| code << 8));
        let output = output.to_owned();
        Reply { status, output }.read(command, name).guess()
    }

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
            (
                "python3",
                1,
                "FileNotFoundError: [Errno 2] No such file or directory: '/a/%f'",
            ),
            (
                "python2",
                1,
                "IOError: [Errno 2] No such file or directory: '/a/%f'",
            ),
            (
                "node",
                1,
                "[Error: ENOENT: no such file or directory, copyfile '/a/%f']",
            ),
            (
                "pgbackrest",
                1,
                "WARN: configuration file contains invalid option 'checksum-page-error'",
            ),
            (
                "pgbackrest",
                1,
                "P00   WARN: environment contains invalid option 'repo1-fail-fast'",
            ),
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
