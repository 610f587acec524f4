//! Executes the steps of a round and of the gate, as the agent does it.

use super::{Cluster, Member, Repository, history_name, segment_name};
use garden_backup::Access;
use garden_backup::ownership::gate::{self, Local, Offer, PERMIT, Verdict};
use garden_backup::ownership::{Change, Disk, Facts, Keys, Note, Read, Settings, Step, Task};
use proto::time::WallTime;
use std::collections::BTreeMap;

const SCOPE: &str = "main";

const PERMIT_MILLIS: i64 = PERMIT.as_millis() as i64;

/// What one step of a round has done.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Outcome {
    Read,
    /// The round continues only when the time has advanced.
    Sleeps,
    Changed(Change),
    Ended(Result<Access, String>),
}

/// A call of the gate that has ended.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Passed {
    pub name: String,
    pub began: WallTime,
    /// The member's note, as the gate has read it.
    pub note: Option<Note>,
    pub verdict: Verdict,
    /// pgBackRest's error, after the verdict to store the file.
    pub error: Option<String>,
}

impl Member {
    fn sees<'a>(&'a mut self, share: &'a mut Repository) -> &'a mut Repository {
        match self.is_unmounted {
            true => &mut self.below_mount,
            false => share,
        }
    }
}

impl Cluster {
    /// Runs a whole round, and advances `now` while it sleeps. `take_over` matters only to the primary.
    pub fn round(
        &mut self,
        member: usize,
        take_over: bool,
        share: &mut Repository,
        now: &mut WallTime,
    ) -> Result<Access, String> {
        self.begin(member, take_over);
        loop {
            match self.step(member, share, *now) {
                Outcome::Ended(result) => return result,
                Outcome::Sleeps => now.0 += PERMIT_MILLIS,
                Outcome::Read | Outcome::Changed(_) => {}
            }
        }
    }

    /// Offers the member's waiting files to the gate, until one is kept.
    pub fn archive(&mut self, member: usize, share: &mut Repository, now: WallTime) -> Vec<Passed> {
        let mut all = Vec::new();
        while !self.members[member].ready.is_empty() {
            if let Some(passed) = self.step_gate(member, share, now) {
                let is_kept = self.members[member].ready.contains(&passed.name);
                all.push(passed);
                if is_kept {
                    break;
                }
            }
        }
        all
    }

    /// Begins a round, which replaces a running one.
    pub fn begin(&mut self, member: usize, take_over: bool) {
        let task = match (self.is_primary(member), take_over) {
            (true, true) => Task::TakeOver,
            (true, false) => Task::Lead,
            (false, _) => Task::Follow,
        };
        let settings = Settings {
            scope: SCOPE.into(),
            place: "/mnt/backups".into(),
            is_local: false,
            is_standby_cluster: self.is_standby_cluster,
        };
        self.serial += 1;
        let random = |what: &str| format!("{}-{what}-{}", self.name, self.serial);
        let facts = Facts::new(task, settings, random("token"), random("id"));
        let member = &mut self.members[member];
        (member.round, member.sleeps_since) = (Some(facts), None);
    }

    /// Takes one step of the member's running round.
    pub fn step(&mut self, member: usize, share: &mut Repository, now: WallTime) -> Outcome {
        let mut facts = self.members[member].round.take().expect("a round");
        let outcome = match (self.rules.round)(&facts) {
            Step::Read(read) => {
                self.read(member, read, &mut facts, share, now);
                Outcome::Read
            }
            Step::Change(Change::AwaitPermits) if self.sleeps(member, now) => Outcome::Sleeps,
            Step::Change(change) => match self.change(member, change.clone(), share, now) {
                Ok(()) => {
                    facts.changes += 1;
                    Outcome::Changed(change)
                }
                Err(error) => Outcome::Ended(Err(error)),
            },
            Step::Done(access) => Outcome::Ended(Ok(access)),
            Step::Fail(refusal) => Outcome::Ended(Err(format!("{refusal:?}"))),
        };
        if !matches!(outcome, Outcome::Ended(_)) {
            self.members[member].round = Some(facts);
        }
        outcome
    }

    fn sleeps(&mut self, member: usize, now: WallTime) -> bool {
        let since = self.members[member].sleeps_since.get_or_insert(now);
        since.millis_until(now) < PERMIT_MILLIS
    }

    fn read(
        &mut self,
        at: usize,
        read: Read,
        facts: &mut Facts,
        share: &mut Repository,
        now: WallTime,
    ) {
        let primary = self.primary();
        let member = &mut self.members[at];
        match read {
            Read::Disk => {
                let (note, has_data) = (member.note.clone(), true);
                facts.disk = Some(Disk { note, has_data });
            }
            Read::Keys => {
                facts.keys = Some(Keys {
                    claim: self.claim.clone(),
                    system: self.is_initialized.then_some(self.system),
                    timeline: (!self.is_standby_cluster).then_some(self.history.timeline),
                    leads: at == self.leader,
                });
            }
            Read::Clock => facts.now = Some(now),
            Read::Primary => facts.primaries.push(primary),
            Read::Catalog => facts.catalog = Some(member.sees(share).catalog()),
            Read::Record => {
                let record = member.sees(share).record.clone();
                let found = record.map(|record| (record, Repository::DIRECTORY.into()));
                facts.records.push(found);
            }
            Read::Archive(_) => facts.archive = Some(member.sees(share).timelines()),
            Read::Dropped => facts.dropped = Some(None),
            Read::HistoryTimes(_) => facts.history_times = Some(BTreeMap::new()),
            Read::Comparison(name) => {
                let file = self.wal.get(&name);
                let pushed = file.map(|file| member.sees(share).push(&name, file, now));
                facts.comparison = Some(pushed.transpose().map(|pushed| pushed.is_some()));
            }
        }
    }

    fn change(
        &mut self,
        at: usize,
        change: Change,
        share: &mut Repository,
        now: WallTime,
    ) -> Result<(), String> {
        let member = &mut self.members[at];
        match change {
            Change::PutClaim { expected, .. } if expected != self.claim => {
                return Err("the key has changed".into());
            }
            Change::PutClaim { text, .. } => self.claim = Some(text),
            Change::WriteReader(token) => member.reader = token,
            Change::WriteNote(note) => {
                if member.note.as_ref() != Some(&note) {
                    (member.note, member.permit) = (Some(note), None);
                }
            }
            Change::CreateStanza | Change::UpgradeStanza => {
                member.sees(share).system = Some(self.system);
            }
            Change::PushHistory(timeline) => {
                if let Some((name, file)) = self.wal.get_key_value(&history_name(timeline)) {
                    member.sees(share).push(name, file, now)?;
                }
            }
            Change::OweAfter(last) => {
                let last = segment_name(last.timeline, last.segment.expect("a segment"));
                let current = segment_name(self.history.timeline, 0);
                let owed = self
                    .wal
                    .keys()
                    .filter(|name| **name > last && **name < current);
                member.ready.extend(owed.cloned());
            }
            Change::PutRecord(record) => {
                let repository = member.sees(share);
                repository.system.ok_or("there is no stanza")?;
                repository.record = Some(record);
            }
            Change::AwaitPermits
            | Change::LogWriter
            | Change::LogReader { .. }
            | Change::WakeArchiver => {}
        }
        Ok(())
    }

    /// Takes one step of the gate for the member's first waiting file, if there is one. A former primary offers its own
    /// files, too, as its agent does it.
    pub fn step_gate(
        &mut self,
        at: usize,
        share: &mut Repository,
        now: WallTime,
    ) -> Option<Passed> {
        let is_standby = !self.is_primary(at);
        let member = &mut self.members[at];
        let (mut offer, began) = member.gate.take().or_else(|| {
            let offer = Offer {
                scope: SCOPE.into(),
                name: member.ready.first()?.clone(),
                ..Offer::default()
            };
            Some((offer, now))
        })?;
        match (self.rules.gate)(&offer) {
            gate::Step::Read(gate::Read::Waiting) => unreachable!("there is no wal_limit"),
            gate::Step::Read(gate::Read::Local) => {
                let age = member.permit.map(|at| at.millis_until(began));
                offer.local = Some(Local {
                    note: member.note.clone(),
                    is_standby,
                    has_permit: age.is_some_and(|age| (0..PERMIT_MILLIS).contains(&age)),
                });
            }
            gate::Step::Read(gate::Read::Record) => {
                offer.record = Some(member.sees(share).record.clone());
            }
            gate::Step::Read(gate::Read::Reader) => offer.reader = Some(member.reader.clone()),
            gate::Step::Done(verdict) => {
                let (name, mut error) = (offer.name, None);
                if let Verdict::Store { grants_permit } = verdict {
                    member.permit = grants_permit.then_some(began).or(member.permit);
                    error = member.sees(share).push(&name, &self.wal[&name], now).err();
                }
                if error.is_none() && !matches!(verdict, Verdict::Keep(_)) {
                    member.ready.remove(&name);
                }
                return Some(Passed {
                    name,
                    began,
                    note: offer.local.and_then(|local| local.note),
                    verdict,
                    error,
                });
            }
        }
        member.gate = Some((offer, began));
        None
    }
}
