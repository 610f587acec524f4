//! What `join` checks about the repository: before it changes anything, and when the member runs.

use super::trial::Trial;
use crate::access::cluster::Cluster;
use crate::access::session::Session;
use crate::error::{CtlResult, says};
use crate::setup::bundle::Bundle;
use crate::setup::survey::{self, By};
use garden_backup::Access;
use garden_backup::contents::Contents;
use garden_client::etcd::EtcdClient;
use garden_report::findings::{self, Reply};
use proto::dcs::{Key, Snapshot};
use proto::ids::MemberName;
use serde_json::json;
use std::time::Duration;

/// Timeout of a read of etcd, which may lack a majority yet.
const LOOK_LIMIT: Duration = Duration::from_secs(2);

/// The cluster's keys, if an agent has created the cluster or is creating it.
pub async fn begun(client: &EtcdClient) -> Option<Snapshot> {
    let snapshot = client.read(LOOK_LIMIT).await.ok()?;
    let has_begun = snapshot.entries.contains_key(&Key::Initialize.to_string());
    has_begun.then_some(snapshot)
}

/// The repository from which the bundle restores, or else the one to which the cluster will write.
pub fn survey(bundle: &Bundle, trial: &Trial) -> CtlResult<(String, Result<Contents, String>)> {
    let config = trial.config(bundle);
    let order = &config["bootstrap"]["backup"];
    let source = order
        .get("from")
        .map(|from| json!({"repository": from, "stanza": order["stanza"]}));
    let sections = [
        &config["bootstrap"]["dcs"]["garden"]["backup"],
        &config["garden"]["backup"],
    ];
    let backup = survey::merged(sections.into_iter().chain(&source));
    Ok(match backup["repository"].as_str() {
        Some(place) => (
            place.to_owned(),
            survey::read(bundle.scope(), &backup, By::Postgres)?,
        ),
        None => (String::new(), Ok(Contents::default())),
    })
}

/// Fails unless a new cluster could write to its repository. One that runs already has written there itself.
pub async fn must_be_unused(bundle: &Bundle, trial: &Trial, client: &EtcdClient) -> CtlResult<()> {
    let (place, found) = survey(bundle, trial)?;
    // etcd is read afterwards, because the other hosts may create the cluster at this moment.
    if found.as_ref().is_ok_and(|it| !it.exists) || begun(client).await.is_some() {
        return Ok(());
    }
    let scope = bundle.scope();
    let text = match found {
        Ok(_) => format!(
            "{place} has the backups of a cluster {scope}, and this bundle would create an empty one"
        ),
        Err(why) => format!("{place} cannot be used for a new cluster {scope}: {why}"),
    };
    says(
        text,
        "nothing was changed. To bring an earlier cluster back from there, run `gardenctl init HOSTS --restore-from DIR` with \
         its kept directory. For a new cluster, run `init` with another --backup or --name",
    )
}

/// Why the running member cannot make backups after a failover, or the leader now.
pub async fn obstacle(session: &Session, cluster: &Cluster, bundle: &Bundle) -> Option<String> {
    let replies = session.backups(cluster).await;
    let me = MemberName::new(bundle.host.name.clone());
    // A later host may join a cluster that only reads, or whose leader runs Patroni.
    let leader = cluster.leader().filter(|_| bundle.is_first());
    let problem = |name: &MemberName| {
        let state = match replies.get(name) {
            Some(Reply::State(state)) => state,
            Some(Reply::Unanswered(why)) => {
                return Some(format!("{name} does not report the backups: {why}"));
            }
            _ => return Some(format!("{name} does not report the backups")),
        };
        let found = match Some(name) == leader && state.repository.is_some() {
            true => findings::obstacle(name, state),
            false => findings::unusable(name, state),
        };
        let place = state.repository.as_ref().filter(|_| bundle.is_first());
        let is_unconfirmed = place.filter(|_| state.access != Access::Writes);
        let unconfirmed = || {
            Some(format!(
                "{name} has not yet confirmed that the cluster writes to {}",
                is_unconfirmed?
            ))
        };
        found.map(|finding| finding.fact).or_else(unconfirmed)
    };
    leader.into_iter().chain([&me]).find_map(problem)
}
