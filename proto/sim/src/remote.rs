//! The remote primary of a standby cluster: one more machine, which has no agent and is no member.

use super::postgres::Run;
use super::world::{Node, World};
use proto::core::seen::ControlState;
use proto::dcs::PgRole;
use serde_json::Value;

impl World {
    pub(crate) fn add_remote_primary(&mut self) {
        let n = self.nodes.len();
        self.nodes.push(Node::new(&mut self.rng));
        self.make_cluster(n);
        let node = &mut self.nodes[n];
        node.kept_down = 1;
        node.disk.state = ControlState::InProduction;
        (node.pg.run, node.pg.in_recovery, node.pg.remote) = (Run::Running, false, true);
    }

    pub fn remote_primary(&self) -> Option<usize> {
        self.nodes.iter().position(|node| node.pg.remote)
    }

    /// The member that holds the lock of a standby cluster, and replicates from the remote primary.
    pub fn standby_leader(&self) -> Option<usize> {
        self.config.standby_cluster.as_ref()?;
        let n = self.lock_holder()?;
        let standing = self.nodes[n].agent.as_ref()?.standing.as_ref()?;
        let leads =
            standing.role == PgRole::StandbyLeader && standing.leader_until > Some(self.local(n));
        let follows = Self::upstream_node(&self.nodes[n].pg.upstream) == self.remote_primary();
        (leads && follows).then_some(n)
    }

    /// Whether a member may replace its data by a copy of this server. A standby cluster has no primary to demand.
    pub fn is_source_of_copies(&self, n: usize) -> bool {
        !self.nodes[n].pg.in_recovery || self.config.standby_cluster.is_some()
    }

    /// The remote site is lost for good, and the operator removes `standby_cluster`.
    pub fn promote_cluster(&mut self) {
        if let Some(remote) = self.remote_primary() {
            self.kill_postgres(remote, 0);
            self.set_config("standby_cluster", Value::Null);
        }
    }
}
