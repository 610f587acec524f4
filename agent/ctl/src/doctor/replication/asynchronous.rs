//! Why commits are asynchronous, and whether the default will change that.

use proto::config::{Choice, ClusterConfig};
use proto::core::judge::defaults::{self, Outlook};
use proto::dcs::ClusterView;

const RISK: &str = "off: a failover may lose the last commits";

const MEASURE: &str = "`gardenctl doctor --commits` measures what synchronous commits would cost";

const COST: &str = "Each commit then waits one round trip for a standby, which `gardenctl doctor --commits` measures. \
    With two members, a silent standby blocks commits for up to ttl. With three, commits wait while no standby \
    streams. To stay asynchronous, run `gardenctl edit-config --set synchronous_mode=false` before that";

/// The result of the check in a cluster whose commits are asynchronous.
pub fn describe(config: &ClusterConfig, view: &ClusterView) -> String {
    let stays = |why: &str| {
        format!("{RISK}. synchronous_mode is not set, and stays off because {why}. {MEASURE}")
    };
    let becomes = |when: &str| {
        format!(
            "{RISK}. synchronous_mode is not set, so the leader will set it to quorum {when}. {COST}"
        )
    };
    match defaults::outlook(config, view) {
        Outlook::Chosen => format!("{RISK}. {MEASURE}"),
        Outlook::StandbyCluster => becomes("after this standby cluster has been promoted"),
        Outlook::Declined(Choice::OwnNames) => stays("synchronous_standby_names is set"),
        Outlook::Declined(_) => stays("synchronous_commit is off or local"),
        Outlook::NoFitStandby => stays(
            "all members but one are nosync, nofailover or delayed, or may stream from such a member",
        ),
        Outlook::Waits(names) => becomes(&format!(
            "once every member runs this version of garden-agent (not yet: {})",
            names.join(", ")
        )),
        Outlook::Due if config.pause => becomes("when the pause ends"),
        Outlook::Due => becomes("as soon as it runs as a primary"),
    }
}
