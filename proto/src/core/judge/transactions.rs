//! Builds the etcd transactions on `/leader`, `/record` and related keys. Each documents why its conditions suffice.

use crate::config::Settings;
use crate::core::seen::Session;
use crate::dcs::records::RECORD_VERSION;
use crate::dcs::{
    ClusterView, Compare, CutOffRecord, FailoverRecord, Key, LeaseRecord, Op, RecordEntry,
    RecordState, RequestOptions, StatusRecord, SyncRecord, TimelineClaim, Txn,
};
use crate::ids::{Epoch, MemberName, Revision, SystemId};
use crate::wal::{Lsn, Timeline};
use serde_json::Value;

/// The member that claims the leader lock, and what it knows of earlier epochs.
pub struct Claimant<'a> {
    /// Our settings.
    pub s: &'a Settings,
    /// The random id of the guardian process, stored as `session` in the lease record.
    pub session: &'a str,
    /// The members that may take over.
    pub members: Vec<MemberName>,
    /// The highest epoch that this member knows. The next epoch must exceed it
    /// even if `/record` was deleted or etcd replaced (guarantee S4); the guardian refuses a lower
    /// one.
    pub highest: Epoch,
    /// The fencing time of this host.
    pub fencing: std::time::Duration,
    /// The length of the first lease, in milliseconds.
    pub lease_ms: u64,
}

impl Claimant<'_> {
    /// The value of `/record` that makes us the leader, in an epoch after `last`.
    fn held(&self, last: Epoch) -> LeaseRecord {
        let config = &self.s.cluster;
        let (l_ms, w_ms) = super::fencing::record_times(config, self.lease_ms, self.fencing);
        LeaseRecord {
            v: RECORD_VERSION,
            epoch: Epoch(last.max(self.highest).0.saturating_add(1)),
            owner: self.s.me.clone(),
            session: self.session.to_owned(),
            api_url: Some(self.s.api_url.clone()),
            seq: 0,
            state: RecordState::Held,
            l_ms,
            w_ms,
            members: self.members.clone(),
            challenge_ms: None,
            // The default failsafe mode begins only with the first renewal.
            vouch_ms: (config.failsafe_mode == Some(true))
                .then_some(super::failsafe::ANNOUNCEMENT_MS),
            challenger: None,
            final_position: None,
            aborts: 0,
        }
    }
}

fn me(s: &Settings) -> String {
    s.me.as_str().to_owned()
}

/// Clears `/failover` in the same transaction that takes the lock.
fn clear_request(view: &ClusterView, then: &mut Vec<Op>) {
    if view.failover.is_some() {
        then.push(Op::put(Key::Failover, "{}"));
    }
}

/// The condition that `/leader` is unchanged. Patroni takes that key by its own rules, and its key must never be
/// overwritten.
fn leader_as_seen(view: &ClusterView) -> Compare {
    match &view.leader {
        Some(leader) => Compare::Unchanged(Key::Leader, leader.modified),
        None => Compare::Absent(Key::Leader),
    }
}

/// Takes the free lock. If `/leader` is the lock, it must not exist, as in Patroni. If `/record` is
/// the lock, it must be released or unchanged since the takeover wait began, and `/leader` must be
/// unchanged. The epoch is then incremented, so the previous leader can never renew again
/// (guarantees S1, S4).
pub fn claim(view: &ClusterView, by: &Claimant<'_>) -> Txn {
    let mut then = vec![Op::put_leased(Key::Leader, me(by.s))];
    clear_request(view, &mut then);
    let native = view
        .record
        .as_ref()
        .filter(|e| e.record.state != RecordState::Compatible);
    let Some(entry) = native else {
        return Txn::when(vec![Compare::Absent(Key::Leader)], then);
    };
    let record = by.held(entry.record.epoch);
    then.insert(0, Op::put(Key::Record, record.to_value()));
    let unchanged = Compare::Unchanged(Key::Record, entry.modified);
    Txn::when(vec![unchanged, leader_as_seen(view)], then)
}

/// Forces the leader to renew `/record` (a challenge), by writing our name and the takeover wait into it. The leader
/// can then no longer extend its lease by checking that the key is unchanged, and its current lease expires before that
/// wait ends. `None` if the leader rewrites the key regularly anyway.
pub fn challenge(entry: &RecordEntry, s: &Settings) -> Option<Txn> {
    let record = entry.record.challenged(&s.me)?;
    let unchanged = Compare::Unchanged(Key::Record, entry.modified);
    Some(Txn::when(
        vec![unchanged],
        vec![Op::put(Key::Record, record.to_value())],
    ))
}

/// Takes the lock in a quorum failover. The transaction fails if `/record` or `/sync` has changed, or the `/fence` key
/// in which one of the `counted` standbys has recorded its disconnection from the old leader.
pub fn fenced_claim(view: &ClusterView, by: &Claimant<'_>, counted: &[MemberName]) -> Option<Txn> {
    let mut txn = claim(view, by);
    txn.when
        .push(Compare::Unchanged(Key::Sync, view.sync.modified?));
    for name in counted {
        let fence = view.fences.get(name)?;
        txn.when
            .push(Compare::Unchanged(Key::Fence(name.clone()), fence.modified));
    }
    Some(txn)
}

/// Switches the leader lock from `/leader` to `/record` (native mode). `/leader` must be on our etcd lease, and no
/// other `/record` may be in force.
///
/// If the response is lost, we still rely on the etcd lease while the other members already treat
/// `/record` as the lock. Two things make that safe. `/leader` is detached from the etcd lease, so
/// keepalives no longer extend our leadership (the first renewal of `/record` reattaches it). And
/// the first `/record` makes other members wait for the whole etcd lease before a takeover.
pub fn go_native(view: &ClusterView, by: &Claimant<'_>, session: &Session) -> Txn {
    let (when, last) = match &view.record {
        None => (Compare::Absent(Key::Record), Epoch(0)),
        Some(entry) => (
            Compare::Unchanged(Key::Record, entry.modified),
            entry.record.epoch,
        ),
    };
    let ttl = u64::try_from(session.ttl.as_millis()).unwrap_or(u64::MAX);
    let record = by.held(last);
    let record = LeaseRecord {
        w_ms: record.w_ms.max(ttl),
        ..record
    };
    Txn::when(
        vec![
            when,
            Compare::Value(Key::Leader, me(by.s)),
            Compare::OnLease(Key::Leader, session.id),
        ],
        vec![
            Op::put(Key::Record, record.to_value()),
            Op::put(Key::Leader, me(by.s)),
        ],
    )
}

/// Switches the leader lock from `/record` back to `/leader` in one transaction, so that there is always a lock. Our
/// etcd lease must outlast our current deadline. `None` if `/leader` names another member.
pub fn go_compatible(view: &ClusterView, s: &Settings) -> Option<Txn> {
    let entry = view.record.as_ref()?;
    if view.leader_name().is_some_and(|name| *name != s.me) {
        return None;
    }
    let record = LeaseRecord {
        state: RecordState::Compatible,
        ..entry.record.clone()
    };
    let unchanged = Compare::Unchanged(Key::Record, entry.modified);
    Some(Txn::when(
        vec![unchanged, leader_as_seen(view)],
        vec![
            Op::put(Key::Record, record.to_value()),
            Op::put_leased(Key::Leader, me(s)),
        ],
    ))
}

/// Attaches a `/leader` with our name to our current etcd lease, as after a restart. `None` if the key does not name
/// us.
pub fn inherit(view: &ClusterView, s: &Settings) -> Option<Txn> {
    view.leader_name().filter(|name| **name == s.me)?;
    Some(Txn::when(
        vec![leader_as_seen(view)],
        vec![Op::put_leased(Key::Leader, me(s))],
    ))
}

/// The condition under which a renewal of `/record` may also write `/leader`, given its last `seen` value. `None` if it
/// names another member.
pub fn leader_beside_record(seen: Option<&str>, owner: &MemberName) -> Option<Compare> {
    match seen {
        None => Some(Compare::Absent(Key::Leader)),
        Some(name) if name == owner.as_str() => {
            Some(Compare::Value(Key::Leader, owner.as_str().to_owned()))
        }
        Some(_) => None,
    }
}

/// Releases the leader lock. Only ordered when our PostgreSQL cannot accept writes (guarantee S10):
/// it is stopped, killed or in recovery, or has written its shutdown checkpoint. `shutdown` is the
/// end of WAL after a clean shutdown. If this transaction reaches etcd late, it cannot release a
/// lock that we have taken again, and never deletes another member's `/leader`.
pub fn release(view: &ClusterView, s: &Settings, shutdown: Option<(Timeline, Lsn)>) -> Txn {
    let mut txn = release_of(view, &s.me, shutdown);
    if let Some((_, lsn)) = shutdown {
        let status = StatusRecord {
            optime: Some(lsn),
            replicated: super::lag::replicated_before(view, &s.cluster, lsn),
            ..view.status.clone()
        };
        txn.then.push(Op::put(Key::Status, status.to_value()));
    }
    txn
}

/// Releases the lock of `owner`. Apart from that member, only an operator who knows that its primary is down may do so.
pub fn release_of(
    view: &ClusterView,
    owner: &MemberName,
    shutdown: Option<(Timeline, Lsn)>,
) -> Txn {
    let (mut when, mut then) = (Vec::new(), Vec::new());
    if view.leader_name().is_none_or(|name| name == owner) {
        when.push(leader_as_seen(view));
        then.push(Op::Delete(Key::Leader));
    }
    if let Some(entry) = view
        .record
        .as_ref()
        .filter(|e| e.record.state == RecordState::Held && e.record.owner == *owner)
    {
        when.push(Compare::Unchanged(Key::Record, entry.modified));
        let record = LeaseRecord {
            state: RecordState::Released,
            seq: entry.record.seq.saturating_add(1),
            final_position: shutdown,
            ..entry.record.clone()
        };
        then.push(Op::put(Key::Record, record.to_value()));
    }
    Txn::when(when, then)
}

/// The condition that `/sync` is unchanged, or still absent.
pub fn sync_as_read(read: &SyncRecord) -> Compare {
    match read.modified {
        Some(revision) => Compare::Unchanged(Key::Sync, revision),
        None => Compare::Absent(Key::Sync),
    }
}

/// Writes `/sync` with ourselves as its leader. The key must be unchanged since it was read, and we
/// must still be the leader, so that a takeover and a change of `/sync` exclude each other.
pub fn write_sync(read: &SyncRecord, s: &Settings, standbys: &[String], quorum: u32) -> Txn {
    put_sync(read, s, SyncRecord::value(&s.me, standbys, quorum))
}

/// As [`write_sync`], before our promotion: the key keeps the name of the last primary.
pub fn narrow_sync(read: &SyncRecord, s: &Settings, standbys: &[String], quorum: u32) -> Txn {
    put_sync(
        read,
        s,
        SyncRecord::value(read.leader.as_ref().unwrap_or(&s.me), standbys, quorum),
    )
}

fn put_sync(read: &SyncRecord, s: &Settings, value: String) -> Txn {
    Txn::when(
        vec![sync_as_read(read), Compare::Value(Key::Leader, me(s))],
        vec![Op::put(Key::Sync, value)],
    )
}

/// Deletes `/sync`, under the same conditions as [`write_sync`].
pub fn delete_sync(read: &SyncRecord, s: &Settings) -> Txn {
    Txn::when(
        vec![sync_as_read(read), Compare::Value(Key::Leader, me(s))],
        vec![Op::Delete(Key::Sync)],
    )
}

/// Publishes our disconnection from the leader (a cut-off) after it is on disk and streaming has
/// stopped (guarantee S19). The key must be unchanged, or a delayed attempt could restore the
/// cut-off after its withdrawal, while we stream again.
pub fn cut_off(view: &ClusterView, s: &Settings, cut_off: &CutOffRecord) -> Txn {
    let key = Key::Fence(s.me.clone());
    let unchanged = match view.fences.get(&s.me) {
        Some(entry) => Compare::Unchanged(key.clone(), entry.modified),
        None => Compare::Absent(key.clone()),
    };
    Txn::when(vec![unchanged], vec![Op::put(key, cut_off.to_value())])
}

/// Withdraws our recorded disconnection from the leader (the cut-off) by overwriting it with one for epoch zero, so
/// that a delayed write fails. The cut-off may be removed from disk only after this is known to be committed.
///
/// `/leader` must have the name that we saw. If a takeover has relied on our disconnection, we must
/// stay disconnected until we have seen the new leader. Otherwise we could stream from the old
/// primary again and acknowledge commits that the new one lacks (guarantee S3).
pub fn withdraw(view: &ClusterView, s: &Settings) -> Txn {
    let nothing = CutOffRecord {
        v: RECORD_VERSION,
        epoch: Epoch(0),
        wal_epoch: Epoch(0),
        timeline: Timeline(0),
        lsn: Lsn::NONE,
        backlog: 0,
    };
    let same_leader = match view.leader_name() {
        Some(name) => Compare::Value(Key::Leader, name.as_str().to_owned()),
        None => Compare::Absent(Key::Leader),
    };
    let put = Op::put(Key::Fence(s.me.clone()), nothing.to_value());
    Txn::when(vec![same_leader], vec![put])
}

/// Reserves a timeline number (guarantee S4). We must hold the lock and the keys must be unchanged,
/// so that two promotions never choose the same number.
pub fn claim_timeline(view: &ClusterView, s: &Settings, claimed: &TimelineClaim) -> Txn {
    let as_read = |key, revision: Option<Revision>| match revision {
        Some(revision) => Compare::Unchanged(key, revision),
        None => Compare::Absent(key),
    };
    let taken = view.timeline.as_ref().map(|claim| claim.modified);
    Txn::when(
        vec![
            Compare::Value(Key::Leader, me(s)),
            as_read(Key::History, view.history.modified),
            as_read(Key::Timeline, taken),
        ],
        vec![Op::put(Key::Timeline, claimed.to_value())],
    )
}

/// Creates `/initialize` on our etcd lease, so that the key expires if this member dies during the
/// bootstrap.
pub fn claim_initialize() -> Txn {
    Txn::when(
        vec![Compare::Absent(Key::Initialize)],
        vec![Op::put_leased(Key::Initialize, "")],
    )
}

/// The condition that `/initialize` is attached to our etcd lease. The key's value cannot identify
/// the owner, because every member writes the same value.
fn our_claim(session: &Session) -> Compare {
    Compare::OnLease(Key::Initialize, session.id)
}

/// Deletes `/initialize` if we hold it, so that another member can bootstrap.
pub fn give_up_initialize(session: &Session) -> Txn {
    Txn::when(
        vec![
            Compare::Value(Key::Initialize, String::new()),
            our_claim(session),
        ],
        vec![Op::Delete(Key::Initialize)],
    )
}

/// Publishes the new cluster: identifier, configuration and leader appear at one revision. Unlike Patroni, it never
/// overwrites another member's keys. If `claimed`, `/initialize` must be on our lease; otherwise it must not exist.
pub fn finish_bootstrap(s: &Settings, session: &Session, claimed: bool, system: SystemId) -> Txn {
    let config = Value::Object(super::defaults::first_document(s)).to_string();
    let claim = if claimed {
        our_claim(session)
    } else {
        Compare::Absent(Key::Initialize)
    };
    Txn::when(
        vec![claim, Compare::Absent(Key::Leader)],
        vec![
            Op::put(Key::Initialize, system.to_string()),
            Op::put(Key::Config, config),
            Op::put_leased(Key::Leader, me(s)),
        ],
    )
}

/// Clears `/failover`, unless a newer request has replaced this one.
pub fn clear_failover(request: &FailoverRecord) -> Txn {
    Txn::when(
        vec![Compare::Unchanged(Key::Failover, request.modified)],
        vec![Op::put(Key::Failover, "{}")],
    )
}

/// Writes the leader's request for its own replacement to `/failover`, overwriting any scheduled
/// switchover. The request names the leader, so that the candidate compares its WAL with the
/// others' even if the leader is lost meanwhile (guarantee S3).
pub fn request_failover(view: &ClusterView, s: &Settings, candidate: &MemberName) -> Txn {
    let leads = Compare::Value(Key::Leader, s.me.as_str().to_owned());
    let as_read = view.failover.as_ref();
    let as_read = as_read.map(|request| Compare::Unchanged(Key::Failover, request.modified));
    // A leader that cannot work must not stay for the sake of a logical slot or a damaged page.
    let options = RequestOptions {
        drop_logical_slots: true,
        accept_damage: true,
        ..RequestOptions::default()
    };
    let value = FailoverRecord::value_with(Some(&s.me), Some(candidate), None, options);
    Txn::when(
        [leads].into_iter().chain(as_read).collect(),
        vec![Op::put(Key::Failover, value)],
    )
}

/// Names the candidate that the leader chose, so that all others leave the lock to it.
pub fn name_candidate(request: &FailoverRecord, candidate: &MemberName) -> Txn {
    let value = match request.old_primary_is_down && !request.is_switchover() {
        true => FailoverRecord::overriding(candidate),
        false => {
            // The caller of a scheduled request has had its response.
            let wait = request.wait || request.scheduled_at.is_some();
            FailoverRecord::value_with(
                request.leader.as_ref(),
                Some(candidate),
                None,
                RequestOptions {
                    now: request.now,
                    wait,
                    drop_logical_slots: request.drop_logical_slots,
                    accept_damage: request.accept_damage,
                },
            )
        }
    };
    let value = FailoverRecord::in_site(value, request.site.as_deref());
    let value = FailoverRecord::signed(value, request.by.as_deref());
    Txn::when(
        vec![Compare::Unchanged(Key::Failover, request.modified)],
        vec![Op::put(Key::Failover, value)],
    )
}
