//! The processes of HAProxy and PgBouncer. After a reload, HAProxy's sessions stay in an old worker, which runs no checks.

use super::running::send;
use crate::say;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use std::path::Path;

/// The parent of this process, if the process runs this program.
fn parent_of(program: &str, pid: Pid) -> Option<Pid> {
    let stat = std::fs::read_to_string(format!("/proc/{pid}/stat")).ok()?;
    let (_, fields) = stat.split_once(&format!(" ({program}) "))?;
    fields.split(' ').nth(1)?.parse().ok().map(Pid::from_raw)
}

/// The process in the file `pid` of this directory, if it runs this program.
fn main_process(program: &str, run_dir: &Path) -> Option<Pid> {
    let text = std::fs::read_to_string(run_dir.join("pid")).ok()?;
    let pid = Pid::from_raw(text.trim().parse().ok()?);
    parent_of(program, pid).map(|_| pid)
}

/// HAProxy's master process, if it runs.
pub(super) fn master(run_dir: &Path) -> Option<Pid> {
    main_process("haproxy", run_dir)
}

/// Makes PgBouncer read its files again, if it runs. Its directory is beside HAProxy's.
pub(super) fn reload_pgbouncer(run_dir: &Path) -> Result<(), String> {
    let pid = main_process("pgbouncer", &run_dir.with_file_name("garden-pgbouncer"));
    let sent = pid.map_or(Ok(()), |pid| kill(pid, Signal::SIGHUP));
    sent.map_err(|err| format!("PgBouncer cannot be reloaded: {err}"))
}

/// Makes HAProxy read its file again.
pub(super) fn reload(master: Pid) -> Result<(), String> {
    kill(master, Signal::SIGUSR2).map_err(|err| format!("HAProxy cannot be reloaded: {err}"))
}

/// Closes the sessions that old workers have with a former primary, as the checks do in the current worker.
#[derive(Debug, Default)]
pub(super) struct OldWorkers {
    /// The address of the last primary, and the workers that were old while it led.
    seen: Option<(String, Vec<Pid>)>,
}

impl OldWorkers {
    /// Notes the primary. If it is a new one, ends the workers that were old before.
    pub async fn note(&mut self, run_dir: &Path, primary: String) {
        let Some(master) = master(run_dir) else {
            return;
        };
        // Listed first, so that a reload in between cannot make the new worker look old.
        let pids = std::fs::read_dir("/proc").into_iter().flatten().flatten();
        let pids = pids.filter_map(|entry| entry.file_name().to_str()?.parse().ok());
        let mut workers: Vec<Pid> = pids.map(Pid::from_raw).collect();
        workers.retain(|pid| parent_of("haproxy", *pid) == Some(master));
        let info = send(&run_dir.join("admin"), "show info").await;
        let info = info.unwrap_or_default();
        let current = info.lines().find_map(|line| line.strip_prefix("Pid: "));
        let Some(current) = current.and_then(|pid| pid.parse::<i32>().ok()) else {
            return;
        };
        workers.retain(|pid| pid.as_raw() != current);
        let (former, old) = self.seen.take().unwrap_or_default();
        if former == primary || old.is_empty() {
            if workers.iter().any(|pid| !old.contains(pid)) {
                say!("The sessions from before HAProxy's reload stay until the primary changes");
            }
        } else {
            for pid in old.iter().filter(|pid| workers.contains(pid)) {
                // It may just have ended with its last session.
                let _ = kill(*pid, Signal::SIGTERM);
                say!("The primary has changed: closed the sessions of HAProxy's old process {pid}");
            }
        }
        self.seen = Some((primary, workers));
    }
}
