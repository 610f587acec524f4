//! Finds the processes of a server in `/proc`.

use garden_guardian::proc::{self, Process};

/// The children of a process; none if `/proc` cannot be read.
pub(crate) fn of(parent: i32) -> Vec<Process> {
    let mut all = Vec::new();
    let read = proc::all(&mut all).is_ok();
    all.retain(|process| read && process.parent == parent);
    all
}

/// The postmaster's child with the pid `shown` in PostgreSQL's views. With `garden.pid_namespace`, the agent sees a
/// different pid.
pub(crate) fn find(postmaster: i32, shown: i32) -> Option<Process> {
    let inner = |child: &Process| status(child.pid, "NSpid:").unwrap_or(child.pid.into());
    of(postmaster)
        .into_iter()
        .find(|child| inner(child) == i64::from(shown))
}

/// The last number in the line `key` of `/proc/PID/status`.
pub(crate) fn status(pid: i32, key: &str) -> Option<i64> {
    number(pid, "status", key)
}

/// The number in the line `key` of `/proc/PID/io`.
pub(crate) fn io(pid: i32, key: &str) -> Option<i64> {
    number(pid, "io", key)
}

fn number(pid: i32, file: &str, key: &str) -> Option<i64> {
    let text = std::fs::read_to_string(format!("/proc/{pid}/{file}")).ok()?;
    let line = text.lines().find_map(|line| line.strip_prefix(key))?;
    line.split_whitespace().next_back()?.parse().ok()
}

/// The title or command line of a process; empty if it has exited.
pub(crate) fn title(pid: i32) -> String {
    let title = std::fs::read(format!("/proc/{pid}/cmdline")).unwrap_or_default();
    String::from_utf8_lossy(&title).replace('\0', " ")
}

/// Whether the process is in a sleep that a signal would interrupt; `None` if it has exited.
pub(crate) fn sleeps(process: &Process) -> Option<bool> {
    let now = Process::read(process.pid).filter(|now| now.start == process.start)?;
    Some(now.state == b'S')
}

/// The postmaster's child of this kind, such as `startup`.
pub(crate) fn titled(postmaster: i32, kind: &str) -> Option<Process> {
    of(postmaster)
        .into_iter()
        .find(|child| title(child.pid).contains(&format!(": {kind} ")))
}
