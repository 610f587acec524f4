//! Evaluates the responses of the other members in an election.

use super::{
    Ballot, Race, Verdict, claimed_timeline, comparable, initial_votes,
    keeps_what_was_acknowledged, needs_votes, peer_is_better, preference, sync_active, unlimited,
};
use crate::core::judge::failsafe;
use crate::dcs::RecordState;
use crate::ids::MemberName;
use crate::wal::Lsn;

/// What the responses show, if none of them rules this member out.
#[derive(Default)]
pub(super) struct Tally {
    votes: i64,
    /// Whether the last leader has more WAL than we have.
    former_is_ahead: bool,
    /// A peer whose end of WAL is not known yet.
    replays: Option<MemberName>,
    /// The verdict for a peer with the same position in the last leader's site.
    nearer: Option<Verdict>,
    /// The verdict for a peer with the same position and a higher priority.
    outranked: Option<Verdict>,
}

/// Counts the responses. The error is the verdict for the first peer that rules this member out.
pub(super) fn count(race: &Race<'_>, ballot: Ballot) -> Result<Tally, Verdict> {
    let Race {
        me, view, config, ..
    } = *race;
    let active = sync_active(view, config);
    let voting = needs_votes(view, config);
    let former = match active {
        true => view.sync.leader.as_ref(),
        false => race.last.leader.as_ref(),
    };
    let is_former = |peer: &MemberName| former.is_some_and(|f| f.same_standby(peer.as_str()));
    // The operator's choice overrides priorities and sites.
    let named = view.failover.as_ref().and_then(|f| f.candidate.as_ref()) == Some(me);
    let mut tally = Tally {
        votes: initial_votes(view, me),
        ..Tally::default()
    };
    for peer in race.electorate(ballot) {
        let Some(status) = unlimited(race.answers.get(&peer)) else {
            continue;
        };
        if status.is_primary {
            return Err(Verdict::PeerIsPrimary { peer });
        }
        // Deferring to a peer that must not lead would leave the cluster without a leader.
        let may_lead = !failsafe::may_continue_without(view, config, &peer);
        if !active && !may_lead {
            continue;
        }
        let voter = voting && view.sync.lists(&peer);
        if let Some(blocking) = peer_is_better(race, &peer, status) {
            // In synchronous mode, ignore the old primary's extra WAL: it may be unacknowledged.
            if active && is_former(&peer) {
                tally.former_is_ahead = true;
            } else if may_lead {
                return Err(blocking);
            } else {
                // Guarantee S3: like an unreachable peer, it gives no vote.
                continue;
            }
        }
        if status.lower_bound {
            // The peer's unreplayed WAL may hold the last acknowledged commits (guarantee S3).
            tally.replays.get_or_insert(peer);
            continue;
        }
        if status.position == Lsn::NONE {
            continue;
        }
        let may_block = !named && may_lead && !is_former(&peer) && (voter || !voting);
        if let Some(verdict) = preference::preferred(race, &peer, status).filter(|_| may_block) {
            match verdict {
                Verdict::PeerInLeadersSite { .. } => tally.nearer.get_or_insert(verdict),
                _ => tally.outranked.get_or_insert(verdict),
            };
        }
        tally.votes += i64::from(voter && comparable(race, status));
    }
    Ok(tally)
}

impl Tally {
    pub(super) fn verdict(self, race: &Race<'_>) -> Verdict {
        let Race { view, config, .. } = *race;
        let (voting, quorum) = (needs_votes(view, config), i64::from(view.sync.quorum));
        let has_every_commit =
            !self.former_is_ahead && (keeps_what_was_acknowledged(race) || has_final_wal(race));
        let enough = !voting || self.votes >= quorum || has_every_commit;
        // The last leader needs no votes, but a preferred peer does, and cannot count its own.
        let only_we_can_win = voting && has_every_commit && self.votes <= quorum;
        // Guarantee S3: the wait for a preferred peer is limited, so it may begin only with enough votes.
        if let Some(outranked) = self.outranked.filter(|_| enough && !only_we_can_win) {
            return outranked;
        }
        match self.replays {
            // Wait for a peer that replays WAL, unless synchronous mode shows that we have every acknowledged commit.
            Some(peer) if !(enough && sync_active(view, config)) => {
                Verdict::PeerReplays { peer, enough }
            }
            _ if enough => self.nearer.unwrap_or(Verdict::Best),
            _ => Verdict::NotEnoughVotes {
                have: self.votes,
                need: view.sync.quorum,
            },
        }
    }
}

/// Whether the last leader has stopped cleanly for a switchover to this member, and this member has all of its WAL.
/// WAL beyond the recorded end shows that the record is outdated.
fn has_final_wal(race: &Race<'_>) -> bool {
    let (Some(entry), Some(request)) = (&race.view.record, &race.view.failover) else {
        return false;
    };
    let record = &entry.record;
    // In pause, an operator may have started the old primary again, or restored etcd.
    !race.config.pause
        && record.state == RecordState::Released
        && request.leader.as_ref() == Some(&record.owner)
        && request.candidate.as_ref() == Some(race.me)
        && record.final_position.is_some_and(|(timeline, end)| {
            // Patroni may have led since without changing the record. There is no claimed timeline then.
            claimed_timeline(race.view, race.last) == Some(timeline)
                && race.timeline == Some(timeline)
                && race.position == end
        })
}
