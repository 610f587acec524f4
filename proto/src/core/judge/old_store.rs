//! Whether the cluster's keys are still in etcd's v2 store. The v2 and v3 stores are independent,
//! so a member that read only one could create a second cluster of the same name, or a second
//! primary.

use crate::core::seen::OldStore;
use crate::dcs::ClusterView;
use crate::ids::MemberName;

/// Why this member must not bootstrap or lead, although the v3 store has no leader.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Elsewhere {
    /// The v2 store has not been read yet.
    Unread,
    /// The v2 store holds the cluster.
    Lives {
        /// The holder of the leader key in the v2 store.
        leader: Option<MemberName>,
    },
}

/// Whether the cluster lives in the v3 store.
pub fn has_moved(view: &ClusterView) -> bool {
    view.initialize
        .as_ref()
        .is_some_and(|initialize| initialize.system().is_some())
}

/// Why the v2 store forbids leading; `None` if the cluster has migrated to v3 or never used v2. A migrated cluster has
/// its system identifier in v3. During the migration, the leader holds the v2 leader key until it has migrated itself.
pub fn lives_elsewhere(old: &OldStore, view: &ClusterView, me: &MemberName) -> Option<Elsewhere> {
    let has_moved = has_moved(view);
    match old {
        OldStore::Empty => None,
        OldStore::Unread if has_moved => None,
        OldStore::Unread => Some(Elsewhere::Unread),
        OldStore::Cluster { leader } => {
            let another_leads = leader.as_ref().is_some_and(|leader| leader != me);
            (!has_moved || another_leads).then(|| Elsewhere::Lives {
                leader: leader.clone(),
            })
        }
    }
}
