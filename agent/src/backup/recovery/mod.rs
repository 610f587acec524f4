//! The one recovery from a backup. `gardenctl restore`, the trial, copies and `garden-agent recover` all run it.
//!
//! ```text
//!  choose ─▶ restore the files ─▶ replay the archive ─▶ compare its end ─▶ verify the pages ─▶ a running server
//!     ▲─────────────── an earlier backup, if this one is damaged ───────────────────────┘
//! ```
//!
//! The copy is promoted rather than paused at the target. A paused server keeps the locks of unfinished transactions,
//! so the operator could not read the very table whose `DROP` comes next. The copy archives nothing, so attempts leave
//! no timeline in the archive.
//!
//! At worst, a backup is downloaded in vain: `garden.restore_method` may choose one from an abandoned branch, and a
//! restore by version 0.5.0 has not recorded which timeline it has replaced. All functions block on the disk.

mod catalog;
mod check;
mod damaged_wal;
pub mod examine;
mod fallback;
mod files;
mod history;
mod masking;
mod method;
mod pages;
mod place;
mod private;
mod programs;
mod replay;
mod request;
pub mod staging;
mod systems;
mod tablespaces;

pub use check::{NamesData, check};
pub use fallback::Attempts;
pub use garden_backup::choice::{History, Preference};
pub use history::{own_history, record_replacement};
pub use pages::Pages;
pub use place::{Leash, NoRoom, Place, create_private, discard, fits, remove, temporary};
pub use private::{PORT, Private, tail};
pub use programs::Programs;
pub use replay::{guarded, reopen};
pub use request::{Purpose, Request, Source, Target};

use anyhow::{Result, ensure};
use garden_backup::choice::{Base, Plan, replacement};
use jiff::Timestamp;
use proto::ids::SystemId;
use proto::wal::{Lsn, Timeline};

/// A copy that has reached its target.
pub struct Recovered {
    /// Its server, which is running and read-only by default.
    pub server: Private,
    /// Its directories. The caller must watch their disks for as long as it uses the server.
    pub place: Place,
    /// What their checksums say about its pages.
    pub pages: Pages,
    /// The label of the backup.
    pub backup: String,
    /// The time of the last replayed commit, if there was one after the backup.
    pub last_commit: Option<Timestamp>,
    /// Where recovery has ended.
    pub position: Lsn,
    /// The timeline that recovery has followed.
    pub timeline: Timeline,
    /// The system identifier, and the timeline that the copy has begun.
    pub identity: (SystemId, Timeline),
    /// The timeline that the backup's cluster uses today.
    pub present: Timeline,
    /// Sentences for the operator.
    pub notes: Vec<String>,
    /// The one of them that names the first transaction after the target.
    pub left_out: Option<String>,
}

/// Makes the checks of [`recover`] that change nothing, and says what it would do.
pub async fn plan(programs: &Programs, request: &Request) -> Result<Vec<String>> {
    let Source::Repository(repository) = &request.source else {
        method::admit(request)?;
        return Ok(vec![
            "No backup was looked for: only garden.restore_method knows whether there is one."
                .into(),
        ]);
    };
    let plan = catalog::plan(programs, repository, request).await?;
    let chosen = format!(
        "Backup {} ({} MB) is recovered along timeline {}.",
        plan.backup.label,
        plan.backup.bytes >> 20,
        plan.history.timeline
    );
    let notes = [chosen].into_iter().chain(backup_notes(&plan, request));
    Ok(notes.chain(foreign_note(&plan)).collect())
}

/// Restores a backup into an empty directory, and recovers it. A copy that fails or is cancelled is removed.
///
/// # Errors
/// Among others, [`NoRoom`] before the disk has only its reserve left.
pub async fn recover(programs: &Programs, request: Request) -> Result<Recovered> {
    let (existed, place) = (place::claim(&request)?, request.place());
    let result = place.watched(programs, build(programs, &request)).await;
    if result.is_err() {
        place.clear(programs).await?;
        if !existed {
            remove(&request.dir)?;
        }
    }
    result
}

/// Restores the files of the best backup that is readable, and returns a server that has not been started, with what it
/// must follow.
pub async fn lay_out(
    programs: &Programs,
    request: &Request,
    attempts: &mut Attempts,
) -> Result<(Private, Plan)> {
    loop {
        let restored = match &request.source {
            Source::Repository(from) => catalog::restore(programs, from, request, attempts).await,
            Source::Method(method) => method::restore(programs, method, request, attempts).await,
        };
        match restored {
            Ok((plan, command)) => {
                let copy = files::configured(programs, request, &plan, &command).await?;
                return Ok((copy, plan));
            }
            Err(error) => attempts.fall_back(programs, request, error).await?,
        }
    }
}

async fn build(programs: &Programs, request: &Request) -> Result<Recovered> {
    let mut attempts = Attempts::default();
    loop {
        let (copy, plan) = lay_out(programs, request, &mut attempts).await?;
        let judged = |error| fallback::judged(error, &copy, request, &plan.backup);
        let end = match replay::run(&copy, request, &plan).await {
            Ok(end) => end,
            Err(error) => {
                attempts.fall_back(programs, request, judged(error)).await?;
                continue;
            }
        };
        let reached = end.last_commit.unwrap_or(plan.backup.from);
        let guessed = request.target.time().filter(|_| plan.is_guess);
        let later =
            guessed.and_then(|time| replacement::entered_early(&end.history, reached, time));
        if let Some(later) = later {
            ensure!(
                attempts.too_late.is_none_or(|known| later < known),
                "timeline {later} had not begun at the target: name the right one with --timeline"
            );
            attempts.too_late = Some(later);
            request.place().clear(programs).await?;
            continue;
        }
        match examined(programs, &copy, request, &plan, &end).await {
            Err(error) => attempts.fall_back(programs, request, judged(error)).await?,
            Ok((pages, notes, left_out)) => {
                return Ok(Recovered {
                    identity: (end.system, end.history.timeline),
                    server: copy,
                    place: request.place(),
                    pages,
                    backup: plan.backup.label,
                    last_commit: end.last_commit,
                    position: end.position,
                    timeline: plan.history.timeline,
                    present: plan.present.timeline,
                    notes,
                    left_out,
                });
            }
        }
    }
}

/// Examines a copy that has reached its target, and returns the sentences for the operator and [`Recovered::left_out`].
async fn examined(
    programs: &Programs,
    copy: &Private,
    request: &Request,
    plan: &Plan,
    end: &replay::End,
) -> Result<(Pages, Vec<String>, Option<String>)> {
    let client = copy.session().await?;
    let about_databases = examine::databases(programs, end.last_commit, &client).await?;
    let timeline = plan.history.timeline;
    let last = end.history.switches.last();
    let is_abandoned = last.is_some_and(|last| !plan.present.contains(last.parent, last.switch));
    let is_guess = plan.is_guess && request.target.time().is_some();
    let about_timelines = [
        is_abandoned.then(|| {
            format!("The copy follows timeline {timeline}, which an earlier restore has abandoned.")
        }),
        examine::doubtful_timeline(&end.history).filter(|_| is_guess),
        foreign_note(plan),
        (end.shortfall.as_ref()).map(|text| format!("Warning: {text}.")),
    ];
    let mut notes = backup_notes(plan, request);
    notes.extend(about_timelines.into_iter().flatten());
    notes.extend(about_databases);
    notes.extend(examine::notes(&client).await?);
    let last = end.last_commit.map(|time| time.strftime("%F %T%.f+00"));
    notes.extend(last.map(|time| format!("The last restored transaction is from {time}.")));
    let next = copy.logged("recovery stopping before").pop();
    let left_out = next.map(|what| format!("The first that is left out is the {what}."));
    notes.extend(left_out.clone());
    drop(client);
    let (pages, verified) = pages::verify(copy, request, &plan.backup).await?;
    notes.push(verified);
    Ok((pages, notes, left_out))
}

/// Why this backup was chosen, and what speaks against it.
fn backup_notes(plan: &Plan, request: &Request) -> Vec<String> {
    let skipped = Vec::from_iter(plan.skipped.iter().filter_map(Base::problem)).join(", ");
    let (label, is_to_time) = (
        &plan.backup.label,
        matches!(request.target, Target::Time(_)),
    );
    let notes = [
        (!skipped.is_empty())
            .then(|| format!("Backup {label} is used, because each later one is damaged: {skipped}.")),
        (plan.backup.problem()).map(|problem| format!("Warning: the backup is damaged: {problem}.")),
        plan.misdated.as_ref().filter(|_| is_to_time).map(|misdated| {
            format!(
                "Warning: the clock was wrong when backup {misdated} was made. Recovery stops at the first commit that is \
                 dated after the target, so check the time of the last restored transaction."
            )
        }),
    ];
    notes.into_iter().flatten().collect()
}

fn foreign_note(plan: &Plan) -> Option<String> {
    let numbers = Vec::from_iter(plan.foreign.iter().map(Timeline::to_string));
    (!numbers.is_empty()).then(|| {
        format!(
            "The archive also has timeline {}, which is not in this history. Only --timeline follows it.",
            numbers.join(", ")
        )
    })
}
