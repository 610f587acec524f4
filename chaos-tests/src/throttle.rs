//! Block devices that are as slow as a small cloud disk.
//!
//! ```text
//!   file system ── loop device with a short queue ── throttled loop device ── file
//! ```
//!
//! The kernel's throttle queues requests without a limit. With one device, a commit would therefore wait behind a whole
//! checkpoint.

use crate::process::tool;
use anyhow::{Context, Result};
use std::io::Write;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

/// The limits name only our device. They are set in the root group, to which cgroup v1 charges the kernel's writeback.
const LIMITS: &str = "/sys/fs/cgroup/blkio/blkio.throttle";
const BYTES_PER_SECOND: u64 = 20 << 20;
const REQUESTS_PER_SECOND: u64 = 1500;
const PATH: &str = "/usr/sbin:/usr/bin:/sbin:/bin";

/// A slow device. Loop devices keep their settings for the next user, so a shell restores them when this value is
/// dropped or the program is killed.
#[derive(Debug)]
pub struct SlowDevice {
    /// The device on which to create a file system.
    pub path: PathBuf,
    /// The major and minor number of the throttled device.
    number: String,
    undo: Child,
}

impl SlowDevice {
    /// Creates a device that is stored in this file.
    ///
    /// # Errors
    /// When there are no loop devices, or the `blkio` controller of cgroup v1 is not mounted.
    pub fn attach(image: &Path) -> Result<Self> {
        let mut shell = Command::new("sh");
        // `tac` prints the commands in reverse order when the pipe is closed.
        shell.args(["-c", "trap '' INT TERM HUP; tac | sh"]);
        shell
            .env("PATH", PATH)
            .stdin(Stdio::piped())
            .process_group(0);
        let mut device = Self {
            path: image.to_owned(),
            number: String::new(),
            undo: shell
                .spawn()
                .context("start the shell that detaches a disk")?,
        };
        let lower = device.stack()?;
        let number = std::fs::read_to_string(format!("{lower}/dev"))?;
        number.trim().clone_into(&mut device.number);
        device.limit(BYTES_PER_SECOND, REQUESTS_PER_SECOND)?;
        for (file, _) in limits(0, 0) {
            device.at_end(&format!("echo {} 0 >{file}", device.number))?;
        }
        let upper = device.stack()?;
        device.tune(&upper, "nr_requests", "16")?;
        device.tune(&upper, "max_sectors_kb", "128")?;
        // Flushes would reach the machine's disk, and stall etcd.
        device.tune(&upper, "write_cache", "write through")?;
        Ok(device)
    }

    /// Sets the bytes and the requests per second, in each direction. Zero is no limit.
    ///
    /// # Errors
    /// When the `blkio` controller of cgroup v1 is not mounted.
    pub fn limit(&self, bytes: u64, requests: u64) -> Result<()> {
        limits(bytes, requests).try_for_each(|(file, limit)| {
            let set = std::fs::write(&file, format!("{} {limit}", self.number));
            set.with_context(|| format!("write {file} (needs cgroup v1)"))
        })
    }

    /// Puts a new loop device on top, and returns its directory in sysfs.
    fn stack(&mut self) -> Result<String> {
        let mut losetup = Command::new("losetup");
        losetup.args(["--find", "--show", "--direct-io=on"]);
        losetup.arg(&self.path).env("PATH", PATH);
        let path = String::from_utf8(tool(losetup, "")?)?;
        let path = path.trim();
        self.at_end(&format!("losetup --detach {path}"))?;
        self.path = path.into();
        Ok(path.replace("/dev/", "/sys/block/"))
    }

    fn tune(&mut self, device: &str, name: &str, value: &str) -> Result<()> {
        let file = format!("{device}/queue/{name}");
        let old = std::fs::read_to_string(&file).with_context(|| format!("read {file}"))?;
        self.at_end(&format!("echo {} >{file}", old.trim()))?;
        std::fs::write(&file, value).with_context(|| format!("write {file}"))
    }

    fn at_end(&mut self, command: &str) -> Result<()> {
        let pipe = self.undo.stdin.as_mut().context("the shell has no input")?;
        writeln!(pipe, "{command}").context("write to the shell that detaches a disk")
    }
}

fn limits(bytes: u64, requests: u64) -> impl Iterator<Item = (String, u64)> {
    let all = [
        ("read_bps", bytes),
        ("write_bps", bytes),
        ("read_iops", requests),
        ("write_iops", requests),
    ];
    all.into_iter()
        .map(|(name, limit)| (format!("{LIMITS}.{name}_device"), limit))
}

impl Drop for SlowDevice {
    fn drop(&mut self) {
        // This closes the pipe first. The shell prints its own errors.
        let _ = self.undo.wait();
    }
}
