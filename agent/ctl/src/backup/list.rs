//! `backup list`.

use super::leader::Watch;
use crate::access::cluster::Cluster;
use crate::access::session::Session;
use crate::args::Format;
use crate::error::CtlResult;
use crate::output::table::{Column, Empty, Sheet};
use crate::output::terminal::Screen;
use crate::{failed, prose, say, sayn};
use garden_backup::{Backup, Flaw, State};
use garden_report::findings::{self, Finding, Replies, Reply};
use garden_report::overview::Facts;
use garden_report::rest::progress::size;
use garden_report::text::utc;
use serde_json::json;

/// Prints what the repository holds now. A repository that cannot be read is an error, not an empty list.
pub async fn list(watch: Watch<'_>, format: Format) -> CtlResult<()> {
    let state = watch.fresh().await?.state;
    let repository = super::needs_repository(&state)?;
    let sheet = sheet(&state, format);
    if format != Format::Pretty {
        sayn!("{}", sheet.render(format, Empty::Null));
        return Ok(());
    }
    sayn!("{}", sheet.draw(Some(repository), Screen::of_output()));
    prose!("Backups: {}.", findings::summary(&state));
    let mut sound = state
        .backups
        .iter()
        .filter(|it| it.is_sound() && !it.is_misdated);
    if let (Some(oldest), Some(period)) = (sound.next(), state.restorable)
        && oldest.stop.millis_until(period.from) > 1000
    {
        prose!(
            "Some earlier times, from {} on, may be restorable, too.",
            utc(oldest.stop)
        );
    }
    if let Some(text) = findings::verification(&state) {
        prose!("{text}.");
    }
    if let Some(retention) = state.retention {
        say!("The repository keeps {retention}.");
    }
    if let Some(activity) = findings::activity(&state) {
        say!("Running on {activity}");
    }
    let now = watch.cluster.facts().now;
    for (what, next) in [
        ("backup", state.next_backup),
        ("trial restore", state.next_trial),
    ] {
        match next {
            Some(next) if next <= now => say!("A {what} has been due since {}.", utc(next)),
            Some(next) => say!("The next {what} is due at {}.", utc(next)),
            None => {}
        }
    }
    for finding in judge(watch.cluster, watch.session.backups(watch.cluster).await) {
        prose!("Warning: {}.", finding.text());
    }
    Ok(())
}

/// `--check`: prints the findings, and fails if there is one or a member does not respond.
pub async fn check(session: &Session, cluster: &Cluster) -> CtlResult<()> {
    let state = Watch { session, cluster }.fresh().await?.state;
    let replies = session.backups(cluster).await;
    for (name, reply) in &replies {
        if let Reply::Unanswered(why) = reply {
            failed!("Not checked on {name}: {why}");
        }
    }
    for finding in judge(cluster, replies) {
        failed!("Warning: {}.", finding.text());
    }
    say!("Backups: {}.", findings::summary(&state));
    Ok(())
}

fn judge(cluster: &Cluster, backups: Replies) -> Vec<Finding> {
    Facts {
        backups,
        ..cluster.facts()
    }
    .backup_findings()
}

/// People get rounded sizes, and programs get bytes and ISO 8601.
fn sheet(state: &State, format: Format) -> Sheet {
    let is_pretty = format == Format::Pretty;
    let bytes = |bytes: u64| {
        if is_pretty {
            json!(size(bytes))
        } else {
            json!(bytes)
        }
    };
    let row = |backup: &Backup| {
        let is_abandoned = state.abandoned.contains(&backup.label);
        vec![
            json!(backup.label),
            json!(backup.kind),
            json!(if is_pretty {
                utc(backup.stop)
            } else {
                backup.stop.to_iso()
            }),
            bytes(backup.size),
            bytes(backup.stored),
            json!(if is_abandoned { "abandoned" } else { "current" }),
            json!(match backup.flaw {
                Some(Flaw::Incomplete | Flaw::Orphaned) => "incomplete",
                Some(Flaw::Unreadable | Flaw::Corrupt) => "damaged files",
                None if backup.has_damaged_pages => "damaged pages",
                None if backup.is_misdated => "wrong date",
                None => "sound",
            }),
        ]
    };
    Sheet {
        columns: vec![
            Column::left("Backup"),
            Column::left("Kind"),
            Column::left("Ended"),
            Column::right("Database"),
            Column::right("Stored"),
            Column::left("History"),
            Column::left("Condition"),
        ],
        rows: state.backups.iter().map(row).collect(),
        tone: None,
    }
}
