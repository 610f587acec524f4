//! `remove`.

use crate::access::session::Session;
use crate::args::{Format, Remove};
use crate::error::{CtlResult, says};
use crate::output::console::prompt;
use crate::output::terminal::Screen;
use crate::reports::members::{self, Layout};
use crate::sayn;
use proto::dcs::{Key, Snapshot};
use std::collections::BTreeSet;

/// The hint after a wrong confirmation.
const AGAIN: &str = "nothing was removed; repeat the command if you mean this cluster";

/// The sentence that the operator must type to confirm.
const SENTENCE: &str = "Yes I am aware";

/// Deletes the keys of the cluster, after up to three confirmations that no option can skip.
pub async fn remove(session: &Session, args: Remove) -> CtlResult<()> {
    let scope = args.cluster_name.as_str();
    let cluster = session.cluster(scope, args.group).await?;
    let others = Vec::from_iter(clusters_below(&cluster.snapshot)).join(", ");
    if !others.is_empty() {
        return says(
            format!("other clusters have their keys below {scope}: {others}"),
            "nothing was removed; to remove those clusters as well, remove each of them first, with its own configuration",
        );
    }
    let screen = match args.format {
        Format::Pretty => Screen::of_output(),
        _ => Screen::default(),
    };
    let layout = Layout::List(args.format);
    sayn!("{}", members::members(&cluster, layout.into(), screen));
    if prompt("Please confirm the cluster name to remove", None)? != scope {
        return says("Cluster names specified do not match", AGAIN);
    }
    let question = format!(
        "You are about to remove all information in DCS for {scope}, please type: \"{SENTENCE}\""
    );
    if prompt(&question, None)? != SENTENCE {
        return says(format!("You did not exactly type \"{SENTENCE}\""), AGAIN);
    }
    if let Some(leader) = cluster.leader() {
        let question =
            "This cluster currently is healthy. Please specify the leader name to continue";
        if prompt(question, None)? != leader.as_str() {
            return says(
                "You did not specify the current leader of the cluster",
                AGAIN,
            );
        }
    }
    cluster.delete_all().await
}

/// Other clusters whose keys lie below this cluster's prefix in etcd, and would be deleted with it.
fn clusters_below(snapshot: &Snapshot) -> BTreeSet<&str> {
    let paths = snapshot.entries.keys();
    paths
        .filter(|path| Key::parse(path).is_none())
        .filter_map(|path| path.rsplit_once('/'))
        .filter(|(_, key)| {
            matches!(
                Key::parse(key),
                Some(Key::Initialize | Key::Config | Key::Leader)
            )
        })
        .map(|(cluster, _)| cluster)
        .collect()
}
