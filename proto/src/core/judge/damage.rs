//! What follows from the damaged pages that members have published.
//!
//! Damage is never an obstacle in an election, because a database with one unreadable table is better than none. It only
//! breaks a tie between members with the same WAL. The worst case: a damaged member leads, and needs a switchover.

use crate::dcs::{ClusterView, MemberRecord};
use crate::ids::MemberName;

/// Whether this member has published that it has damaged pages.
pub fn is_damaged(view: &ClusterView, name: &MemberName) -> bool {
    view.member(name).is_some_and(|member| member.damaged)
}

/// Whether the member looks for damaged pages, and respects those of the others.
pub fn is_aware(member: &MemberRecord) -> bool {
    member.capabilities.is_some_and(|able| able.damage)
}

/// Whether damage breaks ties in an election. All members must rank alike, or a damaged one would wait for one that
/// does not know of the damage, and waits for it in turn.
pub fn breaks_ties(view: &ClusterView) -> bool {
    let members = || view.members.values().map(|entry| &entry.record);
    members().any(|member| member.damaged && !member.is_primary()) && members().all(is_aware)
}

/// Why a switchover to this member is refused, unless the request accepts damage.
pub fn refusal(view: &ClusterView, candidate: &MemberName) -> Option<String> {
    is_damaged(view, candidate).then(|| {
        format!(
            "{candidate} has damaged pages, so queries would fail on it. `gardenctl doctor` names the tables. To switch \
             over nevertheless, add --accept-damage (in REST: accept_damage)"
        )
    })
}

/// As [`refusal`], before a request is made. A leader that is not [aware](is_aware) may choose any standby.
pub fn refusal_of_request(view: &ClusterView, candidate: Option<&MemberName>) -> Option<String> {
    if let Some(candidate) = candidate {
        return refusal(view, candidate);
    }
    let leader = view.leader_name()?;
    view.member(leader).filter(|leader| !is_aware(leader))?;
    let mut standbys = view.members.keys().filter(|name| *name != leader);
    let why = standbys.find_map(|name| refusal(view, name))?;
    Some(format!(
        "name a candidate, because {leader} may choose any: {why}"
    ))
}

/// Why no member may remove its data now. A trial backup does not replace this rule, because it passes over a page whose
/// damaged header shows a recent WAL position. The worst case: a member that needs a clone waits for the leader's repair.
pub fn forbids_removal(view: &ClusterView) -> Option<&'static str> {
    let leader = view.member(view.leader_name()?)?;
    match (leader.damaged, leader.scans) {
        (true, _) => {
            Some("the leader has damaged pages, of which this member may have the only good copy")
        }
        (false, true) => Some("the leader is still examining a checksum failure"),
        (false, false) => None,
    }
}
