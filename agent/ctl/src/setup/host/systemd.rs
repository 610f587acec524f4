//! Runs `systemctl` and other programs of the host.

use crate::error::{CtlResult, says};
use crate::proxy::Unit;
use crate::say;
use crate::setup::files::{self, Access};
use std::path::Path;
use std::process::{Command, Output, Stdio};

/// The directory of units that no package owns. Removing our package must leave etcd and the proxies running.
pub const UNITS: &str = "/etc/systemd/system";

/// How long a program may run. Stopping the agent takes longest, because of its checkpoints.
const RUN_LIMIT: &str = "20m";

/// The exit statuses with which `timeout` reports the limit, or that it could not run the program.
const NOT_RUN: std::ops::RangeInclusive<i32> = 124..=127;

/// The agent's unit.
pub const AGENT: Unit = Unit {
    name: "garden-agent.service",
    text: include_str!("../../../../../deploy/systemd/garden-agent.service"),
};

/// etcd's unit.
pub const ETCD: Unit = Unit {
    name: "garden-etcd.service",
    text: include_str!("../../../../../deploy/systemd/garden-etcd.service"),
};

/// Runs a program. Fails if it cannot be run or does not end, but not if it reports a failure.
pub fn run(program: &str, args: &[&str]) -> CtlResult<Output> {
    let mut command = Command::new("timeout");
    command
        .args(["--foreground", RUN_LIMIT, program])
        .args(args);
    let output = command.current_dir("/").stdin(Stdio::null()).output();
    let output = output.map_err(files::failed("run", Path::new(program)))?;
    match output.status.code() {
        Some(code) if !NOT_RUN.contains(&code) => Ok(output),
        _ => refused(program, args, &output),
    }
}

/// Runs a program that must succeed, and returns what it has printed.
pub fn demand(program: &str, args: &[&str]) -> CtlResult<String> {
    let output = run(program, args)?;
    match output.status.success() {
        true => Ok(String::from_utf8_lossy(&output.stdout).trim().to_owned()),
        false => refused(program, args, &output),
    }
}

fn refused<T>(program: &str, args: &[&str], output: &Output) -> CtlResult<T> {
    let said = String::from_utf8_lossy(&output.stderr).replace('\n', " ");
    says(
        format!(
            "`{program} {}` has failed ({}): {}",
            args.join(" "),
            output.status,
            said.trim()
        ),
        "remove the cause, and repeat the command",
    )
}

/// Runs `systemctl`, which must succeed.
pub fn systemctl(args: &[&str]) -> CtlResult<()> {
    demand("systemctl", args).map(drop)
}

/// A property of a unit. That of an unknown unit is empty or `inactive`.
pub fn property(unit: &str, name: &str) -> CtlResult<String> {
    demand("systemctl", &["show", "--value", "--property", name, unit])
}

/// Whether the unit runs, or is being started or stopped.
pub fn runs(unit: &str) -> CtlResult<bool> {
    Ok(!matches!(
        property(unit, "ActiveState")?.as_str(),
        "inactive" | "failed"
    ))
}

/// Whether the unit runs, or would after a reboot.
pub fn is_in_use(unit: &str) -> CtlResult<bool> {
    Ok(runs(unit)? || property(unit, "UnitFileState")?.starts_with("enabled"))
}

/// Fails if a unit is in use that would take the same data directory or port.
pub fn must_be_off(unit: &str, reason: &str) -> CtlResult<()> {
    match is_in_use(unit)? {
        true => says(
            format!("{unit} is enabled or runs, and {reason}"),
            format!(
                "if nothing needs it, run `systemctl disable --now {unit}`, and then this command again"
            ),
        ),
        false => Ok(()),
    }
}

/// Writes a unit's file.
pub fn put_unit(unit: Unit) -> CtlResult<()> {
    files::put(Path::new(UNITS).join(unit.name), unit.text, Access::PUBLIC)
}

/// Starts a unit without waiting, because a member of etcd is ready only when the others are.
pub fn start(unit: &str) -> CtlResult<()> {
    systemctl(&["start", "--no-block", unit])
}

/// Enables a unit, and starts it unless it runs.
pub fn enable_and_start(unit: &str) -> CtlResult<()> {
    systemctl(&["enable", "--quiet", unit])?;
    if !runs(unit)? {
        start(unit)?;
        say!("==> started {unit}");
    }
    Ok(())
}
