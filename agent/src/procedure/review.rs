//! The last step on the new leader: collects statistics, and reports what is left for the operator.

use super::archive;
use crate::backup::recovery::Programs;
use crate::backup::recovery::examine;
use crate::postgres::{connect, upkeep};
use crate::preflight::profile::{COLLATIONS, DEFAULT_COLLATION};
use anyhow::{Context, Result};
use proto::procedure::{Procedure, Report};

const OUTDATED_EXTENSIONS: &str = "SELECT format('ALTER EXTENSION %I UPDATE', name) FROM pg_available_extensions \
    WHERE installed_version <> default_version";

pub(super) async fn review(programs: &Programs, procedure: &Procedure) -> Result<Report> {
    let mut notes = Vec::new();
    if procedure.goal.is_upgrade() {
        notes.extend(after_upgrade(programs, procedure).await?);
    }
    programs.doing("running ANALYZE");
    let analyzed = programs
        .cancel
        .run_until_cancelled(upkeep::analyze(&programs.ctx))
        .await
        .context("the step was cancelled")?;
    notes.extend(
        analyzed
            .err()
            .map(|why| format!("ANALYZE has failed: {why}.")),
    );
    // The new data is in use by now, so a query that times out on a busy machine must not fail the command.
    match upkeep::texts_of_all(&programs.ctx, OUTDATED_EXTENSIONS).await {
        Ok(outdated) => notes.extend(
            outdated
                .iter()
                .map(|(database, command)| format!("In database {database}, run: {command}")),
        ),
        Err(err) => notes.push(format!(
            "Warning: it is not known whether extensions need an update: {:#}.",
            anyhow::Error::from_boxed(err)
        )),
    }
    notes.extend(
        archive::catch_up(programs)
            .await
            .err()
            .map(|err| format!("Warning: {err:#}.")),
    );
    Ok(Report {
        notes,
        ..Report::default()
    })
}

async fn after_upgrade(programs: &Programs, procedure: &Procedure) -> Result<Vec<String>> {
    let ctx = &programs.ctx;
    let mut notes = Vec::new();
    if procedure.back {
        // The new version has confirmed changes to the publishers, which they do not send again.
        let client = connect::superuser_to(ctx, None, "garden-agent procedure").await?;
        notes.extend(examine::subscriptions(&client).await?);
        examine::disable_subscriptions(&client).await?;
    } else {
        let query = format!("{COLLATIONS} UNION ALL {DEFAULT_COLLATION}");
        for (database, collation) in upkeep::texts_of_all(ctx, &query)
            .await
            .map_err(anyhow::Error::from_boxed)?
        {
            notes.push(format!(
                "Warning: {collation} has changed, so text indexes in database {database} can return wrong rows. \
                 Run REINDEX, and refresh the recorded version."
            ));
        }
    }
    let others = procedure
        .members
        .keys()
        .filter(|name| **name != procedure.leader);
    let others: Vec<_> = others.map(|name| name.as_str()).collect();
    if ctx.config().commands.new_archive.is_some() && !others.is_empty() {
        notes.push(format!(
            "garden.new_archive has run only on {}. If it changes a setting of that machine, such as WAL-G's prefix, \
             make the same change on {} now, and run `gardenctl doctor`.",
            procedure.leader,
            others.join(", ")
        ));
    }
    Ok(notes)
}
