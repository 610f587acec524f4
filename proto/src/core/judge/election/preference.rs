//! Breaks ties between members with the same WAL position.

use super::{Race, Verdict};
use crate::config::Tags;
use crate::core::seen::PeerStatus;
use crate::dcs::ClusterView;
use crate::ids::MemberName;

/// How much a member is preferred to others with the same WAL position: by its `failover_priority`, then because it is
/// in the site of the last leader. This is used for a race, for a takeover by quorum, and for the successor that a
/// leader chooses.
pub fn preference(tags: &Tags, is_near: bool) -> (i64, bool) {
    (tags.failover_priority(), is_near)
}

/// The site that a member has published.
pub fn site_of<'a>(view: &'a ClusterView, name: &MemberName) -> Option<&'a str> {
    view.member(name)?.site.as_deref()
}

/// Whether a member is in this site. False if `site` is `None`.
pub fn is_near(view: &ClusterView, name: &MemberName, site: Option<&str>) -> bool {
    site.is_some() && site_of(view, name) == site
}

/// Why a peer with the same WAL position is preferred, if it is.
pub(super) fn preferred(
    race: &Race<'_>,
    peer: &MemberName,
    status: &PeerStatus,
) -> Option<Verdict> {
    // The leader's member key expires with its lease, so fall back to the remembered site.
    let leader = race.last.leader.as_ref();
    let published = leader.and_then(|leader| site_of(race.view, leader));
    let site = published.or(race.last.site.as_deref());
    let near = |name| is_near(race.view, name, site);
    let its = preference(&Tags(status.tags.clone()), near(peer));
    let mine = preference(race.tags, near(race.me));
    let peer = peer.clone();
    match status.position == race.position && its > mine {
        true if its.0 > mine.0 => Some(Verdict::HigherPriority {
            peer,
            its: its.0,
            mine: mine.0,
        }),
        true => Some(Verdict::PeerInLeadersSite { peer }),
        false => None,
    }
}
