//! The version of the installed PostgreSQL programs. After a package upgrade it differs from that of the running server.

use crate::postgres::context::{PgContext, SHORT_PROGRAM_LIMIT};
use garden_client::disk;
use std::os::unix::fs::MetadataExt;

/// Caches the version of the `postgres` executable until the file is replaced.
#[derive(Debug, Default)]
pub struct Installed {
    /// Device, inode and time of the last change of the program, and its version.
    known: Option<((u64, u64, i64), Option<u32>)>,
}

impl Installed {
    /// The version in the form of `server_version_num`. `None` for a beta version, or if the program cannot be run.
    pub async fn version(&mut self, ctx: &PgContext) -> Option<u32> {
        let program = ctx.bin("postgres");
        let file = disk::on_disk(move || std::fs::metadata(program)).await?;
        let file = file.ok()?;
        let identity = (file.dev(), file.ino(), file.ctime());
        if self.known.is_none_or(|(known, _)| known != identity) {
            let printed = ctx.run("postgres", &["--version"], SHORT_PROGRAM_LIMIT);
            self.known = Some((identity, parse(&printed.await.ok()?.stdout)));
        }
        self.known?.1
    }
}

fn parse(text: &str) -> Option<u32> {
    let version = text.split_once(')')?.1.split_whitespace().next()?;
    let (major, minor) = version.split_once('.')?;
    let (major, minor): (u16, u16) = (major.parse().ok()?, minor.parse().ok()?);
    Some(u32::from(major) * 10_000 + u32::from(minor))
}

#[cfg(test)]
mod tests {
    use super::parse;

    #[test]
    fn the_version_has_the_form_of_server_version_num() {
        let debian = "postgres (PostgreSQL) 15.18 (Debian 15.18-0+deb12u1)\n";
        assert_eq!(parse(debian), Some(150_018));
        assert_eq!(parse("postgres (PostgreSQL) 17.9\n"), Some(170_009));
        assert_eq!(parse("postgres (PostgreSQL) 19beta1"), None);
        assert_eq!(parse(""), None);
    }
}
