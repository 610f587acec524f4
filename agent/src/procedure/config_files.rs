//! Carries the configuration and the certificates over to the new data directory, which `pg_upgrade` leaves to the
//! operator. A restored directory gets them too, because those in the backup may be outdated or another member's.

use super::state::State;
use crate::postgres::pgdata::{sync_parent, write_durably};
use anyhow::{Context, Result};
use garden_config::layout::Move;
use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

/// Larger files are neither configuration nor certificates.
const BYTES_MAX: u64 = 1 << 20;

/// Whether an entry of the data directory belongs to the data, and so must stay with it.
fn is_data(name: &str) -> bool {
    const PREFIXES: [&str; 9] = [
        "pg_",
        "PG_VERSION",
        "pgsql_tmp",
        "postmaster.",
        "backup_",
        "tablespace_map",
        "garden.",
        "current_logfiles",
        ".s.PGSQL",
    ];
    let is_rules = name.starts_with("pg_hba") || name.starts_with("pg_ident");
    let is_named =
        ["base", "global", "log", "lost+found"].contains(&name) || name.ends_with(".signal");
    is_named || (!is_rules && PREFIXES.iter().any(|prefix| name.starts_with(prefix)))
}

/// Copies the operator's files from the old data directory into the staged one.
pub(super) fn into_staging(state: &State) -> Result<()> {
    copy(&state.old.data_dir, &state.staging(), state, is_data)
}

/// Copies a separate configuration directory, such as Debian's, if the new version has another one.
pub(super) fn into_config_dir(state: &State) -> Result<()> {
    let (old, new) = (&state.old, &state.new);
    match old.config_dir == new.config_dir || old.config_dir.starts_with(&old.data_dir) {
        true => Ok(()),
        false => copy(&old.config_dir, &new.config_dir, state, |_| false),
    }
}

fn copy(from: &Path, to: &Path, state: &State, skips: fn(&str) -> bool) -> Result<()> {
    let work = || -> Result<()> {
        fs::create_dir_all(to)?;
        for entry in fs::read_dir(from)? {
            let entry = entry?;
            let (source, target, meta) =
                (entry.path(), to.join(entry.file_name()), entry.metadata()?);
            if skips(&entry.file_name().to_string_lossy()) {
                continue;
            }
            if meta.is_dir() {
                copy(&source, &target, state, |_| false)?;
            } else if meta.is_symlink() && !target.is_symlink() {
                crate::postgres::pgdata::remove_durably(&target)?;
                std::os::unix::fs::symlink(fs::read_link(&source)?, &target)?;
                sync_parent(&target)?;
            } else if meta.is_file() && meta.len() <= BYTES_MAX {
                // PostgreSQL accepts a group-readable key only from root, and the copy belongs to this user.
                let mode = meta.mode() & if meta.uid() == 0 { 0o700 } else { 0o777 };
                write_durably(&target, &with_new_paths(fs::read(&source)?, state), mode)?;
            }
        }
        Ok(sync_parent(to)?)
    };
    work().with_context(|| {
        format!(
            "could not copy the files of {} to {}",
            from.display(),
            to.display()
        )
    })
}

fn with_new_paths(content: Vec<u8>, state: &State) -> Vec<u8> {
    let mut text = match String::from_utf8(content) {
        Ok(text) => text,
        Err(binary) => return binary.into_bytes(),
    };
    let moved = Move {
        from: state.old.clone(),
        to: state.new.clone(),
    };
    for (_, from, to) in moved.changes() {
        for end in ['/', '\''] {
            text = text.replace(
                &format!("'{}{end}", from.display()),
                &format!("'{}{end}", to.display()),
            );
        }
    }
    text.into_bytes()
}
