//! The arguments of `backup`.

use super::{Force, Format, OneCluster};
use clap::{Args, Subcommand};

#[derive(Clone, Debug, Args)]
pub struct Backup {
    #[command(subcommand)]
    pub action: BackupAction,
}

#[derive(Clone, Debug, Subcommand)]
pub enum BackupAction {
    /// Make a backup, and wait until it is in the repository
    Now {
        #[command(flatten)]
        cluster: OneCluster,
        /// Copy all files, not only those that have changed since the last full backup
        #[arg(long)]
        full: bool,
    },
    /// Show the backups, what can be restored, and when that was last proved
    List {
        #[command(flatten)]
        cluster: OneCluster,
        /// Output format. All but pretty list only the backups
        #[arg(short, long, value_enum, default_value = "pretty")]
        format: Format,
        /// Print only the findings about backups and the summary, and exit with 1 if there is a finding
        #[arg(long, conflicts_with = "format")]
        check: bool,
    },
    /// Restore a backup into a temporary copy, check it, and wait for the result
    Verify {
        #[command(flatten)]
        cluster: OneCluster,
        /// The member that makes the copy. Default: a standby, else the leader
        #[arg(long, value_name = "NAME")]
        member: Option<String>,
    },
    /// Make this cluster the one that writes to the repository
    TakeOver {
        #[command(flatten)]
        cluster: OneCluster,
        #[command(flatten)]
        force: Force,
    },
}
