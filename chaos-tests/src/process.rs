//! Starts and terminates the processes of a cluster.
//!
//! PostgreSQL and the guardian outlive the agent intentionally, so it is not enough to end the processes that the tests
//! have started. A process belongs to a cluster if its working directory or one of its arguments is below the cluster's
//! directory, which has a random name. Only such processes get signals, and only by their pid.

use anyhow::{Context, Result, bail};
use nix::sched::{CloneFlags, setns};
use nix::sys::signal::{Signal, kill};
use nix::sys::wait::{Id, WaitPidFlag, WaitStatus, waitid, waitpid};
use nix::unistd::{Pid, User, setgid, setgroups, setsid, setuid};
use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsString;
use std::fs::{File, OpenOptions};
use std::io::Write;
use std::os::fd::{BorrowedFd, RawFd};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::sync::{Mutex, MutexGuard, Once, PoisonError};
use std::time::{Duration, Instant};

/// The polling interval of waits.
const POLL: Duration = Duration::from_millis(10);
/// How often the test program collects orphans that have ended.
const REAP: Duration = Duration::from_millis(50);
/// Time limit for stopping or ending processes. Only a process that hangs in the kernel takes longer.
const SWEEP_LIMIT: Duration = Duration::from_secs(15);

/// Length of the ticks in `/proc/PID/stat`; Linux has had 100 per second everywhere for decades.
const TICK_MS: u64 = 10;

/// Child processes for which [`Process`] itself waits.
static OWN: Mutex<BTreeSet<i32>> = Mutex::new(BTreeSet::new());

fn own() -> MutexGuard<'static, BTreeSet<i32>> {
    OWN.lock().unwrap_or_else(PoisonError::into_inner)
}

/// A program to start.
#[derive(Debug)]
pub struct Launch<'a> {
    /// Program.
    pub program: &'a Path,
    /// Its arguments.
    pub args: Vec<OsString>,
    /// Environment variables, in addition to a few that are always set.
    pub env: BTreeMap<String, String>,
    /// Working directory.
    pub cwd: &'a Path,
    /// Standard output and error are appended here.
    pub log: &'a Path,
    /// The user that runs it; `None` means the current user.
    pub user: Option<&'a User>,
    /// The network namespace in which it runs; `None` means the current one. The descriptor must stay open as long as
    /// processes are started.
    pub network: Option<RawFd>,
}

/// The `PATH` of what the tests start: the system's directories, after the one that `GARDEN_PGBACKREST` names.
pub fn search_path() -> String {
    let system = "/usr/local/bin:/usr/bin:/bin:/usr/sbin:/sbin";
    match std::env::var("GARDEN_PGBACKREST") {
        Ok(dir) if !dir.is_empty() => format!("{dir}:{system}"),
        Ok(_) | Err(_) => system.to_owned(),
    }
}

/// A running child process. It has a session of its own, so that Ctrl-C in the terminal does not end it.
#[derive(Debug)]
pub struct Process {
    child: Child,
    status: Option<ExitStatus>,
}

impl Process {
    /// Starts the program.
    ///
    /// # Errors
    /// When the log cannot be opened or the program cannot be executed.
    pub fn spawn(launch: &Launch) -> Result<Self> {
        adopt_orphans();
        let log = append(launch.log)?;
        let mut command = Command::new(launch.program);
        command
            .args(&launch.args)
            .current_dir(launch.cwd)
            .env_clear();
        command.env("PATH", search_path());
        command
            .env("LANG", "C.UTF-8")
            .env("LC_ALL", "C.UTF-8")
            .envs(&launch.env);
        command
            .stdin(Stdio::null())
            .stdout(log.try_clone().context("share the log")?)
            .stderr(log);
        let account = launch.user.map(|user| (user.uid, user.gid));
        let network = launch.network;
        // SAFETY: between fork and exec only system calls that are async-signal-safe are made, and
        // nothing is allocated.
        unsafe {
            command.pre_exec(move || {
                setsid()?;
                if let Some(fd) = network {
                    // SAFETY: the harness keeps the descriptor open.
                    setns(BorrowedFd::borrow_raw(fd), CloneFlags::CLONE_NEWNET)?;
                }
                if let Some((uid, gid)) = account {
                    setgroups(&[gid])?;
                    setgid(gid)?;
                    setuid(uid)?;
                }
                Ok(())
            });
        }
        // Keep the lock while the process is started. Otherwise the thread that collects orphans could take the status
        // of a child that ends at once.
        let mut own = own();
        let child = command.spawn();
        let child = child.with_context(|| format!("start {}", launch.program.display()))?;
        own.insert(child.id().cast_signed());
        drop(own);
        Ok(Self {
            child,
            status: None,
        })
    }

    /// Its pid.
    pub fn pid(&self) -> i32 {
        self.child.id().cast_signed()
    }

    /// The exit status, if it has ended.
    pub fn ended(&mut self) -> Option<ExitStatus> {
        if self.status.is_none() {
            self.status = self.child.try_wait().ok().flatten();
            if self.status.is_some() {
                own().remove(&self.pid());
            }
        }
        self.status
    }

    /// Sends a signal, unless the process has exited. After `SIGSTOP` the process is suspended when this returns.
    ///
    /// # Errors
    /// When the kernel refuses, or the process does not stop.
    pub fn signal(&mut self, signal: Signal) -> Result<()> {
        if self.ended().is_some() {
            return Ok(());
        }
        kill(Pid::from_raw(self.pid()), signal)
            .with_context(|| format!("send {signal} to {}", self.pid()))?;
        match signal {
            Signal::SIGSTOP => wait_stopped(self.pid()),
            _ => Ok(()),
        }
    }

    /// Waits until the process has exited.
    pub fn wait(&mut self, limit: Duration) -> Option<ExitStatus> {
        let until = Instant::now() + limit;
        while self.ended().is_none() && Instant::now() < until {
            std::thread::sleep(POLL);
        }
        self.status
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        // If it is still running, the thread that collects orphans takes its status later.
        own().remove(&self.pid());
    }
}

fn append(path: &Path) -> Result<File> {
    let file = OpenOptions::new().create(true).append(true).open(path);
    file.with_context(|| format!("open {}", path.display()))
}

/// Runs a command with this input until it ends. Unlike [`Command::output`], this makes sure that the thread that
/// collects orphans does not take its status.
///
/// # Errors
/// When it cannot be started, or ends with a non-zero status. The error contains its output.
pub fn tool(mut command: Command, input: &str) -> Result<Vec<u8>> {
    let what = format!("{command:?}");
    command
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped());
    let mut held = own();
    let mut child = command.spawn().with_context(|| format!("start {what}"))?;
    let pid = child.id().cast_signed();
    held.insert(pid);
    drop(held);
    let written = match child.stdin.take() {
        Some(mut stdin) => stdin.write_all(input.as_bytes()),
        None => Ok(()),
    };
    let output = child.wait_with_output();
    own().remove(&pid);
    let output = output.with_context(|| format!("wait for {what}"))?;
    if !output.status.success() {
        bail!("{what}: {}", String::from_utf8_lossy(&output.stderr));
    }
    written.with_context(|| format!("write to {what}"))?;
    Ok(output.stdout)
}

/// Makes this process the parent of orphans, and collects them when they end. In some containers the first process does
/// not do that. A postmaster that has ended would then stay as a zombie, and a new agent would think that it is still
/// running.
fn adopt_orphans() {
    static ONCE: Once = Once::new();
    ONCE.call_once(|| {
        // If this is not permitted, orphans go to the first process as usual.
        let _ = nix::sys::prctl::set_child_subreaper(true);
        std::thread::spawn(|| {
            loop {
                std::thread::sleep(REAP);
                // Reading all of `/proc` is expensive, so first check whether any child has exited.
                let peek = WaitPidFlag::WEXITED | WaitPidFlag::WNOHANG | WaitPidFlag::WNOWAIT;
                if waitid(Id::All, peek) == Ok(WaitStatus::StillAlive) {
                    continue;
                }
                let own = own();
                for (pid, _) in zombies_of(std::process::id().cast_signed()) {
                    // A child in this session was started as a plain command, whose caller waits for its status.
                    let is_plain =
                        nix::unistd::getsid(Some(Pid::from_raw(pid))) == nix::unistd::getsid(None);
                    if !own.contains(&pid) && !is_plain {
                        // Another thread may have collected it already, and then there is nothing to do.
                        let _ = waitpid(Pid::from_raw(pid), Some(WaitPidFlag::WNOHANG));
                    }
                }
            }
        });
    });
}

/// Runs a control tool (`gardenctl`, `patronictl`) until it ends.
///
/// # Errors
/// When it cannot be started or does not end within `limit`.
pub fn run(launch: &Launch, limit: Duration) -> Result<(ExitStatus, String)> {
    let mut process = Process::spawn(launch)?;
    let status = process.wait(limit);
    if status.is_none() {
        process.signal(Signal::SIGKILL)?;
        process.wait(limit);
    }
    let text = std::fs::read(launch.log).unwrap_or_default();
    let text = String::from_utf8_lossy(&text).into_owned();
    let status = status.with_context(|| {
        format!(
            "{} did not end within {limit:?}: {text}",
            launch.program.display()
        )
    })?;
    Ok((status, text))
}

/// `(pid, state)` of zombies whose parent is `parent`.
fn zombies_of(parent: i32) -> Vec<(i32, char)> {
    let all = all_pids()
        .into_iter()
        .filter_map(|pid| Some((pid, stat(pid)?)));
    let zombies = all.filter(|(_, (state, ppid))| *state == 'Z' && *ppid == parent);
    zombies.map(|(pid, (state, _))| (pid, state)).collect()
}

fn all_pids() -> Vec<i32> {
    let entries = std::fs::read_dir("/proc").into_iter().flatten().flatten();
    entries
        .filter_map(|entry| entry.file_name().to_str()?.parse().ok())
        .collect()
}

/// The state and the parent of a process, from `/proc/PID/stat`. The process name in it may contain any character, so
/// we read only what follows its closing bracket.
pub fn stat(pid: i32) -> Option<(char, i32)> {
    let text = std::fs::read_to_string(format!("/proc/{pid}/stat")).ok()?;
    let mut fields = text.get(text.rfind(')')? + 1..)?.split_whitespace();
    Some((fields.next()?.chars().next()?, fields.next()?.parse().ok()?))
}

/// Whether the process exists and is not a zombie.
pub fn alive(pid: i32) -> bool {
    stat(pid).is_some_and(|(state, _)| state != 'Z')
}

/// Waits until a process is suspended or has exited. One thread gets `SIGSTOP`, and the others continue working until
/// that one has had a processor.
///
/// # Errors
/// When it still runs after some seconds.
pub fn wait_stopped(pid: i32) -> Result<()> {
    let until = Instant::now() + SWEEP_LIMIT;
    while stat(pid).is_some_and(|(state, _)| !matches!(state, 'T' | 'Z')) {
        if Instant::now() > until {
            bail!("process {pid} did not stop");
        }
        std::thread::sleep(Duration::from_millis(1));
    }
    Ok(())
}

/// CPU time that a process, its threads and its reaped children have used, user and system.
pub fn cpu_time(pid: i32) -> Option<Duration> {
    let text = std::fs::read_to_string(format!("/proc/{pid}/stat")).ok()?;
    // `utime`, `stime`, `cutime` and `cstime` are the fields 14 to 17. The first field after the name is the third one.
    let fields = text
        .get(text.rfind(')')? + 1..)?
        .split_whitespace()
        .skip(11);
    let ticks: u64 = fields
        .take(4)
        .map(|field| field.parse::<u64>().ok())
        .sum::<Option<_>>()?;
    Some(Duration::from_millis(ticks * TICK_MS))
}

/// Resident memory of a process in MiB.
pub fn resident_mib(pid: i32) -> Option<f64> {
    status_mib(pid, "VmRSS:")
}

/// The most resident memory that a process has had, in MiB.
pub fn peak_mib(pid: i32) -> Option<f64> {
    status_mib(pid, "VmHWM:")
}

fn status_mib(pid: i32, field: &str) -> Option<f64> {
    let text = std::fs::read_to_string(format!("/proc/{pid}/status")).ok()?;
    let line = text.lines().find_map(|line| line.strip_prefix(field))?;
    let kib: u32 = line.trim().strip_suffix("kB")?.trim().parse().ok()?;
    Some(f64::from(kib) / 1024.0)
}

/// Arguments of a process.
pub fn arguments(pid: i32) -> Vec<String> {
    let text = std::fs::read(format!("/proc/{pid}/cmdline")).unwrap_or_default();
    let words = text
        .split(|byte| *byte == 0)
        .filter(|word| !word.is_empty());
    words
        .map(|word| String::from_utf8_lossy(word).into_owned())
        .collect()
}

/// All running processes that belong to this directory, except for this process.
pub fn below(dir: &Path) -> Vec<i32> {
    let me = std::process::id().cast_signed();
    let all = all_pids().into_iter();
    all.filter(|pid| *pid != me && belongs(*pid, dir) && alive(*pid))
        .collect()
}

fn belongs(pid: i32, dir: &Path) -> bool {
    let cwd: PathBuf = std::fs::read_link(format!("/proc/{pid}/cwd")).unwrap_or_default();
    if cwd.starts_with(dir) {
        return true;
    }
    let mut needle = dir.as_os_str().as_bytes().to_vec();
    needle.push(b'/');
    let cmdline = std::fs::read(format!("/proc/{pid}/cmdline")).unwrap_or_default();
    cmdline.windows(needle.len()).any(|window| window == needle)
}

/// Kills all processes that belong to this directory, and returns those that did not end.
pub fn sweep(dir: &Path) -> Vec<i32> {
    let until = Instant::now() + SWEEP_LIMIT;
    loop {
        let left = below(dir);
        if left.is_empty() || Instant::now() > until {
            return left;
        }
        for pid in left {
            // An error means that the process has exited already.
            let _ = kill(Pid::from_raw(pid), Signal::SIGKILL);
        }
        std::thread::sleep(POLL);
    }
}

/// Like [`sweep`], but first lets each postmaster remove its shared memory, which would outlast a kill.
pub fn tear_down(dir: &Path) -> Vec<i32> {
    // Enough for an immediate shutdown. A server that a test has left suspended is killed afterwards.
    const QUIT_LIMIT: Duration = Duration::from_secs(2);
    let is_postmaster = |pid: &i32| {
        let file = std::fs::read_to_string(format!("/proc/{pid}/cwd/postmaster.pid"));
        file.is_ok_and(|text| text.lines().next() == Some(&pid.to_string()))
    };
    let all = below(dir);
    // An agent would start its server again. An error means that the process has exited already.
    for pid in &all {
        if arguments(*pid).iter().any(|word| word.ends_with(".yml")) {
            let _ = kill(Pid::from_raw(*pid), Signal::SIGSTOP);
        }
    }
    let postmasters: Vec<i32> = all.into_iter().filter(is_postmaster).collect();
    for pid in &postmasters {
        let _ = kill(Pid::from_raw(*pid), Signal::SIGQUIT);
    }
    let until = Instant::now() + QUIT_LIMIT;
    while postmasters.iter().any(|pid| alive(*pid)) && Instant::now() < until {
        std::thread::sleep(POLL);
    }
    sweep(dir)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_reaper_leaves_the_status_of_a_plain_command_to_its_caller() {
        adopt_orphans();
        let mut child = Command::new("true").spawn().expect("started");
        std::thread::sleep(REAP * 5);
        assert!(child.wait().expect("a status").success());
    }
}
