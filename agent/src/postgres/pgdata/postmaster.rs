//! Finds the postmaster of a data directory, from `postmaster.pid` and `/proc`.

use garden_client::disk::read_small;
use garden_guardian::directory::DirectoryId;
use garden_guardian::proc::Process;
use std::ffi::OsStr;
use std::fs;
use std::io;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

/// The seconds by which the start times in `postmaster.pid` and `/proc` may differ.
const START_TIME_SLACK: u64 = 3;

/// `USER_HZ`, in which Linux shows times to programs; 100 on every platform that we build for.
const TICKS_PER_SECOND: u64 = 100;

/// What `postmaster.pid` says (PostgreSQL source, `miscadmin.h`, `LOCK_FILE_LINE_*`).
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PostmasterPid {
    /// Process id, positive.
    pub pid: i32,
    /// The file belongs to a single-user server, which writes its id as a negative number.
    pub single_user: bool,
    /// Data directory.
    pub data_dir: String,
    /// Start time in seconds since 1970.
    pub start_time: i64,
    /// Port.
    pub port: Option<u16>,
    /// First directory of `unix_socket_directories`.
    pub socket_dir: Option<String>,
    /// First listen address.
    pub listen_addr: Option<String>,
    /// `starting`, `stopping`, `ready`, `standby`.
    pub status: Option<String>,
}

/// Parses `postmaster.pid`; `None` when there is none, or it is empty: the postmaster creates the file
/// first and fills it afterwards.
pub fn read_postmaster_pid(dir: &Path) -> io::Result<Option<PostmasterPid>> {
    let text = read_small(&dir.join("postmaster.pid"))?;
    Ok(text.and_then(|text| parse_postmaster_pid(&String::from_utf8_lossy(&text))))
}

pub(crate) fn parse_postmaster_pid(text: &str) -> Option<PostmasterPid> {
    let mut lines = text.lines().map(str::trim);
    let pid: i32 = lines
        .next()?
        .parse()
        .ok()
        .filter(|pid| *pid != 0 && *pid != i32::MIN)?;
    let data_dir = lines.next().unwrap_or_default().to_owned();
    let start_time = lines.next().and_then(|t| t.parse().ok()).unwrap_or(0);
    let mut text_line = || lines.next().filter(|t| !t.is_empty()).map(str::to_owned);
    let port = text_line().and_then(|t| t.parse().ok());
    let socket_dir = text_line();
    let listen_addr = text_line();
    let _shared_memory_key = text_line();
    let status = text_line();
    Some(PostmasterPid {
        pid: pid.abs(),
        single_user: pid < 0,
        data_dir,
        start_time,
        port,
        socket_dir,
        listen_addr,
        status,
    })
}

/// Whether `postmaster.pid` has the status `starting`. Unlike a connection attempt, this check adds no line to
/// PostgreSQL's log.
pub fn is_starting(dir: &Path) -> bool {
    let file = read_postmaster_pid(dir).ok().flatten();
    file.is_some_and(|file| file.status.as_deref() == Some("starting"))
}

/// The process id of the postmaster that runs on this directory: the one that `postmaster.pid`
/// names, unless another process has reused that PID. A single-user server does not count.
pub fn running_postmaster(dir: &Path) -> Option<i32> {
    let file = read_postmaster_pid(dir).ok()??;
    (!file.single_user && is_postmaster(&file, dir)).then_some(file.pid)
}

fn is_postmaster(file: &PostmasterPid, dir: &Path) -> bool {
    let me = i32::try_from(std::process::id()).unwrap_or(0);
    let Some(stat) = Process::read(file.pid) else {
        return false;
    };
    let relative = file.pid == me || stat.parent == me || parent_of(me) == file.pid;
    if relative || !stat.is_alive() {
        return false;
    }
    // A copy of a running server's directory has that server's `postmaster.pid`.
    let proc_dir = PathBuf::from(format!("/proc/{}", file.pid));
    if let (Ok(used), Ok(named)) = (DirectoryId::of(&proc_dir.join("cwd")), DirectoryId::of(dir))
        && used != named
    {
        return false;
    }
    let start = boot_time().map(|boot| boot.saturating_add_unsigned(stat.start / TICKS_PER_SECOND));
    if start.is_some_and(|start| start.abs_diff(file.start_time) <= START_TIME_SLACK) {
        return true;
    }
    // The system time may have been changed since the start, so check the executable.
    let program = fs::read_link(proc_dir.join("exe")).ok();
    let program = program
        .as_deref()
        .and_then(Path::file_name)
        .map(|n| n.to_string_lossy());
    program.is_some_and(|name| {
        let name = name.trim_end_matches(" (deleted)");
        name == "postgres" || name == "postmaster"
    })
}

/// Whether a process exists and is no zombie.
pub fn is_alive(pid: i32) -> bool {
    Process::read(pid).is_some_and(|stat| stat.is_alive())
}

/// Finds the agent's child process that has this argument, and returns the PID of a child of that process.
pub(in crate::postgres) fn child_of_program(argument: &OsStr) -> Option<i32> {
    let me = i32::try_from(std::process::id()).ok()?;
    let entries = fs::read_dir("/proc").ok()?.flatten();
    let pids = entries.filter_map(|entry| entry.file_name().to_str()?.parse::<i32>().ok());
    let parents: Vec<(i32, i32)> = pids.map(|pid| (pid, parent_of(pid))).collect();
    let started_so = |pid: i32| {
        let words = fs::read(format!("/proc/{pid}/cmdline")).unwrap_or_default();
        words
            .split(|b| *b == 0)
            .any(|word| word == argument.as_bytes())
    };
    let ours = parents.iter().filter(|(_, parent)| *parent == me);
    let (program, _) = ours.copied().find(|(pid, _)| started_so(*pid))?;
    let child = parents.iter().find(|(_, parent)| *parent == program)?;
    Some(child.0)
}

fn parent_of(pid: i32) -> i32 {
    Process::read(pid).map_or(0, |process| process.parent)
}

/// Seconds since 1970 at which this machine booted.
fn boot_time() -> Option<i64> {
    let stat = fs::read_to_string("/proc/stat").ok()?;
    stat.lines()
        .find_map(|line| line.strip_prefix("btime "))?
        .trim()
        .parse()
        .ok()
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use std::os::unix::process::CommandExt;
    use std::time::Duration;

    #[test]
    fn postmaster_pid_is_parsed_while_it_is_still_growing() {
        let text =
            "4711\n/data/pg\n1700000000\n5432\n/run/postgresql\nlocalhost\n  1234 5\nready   \n";
        let full = parse_postmaster_pid(text).expect("complete");
        assert_eq!(full.port, Some(5432));
        assert_eq!(full.socket_dir.as_deref(), Some("/run/postgresql"));
        assert_eq!(full.status.as_deref(), Some("ready"));
        let started = parse_postmaster_pid("4711\n/data/pg\n1700000000\n").expect("first lines");
        assert_eq!((started.pid, started.port), (4711, None));
        assert!(
            parse_postmaster_pid("-9\n/d\n1\n")
                .expect("single user")
                .single_user
        );
        assert_eq!(parse_postmaster_pid(""), None);
        assert_eq!(parse_postmaster_pid("x"), None);
    }

    #[test]
    fn another_process_with_the_same_number_is_no_postmaster() {
        let dir = tempfile::tempdir().expect("a temporary directory");
        // Process 1 exists, started long ago, and is not PostgreSQL.
        fs::write(dir.path().join("postmaster.pid"), "1\n/x\n100\n").expect("write");
        assert_eq!(running_postmaster(dir.path()), None);
        let me = std::process::id();
        fs::write(
            dir.path().join("postmaster.pid"),
            format!("{me}\n/x\n100\n"),
        )
        .expect("write");
        assert_eq!(running_postmaster(dir.path()), None);
    }

    #[test]
    fn a_grandchild_process_is_found_by_an_argument_of_its_parent() {
        let argument = format!("--target-pgdata=/x/{}", std::process::id());
        assert_eq!(child_of_program(OsStr::new(&argument)), None);
        let mut waits = std::process::Command::new("/bin/sh")
            .args(["-c", "sleep 60 & wait", &argument])
            .process_group(0)
            .spawn()
            .expect("started");
        let until = std::time::Instant::now() + Duration::from_secs(20);
        let mut found = None;
        while found.is_none() && std::time::Instant::now() < until {
            found = child_of_program(OsStr::new(&argument));
        }
        let group = i32::try_from(waits.id()).expect("a pid");
        nix::sys::signal::killpg(nix::unistd::Pid::from_raw(group), nix::sys::signal::SIGKILL)
            .expect("ended");
        waits.wait().expect("its end");
        assert!(found.is_some());
    }

    proptest! {
        #[test]
        fn parsers_never_panic(text in "\\PC*") {
            let _ = parse_postmaster_pid(&text);
        }
    }
}
