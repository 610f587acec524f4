//! The arguments of each command.

use super::{Force, Format, Group, Role, Watch};
use clap::{Args, ValueEnum};
use std::path::PathBuf;

#[derive(Clone, Debug, Args)]
pub struct List {
    /// Clusters. Default: scope in the configuration
    pub cluster_names: Vec<String>,
    #[command(flatten)]
    pub group: Group,
    /// Show only the members of this site
    #[arg(long)]
    pub site: Option<String>,
    /// Show all columns
    #[arg(short, long)]
    pub extended: bool,
    /// Print a timestamp before the table
    #[arg(short, long)]
    pub timestamp: bool,
    /// Output format
    #[arg(short, long, value_enum, default_value = "pretty")]
    pub format: Format,
    #[command(flatten)]
    pub watch: Watch,
}

#[derive(Clone, Debug, Args)]
pub struct Topology {
    /// Clusters. Default: scope in the configuration
    pub cluster_names: Vec<String>,
    #[command(flatten)]
    pub group: Group,
    #[command(flatten)]
    pub watch: Watch,
}

#[derive(Clone, Debug, Args)]
pub struct Dsn {
    /// Cluster. Default: scope in the configuration
    pub cluster_name: Option<String>,
    #[command(flatten)]
    pub group: Group,
    /// Use the first member with this role, by default the leader
    #[arg(short, long, value_enum)]
    pub role: Option<Role>,
    /// Use the member with this name
    #[arg(short, long)]
    pub member: Option<String>,
    /// List all members, so that libpq finds one with the role, also after a failover
    #[arg(long, conflicts_with = "member")]
    pub all_hosts: bool,
    /// List all members, with timeouts, in the format of this driver (the last three are refused, because they need HAProxy)
    #[arg(long, value_enum, conflicts_with = "member")]
    pub driver: Option<Driver>,
}

/// The PostgreSQL driver of an application.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Driver {
    /// psql, psycopg, and all other users of libpq.
    #[value(alias = "psycopg")]
    Libpq,
    /// SQLAlchemy with psycopg.
    Sqlalchemy,
    /// pgJDBC.
    Jdbc,
    /// pgx 5 and lib/pq 1.12.
    #[value(alias = "pgx")]
    Go,
    /// postgres.js 4.
    #[value(name = "postgres.js")]
    PostgresJs,
    /// Needs HAProxy.
    Asyncpg,
    /// Needs HAProxy.
    #[value(alias = "pg")]
    NodePostgres,
    /// Needs HAProxy.
    Prisma,
}

#[derive(Clone, Debug, Args)]
pub struct Query {
    /// Cluster. Default: scope in the configuration
    pub cluster_name: Option<String>,
    #[command(flatten)]
    pub group: Group,
    /// SQL statement
    #[arg(short, long, allow_hyphen_values = true)]
    pub command: Option<String>,
    /// File with SQL; - is standard input
    #[arg(short, long)]
    pub file: Option<PathBuf>,
    /// Use the first member with this role, by default the leader
    #[arg(short, long, value_enum)]
    pub role: Option<Role>,
    /// Use the member with this name
    #[arg(short, long)]
    pub member: Option<String>,
    /// User name
    #[arg(short = 'U', long)]
    pub username: Option<String>,
    /// Ask for the password
    #[arg(long)]
    pub password: bool,
    /// Database
    #[arg(short, long)]
    pub dbname: Option<String>,
    /// Format: pretty, tsv, json, yaml
    #[arg(long, default_value = "tsv")]
    pub format: String,
    /// Separator between the fields of tsv. Default: a tab
    #[arg(
        long,
        default_value = "\t",
        hide_default_value = true,
        allow_hyphen_values = true
    )]
    pub delimiter: String,
    #[command(flatten)]
    pub watch: Watch,
}

#[derive(Clone, Debug, Args)]
pub struct Restart {
    /// Name of the cluster
    pub cluster_name: String,
    /// Members. Default: all with the role
    pub member_names: Vec<String>,
    #[command(flatten)]
    pub group: Group,
    /// Only members with this role
    #[arg(short, long, value_enum, default_value = "any")]
    pub role: Role,
    /// Restart only one of the selected members, chosen at random
    #[arg(long)]
    pub any: bool,
    /// Schedule the restart for this time, for example 2031-01-05T03:00 or 'sunday 03:00'
    #[arg(long, value_name = "TIMESTAMP")]
    pub scheduled: Option<String>,
    /// Only if the version of PostgreSQL is lower than this
    #[arg(long, value_name = "VERSION")]
    pub pg_version: Option<String>,
    /// Only members that need a restart for a changed parameter
    #[arg(long)]
    pub pending: bool,
    /// Seconds that the start may take. After that a leader may lose its role
    #[arg(long)]
    pub timeout: Option<String>,
    /// Prepare with only one checkpoint, and proceed even if an open transaction prevents pausing the PgBouncers in garden.poolers
    #[arg(long)]
    pub now: bool,
    #[command(flatten)]
    pub force: Force,
}

#[derive(Clone, Debug, Args)]
pub struct Reload {
    /// Name of the cluster
    pub cluster_name: String,
    /// Members. Default: all with the role
    pub member_names: Vec<String>,
    #[command(flatten)]
    pub group: Group,
    /// Only members with this role
    #[arg(short, long, value_enum, default_value = "any")]
    pub role: Role,
    #[command(flatten)]
    pub force: Force,
}

#[derive(Clone, Debug, Args)]
pub struct Reinit {
    /// Name of the cluster
    pub cluster_name: String,
    /// Members to reinitialize
    pub member_names: Vec<String>,
    #[command(flatten)]
    pub group: Group,
    /// Clone from the leader instead of a standby
    #[arg(long)]
    pub from_leader: bool,
    /// Remove the data without checking that the source can be cloned and has no damaged page
    #[arg(long)]
    pub skip_source_check: bool,
    /// Wait until the reinitialization is complete
    #[arg(long)]
    pub wait: bool,
    #[command(flatten)]
    pub force: Force,
}

#[derive(Clone, Debug, Args)]
pub struct Switchover {
    /// Cluster. Default: scope in the configuration
    pub cluster_name: Option<String>,
    #[command(flatten)]
    pub group: Group,
    /// The current leader
    #[arg(long, visible_alias = "primary")]
    pub leader: Option<String>,
    /// The member to promote
    #[arg(long)]
    pub candidate: Option<String>,
    /// Promote the best standby of this site
    #[arg(long, conflicts_with = "candidate")]
    pub site: Option<String>,
    /// Promote the member with the highest failover_priority if the cluster is calm, and otherwise succeed without a change
    #[arg(long, conflicts_with_all = ["candidate", "site", "leader", "scheduled"])]
    pub preferred: bool,
    /// With --preferred: for how long that member must have run, and the leader must not have changed
    #[arg(
        long,
        value_name = "SECONDS",
        default_value_t = 1800,
        value_parser = super::values::seconds(0..=proto::config::SECONDS_MAX),
        requires = "preferred"
    )]
    pub calm_for: u64,
    /// Schedule the switchover for this time, for example 2031-01-05T03:00 or 'sunday 03:00'
    #[arg(long, value_name = "TIMESTAMP")]
    pub scheduled: Option<String>,
    /// Prepare with only one checkpoint, and proceed even if the PgBouncers in garden.poolers cannot be paused, an HAProxy lacks the candidate, or the leader would not start again
    #[arg(long)]
    pub now: bool,
    /// Proceed even if the candidate has no copy of a logical replication slot, whose consumer then loses changes
    #[arg(long)]
    pub drop_logical_slots: bool,
    /// Proceed even if the candidate has damaged pages, on which queries then fail
    #[arg(long)]
    pub accept_damage: bool,
    #[command(flatten)]
    pub force: Force,
}

#[derive(Clone, Debug, Args)]
pub struct Failover {
    /// Cluster. Default: scope in the configuration
    pub cluster_name: Option<String>,
    #[command(flatten)]
    pub group: Group,
    /// The member to promote
    #[arg(long)]
    pub candidate: Option<String>,
    /// Offer only the members of this site as candidates
    #[arg(long, conflicts_with = "candidate")]
    pub site: Option<String>,
    /// Skip the check that the last leader cannot accept writes. Use only if its PostgreSQL is down and stays down
    #[arg(long)]
    pub old_primary_is_down: bool,
    #[command(flatten)]
    pub force: Force,
}

#[derive(Clone, Debug, Args)]
pub struct Flush {
    /// Name of the cluster
    pub cluster_name: String,
    /// What to cancel: restart, switchover, or archive-gap (the report of a gap, after a new backup). The members and --role do not apply to switchover
    #[arg(
        required = true,
        value_name = "MEMBER... restart|switchover|archive-gap"
    )]
    pub rest: Vec<String>,
    #[command(flatten)]
    pub group: Group,
    /// Only members with this role
    #[arg(short, long, value_enum, default_value = "any")]
    pub role: Role,
    #[command(flatten)]
    pub force: Force,
}

#[derive(Clone, Debug, Args)]
pub struct Pause {
    /// Cluster. Default: scope in the configuration
    pub cluster_name: Option<String>,
    #[command(flatten)]
    pub group: Group,
    /// Wait until all members have applied the change, for loop_wait and at least 10 s
    #[arg(long)]
    pub wait: bool,
}

#[derive(Clone, Debug, Args)]
pub struct Resume {
    #[command(flatten)]
    pub pause: Pause,
    /// Resume although the leader's agent is down or cannot reach etcd. You confirm that its PostgreSQL is down and stays down
    #[arg(long)]
    pub old_primary_is_down: bool,
}

#[derive(Clone, Debug, Args)]
pub struct EditConfig {
    /// Cluster. Default: scope in the configuration
    pub cluster_name: Option<String>,
    #[command(flatten)]
    pub group: Group,
    /// Do not show what changes
    #[arg(short, long)]
    pub quiet: bool,
    /// Set a key, for example synchronous_mode=true. null removes it
    #[arg(short, long, value_name = "KEY=VALUE", allow_hyphen_values = true)]
    pub set: Vec<String>,
    /// Set a parameter of PostgreSQL, for example work_mem=64MB. null removes it
    #[arg(short, long, value_name = "NAME=VALUE", allow_hyphen_values = true)]
    pub pg: Vec<String>,
    /// Merge the keys of a YAML file; - is standard input, and needs --force
    #[arg(long, value_name = "FILE", allow_hyphen_values = true)]
    pub apply: Option<String>,
    /// Replace the whole configuration with a YAML file; - is standard input, and needs --force
    #[arg(long, value_name = "FILE", allow_hyphen_values = true)]
    pub replace: Option<String>,
    /// Do not ask for confirmation
    #[arg(long)]
    pub force: bool,
    /// Store a value that this version finds invalid, as for a newer agent. Invalid access rules and backup settings are still refused
    #[arg(long)]
    pub allow_invalid: bool,
}

#[derive(Clone, Debug, Args)]
pub struct History {
    /// Cluster. Default: scope in the configuration
    pub cluster_name: Option<String>,
    #[command(flatten)]
    pub group: Group,
    /// Output format
    #[arg(short, long, value_enum, default_value = "pretty")]
    pub format: Format,
}

#[derive(Clone, Debug, Args)]
pub struct Version {
    /// Name of the cluster
    pub cluster_name: Option<String>,
    /// Members. Default: all
    pub member_names: Vec<String>,
    #[command(flatten)]
    pub group: Group,
}

/// `follow-members`.
#[derive(Clone, Debug, Args)]
pub struct FollowMembers {
    /// HAProxy's configuration
    #[arg(
        long,
        value_name = "PATH",
        default_value = "/etc/garden-agent/haproxy.cfg"
    )]
    pub file: std::path::PathBuf,
    /// The directory of HAProxy's files `pid` and `admin`
    #[arg(long, value_name = "PATH", default_value = "/run/garden-haproxy")]
    pub run_dir: std::path::PathBuf,
}

/// `forget`.
#[derive(Clone, Debug, Args)]
pub struct Forget {
    /// The member to remove
    pub member_name: String,
    /// Cluster. Default: scope in the configuration
    #[arg(long, value_name = "NAME")]
    pub cluster: Option<String>,
    #[command(flatten)]
    pub group: Group,
    #[command(flatten)]
    pub force: Force,
}

#[derive(Clone, Debug, Args)]
pub struct Remove {
    /// Name of the cluster
    pub cluster_name: String,
    #[command(flatten)]
    pub group: Group,
    /// Output format
    #[arg(short, long, value_enum, default_value = "pretty")]
    pub format: Format,
}

#[derive(Clone, Debug, Args)]
pub struct DemoteCluster {
    /// Cluster. Default: scope in the configuration
    pub cluster_name: Option<String>,
    /// Host of the primary of the other cluster
    #[arg(long)]
    pub host: Option<String>,
    /// Port of the primary of the other cluster
    #[arg(long)]
    pub port: Option<i64>,
    /// Command that fetches archived WAL of the other cluster
    #[arg(long, allow_hyphen_values = true)]
    pub restore_command: Option<String>,
    /// Replication slot on the primary of the other cluster
    #[arg(long)]
    pub primary_slot_name: Option<String>,
    /// Name under which the standby leader connects to the other cluster. Default: standby_leader/MEMBER
    #[arg(long, value_name = "NAME")]
    pub application_name: Option<String>,
    #[command(flatten)]
    pub force: Force,
}

#[derive(Clone, Debug, Args)]
pub struct PromoteCluster {
    /// Cluster. Default: scope in the configuration
    pub cluster_name: Option<String>,
    /// Promote only after the WAL is replayed up to this position, which demote-cluster prints
    #[arg(long, value_name = "LSN")]
    pub after: Option<proto::wal::Lsn>,
    /// How long to wait for that position
    #[arg(long, value_name = "SECONDS", default_value_t = 30, requires = "after", value_parser = super::values::seconds(1..=3600))]
    pub timeout: u64,
    #[command(flatten)]
    pub force: Force,
}

#[derive(Clone, Debug, Args)]
pub struct Events {
    /// Cluster. Default: scope in the configuration
    pub cluster_name: Option<String>,
    #[command(flatten)]
    pub group: Group,
    /// A duration (12h, 2d), a time (22:00, 2027-01-05 22:00), today or yesterday. Default: all events
    #[arg(long, value_name = "WHEN")]
    pub since: Option<String>,
    /// Output format
    #[arg(short, long, value_enum, default_value = "pretty")]
    pub format: Format,
}

#[derive(Clone, Debug, Args)]
pub struct Timeline {
    /// Cluster. Default: scope in the configuration
    pub cluster_name: Option<String>,
    #[command(flatten)]
    pub group: Group,
    /// Entries to read from the journal of each member
    #[arg(long, default_value_t = 500)]
    pub limit: u32,
    /// Also show all decisions of the members during that change
    #[arg(long)]
    pub all: bool,
}

#[derive(Clone, Debug, Args)]
pub struct Lost {
    /// Cluster. Default: scope in the configuration
    pub cluster_name: Option<String>,
    #[command(flatten)]
    pub group: Group,
    /// Output format
    #[arg(short, long, value_enum, default_value = "pretty")]
    pub format: Format,
    /// Approve that this member discards its diverged commits (see garden.rewind_needs_approval)
    #[arg(long, value_name = "MEMBER", conflicts_with = "format")]
    pub approve: Option<String>,
}

#[derive(Clone, Debug, Args)]
pub struct Explain {
    /// Member. Default: all
    pub member: Option<String>,
    /// Cluster. Default: scope in the configuration
    #[arg(long, value_name = "CLUSTER")]
    pub cluster: Option<String>,
    #[command(flatten)]
    pub group: Group,
}

#[derive(Clone, Debug, Args)]
pub struct NotifyTest {
    /// Cluster. Default: scope in the configuration
    pub cluster_name: Option<String>,
    /// The member that sends. Default: each one
    pub member: Option<String>,
    #[command(flatten)]
    pub group: Group,
}

#[derive(Clone, Debug, Args)]
pub struct Doctor {
    /// Cluster. Default: scope in the configuration
    pub cluster_name: Option<String>,
    #[command(flatten)]
    pub group: Group,
    /// Also show the checks that passed
    #[arg(long)]
    pub all: bool,
    /// Exit with 1 also after a warning
    #[arg(long)]
    pub strict: bool,
    /// Also measure what synchronous commits would cost, with a few empty transactions
    #[arg(long)]
    pub commits: bool,
    /// Output format. All but pretty list every check
    #[arg(
        short,
        long,
        value_enum,
        default_value = "pretty",
        conflicts_with = "commits"
    )]
    pub format: Format,
}

#[derive(Clone, Debug, Args)]
pub struct CopyKeys {
    /// Cluster. Default: scope in the configuration
    pub cluster_name: Option<String>,
    #[command(flatten)]
    pub group: Group,
    /// The etcd store to copy the keys to
    #[arg(long, value_name = "STORE", default_value = "v3")]
    pub to: StoreVersion,
}

/// One of the two stores of an etcd server.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum StoreVersion {
    /// The legacy store, used by Patroni's section `etcd`.
    V2,
    /// The current store, used by the section `etcd3`.
    V3,
}
