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

/// The jobs name their own program in `restore_command`, and here that is the test program. So before the test harness
/// reads its arguments, such a call goes to the real agent.
#[used]
#[unsafe(link_section = ".init_array")]
static PASS_ON: extern "C" fn() = pass_on_fetch_wal;

extern "C" fn pass_on_fetch_wal() {
    use std::os::unix::process::CommandExt;
    let arguments = Vec::from_iter(std::env::args_os().skip(1));
    if arguments.first().is_some_and(|first| first == "fetch-wal") {
        let mut agent = Command::new(env!("CARGO_BIN_EXE_garden-agent"));
        let error = agent.args(arguments).exec();
        panic!("cannot run the agent: {error}");
    }
}
