//! Runs a backup or a restore, and reads its progress.

use super::run::Call;
use anyhow::Result;
use std::ffi::OsString;
use std::path::Path;
use std::time::Duration;
use tokio_util::sync::CancellationToken;

/// A checkpoint on a slow disk copies nothing for minutes.
const STALL_LIMIT: Duration = Duration::from_secs(600);

/// How far a backup or a restore has come. Both numbers are estimates from pgBackRest's rounded figures.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Progress {
    /// The bytes of the finished files.
    pub done_bytes: u64,
    /// The bytes of all files that are copied.
    pub total_bytes: u64,
}

/// The size and the percentage in a line such as `backup file /a (bundle 2/184, 8KB, 99.92%) checksum 85`.
pub(crate) fn measured(line: &str) -> Option<(f64, f64)> {
    let mut figures = line.rsplit_once("%)")?.0.rsplit(['(', ' ']);
    let percent: f64 = figures.next()?.parse().ok()?;
    let size = figures.next()?.strip_suffix("B,")?;
    let number = size.trim_end_matches(char::is_alphabetic);
    let power = ["", "K", "M", "G", "T"]
        .iter()
        .position(|unit| size.get(number.len()..) == Some(*unit))?;
    Some((
        number.parse::<f64>().ok()? * (1_u64 << (10 * power)) as f64,
        percent,
    ))
}

pub(super) async fn copy(
    mut call: Call,
    progress: &(dyn Fn(Progress) + Sync),
    printed: &(dyn Fn(&str) + Sync),
    cancel: &CancellationToken,
) -> Result<()> {
    call.tool = call.tool.arg("--log-level-console=detail");
    call.stall_limit = STALL_LIMIT;
    let mut done = 0.0;
    let mut read = |line: &str| match (line.split_once("WARN: "), measured(line)) {
        (Some((_, warning)), _) => tracing::warn!("pgBackRest: {}", warning.trim_end()),
        (None, Some((bytes, percent))) => {
            done += bytes;
            progress(Progress {
                done_bytes: done as u64,
                total_bytes: (done * 100.0 / percent.max(0.01)) as u64,
            });
        }
        (None, None) => {}
    };
    let mut both = |line: &str| {
        printed(line);
        read(line);
    };
    call.run(&mut both, cancel).await.map(drop)
}

/// `--name=PATH`.
pub(super) fn path_option(name: &str, path: &Path) -> OsString {
    let mut option = OsString::from(format!("--{name}="));
    option.push(path);
    option
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sizes_and_percentages_are_read_from_the_log() {
        for (line, expected) in [
            (
                "backup file /a (bundle 2/18, 8KB, 99.92%) checksum 8",
                Some((8192.0, 99.92)),
            ),
            (
                "restore file /a (b) (1.5MB, 3.00%) checksum 8",
                Some((1_572_864.0, 3.0)),
            ),
            ("restore file /a (3B, 100.00%)", Some((3.0, 100.0))),
            ("full backup size = 21.9MB, file total = 964", None),
        ] {
            assert_eq!(measured(line), expected, "{line}");
        }
    }
}
