//! Tries an upgrade on scratch clusters. `pg_upgrade --check` is not enough: it accepts a view on a catalog column that
//! the new version lacks, and it says nothing about the time.

use super::state::State;
use super::{config_files, upgrade};
use crate::backup::recovery::Private;
use crate::backup::recovery::Programs;
use crate::backup::recovery::{self, create_private};
use crate::postgres::connect::{self, Role};
use crate::postgres::upkeep;
use anyhow::{Context, Result};
use garden_config::layout::{Layout, with_suffix};
use proto::procedure::Report;

/// The libraries of C functions that `initdb` has not created.
const LIBRARIES: &str = "SELECT DISTINCT format('LOAD %L', probin) FROM pg_proc WHERE probin IS NOT NULL AND oid >= 16384";

/// A scratch server's data is thrown away.
const SCRATCH: [&str; 2] = ["fsync=off", "archive_mode=off"];

/// Starts the new version with this member's settings and libraries. A primary also upgrades a copy of its schema.
pub(super) async fn rehearse(
    programs: &Programs,
    state: &mut State,
    primary: bool,
    report: &mut Report,
) -> Result<()> {
    state.initdb = upgrade::initdb_options(programs).await?;
    create_private(&state.work())?;
    let old = upgrade::server(programs, state, &state.old, &state.work().join("old"));
    let scratch = scratch_layout(state);
    let new = upgrade::server(programs, state, &state.new, &scratch.data_dir);
    let new_parents: Vec<_> = scratch
        .data_dir
        .ancestors()
        .skip(1)
        .take_while(|dir| !dir.exists())
        .collect();
    let work = async {
        old.discard().await?;
        load_libraries(programs, state, &new).await?;
        if programs.ctx.config().backup.repository.is_some() {
            let work = state.work().join("pgbackrest");
            // An interrupted rehearsal has left a stanza of other data.
            recovery::remove(&work)?;
            let created =
                crate::backup::repository::supports(&scratch.data_dir, &work, &programs.cancel)
                    .await;
            created.context("install a pgBackRest that supports the new version")?;
        }
        config_files::into_scratch(state, &scratch)?;
        let own = upgrade::server_as_member(programs, state, &scratch);
        own.start(&SCRATCH)
            .await
            .context("the new version does not start with this member's files")?;
        own.stop().await?;
        if primary {
            report
                .notes
                .extend(copy_schema(programs, state, &old).await?);
            report.seconds = upgrade::pg_upgrade(&old, &new, state).await?;
        }
        Ok(())
    };
    let result = work.await;
    let (first, second) = (old.stop().await, new.discard().await);
    first.and(second)?;
    recovery::remove(&state.work())?;
    for dir in new_parents {
        // It stays if something else uses it by now.
        let _ = std::fs::remove_dir(dir);
    }
    result
}

/// A place beside the new data directory, where relative paths mean the same.
fn scratch_layout(state: &State) -> Layout {
    let data_dir = with_suffix(&state.new.data_dir, "rehearsed");
    let inside = state.old.config_dir.strip_prefix(&state.old.data_dir);
    Layout {
        config_dir: inside.map_or_else(
            |_| state.old.config_dir.clone(),
            |rest| data_dir.iter().chain(rest).collect(),
        ),
        data_dir,
        bin_dir: state.new.bin_dir.clone(),
    }
}

async fn start_new(server: &Private, state: &State) -> Result<()> {
    upgrade::initdb(server, state, &["--no-sync"]).await?;
    upgrade::copy_altered_settings(state, server)?;
    server.start(&SCRATCH).await
}

async fn load_libraries(programs: &Programs, state: &State, new: &Private) -> Result<()> {
    start_new(new, state).await.map_err(|err| {
        let copy = new.programs.ctx.data_dir().display().to_string();
        let unknown = new
            .logged("unrecognized configuration parameter ")
            .join(", ");
        match unknown.is_empty() {
            true => err.context("the new version does not start with this member's settings"),
            false => anyhow::anyhow!(
                "remove the parameters that the new version lacks ({})",
                unknown.replace(&copy, &state.old.data_dir.to_string_lossy())
            ),
        }
    })?;
    let client = new
        .connect(upgrade::install_user(state)?, "template1")
        .await?;
    for (database, load) in upkeep::texts_of_all(&programs.ctx, LIBRARIES)
        .await
        .map_err(anyhow::Error::from_boxed)?
    {
        let loaded = client.batch_execute(&load).await;
        loaded.with_context(|| {
            format!(
                "install the extensions of database {database} for the new version, or drop them"
            )
        })?;
    }
    new.stop().await
}

/// Returns a note if some object could not be copied, since the rehearsal then does not cover it.
async fn copy_schema(programs: &Programs, state: &State, old: &Private) -> Result<Option<String>> {
    let (ctx, file, user) = (
        &programs.ctx,
        state.work().join("schema.sql"),
        upgrade::install_user(state)?,
    );
    start_new(old, state).await?;
    programs.doing("copying the schema");
    let source = connect::local_conninfo(ctx).await?;
    let args = [
        "--schema-only",
        "--no-role-passwords",
        "--no-subscriptions",
        "--no-tablespaces",
        "--lock-wait-timeout=60000",
        "-w",
        "-d",
        &source,
        "-f",
    ];
    let login = connect::environment(&ctx.config().postgresql, Role::Superuser);
    programs
        .run(programs.tool("pg_dumpall", &args).arg(&file).envs(login))
        .await?;
    let output = programs.run(old.psql(user).arg("-f").arg(&file)).await?;
    old.stop().await?;
    let (errors, expected) = (
        String::from_utf8_lossy(&output.stderr),
        format!("role \"{user}\" already exists"),
    );
    let error = errors
        .lines()
        .filter_map(|line| Some(line.split_once("ERROR:")?.1.trim()))
        .find(|error| *error != expected);
    Ok(error.map(|error| format!("The rehearsal covers only a part of the schema: {error}.")))
}
