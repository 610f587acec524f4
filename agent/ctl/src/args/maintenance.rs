//! The arguments of the commands for planned maintenance.

use super::{Force, Group};
use clap::Args;
use std::path::PathBuf;

#[derive(Clone, Debug, Args)]
pub struct Roll {
    /// Cluster. Default: scope in the configuration
    pub cluster_name: Option<String>,
    #[command(flatten)]
    pub group: Group,
    /// Check the settings and print the plan, but restart nothing
    #[arg(long)]
    pub dry_run: bool,
    /// Also restart the members that have nothing pending
    #[arg(long)]
    pub all: bool,
    /// Restart exactly this member, even if it has nothing pending. Can be repeated
    #[arg(long = "member", value_name = "NAME", conflicts_with = "all", value_delimiter = ',', value_parser = super::values::item)]
    pub members: Vec<String>,
    /// Restart each member with this shell command, which gets the name of the member in $1
    #[arg(long, value_name = "CMD")]
    pub restart_command: Option<String>,
    /// Prepare with only one checkpoint, do not drain the standbys, and terminate transactions that prevent pausing PgBouncer
    #[arg(long)]
    pub now: bool,
    /// Run ANALYZE in all databases at the end, because a new primary has lost the counters of autovacuum
    #[arg(long)]
    pub analyze: bool,
    /// The minimum time for which a standby fails the check /replica before its restart
    #[arg(long, value_name = "SECONDS", default_value_t = 3, value_parser = super::values::seconds(0..=proto::config::SECONDS_MAX))]
    pub drain: u64,
    /// How long a standby may take to start, and how long to wait for a healthy cluster while no standby makes progress
    #[arg(long, value_name = "SECONDS", default_value_t = 300, value_parser = super::values::seconds(1..=3000))]
    pub timeout: u64,
    #[command(flatten)]
    pub force: Force,
}

#[derive(Clone, Debug, Args)]
pub struct AdoptUpgrade {
    /// Cluster. Default: scope in the configuration
    pub cluster_name: Option<String>,
    #[command(flatten)]
    pub group: Group,
    /// The new data directory of the last leader
    #[arg(long, value_name = "DIR")]
    pub data_dir: PathBuf,
    #[command(flatten)]
    pub force: Force,
}

#[derive(Clone, Debug, Args)]
pub struct ReleaseReserve {
    /// Cluster. Default: scope in the configuration
    pub cluster_name: Option<String>,
    #[command(flatten)]
    pub group: Group,
    #[command(flatten)]
    pub force: Force,
}
