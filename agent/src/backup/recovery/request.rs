//! What a recovery is asked to do.

use super::{History, Place, Preference, Private, Programs};
use crate::backup::repository::Repository;
use anyhow::Result;
use garden_config::AgentConfig;
use garden_config::layout::Layout;
use garden_config::secret::Secret;
use jiff::Timestamp;
use proto::ids::SystemId;
use proto::wal::Lsn;
use std::path::PathBuf;

/// Where the backups are.
pub enum Source {
    /// In pgBackRest's repository.
    Repository(Repository),
    /// Only `garden.restore_method` knows.
    Method(Secret),
}

impl Source {
    /// A member's source, if it has one. The owner's method comes first.
    pub fn of(config: &AgentConfig) -> Result<Option<Self>> {
        Ok(match &config.commands.restore_method {
            Some(method) => Some(Self::Method(method.clone())),
            None => Repository::of(config)?.map(Self::Repository),
        })
    }
}

/// Where recovery stops.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Target {
    /// At the end of the archive.
    Latest,
    /// Before the first commit after this time.
    Time(Timestamp),
    /// Before the record at this position, which was written at this time.
    Before(Lsn, Timestamp),
}

impl Target {
    /// The time that chooses the backup and the timeline.
    pub fn time(self) -> Option<Timestamp> {
        match self {
            Self::Latest => None,
            Self::Time(time) | Self::Before(_, time) => Some(time),
        }
    }
}

/// What the data is for. That decides where its tablespaces go.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Purpose {
    /// Like [`Self::Copy`], but it is removed when its server stops.
    Scratch,
    /// It may stay beside the original cluster. Tablespaces go below `DIR.tablespaces`.
    Copy,
    /// It may be renamed to a member's data directory, so it must have no tablespaces.
    Replacement,
    /// It is the first data of a new cluster. Tablespaces get their original paths.
    Cluster,
}

/// The order for [`super::recover`].
pub struct Request {
    /// Where the backups are.
    pub source: Source,
    /// Where recovery stops.
    pub target: Target,
    /// Which timeline it follows.
    pub history: History,
    /// The cluster to which the backup must belong, if `history` does not say so.
    pub system: Option<SystemId>,
    /// An archive that ends early or has a gap gives a warning instead of an error.
    pub accept_short: bool,
    /// Which backup to use, and whether it may be damaged.
    pub preference: Preference,
    /// An earlier backup is tried if the chosen one proves to be damaged.
    pub falls_back: bool,
    /// The recovery ends soon after the WAL that it must reach, instead of following a primary that may write faster.
    pub is_bounded: bool,
    /// What the data is for.
    pub purpose: Purpose,
    /// The new data directory, which must be empty or absent.
    pub dir: PathBuf,
    /// A separate directory for its WAL.
    pub wal_dir: Option<PathBuf>,
    /// The directory of the server's socket and log, outside `dir`.
    pub work: PathBuf,
    /// The configuration with the libraries and limits that the data needs. It need not exist.
    pub config_file: PathBuf,
}

impl Request {
    /// A request for a copy as of the end of the archive. All paths must be absolute.
    pub fn new(
        source: Source,
        history: History,
        dir: PathBuf,
        work: PathBuf,
        config_file: PathBuf,
    ) -> Self {
        Self {
            source,
            target: Target::Latest,
            history,
            system: None,
            accept_short: false,
            preference: Preference::default(),
            falls_back: true,
            is_bounded: false,
            purpose: Purpose::Copy,
            dir,
            wal_dir: None,
            work,
            config_file,
        }
    }

    pub(super) fn place(&self) -> Place {
        Place {
            dir: self.dir.clone(),
            wal_dir: self.wal_dir.clone(),
        }
    }

    pub(super) fn system(&self) -> Option<SystemId> {
        match self.history {
            History::Own { system, .. } => Some(system),
            _ => self.system,
        }
    }

    /// The copy's server, without the settings of its recovery.
    pub(super) fn server(&self, programs: &Programs) -> Private {
        let layout = Layout::of(&programs.ctx.config().postgresql);
        Private {
            programs: programs.at(&layout, &self.dir),
            work: self.work.clone(),
            config_file: self.config_file.clone(),
            as_member: false,
            install_user: None,
        }
    }
}
