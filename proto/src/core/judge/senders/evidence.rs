//! What shows that a WAL sender is not the member's.
//!
//! A member's key in etcd may be old, so it only starts a check. A sender is terminated only on the evidence of our own
//! server, or of reports that the member has sampled after the sender's claim.

use super::Question;
use crate::config::ClusterConfig;
use crate::core::seen::{NameUse, PeerAnswer, PeerStatus, SenderCheck, WalSender};
use crate::dcs::MemberRecord;
use crate::ids::MemberName;
use crate::wal::Lsn;

/// Senders that do not belong to the member.
pub(super) struct Finding<'s> {
    pub senders: Vec<&'s WalSender>,
    /// None of `senders` is the member's. Otherwise one may be, and none is terminated.
    pub is_proved: bool,
    /// The senders are not merely left from a broken connection of the member.
    pub is_alive: bool,
    pub why: &'static str,
}

pub(super) fn claims(senders: &[&WalSender]) -> Vec<(i32, Lsn)> {
    senders.iter().map(|s| (s.pid, s.flush_lsn)).collect()
}

fn lacks_slot(name: &MemberName, config: &ClusterConfig, sender: &WalSender) -> bool {
    config.use_slots && (sender.slot.as_ref()).is_some_and(|slot| *slot != name.slot_name())
}

/// The senders beside the one that holds the member's slot. A sender that is alone may be the member's even without the
/// slot, just after `use_slots` was switched on.
pub(super) fn without_the_slot<'s>(
    name: &MemberName,
    config: &ClusterConfig,
    senders: &[&'s WalSender],
) -> Vec<&'s WalSender> {
    let is_held = senders.len() > 1 && senders.iter().any(|s| s.slot == Some(name.slot_name()));
    let others = senders.iter().copied();
    others
        .filter(|sender| is_held && lacks_slot(name, config, sender))
        .collect()
}

/// Whether the sender differs from the member's earlier connections.
pub(super) fn is_unfamiliar(
    name: &MemberName,
    config: &ClusterConfig,
    known: &NameUse,
    sender: &WalSender,
) -> bool {
    match &known.address {
        Some(address) => address != sender.address(),
        None => lacks_slot(name, config, sender),
    }
}

/// Whether our own server shows a reason to check these senders.
pub(super) fn is_odd(question: &Question<'_>, known: &NameUse, senders: &[&WalSender]) -> bool {
    let Question { name, config, .. } = *question;
    let is_odd = |sender: &&WalSender| {
        name == question.me
            || lacks_slot(name, config, sender)
            || is_unfamiliar(name, config, known, sender)
            || (known.foreign.as_ref()).is_some_and(|foreign| foreign.pids.contains(&sender.pid))
    };
    senders.len() > 1 || senders.iter().any(is_odd)
}

/// Patroni has not always reported `replication_state`. This agent publishes the version of a Patroni that does.
fn reports_its_stream(member: &MemberRecord) -> bool {
    let major = member.version.as_deref().and_then(|v| v.split('.').next());
    major.and_then(|major| major.parse::<u32>().ok()) >= Some(4)
}

fn key_streams(member: &MemberRecord) -> bool {
    member.streams()
}

/// Whether etcd shows a reason to check a sender of this member.
pub(super) fn key_denies(question: &Question<'_>) -> bool {
    let denies = |member: &MemberRecord| reports_its_stream(member) && !key_streams(member);
    question.member().is_none_or(denies) || question.cascades()
}

/// The member's status, if it was sampled after the claims and shows the state of the server.
pub(super) fn report<'a>(
    question: &Question<'a>,
    check: &SenderCheck,
) -> Option<(&'a PeerAnswer, &'a PeerStatus)> {
    let answer = question
        .answer
        .filter(|a| a.tells_since(check.claimed_at))?;
    let status = answer.status.as_ref()?;
    (!status.agent_only && !status.locked_out).then_some((answer, status))
}

/// Continues the check, and returns the strongest finding.
pub(super) fn weigh<'s>(
    question: &Question<'_>,
    known: &mut NameUse,
    check: &mut SenderCheck,
    senders: &[&'s WalSender],
) -> Option<Finding<'s>> {
    // One sample can show a sender that has released its slot and is about to exit.
    if question.sampled_at <= check.since {
        return None;
    }
    let reported = by_report(question, known, check, senders);
    let vouches = |member: &MemberRecord| {
        key_streams(member) && member.position().is_some_and(|at| at > check.written)
    };
    if check.dispute.is_none() && question.member().is_some_and(vouches) {
        adopt(question, known, senders);
    }
    reported
        .or_else(|| by_our_server(question, check, senders))
        .or_else(|| by_silence(question, known, check, senders))
}

/// The member has received WAL that was written during the check, so a single sender is the member's.
fn adopt(question: &Question<'_>, known: &mut NameUse, senders: &[&WalSender]) {
    if let ([own], false) = (senders, question.cascades()) {
        known.address = Some(own.address().to_owned());
    }
}

fn alive<'s>(check: &SenderCheck, senders: &[&'s WalSender]) -> Vec<&'s WalSender> {
    let all = senders.iter().copied();
    all.filter(|s| s.flush_lsn > check.written).collect()
}

fn by_our_server<'s>(
    question: &Question<'_>,
    check: &SenderCheck,
    senders: &[&'s WalSender],
) -> Option<Finding<'s>> {
    let others = without_the_slot(question.name, question.config, senders);
    let alive = alive(check, senders);
    let (senders, is_proved, why) = if question.name == question.me {
        (senders.to_vec(), true, "that is the name of this primary")
    } else if !others.is_empty() {
        (others, true, "another connection holds the member's slot")
    } else if alive.len() > 1 {
        (alive, false, "several connections confirm new WAL")
    } else {
        return None;
    };
    Some(Finding {
        senders,
        is_proved,
        is_alive: true,
        why,
    })
}

/// Compares the claims with the member's report, and notes the next claims. One contradiction proves nothing: the
/// member's stream may have just ended, or may pause at the end of a timeline.
fn by_report<'s>(
    question: &Question<'_>,
    known: &mut NameUse,
    check: &mut SenderCheck,
    senders: &[&'s WalSender],
) -> Option<Finding<'s>> {
    let now = question.now;
    // Only a later sample shows that the senders have outlasted the report.
    let (_, status) = report(question, check).filter(|(a, _)| a.ends_at() < question.sampled_at)?;
    let denies = !status.streaming && question.member().is_some_and(reports_its_stream);
    let claimed = std::mem::replace(&mut check.claims, claims(senders));
    let claimed = claimed.into_iter().map(|(_, position)| position);
    let (disputed, covered): (Vec<_>, Vec<_>) = (senders.iter().copied().zip(claimed))
        .partition(|(_, claim)| denies || status.position < *claim);
    (check.claimed_at, check.agreed) = (now, disputed.is_empty());
    if check.agreed {
        check.dispute = None;
        known.foreign.take_if(|foreign| !foreign.barred);
        if covered.iter().any(|(_, claim)| *claim > check.written) {
            adopt(question, known, senders);
        }
        return None;
    }
    let (since, written) = *check
        .dispute
        .get_or_insert((now, question.sample.flush_lsn));
    let has_lasted = now.since(since) >= question.config.native.patience.duration();
    let is_new = |claim: Lsn| now > since && claim > written;
    let is_foreign = |(_, claim): &&(&WalSender, Lsn)| has_lasted || is_new(*claim);
    let found: Vec<_> = disputed.iter().filter(is_foreign).collect();
    let is_alive = found.iter().any(|(sender, claim)| {
        is_new(*claim) || is_unfamiliar(question.name, question.config, known, sender)
    });
    (!found.is_empty()).then(|| Finding {
        senders: found.iter().map(|(sender, _)| *sender).collect(),
        is_proved: true,
        is_alive,
        why: match denies {
            true => "the member reports that it does not stream",
            false => "the connection confirms WAL that the member does not have",
        },
    })
}

/// Without reports, a sender that resembles the member's earlier ones counts, because a standby outlives its agent.
fn by_silence<'s>(
    question: &Question<'_>,
    known: &NameUse,
    check: &SenderCheck,
    senders: &[&'s WalSender],
) -> Option<Finding<'s>> {
    let Question { name, config, .. } = *question;
    let state = question.member().and_then(|member| member.state.as_deref());
    let mut senders = alive(check, senders);
    senders.retain(|s| state == Some("stopped") || is_unfamiliar(name, config, known, s));
    let is_silent = report(question, check).is_none()
        && question.now.since(check.claimed_at) >= config.native.patience.duration();
    (is_silent && !senders.is_empty()).then_some(Finding {
        senders,
        is_proved: false,
        is_alive: true,
        why: "the member does not confirm that the connection is its own",
    })
}
