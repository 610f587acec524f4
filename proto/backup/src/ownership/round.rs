//! The round in which a member settles whether its cluster writes to the repository.
//!
//! A new writer stores its token in etcd, then the record in the repository, then the record's `id` in etcd, and last
//! the note that opens the gate. So no WAL goes to a directory that the other members cannot recognize.
//!
//! [`next`] goes through the round from its beginning each time, and stops at the first fact that is missing or the
//! first change that has not been made. So each `?` in this file is a point at which the member may be interrupted.
//!
//! The worst case: a repository has no compare-and-set. If the former writer updates the record in the moment of a
//! take-over, the take-over is undone, and is reported so. If that update takes longer than the take-over, it looks
//! like a take-over in the other direction.

use super::{
    Change, Claim, Facts, Note, OwnerRecord, Primary, Read, Refusal, Standing, Step, Task,
};
use crate::Access;
use crate::catalog::{ArchivedTimeline, Catalog};
use proto::ids::SystemId;
use proto::time::WallTime;

/// The name of a writer that has left no record.
const UNNAMED: &str = "a cluster that does not use garden.backup";

/// A result, or the step that must come first.
type Or<T> = Result<T, Box<Step>>;

/// The next step of a round.
pub fn next(facts: &Facts) -> Step {
    let ended = Round::begin(facts).and_then(|mut round| match facts.task {
        Task::Lead => round.lead(false),
        Task::TakeOver => round.lead(true),
        Task::Follow => round.follow(),
    });
    ended.map_or_else(|step| *step, Step::Done)
}

fn need<T>(fact: Option<T>, read: Read) -> Or<T> {
    fact.ok_or_else(|| Box::new(Step::Read(read)))
}

fn fail<T>(refusal: Refusal) -> Or<T> {
    Err(Box::new(Step::Fail(refusal)))
}

struct Round<'a> {
    facts: &'a Facts,
    /// How many changes, readings of the primary and readings of the record lie before this point of the round.
    changes: usize,
    primaries: usize,
    records: usize,
    /// The text of `/backup_token`, and what it means.
    stored: (Option<String>, Claim),
    note: Note,
}

impl<'a> Round<'a> {
    /// Makes etcd and the member's note agree. This needs no repository.
    fn begin(facts: &'a Facts) -> Or<Self> {
        let disk = need(facts.disk.as_ref(), Read::Disk)?;
        let keys = need(facts.keys.as_ref(), Read::Keys)?;
        let stored: Claim = match keys.claim.as_deref().map(serde_json::from_str).transpose() {
            Ok(claim) => claim.unwrap_or_default(),
            Err(error) => return fail(Refusal::DamagedKey(error.to_string())),
        };
        let (scope, system) = (facts.settings.scope.clone(), keys.system);
        let note = disk.note.clone().filter(|note| note.scope == scope);
        let (mut note, mut shared) = (note.unwrap_or_default(), stored.clone());
        if system.is_some() && note.system != system {
            note.followed = None;
        }
        let reads = note.claim.reads.clone().filter(|_| keys.claim.is_none());
        let was_reader = reads.is_some() || (keys.claim.is_none() && note.claim.keeps_wal);
        let is_lost = shared.token.is_none() && (note.claim.token.is_some() || was_reader);
        let is_outdated = shared.token.is_some()
            && shared.token == note.claim.token
            && shared.changed < note.claim.changed;
        // A machine without data may have been a member of the cluster of which this one is a copy.
        if disk.has_data && (is_lost || is_outdated) {
            if system.is_none() {
                return fail(Refusal::NoSystem);
            }
            if note.system == system {
                shared = Claim {
                    reads: shared.reads.or(reads),
                    inherits: shared.inherits,
                    keeps_wal: shared.keeps_wal || note.claim.keeps_wal,
                    ..note.claim.clone()
                };
            }
        }
        // This is stored beforehand, because a promotion may be any change of the configuration.
        if facts.settings.is_standby_cluster && keys.leads {
            shared.keep_wal();
        }
        (note.scope, note.system) = (scope, system.or(note.system));
        let mut round = Self {
            facts,
            changes: 0,
            primaries: 0,
            records: 0,
            stored: (keys.claim.clone(), stored),
            note,
        };
        round.store(shared)?;
        Ok(round)
    }

    fn change(&mut self, change: Change) -> Or<()> {
        self.changes += 1;
        match self.changes <= self.facts.changes {
            true => Ok(()),
            false => Err(Box::new(Step::Change(change))),
        }
    }

    fn now(&self) -> Or<WallTime> {
        need(self.facts.now, Read::Clock)
    }

    fn catalog(&self) -> Or<&'a Catalog> {
        need(self.facts.catalog.as_ref(), Read::Catalog)
    }

    fn archive(&self, system: SystemId) -> Or<&'a [ArchivedTimeline]> {
        need(self.facts.archive.as_deref(), Read::Archive(system))
    }

    /// Each call is a new reading.
    fn primary(&mut self) -> Or<&'a Primary> {
        self.primaries += 1;
        need(self.facts.primaries.get(self.primaries - 1), Read::Primary)
    }

    /// Each call is a new reading. Also returns the record's directory.
    fn record(&mut self) -> Or<(Option<&'a OwnerRecord>, Option<&'a String>)> {
        self.records += 1;
        let found = need(self.facts.records.get(self.records - 1), Read::Record)?;
        Ok(found.as_ref().map(|(record, dir)| (record, dir)).unzip())
    }

    /// Stores the claim in etcd, and then in the note.
    fn store(&mut self, claim: Claim) -> Or<()> {
        let settings = &self.facts.settings;
        if claim != self.stored.1 {
            let text = serde_json::to_string(&claim).unwrap_or_default();
            let stored = (Some(text.clone()), claim.clone());
            let (expected, _) = std::mem::replace(&mut self.stored, stored);
            self.change(Change::PutClaim { expected, text })?;
        }
        let begins_to_read = claim.reads.is_some() && claim.reads != self.note.claim.reads;
        let is_found_here = claim.place.as_ref() == Some(&settings.place);
        if claim.repository != self.note.claim.repository || begins_to_read || is_found_here {
            self.note.place = settings.place.clone();
        }
        // After a promotion, a standby cluster keeps its WAL until it knows whether it takes over.
        self.note.is_standby_cluster = settings.is_standby_cluster;
        let is_final = !settings.is_standby_cluster && claim.inherits.is_none();
        self.change(Change::WriteReader(
            claim.reads.clone().filter(|_| is_final),
        ))?;
        self.note.claim = claim;
        self.change(Change::WriteNote(self.note.clone()))
    }

    fn has_moved(&self) -> bool {
        self.note.place != self.facts.settings.place
    }

    fn standing(&self, record: Option<&OwnerRecord>) -> Standing {
        let note = &self.note;
        note.claim.standing(&note.scope, record, self.has_moved())
    }

    /// Whether the place is empty although the cluster has read there.
    fn is_unmounted(&self, catalog: &Catalog) -> bool {
        self.note.claim.reads.is_some() && !self.has_moved() && catalog.databases.is_empty()
    }

    fn found_here(&self, claim: Claim) -> Or<Claim> {
        let place = self.facts.settings.place.clone();
        Ok(claim.found_at(place, &self.note.claim, self.now()?))
    }

    fn follow(&mut self) -> Or<Access> {
        let settings = &self.facts.settings;
        let keys = need(self.facts.keys.as_ref(), Read::Keys)?;
        let followed = keys.timeline.filter(|_| !settings.is_standby_cluster);
        self.note.followed = followed.or(self.note.followed);
        let claim = self.note.claim.clone();
        self.store(claim.clone())?;
        if self.is_unmounted(self.catalog()?) {
            return fail(Refusal::Elsewhere);
        }
        let (record, _) = self.record()?;
        let is_claimed = record.is_some_and(|it| claim.repository.as_ref() == Some(&it.id));
        match (self.standing(record), record) {
            (Standing::Elsewhere, _) => fail(Refusal::Elsewhere),
            // Only this member's file has changed, so the leader will not follow.
            _ if settings.is_local && claim.repository.is_some() && !is_claimed => {
                fail(Refusal::Elsewhere)
            }
            (Standing::Owner, _) if is_claimed => self.writes(claim),
            // The leader may be claiming the repository at this moment.
            (Standing::Reader, Some(record))
                if settings.is_standby_cluster || claim.reads.is_some() =>
            {
                // After its promotion, the site must not take an unmounted directory for a new repository.
                if keys.leads && claim.reads.is_none() {
                    let reads = Some(record.token.clone());
                    self.store(Claim { reads, ..claim })?;
                }
                Ok(Access::Reads {
                    owner: record.scope.clone(),
                })
            }
            (Standing::Unclaimed, _) if claim.reads.is_some() => Ok(Access::Reads {
                owner: UNNAMED.into(),
            }),
            _ => Ok(Access::Unknown),
        }
    }

    fn writes(&mut self, claim: Claim) -> Or<Access> {
        self.note.place = self.facts.settings.place.clone();
        self.store(claim)?;
        Ok(Access::Writes)
    }

    fn reads(&mut self, primary: &Primary, record: Option<&OwnerRecord>) -> Or<Access> {
        let (token, owner) =
            record.map_or(("", UNNAMED), |record| (&*record.token, &*record.scope));
        let mut claim = self.note.claim.clone();
        let before = claim.reads.replace(token.to_owned());
        claim.inherits = None;
        claim
            .repository
            .take_if(|id| record.is_none_or(|record| record.id != *id));
        claim = self.found_here(claim)?;
        if before.is_none() && claim.repository.is_none() {
            claim.keep_wal();
        }
        let (is_new, keeps_wal) = (claim != self.note.claim, claim.keeps_wal);
        self.store(claim)?;
        if keeps_wal {
            self.owe_inherited(primary)?;
        }
        if is_new {
            let owner = owner.to_owned();
            self.change(Change::LogReader { owner })?;
            self.change(Change::WakeArchiver)?;
        }
        Ok(Access::Reads {
            owner: owner.to_owned(),
        })
    }

    fn owe_inherited(&mut self, primary: &Primary) -> Or<()> {
        let last = primary.last_before_gap(self.catalog()?);
        last.map_or(Ok(()), |last| self.change(Change::OweAfter(last)))
    }

    fn lead(&mut self, asked: bool) -> Or<Access> {
        let primary = self.primary()?;
        let catalog = self.catalog()?;
        let (record, directory) = self.record()?;
        let writer = record.map_or("", |record| &record.token);
        let takes_over = asked || self.note.claim.inherits.as_deref() == Some(writer);
        let standing = self.standing(record);
        if (standing == Standing::Elsewhere || self.is_unmounted(catalog)) && !asked {
            return fail(Refusal::Elsewhere);
        }
        // A copy that was upgraded has another system identifier.
        let is_known_reader =
            self.note.claim.reads.as_deref() == Some(writer) && !catalog.is_empty();
        if standing == Standing::Reader
            && !takes_over
            && (catalog.knows(primary.system) || is_known_reader)
        {
            return self.reads(primary, record);
        }
        let fits = match standing {
            Standing::Owner => primary.fits(catalog),
            _ => {
                catalog.knows(primary.system) || (catalog.is_empty() && (record.is_none() || asked))
            }
        };
        if !fits {
            let owner = record.map(|record| record.scope.clone());
            return fail(Refusal::OtherDatabase { owner });
        }
        if let (Standing::Owner, Some(record)) = (standing, record) {
            let current = catalog.current().filter(|db| db.system == primary.system);
            let is_upgraded = current.map(|db| &db.directory) != directory;
            return self.keep(primary, record, is_upgraded);
        }
        self.adopt(primary.system, record, takes_over)
    }

    /// Becomes the writer of a repository that has no record, or is taken over.
    fn adopt(
        &mut self,
        system: SystemId,
        record: Option<&OwnerRecord>,
        takes_over: bool,
    ) -> Or<Access> {
        let (catalog, archive) = (self.catalog()?, self.archive(system)?);
        // The directory was unmounted between the two readings. An empty archive would pass every check below.
        let mut own = catalog.databases.iter().filter(|db| db.system == system);
        if archive.is_empty() && own.any(|db| db.last_segment.is_some()) {
            return fail(Refusal::Elsewhere);
        }
        // The operator's archive_command has gone on meanwhile, and its files must not seem to be ahead of the primary.
        let primary = self.primary()?;
        let is_current = catalog.current().is_none_or(|db| db.system == system);
        // The standbys of a copy have followed only that copy, and a promoted site may be ahead of the archive.
        let claim = &self.note.claim;
        let followed = self.note.followed.filter(|_| claim.reads.is_none());
        let continues = is_current && !claim.keeps_wal && primary.continues(archive, followed);
        if takes_over {
            self.refuse_collisions(primary, archive, record)?;
        } else if !(catalog.is_empty() || continues) {
            return self.reads(primary, None);
        }
        let now = self.now()?;
        // A clock that is behind must not shorten the time for which the backups are kept.
        let latest = catalog.backups.iter().fold(now, |at, it| at.max(it.stop));
        let mut record = record.cloned().unwrap_or_else(|| OwnerRecord {
            id: self.facts.new_id.clone(),
            inherited_days: catalog.days(latest),
            ..OwnerRecord::default()
        });
        record.keep_shared(primary);
        record.complete_since = takes_over.then_some(now);
        self.acquire(primary, archive, record)
    }

    /// The usual round of a writer. It writes only after a promotion, an upgrade or a dropped segment.
    fn keep(&mut self, primary: &Primary, before: &OwnerRecord, is_upgraded: bool) -> Or<Access> {
        self.prepare_stanza(primary)?;
        let mut record = before.clone();
        if let Some(dropped) = need(self.facts.dropped.as_ref(), Read::Dropped)? {
            record.note_gap(dropped.at, self.now()?);
        }
        let claimed = self.note.claim.repository.as_ref();
        if claimed.is_some_and(|id| *id != record.id) {
            // The cluster has archived elsewhere in between.
            record.complete_since = Some(self.now()?);
            return self.acquire(primary, self.archive(primary.system)?, record);
        }
        self.note_timelines(&mut record, primary, &[])?;
        if is_upgraded || record != *before {
            self.put(&record)?;
        }
        self.open_gate(&record, is_upgraded)
    }

    /// Makes this cluster the writer.
    fn acquire(
        &mut self,
        primary: &Primary,
        archive: &[ArchivedTimeline],
        mut record: OwnerRecord,
    ) -> Or<Access> {
        let mut claim = self.note.claim.clone();
        let replaces = !record.token.is_empty() && claim.token.as_ref() != Some(&record.token);
        let new_token = || self.facts.new_token.clone();
        record.token = claim.token.get_or_insert_with(new_token).clone();
        record.scope = self.note.scope.clone();
        claim.reads = None;
        let has_waited = claim.keeps_wal;
        self.store(claim)?;
        if has_waited || replaces {
            self.owe_inherited(primary)?;
        }
        self.prepare_stanza(primary)?;
        // PostgreSQL archives a history file once, and a reader may have discarded it.
        for timeline in primary.timelines() {
            let mut archived = archive.iter().filter(|it| it.history.is_some());
            if archived.all(|it| it.timeline != timeline) {
                self.change(Change::PushHistory(timeline))?;
            }
        }
        self.note_timelines(&mut record, primary, archive)?;
        self.put(&record)?;
        if replaces {
            self.change(Change::AwaitPermits)?;
            self.confirm(&record)?;
        }
        self.change(Change::LogWriter)?;
        self.open_gate(&record, true)
    }

    fn open_gate(&mut self, record: &OwnerRecord, was_closed: bool) -> Or<Access> {
        let claim = Claim {
            token: Some(record.token.clone()),
            repository: Some(record.id.clone()),
            ..Claim::default()
        };
        let access = self.writes(self.found_here(claim)?)?;
        if was_closed {
            self.change(Change::WakeArchiver)?;
        }
        Ok(access)
    }

    fn refuse_collisions(
        &self,
        primary: &Primary,
        archive: &[ArchivedTimeline],
        record: Option<&OwnerRecord>,
    ) -> Or<()> {
        if let Some(number) = primary.collision(archive) {
            return fail(Refusal::Collision(number));
        }
        let own = primary.history.timeline;
        let shared = archive.iter().find(|theirs| theirs.timeline == own);
        let Some(last) = shared.and_then(|theirs| theirs.last.as_ref()) else {
            return Ok(());
        };
        let claimed = self.note.claim.repository.as_ref();
        let has_written = claimed.is_some_and(|id| record.is_none_or(|it| it.id == *id));
        let comparison = self.facts.comparison.as_ref();
        match need(comparison, Read::Comparison(last.clone()))? {
            Ok(is_same) if *is_same || has_written => Ok(()),
            Ok(_) => fail(Refusal::SharedTimeline(own)),
            Err(why) => fail(Refusal::Unconfirmed {
                segment: last.clone(),
                why: why.clone(),
            }),
        }
    }

    fn note_timelines(
        &self,
        record: &mut OwnerRecord,
        primary: &Primary,
        archive: &[ArchivedTimeline],
    ) -> Or<()> {
        let read = Read::HistoryTimes(primary.timelines().collect());
        let mut began = need(self.facts.history_times.clone(), read)?;
        let archived = archive.iter();
        began.extend(archived.filter_map(|it| Some((it.timeline, it.began?))));
        let began = |timeline| began.get(&timeline).copied();
        record.note(primary, began, self.now()?);
        Ok(())
    }

    fn prepare_stanza(&mut self, primary: &Primary) -> Or<()> {
        match self.catalog()?.current() {
            Some(db) if db.system == primary.system => Ok(()),
            Some(_) => self.change(Change::UpgradeStanza),
            None => self.change(Change::CreateStanza),
        }
    }

    fn put(&mut self, record: &OwnerRecord) -> Or<()> {
        self.change(Change::PutRecord(record.clone()))?;
        self.confirm(record)
    }

    fn confirm(&mut self, record: &OwnerRecord) -> Or<()> {
        match self.record()?.0 == Some(record) {
            true => Ok(()),
            false => fail(Refusal::Overtaken),
        }
    }
}
