//! `forget`.

use crate::access::cluster::Cluster;
use crate::access::session::Session;
use crate::access::turn::Turn;
use crate::args::Forget;
use crate::error::{CtlResult, declined, says};
use crate::output::console::confirm;
use crate::{proxy, say};
use garden_report::rest::cluster::host_and_port;
use proto::core::judge::failsafe;
use proto::dcs::{Compare, Key, Op, Txn};
use proto::ids::MemberName;

/// How many times the transaction is tried while the leader keeps changing the same keys.
const ATTEMPTS: usize = 3;

/// How many names `/forgotten` keeps. An HAProxy that has missed more keeps the older servers.
const FORGOTTEN_MAX: usize = 100;

/// Removes a permanently lost member from the cluster's list of members, and releases its replication slot.
pub async fn forget(session: &Session, args: Forget) -> CtlResult<()> {
    let scope = session.scope_or(args.cluster.as_deref())?;
    let cluster = session.cluster(scope, args.group).await?;
    let name = MemberName::new(args.member_name);
    // HAProxy may be the last one to know the member, for example after etcd was emptied.
    let allowed = match proxy::listed_host(name.as_str()) {
        Some(_) => failsafe::forget_if_known(&cluster.view, &name),
        None => failsafe::forget(&cluster.view, &name),
    };
    if let Err(why) = allowed {
        return refuse(&name, &why);
    }
    let question = format!("Is {name} permanently removed? Its replication slot will be dropped.");
    if !args.force.force && !confirm(&question)? {
        return declined("Aborting forget");
    }
    forget_member(cluster, &name).await?;
    say!("Success: {name} is no longer a member of cluster {scope}");
    Ok(())
}

/// Removes a member from the cluster, from each HAProxy and from `garden.poolers`, and ends its turn on patch day.
/// Can be repeated.
pub async fn forget_member(mut cluster: Cluster, name: &MemberName) -> CtlResult<()> {
    for _ in 0..ATTEMPTS {
        let mut txn = match failsafe::forget_if_known(&cluster.view, name) {
            Ok(txn) => txn,
            Err(why) => return refuse(name, &why),
        };
        let pooler = own_host(&cluster, name);
        let pooler = pooler.and_then(|host| proxy::without_pooler(&cluster.view, &host));
        let turn = Turn::read(&cluster).ok().flatten();
        let turn = turn.filter(|turn| turn.member == *name);
        let more = [pooler, turn.map(|turn| turn.release())];
        for more in more.into_iter().flatten().chain([stamped(&cluster, name)]) {
            txn.when.extend(more.when);
            txn.then.extend(more.then);
        }
        if cluster.commit(&txn).await? {
            return Ok(());
        }
        cluster = cluster.read_again().await?;
    }
    says(
        format!("Cannot forget {name}: the cluster keeps changing"),
        "nothing was changed; repeat the command",
    )
}

fn refuse(name: &MemberName, why: &str) -> CtlResult<()> {
    says(
        format!("Cannot forget {name}: {why}"),
        "nothing was changed; `gardenctl doctor` names the members that are missing",
    )
}

/// The member's host, unless another member runs there.
fn own_host(cluster: &Cluster, name: &MemberName) -> Option<String> {
    let host_of = |url: &str| Some(host_and_port(url)?.0);
    let listed = cluster.view.failsafe.as_ref();
    let listed = listed.and_then(|list| host_of(list.members.get(name)?));
    let host = listed.or_else(|| proxy::listed_host(name.as_str()))?;
    let others = cluster.contacts();
    let mut others = others.values().filter_map(|url| host_of(url));
    others.all(|other| other != host).then_some(host)
}

/// Adds the member to `/forgotten`. The stamp is the time, so that it also exceeds those that etcd has lost.
fn stamped(cluster: &Cluster, name: &MemberName) -> Txn {
    let mut all = cluster.view.forgotten.clone();
    let now = u64::try_from(jiff::Timestamp::now().as_second()).unwrap_or_default();
    let next = all.values().max().map_or(0, |last| last.saturating_add(1));
    all.insert(name.clone(), now.max(next));
    if all.len() > FORGOTTEN_MAX {
        let oldest = all.values().min().copied();
        all.retain(|_, stamp| Some(*stamp) != oldest);
    }
    let as_read = match cluster.snapshot.entries.get(&Key::Forgotten.to_string()) {
        Some(entry) => Compare::Unchanged(Key::Forgotten, entry.modified),
        None => Compare::Absent(Key::Forgotten),
    };
    let value = serde_json::json!(all).to_string();
    Txn::when(vec![as_read], vec![Op::put(Key::Forgotten, value)])
}
