//! Finds a point-in-time recovery that an operator has not finished. The agent's configuration has no recovery target,
//! so a start with it would replay the very WAL that the operator wants to leave out.

use super::conf_line::value_of;
use garden_client::disk::read_small;
use proto::core::seen::{Leftover, LeftoverKind};
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

/// The parameters that end a recovery before the end of the WAL.
const TARGETS: [&str; 5] = [
    "recovery_target",
    "recovery_target_lsn",
    "recovery_target_name",
    "recovery_target_time",
    "recovery_target_xid",
];

/// PostgreSQL's limit for nested includes.
const DEPTH_MAX: u32 = 10;

/// The last value of each target parameter.
type Targets = BTreeMap<&'static str, String>;

/// The unfinished recovery in the data directory `dir`, whose `postgresql.conf` is `main_file`. Does blocking I/O.
pub(super) fn pending(dir: &Path, main_file: &Path) -> Option<Leftover> {
    if !dir.join("recovery.signal").exists() {
        return None;
    }
    let mut targets = Targets::new();
    read_file(main_file, 0, &mut targets);
    read_file(&dir.join("postgresql.auto.conf"), 0, &mut targets);
    read_last_command_line(dir, &mut targets);
    let (name, value) = targets.into_iter().find(|(_, value)| !value.is_empty())?;
    let details = format!(
        "is unfinished ({name} = '{value}'). To finish it, stop the agent, start PostgreSQL with pg_ctl, run \
         SELECT pg_wal_replay_resume() if it pauses at the target, and start the agent after the promotion. To replay \
         all WAL instead, rename recovery.signal to standby.signal"
    );
    Some(LeftoverKind::Recovery.text(&details).into())
}

/// An unreadable file counts as empty, because PostgreSQL does not start with it either.
fn text_of(file: &Path) -> String {
    let bytes = read_small(file).ok().flatten().unwrap_or_default();
    String::from_utf8_lossy(&bytes).into_owned()
}

fn note(line: &str, targets: &mut Targets) {
    for name in TARGETS {
        if let Some(value) = value_of(name, line) {
            targets.insert(name, value.to_owned());
        }
    }
}

fn read_file(file: &Path, depth: u32, targets: &mut Targets) {
    let Some(parent) = file.parent().filter(|_| depth <= DEPTH_MAX) else {
        return;
    };
    for line in text_of(file).lines() {
        note(line, targets);
        for included in included_by(line, parent) {
            read_file(&included, depth + 1, targets);
        }
    }
}

/// The files that a line of a file in `parent` includes, in PostgreSQL's order.
fn included_by(line: &str, parent: &Path) -> Vec<PathBuf> {
    if let Some(name) = value_of("include", line).or_else(|| value_of("include_if_exists", line)) {
        return vec![parent.join(name)];
    }
    let Some(name) = value_of("include_dir", line) else {
        return Vec::new();
    };
    let mut files = Vec::new();
    for entry in std::fs::read_dir(parent.join(name))
        .into_iter()
        .flatten()
        .flatten()
    {
        let name = entry.file_name().to_string_lossy().into_owned();
        if name.ends_with(".conf") && !name.starts_with('.') {
            files.push(entry.path());
        }
    }
    files.sort();
    files
}

/// `postmaster.opts` has each argument in double quotes: `"--name=value"`, `"-cname=value"` or `"-c" "name=value"`.
fn read_last_command_line(dir: &Path, targets: &mut Targets) {
    for argument in text_of(&dir.join("postmaster.opts")).split('"') {
        let setting = argument.trim_start_matches("--").trim_start_matches("-c");
        if let Some((name, value)) = setting.split_once('=') {
            note(&format!("{} '{value}'", name.replace('-', "_")), targets);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_target_that_is_in_force_with_recovery_signal_counts() {
        for (signal, main, auto, is_pending) in [
            ("recovery", "Recovery_Target immediate # why", "", true),
            (
                "recovery",
                "recovery_target_xid = ''",
                "recovery_target_xid=7",
                true,
            ),
            (
                "recovery",
                "recovery_target_xid = 7",
                "recovery_target_xid = ''",
                false,
            ),
            (
                "recovery",
                "#recovery_target_xid = 7",
                "recovery_target_timeline = 2",
                false,
            ),
            ("recovery", "include 'postgresql.conf'", "", false),
            ("standby", "", "recovery_target_xid = 7", false),
        ] {
            let temp = tempfile::tempdir().expect("a temporary directory");
            let dir = temp.path();
            let write = |name: &str, text| std::fs::write(dir.join(name), text).expect("write");
            write(&format!("{signal}.signal"), "");
            write("postgresql.conf", main);
            write("postgresql.auto.conf", auto);
            let found = pending(dir, &dir.join("postgresql.conf"));
            assert_eq!(found.is_some(), is_pending, "{main}; {auto}");
        }
    }
}
