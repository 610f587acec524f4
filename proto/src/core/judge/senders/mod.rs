//! Guarantee S3: only a member's own connection confirms commits.
//!
//! PostgreSQL knows a standby only by the `application_name` that the standby chooses. A terminated client reconnects
//! at once, so the only protection is to keep its name out of `synchronous_standby_names`: the name is *barred*, for the
//! member too, until no doubtful sender has used it for `ttl`.
//!
//! The worst cases: a foreign sender confirms commits until it is found. While it stays, the member is not synchronous,
//! so the commits of a pair have no standby, or wait in strict mode.

mod evidence;

use self::evidence::{Finding, is_unfamiliar, without_the_slot};
use super::cascade;
use crate::config::{ClusterConfig, Tags};
use crate::core::seen::{
    ForeignSender, LocalPostgres, NameUse, PeerAnswer, SenderCheck, SenderState, Senders, Sql,
    SqlSample, WalSender,
};
use crate::dcs::{ClusterView, MemberRecord};
use crate::ids::MemberName;
use crate::time::MonoTime;
use std::collections::BTreeMap;
use std::time::Duration;

/// A member's key shows a new connection a little later than the primary does. No report is requested meanwhile.
const KEY_DELAY: Duration = Duration::from_millis(500);

/// The pause between two terminations under one name.
const TERMINATE_EVERY: Duration = Duration::from_millis(500);

/// What the primary knows when it reviews one name.
#[derive(Clone, Copy, Debug)]
pub struct Question<'a> {
    /// The current time.
    pub now: MonoTime,
    /// The local member, which runs as a primary.
    pub me: &'a MemberName,
    /// The name to review.
    pub name: &'a MemberName,
    /// The last view of etcd.
    pub view: &'a ClusterView,
    /// The dynamic configuration.
    pub config: &'a ClusterConfig,
    /// The latest sample of the local PostgreSQL.
    pub sample: &'a SqlSample,
    /// When `sample` was taken.
    pub sampled_at: MonoTime,
    /// The last request to the member.
    pub answer: Option<&'a PeerAnswer>,
}

/// What the primary must do about one name.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Review {
    /// The pids of the senders to terminate.
    pub terminate: Vec<i32>,
    /// Why a sender is not the member's, if that is news.
    pub found: Option<&'static str>,
    /// The check needs a report of the member.
    pub needs_report: bool,
    /// The check needs a new sample.
    pub needs_sample: bool,
}

impl Question<'_> {
    fn member(&self) -> Option<&MemberRecord> {
        self.view.member(self.name)
    }

    /// Whether the member's stream may come from another standby, so that its reports vouch for none of our senders.
    fn cascades(&self) -> bool {
        let source = |member: &MemberRecord| {
            cascade::source(self.view, self.name, &Tags(member.tags.clone()))
        };
        self.member()
            .and_then(source)
            .is_some_and(|source| source != *self.me)
    }
}

/// The senders that can confirm commits under this name. Backups and the agents' own queries report no position. A
/// standby that is ahead shows that our own data may be old, which other rules examine.
fn under_name<'s>(sample: &'s SqlSample, name: &MemberName) -> Vec<&'s WalSender> {
    let confirms = |sender: &&WalSender| {
        name.same_standby(sender.own_name())
            && matches!(sender.state, SenderState::Streaming | SenderState::Catchup)
            && sender.flush_lsn.some().is_some()
            && !sender.ahead
    };
    let mut senders: Vec<&WalSender> = sample.wal_senders.iter().filter(confirms).collect();
    senders.sort_by_key(|sender| sender.pid);
    senders
}

fn is_about(check: &SenderCheck, senders: &[&WalSender]) -> bool {
    let pids = check.claims.iter().map(|(pid, _)| *pid);
    pids.eq(senders.iter().map(|sender| sender.pid))
}

/// Reviews the senders that use one name, and updates what is `known` of it.
pub fn review(question: &Question<'_>, known: &mut NameUse) -> Review {
    let now = question.now;
    let senders = under_name(question.sample, question.name);
    let is_odd = evidence::is_odd(question, known, &senders);
    if !is_odd && (senders.is_empty() || !evidence::key_denies(question)) {
        known.check = None;
        if let [own] = senders[..] {
            known.address = Some(own.address().to_owned());
        }
        let ttl = question.config.timing.ttl();
        known.foreign.take_if(|foreign| {
            now.since(foreign.seen_at) >= ttl || (!foreign.barred && !senders.is_empty())
        });
        return Review::default();
    }
    let running = known.check.take().filter(|check| is_about(check, &senders));
    let mut check = running.unwrap_or_else(|| SenderCheck {
        since: now,
        written: question.sample.flush_lsn,
        claims: evidence::claims(&senders),
        claimed_at: now,
        ..SenderCheck::default()
    });
    let finding = evidence::weigh(question, known, &mut check, &senders);
    let has_report = evidence::report(question, &check).is_some();
    let is_due = is_odd || now.since(check.since) >= KEY_DELAY;
    let mut review = Review {
        found: finding.and_then(|finding| note(now, known, finding)),
        needs_report: is_due && !has_report && question.name != question.me,
        needs_sample: has_report || (is_odd && question.sampled_at <= check.since),
        terminate: Vec::new(),
    };
    if let Some(foreign) = &mut known.foreign {
        if !only_the_member_is_left(question, &check, foreign, &senders) {
            foreign.seen_at = now;
            review.terminate = to_terminate(question, foreign, &senders);
        } else if now.since(foreign.seen_at) >= question.config.timing.ttl() {
            known.foreign = None;
        }
    }
    known.check = Some(check);
    review
}

/// Members are asked once a second, so a report of this age is current whatever `garden.patience` is.
const REPORT_AGE_MIN: Duration = Duration::from_secs(3);

/// Whether the member has just reported that it streams from us, with all WAL that the only sender has confirmed. Its
/// address stays unfamiliar until new WAL is written, which may never happen while all clients wait for this standby.
fn only_the_member_is_left(
    question: &Question<'_>,
    check: &SenderCheck,
    foreign: &ForeignSender,
    senders: &[&WalSender],
) -> bool {
    let patience = question.config.native.patience.duration();
    matches!(senders, [only] if !foreign.pids.contains(&only.pid))
        && check.agreed
        && question.now.since(check.claimed_at) < patience.max(REPORT_AGE_MIN)
        && !question.cascades()
}

/// Stores a finding. Returns its reason, unless that has been reported.
fn note(now: MonoTime, known: &mut NameUse, finding: Finding<'_>) -> Option<&'static str> {
    let before = known.foreign.take();
    let is_proved = finding.is_proved;
    let pids = finding.senders.iter().filter(|_| is_proved).map(|s| s.pid);
    let pids: Vec<i32> = pids.collect();
    // The sender of a broken connection does not come back after it was terminated.
    let is_back = |before: &ForeignSender| pids.iter().any(|pid| !before.pids.contains(pid));
    let barred = finding.is_alive || before.as_ref().is_some_and(|b| b.barred || is_back(b));
    let is_news = before.as_ref().is_none_or(|before| before.barred != barred);
    let mut from: Vec<&str> = finding.senders.iter().map(|s| s.address()).collect();
    from.dedup();
    known.foreign = Some(ForeignSender {
        seen_at: now,
        from: from.join(" or "),
        barred,
        ended_at: before.as_ref().and_then(|before| before.ended_at),
        pids: match before {
            Some(before) if pids.is_empty() => before.pids,
            _ => pids,
        },
    });
    is_news.then_some(finding.why)
}

/// The foreign senders that can still confirm commits, or keep the member from its slot. Any other is harmless, and
/// stays: while it is visible, even a restarted agent keeps its name barred.
fn to_terminate(
    question: &Question<'_>,
    foreign: &mut ForeignSender,
    senders: &[&WalSender],
) -> Vec<i32> {
    let is_due = |at: MonoTime| at < question.sampled_at && at + TERMINATE_EVERY <= question.now;
    if !foreign.ended_at.is_none_or(is_due) {
        return Vec::new();
    }
    let slot = Some(question.name.slot_name());
    let harms = |s: &&&WalSender| {
        foreign.pids.contains(&s.pid) && (!s.sync_state.is_async() || s.slot == slot)
    };
    let pids: Vec<i32> = senders.iter().filter(harms).map(|s| s.pid).collect();
    if !pids.is_empty() {
        foreign.ended_at = Some(question.now);
    }
    pids
}

/// The names that must not confirm commits, each with the address of the foreign sender.
pub fn barred(senders: &Senders) -> BTreeMap<MemberName, String> {
    let of = |(name, known): (&MemberName, &NameUse)| {
        let foreign = known.foreign.as_ref().filter(|foreign| foreign.barred)?;
        Some((name.clone(), foreign.from.clone()))
    };
    senders.iter().filter_map(of).collect()
}

/// Whether no sender counts as this member's: the name is barred, or it is not synchronous yet and a check is due.
fn is_withheld(
    sample: &SqlSample,
    name: &MemberName,
    known: &NameUse,
    config: &ClusterConfig,
) -> bool {
    if known.foreign.as_ref().is_some_and(|foreign| foreign.barred) {
        return true;
    }
    let senders = under_name(sample, name);
    let is_vouched = (known.check.as_ref()).is_some_and(|c| c.agreed && is_about(c, &senders));
    let is_doubtful = !without_the_slot(name, config, &senders).is_empty()
        || (!is_vouched
            && senders
                .iter()
                .any(|s| is_unfamiliar(name, config, known, s)));
    is_doubtful && senders.iter().all(|sender| sender.sync_state.is_async())
}

/// The local server as rules and reports must see it: a sender that does not count as a member's has a name of its own
/// that matches no member. `None` if no sender is affected.
pub fn attributed(
    postgres: &LocalPostgres,
    view: Option<&ClusterView>,
    senders: &Senders,
    config: &ClusterConfig,
) -> Option<LocalPostgres> {
    let sample = match &postgres.sql {
        Sql::Sample(sample) if !sample.in_recovery && !sample.wal_senders.is_empty() => sample,
        _ => return None,
    };
    let unknown = NameUse::default();
    let members = view.into_iter().flat_map(|view| view.members.keys());
    let withheld: Vec<&MemberName> = members
        .filter(|name| !senders.contains_key(*name))
        .map(|name| (name, &unknown))
        .chain(senders)
        .filter(|(name, known)| is_withheld(sample, name, known, config))
        .map(|(name, _)| name)
        .collect();
    if withheld.is_empty() {
        return None;
    }
    let mut sample = sample.clone();
    for sender in &mut sample.wal_senders {
        if withheld.iter().any(|n| n.same_standby(sender.own_name())) {
            let unverified = format!("unverified/{}", sender.pid);
            sender.claims = Some(std::mem::replace(&mut sender.application_name, unverified));
        }
    }
    Some(LocalPostgres {
        sql: Sql::Sample(sample),
        ..postgres.clone()
    })
}
