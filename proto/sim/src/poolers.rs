//! PgBouncers, and the driver that pauses and resumes them. In the network, the poolers are on the clients' side.

use super::clock::{MS, SEC, T, nanos};
use super::network::{CLIENT, MAX, Plane};
use super::world::{ToAgent, World};
use crate::trace::Tag;
use proto::config::Pooler;
use proto::core::seen::{DRAIN_LIMIT, Job, PoolerOrder, PoolerReport, Task, TaskResult};
use serde_json::{Value, json};

/// The longest time that a pooler may stay paused while an agent can reach it: the core's limit plus one pending
/// request.
const PAUSE_MAX: T = 10 * SEC;

/// How long the driver waits for a console that does not respond.
const CONSOLE_LIMIT: T = SEC;

/// One PgBouncer with one database.
#[derive(Clone, Debug, Default)]
pub struct Bouncer {
    /// An agent has paused the pooler.
    pub paused: bool,
    /// An operator has paused the pooler.
    pub paused_by_hand: bool,
    /// A client has begun a transaction that does not end.
    pub stuck: bool,
    /// Since when each agent could have resumed the pooler.
    reached_since: [Option<T>; MAX],
}

fn index_of(pooler: &Pooler) -> usize {
    pooler.console[4..5].parse().unwrap()
}

impl World {
    /// Adds these poolers to `garden.poolers`.
    pub fn add_poolers(&mut self, poolers: &[Bouncer]) {
        let entry = |i| json!({"console": format!("pool{i}:6432"), "databases": ["app"]});
        let mut garden = self.doc["garden"].clone();
        garden["poolers"] = (0..poolers.len()).map(entry).collect::<Value>();
        self.poolers = poolers.to_vec();
        self.set_config("garden", garden);
        self.run_for(SEC);
    }

    pub fn order_poolers(&mut self, n: usize, order: PoolerOrder, delay: T) {
        self.agent(n).o.in_flight.insert(Task::Poolers);
        self.agent_after(n, delay, ToAgent::Poolers(Box::new(order)));
    }

    fn reaches_poolers(&self, n: usize) -> bool {
        self.net.both(Plane::Client, CLIENT, n)
    }

    /// Executes an order at the poolers' admin consoles.
    pub fn at_the_consoles(&mut self, n: usize, order: &PoolerOrder) {
        let (PoolerOrder::Survey(poolers)
        | PoolerOrder::Pause { poolers, .. }
        | PoolerOrder::Resume { poolers, .. }) = order;
        let (mut report, mut takes) = (PoolerReport::default(), 5 * MS);
        for pooler in poolers {
            let (i, name) = (index_of(pooler), pooler.console.clone());
            match order {
                PoolerOrder::Pause { not_after, .. }
                    if !self.reaches_poolers(n) || self.local(n) > *not_after =>
                {
                    report.obstacles.push(name);
                }
                _ if !self.reaches_poolers(n) => {
                    takes = CONSOLE_LIMIT;
                    report.skipped.push(name);
                }
                PoolerOrder::Survey(_) => {
                    match self.poolers[i].paused || self.poolers[i].paused_by_hand {
                        true => report.skipped.push(name),
                        false => report.done.push(pooler.clone()),
                    }
                }
                PoolerOrder::Pause { .. } => {
                    self.cover("pooler-paused");
                    self.poolers[i].paused = true;
                    if self.poolers[i].stuck {
                        takes = nanos(DRAIN_LIMIT);
                        report.obstacles.push(name);
                    }
                }
                PoolerOrder::Resume { .. } => {
                    self.resume_pooler(n, i);
                    report.done.push(pooler.clone());
                }
            }
        }
        let result = Box::new(TaskResult::Poolers(report));
        let task = Task::Poolers;
        self.agent_after(n, takes, ToAgent::TaskEnd { task, result });
    }

    fn resume_pooler(&mut self, n: usize, i: usize) {
        self.tell(n, Tag::Client, || format!("pool{i} is resumed"));
        if self.poolers[i].paused_by_hand {
            self.fail(format!("hold: n{n} ends an operator's pause of pool{i}"));
        }
        if self.poolers[i].paused && self.primary().is_none() {
            self.cover("resumed-without-primary");
        }
        self.poolers[i].paused = false;
        self.poolers[i].reached_since = [None; MAX];
    }

    /// Notes whether the poolers are paused when the primary stops.
    pub fn note_held_clients(&mut self, n: usize, job: &Job) {
        let stops = matches!(job, Job::Stop { .. } | Job::Restart { .. });
        if stops && !self.poolers.is_empty() && self.nodes[n].pg.writable() {
            match self.poolers.iter().all(|p| p.paused || p.paused_by_hand) {
                true => self.cover("stopped-with-clients-held"),
                false => self.cover("stopped-with-clients-working"),
            }
        }
    }

    /// Whether this agent works, reaches the poolers, and knows or could read that they were paused.
    fn could_resume(&self, n: usize) -> bool {
        let node = &self.nodes[n];
        let runs = node.frozen + node.agent_frozen + node.stalled == 0;
        let informed = node.agent.as_ref().is_some_and(|agent| {
            let hold = agent.o.dcs.view.as_ref().and_then(|v| v.hold.as_ref());
            hold.is_some_and(|entry| !entry.record.is_over())
                || agent.o.dcs.view.as_ref().map(|v| v.revision) == Some(self.store.snap.revision)
        });
        runs && informed && self.reaches_poolers(n)
    }

    /// No pooler stays paused beyond the limit while one agent reaches it.
    pub fn check_poolers(&mut self) {
        for i in 0..self.poolers.len() {
            for n in 0..self.nodes.len() {
                let due = self.poolers[i].paused && self.could_resume(n);
                let since = &mut self.poolers[i].reached_since[n];
                *since = due.then(|| since.unwrap_or(self.now));
                if since.is_some_and(|since| self.now > since + PAUSE_MAX) {
                    self.fail(format!("hold: pool{i} stays paused, and n{n} reaches it"));
                }
            }
        }
    }
}
