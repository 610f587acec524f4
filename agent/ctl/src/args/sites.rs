//! The arguments of `switchover-site`.

use super::Force;
use clap::Args;
use clap::builder::NonEmptyStringValueParser;
use std::path::PathBuf;

#[derive(Clone, Debug, Args)]
pub struct SwitchoverSite {
    /// Cluster that has the primary. Default: scope in the configuration
    pub cluster_name: Option<String>,
    /// Configuration file of the standby cluster in the other site
    #[arg(long, value_name = "FILE")]
    pub to: PathBuf,
    /// Hosts from which this site streams afterwards, separated by commas
    #[arg(long, value_parser = NonEmptyStringValueParser::new())]
    pub host: String,
    /// Port of these hosts
    #[arg(long, default_value_t = 5432, value_parser = clap::value_parser!(u16).range(1..))]
    pub port: u16,
    /// Permanent replication slot for this site in the other site
    #[arg(long, value_name = "NAME")]
    pub primary_slot_name: Option<String>,
    /// Command that fetches archived WAL of the other site
    #[arg(long, value_name = "CMD", allow_hyphen_values = true)]
    pub restore_command: Option<String>,
    /// Shell command that points the clients at the other site. It gets the name of the new primary in $1, and may run twice
    #[arg(long, value_name = "CMD")]
    pub route_command: Option<String>,
    /// How long this site may take to stop and the other site to replay all WAL, before the command goes back
    #[arg(long, value_name = "SECONDS", default_value_t = 30, value_parser = super::values::seconds(1..=3600))]
    pub timeout: u64,
    /// Cancel an interrupted switchover instead of continuing it
    #[arg(long)]
    pub back: bool,
    /// Check both sites and print the plan, but change nothing
    #[arg(long)]
    pub dry_run: bool,
    #[command(flatten)]
    pub force: Force,
}
