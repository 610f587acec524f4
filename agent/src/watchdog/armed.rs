//! Remembers across restarts of the agent that it has armed a device. Opening one that is not armed is no way to find
//! out, because some cannot be stopped again.

use nix::unistd::geteuid;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

/// In memory, so that it ends with the boot like the device's timer, and no disk can stall the HA loop.
fn marker(device: &Path) -> PathBuf {
    let name = device.to_string_lossy().replace('/', "-");
    PathBuf::from(format!("/dev/shm/garden-armed{name}"))
}

pub(super) fn remember(device: &Path) {
    // The file may exist already. Without it, the device works as well, and is only not stopped after a crash.
    let _ = std::fs::File::create_new(marker(device));
}

pub(super) fn forget(device: &Path) {
    // An error means that it was not created.
    let _ = std::fs::remove_file(marker(device));
}

/// Whether an agent has opened the device since the boot, and has not closed it.
pub(super) fn is_remembered(device: &Path) -> bool {
    std::fs::symlink_metadata(marker(device)).is_ok_and(|file| file.uid() == geteuid().as_raw())
}
