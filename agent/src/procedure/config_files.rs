//! Carries the configuration and the certificates over to the new data directory, which `pg_upgrade` leaves to the
//! operator. A restored directory gets them too, because those in the backup may be outdated or another member's.

use super::state::State;
use crate::backup::recovery::{create_private, remove};
use crate::postgres::pgdata::own_files;
use anyhow::{Context, Result};
use garden_config::layout::{Layout, Move, OWN_FILES, beside};
use std::path::Path;

/// Copies the operator's files from the old data directory into the staged one.
pub(super) fn into_staging(state: &State) -> Result<()> {
    copy(
        &state.old.data_dir,
        &state.staging(),
        state,
        &state.new,
        own_files::stays,
    )
}

/// The same for the scratch cluster of a rehearsal.
pub(super) fn into_scratch(state: &State, scratch: &Layout) -> Result<()> {
    copy(
        &state.old.data_dir,
        &scratch.data_dir,
        state,
        scratch,
        own_files::stays,
    )
}

/// Saves the files of the old data for a clone into `layout`, which would bring the leader's instead.
pub(super) fn save_for_clone(state: &State, layout: &Layout) -> Result<()> {
    let saved = beside(&layout.data_dir, OWN_FILES);
    let old = match state.before().exists() {
        true => state.before(),
        false => state.old.data_dir.clone(),
    };
    remove(&saved)?;
    if !old.join("PG_VERSION").exists() {
        return Ok(());
    }
    create_private(&saved)?;
    copy(&old, &saved, state, layout, own_files::stays)
}

/// Copies a separate configuration directory, such as Debian's, if the new version has another one.
pub(super) fn into_config_dir(state: &State) -> Result<()> {
    let (old, new) = (&state.old, &state.new);
    match old.config_dir == new.config_dir || old.config_dir.starts_with(&old.data_dir) {
        true => Ok(()),
        false => copy(&old.config_dir, &new.config_dir, state, new, |_| false),
    }
}

fn copy(
    from: &Path,
    to: &Path,
    state: &State,
    layout: &Layout,
    skips: fn(&str) -> bool,
) -> Result<()> {
    let moved = Move {
        from: state.old.clone(),
        to: layout.clone(),
    };
    own_files::copy(from, to, Some(&moved), skips).with_context(|| {
        format!(
            "could not copy the files of {} to {}",
            from.display(),
            to.display()
        )
    })
}
