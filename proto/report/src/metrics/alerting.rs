//! Series for alerts that Patroni's series cannot express.

use super::{Page, Published};

pub(super) fn part(page: &mut Page, published: &Published) {
    page.counter(
        "garden_agent_failovers_total",
        "How often this member became the leader without being the candidate of a manual request, since its agent started.",
        published.failovers.count,
    );
    page.flag(
        "garden_agent_synchronous_mode",
        "1 if synchronous or quorum commits are configured.",
        published.settings.cluster.is_synchronous(),
    );
    page.flag(
        "garden_agent_single_member",
        "1 if the cluster is known to have no other member, so that no standby is missing.",
        published.is_single(),
    );
    page.flag(
        "garden_agent_archiving_failed",
        "1 while WAL files wait because archiving fails or hangs, or a change of leader has left a gap in the archive.",
        published.archiving_failed,
    );
}
