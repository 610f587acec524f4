//! The one recovery from a backup. `gardenctl restore`, the trial, copies and `garden-agent recover` all run it.
//!
//! ```text
//!  choose ─▶ restore the files ─▶ replay the archive ─▶ compare the end with the archive ─▶ a running private server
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
pub mod examine;
mod files;
mod history;
mod method;
mod place;
mod private;
mod programs;
mod replay;
mod request;
pub mod staging;
mod systems;
mod tablespaces;

pub use check::check;
pub use garden_backup::choice::History;
pub use history::{own_history, record_replacement};
pub use place::{NoRoom, create_private, discard, fits, remove};
pub use private::{PORT, Private, tail};
pub use programs::Programs;
pub use replay::{guarded, reopen};
pub use request::{Purpose, Request, Source, Target};

use anyhow::{Result, ensure};
use garden_backup::choice::{Plan, replacement};
use jiff::Timestamp;
use proto::ids::SystemId;
use proto::wal::{Lsn, Timeline};

/// A copy that has reached its target.
pub struct Recovered {
    /// Its server, which is running and read-only by default.
    pub server: Private,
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
}

/// Makes the checks of [`recover`] that change nothing, and says what it would do.
pub async fn plan(programs: &Programs, request: &Request) -> Result<Vec<String>> {
    let Source::Repository(repository) = &request.source else {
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
    Ok([chosen].into_iter().chain(foreign_note(&plan)).collect())
}

/// Restores a backup into an empty directory, and recovers it. A copy that fails or is cancelled is removed.
///
/// # Errors
/// Among others, [`NoRoom`] before the disk has only its reserve left.
pub async fn recover(programs: &Programs, request: Request) -> Result<Recovered> {
    let existed = place::claim(&request)?;
    let result = tokio::select! {
        result = build(programs, &request) => result,
        error = place::crowded(&request) => Err(error.into()),
    };
    if result.is_err() {
        place::clear(programs, &request).await?;
        if !existed {
            remove(&request.dir)?;
        }
    }
    result
}

/// Restores the files, and returns a server that has not been started, with what it must follow. An earlier attempt may
/// have shown that the timeline `too_late` had not begun at the target.
pub async fn lay_out(
    programs: &Programs,
    request: &Request,
    too_late: Option<Timeline>,
) -> Result<(Private, Plan)> {
    let (plan, command) = match &request.source {
        Source::Repository(from) => catalog::restore(programs, from, request, too_late).await?,
        Source::Method(method) => method::restore(programs, method, request, too_late).await?,
    };
    let copy = files::configured(programs, request, &plan, &command).await?;
    Ok((copy, plan))
}

async fn build(programs: &Programs, request: &Request) -> Result<Recovered> {
    let mut too_late = None;
    loop {
        let (copy, plan) = lay_out(programs, request, too_late).await?;
        let end = replay::run(&copy, request, &plan).await?;
        let reached = end.last_commit.unwrap_or(plan.backup.from);
        let guessed = request.target.time().filter(|_| plan.is_guess);
        let later =
            guessed.and_then(|time| replacement::entered_early(&end.history, reached, time));
        let Some(later) = later else {
            return finished(programs, copy, request, plan, end).await;
        };
        ensure!(
            too_late.is_none_or(|known| later < known),
            "timeline {later} had not begun at the target: name the right one with --timeline"
        );
        too_late = Some(later);
        place::clear(programs, request).await?;
    }
}

async fn finished(
    programs: &Programs,
    copy: Private,
    request: &Request,
    plan: Plan,
    end: replay::End,
) -> Result<Recovered> {
    let client = copy.session().await?;
    examine::databases(programs, end.last_commit, &client).await?;
    let timeline = plan.history.timeline;
    let last = end.history.switches.last();
    let is_abandoned = last.is_some_and(|last| !plan.present.contains(last.parent, last.switch));
    let is_guess = plan.is_guess && request.target.time().is_some();
    let about_timelines = [
        is_abandoned.then(|| {
            format!("The copy follows timeline {timeline}, which an earlier restore has abandoned.")
        }),
        examine::doubtful_timeline(&end.history).filter(|_| is_guess),
        foreign_note(&plan),
        end.shortfall.map(|text| format!("Warning: {text}.")),
    ];
    let mut notes = Vec::from_iter(about_timelines.into_iter().flatten());
    notes.extend(examine::notes(&client).await?);
    let last = end.last_commit.map(|time| time.strftime("%F %T%.f+00"));
    notes.extend(last.map(|time| format!("The last restored transaction is from {time}.")));
    let next = copy.logged("recovery stopping before").pop();
    notes.extend(next.map(|what| format!("The first that is left out is the {what}.")));
    Ok(Recovered {
        identity: (end.system, end.history.timeline),
        server: copy,
        backup: plan.backup.label,
        last_commit: end.last_commit,
        position: end.position,
        timeline,
        present: plan.present.timeline,
        notes,
    })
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
