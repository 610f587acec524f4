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
    /// Hosts of the other site, separated by commas. The site of the former primary streams from them after the switchover
    #[arg(long, value_parser = NonEmptyStringValueParser::new())]
    pub host: String,
    /// Port of these hosts
    #[arg(long, default_value_t = 5432, value_parser = clap::value_parser!(u16).range(1..))]
    pub port: u16,
    /// Permanent physical slot in the other site, which the site of the former primary uses after the switchover. The slot must be in the other site's dynamic configuration already
    #[arg(long, value_name = "NAME")]
    pub primary_slot_name: Option<String>,
    /// Command with which the site of the former primary fetches archived WAL of the other site
    #[arg(long, value_name = "CMD", allow_hyphen_values = true)]
    pub restore_command: Option<String>,
    /// Shell command that points the clients at the other site. $1 is the member name of the new primary. The command may run again when you repeat an interrupted switchover
    #[arg(long, value_name = "CMD")]
    pub route_command: Option<String>,
    /// Time for the primary to stop and for the other site to replay all WAL. After that time, the switchover is cancelled, and the primary stays in its site
    #[arg(long, value_name = "SECONDS", default_value_t = 30, value_parser = super::values::seconds(1..=3600))]
    pub timeout: u64,
    /// Cancel an interrupted switchover instead of continuing it. Possible until the command has verified that the other site has all WAL
    #[arg(long)]
    pub back: bool,
    /// Check both sites and print the plan, but change nothing
    #[arg(long)]
    pub dry_run: bool,
    #[command(flatten)]
    pub force: Force,
}
