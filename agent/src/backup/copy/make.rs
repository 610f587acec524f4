//! Recovers a copy to the requested moment.

use super::dump;
use super::search::{self, Commit};
use crate::backup::recovery::{
    self, History, Preference, Private, Programs, Purpose, Recovered, Source, Target, staging,
};
use crate::postgres::pgdata;
use anyhow::{Context, Result, ensure};
use garden_backup::copy::{Point, Request, SEARCHED_BACKUPS, Table};
use jiff::{SignedDuration, Timestamp};
use proto::dcs::ClusterView;
use std::path::{Path, PathBuf};

/// A copy that accepts queries.
pub(super) struct Made {
    pub server: Private,
    pub notes: Vec<String>,
    pub dropped: Option<Table>,
}

pub(super) fn data_dir(work: &Path) -> PathBuf {
    work.join("data")
}

pub(super) async fn make(
    programs: &Programs,
    view: &ClusterView,
    asked: &Request,
    work: &Path,
    tell: &dyn Fn(String),
) -> Result<Made> {
    let config = programs.ctx.config();
    let source =
        Source::of(&config)?.context("there are no backups: set garden.backup.repository")?;
    let own = recovery::own_history(view, &config.postgresql.data_dir)?;
    let (history, must_reach) = match (asked.timeline, asked.must_reach) {
        (Some(named), _) => (History::Named(named), None),
        (None, Some(position)) => (own.reaching(position), Some(position)),
        (None, None) => (own, None),
    };
    let config_file = pgdata::main_file(&config.postgresql);
    let mut request = recovery::Request {
        accept_short: asked.accept_short,
        preference: Preference {
            backup: asked.backup.map(String::from),
            accept_damage: asked.accept_damage,
        },
        purpose: Purpose::Scratch,
        system: view.initialize.as_ref().and_then(|key| key.system()),
        ..recovery::Request::new(
            source,
            history,
            data_dir(work),
            work.to_owned(),
            config_file,
        )
    };
    recovery::create_private(work)?;
    request.target = match &asked.point {
        Point::Latest => Target::Latest,
        Point::Time(micros) => Target::Time(Timestamp::from_microsecond(*micros)?),
        Point::BeforeDrop(wanted) => {
            let order = search::Order {
                wanted,
                must_reach,
                backups: asked.backups.unwrap_or(SEARCHED_BACKUPS),
                tell,
            };
            return before_drop(programs, request, &order).await;
        }
    };
    opened(recovery::recover(programs, request).await?).await
}

/// Of the recovery's notes, those about passwords, subscriptions and prepared transactions concern only a replacement.
async fn opened(recovered: Recovered) -> Result<Made> {
    let server = recovered.server;
    let of_replacement = recovery::examine::notes(&server.session().await?).await?;
    let mut notes = recovered.notes;
    notes.retain(|note| !of_replacement.contains(note));
    let prepared = staging::roll_back_prepared(&server).await?;
    notes.extend(
        (prepared > 0).then(|| {
            format!("Prepared transactions that were rolled back in the copy: {prepared}.")
        }),
    );
    Ok(Made {
        server,
        notes,
        dropped: None,
    })
}

async fn before_drop(
    programs: &Programs,
    mut request: recovery::Request,
    order: &search::Order<'_>,
) -> Result<Made> {
    let drops = search::search(programs, &mut request, order).await?;
    let Commit {
        found,
        time,
        lsn,
        previous,
        ..
    } = drops.last;
    // Commits are not strictly in the order of their times, so only the position is exact.
    request.target = Target::Before(lsn, time.max(drops.backup));
    request.accept_short = false;
    let recovered = recovery::recover(programs, request).await?;
    let (table, position) = (&found.table, recovered.position);
    ensure!(
        previous < position && position <= lsn,
        "the copy ends at {position}, but {table} was dropped at {lsn}"
    );
    let left_out = recovered.left_out.clone();
    let mut made = opened(recovered).await?;
    let present = dump::find(&made.server, table).await?;
    ensure!(
        present == found,
        "the copy has another table {table} than the dropped one"
    );
    let client = dump::connect(&made.server, table.database.as_deref()).await?;
    dump::family(&client, &found).await?;
    let text = |time: Timestamp| time.strftime("%F %T%.6f+00").to_string();
    made.notes.retain(|note| Some(note) != left_out.as_ref());
    made.notes.push(format!(
        "{table} was dropped at {}. The copy has all earlier commits.",
        text(time)
    ));
    for earlier in drops.earlier.iter().rev() {
        let before = text(earlier.time - SignedDuration::from_micros(1));
        made.notes.push(format!(
            "An earlier table of this name was dropped, too. It is in a copy with --to '{before}'."
        ));
    }
    let short = drops.short.map(|end| {
        format!("Warning: the archive lacks WAL after {end}, which may have a later drop.")
    });
    made.notes.extend(short);
    made.dropped = Some(found.table);
    Ok(made)
}
