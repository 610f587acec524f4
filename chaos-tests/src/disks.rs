//! Small file systems for the data directories, so that one of them can be full or hang without disturbing the machine.
//! Each one is stored in a file.
//!
//! The test program first enters a mount namespace of its own. So nobody else sees these file systems, and they
//! disappear with the last process.

use crate::process::tool;
use crate::throttle::SlowDevice;
use anyhow::{Context, Result};
use nix::sched::{CloneFlags, unshare};
use std::path::{Path, PathBuf};
use std::process::Command;

/// The size, which is enough for the data and for all WAL that is kept.
const MEGABYTES: u64 = 4096;

/// The size of a slow disk, which also holds the large database of the benchmark. The files are sparse.
const SLOW_MEGABYTES: u64 = 16_384;

/// Moves this process into a mount namespace of its own. Must be called before any other thread is started.
///
/// # Errors
/// When the process is not root.
pub fn enter() -> Result<()> {
    unshare(CloneFlags::CLONE_NEWNS).context("make a mount namespace (needs root)")?;
    run("mount", &["--make-rprivate".as_ref(), "/".as_ref()]).context("make the mounts private")
}

/// Creates a file system and mounts it on this empty directory.
///
/// # Errors
/// When a tool fails, for example because there are no loop devices.
pub fn make(at: &Path) -> Result<()> {
    let image = image(at, MEGABYTES)?;
    run(
        "mount",
        &["-o".as_ref(), "loop".as_ref(), image.as_ref(), at.as_ref()],
    )
}

/// Like [`make`], on a slow device.
///
/// # Errors
/// When a tool fails, or the device cannot be throttled.
pub fn make_slow(at: &Path) -> Result<SlowDevice> {
    let device = SlowDevice::attach(&image(at, SLOW_MEGABYTES)?)?;
    run("mount", &[device.path.as_ref(), at.as_ref()])?;
    Ok(device)
}

/// Creates a file with an empty file system beside this directory.
fn image(at: &Path, megabytes: u64) -> Result<PathBuf> {
    let image = at.with_extension("img");
    let file = std::fs::File::create(&image);
    let file = file.with_context(|| format!("create {}", image.display()))?;
    file.set_len(megabytes << 20).context("size a disk")?;
    run("mkfs.ext4", &["-q".as_ref(), "-F".as_ref(), image.as_ref()])?;
    Ok(image)
}

/// Creates a file that leaves the servers this many free bytes, and returns its path. Nothing is written, so this is
/// fast on a slow disk, too.
///
/// # Errors
/// When the disk has less free space than that.
pub fn fill(at: &Path, free_bytes: u64) -> Result<PathBuf> {
    let space = nix::sys::statvfs::statvfs(at).context("read the free space")?;
    let size = (space.blocks_available() * space.fragment_size()).saturating_sub(free_bytes);
    let file = at.join("filler");
    run(
        "fallocate",
        &["-l".as_ref(), size.to_string().as_ref(), file.as_ref()],
    )?;
    Ok(file)
}

/// Unmounts the file system, even if a process still uses it.
pub fn remove(at: &Path) {
    // An error means that it is not mounted, so there is nothing to do.
    let _ = run("umount", &["-l".as_ref(), at.as_ref()]);
}

/// Makes all writes to the file system hang.
///
/// # Errors
/// When the kernel refuses.
pub fn freeze(at: &Path) -> Result<()> {
    run("fsfreeze", &["-f".as_ref(), at.as_ref()])
}

/// Lets the writes to the file system continue.
///
/// # Errors
/// When the kernel refuses.
pub fn thaw(at: &Path) -> Result<()> {
    run("fsfreeze", &["-u".as_ref(), at.as_ref()])
}

fn run(program: &str, args: &[&std::ffi::OsStr]) -> Result<()> {
    let mut command = Command::new(program);
    command.args(args);
    command.env("PATH", "/usr/sbin:/usr/bin:/sbin:/bin");
    tool(command, "").map(|_| ())
}
