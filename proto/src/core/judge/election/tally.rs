//! Evaluates the responses of the other members in an election.

use super::{
    Ballot, Elected, Proof, Race, Verdict, claimed_timeline, comparable, initial_votes,
    is_candidate, led_last, needs_votes, peer_is_better, preference, responded, sync_active,
};
use super::{is_final, quorum, was_last_primary};
use crate::config::Tags;
use crate::core::judge::failsafe;
use crate::core::seen::PeerStatus;
use crate::dcs::PgState;
use crate::dcs::RecordState;
use crate::ids::MemberName;
use crate::wal::Lsn;

/// What the responses show, if none of them rules this member out.
#[derive(Default)]
pub(super) struct Tally {
    votes: i64,
    /// Whether the last leader has more WAL than we have.
    former_is_ahead: bool,
    /// Whether the last primary has confirmed that we have all its WAL.
    former_confirms: bool,
    /// A peer whose end of WAL is not known yet.
    replays: Option<MemberName>,
    /// The verdict for a peer with the same position that is fitter.
    fitter: Option<Verdict>,
    /// The verdict for a peer with the same position in a better site.
    nearer: Option<Verdict>,
    /// The verdict for a peer with the same position and a higher priority.
    outranked: Option<Verdict>,
    /// The verdict for a peer with the same position that is preferred only because of damaged pages.
    sounder: Option<Verdict>,
}

/// Counts the responses. The error is the verdict for the first peer that rules this member out.
///
/// The last holder of the lock is never preferred, even if `/sync` does not name it. After a failed promotion, it would
/// take the lock again before the wait for it ends.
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
        let is_final = is_final(status);
        tally.former_confirms |= voting && is_final && has_all_wal_of(race, &peer, status);
        if !is_candidate(status) {
            let confirms = is_final && peer_is_better(race, &peer, status).is_none();
            tally.votes += i64::from(voter && confirms && comparable(race, status));
            continue;
        }
        if status.is_primary {
            return Err(Verdict::PeerIsPrimary { peer });
        }
        // Deferring to a peer that must not lead would leave the cluster without a leader.
        let may_lead = !failsafe::bars(view, config, &peer)
            && !race.has_diverged(status.timeline, status.position, status.backlog);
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
        let had_turn = is_former(&peer) || race.last.leader.as_ref() == Some(&peer);
        let may_block = !named && may_lead && !had_turn && (voter || !voting);
        if let Some(verdict) = preference::preferred(race, &peer, status).filter(|_| may_block) {
            // Patroni does not report whether it reaches etcd.
            let is_patroni = view
                .member(&peer)
                .is_some_and(|it| it.capabilities.is_none());
            tally.note_preferred(verdict, status, is_patroni);
        }
        tally.votes += i64::from(voter && comparable(race, status));
    }
    Ok(tally)
}

impl Tally {
    fn note_preferred(&mut self, verdict: Verdict, status: &PeerStatus, is_patroni: bool) {
        let kept = match verdict {
            Verdict::HigherPriority { .. } => &mut self.outranked,
            // Damage must not delay a failover, and such a peer cannot take the lock.
            Verdict::PeerIsSound { .. } if !status.reaches_etcd => return,
            Verdict::PeerIsSound { .. } => &mut self.sounder,
            Verdict::PeerInLeadersSite { .. } | Verdict::PeerInRequestedSite { .. } => {
                // A site that has lost etcd must not delay the failover to another site.
                if !status.reaches_etcd && !is_patroni {
                    return;
                }
                &mut self.nearer
            }
            _ => &mut self.fitter,
        };
        kept.get_or_insert(verdict);
    }

    fn proof(&self, race: &Race<'_>) -> Result<Proof, Verdict> {
        let need = quorum(race.view, race.config);
        if !needs_votes(race.view, race.config) {
            Proof::without_votes(race)
        } else if !self.former_is_ahead && led_last(race) {
            Ok(Proof::LedLast)
        } else if !self.former_is_ahead && has_final_wal(race) {
            Ok(Proof::FinalWal)
        } else if self.votes >= i64::from(need) {
            Ok(Proof::Votes)
        } else if self.former_confirms {
            Ok(Proof::FinalWal)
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
            && self.votes <= i64::from(quorum(race.view, race.config));
        let outranked = (self.nearer.or(self.outranked)).filter(|_| !only_we_can_win);
        let replays = self.replays.filter(|_| proof == Proof::Asynchronous);
        let replays = replays.map(|peer| Verdict::PeerReplays { peer, enough: true });
        let verdict = recovering_leader(race)
            .or_else(|| stopped_leader(race))
            .filter(|_| proof == Proof::Asynchronous)
            .or(outranked)
            .or(replays)
            .or(self.fitter)
            .or(self.sounder.filter(|_| !only_we_can_win))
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

/// Whether `peer` was the last primary, and we have all its WAL. We may have more only if we cannot replay that, as
/// with an incomplete record. Otherwise the peer was restored from a backup, and proves nothing (guarantee S3).
fn has_all_wal_of(race: &Race<'_>, peer: &MemberName, status: &PeerStatus) -> bool {
    was_last_primary(race, peer, status.timeline)
        && status.timeline == race.timeline
        && status.position < race.position
        && race.position.bytes_ahead_of(status.position) == race.backlog
}

/// The verdict if the last leader has not released the lock, and its agent is starting PostgreSQL again. The worst
/// case: the recovery hangs, and there is no primary for `primary_start_timeout`, as after a crash of the postmaster.
fn recovering_leader(race: &Race<'_>) -> Option<Verdict> {
    let record = &race.view.record.as_ref()?.record;
    let (member, answer) = (
        race.view.member(&record.owner),
        race.answers.get(&record.owner)?,
    );
    // Its key may show the end of the start before its response does.
    let starts = member.is_some_and(|member| {
        member.state.as_deref() == Some(PgState::Starting.as_str())
            || (member.is_running() && !member.is_primary())
    });
    let recovers = match &answer.status {
        // After an outage of etcd, its key may still be that of its previous agent. A slow etcd may have no key yet.
        Some(status) => {
            is_candidate(status)
                && (member.is_some() || status.reaches_etcd)
                && (status.lower_bound || status.starting || (starts && status.agent_only))
        }
        None => starts && answer.open && !answer.retry,
    };
    let applies = record.state == RecordState::Held
        && (race.view.failover.as_ref())
            .is_none_or(|request| request.candidate.as_ref() == Some(&record.owner))
        && !member
            .and_then(|member| member.trouble)
            .is_some_and(|trouble| trouble.is_outage())
        && race.config.standby_cluster.is_none();
    let reports_recovery =
        (answer.status.as_ref()).is_some_and(|status| status.lower_bound || status.starting);
    let is_silent = member.is_some_and(|member| member.is_running()) && !reports_recovery;
    let peer = record.owner.clone();
    (applies && recovers).then_some(match is_silent {
        true => Verdict::LeaderIsSilent { peer },
        false => Verdict::LeaderRecovers { peer },
    })
}

/// The size of a shutdown checkpoint in the WAL, with a page header. So few bytes have no room for a commit as well.
const CHECKPOINT_BYTES: u64 = 144;

/// The verdict if the last leader has shut down cleanly after we had stopped streaming, and is not back yet. Its machine
/// is probably booting, too. The worst case: it is gone, and the failover takes `ttl` longer.
fn stopped_leader(race: &Race<'_>) -> Option<Verdict> {
    let record = &race.view.record.as_ref()?.record;
    let (timeline, end) = record.final_position?;
    let status = responded(race.answers.get(&record.owner));
    let member = race.view.member(&record.owner);
    let is_tagged = member.is_some_and(|member| Tags(member.tags.clone()).nofailover());
    let lacks_commits =
        race.timeline <= Some(timeline) && end.bytes_ahead_of(race.position) > CHECKPOINT_BYTES;
    let applies = record.state == RecordState::Released
        && record.owner != *race.me
        && race.view.failover.is_none()
        && race.view.highest_timeline() <= Some(timeline)
        && !is_tagged
        && lacks_commits;
    // A leader that is locked out cannot take the lock yet, so its position would not hold us back.
    let is_back = status.is_some_and(|status| {
        let is_better = peer_is_better(race, &record.owner, status).is_some();
        is_final(status) && !(status.locked_out && is_better)
    });
    (applies && !is_back).then(|| Verdict::LeaderHasMore {
        peer: record.owner.clone(),
    })
}

/// The election for a voter that a manual failover names. The request replaces the votes of members that are down, but
/// does not overrule a voter that could take over with more commits.
pub(super) fn for_failover(race: &Race<'_>) -> Result<Elected, Verdict> {
    let mut verdict = Verdict::Requested;
    for peer in race.electorate(Ballot::Requested) {
        let trouble = race.view.member(&peer).and_then(|member| member.trouble);
        let works = !trouble.is_some_and(|trouble| trouble.is_outage());
        let able = |status: &&PeerStatus| works && is_candidate(status) && !status.is_primary;
        let Some(status) = responded(race.answers.get(&peer)).filter(able) else {
            continue;
        };
        if let Some(better) = peer_is_better(race, &peer, status) {
            return Err(better);
        }
        if status.lower_bound {
            verdict = Verdict::PeerReplays { peer, enough: true };
        }
    }
    Ok(Elected {
        proof: Proof::Operator,
        verdict,
    })
}
