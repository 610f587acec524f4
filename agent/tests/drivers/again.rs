//! Runs tests as the user `postgres`, because PostgreSQL refuses to run as root.

use std::process::Command;

/// The full name of the running test, taken from its thread. The name is verified, because rerunning the test program
/// with a wrong name would run no test and still pass.
pub fn this_test() -> String {
    let thread = std::thread::current();
    let name = thread.name().unwrap_or_default();
    let listed = Command::new(std::env::current_exe().expect("the path of this program"))
        .args([name, "--exact", "--list"])
        .output()
        .expect("list the tests");
    assert!(
        listed
            .stdout
            .starts_with(format!("{name}: test").as_bytes()),
        "the thread {name:?} is not that of a test"
    );
    name.to_owned()
}

/// If we are root, this starts the test program again as the user `postgres`, with only the running test. Returns
/// `true` if it did so and the test passed. Otherwise the caller runs the test itself.
pub fn done_as_postgres() -> bool {
    if !nix::unistd::geteuid().is_root() {
        return false;
    }
    let test = this_test();
    let status = Command::new("setpriv")
        .args([
            "--reuid=postgres",
            "--regid=postgres",
            "--init-groups",
            "--",
        ])
        .arg(std::env::current_exe().expect("the path of this program"))
        .args([&test, "--exact", "--nocapture"])
        .current_dir("/")
        .env("HOME", "/tmp")
        .status()
        .expect("setpriv");
    assert!(status.success(), "{test} failed as user postgres");
    true
}
