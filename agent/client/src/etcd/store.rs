//! Converts our reads and transactions to etcd requests, and etcd's responses to our types.

use super::endpoints::Endpoints;
use super::error::Fault;
use etcd_client::{
    Client, Compare as EtcdCompare, CompareOp, DeleteOptions, Error, GetOptions, GetResponse,
    KeyValue, PutOptions, ResponseHeader, SortOrder, SortTarget, TxnOp, TxnOpResponse, TxnResponse,
};
use proto::dcs::txn::TxnOutcome;
use proto::dcs::{Compare, Entry, Key, Keyspace, LeaseRef, Op, Snapshot, Txn};
use proto::ids::{LeaseId, Revision};
use proto::lease::ATTEMPT_LIMIT;
use proto::lease::reading::{Milestone, Reading};
use proto::lease::renewer::Request;
use proto::time::MonoTime;
use std::collections::BTreeMap;
use std::time::Duration;

/// A key below the cluster's prefix that never exists. An etcd server answers a transaction without writes from its own
/// memory, which may be stale. Deleting this key forces the transaction through a majority commit, but changes nothing
/// and triggers no watch.
const NEVER_WRITTEN: &str = ".never";

/// Converts a transaction to etcd's form. `session` is this member's etcd lease, which [`LeaseRef::Session`] refers to.
///
/// Each compare has the meaning that [`Snapshot::holds`] gives it. For etcd a missing key has revision 0 and lease 0,
/// so a condition on either value also requires that the key exists.
pub fn to_etcd(txn: &Txn, keyspace: &Keyspace, session: LeaseId) -> etcd_client::Txn {
    let when: Vec<EtcdCompare> = txn
        .when
        .iter()
        .flat_map(|compare| conditions(compare, keyspace))
        .collect();
    let mut then: Vec<TxnOp> = txn
        .then
        .iter()
        .map(|op| operation(op, keyspace, session))
        .collect();
    if then.is_empty() {
        then.push(commit_only(keyspace));
    }
    etcd_client::Txn::new().when(when).and_then(then)
}

fn conditions(compare: &Compare, keyspace: &Keyspace) -> Vec<EtcdCompare> {
    let present =
        |key: &Key| EtcdCompare::create_revision(keyspace.path(key), CompareOp::Greater, 0);
    match compare {
        Compare::Absent(key) => {
            vec![EtcdCompare::create_revision(
                keyspace.path(key),
                CompareOp::Equal,
                0,
            )]
        }
        Compare::Present(key) => vec![present(key)],
        Compare::Value(key, value) => {
            vec![EtcdCompare::value(
                keyspace.path(key),
                CompareOp::Equal,
                value.as_str(),
            )]
        }
        Compare::Unchanged(key, revision) => {
            let same = EtcdCompare::mod_revision(keyspace.path(key), CompareOp::Equal, revision.0);
            vec![present(key), same]
        }
        Compare::OnLease(key, lease) => {
            let same = EtcdCompare::lease(keyspace.path(key), CompareOp::Equal, lease.0);
            vec![present(key), same]
        }
    }
}

fn operation(op: &Op, keyspace: &Keyspace, session: LeaseId) -> TxnOp {
    match op {
        Op::Put { key, value, lease } => {
            let lease = match lease {
                LeaseRef::None => LeaseId(0),
                LeaseRef::Session => session,
                LeaseRef::Other(id) => *id,
            };
            let options = PutOptions::new().with_lease(lease.0);
            TxnOp::put(keyspace.path(key), value.as_str(), Some(options))
        }
        Op::Delete(key) => TxnOp::delete(keyspace.path(key), None),
    }
}

/// A no-op write that forces a transaction through a majority commit; see [`NEVER_WRITTEN`].
fn commit_only(keyspace: &Keyspace) -> TxnOp {
    TxnOp::delete(format!("{}{NEVER_WRITTEN}", keyspace.prefix()), None)
}

/// The transaction that moves `/leader` to this member's new etcd lease while the old lease still exists.
pub fn move_leader(keyspace: &Keyspace, from: LeaseId, to: LeaseId) -> etcd_client::Txn {
    let leader = keyspace.path(&Key::Leader);
    let options = PutOptions::new().with_lease(to.0).with_ignore_value();
    etcd_client::Txn::new()
        .when([EtcdCompare::lease(
            leader.as_str(),
            CompareOp::Equal,
            from.0,
        )])
        .and_then([TxnOp::put(leader.as_str(), "", Some(options))])
}

/// Whether a transaction attaches a key to this member's etcd lease (its session).
pub fn needs_session(txn: &Txn) -> bool {
    txn.then.iter().any(|op| {
        matches!(
            op,
            Op::Put {
                lease: LeaseRef::Session,
                ..
            }
        )
    })
}

/// The outcome of a transaction that etcd has answered.
pub fn outcome(response: &TxnResponse) -> TxnOutcome {
    if !response.succeeded() {
        return TxnOutcome::Refused;
    }
    match response.header().map(ResponseHeader::revision) {
        Some(revision) => TxnOutcome::Committed(Revision(revision)),
        None => TxnOutcome::Unknown(String::from("the answer has no header")),
    }
}

/// Sends a transaction without retrying it. `session` is this member's etcd lease, or zero if it has none.
pub async fn commit(
    endpoints: &Endpoints,
    keyspace: &Keyspace,
    txn: &Txn,
    session: LeaseId,
    limit: Duration,
) -> TxnOutcome {
    if needs_session(txn) && session.0 == 0 {
        return TxnOutcome::LeaseGone;
    }
    let request = to_etcd(txn, keyspace, session);
    let send = |mut client: Client| {
        let request = request.clone();
        async move { client.txn(request).await }
    };
    match endpoints.once(limit, send).await {
        Ok(response) => outcome(&response),
        Err((true, Fault::LeaseGone)) => TxnOutcome::LeaseGone,
        Err((true, fault)) => TxnOutcome::Unknown(fault.text()),
        Err((false, fault)) => TxnOutcome::Unknown(format!("not sent: {}", fault.text())),
    }
}

/// A linearizable read of everything below the prefix.
pub async fn range(client: Client, keyspace: Keyspace) -> Result<GetResponse, Error> {
    let mut client = client;
    client
        .get(keyspace.prefix(), Some(GetOptions::new().with_prefix()))
        .await
}

/// The keys in the answer to [`range`].
pub fn snapshot(response: &GetResponse, keyspace: &Keyspace) -> Snapshot {
    let header = response.header();
    let entries: BTreeMap<String, Entry> = response
        .kvs()
        .iter()
        .filter_map(|kv| entry(kv, keyspace))
        .collect();
    Snapshot {
        cluster_id: header.map_or(0, ResponseHeader::cluster_id),
        revision: Revision(header.map_or(0, ResponseHeader::revision)),
        entries,
    }
}

/// A key's path below the prefix, and its entry.
pub fn entry(kv: &KeyValue, keyspace: &Keyspace) -> Option<(String, Entry)> {
    let path = String::from_utf8_lossy(kv.key());
    let suffix = keyspace.suffix(&path)?.to_owned();
    let entry = Entry {
        value: String::from_utf8_lossy(kv.value()).into_owned(),
        lease: LeaseId(kv.lease()),
        created: Revision(kv.create_revision()),
        modified: Revision(kv.mod_revision()),
    };
    Some((suffix, entry))
}

/// Requests the [`Milestone`]: the newest revision and the number of the cluster's keys, which show whether a watch is
/// up to date.
pub async fn milestone(client: Client, keyspace: Keyspace) -> Result<GetResponse, Error> {
    let mut client = client;
    client.get(keyspace.prefix(), Some(newest_key())).await
}

fn newest_key() -> GetOptions {
    GetOptions::new()
        .with_prefix()
        .with_keys_only()
        .with_limit(1)
        .with_sort(SortTarget::Mod, SortOrder::Descend)
}

/// The transaction that extends the leader's lease. There are two kinds. A *renewal* rewrites the
/// leader lock, `/record`. A *check* only has a majority of etcd verify that key, and reads the
/// newest revision and the key count ([`Milestone`]).
///
/// If a condition of the transaction fails, both a renewal and a check read `/record`, which saves
/// a second request when etcd is slow.
pub fn extension(request: &Request, keyspace: &Keyspace) -> etcd_client::Txn {
    let txn = match request.written {
        Some(_) => to_etcd(&request.txn, keyspace, request.session),
        None => {
            let when = request.txn.when.iter();
            let when: Vec<_> = when.flat_map(|one| conditions(one, keyspace)).collect();
            let milestone = TxnOp::get(keyspace.prefix(), Some(newest_key()));
            let then = [commit_only(keyspace), milestone];
            etcd_client::Txn::new().when(when).and_then(then)
        }
    };
    txn.or_else([TxnOp::get(keyspace.path(&Key::Record), None)])
}

fn last_read(response: &TxnResponse) -> Option<GetResponse> {
    match response.op_responses().pop()? {
        TxnOpResponse::Get(found) => Some(found),
        _ => None,
    }
}

/// The `/record` entry that an [`extension`] read because its condition failed. `Some(None)` if the key does not exist;
/// `None` if the response contains no read.
pub fn record_found(response: &TxnResponse, keyspace: &Keyspace) -> Option<Option<Entry>> {
    let found = last_read(response)?;
    let found = found.kvs().first().and_then(|kv| entry(kv, keyspace));
    Some(found.map(|(_, entry)| entry))
}

/// Extracts the newest revision and the key count from the response to the leader's check of
/// `/record`, sent at `sent_at`. `None` if the transaction's condition failed.
pub fn reading(response: &TxnResponse, sent_at: MonoTime) -> Option<Reading> {
    let found = last_read(response).filter(|_| response.succeeded())?;
    read_milestone(response.header(), &found, sent_at)
}

/// Extracts the newest revision and the key count from the response to [`milestone`].
pub fn read_milestone(
    header: Option<&ResponseHeader>,
    found: &GetResponse,
    sent_at: MonoTime,
) -> Option<Reading> {
    let newest = found.kvs().first().map_or(0, KeyValue::mod_revision);
    Some(Reading {
        cluster_id: header?.cluster_id(),
        revision: Revision(header?.revision()),
        milestone: Milestone {
            newest: Revision(newest),
            keys: found.count(),
        },
        sent_at,
    })
}

/// Deletes all keys below the cluster's prefix. Safe to retry.
pub async fn delete_all(
    endpoints: &Endpoints,
    keyspace: &Keyspace,
    limit: Duration,
) -> Result<(), Fault> {
    let send = |mut client: Client| {
        let prefix = keyspace.prefix().to_owned();
        let options = DeleteOptions::new().with_prefix();
        async move { client.delete(prefix, Some(options)).await }
    };
    endpoints
        .repeat(limit, ATTEMPT_LIMIT.min(limit), send)
        .await
        .map(|_| ())
}
