//! A leader whose keys in etcd have lapsed.
//!
//! `/leader` and the members' keys hang on etcd leases, which may run out while etcd stands still. The lock is `/record`,
//! so the leader goes on, and writes its keys again within seconds. Meanwhile the keys alone would show a primary that is
//! not the leader, and the advice for that is to stop it.

use super::ask::ASK_LIMIT;
use super::contacts::Contacts;
use super::session::Session;
use proto::core::judge::protocol;
use proto::dcs::{ClusterView, LeaderRecord, MemberEntry, MemberRecord, RecordState};
use proto::ids::{LeaseId, MemberName, Revision};

/// Puts the missing keys into the view, if the owner of the record says that it still has its lease.
pub async fn complete(session: &Session, view: &mut ClusterView) {
    let held = view.record.as_ref().map(|entry| &entry.record);
    let Some(record) = held.filter(|record| record.state == RecordState::Held) else {
        return;
    };
    let owner = record.owner.clone();
    let lapsed = match view.leader_name() {
        None => true,
        Some(leader) => *leader == owner && view.member(leader).is_none(),
    };
    if !lapsed {
        return;
    }
    // That list hangs on no lease.
    let listed = view.failsafe.as_ref().map(|list| list.members.clone());
    let listed: Contacts = listed.unwrap_or_default();
    let url = view.member(&owner).and_then(|own| own.api_url.as_ref());
    let Some(url) = url.or(listed.get(&owner)) else {
        return;
    };
    if !has_lease(session, &owner, url).await {
        return;
    }
    for (name, url) in listed {
        view.members.entry(name).or_insert_with(|| member_at(url));
    }
    view.leader.get_or_insert(LeaderRecord {
        name: owner,
        lease: LeaseId(0),
        created: Revision(0),
        modified: Revision(0),
    });
}

async fn has_lease(session: &Session, name: &MemberName, url: &str) -> bool {
    let contact = Contacts::from([(name.clone(), url.to_owned())]);
    let mut answers = session.ask_all(&contact, Some("garden"), ASK_LIMIT).await;
    let words = answers
        .remove(name)
        .and_then(|answer| answer.ok()?.json().ok());
    let left = words.and_then(|words| words.get("lease_remaining_ms")?.as_u64());
    left.is_some_and(|ms| ms > 0)
}

/// A member of which only the address is known. It is one of ours, or the record would not be the lock.
fn member_at(api_url: String) -> MemberEntry {
    MemberEntry {
        record: MemberRecord {
            api_url: Some(api_url),
            capabilities: Some(protocol::capabilities()),
            ..MemberRecord::default()
        },
        lease: LeaseId(0),
        modified: Revision(0),
    }
}
