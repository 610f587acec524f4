//! The PostgreSQL and etcd programs under test. No test names a version, so that all tests run on every version.

use std::path::{Path, PathBuf};
use std::process::Command;

/// The directory of PostgreSQL's programs. Unless `GARDEN_POSTGRES` is set, Cargo's runner (`deploy/lib/isolate`) sets
/// it to the installed version.
pub fn postgres_dir() -> String {
    std::env::var("GARDEN_POSTGRES")
        .expect("install PostgreSQL, or set GARDEN_POSTGRES to the directory of its programs")
}

/// One of PostgreSQL's programs.
pub fn postgres_program(name: &str) -> PathBuf {
    Path::new(&postgres_dir()).join(name)
}

/// Creates a data directory, without waiting for the disk.
pub fn initdb(data: &Path, options: &[&str]) {
    let output = Command::new(postgres_program("initdb"))
        .args(options)
        .args(["--no-sync", "--pgdata"])
        .arg(data)
        .output()
        .expect("run initdb");
    let errors = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "initdb: {errors}");
}

/// The etcd server: `GARDEN_ETCD_BIN`, or the one in `PATH`.
pub fn etcd_program() -> PathBuf {
    std::env::var_os("GARDEN_ETCD_BIN").map_or_else(|| "etcd".into(), PathBuf::from)
}
