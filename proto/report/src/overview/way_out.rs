//! The one step that restores writes in a cluster without a primary, and what it may lose.

use super::{EtcdState, Facts};
use crate::rest::MemberReport;
use crate::rest::live::SILENT;
use proto::core::judge::election::Obstacle;
use proto::core::judge::{confirmed, election, failsafe, tenure};
use proto::core::reason::{Cause, Reason};
use proto::dcs::{MemberRecord, PgState, RecordState, Trouble};
use proto::ids::MemberName;
use proto::wal::Timeline;

/// What an operator can do.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum WayOut {
    /// `gardenctl failover`.
    Failover {
        /// The member that would lose the fewest commits.
        candidate: MemberName,
        /// The members cannot verify that the old primary is down, so the operator must.
        old_primary_is_down: bool,
        /// `/sync` shows that the candidate has every synchronous commit.
        is_complete: bool,
    },
    /// Only members with the tag `nofailover` run; this one has the most WAL.
    RemoveTag(MemberName),
    /// The only members that could lead cannot log in to their PostgreSQL; this one has the most WAL.
    RepairLogin(MemberName),
    /// This standby cannot reach etcd, and a failover would be passed on to it because it has more WAL.
    Reconnect(MemberName),
    /// Only the pause keeps the members from starting PostgreSQL and electing a leader.
    Resume,
    /// No member that could be promoted runs.
    StartMember,
    /// All data directories are empty, but etcd still knows the cluster.
    BeginAgain,
    /// etcd is unavailable or full.
    RepairEtcd,
    /// `/record` cannot be read.
    DeleteRecord,
}

fn is_silent(record: &MemberRecord) -> bool {
    record.state.as_deref() == Some(SILENT)
}

fn works(record: &MemberRecord) -> bool {
    !is_silent(record) && !record.trouble.is_some_and(Trouble::is_outage)
}

impl WayOut {
    /// `None` while the leader works.
    pub fn of(facts: &Facts) -> Option<Self> {
        let leads =
            |record: &MemberRecord| record.is_primary() || facts.config.standby_cluster.is_some();
        if facts
            .leader_record()
            .is_some_and(|record| record.is_running() && works(record) && leads(record))
        {
            return None;
        }
        if facts.etcd != EtcdState::Available {
            return Some(Self::RepairEtcd);
        }
        if facts.view.record_garbled {
            return Some(Self::DeleteRecord);
        }
        let has = |name, record, obstacle| facts.heard.obstacles(name, record).contains(&obstacle);
        let able =
            running(facts).filter(|(name, record)| !has(*name, *record, Obstacle::CannotFence));
        let best = able.max_by_key(|(name, record)| {
            (
                // A failover overrides this obstacle, but loses commits; removing the others loses none.
                !has(*name, *record, Obstacle::Forked),
                facts.heard.may_lead(name, record),
                record.timeline,
                is_complete(facts, name, record),
                record.position(),
                facts.view.sync.lists(name),
            )
        });
        if let Some(name) = best.and_then(|(_, record)| blocks_without_etcd(facts, record)) {
            return Some(Self::Reconnect(name.clone()));
        }
        Some(match best {
            None if facts.config.pause && facts.members().any(|(_, record)| works(record)) => {
                Self::Resume
            }
            None if facts.are_all_empty() => Self::BeginAgain,
            None => Self::StartMember,
            Some((name, record)) if has(name, record, Obstacle::Tagged) => {
                Self::RemoveTag(name.clone())
            }
            Some((name, record)) if has(name, record, Obstacle::LockedOut) => {
                Self::RepairLogin(name.clone())
            }
            Some((name, record)) => Self::Failover {
                candidate: name.clone(),
                old_primary_is_down: failsafe::second_primary(&facts.view, &facts.config, name).is_some()
                    // The candidate refuses while it seems to get WAL from a primary without the lock.
                    || facts.has_unattended_primary()
                    || (facts.leader().is_none() && facts.config.pause && record.replication_state.as_deref() == Some("streaming")),
                is_complete: is_complete(facts, name, record),
            },
        })
    }

    /// The leader, if it is still a standby and works. Its promotion restores writes without an operator.
    pub(super) fn promoting(facts: &Facts) -> Option<&MemberName> {
        let record = facts.leader_record()?;
        let is_due = !facts.config.pause && facts.config.standby_cluster.is_none();
        let promotes = is_due && record.is_running() && works(record) && !record.is_primary();
        facts.leader().filter(|_| promotes)
    }

    /// The last leader, if it has not released the lock and its agent is starting PostgreSQL.
    fn recovering(facts: &Facts) -> Option<&MemberName> {
        let record = &facts.view.record.as_ref()?.record;
        let state = facts.view.member(&record.owner)?.state.as_deref();
        let starts = state == Some(PgState::Starting.as_str());
        (starts && record.state == RecordState::Held && !facts.config.pause)
            .then_some(&record.owner)
    }

    /// The last leader, if its agent runs and only the pause keeps it from starting PostgreSQL. That start loses nothing.
    pub(super) fn stopped_in_pause(facts: &Facts) -> Option<&MemberName> {
        let name = &facts.view.record.as_ref()?.record.owner;
        let record = facts.view.member(name)?;
        let report = facts.reports.get(name)?.as_ref().ok()?;
        let is_stopped = report.rule.as_deref() == Some(Reason::PausedDown.rule());
        let is_last = tenure::is_native(&facts.view)
            && facts.leader().is_none_or(|leader| leader == name)
            && !facts
                .members()
                .any(|(_, other)| other.is_primary() && other.is_running());
        // A restored etcd names an earlier leader.
        let timeline = facts.view.highest_timeline().unwrap_or(Timeline::FIRST);
        let is_outdated = facts
            .members()
            .any(|(_, other)| other.timeline > Some(timeline))
            || facts
                .reports
                .values()
                .flatten()
                .any(|report| report.has_cause(Cause::NotLastPrimary));
        let has_data = works(record) && !facts.lacks_data(name.as_str());
        (is_stopped && is_last && has_data && !is_outdated).then_some(name)
    }

    /// The advice, after the step that loses less, if there is one.
    pub fn sentences(&self, facts: &Facts) -> String {
        let when = if facts.is_moving_from_v2() {
            String::from(
                "The leader lock is still in etcd's v2 store, so run `migrate-node` on the remaining nodes. Only if that is impossible",
            )
        } else if let Some(name) = Self::promoting(facts) {
            format!("{name} is being promoted, so wait. Only if that hangs")
        } else if facts.has_unattended_primary() && !facts.config.pause {
            // In pause the standbys do not check whether that server responds.
            String::from(
                "The last leader may still take writes, so start its agent. Only if that is impossible",
            )
        } else if let Some(name) = Self::recovering(facts) {
            format!(
                "{name} is starting again and may have the last commits, so wait. Only if that takes too long"
            )
        } else if let Some(name) = Self::stopped_in_pause(facts) {
            format!(
                "{name} has led last, and is not started in pause, so run `gardenctl restart {} {name}`. No commit is lost. Only if that fails",
                facts.scope
            )
        } else if is_complete_after_resume(facts) {
            let resume = Self::Resume.text(facts);
            format!(
                "To restore writes now: {resume}. Only if no member takes over, or the pause must continue"
            )
        } else {
            String::from("To restore writes now")
        };
        let first = left_running(facts).map_or_else(String::new, |name| {
            format!(
                "If the machine of {name} runs, start its agent instead of what follows, because its PostgreSQL may still take writes. "
            )
        });
        format!("{first}{when}: {}.", self.text(facts))
    }

    /// The advice, without a final full stop.
    pub fn text(&self, facts: &Facts) -> String {
        let (scope, view) = (&facts.scope, &facts.view);
        // Patroni may have led since without changing `/record`.
        let record = view.record.as_ref().filter(|_| tenure::is_native(view));
        let name = record.map_or_else(String::new, |entry| format!(" ({})", entry.record.owner));
        let check = format!(
            "make sure that PostgreSQL of the last leader{name} is down and stays down, then "
        );
        match self {
            Self::Failover {
                candidate,
                old_primary_is_down,
                is_complete,
            } => {
                let (first, option) = match old_primary_is_down {
                    true => (check.as_str(), " --old-primary-is-down"),
                    false => ("", ""),
                };
                let loss = match is_complete {
                    true => String::from("No synchronous commit is lost"),
                    false if facts.config.pause => String::from(
                        "Acknowledged commits may be lost, and the cluster stays paused",
                    ),
                    false if facts.are_keepers_empty() => {
                        String::from("Acknowledged commits may be lost")
                    }
                    false => String::from(
                        "Acknowledged commits may be lost; starting the lost members instead avoids that",
                    ),
                };
                format!(
                    "{first}run `gardenctl failover {scope} --candidate {candidate}{option}`. {loss}"
                )
            }
            Self::RemoveTag(name) => format!(
                "remove the tag nofailover or failover_priority from the file of {name}, then run `gardenctl reload {scope} {name}`. No synchronous commit is lost, but the last asynchronous ones may be"
            ),
            Self::RepairLogin(name) => format!(
                "give the agent of {name} the password that its database has, in postgresql.authentication.superuser.password or \
                 PATRONI_SUPERUSER_PASSWORD, and restart that agent. Its log shows why the login is rejected. No synchronous commit is lost"
            ),
            Self::Reconnect(name) => format!(
                "repair the connection from {name} to etcd, because it has the most WAL. If that is impossible, stop its agent and \
                 run `gardenctl explain {scope}` again"
            ),
            Self::Resume => format!(
                "{check}run `gardenctl resume {scope} \
                 --old-primary-is-down`, so that the agents start PostgreSQL and elect a leader. No synchronous commit is lost"
            ),
            Self::StartMember => match super::problems::correctable(facts) {
                Some(name) => format!("correct the error that {name} reports, because that member has its data"),
                None => "start or repair a member that has the data, because none can be promoted now. If all are lost, restore a backup".into(),
            },
            Self::BeginAgain => format!(
                "mount the disks with the data, or restore a backup. To begin again with an empty database, run `gardenctl remove {scope}` and restart the agents"
            ),
            Self::RepairEtcd => String::from(
                "repair etcd, as `gardenctl doctor` shows. If it still has its data, the members then elect a leader, and no synchronous commit is lost",
            ),
            Self::DeleteRecord => String::from(
                "make sure that no PostgreSQL is a primary, then delete the cluster's key `record` with `etcdctl del`. The members then elect a leader, and no synchronous commit is lost",
            ),
        }
    }
}

/// The last leader, if its agent is down and nothing has had to stop its PostgreSQL.
fn left_running(facts: &Facts) -> Option<&MemberName> {
    let view = &facts.view;
    let record = view.record.as_ref().map(|entry| &entry.record);
    let held = record.filter(|record| record.state == RecordState::Held && tenure::is_native(view));
    let name = facts.leader().or(held.map(|record| &record.owner))?;
    let is_down = view.member(name).is_none_or(is_silent);
    let may_run = facts.config.pause || facts.heard.without_agent.contains(name);
    (is_down && may_run && !facts.is_moving_from_v2()).then_some(name)
}

/// Whether only the pause prevents the election of a standby that has every synchronous commit.
fn is_complete_after_resume(facts: &Facts) -> bool {
    let mut resumed = facts.clone();
    resumed.config.pause = false;
    let is_complete = match WayOut::of(&resumed) {
        Some(WayOut::Failover { is_complete, .. }) => is_complete,
        _ => false,
    };
    // The lock of a lost leader remains until its lease ends.
    let is_lost = facts.leader().is_none() || facts.leader_record().is_some_and(is_silent);
    facts.config.pause && is_lost && is_complete
}

/// A voter that cannot reach etcd, and has at least the WAL of the best candidate. Its key stays if only etcd's responses
/// are lost.
fn blocks_without_etcd<'a>(facts: &'a Facts, best: &MemberRecord) -> Option<&'a MemberName> {
    let blocks = |(name, record): &(&MemberName, &MemberRecord)| {
        let report = facts
            .reports
            .get(*name)
            .and_then(|report| report.as_ref().ok());
        let rule = report.and_then(|report| report.rule.as_deref());
        rule == Some(Reason::FollowingBlind.rule())
            && facts.view.sync.lists(name)
            && facts.heard.may_lead(name, record)
            && (record.position() > best.position() || std::ptr::eq(*record, best))
    };
    let is_weighed = election::sync_active(&facts.view, &facts.config);
    let (name, _) = running(facts).find(blocks).filter(|_| is_weighed)?;
    Some(name)
}

/// The standbys that report a WAL position. That includes one that accepts no connection before its promotion.
fn running(facts: &Facts) -> impl Iterator<Item = (&MemberName, &MemberRecord)> {
    facts
        .standbys()
        .filter(|(_, record)| works(record) && record.position().is_some())
}

/// Whether enough voters run and have no more WAL than the candidate. A member that knows a later state than etcd
/// shows that `/sync` is outdated.
fn is_complete(facts: &Facts, name: &MemberName, record: &MemberRecord) -> bool {
    let (view, config) = (&facts.view, &facts.config);
    let is_forked = |name: &MemberName, record: &MemberRecord| {
        facts
            .heard
            .obstacles(name, record)
            .contains(&Obstacle::Forked)
    };
    let confirms = |(voter, its): &(&MemberName, &MemberRecord)| {
        view.sync.lists(voter)
            && !facts.heard.replaying.contains(*voter)
            && !is_forked(voter, its)
            && its.timeline == record.timeline
            && its.position() <= record.position()
    };
    let doubts = |report: &MemberReport| report.has_cause(Cause::NotLastPrimary);
    let position = record.position().unwrap_or_default();
    election::sync_active(view, config)
        && confirmed::missing(view, config, record.timeline, position).is_none()
        && view.sync.lists(name)
        && !is_forked(name, record)
        && !config.pause
        && !facts.reports.values().flatten().any(doubts)
        && running(facts).filter(confirms).count() as u64
            > u64::from(election::quorum(view, config))
}
