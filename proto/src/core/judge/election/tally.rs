//! Evaluates the responses of the other members in an election.

use super::{
    Ballot, Elected, Proof, Race, Verdict, claimed_timeline, comparable, initial_votes,
    is_candidate, led_last, needs_votes, peer_is_better, preference, responded, sync_active,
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
        let Some(status) = responded(race.answers.get(&peer)) else {
            continue;
        };
        let voter = voting && view.sync.lists(&peer);
        let is_final = !status.is_primary && !status.lower_bound && status.position != Lsn::NONE;
        if !is_candidate(status) {
            let confirms = is_final && peer_is_better(race, &peer, status).is_none();
            tally.votes += i64::from(voter && confirms && comparable(race, status));
            continue;
        }
        if status.is_primary {
            return Err(Verdict::PeerIsPrimary { peer });
        }
        // Deferring to a peer that must not lead would leave the cluster without a leader.
        let may_lead = !failsafe::may_continue_without(view, config, &peer);
        if !active && !may_lead {
            continue;
        }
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
    fn proof(&self, race: &Race<'_>) -> Result<Proof, Verdict> {
        let need = race.view.sync.quorum;
        if !needs_votes(race.view, race.config) {
            Proof::without_votes(race)
        } else if !self.former_is_ahead && led_last(race) {
            Ok(Proof::LedLast)
        } else if !self.former_is_ahead && has_final_wal(race) {
            Ok(Proof::FinalWal)
        } else if self.votes >= i64::from(need) {
            Ok(Proof::Votes)
        } else if let Some(peer) = self.replays.clone() {
            Err(Verdict::PeerReplays {
                peer,
                enough: false,
            })
        } else {
            Err(Verdict::NotEnoughVotes {
                have: self.votes,
                need,
            })
        }
    }

    pub(super) fn result(self, race: &Race<'_>) -> Result<Elected, Verdict> {
        let proof = self.proof(race)?;
        // If we need no votes, a preferred peer still does, and cannot count its own.
        let only_we_can_win = needs_votes(race.view, race.config)
            && proof != Proof::Votes
            && self.votes <= i64::from(race.view.sync.quorum);
        let outranked = self.outranked.filter(|_| !only_we_can_win);
        let replays = self.replays.filter(|_| proof == Proof::Asynchronous);
        let replays = replays.map(|peer| Verdict::PeerReplays { peer, enough: true });
        let verdict = outranked
            .or(replays)
            .or(self.nearer)
            .unwrap_or(Verdict::Best);
        Ok(Elected { proof, verdict })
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
