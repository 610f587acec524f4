//! A primary that runs without its agent, although its lock was released.

use super::super::clock::MS;
use super::super::world::{Ev, World};
use super::effects::count;
use proto::core::judge::sync::names_of_key;
use proto::core::seen::Upstream;
use proto::dcs::RecordState;

impl World {
    /// An operator stops the agent of a leader whose PostgreSQL is down, and runs `pg_ctl start`.
    pub(super) fn start_without_agent(&mut self, n: usize, dice: u32, begins: bool) {
        if !begins {
            if self.checks.started_alone.remove(&n) {
                count(&mut self.nodes[n].kept_down, false);
                self.after(MS, Ev::AgentStart { n });
            }
            return;
        }
        let has_released = (self.record())
            .is_some_and(|r| r.state == RecordState::Released && r.owner == self.names[n]);
        if !self.config.pause
            || !has_released
            || self.nodes[n].pg.lives()
            || self.nodes[n].disk.signal
        {
            return;
        }
        if dice.is_multiple_of(2) {
            // An agent that exits in order removes its member key.
            self.revoke(n);
        }
        self.checks.started_alone.insert(n);
        count(&mut self.nodes[n].kept_down, true);
        self.end_agent(n);
        let names = names_of_key(&self.sync_key(), self.config.synchronous_mode_strict);
        if self.start_postgres(n, false, names, Upstream::None).is_ok() {
            self.checks.left_alone.insert(n);
        }
    }
}
