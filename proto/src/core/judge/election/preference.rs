//! Breaks ties between members with the same WAL position.

use super::{Race, Verdict};
use crate::config::Tags;
use crate::core::judge::damage;
use crate::core::seen::PeerStatus;
use crate::dcs::ClusterView;
use crate::dcs::Trouble;
use crate::ids::MemberName;
use std::cmp::Reverse;

/// A backlog of fewer bytes is replayed in a moment, or is an incomplete record.
const BACKLOG_MIN: u64 = 256 << 10;

/// How much a member is preferred to others with the same WAL position; the first field that differs decides. This is
/// used for a race, for a takeover by quorum, and for the successor that a leader chooses.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Preference {
    works: bool,
    /// It spares the cluster a damaged leader, and has no backlog that would delay the failover for that.
    avoids_damage: bool,
    priority: i64,
    /// The order of magnitude of the replay backlog, so that two samples of a busy standby mostly agree.
    backlog: Reverse<Option<u32>>,
    is_sound: bool,
    has_room: bool,
    is_near: bool,
}

impl Preference {
    /// Whether the member's disk or its replay backlog would delay the first commit.
    pub fn is_slow(&self) -> bool {
        !self.works || self.backlog.0.is_some()
    }

    fn without_damage(self) -> Self {
        Self {
            avoids_damage: false,
            is_sound: false,
            ..self
        }
    }
}

/// The preference for a member that has `backlog` bytes to replay. `site` is that of the last leader.
pub fn preference(
    view: &ClusterView,
    name: &MemberName,
    tags: &Tags,
    backlog: u64,
    site: Option<&str>,
) -> Preference {
    let trouble = view.member(name).and_then(|member| member.trouble);
    let is_sound = damage::breaks_ties(view) && !damage::is_damaged(view, name);
    Preference {
        works: !trouble.is_some_and(Trouble::is_outage),
        avoids_damage: is_sound && backlog < BACKLOG_MIN,
        is_sound,
        priority: tags.failover_priority(),
        backlog: Reverse((backlog / BACKLOG_MIN).checked_ilog(4)),
        has_room: trouble.is_none(),
        is_near: is_near(view, name, site),
    }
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
    let its = preference(
        race.view,
        peer,
        &Tags(status.tags.clone()),
        status.backlog,
        site,
    );
    let mine = preference(race.view, race.me, race.tags, race.backlog, site);
    let peer = peer.clone();
    match status.position == race.position && its > mine {
        true if its.priority > mine.priority => Some(Verdict::HigherPriority {
            peer,
            its: its.priority,
            mine: mine.priority,
        }),
        true if its.without_damage() <= mine.without_damage() => {
            Some(Verdict::PeerIsSound { peer })
        }
        true if its.without_damage()
            == (Preference {
                is_near: true,
                ..mine.without_damage()
            }) =>
        {
            Some(Verdict::PeerInLeadersSite { peer })
        }
        true => Some(Verdict::PeerIsFitter { peer }),
        false => None,
    }
}
