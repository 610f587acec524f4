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
    place: Place,
    priority: i64,
    /// The order of magnitude of the replay backlog, so that two samples of a busy standby mostly agree.
    backlog: Reverse<Option<u32>>,
    is_sound: bool,
    has_room: bool,
}

/// How well a member's site fits the next leader, worst first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Place {
    /// The site that a switchover is to leave.
    Left,
    Other,
    Preferred,
}

/// The sites that matter for the choice of the next leader.
#[derive(Clone, Copy, Debug, Default)]
pub struct Places<'a> {
    /// The site of the last leader.
    pub last: Option<&'a str>,
    /// The site that a switchover names.
    pub requested: Option<&'a str>,
}

impl<'a> Places<'a> {
    /// The places after the loss of `leader`. Its member key expires with its lease, so its site may be only
    /// `remembered`, or in `/status`.
    pub fn after(
        view: &'a ClusterView,
        leader: Option<&MemberName>,
        remembered: Option<&'a str>,
    ) -> Self {
        let last = match leader.and_then(|leader| view.member(leader)) {
            Some(member) => member.site.as_deref(),
            None => remembered.or(view.status.current_site.as_deref()),
        };
        Self {
            last,
            requested: None,
        }
    }

    fn of_race(race: &Race<'a>) -> Self {
        let request = race.view.failover.as_ref();
        Self {
            requested: request.and_then(|request| request.site.as_deref()),
            ..Self::after(
                race.view,
                race.last.leader.as_ref(),
                race.last.site.as_deref(),
            )
        }
    }

    fn of(self, view: &ClusterView, name: &MemberName) -> Place {
        if is_near(view, name, self.requested.or(self.last)) {
            Place::Preferred
        } else if is_near(view, name, self.last) {
            Place::Left
        } else {
            Place::Other
        }
    }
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

/// The preference for a member that has `backlog` bytes to replay.
pub fn preference(
    view: &ClusterView,
    name: &MemberName,
    tags: &Tags,
    backlog: u64,
    places: Places<'_>,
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
        place: places.of(view, name),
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

/// Whether the peer's member key gives it a better site, or else a higher priority, than this member has.
pub fn is_preferred_by_key(race: &Race<'_>, peer: &MemberName, tags: &Tags) -> bool {
    let places = Places::of_race(race);
    let rank = |name, tags: &Tags| (places.of(race.view, name), tags.failover_priority());
    rank(peer, tags) > rank(race.me, race.tags)
}

/// Why a peer with the same WAL position is preferred, if it is.
pub(super) fn preferred(
    race: &Race<'_>,
    peer: &MemberName,
    status: &PeerStatus,
) -> Option<Verdict> {
    let places = Places::of_race(race);
    let its = preference(
        race.view,
        peer,
        &Tags(status.tags.clone()),
        status.backlog,
        places,
    );
    let mine = preference(race.view, race.me, race.tags, race.backlog, places);
    let peer = peer.clone();
    match status.position == race.position && its > mine {
        true if its.place > mine.place => Some(match places.requested {
            Some(_) => Verdict::PeerInRequestedSite { peer },
            None => Verdict::PeerInLeadersSite { peer },
        }),
        true if its.priority > mine.priority => Some(Verdict::HigherPriority {
            peer,
            its: its.priority,
            mine: mine.priority,
        }),
        true if its.without_damage() <= mine.without_damage() => {
            Some(Verdict::PeerIsSound { peer })
        }
        true => Some(Verdict::PeerIsFitter { peer }),
        false => None,
    }
}
