//! Describes the state of the cluster and the failover forecast in sentences.

use super::forecast::{self, Blocker, Forecast, Loss};
use super::way_out::{self, Goal};
use super::{Facts, Severity};
use crate::rest::cluster::is_promoting;
use crate::rest::live::SILENT;
use proto::config::Tags;
use proto::core::judge::slots;
use proto::core::reason::with_advice;
use proto::dcs::{MemberRecord, Trouble};
use proto::ids::MemberName;
use std::collections::BTreeSet;

/// Whether the leader's member key shows a failure.
fn leader_fails(facts: &Facts) -> bool {
    let fails = |record: &MemberRecord| {
        !record.is_running() || record.trouble.is_some_and(Trouble::is_outage)
    };
    facts.leader_record().is_some_and(fails)
}

fn leader_is_promoting(facts: &Facts) -> bool {
    facts.config.standby_cluster.is_none() && facts.leader_record().is_some_and(is_promoting)
}

/// The present state, as one sentence.
pub(super) fn headline(facts: &Facts) -> String {
    match facts.leader() {
        None => String::from("The cluster has no leader."),
        Some(name) if leader_fails(facts) => format!("{name} is the leader, but is not working."),
        Some(name) if leader_is_promoting(facts) => format!("{name} is being promoted."),
        Some(name) if facts.config.standby_cluster.is_some() => {
            format!("{name} leads this standby cluster.")
        }
        Some(name) => format!("{name} leads."),
    }
}

/// The severity of the state and of the forecast. A cluster with a single member is assumed to be intended.
pub(super) fn severity(facts: &Facts, forecast: &Forecast) -> Severity {
    if facts.leader().is_none() || leader_fails(facts) {
        return Severity::Critical;
    }
    match forecast {
        Forecast::None(Blocker::Paused)
        | Forecast::Unknown
        | Forecast::Ready {
            loss: Loss::Timeline(_),
            ..
        } => Severity::Warning,
        Forecast::Ready { .. } | Forecast::None(Blocker::NoStandby) => {
            match leader_is_promoting(facts) {
                true => Severity::Warning,
                false => Severity::Ok,
            }
        }
        Forecast::None(_) => Severity::Critical,
    }
}

/// The failover forecast as text, shown after the sentence about the cluster's present state.
pub(super) fn outlook(facts: &Facts, forecast: &Forecast) -> String {
    let text = match facts.leader() {
        None => without_leader(facts, forecast),
        Some(_) if leader_fails(facts) => successor(facts),
        Some(_) => if_lost(facts, forecast),
    };
    format!("{text}.")
}

const UNKNOWN: &str = "it is not known whether a standby can take over";

fn if_lost(facts: &Facts, forecast: &Forecast) -> String {
    match forecast {
        Forecast::Ready {
            successors,
            seconds,
            loss,
        } => format!(
            "If it is lost, {} takes over in about {seconds} s{}",
            either(successors),
            cost_of_takeover(facts, successors, *loss)
        ),
        Forecast::None(Blocker::NoStandby) => {
            String::from("If it is lost, no member can take over, because there is no standby")
        }
        Forecast::None(Blocker::NoCandidate) => {
            format!("If it is lost, {}", no_candidate(facts))
        }
        Forecast::None(blocker) => blocked(facts, *blocker),
        Forecast::Unknown => format!("If it is lost, {UNKNOWN}"),
    }
}

/// States that none of the standbys is eligible, and what to do; without a final full stop.
pub fn no_candidate(facts: &Facts) -> &'static str {
    let mut standbys = facts.standbys();
    match standbys.all(|(_, record)| Tags(record.tags.clone()).nofailover()) {
        true => {
            "no member can take over. Every standby has the tag nofailover, or failover_priority 0: remove that tag \
             from one standby, and reload its agent"
        }
        false if facts.etcd == super::EtcdState::Unavailable => {
            "no member can take over. Restore etcd"
        }
        false => "no member can take over. Repair a standby",
    }
}

/// As [`cost`], with the logical slots of which one of the `successors` has no copy.
fn cost_of_takeover(facts: &Facts, successors: &[MemberName], loss: Loss) -> String {
    let records = successors.iter().filter_map(|name| facts.view.member(name));
    let lost =
        records.flat_map(|record| slots::lost_with(&facts.view, &facts.config, None, record));
    let lost = Vec::from_iter(lost.collect::<BTreeSet<String>>()).join(", ");
    match loss {
        _ if lost.is_empty() => cost(loss),
        Loss::Nothing => format!(" and no commit is lost, but these logical slots may be: {lost}"),
        _ => format!("{}; these logical slots may be lost: {lost}", cost(loss)),
    }
}

/// The clause that ends a sentence about a takeover, and states the loss.
pub(super) fn cost(loss: Loss) -> String {
    match loss {
        Loss::Nothing => String::from(" and nothing is lost"),
        Loss::LastCommits => {
            String::from("; commits are asynchronous, so the last ones may be lost")
        }
        Loss::Timeline(timeline) => format!(", but without the commits of timeline {timeline}"),
        Loss::Unflushed => String::from("; with remote_write, the last commits may be lost"),
        Loss::NoCommits => String::new(),
    }
}

/// Why no member can take over, and what to do.
fn blocked(facts: &Facts, blocker: Blocker) -> String {
    let fact = match blocker {
        Blocker::NoStandby | Blocker::NoCandidate => String::from("No member can take over"),
        _ => format!("No member can take over, because {blocker}"),
    };
    with_steps(facts, with_advice(&fact, remark(facts, blocker)), blocker)
}

/// What an operator must know about the condition that prevents a failover, apart from the steps of [`way_out`].
fn remark(facts: &Facts, blocker: Blocker) -> Option<&'static str> {
    match blocker {
        Blocker::EtcdUnavailable => Some("Restore etcd; PostgreSQL needs no action"),
        Blocker::EtcdQuorum => {
            Some("Start the etcd servers that are down, or add servers on other machines")
        }
        Blocker::EtcdFull => Some("`gardenctl doctor` shows how to free space"),
        Blocker::RecordUnreadable => {
            way_out::has_primary(facts).then_some("Correct or delete the key")
        }
        Blocker::Paused => None,
        Blocker::Forgotten => Some("Only the last leader resumes by itself"),
        Blocker::NoStandby | Blocker::NoCandidate if facts.are_all_empty() => {
            Some("No member has data")
        }
        Blocker::NoStandby | Blocker::NoCandidate => {
            let all_run = !facts.keepers().is_empty() && facts.stopped_keepers().is_empty();
            all_run.then_some(
                "The last leader runs, but is not elected, as after a restore of its data",
            )
        }
    }
}

/// Appends the steps that remove this condition, unless its [`remark`] says all.
fn with_steps(facts: &Facts, text: String, blocker: Blocker) -> String {
    let goal = match blocker {
        Blocker::EtcdUnavailable | Blocker::EtcdQuorum | Blocker::EtcdFull => return text,
        Blocker::Paused => Goal::EndOfPause,
        _ if way_out::has_primary(facts) => return text,
        _ => Goal::Writes,
    };
    format!("{text}. {}", way_out::advice(facts, goal))
}

/// The text after `Failover:` in `gardenctl explain`, without a final full stop. Scripts match its phrases, so it is
/// worded differently from the status page. It omits the steps that restore writes, which precede it.
pub fn failover_line(facts: &Facts) -> String {
    let forecast = Forecast::of(facts);
    match impossible(facts, &forecast) {
        Some((why, blocker)) if way_out::has_primary(facts) => {
            return with_steps(facts, why, blocker);
        }
        Some((why, _)) => return why,
        None => {}
    }
    let Some(leader) = facts.leader() else {
        return why_no_leader(facts, &forecast);
    };
    if leader_fails(facts) {
        return format!(
            "{leader} is the leader and does not work. {}",
            successor(facts)
        );
    }
    let outcome = match forecast {
        Forecast::Ready {
            successors,
            seconds,
            loss,
        } => {
            let names: Vec<&str> = successors.iter().map(MemberName::as_str).collect();
            let (names, cost) = (
                names.join(" or "),
                cost_of_takeover(facts, &successors, loss),
            );
            format!("{names} can take over, within about {seconds} s{cost}")
        }
        Forecast::None(Blocker::NoStandby) => {
            String::from("there is no other member that can take over")
        }
        Forecast::None(_) => no_candidate(facts).to_owned(),
        Forecast::Unknown => UNKNOWN.to_owned(),
    };
    format!("if {leader} is lost, {outcome}")
}

/// What `gardenctl` prints for a cluster without a leader, without a final full stop. Scripts match its phrases.
pub fn no_leader_line(facts: &Facts) -> String {
    let forecast = Forecast::of(facts);
    let why = why_no_leader(facts, &forecast);
    match forecast {
        Forecast::None(blocker) => with_steps(facts, why, blocker),
        Forecast::Ready { .. } | Forecast::Unknown => why,
    }
}

fn why_no_leader(facts: &Facts, forecast: &Forecast) -> String {
    if let Some((why, _)) = impossible(facts, forecast) {
        return format!("nobody leads, and a failover is {why}");
    }
    let Forecast::None(blocker) = *forecast else {
        return format!("nobody leads. {}", without_leader(facts, forecast));
    };
    let fact = match blocker {
        Blocker::Forgotten => "etcd has forgotten this cluster",
        _ => "nobody leads, and no member can take over",
    };
    with_advice(fact, remark(facts, blocker))
}

/// Completes "a failover is …" if the reason that prevents a failover does not depend on the
/// members.
fn impossible(facts: &Facts, forecast: &Forecast) -> Option<(String, Blocker)> {
    let Forecast::None(blocker) = *forecast else {
        return None;
    };
    let fact = match blocker {
        Blocker::EtcdUnavailable => String::from("impossible, because etcd does not answer"),
        Blocker::EtcdQuorum | Blocker::EtcdFull | Blocker::RecordUnreadable => {
            format!("impossible, because {blocker}")
        }
        Blocker::Paused => format!("switched off, because {blocker}"),
        Blocker::Forgotten | Blocker::NoStandby | Blocker::NoCandidate => return None,
    };
    Some((with_advice(&fact, remark(facts, blocker)), blocker))
}

/// Which member replaces a leader that is not working and still holds the lock; without a final full stop.
pub fn successor(facts: &Facts) -> String {
    let leader = facts.leader().map_or("the leader", MemberName::as_str);
    let names = match Forecast::of(facts) {
        Forecast::Ready { successors, .. } => successors,
        Forecast::None(Blocker::NoStandby | Blocker::NoCandidate) => Vec::new(),
        Forecast::None(blocker) => return blocked(facts, blocker),
        Forecast::Unknown => return format!("Repair {leader}: {UNKNOWN}"),
    };
    let (failover, who) = (way_out::failover(facts), either(&names));
    if names.is_empty() {
        let manual = failover.map_or("", |_| ". Only a manual failover can replace it");
        return format!("No member can take over, so repair {leader}{manual}");
    }
    let record = facts.leader_record();
    let Some(record) = record.filter(|record| record.state.as_deref() != Some(SILENT)) else {
        let seconds = forecast::patience(facts);
        return format!(
            "{who} takes over within about {seconds} s, unless {leader} recovers first"
        );
    };
    // Suggest a manual command, because the leader's agent responds and keeps renewing the lease even though its
    // PostgreSQL is not working. One that needs a check, or names a member that is not eligible, is left to `explain`.
    let plain = failover.filter(|(name, step)| names.contains(name) && step.verify.is_none());
    let Some(command) = plain.map(|(_, step)| step.command(&facts.scope)) else {
        return format!("{who} could take over; `gardenctl explain` ends with the next step");
    };
    let limit = facts.config.native.primary_stall_timeout;
    match record.trouble.is_some_and(Trouble::is_outage) && limit.0 > 0 {
        true => format!(
            "It requests a failover when that has lasted for {limit}, if a standby is healthy; {command} does so now"
        ),
        false => {
            format!("It keeps the lock while its agent runs. {who} could take over: {command}")
        }
    }
}

fn without_leader(facts: &Facts, forecast: &Forecast) -> String {
    match forecast {
        Forecast::Ready { successors, .. } if facts.has_unattended_primary() => format!(
            "{} can take over when PostgreSQL of the last leader has stopped",
            either(successors),
        ),
        // Do not suggest a manual failover: the keys in etcd may be outdated, so such a failover
        // could lose commits.
        Forecast::Ready { successors, .. } => format!(
            "{} can take over; if no member does within {} s, `gardenctl explain` shows why",
            either(successors),
            facts.config.timing.ttl().as_secs(),
        ),
        Forecast::None(blocker) => blocked(facts, *blocker),
        Forecast::Unknown => format!("At the moment {UNKNOWN}"),
    }
}

/// "a or b", or the number of standbys if there are more than three.
fn either(names: &[MemberName]) -> String {
    let names: Vec<&str> = names.iter().map(MemberName::as_str).collect();
    match names.len() {
        0..=3 => names.join(" or "),
        count => format!("one of {count} standbys"),
    }
}
