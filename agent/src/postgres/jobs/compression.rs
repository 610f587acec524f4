//! Lets the source of a clone compress what it sends. Only an attempt shows whether both builds have zstd.
//!
//! The worst case: compression keeps one core of the source busy, at about 450 MB of ordinary data a second. If the link
//! and both disks are faster than that, the copy takes up to twice as long. Random data costs no time at 1 Gbit/s.

use crate::postgres::shared::JobCx;
use garden_config::PostgresConfig;
use std::path::Path;

/// Level 1 costs more CPU time for a tenth fewer bytes. From level -5 down, ordinary data is hardly halved. There are no
/// `workers`, so that the source's other cores are left to its clients.
const OPTION: &str = "--compress=server-zstd:level=-1";

/// The beginnings of the owner's options for a compression or a rate. `pg_basebackup` accepts abbreviations. It limits
/// the rate of the compressed bytes, so compression would let the source read faster than the owner has allowed.
const OWNERS: [&str; 4] = ["--co", "-Z", "--m", "-r"];

/// The option of `pg_basebackup` to try, if any.
pub(super) async fn option(job: &JobCx, config: &PostgresConfig) -> Option<&'static str> {
    let is_too_old = matches!(job.ctx().major_version().await, Ok(..15));
    let mut options = config.basebackup_options.iter();
    (!is_too_old && !options.any(|option| is_owners_choice(option))).then_some(OPTION)
}

fn is_owners_choice(option: &str) -> bool {
    OWNERS.iter().any(|name| option.starts_with(name)) && !option.starts_with("--mani")
}

/// Whether a failed attempt has received all files, so that compression was not its cause. The control file is sent
/// last, and `pg_basebackup` keeps the files after a checksum failure.
pub(super) fn has_worked(data_dir: &Path) -> bool {
    data_dir.join("global/pg_control").exists()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_compression_or_a_rate_is_the_owners_choice() {
        for own in
            "--compress=server-none --comp=server-lz4 -Z0 --max-rate=1M --max=1M -r1M".split(' ')
        {
            assert!(is_owners_choice(own), "{own}");
        }
        for other in "--checkpoint=spread --create-slot --manifest-checksums=NONE -R".split(' ') {
            assert!(!is_owners_choice(other), "{other}");
        }
    }
}
