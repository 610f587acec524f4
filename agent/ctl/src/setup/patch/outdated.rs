//! How `doctor` learns of outdated processes. The agent runs as `postgres`, and may not inspect etcd or HAProxy. So
//! `garden-follow`, which runs as root, writes a file, and the agent reports its content.

use super::units;
use crate::error::{CtlResult, chain};
use crate::setup::files::{self, Access};
use garden_report::rest::host::Outdated;
use nix::errno::Errno;
use nix::sys::signal::kill;
use nix::unistd::Pid;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;

/// The unit's `RuntimeDirectory`. systemd removes it with the follower, so the file is never stale.
pub const DIR: &str = "/run/garden-follow";

const FILE: &str = "/run/garden-follow/outdated.json";

/// An outdated unit in the file.
#[derive(Debug, Serialize, Deserialize)]
struct Entry {
    unit: String,
    files: BTreeSet<String>,
    pids: Vec<i32>,
    /// When it was first seen, in seconds since 1970.
    since: i64,
}

/// The outdated units, or why they are unknown.
type Content = Result<Vec<Entry>, String>;

fn stored() -> Option<Content> {
    match files::read_if_there(FILE) {
        Ok(text) => Some(serde_json::from_str(&text?).unwrap_or_else(|err| Err(err.to_string()))),
        Err(err) => Some(Err(chain(&err))),
    }
}

/// Inspects the processes, and writes the file. It blocks.
pub fn record() -> CtlResult<()> {
    let known = stored().and_then(Result::ok).unwrap_or_default();
    let entry = |unit: units::Unit| {
        let earlier = known.iter().find(|entry| entry.unit == unit.name);
        let earlier = earlier.filter(|entry| entry.pids.iter().any(|pid| unit.pids.contains(pid)));
        (!unit.pids.is_empty()).then(|| Entry {
            since: earlier.map_or(jiff::Timestamp::now().as_second(), |entry| entry.since),
            unit: unit.name,
            files: unit.files,
            pids: unit.pids,
        })
    };
    let content: Content = match units::read() {
        Ok(units) => Ok(units.into_iter().filter_map(entry).collect()),
        Err(err) => Err(chain(&err)),
    };
    files::write(FILE, serde_json::json!(content).to_string(), Access::PUBLIC)
}

/// The outdated units of this host, or why they are unknown; `None` if no follower runs. A unit that was restarted
/// since the last inspection is left out.
pub fn outdated_units() -> Option<Result<Vec<Outdated>, String>> {
    let runs = |pid: &i32| kill(Pid::from_raw(*pid), None) != Err(Errno::ESRCH);
    let now = jiff::Timestamp::now().as_second();
    let current = |entry: Entry| {
        entry.pids.iter().any(runs).then(|| Outdated {
            unit: entry.unit,
            files: entry.files.into_iter().collect(),
            seconds: now.saturating_sub(entry.since).try_into().unwrap_or(0),
        })
    };
    Some(stored()?.map(|entries| entries.into_iter().filter_map(current).collect()))
}
