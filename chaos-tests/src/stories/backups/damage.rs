//! Changes files as a bad disk would.

use anyhow::{Context, Result};
use std::fs::OpenOptions;
use std::os::unix::fs::FileExt;
use std::path::Path;

/// Inverts 64 bytes at an offset.
pub(super) fn garble(file: &Path, offset: u64) -> Result<()> {
    let opened = OpenOptions::new().read(true).write(true).open(file);
    let opened = opened.with_context(|| format!("open {}", file.display()))?;
    let mut bytes = [0; 64];
    opened.read_exact_at(&mut bytes, offset)?;
    Ok(opened.write_all_at(&bytes.map(|byte| !byte), offset)?)
}

/// Removes the second half of a file.
pub(super) fn truncate(file: &Path) -> Result<()> {
    let opened = OpenOptions::new().write(true).open(file)?;
    Ok(opened.set_len(opened.metadata()?.len() / 2)?)
}
