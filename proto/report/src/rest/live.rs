//! Updates the member data from etcd with the live status of the agents. This is needed because a
//! dead member's key looks healthy until it expires.

use super::status::sample;
use super::{Published, peer};
use proto::config::Tags;
use proto::core::judge::election::{self, Obstacle};
use proto::core::seen::PeerStatus;
use proto::dcs::{ClusterView, LeaderRecord, MemberRecord, ReplicationState};
use proto::ids::{LeaseId, MemberName, Revision};
use proto::wal::{Lsn, Timeline};
use serde_json::{Map, Value};
use std::collections::{BTreeMap, BTreeSet};

/// The state of a member whose agent does not answer.
pub const SILENT: &str = "no answer";

/// The result of a request for a member's status document.
#[derive(Clone, Debug, PartialEq)]
pub enum Answer {
    /// The status document.
    Status(Map<String, Value>),
    /// The agent is running, but its response is not a status document.
    Other,
    /// The agent did not respond.
    Silent,
}

/// Facts from the responses of the agents that the keys in etcd do not contain.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Heard {
    /// Members whose agent does not respond, but whose PostgreSQL replicates to or from another member.
    pub without_agent: BTreeSet<MemberName>,
    /// What keeps members from leading, apart from their tags; see [`Heard::obstacles`].
    pub reported: BTreeMap<MemberName, Vec<Obstacle>>,
    /// The members whose guardian is the cause of [`Obstacle::CannotFence`].
    pub guardian_unfit: BTreeSet<MemberName>,
    /// Standbys that still replay their local WAL, and so report too low a position.
    pub replaying: BTreeSet<MemberName>,
    /// The original WAL position from `/status`, if [`refresh`] has replaced it in the view with
    /// the leader's live position.
    pub stored_optime: Option<Lsn>,
}

impl Heard {
    /// Notes what a member has reported.
    pub fn note(&mut self, name: &MemberName, status: &PeerStatus) {
        if status.lower_bound {
            self.replaying.insert(name.clone());
        }
        for obstacle in election::obstacles(status).filter(|found| *found != Obstacle::Tagged) {
            self.reported
                .entry(name.clone())
                .or_default()
                .push(obstacle);
        }
    }

    /// Why the member with this key cannot lead. Only its tags are known if its agent has not responded.
    pub fn obstacles(&self, name: &MemberName, record: &MemberRecord) -> Vec<Obstacle> {
        let tagged = Tags(record.tags.clone())
            .nofailover()
            .then_some(Obstacle::Tagged);
        let reported = self.reported.get(name).into_iter().flatten().copied();
        tagged.into_iter().chain(reported).collect()
    }

    /// Whether the member has no obstacle.
    pub fn may_lead(&self, name: &MemberName, record: &MemberRecord) -> bool {
        self.obstacles(name, record).is_empty()
    }
}

/// Updates the member data in `view` with the agents' responses. A member whose agent does not
/// respond gets the state [`SILENT`] even if its PostgreSQL runs, because that server cannot be
/// promoted.
pub fn refresh(view: &mut ClusterView, answers: &BTreeMap<MemberName, Answer>) -> Heard {
    let mut heard = Heard::default();
    let statuses = answers.values().filter_map(|answer| match answer {
        Answer::Status(status) => Some(status),
        Answer::Other | Answer::Silent => None,
    });
    let statuses: Vec<&Map<String, Value>> = statuses.collect();
    let receivers: Vec<&str> = statuses.iter().flat_map(|s| receivers(s)).collect();
    let streams = |status: &&Map<String, Value>| {
        status.get("replication_state").and_then(Value::as_str) == Some("streaming")
    };
    let leader = view.leader_name().cloned();
    let leader_sends = statuses.iter().any(streams);
    for (name, answer) in answers {
        let Some(entry) = view.members.get_mut(name) else {
            continue;
        };
        match answer {
            Answer::Status(status) => {
                let published = entry.record.role.take();
                read(&mut entry.record, status);
                // The status document calls a server a replica until its promotion has ended.
                let roles = (published.as_deref(), entry.record.role.as_deref());
                if leader.as_ref() == Some(name) && roles == (Some("promoted"), Some("replica")) {
                    entry.record.role = published;
                }
                heard.note(name, &peer::parse(status, |_| None));
                if status.get("guardian_unfit") == Some(&Value::Bool(true)) {
                    heard.guardian_unfit.insert(name.clone());
                }
            }
            Answer::Silent => {
                silence(&mut entry.record);
                let receives = receivers.iter().any(|other| name.same_standby(other));
                if receives || (leader_sends && leader.as_ref() == Some(name)) {
                    heard.without_agent.insert(name.clone());
                }
            }
            Answer::Other => {}
        }
    }
    let leader = view.leader_name().and_then(|name| view.member(name));
    let written = leader.and_then(|record| record.xlog_location);
    if written > view.status.optime {
        heard.stored_optime = view.status.optime;
        view.status.optime = written;
    }
    heard
}

/// The field `standby_flush_lsn` of `GET /garden`: the WAL position, in bytes, that each connected standby has flushed,
/// by `application_name`. `None` if no standby has reported a position.
pub fn standby_flush_lsn(published: &Published) -> Option<BTreeMap<String, Lsn>> {
    let senders = sample(published)?.wal_senders.iter();
    let flushed: BTreeMap<String, Lsn> = senders
        .filter_map(|s| Some((s.application_name.clone(), s.flush_lsn.some()?)))
        .collect();
    (!flushed.is_empty()).then_some(flushed)
}

/// Infers the leader from the members' roles while etcd is unavailable: the running primary or standby leader with the
/// newest timeline.
pub fn name_leader(view: &mut ClusterView) {
    let leads = |record: &MemberRecord| {
        record.is_running() && matches!(record.role.as_deref(), Some("primary" | "standby_leader"))
    };
    let members = view.members.iter();
    let leader = members
        .filter(|(_, entry)| leads(&entry.record))
        .max_by_key(|(_, entry)| entry.record.timeline);
    view.leader = leader.map(|(name, _)| LeaderRecord {
        name: name.clone(),
        lease: LeaseId(0),
        created: Revision(0),
        modified: Revision(0),
    });
}

/// The standbys to which a member sends WAL.
fn receivers(status: &Map<String, Value>) -> impl Iterator<Item = &str> {
    let senders = status.get("replication").and_then(Value::as_array);
    senders.into_iter().flatten().filter_map(|sender| {
        let text = |key: &str| sender.get(key).and_then(Value::as_str);
        text("application_name").filter(|_| text("state") == Some("streaming"))
    })
}

fn read(record: &mut MemberRecord, status: &Map<String, Value>) {
    let text = |key: &str| status.get(key).and_then(Value::as_str).map(str::to_owned);
    let position = |key: &str| {
        let number = status.get("xlog")?.get(key)?.as_u64();
        number.map(Lsn).and_then(Lsn::some)
    };
    record.state = text("state");
    record.role = text("role");
    record.replication_state = text("replication_state").map(ReplicationState::from);
    let timeline = status.get("timeline").and_then(Value::as_u64);
    record.timeline = timeline
        .and_then(|number| u32::try_from(number).ok())
        .map(Timeline);
    record.receive_lsn = position("received_location");
    record.replay_lsn = position("replayed_location");
    record.xlog_location = position("location").or(record.receive_lsn.max(record.replay_lsn));
    record.pending_restart = status.get("pending_restart") == Some(&Value::Bool(true));
    record.pending_restart_reason = status.get("pending_restart_reason").cloned();
    record.scheduled_restart = status.get("scheduled_restart").cloned();
    record.tags = match status.get("tags") {
        Some(Value::Object(tags)) => tags.clone(),
        _ => Map::new(),
    };
}

/// Marks a member as unresponsive, and clears its replication state, timeline and positions.
fn silence(record: &mut MemberRecord) {
    record.state = Some(SILENT.to_owned());
    record.replication_state = None;
    record.timeline = None;
    (record.xlog_location, record.receive_lsn, record.replay_lsn) = (None, None, None);
}

#[cfg(test)]
mod tests {
    use super::super::fixture::{leader, object, replica, view};
    use super::super::status_document;
    use super::*;
    use crate::cluster_table::{WalCell, rows};
    use proto::config::ClusterConfig;
    use serde_json::json;

    const RECORDS: [(&str, &str); 5] = [
        ("leader", "gd-a"),
        ("status", r#"{"optime":10}"#),
        ("members/gd-a", r#"{"state":"running","role":"primary"}"#),
        (
            "members/gd-b",
            r#"{"state":"running","replication_state":"streaming","receive_lsn":10,"replay_lsn":10}"#,
        ),
        (
            "members/gd-c",
            r#"{"state":"running","replication_state":"streaming","receive_lsn":10,"replay_lsn":10}"#,
        ),
    ];

    fn states(view: &ClusterView) -> Vec<String> {
        let rows = rows(view, &ClusterConfig::default());
        rows.into_iter().map(|row| row.state).collect()
    }

    #[test]
    fn a_member_without_an_agent_shows_no_answer_even_if_postgres_runs() {
        let mut view = view(&RECORDS);
        // The leader has a WAL sender for gd-b.
        let answers = BTreeMap::from([
            ("gd-a".into(), Answer::Status(status_document(&leader()))),
            ("gd-b".into(), Answer::Silent),
            ("gd-c".into(), Answer::Silent),
        ]);
        let heard = refresh(&mut view, &answers);
        assert_eq!(states(&view), ["running", SILENT, SILENT]);
        assert_eq!(heard.without_agent, BTreeSet::from(["gd-b".into()]));
        assert_eq!(view.status.optime, Some(Lsn(67_395_656)));
        let row = rows(&view, &ClusterConfig::default()).pop().expect("gd-c");
        assert_eq!((row.receive, row.timeline), (WalCell::Unknown, None));
    }

    #[test]
    fn a_status_response_overrides_the_record_and_other_responses_do_not() {
        let mut view = view(&RECORDS);
        let stopped = json!({"state": "stopped", "role": "demoted", "pending_restart": true});
        let answers = BTreeMap::from([
            ("gd-a".into(), Answer::Other),
            ("gd-b".into(), Answer::Status(status_document(&replica()))),
            ("gd-c".into(), Answer::Status(object(stopped))),
            ("gd-x".into(), Answer::Silent),
        ]);
        let heard = refresh(&mut view, &answers);
        assert_eq!(heard, Heard::default());
        assert_eq!(states(&view), ["running", "streaming", "stopped"]);
        let member = |name: &str| view.member(&name.into()).cloned().expect("a member");
        assert_eq!(member("gd-b").receive_lsn, Some(Lsn(67_419_744)));
        assert!(member("gd-c").pending_restart && member("gd-c").receive_lsn.is_none());
    }

    #[test]
    fn a_standbys_status_reveals_a_running_primary_and_a_missing_watchdog() {
        let mut view = view(&RECORDS);
        let standby =
            json!({"state": "running", "replication_state": "streaming", "watchdog_failed": true});
        let answers = BTreeMap::from([
            ("gd-a".into(), Answer::Silent),
            ("gd-b".into(), Answer::Status(object(standby))),
        ]);
        let heard = refresh(&mut view, &answers);
        assert_eq!(heard.without_agent, BTreeSet::from(["gd-a".into()]));
        assert_eq!(
            heard.reported,
            [("gd-b".into(), vec![Obstacle::CannotFence])].into()
        );
    }

    #[test]
    fn without_etcd_the_running_primary_leads() {
        let leader_of = |members: &[(&str, &str)]| {
            let mut view = view(members);
            name_leader(&mut view);
            view.leader_name().map(ToString::to_string)
        };
        let member = |role: &str, timeline: u32| {
            format!(r#"{{"state":"running","role":"{role}","timeline":{timeline}}}"#)
        };
        let (old, new, standby) = (
            member("primary", 1),
            member("primary", 2),
            member("replica", 2),
        );
        let both = [
            ("members/a", old.as_str()),
            ("members/b", &new),
            ("members/c", &standby),
        ];
        assert_eq!(leader_of(&both).as_deref(), Some("b"));
        assert_eq!(leader_of(&[("leader", "c"), ("members/c", &standby)]), None);
    }
}
