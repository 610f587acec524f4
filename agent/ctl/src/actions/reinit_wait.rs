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
use std::collections::BTreeMap;
use std::time::Duration;

/// Interval between status requests to a member that is being reinitialized.
const REINIT_POLL: Duration = Duration::from_secs(2);

/// A clone that has not begun after this many requests is considered failed.
const REINIT_LOOKS: u32 = 15;

/// Without a terminal, the progress is printed once in this many requests.
const PRINT_EVERY: u32 = 5;

/// Waits until each member runs with its new data. The state alone is not sufficient: for a moment
/// after the request PostgreSQL still runs with the old data.
pub async fn wait_for_copies(session: &Session, mut waiting: Vec<Chosen<'_>>) -> CtlResult<()> {
    let progress = Progress::start(String::from("copying"));
    let (mut idle, mut round, mut failures) = (0, 0_u32, BTreeMap::new());
    while !waiting.is_empty() {
        let pause = tokio::time::sleep(REINIT_POLL);
        progress.during(session, &waiting, pause).await;
        let mut still = Vec::new();
        let mut busy = false;
        round = round.wrapping_add(1);
        for (name, record) in waiting {
            // Patroni responds to this path with its status document.
            let answer = session
                .demand(name, record, Method::GET, "garden", None)
                .await?;
            let document = requests::report(&answer).unwrap_or_default();
            let copy = copy_of(&document);
            if let Some(failure) =
                failed_attempt(&document).filter(|_| !matches!(copy, Copy::Done | Copy::Failed(_)))
                && failures.insert(name, failure.clone()).as_ref() != Some(&failure)
            {
                console::note(&format!("{name}: {failure}"));
            }
            if let Some(copying) = document
                .progress
                .as_ref()
                .filter(|copying| copying.failure.is_none())
                && !progress.is_shown()
                && round % PRINT_EVERY == 0
            {
                console::note(&format!("{name}: {copying}"));
            }
            match copy {
                Copy::Done => say!("Reinitialize is completed on: {name}"),
                Copy::Busy => {
                    busy = true;
                    still.push((name, record));
                }
                Copy::Idle(_) if idle < REINIT_LOOKS => still.push((name, record)),
                Copy::Idle(why) | Copy::Failed(why) => {
                    return says(
                        format!("reinitialize has not completed on {name}: {why}"),
                        format!("`gardenctl explain {name}` and the log of its agent say why"),
                    );
                }
            }
        }
        waiting = still;
        idle = if busy { 0 } else { idle + 1 };
    }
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
