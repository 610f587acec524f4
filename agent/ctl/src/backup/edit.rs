//! After `edit-config` has set a repository, or a site was promoted: whether the members can use it, and what comes next.

use crate::access::cluster::Cluster;
use crate::access::session::Session;
use crate::error::{CtlResult, lists};
use crate::output::console::note;
use crate::prose;
use garden_backup::{Access, State};
use garden_report::findings::{self, Replies, Reply, Topic};
use garden_report::overview::Facts;
use serde_json::{Map, Value};
use std::time::{Duration, Instant};

/// The change is stored already, so a member or a repository that does not respond must not delay the command for long.
const LIMIT: Duration = Duration::from_secs(15);

const POLL: Duration = Duration::from_millis(300);

fn repository(document: &Map<String, Value>) -> Option<&str> {
    document
        .get("garden")?
        .pointer("/backup/repository")?
        .as_str()
}

/// Fails if a member cannot use a new repository, so that a script does not go on to switch archiving on.
pub async fn after_edit(
    session: &Session,
    cluster: &Cluster,
    before: &Map<String, Value>,
    after: &Map<String, Value>,
) -> CtlResult<()> {
    let Some(wanted) = repository(after).filter(|new| repository(before) != Some(*new)) else {
        return Ok(());
    };
    let has_it = |state: &State| {
        state
            .repository
            .as_deref()
            .is_some_and(|used| used.trim_end_matches('/') == wanted.trim_end_matches('/'))
    };
    let has_tried = |state: &State| {
        let has_claimed = state.access != Access::Unknown
            || !state.leads
            || cluster.config.standby_cluster.is_some();
        has_it(state) && (state.error.is_some() || (state.read_at.is_some() && has_claimed))
    };
    let is_pending = |reply: &Reply| match reply {
        Reply::State(state) => !has_tried(state),
        Reply::Unanswered(_) => true,
        Reply::Patroni | Reply::Older => false,
    };
    let began = Instant::now();
    let mut backups: Replies = session.backups(cluster).await;
    while backups.values().any(is_pending) && began.elapsed() < LIMIT {
        tokio::time::sleep(POLL).await;
        backups = session.backups(cluster).await;
    }
    for (name, reply) in backups.iter().filter(|(_, reply)| is_pending(reply)) {
        note(&match reply.state() {
            Some(state) if !has_it(state) => {
                format!("{name} does not use {wanted}. Its own file may override the setting")
            }
            _ => format!(
                "{name} has not confirmed yet that it can use {wanted}; `gardenctl doctor` will show that"
            ),
        });
    }
    backups.retain(|_, reply| !is_pending(reply));
    let led = cluster.leader().and_then(|name| backups.get(name)?.state());
    let writes = led.is_some_and(|state| state.access == Access::Writes);
    let found = Facts {
        backups,
        ..cluster.facts()
    }
    .backup_findings();
    advise(&found, writes)
}

fn advise(found: &[findings::Finding], writes: bool) -> CtlResult<()> {
    let about = |topic| found.iter().filter(move |finding| finding.topic == topic);
    if let Some(first) = about(Topic::Unusable).next() {
        let lines = about(Topic::Unusable).map(|finding| format!("  {}", finding.fact));
        let text = "the setting is stored, but there will be no backups until this is corrected:";
        return lists(text, lines.collect(), first.action.as_str());
    }
    for finding in [Topic::Reader, Topic::Off, Topic::Differs]
        .into_iter()
        .flat_map(about)
    {
        note(&finding.text());
    }
    let restart = match about(Topic::Restart).next() {
        Some(_) => "`gardenctl roll`, because archive_mode needs a restart. Then run ",
        None => "",
    };
    if writes && about(Topic::Off).next().is_none() {
        prose!(
            "Next, run {restart}`gardenctl backup verify`, which waits for the first backup and proves it."
        );
    }
    Ok(())
}

/// Says what the backups of a promoted site need. It never takes over by itself, because the other site may be alive.
pub async fn after_promotion(session: &Session, cluster: &Cluster) {
    let began = Instant::now();
    while began.elapsed() < LIMIT {
        let replies = session.backups(cluster).await;
        let mut states = replies
            .iter()
            .filter_map(|(name, reply)| Some((name, reply.state()?)));
        let Some((name, state)) =
            states.find(|(_, state)| state.leads && state.repository.is_some())
        else {
            return;
        };
        if let (Access::Reads { owner }, None) = (&state.access, &state.error) {
            return note(&format!(
                "the repository still belongs to the other site, named {owner}. This site makes no backups, and keeps its \
                 WAL on its own disks until you decide. If it replaces the other site, run `gardenctl backup take-over` \
                 now. After a rehearsal, run `gardenctl demote-cluster`"
            ));
        }
        if let Some(obstacle) = findings::obstacle(name, state) {
            return note(&obstacle.text());
        }
        if state.access == Access::Writes {
            return;
        }
        tokio::time::sleep(POLL).await;
    }
}
