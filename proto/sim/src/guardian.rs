//! The guardian and the kernel behind it: the real [`FenceClock`], and a kill that takes up to the fencing time. Frozen
//! processes do not delay the kill, because a kernel timer enforces it.

use super::clock::{MS, SEC, T};
use super::mutation::Mutation;
use super::world::{Ev, ToAgent, World};
use crate::trace::Tag;
use proto::core::seen::Armed;
use proto::fence::{Basis, FenceClock, Moment, Verdict};
use proto::ids::Epoch;
use proto::time::MonoTime;

#[derive(Clone, Debug)]
pub struct Guard {
    pub id: u32,
    pub alive: bool,
    pub clock: FenceClock,
    /// The state that the guardian saves for a restarted agent.
    pub kept: Vec<u8>,
    pub killing: bool,
    /// When the guardian confirmed an order to kill.
    pub killing_since: Option<MonoTime>,
    /// The deadline that is falsely reported to the member loop, with [`Mutation::NeverArmed`].
    pub pretended: Option<Armed>,
}

impl Guard {
    /// The fencing deadline as the agent's main loop sees it.
    pub fn shown(&self) -> Option<Armed> {
        let armed = self.clock.armed().map(|armed| Armed {
            epoch: armed.epoch,
            deadline: armed.deadline,
        });
        self.pretended.or(armed)
    }

    pub fn session(&self) -> String {
        format!("g{}", self.id)
    }
}

impl World {
    pub fn moment(&self, n: usize) -> Moment {
        let boot = self.local(n);
        Moment { boot, raw: boot }
    }

    /// Starts a guardian on a node that has none.
    pub fn spawn_guard(&mut self, n: usize) {
        self.guards += 1;
        let id = self.guards;
        self.nodes[n].guard = Some(Guard {
            id,
            alive: true,
            clock: FenceClock::default(),
            kept: Vec::new(),
            killing: false,
            killing_since: None,
            pretended: None,
        });
    }

    pub fn arm(&mut self, n: usize, epoch: Epoch, deadline: MonoTime) {
        if self.has(Mutation::NeverArmed) {
            return self.pretend_armed(n, epoch, deadline);
        }
        let now = self.moment(n);
        let t = self.nodes[n].clock.truth(deadline);
        let Some(guard) = self.nodes[n].guard.as_mut() else {
            return;
        };
        match guard.clock.arm(now, epoch, deadline) {
            Ok(_) => {
                let id = guard.id;
                self.nodes[n].armed_last = Some(epoch);
                self.push(t, Ev::Deadline { n, guard: id });
            }
            Err(why) => self.tell(n, Tag::Guard, || format!("not armed: {why}")),
        }
        // The guardian's response wakes the member loop, even if it is a refusal.
        self.agent_after(n, MS / 2, ToAgent::Nudge);
    }

    /// Reports to the member loop that the guardian has the deadline, without starting the timer.
    fn pretend_armed(&mut self, n: usize, epoch: Epoch, deadline: MonoTime) {
        if let Some(guard) = self.nodes[n].guard.as_mut() {
            guard.pretended = Some(Armed { epoch, deadline });
        }
        self.agent_after(n, MS / 2, ToAgent::Nudge);
    }

    pub fn disarm(&mut self, n: usize, epoch: Epoch, basis: Basis) {
        let alive = self.nodes[n].pg.lives();
        let Some(guard) = self.nodes[n].guard.as_mut() else {
            return;
        };
        if let Err(why) = guard.clock.disarm(epoch, basis, alive) {
            self.tell(n, Tag::Guard, || format!("not disarmed: {why}"));
        }
    }

    pub fn fence(&mut self, n: usize) {
        let now = self.local(n);
        if let Some(guard) = self.nodes[n].guard.as_mut() {
            guard.killing_since.get_or_insert(now);
            guard.clock.fence();
        }
        self.begin_kill(n);
    }

    pub fn deadline(&mut self, n: usize, id: u32) {
        let now = self.moment(n);
        let Some(guard) = self.nodes[n].guard.as_mut().filter(|g| g.id == id) else {
            return;
        };
        if guard.clock.poll(now) == Verdict::Fence {
            self.tell(n, Tag::Guard, || {
                "the deadline has passed, fencing".to_owned()
            });
            self.begin_kill(n);
        }
    }

    fn begin_kill(&mut self, n: usize) {
        let took = match self.conditions.fencing {
            0 => self.rng.u64(MS..self.fence_ms() * MS * 2 / 5),
            slow => self.rng.u64(slow / 2..slow * 99 / 100),
        };
        let absent = self.has(Mutation::GuardianAbsent);
        let Some(guard) = self.nodes[n].guard.as_mut() else {
            return;
        };
        if guard.killing || absent {
            return;
        }
        guard.killing = true;
        let id = guard.id;
        self.after(took, Ev::Fenced { n, guard: id });
    }

    pub fn fenced(&mut self, n: usize, id: u32) {
        if self.nodes[n].guard.as_ref().is_none_or(|g| g.id != id) {
            return;
        }
        if self.stays_in_the_kernel(n) {
            return self.after(100 * MS, Ev::Fenced { n, guard: id });
        }
        self.kill_postgres(n, 0);
        if let Some(guard) = self.nodes[n].guard.as_mut() {
            (guard.killing, guard.killing_since) = (false, None);
            guard.clock.emptied();
        }
        self.probe_now(n);
    }

    /// Kills the guardian. Its witness (a helper process) kills PostgreSQL, and the agent starts a new guardian.
    pub fn guard_killed(&mut self, n: usize) {
        // If the guardian is already dead, its replacement is already scheduled.
        let Some(guard) = self.nodes[n].guard.as_mut().filter(|g| g.alive) else {
            return;
        };
        guard.alive = false;
        let again = self.rng.u64(100..400) * MS;
        self.kill_postgres(n, 20 * MS);
        self.after(again, Ev::GuardAgain { n });
        self.probe_now(n);
    }

    /// Makes the hosts slow, and lets the leader adapt its deadline. No self-test can foresee a sudden load.
    pub fn slow_down(&mut self, fencing: T) {
        if fencing > 0 {
            self.conditions.fencing = fencing;
            self.run_for(fencing + 4 * SEC);
        }
    }

    /// The true fencing time of the hosts.
    pub fn fence_ms(&self) -> T {
        self.config
            .native
            .fence_ms
            .max(self.conditions.fencing / MS)
    }
}
