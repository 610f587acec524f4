//! Whether the cluster is healthy again, and how long that may take.

use super::super::clock::{MS, SEC, T, nanos};
use super::super::world::World;
use proto::core::decision::LeaseGoal;
use proto::core::seen::Sql;
use proto::dcs::{ClusterView, Entry, RecordState};
use proto::ids::{Epoch, MemberName};

impl World {
    /// What is still missing for a healthy cluster; `None` when nothing is.
    pub fn unsettled(&self) -> Option<String> {
        let leader = match self.leader() {
            Ok(leader) => leader,
            Err(why) => return Some(why),
        };
        if self.poolers.iter().any(|pooler| pooler.paused) {
            return Some("a pooler is paused".into());
        }
        let name = &self.names[leader];
        for n in
            (0..self.nodes.len()).filter(|n| !self.nodes[*n].is_copy && !self.nodes[*n].pg.remote)
        {
            let me = &self.names[n];
            let Some(agent) = &self.nodes[n].agent else {
                return Some(format!("{me} has no agent"));
            };
            if agent.job.is_some() {
                return Some(format!("{me} is at work: {:?}", agent.o.job));
            }
            if let Some(left) = self.left_undone(n) {
                return Some(left);
            }
            if self.awaits_repair(n, leader) {
                return Some(format!("{me} keeps its damaged pages"));
            }
            if self.nodes[n].disk.cut_off_epoch.is_some() {
                return Some(format!("{me} keeps its cut-off"));
            }
            if n != leader {
                let streams = self.conns.values().any(|c| {
                    c.standby == n
                        && c.standby_open
                        && c.primary_open
                        && c.acked > 0
                        && (c.primary == leader || self.nodes[n].replay_lag > 0)
                });
                if !streams {
                    return Some(format!(
                        "{me} does not stream from {name} ({})",
                        agent.m.last_rule
                    ));
                }
            }
        }
        let mut fences = self.store.snap.entries.iter();
        if fences.any(|(key, entry)| self.stands(key, entry)) {
            return Some("a cut-off stands in etcd".into());
        }
        self.unsettled_keys(name)
    }

    fn stands(&self, key: &str, entry: &Entry) -> bool {
        let cut_offs =
            |view: &ClusterView| view.fences.values().any(|f| f.cut_off.epoch > Epoch(0));
        key.starts_with("fence/") && cut_offs(&self.reader.read(key, entry))
    }

    fn unsettled_keys(&self, name: &MemberName) -> Option<String> {
        let sync = self.sync_key();
        let n = self.nodes.len();
        if self.config.is_synchronous() && n > 1 {
            let count = usize::try_from(self.config.synchronous_node_count).unwrap_or(1);
            if sync.leader.as_ref() != Some(name) || sync.standbys.len() < count.min(n - 1) {
                return Some(format!("/sync is not as it should be: {sync:?}"));
            }
        } else if sync.is_active() && !self.config.is_synchronous() {
            return Some("/sync is left over".into());
        }
        let native = self.record().is_some_and(|r| r.state == RecordState::Held);
        if native != self.config.native.record_lease {
            return Some(format!(
                "the record lease should be {}",
                self.config.native.record_lease
            ));
        }
        let request = self.store.get("failover").map(|e| e.value.as_str());
        // A restore brings back a scheduled switchover that the operator has cancelled since.
        let request =
            request.filter(|value| !(self.checks.restored && value.contains("scheduled_at")));
        if request.is_some_and(|value| value != "{}" && !value.is_empty()) {
            return Some(format!("a request is left: {request:?}"));
        }
        None
    }

    /// The member that `/leader` names.
    pub fn lock_holder(&self) -> Option<usize> {
        let name = &self.store.get("leader")?.value;
        (0..self.nodes.len()).find(|n| self.names[*n].as_str() == name)
    }

    /// The only primary that passes the REST health check, or a standby leader that streams.
    pub fn leader(&self) -> Result<usize, String> {
        if let Some(n) = self
            .standby_leader()
            .filter(|n| self.nodes[*n].pg.conn.is_some())
        {
            return Ok(n);
        }
        let writable: Vec<usize> = (0..self.nodes.len())
            .filter(|n| self.nodes[*n].pg.writable())
            .collect();
        let [leader] = writable[..] else {
            let rules: Vec<String> = self
                .nodes
                .iter()
                .enumerate()
                .map(|(n, node)| {
                    let rule = node
                        .agent
                        .as_ref()
                        .map_or("down", |a| a.m.last_rule.as_ref());
                    format!("n{n} {rule} {:?}", node.pg.run)
                })
                .collect();
            return Err(format!("writable: {writable:?}; {}", rules.join(", ")));
        };
        if !self.announced(leader) {
            let agent = self.nodes[leader].agent.as_ref();
            let why = agent
                .and_then(|a| a.standing.clone())
                .map(|s| (s.role, s.leader_until, s.unready));
            let rule = agent.map_or("down", |a| a.m.last_rule.as_ref());
            return Err(format!(
                "n{leader} writes but is not announced: {rule} {why:?}"
            ));
        }
        let key = self.store.get("leader").map(|e| e.value.as_str());
        if key != Some(self.names[leader].as_str()) {
            return Err(format!("/leader is {key:?} and not n{leader}"));
        }
        let holds = self.nodes[leader]
            .agent
            .as_ref()
            .is_some_and(|a| !matches!(a.keeper.goal, LeaseGoal::Session { .. }));
        if !holds {
            return Err(format!("n{leader} does not renew"));
        }
        if self.nodes[leader].pg.waiters.len() > 20 {
            return Err(format!("commits hang on n{leader}"));
        }
        Ok(leader)
    }

    /// Whether there is no primary, or there was a promotion.
    pub fn leader_lost(&self) -> bool {
        self.promotions > 0 || self.primary().is_none()
    }

    pub fn answers(&self, n: usize) -> bool {
        self.nodes[n]
            .agent
            .as_ref()
            .is_some_and(|a| matches!(a.o.postgres.sql, Sql::Sample(_)))
    }

    /// The minimum time for which the leader lock must be unchanged before a takeover.
    pub fn shortest_takeover_wait(&self) -> T {
        if self.config.native.record_lease {
            self.config.native.wait_ms * MS
        } else {
            nanos(self.config.timing.ttl())
        }
    }

    /// The takeover wait for the longest lease that a leader requests.
    pub fn takeover_wait(&self) -> T {
        let native = &self.config.native;
        let long = native.wait_for(nanos(self.config.timing.ttl()) / MS * 2 / 3) * MS;
        self.shortest_takeover_wait().max(long) + self.conditions.fencing
    }

    /// How long a failover may take in all: `L1`.
    pub fn patience(&self) -> T {
        let wait = self.takeover_wait();
        // S20: a restarted agent may have given a failsafe grant of this length before its restart.
        let granted = match self.config.failsafe_mode {
            Some(true) => nanos(self.config.timing.ttl()),
            Some(false) => 0,
            None => wait,
        };
        2 * wait + 10 * SEC + granted
    }
}
