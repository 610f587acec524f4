//! Faults of etcd's servers and of their contents.

use super::{Expect, Hold, Row, seconds};
use crate::chaos::inject::{EtcdFault, Trouble};
use std::time::Duration;

/// Faults of etcd's servers.
pub(super) fn etcds(lease: Duration) -> Vec<Row> {
    use EtcdFault as E;
    use Expect::Nothing;
    let row = |name, what, fault, hold| Row::new(name, what, Trouble::Etcd(fault), hold);
    let long = Hold::For(lease + Duration::from_secs(4));
    vec![
        row(
            "etcd-leader-kill",
            "SIGKILL of etcd's leader",
            E::LeaderGone,
            seconds(5),
        )
        .expect(Nothing)
        .limit([1000; 2]),
        row(
            "etcd-leader-freeze",
            "SIGSTOP of etcd's leader for 6 s",
            E::LeaderStopped,
            seconds(6),
        )
        .expect(Nothing)
        .limit([1000; 2]),
        row(
            "etcd-quorum-short",
            "two of three etcd servers are killed for 3 s",
            E::QuorumGone,
            seconds(3),
        )
        .expect(Nothing),
        row(
            "etcd-quorum-long",
            "two of three etcd servers are killed for longer than the lease",
            E::QuorumGone,
            long,
        )
        .without_etcd(),
        row(
            "etcd-all-short",
            "all etcd servers are killed for 3 s",
            E::AllGone,
            seconds(3),
        )
        .expect(Nothing),
        row(
            "etcd-freeze",
            "SIGSTOP of all etcd servers for longer than the lease",
            E::AllStopped,
            long,
        )
        .fenced()
        .without_etcd(),
        row(
            "etcd-replace",
            "an etcd server is replaced by an empty one",
            E::MemberReplaced,
            seconds(8),
        )
        .expect(Nothing),
        row(
            "etcd-wipe",
            "all etcd servers lose their disks",
            E::Wiped,
            seconds(12),
        ),
    ]
}

/// Faults of the keys in etcd.
pub(super) fn etcd_contents() -> Vec<Row> {
    use EtcdFault as E;
    use Expect::Nothing;
    let row = |name, what, fault| Row::new(name, what, Trouble::Etcd(fault), seconds(10));
    vec![
        row(
            "lease-revoked",
            "the lease of the leader key is revoked",
            E::LeaseRevoked,
        ),
        row(
            "leader-deleted",
            "the leader key is deleted",
            E::LeaderDeleted,
        ),
        row(
            "record-deleted",
            "the lease record is deleted",
            E::RecordDeleted,
        ),
        row(
            "record-garbage",
            "the lease record is overwritten with garbage",
            E::RecordGarbage,
        ),
        row(
            "keys-garbage",
            "config, status, history and failover hold garbage",
            E::KeysGarbage,
        )
        .expect(Nothing),
        row(
            "sync-garbage",
            "the key of the synchronous standbys holds garbage",
            E::SyncGarbage,
        ),
        row(
            "etcd-compact",
            "all old revisions are compacted",
            E::Compacted,
        )
        .expect(Nothing),
    ]
}
