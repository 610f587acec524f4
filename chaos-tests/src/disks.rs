//! Small file systems for the data directories, so that one of them can be full or hang without disturbing the machine.
//! Each one is stored in a file.
//!
//! The test program first enters a mount namespace of its own. So nobody else sees these file systems, and they
//! disappear with the last process.

use crate::process::tool;
use crate::throttle::SlowDevice;
use anyhow::{Context, Result, ensure};
use nix::errno::Errno;
use nix::sched::{CloneFlags, unshare};
use std::os::fd::AsRawFd;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

/// The size, which is enough for the data and for all WAL that is kept.
const MEGABYTES: u64 = 4096;

/// The size of a slow disk, which also holds the large database of the benchmark. The files are sparse.
const SLOW_MEGABYTES: u64 = 16_384;

/// The request `FS_IOC_SHUTDOWN`, and its flag that keeps the file system from flushing its data or its journal.
const SHUTDOWN: u32 = 0x8004_587D;
const NO_LOG_FLUSH: u32 = 2;

/// The major number of loop devices.
const LOOP_MAJOR: u64 = 7;

/// Time limit for killed processes to release their files.
const UNMOUNT_LIMIT: Duration = Duration::from_secs(30);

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
    image(at, MEGABYTES)?;
    mount(at, None)
}

/// Mounts the file system that was made for this directory. `slow_device` is the device of [`make_slow`], if any.
///
/// # Errors
/// When the kernel refuses.
pub fn mount(at: &Path, slow_device: Option<&Path>) -> Result<()> {
    if let Some(device) = slow_device {
        return run("mount", &[device.as_ref(), at.as_ref()]);
    }
    let image = at.with_extension("img");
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
    mount(at, Some(&device.path))?;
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

/// Unmounts the file system as soon as no process uses it.
///
/// # Errors
/// When it stays in use.
pub fn unmount(at: &Path) -> Result<()> {
    let end = Instant::now() + UNMOUNT_LIMIT;
    loop {
        match run("umount", &[at.as_ref()]) {
            Err(_) if Instant::now() < end => std::thread::sleep(crate::wait::POLL),
            result => return result,
        }
    }
}

/// Discards all writes that are only in the kernel's cache, and mounts the file system again.
pub(crate) fn lose_unsynced(at: &Path, slow_device: Option<&Path>) -> Result<()> {
    let root = std::fs::File::open(at).with_context(|| format!("open {}", at.display()))?;
    let device = root.metadata()?.dev();
    // On a directory that is not mounted, the request would shut down a file system of the machine.
    let is_mounted = device != at.with_extension("img").metadata()?.dev();
    ensure!(
        is_mounted && nix::sys::stat::major(device) == LOOP_MAJOR,
        "no disk of this cluster is mounted on {}",
        at.display()
    );
    // SAFETY: the descriptor is open, and this request only reads one `u32`.
    let status = unsafe { nix::libc::ioctl(root.as_raw_fd(), SHUTDOWN as _, &NO_LOG_FLUSH) };
    Errno::result(status).context("shut down a file system")?;
    drop(root);
    unmount(at)?;
    mount(at, slow_device)
}

/// Copies the frozen file system, for [`revert`].
pub(crate) fn snapshot(at: &Path) -> Result<()> {
    freeze(at)?;
    let copied = copy(&at.with_extension("img"), &at.with_extension("snapshot"));
    thaw(at).and(copied)
}

/// Replaces the contents of the file system with its last [`snapshot`].
pub(crate) fn revert(at: &Path, slow_device: Option<&Path>) -> Result<()> {
    let snapshot = at.with_extension("snapshot");
    unmount(at)?;
    // The image is overwritten and not renamed, because a slow device keeps it open.
    let copied = copy(&snapshot, &at.with_extension("img"));
    mount(at, slow_device).and(copied)?;
    std::fs::remove_file(snapshot).context("remove a snapshot")
}

fn copy(from: &Path, to: &Path) -> Result<()> {
    run(
        "cp",
        &["--sparse=always".as_ref(), from.as_ref(), to.as_ref()],
    )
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
