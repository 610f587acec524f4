//! One run of the owner's command.

use super::answer::Reply;
use crate::postgres::shared::tool::{Tool, kill_group};
use nix::sys::memfd::{MFdFlags, memfd_create};
use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use tokio::process::Child;

/// How many bytes of the command's output are read.
const OUTPUT_LIMIT: usize = 64 << 10;

/// The running command. Dropping it before its end kills its process group, so that nothing writes to the destination
/// afterwards.
pub(super) struct Attempt {
    shell: Child,
    /// No pipe, because WAL-G's prefetching processes keep it open.
    output: File,
}

impl Attempt {
    /// Starts the command as PostgreSQL does, but with its messages in English.
    pub fn start(shell: Tool) -> io::Result<Self> {
        let output = File::from(memfd_create("output", MFdFlags::MFD_CLOEXEC)?);
        let mut shell = shell.dies_with_us().command();
        shell.env_remove("LC_ALL").env("LC_MESSAGES", "C");
        if let Some(locale) = std::env::var_os("LC_ALL").filter(|name| !name.is_empty()) {
            shell.env("LC_CTYPE", locale);
        }
        shell.stdout(output.try_clone()?);
        let shell = shell.stderr(output.try_clone()?).spawn()?;
        Ok(Self { shell, output })
    }

    /// Waits for the command. Cancel-safe.
    pub async fn end(&mut self) -> io::Result<Reply> {
        let status = self.shell.wait().await?;
        let output = self.output();
        Ok(Reply { status, output })
    }

    /// What the command has printed so far.
    pub fn output(&self) -> String {
        let mut bytes = vec![0; OUTPUT_LIMIT];
        let count = self.output.read_at(&mut bytes, 0).unwrap_or(0);
        bytes.truncate(count);
        String::from_utf8_lossy(&bytes).into_owned()
    }
}

impl Drop for Attempt {
    fn drop(&mut self) {
        kill_group(&self.shell);
    }
}
