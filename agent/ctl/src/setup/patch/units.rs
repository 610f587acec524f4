//! The state of our units, and which of them run a program or a library that an update has replaced.

use super::decide::Work;
use crate::error::CtlResult;
use crate::proxy::{FOLLOW_UNIT, HAPROXY_UNIT, PGBOUNCER_UNIT};
use crate::setup::files::{self, failed};
use crate::setup::host::systemd::{self, AGENT, ETCD};
use std::collections::BTreeSet;
use std::io;
use std::path::Path;

/// Our units, in the order in which they are restarted.
pub const UNITS: [(&str, Work); 5] = [
    (ETCD.name, Work::Etcd),
    (AGENT.name, Work::Agent),
    (HAPROXY_UNIT.name, Work::Haproxy),
    (PGBOUNCER_UNIT.name, Work::Pgbouncer),
    (FOLLOW_UNIT.name, Work::Follower),
];

/// Where programs put code that they generate, and delete it at once.
const TEMPORARY: [&str; 7] = [
    "/memfd:",
    "/dev/",
    "/SYSV",
    "/[",
    "/tmp/",
    "/var/tmp/",
    "/run/",
];

/// One of [`UNITS`].
#[derive(Clone, Debug, Default)]
pub struct Unit {
    /// Its name.
    pub name: String,
    /// It runs, or is being started or stopped.
    pub runs: bool,
    /// It runs, and systemd is not about to change that.
    pub is_steady: bool,
    /// It starts after a reboot.
    pub is_enabled: bool,
    /// The replaced files that it uses.
    pub files: BTreeSet<String>,
    /// The processes that use them.
    pub pids: Vec<i32>,
    group: String,
}

/// All our units. Only root can read the mappings of all their processes.
pub fn read() -> CtlResult<Vec<Unit>> {
    let properties = "--property=Id,ActiveState,UnitFileState,ControlGroup,Job";
    let mut arguments = vec!["show", properties];
    arguments.extend(UNITS.map(|(name, _)| name));
    let shown = systemd::demand("systemctl", &arguments)?;
    let mut units: Vec<Unit> = shown.split("\n\n").map(parse).collect();
    for process in files::entries("/proc")? {
        let name = process.file_name().and_then(|name| name.to_str());
        let Some(pid) = name.and_then(|name| name.parse::<i32>().ok()) else {
            continue;
        };
        let groups = of_process(&process, "cgroup")?;
        let Some(unit) = units.iter_mut().find(|unit| unit.has(&groups)) else {
            continue;
        };
        // The guardian outlives an upgrade of the agent by design, and its libraries are also PostgreSQL's.
        if of_process(&process, "cmdline")?.split('\0').nth(1) == Some("guardian") {
            continue;
        }
        let maps = of_process(&process, "maps")?;
        let found: Vec<&str> = maps.lines().filter_map(replaced).collect();
        unit.pids.extend((!found.is_empty()).then_some(pid));
        unit.files.extend(found.into_iter().map(str::to_owned));
    }
    Ok(units)
}

impl Unit {
    /// Whether this content of `/proc/PID/cgroup` names the unit's control group.
    fn has(&self, groups: &str) -> bool {
        let mut paths = groups.lines().filter_map(|line| line.splitn(3, ':').nth(2));
        paths.any(|path| path == self.group)
    }
}

fn parse(shown: &str) -> Unit {
    let value = |name: &str| {
        let mut pairs = shown.lines().filter_map(|line| line.split_once('='));
        pairs.find(|(key, _)| *key == name).unwrap_or_default().1
    };
    Unit {
        name: value("Id").to_owned(),
        runs: !matches!(value("ActiveState"), "inactive" | "failed"),
        is_steady: value("ActiveState") == "active" && value("Job").is_empty(),
        is_enabled: value("UnitFileState") == "enabled",
        group: value("ControlGroup").to_owned(),
        ..Unit::default()
    }
}

/// A file of a process. It is empty if the process has ended.
fn of_process(process: &Path, name: &str) -> CtlResult<String> {
    let path = process.join(name);
    let has_ended = |err: &io::Error| {
        err.kind() == io::ErrorKind::NotFound || err.raw_os_error() == Some(nix::libc::ESRCH)
    };
    match std::fs::read(&path) {
        Ok(bytes) => Ok(String::from_utf8_lossy(&bytes).into_owned()),
        // The kernel may also deny access to a process that is ending.
        Err(err) if has_ended(&err) || !process.exists() => Ok(String::new()),
        Err(err) => Err(failed("read", &path)(err)),
    }
}

/// The file in a line of `/proc/PID/maps`, if it contains code and was deleted or replaced.
fn replaced(line: &str) -> Option<&str> {
    let (fields, _) = line.split_once('/')?;
    let path = line.get(fields.len()..)?.strip_suffix(" (deleted)")?;
    let is_code = fields.split(' ').nth(1)?.contains('x');
    (is_code && !TEMPORARY.iter().any(|dir| path.starts_with(dir))).then_some(path)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_deleted_code_is_outdated() {
        for (access, path, counts) in [
            ("r-xp", "/usr/lib/libssl.so.3 (deleted)", true),
            ("r-xp", "/opt/my programs/postgres (deleted)", true),
            ("r-xp", "/usr/lib/libssl.so.3", false),
            ("r--p", "/usr/lib/locale/locale-archive (deleted)", false),
            ("rw-s", "/dev/zero (deleted)", false),
            ("r-xs", "/memfd:sljit (deleted)", false),
            ("r-xp", "[vdso]", false),
        ] {
            let line = format!("7f00-7f10 {access} 00000000 00:2a 1234      {path}");
            let expected = path.strip_suffix(" (deleted)").filter(|_| counts);
            assert_eq!(replaced(&line), expected, "{line}");
        }
    }

    #[test]
    fn a_unit_with_a_queued_restart_is_not_steady_and_a_stopped_one_has_no_process() {
        let unit = parse("Id=a\nActiveState=active\nJob=17\nControlGroup=/system.slice/a");
        assert!(unit.runs && !unit.is_steady && unit.has("0::/system.slice/a\n"));
        assert!(!unit.has("0::/system.slice/container.scope/system.slice/a\n"));
        let stopped = parse("Id=a\nActiveState=inactive\nJob=\nControlGroup=");
        assert!(!stopped.runs && !stopped.has("0::/\n"));
    }
}
