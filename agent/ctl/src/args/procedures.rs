//! The arguments of `upgrade` and `restore`.

use super::Force;
use clap::Args;
use proto::procedure::Label;
use std::path::PathBuf;

/// What both commands share.
#[derive(Clone, Debug, Args)]
pub struct Course {
    /// Cluster. Default: scope in the configuration
    pub cluster_name: Option<String>,
    /// Check whether the command can begin and print the plan, but change no data
    #[arg(long, visible_alias = "check", conflicts_with_all = ["back", "finish"])]
    pub dry_run: bool,
    /// Cancel, or return to the old data, which gives up the writes on the new data
    #[arg(long, conflicts_with = "finish")]
    pub back: bool,
    /// Remove the data that was set aside. There is no way back afterwards
    #[arg(long)]
    pub finish: bool,
    /// Leave out a member whose machine is lost or switched off. Can be repeated
    #[arg(long, value_name = "MEMBER", value_delimiter = ',', value_parser = super::values::item)]
    pub without: Vec<String>,
    /// How long a member may take to start, or to make progress in cloning or archiving
    #[arg(long, value_name = "SECONDS", default_value_t = 300, value_parser = super::values::seconds(1..=86400))]
    pub timeout: u64,
    #[command(flatten)]
    pub force: Force,
}

#[derive(Clone, Debug, Args)]
pub struct Upgrade {
    /// The new major version of PostgreSQL
    #[arg(long, value_name = "VERSION", required_unless_present_any = ["back", "finish"], value_parser = clap::value_parser!(u32).range(15..100))]
    pub to: Option<u32>,
    /// With synchronous replication: commits wait until a standby has been cloned
    #[arg(long, conflicts_with = "write_without_standby")]
    pub wait_for_standby: bool,
    /// With synchronous replication: the leader alone acknowledges commits until a standby has been cloned
    #[arg(long)]
    pub write_without_standby: bool,
    /// Accept that logical replication slots are lost, as they are in an upgrade from a version before 17
    #[arg(long)]
    pub drop_logical_slots: bool,
    /// Do not pause PgBouncer, so that clients get errors instead of a long wait
    #[arg(long)]
    pub no_hold: bool,
    #[command(flatten)]
    pub course: Course,
}

#[derive(Clone, Debug, Args)]
pub struct Restore {
    /// Keep the commits up to this time, such as '2026-11-25 04:05:06+01', 'yesterday 14:05' or '10 minutes ago'. Without a zone it is local time. 'latest' is the end of the archive
    #[arg(long, value_name = "TIME", required_unless_present_any = ["back", "finish", "copy"])]
    pub to: Option<String>,
    /// Follow this timeline of the archive instead of the cluster's own history
    #[arg(long, value_name = "NUMBER", conflicts_with_all = ["back", "finish"], value_parser = clap::value_parser!(u32).range(1..))]
    pub timeline: Option<u32>,
    /// If the archive ends before the target or has a gap, keep the data up to there. With 'latest', also give up the commits that are made during the restore
    #[arg(long, conflicts_with_all = ["back", "finish"])]
    pub accept_short: bool,
    /// Use only this backup, as `backup list` names it. Default: the newest sound one before the target
    #[arg(long, value_name = "LABEL", requires = "to", conflicts_with_all = ["back", "finish", "before_drop", "remove"])]
    pub backup: Option<Label>,
    /// If no sound backup reaches the target, use a damaged one, and keep its damaged pages
    #[arg(long, conflicts_with_all = ["back", "finish"])]
    pub accept_damage: bool,
    /// The member that restores the backup, and then leads. Default: the leader; with --copy, a standby if one runs
    #[arg(long, value_name = "NAME")]
    pub member: Option<String>,
    /// In strict mode: the leader alone acknowledges commits until a standby has been cloned. Otherwise they wait
    #[arg(long, conflicts_with_all = ["back", "finish"])]
    pub write_without_standby: bool,
    /// Do not pause PgBouncer, so that open transactions are ended instead of awaited
    #[arg(long)]
    pub no_hold: bool,
    #[command(flatten)]
    pub copy: CopyOptions,
    #[command(flatten)]
    pub course: Course,
}

/// The options of `restore --copy`.
#[derive(Clone, Debug, Args)]
pub struct CopyOptions {
    /// Only open a copy for queries, and never replace the cluster's data. Without other options: show the open copy
    #[arg(long, conflicts_with_all = ["back", "finish", "dry_run", "without", "write_without_standby", "no_hold"])]
    pub copy: bool,
    /// With --copy: stop just before the last drop of this table, written as in SQL
    #[arg(long, value_name = "TABLE", requires = "copy", conflicts_with = "to")]
    pub before_drop: Option<String>,
    /// With --before-drop: search the WAL of at most this many backups, each of which is restored. Default: 3
    #[arg(long, value_name = "NUMBER", requires = "before_drop", value_parser = clap::value_parser!(u32).range(1..))]
    pub backups: Option<u32>,
    /// With --copy: write a table to this new file as an SQL script, and remove the copy
    #[arg(long, value_name = "FILE", requires = "copy")]
    pub dump: Option<PathBuf>,
    /// The table for --dump. Default: that of --before-drop
    #[arg(long, value_name = "TABLE", requires = "dump")]
    pub table: Option<String>,
    /// With --copy: the database of the table. Default: any
    #[arg(long, value_name = "NAME", requires = "copy")]
    pub database: Option<String>,
    /// With --copy: remove the copy
    #[arg(long, requires = "copy", conflicts_with_all = ["to", "before_drop", "dump"])]
    pub remove: bool,
}
