//! What a member stores about a procedure, in `DATA_DIR.garden`. It survives a reboot.

use crate::backup::recovery::create_private;
use crate::postgres::pgdata::{remove_durably, write_durably};
use anyhow::{Context, Result};
use garden_config::layout::{self, Layout, MOVE_FILE, Move, PROCEDURE_FILE, beside, with_suffix};
use proto::procedure::Report;
use serde::{Deserialize, Serialize};
use std::path::{Path, PathBuf};

/// What the staged directory contains. It is `Nothing` while a program changes the directory.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Staged {
    Nothing,
    /// A new cluster for `pg_upgrade`.
    Empty,
    Upgraded(Report),
    /// The data as of this time, in microseconds.
    Restored(i64, Report),
}

/// The paths that a directory has in the course of a procedure.
pub(super) struct Places {
    pub old: PathBuf,
    pub new: PathBuf,
    pub staging: PathBuf,
    pub before: PathBuf,
    pub abandoned: PathBuf,
}

impl Places {
    fn of(old: &Path, new: &Path) -> Self {
        Self {
            old: old.to_owned(),
            new: new.to_owned(),
            staging: with_suffix(new, "staged"),
            before: with_suffix(old, "before"),
            abandoned: with_suffix(new, "abandoned"),
        }
    }

    /// Those that the end of the procedure removes.
    pub fn unused(self) -> [PathBuf; 3] {
        [self.staging, self.before, self.abandoned]
    }
}

/// A member's part in a procedure.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct State {
    pub(super) id: u64,
    /// The agent starts neither its HA loop nor PostgreSQL.
    pub parked: bool,
    /// The hosts of all members, for `allowlist_include_members`.
    pub(super) hosts: Vec<String>,
    pub(super) old: Layout,
    pub(super) new: Layout,
    /// The paths in `new` are in force.
    pub(super) switched: bool,
    pub(super) staged: Staged,
    /// The options of `initdb` that match the old cluster.
    pub(super) initdb: Vec<String>,
    /// The separate WAL directory. The data in use has its WAL there, in either version.
    pub(super) wal_dir: Option<PathBuf>,
}

impl State {
    /// Reads the state beside the data directory in force.
    ///
    /// # Errors
    /// The file is unreadable or malformed.
    pub fn read(data_dir: &Path) -> Result<Option<Self>, garden_config::ConfigError> {
        layout::read(data_dir, PROCEDURE_FILE)
    }

    /// Writes the state durably.
    ///
    /// # Errors
    /// The disk refuses the write.
    pub fn save(&self) -> Result<()> {
        write(&self.layouts().to.data_dir, PROCEDURE_FILE, self)
    }

    pub(super) fn set_staged(&mut self, staged: Staged) -> Result<()> {
        self.staged = staged;
        self.save()
    }

    /// From the paths that are not in force to those that are.
    pub(super) fn layouts(&self) -> Move {
        let (old, new) = (self.old.clone(), self.new.clone());
        match self.switched {
            true => Move { from: old, to: new },
            false => Move { from: new, to: old },
        }
    }

    /// Puts the new or the old paths in force, whichever of them the configuration names. After each write, both
    /// paths lead to a copy of this state.
    pub(super) fn use_paths(&mut self, new: bool) -> Result<()> {
        self.switched = new;
        self.save()?;
        let moved = self.layouts();
        let (from, to) = (&moved.from.data_dir, &moved.to.data_dir);
        if from != to {
            write(to, MOVE_FILE, &moved)?;
        }
        if moved.from != moved.to {
            write(from, MOVE_FILE, &moved)?;
        }
        if from != to {
            remove_durably(&beside(from, PROCEDURE_FILE))?;
        }
        Ok(())
    }

    /// The places of the data directory.
    pub(super) fn data(&self) -> Places {
        Places::of(&self.old.data_dir, &self.new.data_dir)
    }

    /// The places of a separate WAL directory.
    pub(super) fn wal(&self) -> Option<Places> {
        self.wal_dir.as_ref().map(|dir| Places::of(dir, dir))
    }

    /// Both of them, the WAL first.
    pub(super) fn places(&self) -> impl Iterator<Item = Places> + use<> {
        self.wal().into_iter().chain([self.data()])
    }

    /// Where the new data directory is built.
    pub(super) fn staging(&self) -> PathBuf {
        self.data().staging
    }

    /// Where the old data directory is kept.
    pub(super) fn before(&self) -> PathBuf {
        self.data().before
    }

    /// Where the new data directory is kept after `--back`.
    pub(super) fn abandoned(&self) -> PathBuf {
        self.data().abandoned
    }

    /// The directory for the sockets and logs of private servers.
    pub(super) fn work(&self) -> PathBuf {
        beside(&self.old.data_dir, "work")
    }

    /// The state of a member whose procedure has not changed anything yet.
    pub(super) fn new(old: Layout, new: Layout) -> Self {
        Self {
            id: 0,
            parked: false,
            hosts: Vec::new(),
            old,
            new,
            switched: false,
            staged: Staged::Nothing,
            initdb: Vec::new(),
            wal_dir: None,
        }
    }
}

fn write(data_dir: &Path, name: &str, value: &impl Serialize) -> Result<()> {
    create_private(&with_suffix(data_dir, "garden"))?;
    let path = beside(data_dir, name);
    write_durably(&path, &serde_json::to_vec_pretty(value)?, 0o644)
        .with_context(|| format!("could not write {}", path.display()))
}
