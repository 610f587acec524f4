//! Executes the agent's requests.

use super::Guardian;
use super::agents::{Agent, Incoming};
use super::sweep::{Cause, Sweep};
use crate::directory::IN_USE;
use crate::namespace;
use crate::note::{self, note};
use crate::spawn::{self, Postmaster};
use crate::timer::moment;
use nix::unistd::getpid;
use proto::fence::wire::Greeting as Hello;
use proto::fence::wire::{Message, Request, Start, VERSION};
use proto::fence::{Armed, Basis};
use proto::ids::Epoch;
use rustix::process::{Signal, pidfd_send_signal};
use std::time::Duration;

/// Maximum number of requests per iteration, so that many requests cannot delay the check of the
/// lease deadline.
const BATCH: usize = 32;

/// Routine scans take at most one part in this many of the time. On a slow host, a scan for each heartbeat would leave
/// the other requests ever further behind.
const SCAN_SHARE: u32 = 5;

impl Guardian {
    /// Accepts connections and executes pending requests.
    pub(super) fn listen(&mut self) {
        let now = moment().boot;
        self.agents.accept(now);
        for _ in 0..BATCH {
            match self.agents.next(now) {
                Some(Incoming::Hello(agent, id, version)) => self.greet(agent, id, version),
                Some(Incoming::Request(id, request)) => self.serve(id, request),
                Some(Incoming::Gone) => note!("INFO", "agent disconnected"),
                None => return,
            }
        }
    }

    fn serve(&mut self, id: u32, request: Request) {
        let answer = match request {
            // A second `Hello` on the same connection changes nothing.
            Request::Hello { .. } => return,
            Request::Heartbeat => {
                let began = moment().boot;
                if began >= self.next_scan {
                    self.look_around();
                    self.next_scan = began + moment().boot.since(began) * SCAN_SHARE;
                }
                Message::Heartbeat
            }
            Request::Start(start) => self.start_postmaster(&start),
            Request::Adopt { pid } => self.adopt(pid),
            Request::Signal { signal } => self.signal(signal),
            Request::Arm(armed) => self.arm(armed),
            Request::Disarm { epoch, basis } => self.disarm(epoch, basis),
            Request::Fence => {
                note!("INFO", "killing PostgreSQL at the agent's request");
                self.clock.fence();
                self.begin_fencing(None, moment());
                // After this response the agent relies on PostgreSQL being killed. Set the kernel
                // timer first, which ensures the kill even if this process stalls.
                self.backstop.set(Some(super::BACKSTOP_FENCING));
                Message::Done
            }
            Request::Keep(kept) => {
                self.kept = Some(kept);
                Message::Done
            }
            Request::Log(settings) => {
                note::configure(&settings);
                self.log.1 = settings;
                Message::Done
            }
            Request::Leave => {
                self.may_leave = true;
                Message::Done
            }
        };
        self.agents.answer(id, &answer);
    }

    pub(super) fn greeting(&self) -> Hello {
        Hello {
            version: VERSION,
            pid: getpid().as_raw(),
            session: self.session.clone(),
            postmaster: self.postmaster.as_ref().map(|p| p.process.pid),
            is_parent: self.postmaster.as_ref().is_some_and(|p| p.is_child),
            armed: self.clock.armed(),
            fit: self.fitness.is_fast(),
            measured: self.fitness.measured(),
            fencing: self.fitness.fencing(),
            method: String::from(if self.namespace { "namespace" } else { "scan" }),
            kept: self.kept.clone(),
            release: Some(proto::version::VERSION.into()),
        }
    }

    fn greet(&mut self, from: Agent, id: u32, version: u16) {
        if self.not_startable().is_none() {
            self.resolve(None);
        }
        self.look_around();
        let greeting = self.greeting();
        let pid = from.pid;
        if self.agents.admit(from, id, greeting, moment().boot) {
            self.may_leave = false;
            note!("INFO", "agent {pid} connected, protocol {version}");
        }
    }

    fn start_postmaster(&mut self, start: &Start) -> Message {
        if let Some(why) = self.not_startable() {
            return refused(why);
        }
        if let Err(why) = self.clock.may_start(start.bounded) {
            return refused(&why.to_string());
        }
        self.resolve(None);
        if !self.place.hold(&self.session) {
            self.place.release();
            return refused(&format!("{} {IN_USE}", self.place.path().display()));
        }
        let started =
            spawn::Prepared::new(start, self.place.path(), self.oom_score).and_then(|prepared| {
                if self.namespace {
                    namespace::start(&prepared)
                } else {
                    spawn::start(&prepared)
                }
            });
        match started {
            Ok(postmaster) => self.guard(postmaster),
            Err(error) => {
                self.place.release();
                refused(&note::chain(&error))
            }
        }
    }

    /// See [`Place::resolve`](super::Place::resolve). Only while no postmaster is guarded.
    fn resolve(&mut self, pid: Option<i32>) -> bool {
        let has_moved = self.place.resolve(pid);
        if has_moved {
            self.directory_moved();
        }
        has_moved
    }

    fn adopt(&mut self, pid: i32) -> Message {
        if let Some(guarded) = self.postmaster.as_ref().filter(|p| p.process.pid == pid) {
            return Message::Postmaster {
                pid: guarded.process.pid,
            };
        }
        if let Some(why) = self.not_startable() {
            return refused(why);
        }
        self.resolve(Some(pid));
        match spawn::adopt(pid, self.place.bytes()) {
            Ok(postmaster) => {
                // The server runs already, so it is guarded even if another guardian has the lock.
                self.place.hold(&self.session);
                self.guard(postmaster)
            }
            Err(error) => refused(&note::chain(&error)),
        }
    }

    /// If no postmaster is known, scans for PostgreSQL processes. A postmaster that was started externally is adopted.
    /// Orphans of a dead postmaster are killed.
    fn look_around(&mut self) {
        if self.not_startable().is_some() {
            return;
        }
        let (postmaster, children) = self.sweeper.servers(self.place.bytes());
        match postmaster.map(|process| self.adopt(process.pid)) {
            Some(news @ Message::Postmaster { .. }) => self.agents.tell(&news),
            // The process has exited or cannot be adopted. The next scan tries again.
            Some(_) => {}
            // Processes in a directory to which the path no longer leads are not ours.
            None if children && !self.resolve(None) => {
                note!(
                    "WARNING",
                    "found orphaned PostgreSQL processes without a postmaster"
                );
                self.sweep = Some(Sweep::new(Cause::Orphans, moment().boot, Duration::ZERO));
            }
            None => {}
        }
    }

    fn not_startable(&self) -> Option<&'static str> {
        if self.postmaster.is_some() {
            Some("a postmaster is guarded already")
        } else if self.sweep.is_some() || self.clock.is_fencing() {
            Some("PostgreSQL processes are being killed")
        } else {
            None
        }
    }

    fn guard(&mut self, postmaster: Postmaster) -> Message {
        let pid = postmaster.process.pid;
        note!("INFO", "guarding postmaster {pid}");
        self.postmaster = Some(postmaster);
        self.tell_witness();
        Message::Postmaster { pid }
    }

    fn signal(&self, signal: i32) -> Message {
        let Some(postmaster) = &self.postmaster else {
            return refused("there is no postmaster");
        };
        let Some(signal) = Signal::from_named_raw(signal) else {
            return refused("there is no such signal");
        };
        match pidfd_send_signal(&postmaster.pidfd, signal) {
            Ok(()) => Message::Done,
            Err(error) => Message::Refused {
                why: error.to_string(),
            },
        }
    }

    fn arm(&mut self, armed: Armed) -> Message {
        let first = self.clock.armed().is_none();
        match self.clock.arm(moment(), armed.epoch, armed.deadline) {
            Ok(armed) => {
                if first {
                    note!("INFO", "armed, epoch {}", armed.epoch);
                }
                // Set the timers before confirming the lease deadline, because after the
                // confirmation the agent may let PostgreSQL accept writes.
                let _ = self.tick();
                Message::Armed(armed)
            }
            Err(why) => {
                note!("WARNING", "refused to set the fencing deadline: {why}");
                Message::Refused {
                    why: why.to_string(),
                }
            }
        }
    }

    fn disarm(&mut self, epoch: Epoch, basis: Basis) -> Message {
        let alive = self.postmaster.is_some() || self.sweep.is_some();
        // The agent repeats the request until it gets the response. Log only the first request.
        let first = self.clock.armed().is_some();
        match self.clock.disarm(epoch, basis, alive) {
            Ok(()) => {
                if first {
                    note!("INFO", "disarmed");
                }
                Message::Disarmed
            }
            Err(why) => {
                note!("WARNING", "refused to clear the fencing deadline: {why}");
                Message::Refused {
                    why: why.to_string(),
                }
            }
        }
    }
}

fn refused(why: &str) -> Message {
    Message::Refused {
        why: why.to_owned(),
    }
}
