//! Two clusters and one repository, with the events that can happen to them and the rules that must hold meanwhile.

use crate::world::{Cluster, File, Outcome, Passed, Repository, Rules};
use garden_backup::Access;
use garden_backup::ownership::gate::{PERMIT, Verdict};
use garden_backup::ownership::{Change, Claim, Facts, Task};
use proto::time::WallTime;

pub const MEMBERS: usize = 3;

const PERMIT_MILLIS: i64 = PERMIT.as_millis() as i64;

const NOT_YET: [WallTime; MEMBERS] = [WallTime(i64::MAX); MEMBERS];

/// How the two clusters begin. The first one is the original.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Start {
    /// The repository is empty, and the second cluster is a standby cluster.
    Empty,
    /// The original writes, and the second cluster is a standby cluster.
    Sites,
    /// The original writes, and the second cluster has just been restored from the repository.
    Copy,
    /// The same, but the original has archived with its own commands, so there is no record.
    Unrecorded,
}

/// The first number is a cluster, and the second one a member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Event {
    /// One step of a round, which begins if none runs.
    Step(usize, usize),
    /// One step of the gate.
    Gate(usize, usize),
    /// The round ends here. Directly before or after a write, this is also a write with an unknown outcome.
    Interrupt(usize, usize),
    /// The primary begins a round for `gardenctl backup take-over`.
    Ask(usize),
    Write(usize),
    Failover(usize, usize),
    LoseKeys(usize),
    /// `/initialize` is written again.
    Initialize(usize),
    Mount(usize, usize, bool),
    /// The cluster becomes a standby cluster of the other one.
    Demote(usize),
    /// `promote-cluster`, or the same by `edit-config`.
    Promote(usize),
    /// `switchover-site` to this standby cluster.
    Swap(usize),
    /// Milliseconds pass.
    Wait(i64),
}

/// What the checks remember about a cluster.
#[derive(Clone, Debug, Default)]
struct Past {
    /// etcd has said that the cluster uses the shared repository.
    has_settled: bool,
    /// etcd has lost a claim that some member did not have.
    has_forgotten: bool,
    /// The cluster has been the writer since it was created or promoted, so only a take-over makes it a reader.
    has_written: bool,
    /// When each member learnt of the cluster's last promotion or demotion; the end of time if it has not yet.
    informed: [WallTime; MEMBERS],
    /// The last file that the cluster had when it was last a standby cluster.
    last_replicated: String,
    /// An operator has asked for a take-over at some time.
    was_asked: bool,
    /// A restore may find a gap, because the cluster has discarded WAL.
    has_discarded: bool,
}

#[derive(Clone, Debug)]
pub struct Trial {
    pub clusters: [Cluster; 2],
    pub share: Repository,
    now: WallTime,
    past: [Past; 2],
    /// When the record last changed to another cluster.
    held_since: WallTime,
    /// From this time on, only the cluster in the record may begin to archive a file.
    exclusive_from: WallTime,
    /// A take-over was undone, or a record was written to a repository that only seemed to be empty.
    pub has_raced: bool,
}

/// A broken rule.
pub type Checked = Result<(), String>;

fn require(holds: bool, otherwise: &str) -> Checked {
    holds.then_some(()).ok_or_else(|| otherwise.into())
}

impl Trial {
    pub fn new(start: Start, rules: Rules) -> Self {
        let (mut share, mut now) = (Repository::default(), WallTime(1_000_000));
        let [mut first, mut second] = ["a", "b"].map(|name| Cluster::new(name, MEMBERS));
        let name = first.write();
        let has_record = matches!(start, Start::Sites | Start::Copy);
        if has_record {
            for member in 0..MEMBERS {
                let access = first.round(member, false, &mut share, &mut now);
                assert_eq!(access, Ok(Access::Writes));
            }
            first.archive(0, &mut share, now);
        } else if start == Start::Unrecorded {
            share.system = Some(first.system);
            share.push(&name, &first.wal[&name], now).expect("stored");
            first.members[0].ready.clear();
        }
        second.replicate(&first);
        match start {
            Start::Copy | Start::Unrecorded => second.promote(0, &share),
            Start::Sites => drop(second.round(0, false, &mut share, &mut now)),
            Start::Empty => {}
        }
        (first.rules, second.rules) = (rules, rules);
        let mut past: [Past; 2] = Default::default();
        (past[0].has_settled, past[0].has_written) = (has_record, has_record);
        past[1].has_settled = start == Start::Sites;
        Self {
            clusters: [first, second],
            share,
            now,
            past,
            held_since: now,
            exclusive_from: now,
            has_raced: false,
        }
    }

    /// The cluster that the repository's record names.
    pub fn holder(&self) -> Option<usize> {
        let mut clusters = self.clusters.iter();
        clusters.position(|cluster| cluster.is_named_in(&self.share))
    }

    fn id(&self) -> Option<String> {
        self.share.record.as_ref().map(|record| record.id.clone())
    }

    /// An event that is impossible at present does nothing.
    pub fn apply(&mut self, event: Event) -> Checked {
        self.now.0 += 1;
        let is_standby = self.clusters.each_ref().map(|it| it.is_standby_cluster);
        match event {
            Event::Step(c, m) => return self.step(c, m).map(drop),
            Event::Gate(c, m) => return self.gate(c, m).map(drop),
            Event::Interrupt(c, m) => self.clusters[c].members[m].round = None,
            Event::Ask(c) if !is_standby[c] => {
                self.clusters[c].begin(self.clusters[c].leader, true)
            }
            Event::Write(c) if !is_standby[c] => drop(self.clusters[c].write()),
            Event::Failover(c, m) if is_standby[c] => self.clusters[c].leader = m,
            Event::Failover(c, m) => self.clusters[c].promote(m, &self.share),
            Event::LoseKeys(c) => {
                let (claim, cluster) = (self.clusters[c].parsed_claim(), &mut self.clusters[c]);
                let mut notes = cluster.members.iter().map(|member| member.note.as_ref());
                let is_known = notes.all(|note| note.is_some_and(|note| note.claim == claim));
                self.past[c].has_forgotten |= !is_known;
                cluster.lose_keys();
            }
            Event::Initialize(c) => self.clusters[c].is_initialized = true,
            Event::Mount(c, m, is_mounted) => {
                self.clusters[c].members[m].is_unmounted = !is_mounted
            }
            Event::Demote(c) if is_standby == [false; 2] => return self.demote(c),
            Event::Promote(c) if is_standby[c] => self.promote(c),
            Event::Swap(c) if is_standby[c] && !is_standby[1 - c] => {
                self.replicate(c);
                self.demote(1 - c)?;
                let [source, target] = [1 - c, c].map(|c| self.clusters[c].claim.clone());
                let claim = source.and_then(|it| Claim::handed_over(&it, target.as_deref()));
                self.clusters[c].claim = claim.or(target);
                self.promote(c);
            }
            Event::Wait(millis) => self.now.0 += millis,
            Event::Ask(_)
            | Event::Write(_)
            | Event::Demote(_)
            | Event::Promote(_)
            | Event::Swap(_) => {}
        }
        Ok(())
    }

    fn replicate(&mut self, c: usize) {
        let source = self.clusters[1 - c].clone();
        self.clusters[c].replicate(&source);
        self.past[c].has_discarded = false;
        self.past[c].last_replicated = source.wal.keys().next_back().cloned().unwrap_or_default();
    }

    /// A demotion needs a leader that reaches etcd.
    fn demote(&mut self, c: usize) -> Checked {
        self.replicate(c);
        (self.past[c].has_written, self.past[c].informed) = (false, NOT_YET);
        self.clusters[c].is_initialized = true;
        self.round(c, self.clusters[c].leader).map(drop)
    }

    fn promote(&mut self, c: usize) {
        if !self.clusters[1 - c].is_standby_cluster {
            self.replicate(c);
        }
        let cluster = &mut self.clusters[c];
        cluster.promote(cluster.leader, &self.share);
        self.past[c].informed = NOT_YET;
    }

    /// Returns the result if the round has ended.
    pub fn step(&mut self, c: usize, m: usize) -> Result<Option<Result<Access, String>>, String> {
        if self.clusters[c].members[m].round.is_none() {
            self.clusters[c].begin(m, false);
        }
        let member = self.clusters[c].members[m].clone();
        let (facts, before) = (member.round.as_ref().expect("a round"), self.holder());
        let id = self.id();
        let outcome = self.clusters[c].step(m, &mut self.share, self.now);
        let is_asked = facts.task == Task::TakeOver;
        self.past[c].was_asked |= is_asked;
        self.has_raced |= id.is_some() && id != self.id();
        match &outcome {
            Outcome::Sleeps => self.now.0 += 1000,
            Outcome::Changed(Change::WriteNote(_)) => {
                let informed = &mut self.past[c].informed[m];
                *informed = self.now.min(*informed);
            }
            Outcome::Changed(Change::PutClaim { .. }) => {
                let claim = self.clusters[c].parsed_claim();
                let writes = id.is_some() && claim.repository == id;
                self.past[c].has_settled = writes || claim.reads.is_some();
            }
            Outcome::Changed(Change::PutRecord(_)) if member.is_unmounted => {
                let past = &self.past[c];
                let is_known = member.below_mount.record.is_some();
                let may = is_asked || is_known || !past.has_settled || past.has_forgotten;
                let was_mounted = facts
                    .catalog
                    .as_ref()
                    .is_some_and(|it| it.databases.len() == 1);
                require(may || was_mounted, "an unmounted directory was claimed")?;
            }
            Outcome::Changed(Change::PutRecord(_)) if before != Some(c) => {
                self.check_new_writer(c, facts, before)?;
            }
            // The command reports success now. Only this round has waited for the permits of the former writer.
            Outcome::Changed(Change::LogWriter) if self.holder() == Some(c) => {
                let first = facts.records[0].as_ref().map(|(record, _)| &record.token);
                if first.is_some_and(|it| it.starts_with(self.clusters[1 - c].name))
                    && !self.has_raced
                {
                    self.exclusive_from = self.exclusive_from.min(self.now);
                }
            }
            _ => {}
        }
        if self.holder() == Some(c) && !self.clusters[c].is_standby_cluster {
            self.past[c].has_written = true;
        }
        Ok(match outcome {
            Outcome::Ended(result) => Some(result),
            _ => None,
        })
    }

    /// The record has changed to cluster `c`, in a round with these facts.
    fn check_new_writer(&mut self, c: usize, facts: &Facts, before: Option<usize>) -> Checked {
        self.held_since = self.now;
        self.exclusive_from = WallTime(self.now.0 + PERMIT_MILLIS);
        let keys = facts.keys.as_ref().and_then(|keys| keys.claim.as_deref());
        let claim: Claim = serde_json::from_str(keys.unwrap_or("{}")).expect("a claim");
        if facts.task == Task::TakeOver || claim.inherits.is_some() {
            return Ok(());
        }
        // A repository has no compare-and-set, so a round may act on what was true when it read the repository.
        let found = facts.records[0].as_ref().map(|(record, _)| &record.token);
        let was_own = found.is_some_and(|token| token.starts_with(self.clusters[c].name));
        let was_empty = found.is_none() && facts.catalog.as_ref().is_some_and(|it| it.is_empty());
        self.has_raced |= before.is_some();
        // Without a record, the archive shows who has written it. An interrupted take-over has left a history file.
        let is_original = found.is_none() && (c == 0 || self.past[c].was_asked);
        require(
            was_own || was_empty || is_original,
            "a cluster became the writer unasked",
        )
    }

    pub fn gate(&mut self, c: usize, m: usize) -> Result<Option<Passed>, String> {
        let Some(passed) = self.clusters[c].step_gate(m, &mut self.share, self.now) else {
            return Ok(None);
        };
        let (holds, past) = (self.holder() == Some(c), &mut self.past[c]);
        let cluster = &self.clusters[c];
        match passed.verdict {
            Verdict::Store { .. } if passed.error.is_none() && !cluster.members[m].is_unmounted => {
                let is_early = passed.began < self.exclusive_from;
                let was_unmounted = cluster.members[m].below_mount.record.is_some();
                require(
                    holds || is_early || was_unmounted,
                    "a second writer has archived a file",
                )?;
            }
            Verdict::Discard | Verdict::Drop => {
                past.has_discarded = true;
                // The gate knows the cluster's role only from the member's note.
                if past.informed[m] < passed.began {
                    // The other site has all WAL of a standby cluster that has never opened its gate.
                    let note = passed.note.as_ref();
                    let has_opened = note.is_some_and(|note| note.claim.repository.is_some());
                    // A cluster that has lost the token of its own take-over cannot tell that from another cluster's.
                    let has_lost = past.has_forgotten && past.was_asked;
                    let is_writer = holds && self.held_since <= passed.began && !has_lost;
                    let is_spare = cluster.is_standby_cluster && !has_opened;
                    require(!is_writer || is_spare, "the writer's WAL was discarded")?;
                    let is_asked =
                        past.has_written || past.has_forgotten || cluster.is_standby_cluster;
                    require(is_asked, "WAL was discarded before the owner had decided")?;
                }
            }
            Verdict::Store { .. } | Verdict::Keep(_) => {}
        }
        Ok(Some(passed))
    }

    /// Continues or begins a round, and runs it to its end.
    pub fn round(&mut self, c: usize, m: usize) -> Result<Result<Access, String>, String> {
        loop {
            if let Some(result) = self.step(c, m)? {
                return Ok(result);
            }
        }
    }

    /// Offers files until one is kept. Returns pgBackRest's error, if that is the cause.
    fn archive(&mut self, c: usize, m: usize) -> Result<Option<String>, String> {
        while !self.clusters[c].members[m].ready.is_empty() {
            if let Some(passed) = self.gate(c, m)?
                && self.clusters[c].members[m].ready.contains(&passed.name)
            {
                return Ok(passed.error);
            }
        }
        Ok(None)
    }

    /// Ends all faults, and lets everything run. Then the cluster in the record must write, and the other one must not.
    /// Returns whether the archive had to have all of the writer's segments.
    pub fn settle(&mut self) -> Result<bool, String> {
        let everybody = || (0..2).flat_map(|c| (0..MEMBERS).map(move |m| (c, m)));
        let mut has_strayed = false;
        for (c, m) in everybody() {
            self.apply(Event::Initialize(c))?;
            self.apply(Event::Mount(c, m, true))?;
            has_strayed |= self.clusters[c].members[m].below_mount.system.is_some();
        }
        let (mut writes, mut has_collided) = ([false; 2], false);
        for _ in 0..3 {
            self.apply(Event::Wait(PERMIT_MILLIS))?;
            for (c, m) in everybody() {
                let access = self.round(c, m)?;
                has_collided |= self.archive(c, m)?.is_some();
                if m == self.clusters[c].leader {
                    writes[c] = access == Ok(Access::Writes);
                }
            }
        }
        let Some(c) = self.holder() else {
            return require(writes == [false; 2], "there is a writer without a record")
                .map(|()| false);
        };
        require(
            !writes[1 - c],
            "a cluster that the record does not name claims to write",
        )?;
        // A cluster that has begun again in an unmounted directory, or has lost its token or a race, needs a take-over.
        let (cluster, past) = (&self.clusters[c], &self.past[c]);
        if has_strayed || past.has_forgotten || self.has_raced || cluster.is_standby_cluster {
            return Ok(false);
        }
        require(writes[c], "the cluster in the record does not write")?;
        // Both clusters may have begun a timeline with the same number during a take-over.
        if has_collided || past.has_discarded {
            return Ok(false);
        }
        // What was written before a promotion of the site may have a gap, if the writer of that time was behind.
        let is_own =
            |file: &File| matches!(file, File::Segment { author, .. } if *author == cluster.name);
        let mut own = cluster
            .wal
            .iter()
            .filter(|(name, file)| **name > past.last_replicated && is_own(file));
        let lacking =
            own.find(|(name, file)| self.share.files.get(*name).is_none_or(|it| it.0 != **file));
        let lacking = lacking.map(|(name, _)| name);
        lacking.map_or(Ok(true), |name| Err(format!("the archive lacks {name}")))
    }
}
