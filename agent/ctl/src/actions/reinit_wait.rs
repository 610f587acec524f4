//! `reinit --wait`: waits for the clones, and reports their progress and their failures.

use crate::access::progress::Progress;
use crate::access::requests;
use crate::access::session::Session;
use crate::actions::select::Chosen;
use crate::error::{CtlResult, says};
use crate::output::console;
use crate::say;
use garden_report::rest::MemberReport;
use hyper::Method;
use proto::dcs::PgState;
use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

/// The shortest and the longest interval between two status requests. In between, it is a fiftieth of the time so far.
const POLL: (Duration, Duration) = (Duration::from_millis(50), Duration::from_secs(1));

/// For this long after the request, a member that has not been seen busy may still run with its old data.
const MAY_BE_OLD: Duration = Duration::from_secs(2);

/// A clone that has not begun after this time is considered failed.
const IDLE_LIMIT: Duration = Duration::from_secs(30);

/// Without a terminal, the progress is printed at this interval.
const PRINT_EVERY: Duration = Duration::from_secs(10);

/// Waits until each member runs with its new data.
pub async fn wait_for_copies(session: &Session, mut waiting: Vec<Chosen<'_>>) -> CtlResult<()> {
    let progress = Progress::start(String::from("copying"));
    let began = Instant::now();
    let (mut last_busy, mut printed) = (began, began);
    let (mut seen_busy, mut failures) = (BTreeSet::new(), BTreeMap::new());
    while !waiting.is_empty() {
        tokio::time::sleep((began.elapsed() / 50).clamp(POLL.0, POLL.1)).await;
        let prints = !progress.is_shown() && printed.elapsed() >= PRINT_EVERY;
        if prints {
            printed = Instant::now();
        }
        let (mut still, mut states) = (Vec::new(), Vec::new());
        for (name, record) in waiting {
            let is_current = seen_busy.contains(name) || began.elapsed() >= MAY_BE_OLD;
            // Patroni responds to this path with its status document.
            let answer = session.demand(name, record, Method::GET, "garden", None);
            let answer = answer.await.inspect_err(|_| progress.clear())?;
            let document = requests::report(&answer).unwrap_or_default();
            let copy = copy_of(&document);
            if let Some(failure) =
                failed_attempt(&document).filter(|_| !matches!(copy, Copy::Done | Copy::Failed(_)))
                && failures.insert(name, failure.clone()).as_ref() != Some(&failure)
            {
                progress.clear();
                console::note(&format!("{name}: {failure}"));
            }
            if let Some(copying) = &document.progress
                && copying.failure.is_none()
                && prints
            {
                console::note(&format!("{name}: {copying}"));
            }
            match copy {
                Copy::Busy => {
                    seen_busy.insert(name);
                    last_busy = Instant::now();
                }
                _ if !is_current => {}
                Copy::Done => {
                    progress.clear();
                    say!("Reinitialize is completed on: {name}");
                    continue;
                }
                Copy::Idle(_) if last_busy.elapsed() < IDLE_LIMIT => {}
                Copy::Idle(why) | Copy::Failed(why) => {
                    progress.clear();
                    return says(
                        format!("reinitialize has not completed on {name}: {why}"),
                        format!("`gardenctl explain {name}` and the log of its agent say why"),
                    );
                }
            }
            still.push((name, record));
            states.push((name.to_string(), document));
        }
        progress.show_members(&states);
        waiting = still;
    }
    progress.clear();
    Ok(())
}

/// The state of a reinitialization.
#[derive(Debug, PartialEq, Eq)]
enum Copy {
    /// PostgreSQL runs, and the agent has nothing else to do.
    Done,
    /// The agent is running a job.
    Busy,
    /// The clone has failed, and PostgreSQL runs with its old data. The agent does not try again.
    Failed(String),
    /// PostgreSQL is not running, and the agent may try again. The text describes the state.
    Idle(String),
}

/// Why the last attempt has failed, even if the next attempt has already begun.
fn failed_attempt(document: &MemberReport) -> Option<String> {
    let copying = document.progress.as_ref()?;
    match copying.failure {
        Some(_) => Some(copying.to_string()),
        None => Some(format!(
            "trying again; before that, {}",
            document.failure.as_deref()?
        )),
    }
}

fn copy_of(document: &MemberReport) -> Copy {
    let state = document.state.as_deref().unwrap_or("unknown");
    if document.job.as_deref().is_some() || state == PgState::CreatingReplica.as_str() {
        Copy::Busy
    } else if state == PgState::Running.as_str() {
        let failed = document
            .progress
            .as_ref()
            .filter(|copying| copying.failure.is_some());
        failed.map_or(Copy::Done, |failed| Copy::Failed(failed.to_string()))
    } else {
        Copy::Idle(format!("its PostgreSQL is {state}"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn a_failed_clone_is_not_complete_although_postgres_runs() {
        let failed = json!({"kind": "clone", "done_bytes": 0, "failure": "refused"});
        let document = json!({"state": "running", "progress": failed});
        assert_eq!(
            copy_of(&MemberReport::parse(&document)),
            Copy::Failed("clone failed: refused".into())
        );
        let again = json!({"progress": {"kind": "clone", "done_bytes": 0}, "failure": "reinitialize failed: refused"});
        assert_eq!(
            failed_attempt(&MemberReport::parse(&again)).as_deref(),
            Some("trying again; before that, reinitialize failed: refused")
        );
    }

    #[test]
    fn a_clone_is_complete_when_postgres_runs_and_the_agent_is_idle() {
        let copy = |document| copy_of(&MemberReport::parse(&document));
        let old = json!({"state": "running", "job": "reinitialize"});
        assert_eq!(copy(old), Copy::Busy, "with the old data");
        assert_eq!(copy(json!({"state": "creating replica"})), Copy::Busy);
        assert_eq!(copy(json!({"state": "running"})), Copy::Done);
        let stopped = Copy::Idle(String::from("its PostgreSQL is stopped"));
        assert_eq!(copy(json!({"state": "stopped"})), stopped);
    }
}
