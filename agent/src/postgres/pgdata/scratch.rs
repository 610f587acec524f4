//! Files for tests.

use std::fs;
use tempfile::TempDir;

/// Creates the file `name` below `dir`, with its parent directories.
pub fn touch(dir: &TempDir, name: &str) {
    let path = dir.path().join(name);
    fs::create_dir_all(path.parent().expect("has a parent")).expect("create");
    fs::write(path, "x").expect("write");
}
