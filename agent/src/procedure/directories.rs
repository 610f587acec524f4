//! Exchanges the old and the new data directory. Which directories exist shows how far an earlier attempt has come.

use super::state::{Places, State};
use crate::backup::recovery::{create_private, remove};
use crate::postgres::pgdata::{look, own_files, remove_durably, sync_parent};
use anyhow::{Context, Result};
use garden_config::layout::{MOVE_FILE, OWN_FILES, PROCEDURE_FILE, beside};
use proto::core::seen::DataDir;
use std::fs;
use std::path::Path;

fn rename(from: &Path, to: &Path) -> Result<()> {
    let renamed = fs::rename(from, to).and_then(|()| sync_parent(to));
    renamed.with_context(|| format!("could not rename {} to {}", from.display(), to.display()))
}

/// Moves `dir` to `aside`, once. `aside` exists afterwards, even if `dir` did not.
fn set_aside(dir: &Path, aside: &Path) -> Result<()> {
    match !aside.exists() && dir.exists() {
        true => rename(dir, aside),
        false => create_private(aside),
    }
}

/// The bytes below `dir`, without WAL. Files that disappear meanwhile count as empty.
pub(super) fn size(dir: &Path) -> u64 {
    let entries = fs::read_dir(dir).into_iter().flatten().flatten();
    let sizes = entries
        .filter(|entry| entry.file_name() != "pg_wal")
        .map(|entry| match entry.metadata() {
            Ok(meta) if meta.is_dir() => size(&entry.path()),
            meta => meta.map_or(0, |meta| meta.len()),
        });
    sizes.sum()
}

/// Sets the old data aside. A member without a staged directory has no data afterwards, and clones the leader.
pub(super) fn switch(state: &mut State) -> Result<()> {
    for at in state.places() {
        if !state.switched {
            set_aside(&at.old, &at.before)?;
        }
        if at.staging.exists() {
            rename(&at.staging, &at.new)?;
        } else if at.abandoned.exists() && !at.new.exists() {
            // The way back was cancelled after this member had taken it.
            rename(&at.abandoned, &at.new)?;
        }
    }
    relink_wal(state)?;
    state.use_paths(true)
}

/// Reverses [`switch`]. Old data that is `spoiled` shares files with a server of the new version that may have run,
/// so it stays aside.
pub(super) fn switch_back(state: &mut State, spoiled: bool) -> Result<()> {
    for at in state
        .places()
        .filter(|at| state.switched || at.before.exists())
    {
        set_aside(&at.new, &at.abandoned)?;
        if !spoiled && at.before.exists() {
            rename(&at.before, &at.old)?;
        }
    }
    relink_wal(state)?;
    if !spoiled {
        enable(&state.old.data_dir)?;
    }
    state.use_paths(false)
}

/// Points each data directory to its own WAL again, after both were renamed.
fn relink_wal(state: &State) -> Result<()> {
    let Some(wal) = state.wal() else {
        return Ok(());
    };
    let data = state.data();
    for (dir, target) in [
        (data.old, wal.old),
        (data.new, wal.new),
        (data.before, wal.before),
        (data.abandoned, wal.abandoned),
    ] {
        let link = dir.join("pg_wal");
        if link.is_symlink() {
            own_files::link(&target, &link)?;
        }
    }
    Ok(())
}

/// Removes the new data before it was used.
pub(super) fn remove_staged(state: &State) -> Result<()> {
    state.places().try_for_each(|at| remove(&at.staging))
}

/// One sentence for each directory that [`end`] would remove.
pub(super) fn describe_unused(state: &State) -> Vec<String> {
    let in_use = state.layouts().to.data_dir;
    let unused = state
        .places()
        .flat_map(Places::unused)
        .filter(|dir| dir.exists());
    let describe = |dir: std::path::PathBuf| {
        let text = format!(
            "--finish deletes {} ({} MB)",
            dir.display(),
            size(&dir) >> 20
        );
        match own_files::only_in(&dir, &in_use).join(", ").as_str() {
            "" => format!("{text}."),
            names => format!("{text}, which alone has {names}."),
        }
    };
    unused.map(describe).collect()
}

/// Whether [`switch_back`] would find the old data and its programs.
pub(super) fn has_old(state: &State) -> bool {
    let dir = match state.switched || state.before().exists() {
        true => state.before(),
        false => state.old.data_dir.clone(),
    };
    let has_programs = state.old == state.new
        || state
            .old
            .bin_dir
            .as_ref()
            .is_some_and(|dir| dir.join("pg_ctl").exists());
    has_programs && look(&dir) == DataDir::Initialised
}

/// Restores the control file that `pg_upgrade --link` renames to keep the old version from starting.
pub(super) fn enable(data_dir: &Path) -> Result<()> {
    let control = data_dir.join("global/pg_control");
    let disabled = control.with_extension("old");
    match disabled.exists() && !control.exists() {
        true => rename(&disabled, &control),
        false => Ok(()),
    }
}

/// Removes the data that is not in use, and then the state. `outdated`: the configuration names the unused paths.
pub(super) fn end(state: &State, outdated: bool) -> Result<()> {
    let own = [&state.old, &state.new].map(|layout| beside(&layout.data_dir, OWN_FILES));
    for dir in state
        .places()
        .flat_map(Places::unused)
        .chain(own)
        .chain([state.work()])
    {
        remove(&dir)?;
    }
    let (old, new, moved) = (&state.old, &state.new, state.layouts());
    if !state.switched
        && new.config_dir != old.config_dir
        && !new.config_dir.starts_with(&new.data_dir)
    {
        remove(&new.config_dir)?;
    }
    if !outdated {
        remove_durably(&beside(&moved.from.data_dir, MOVE_FILE))?;
        remove_durably(&beside(&moved.to.data_dir, MOVE_FILE))?;
    }
    Ok(remove_durably(&beside(&moved.to.data_dir, PROCEDURE_FILE))?)
}

#[cfg(test)]
mod tests {
    use super::*;
    use garden_config::layout::Layout;

    /// A member after `pg_upgrade --link`.
    fn converted(root: &Path, path: &str) -> State {
        let data_dir = root.join(path);
        let old = Layout {
            config_dir: data_dir.clone(),
            data_dir,
            bin_dir: Some("/15/bin".into()),
        };
        let mut state = State::new(old.clone(), old.renumbered(15, 18));
        state.use_paths(false).expect("begun");
        for (dir, file, text) in [
            (old.data_dir, "pg_control.old", "old"),
            (state.staging(), "pg_control", "new"),
        ] {
            fs::create_dir_all(dir.join("global")).expect("created");
            fs::write(dir.join("global").join(file), text).expect("written");
        }
        state
    }

    fn in_use(state: &State) -> Option<String> {
        fs::read_to_string(state.layouts().to.data_dir.join("global/pg_control")).ok()
    }

    #[test]
    fn repeated_and_interrupted_switches_keep_the_right_data() {
        for (path, interrupted) in [
            ("data", false),
            ("data", true),
            ("15/main", false),
            ("15/main", true),
        ] {
            let root = tempfile::tempdir().expect("a directory");
            let mut state = converted(root.path(), path);
            if interrupted {
                set_aside(&state.old.data_dir, &state.before()).expect("the first half");
            } else {
                for _ in 0..2 {
                    switch(&mut state).expect("switched");
                    assert_eq!(in_use(&state).as_deref(), Some("new"));
                }
            }
            for _ in 0..2 {
                switch_back(&mut state, false).expect("switched back");
                assert_eq!(in_use(&state).as_deref(), Some("old"));
            }
            end(&state, false).expect("ended");
            assert_eq!(in_use(&state).as_deref(), Some("old"));
            assert!(!state.abandoned().exists() && !state.staging().exists());
        }
    }

    #[test]
    fn a_member_can_go_back_a_second_time() {
        let root = tempfile::tempdir().expect("a directory");
        let mut state = converted(root.path(), "data");
        for _ in 0..2 {
            switch(&mut state).expect("switched");
            assert_eq!(in_use(&state).as_deref(), Some("new"));
            switch_back(&mut state, false).expect("switched back");
            assert_eq!(in_use(&state).as_deref(), Some("old"));
        }
    }

    #[test]
    fn new_data_never_passes_for_old_data_that_the_operator_has_deleted() {
        let root = tempfile::tempdir().expect("a directory");
        let mut state = converted(root.path(), "data");
        switch(&mut state).expect("switched");
        remove(&state.before()).expect("deleted");
        switch(&mut state).expect("repeated");
        assert_eq!(in_use(&state).as_deref(), Some("new"));
        switch_back(&mut state, false).expect("switched back");
        assert_eq!(in_use(&state), None);
    }

    #[test]
    fn old_data_that_shares_changed_files_is_never_used_again() {
        let root = tempfile::tempdir().expect("a directory");
        let mut state = converted(root.path(), "data");
        switch(&mut state).expect("switched");
        switch_back(&mut state, true).expect("switched back");
        assert!(!state.old.data_dir.exists());
        assert!(state.abandoned().join("global/pg_control").exists());
    }
}
