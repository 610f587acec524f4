//! Decides when this member archives the files that former primaries owe, and reports those that remain.

use super::attempt::{Attempt, Course};
use super::{Keeper, Server};
use crate::clock;
use proto::archive::{Debt, Ledger, Report, WalFile, archiver_of};
use proto::ids::MemberName;
use proto::time::MonoTime;
use proto::wal::Timeline;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use tokio::task::JoinHandle;

/// The pause before an attempt is half the time since the change of leader, within these bounds. The first pause lets
/// the old primary finish, and say what it has archived.
const PAUSES: (Duration, Duration) = (Duration::from_secs(8), Duration::from_secs(300));

/// After this time every member that has a file tries it, in case the chosen one cannot reach the archive.
const ALL_TRY_AFTER: Duration = Duration::from_secs(120);

/// A debt is reported when it is this old.
const REPORT_AFTER: Duration = Duration::from_secs(15);

#[derive(Default)]
pub(super) struct Repair {
    timeline: Timeline,
    /// Since when files have been owed, and when the next attempt is due.
    times: Option<(MonoTime, MonoTime)>,
    course: Course,
    /// A hung archive must not delay the copying, or the report.
    running: Option<JoinHandle<(Option<Ledger>, Course)>>,
}

impl Repair {
    /// Whether this is the first round on this timeline. The pauses then start again.
    pub fn is_new(&mut self, timeline: Timeline) -> bool {
        let is_new = self.timeline != timeline;
        if is_new {
            (self.timeline, self.times) = (timeline, None);
        }
        is_new
    }
}

impl Keeper {
    fn old_debts(&self, server: &Server) -> Vec<Debt> {
        let mut debts = self.ledger.debts(&server.history, server.position);
        debts.retain(|debt| debt.first.timeline < server.history.timeline);
        debts
    }

    pub(super) async fn repair(
        &mut self,
        server: &Server,
        (me, leader): (&MemberName, &MemberName),
        reports: &BTreeMap<MemberName, Report>,
    ) {
        if std::mem::take(&mut self.ctx.archiving.state().accepted) {
            for debt in self.old_debts(server) {
                self.ledger.settle(debt.first, debt.last);
            }
        }
        let now = clock::now();
        let (since, mut due) = *self.repair.times.get_or_insert((now, now + PAUSES.0));
        let is_held = |debt: &Debt| {
            debt.files()
                .all(|file| archiver_of(file, leader, reports).is_some())
        };
        if let Some(ended) = self.repair.running.take_if(|task| task.is_finished()) {
            let (progress, course) = ended.await.unwrap_or_default();
            match progress {
                Some(ledger) => self.ledger.merge(&ledger),
                None => due = now + (now.since(since) / 2).clamp(PAUSES.0, PAUSES.1),
            }
            (self.repair.times, self.repair.course) = (Some((since, due)), course);
        }
        let debts = self.old_debts(server);
        if debts.is_empty() {
            (self.repair.times, self.repair.course) = Default::default();
            self.ctx.archiving.state().complete_before = Some(server.history.timeline);
        } else if now >= due && self.repair.running.is_none() {
            let own = reports
                .get(me)
                .into_iter()
                .flat_map(|report| report.holds.iter().copied());
            let own = own.filter(|file| {
                archiver_of(*file, leader, reports) == Some(me) || now.since(since) >= ALL_TRY_AFTER
            });
            let missing = debts.iter().filter(|debt| me == leader && !is_held(debt));
            self.repair.running = Some(tokio::spawn(
                self.attempt(server, reports)
                    .run(own.collect(), missing.copied().collect()),
            ));
        }
        let are_held = debts.iter().all(is_held);
        self.ctx.archiving.state().are_held = are_held;
        self.ctx.archiving.state().owed = debts.iter().map(Debt::count).sum();
        let prospect = match (are_held, self.repair.course.limit) {
            (false, _) => "The running members do not have all of that WAL".into(),
            (true, None) => {
                "The agents have that WAL, and archive it as soon as archive_command accepts it"
                    .into()
            }
            (true, Some(limit)) => {
                let files = debts.iter().flat_map(|debt| debt.files());
                let holders = files.filter_map(|file| archiver_of(file, leader, reports));
                let places = self.copies_on(holders.collect(), me);
                format!("The agents have that WAL. {limit}: archive the files in {places} by hand")
            }
        };
        self.report(self.describe(&debts, &prospect), now.since(since));
    }

    /// Names the directories with the copies of these members. Another member's data directory is unknown.
    fn copies_on(&self, holders: BTreeSet<&MemberName>, me: &MemberName) -> String {
        let place = |name: &MemberName| match name == me {
            true => format!("{} on {name}", self.files.copies.display()),
            false => format!("DATA_DIR.garden/unarchived on {name}"),
        };
        Vec::from_iter(holders.into_iter().map(place)).join(" and ")
    }

    fn attempt(&self, server: &Server, reports: &BTreeMap<MemberName, Report>) -> Attempt {
        let history = WalFile {
            timeline: server.history.timeline,
            segment: None,
        };
        Attempt {
            held: reports
                .values()
                .flat_map(|report| report.holds.clone())
                .collect(),
            command_works: self.ledger.is_settled(history),
            ctx: self.ctx.clone(),
            files: self.files.clone(),
            ledger: self.ledger.clone(),
            queued: self.queued.clone(),
            is_primary: server.is_primary,
            course: self.repair.course.clone(),
        }
    }

    fn report(&self, gap: Option<String>, age: Duration) {
        let mut state = self.ctx.archiving.state();
        let gap = gap.filter(|_| state.gap.is_some() || age >= REPORT_AFTER);
        match (&state.gap, &gap) {
            (None, Some(text)) => {
                tracing::warn!("{text}. Take a new backup, unless this ends soon")
            }
            (Some(_), None) => {
                tracing::info!("the gap in the WAL archive is closed, or was accepted")
            }
            _ => {}
        }
        (state.gap, state.report.ledger) = (gap, self.ledger.clone());
    }

    fn describe(&self, debts: &[Debt], prospect: &str) -> Option<String> {
        let (first, last) = (
            self.ledger.name(debts.first()?.first),
            self.ledger.name(debts.last()?.last),
        );
        let files = match debts.iter().map(Debt::count).sum::<u64>() {
            1 => first,
            count => format!("{count} files between {first} and {last}"),
        };
        let advice = self.repair.course.advice.as_ref();
        let advice = advice.map_or_else(String::new, |advice| format!(". {advice}"));
        Some(format!(
            "the WAL archive has a gap, past which no earlier backup can be recovered: a former leader is not known to have \
             archived {files}. {prospect}{advice}"
        ))
    }
}
