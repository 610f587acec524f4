//! The arguments of `patch` and `retire`.

use clap::Args;

#[derive(Clone, Debug, Args)]
pub struct Patch {
    /// Reboot this host, instead of restarting the services that still use replaced files
    #[arg(long)]
    pub reboot: bool,
    /// Reboot if an update has created /run/reboot-required, and otherwise only restart services
    #[arg(long, conflicts_with = "reboot")]
    pub reboot_if_required: bool,
    /// Proceed even if writes stop meanwhile, as in a cluster of one or two hosts
    #[arg(long)]
    pub accept_outage: bool,
    /// Do not wait for the readers of a standby, and terminate transactions that prevent pausing PgBouncer
    #[arg(long)]
    pub now: bool,
    /// How long to wait for this host's turn, and after each step for a healthy cluster
    #[arg(long, value_name = "SECONDS", default_value_t = 3600, value_parser = super::values::seconds(1..=604_800))]
    pub timeout: u64,
    /// Only end the turn of this member, whose command was interrupted. Works on any machine
    #[arg(long, value_name = "NAME", conflicts_with_all = ["reboot", "reboot_if_required", "accept_outage", "now", "timeout"])]
    pub release: Option<String>,
}

#[derive(Clone, Debug, Args)]
pub struct Retire {
    /// The member whose host is removed. Stop garden-agent and garden-etcd on that host first
    pub member: String,
}
