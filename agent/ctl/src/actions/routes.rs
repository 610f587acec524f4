//! Keeps a switchover from choosing a member that an HAProxy would not find.

use crate::access::cluster::Cluster;
use crate::access::session::Session;
use crate::error::{CtlResult, says};
use crate::output::console;
use garden_report::overview::proxies::{self, ADVICE, WINDOW};
use proto::config::Tags;
use std::time::{Duration, Instant};

/// How long the checks may take to begin. By then, the leader has also forgotten a proxy that was stopped.
const LIMIT: Duration = WINDOW.saturating_add(Duration::from_secs(2));

const POLL: Duration = Duration::from_millis(500);

/// What would happen if the candidate led, or without a candidate any standby that may.
fn lack(cluster: &Cluster, candidate: Option<&str>) -> Option<String> {
    let facts = cluster.facts();
    let mut standbys = cluster.standbys().filter(|(name, record)| match candidate {
        None | Some("") => record.is_running() && !Tags(record.tags.clone()).nofailover(),
        Some(candidate) => name.as_str() == candidate,
    });
    standbys.find_map(|(name, _)| {
        let lack = proxies::lacking(&facts, name)?;
        Some(format!("if {name} led, {}", lack.effect))
    })
}

/// Waits until each proxy that checks the leader also checks the candidate, and fails if one does not.
pub async fn refuse_unrouted(
    session: &Session,
    cluster: &mut Cluster,
    candidate: Option<&str>,
) -> CtlResult<()> {
    let began = Instant::now();
    while let Some(text) = lack(cluster, candidate) {
        if began.elapsed() >= LIMIT {
            let advice = format!("nothing was changed. {ADVICE}. To switch over anyway, add --now");
            return says(text, advice);
        }
        tokio::time::sleep(POLL).await;
        session.refresh(cluster).await;
    }
    Ok(())
}

/// Only tells of such a proxy, because a failover must not wait.
pub fn warn_unrouted(cluster: &Cluster, candidate: &str) {
    if let Some(text) = lack(cluster, Some(candidate)) {
        console::note(&format!("{text}. {ADVICE}"));
    }
}
