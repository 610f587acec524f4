//! The events that the leader reads from the cluster's keys: members, backups, restores and upgrades.
//!
//! What it has seen is stored with the events, in one transaction. So the next leader, or a restarted agent, continues
//! without a gap or a duplicate.

use super::{Event, Kind, Log};
use crate::text::utc;
use garden_backup::record::Record;
use proto::config::ClusterConfig;
use proto::dcs::{ClusterView, Initialize, Key, Snapshot};
use proto::ids::{MemberName, SystemId};
use proto::procedure::{Goal, LATEST, Procedure};
use proto::time::WallTime;
use proto::wal::Timeline;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// Above this number of members, those without a key are no longer remembered.
const MEMBERS_MAX: usize = 32;

/// What the leader knows in one moment.
#[derive(Clone, Copy, Debug)]
pub struct Survey<'a> {
    /// The cluster's keys.
    pub snapshot: &'a Snapshot,
    /// The same, parsed.
    pub view: &'a ClusterView,
    /// The dynamic configuration in force.
    pub config: &'a ClusterConfig,
    /// The timeline of the leader's PostgreSQL.
    pub timeline: Timeline,
    /// The leader's time.
    pub now: WallTime,
}

/// `/events/seen`: the state of the cluster up to which the events are recorded.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(super) struct Seen {
    pub(super) system: SystemId,
    /// The changes of leader up to this timeline are recorded.
    pub(super) timeline: Timeline,
    /// The id of the last committed procedure, and whether it was undone.
    procedure: Option<(u64, bool)>,
    /// A standby cluster changes its leader without a new timeline.
    standby_leader: Option<MemberName>,
    members: BTreeMap<MemberName, Member>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
struct Member {
    api_url: Option<String>,
    has_key: bool,
    /// Its stamp in `/forgotten` while it had a key, which is from an earlier member of that name.
    forgotten: Option<u64>,
}

impl Log {
    /// Adds what has changed since the last survey.
    pub fn survey(&mut self, survey: &Survey<'_>) {
        let Some(Initialize::System(system)) = survey.view.initialize else {
            return;
        };
        // Without the stage, it is unknown why the members or the data have changed.
        let Ok(procedure) = Procedure::read(survey.snapshot) else {
            return;
        };
        let mut events = Vec::new();
        let seen = self.seen.get_or_insert_with(|| {
            let seen = Seen::first(survey, system);
            let names = Vec::from_iter(seen.members.keys().map(MemberName::as_str)).join(", ");
            let text = format!("the list of events begins, with the members {names}");
            events.push(Event::new(Kind::Members, survey.now, None, &text));
            seen
        });
        events.extend(seen.data(survey, system, procedure.as_ref()));
        events.extend(seen.standby_leader(survey));
        if procedure.is_none_or(|procedure| !procedure.stage.parks()) {
            events.extend(seen.members(survey));
        }
        events.extend(super::slots::recorded(survey.view, survey.now));
        for event in events.into_iter().chain(backups(survey.snapshot)) {
            self.add(event);
        }
    }
}

impl Seen {
    fn first(survey: &Survey<'_>, system: SystemId) -> Self {
        let mut seen = Self {
            system,
            timeline: Timeline::FIRST,
            procedure: None,
            standby_leader: None,
            members: BTreeMap::new(),
        };
        seen.members(survey);
        seen
    }

    /// Notices that the data was replaced. Its timeline did not begin with a change of leader.
    fn data(
        &mut self,
        survey: &Survey<'_>,
        system: SystemId,
        procedure: Option<&Procedure>,
    ) -> Option<Event> {
        let committed = procedure.filter(|it| it.committed.is_some());
        let state = |it: &Procedure| Some((it.id, it.abandoned.is_some()));
        let event = match committed.filter(|it| state(it) != self.procedure) {
            Some(procedure) => {
                let before = std::mem::replace(&mut self.procedure, state(procedure));
                let is_new = before.is_none_or(|(id, _)| id != procedure.id);
                of_procedure(procedure, is_new, survey.now)
            }
            None if system != self.system => {
                let text = format!("the data has the new system identifier {system}");
                Event::new(Kind::Upgrade, survey.now, None, &text)
            }
            None => return None,
        };
        (self.system, self.timeline) = (system, survey.timeline);
        Some(event)
    }

    fn standby_leader(&mut self, survey: &Survey<'_>) -> Option<Event> {
        let is_standby = survey.config.standby_cluster.is_some();
        if is_standby {
            // The promotions belong to the source.
            self.timeline = self.timeline.max(survey.timeline);
        }
        let now = survey.view.leader_name().filter(|_| is_standby);
        let before = std::mem::replace(&mut self.standby_leader, now.cloned())?;
        let text = format!("{before} -> {}, as the standby leader", now?);
        (now != Some(&before)).then(|| Event::new(Kind::Leader, survey.now, None, &text))
    }

    fn members(&mut self, survey: &Survey<'_>) -> Vec<Event> {
        let (view, mut events) = (survey.view, Vec::new());
        let mut note = |kind, name: &MemberName, what: &str| {
            let text = format!("{name} {what}");
            events.push(Event::new(kind, survey.now, Some(name.as_str()), &text));
        };
        for (name, entry) in &view.members {
            let api_url = entry.record.api_url.clone();
            match self.members.get(name) {
                None => note(Kind::Members, name, "joined the cluster"),
                Some(old) if old.api_url != api_url => {
                    note(Kind::Members, name, "has a new address");
                }
                Some(old) if !old.has_key => note(Kind::Returned, name, "is back"),
                Some(_) => {}
            }
            let member = Member {
                api_url,
                has_key: true,
                forgotten: view.forgotten.get(name).copied(),
            };
            self.members.insert(name.clone(), member);
        }
        let is_crowded = self.members.len() > MEMBERS_MAX;
        self.members.retain(|name, member| {
            if view.members.contains_key(name) {
                return true;
            }
            if std::mem::take(&mut member.has_key) {
                note(Kind::Left, name, "is gone: it has no key in etcd");
            }
            let is_forgotten = view.forgotten.get(name).copied() > member.forgotten;
            if is_forgotten {
                note(Kind::Members, name, "was forgotten");
            }
            !is_forgotten && !is_crowded
        });
        events
    }
}

fn of_procedure(procedure: &Procedure, is_new: bool, now: WallTime) -> Event {
    let (kind, what) = match procedure.goal {
        Goal::Upgrade(major) => (Kind::Upgrade, format!("upgrade to PostgreSQL {major}")),
        Goal::Restore(LATEST) => (Kind::Restore, "restore to the end of the archive".into()),
        Goal::Restore(micros) => {
            let target = utc(WallTime(micros / 1000));
            (Kind::Restore, format!("restore to {target}"))
        }
    };
    let (at, outcome) = match procedure.committed {
        _ if procedure.abandoned.is_some() => (now, "was undone: the old data is in use again"),
        Some(at) if is_new => (at, "has replaced the data"),
        _ => (now, "is in force again"),
    };
    Event::new(kind, at, None, &format!("the {what} {outcome}"))
}

fn backups(snapshot: &Snapshot) -> impl Iterator<Item = Event> {
    let stored = snapshot.entries.get(&Key::Backup.to_string());
    let record = stored.and_then(|entry| serde_json::from_str::<Record>(&entry.value).ok());
    let record = record.unwrap_or_default();
    let backup = record.last_backup_attempt.map(|attempt| {
        let text = match (&attempt.error, &attempt.backup) {
            (Some(error), _) => format!("a backup failed: {error}"),
            (None, Some(label)) => format!("backup {label} was made"),
            (None, None) => "a backup was made".into(),
        };
        Event::new(Kind::Backup, attempt.at, None, &text).failing(attempt.error.is_some())
    });
    let trial = record.last_trial.map(|trial| {
        let (member, seconds) = (trial.member.as_str(), trial.seconds);
        let text = match &trial.error {
            Some(error) => format!("a trial restore on {member} failed: {error}"),
            None => format!("a trial restore on {member} succeeded in {seconds} s"),
        };
        Event::new(Kind::Trial, trial.at, Some(member), &text).failing(trial.error.is_some())
    });
    backup.into_iter().chain(trial)
}
