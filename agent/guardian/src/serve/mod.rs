//! The main loop of the guardian process: serves the agent, monitors the postmaster, and kills
//! PostgreSQL when the leader lease expires.
//!
//! Each iteration checks the lease deadline, kills PostgreSQL's processes if necessary, sleeps
//! until the next event or timer, and handles the events. Nothing else in the loop blocks.

mod agents;
mod fitness;
mod load;
mod place;
mod requests;
mod sweep;

use super::namespace::Init;
use super::note::{self, note};
use super::spawn::{self, Postmaster};
use super::timer::{Alarm, Backstop, moment};
use super::witness::{Duty, Witness};
use super::{Args, GuardianError, fence, socket_name};
use agents::Agents;
use nix::libc;
use nix::sys::mman::{MlockAllFlags, mlockall};
use nix::sys::signal::{SigSet, Signal};
use nix::sys::signalfd::{SfdFlags, SignalFd};
use nix::sys::wait::{Id, WaitPidFlag, WaitStatus, waitid, waitpid};
use nix::unistd::{Pid, getpid, setsid};
use place::Place;
use proto::fence::wire::{Kept, Message};
use proto::fence::{FenceClock, Moment, Verdict};
use proto::time::MonoTime;
use std::os::fd::{AsFd, AsRawFd, RawFd};
use std::path::PathBuf;
use std::time::Duration;
use sweep::{Cause, Sweep};

/// The guardian process exits when it has had neither a PostgreSQL nor a connected agent for this
/// long. That is enough time for a restarted agent to reconnect.
const LINGER: Duration = Duration::from_secs(15);

/// If this process (the guardian) stalls for this long while it is killing PostgreSQL, a kernel
/// timer kills it. Its helper process, the witness, then kills the rest of PostgreSQL.
const BACKSTOP_FENCING: Duration = Duration::from_millis(100);

/// Makes the OOM killer choose almost any other process first.
const OOM_SCORE: i32 = -900;

/// The lowest real-time priority, which is still above all normal processes.
const PRIORITY: i32 = 1;

/// The state of the guardian process.
#[derive(Debug)]
pub struct Guardian {
    place: Place,
    session: String,
    clock: FenceClock,
    postmaster: Option<Postmaster>,
    /// Set while processes are being killed.
    sweep: Option<Sweep>,
    sweeper: fence::Sweeper,
    agents: Agents,
    alarm: Alarm,
    backstop: Backstop,
    signals: SignalFd,
    witness: Witness,
    /// The pid of the log writer.
    writer: i32,
    /// The file of `--log` and the agent's log settings, needed to restart the log writer.
    log: (Option<PathBuf>, Vec<u8>),
    /// The guardian's own helper processes, which must not be killed together with PostgreSQL.
    spared: Vec<i32>,
    bound: Duration,
    fitness: fitness::Fitness,
    /// No heartbeat causes a scan for a postmaster before this time.
    next_scan: MonoTime,
    kept: Option<Kept>,
    /// The OOM score for the postmaster: the guardian's original score, before it was lowered.
    oom_score: i32,
    /// Since when the guardian has been idle.
    idle_since: Option<MonoTime>,
    /// The agent, or SIGTERM in its absence, has allowed the guardian to exit.
    may_leave: bool,
    /// PostgreSQL gets a PID namespace.
    namespace: bool,
}

impl Guardian {
    /// Binds the data directory's socket, starts the helper processes, and runs the self-test.
    ///
    /// # Errors
    /// [`GuardianError::System`] if another guardian has bound the socket, or another required system call fails.
    pub fn start(args: &Args) -> Result<Self, GuardianError> {
        let system = |what| move |error| GuardianError::System(what, error);
        let _ = setsid();
        spawn::close_others(&[]);
        let place = Place::new(&args.data_dir);
        let socket = args.socket.clone();
        let agents = Agents::listen(&socket.unwrap_or_else(|| socket_name(place.path())))?;
        let mut set = SigSet::empty();
        // Survive TERM, INT and HUP. A signal to the whole unit asks for a clean shutdown of PostgreSQL, which the
        // agent performs.
        let ignored = [
            Signal::SIGTERM,
            Signal::SIGINT,
            Signal::SIGHUP,
            Signal::SIGPIPE,
        ];
        ignored
            .into_iter()
            .chain([Signal::SIGCHLD])
            .for_each(|signal| set.add(signal));
        set.thread_block().map_err(system("block signals"))?;
        let flags = SfdFlags::SFD_CLOEXEC | SfdFlags::SFD_NONBLOCK;
        let signals = SignalFd::with_flags(&set, flags).map_err(system("create a signalfd"))?;
        nix::sys::prctl::set_child_subreaper(true).map_err(system("become a subreaper"))?;
        let writer = note::start_writer(args.log.as_deref()).map_err(system("open the log"))?;
        let witness = Witness::start(place.bytes()).map_err(system("start the witness"))?;
        let spared = vec![writer, witness.pid()];
        let oom_score = spawn::oom_score().unwrap_or(0);
        let priority = harden();
        let bound = Duration::from_millis(args.fence_ms);
        let session = format!("{:016x}", fastrand::u64(..));
        note!("INFO", "guarding {}", place.path().display());
        let fitness = fitness::Fitness::measure(bound, priority, args.namespace);
        Ok(Self {
            place,
            session,
            clock: FenceClock::default(),
            postmaster: None,
            sweep: None,
            sweeper: fence::Sweeper::default(),
            agents,
            alarm: Alarm::new().map_err(system("create a timer"))?,
            backstop: Backstop::new().map_err(system("create the kernel timer"))?,
            signals,
            witness,
            writer,
            log: (args.log.clone(), Vec::new()),
            spared,
            bound,
            fitness,
            next_scan: MonoTime::default(),
            kept: None,
            oom_score,
            idle_since: None,
            may_leave: false,
            namespace: args.namespace,
        })
    }

    /// Runs the guardian's main loop until neither PostgreSQL nor an agent needs it. Returns the exit status.
    pub fn run(&mut self) -> u8 {
        loop {
            let wake = self.tick();
            if self.is_done(moment().boot) {
                self.witness.dismiss();
                note!(
                    "INFO",
                    "exiting: PostgreSQL is not running and no agent is connected"
                );
                return 0;
            }
            self.wait(wake);
            if self.place.follow() {
                self.directory_moved();
            }
            let terminated = self.read_signals();
            self.reap();
            self.watch_postmaster();
            self.listen();
            if terminated {
                self.stop_lingering();
            }
            self.measure_again();
        }
    }

    /// Kills PostgreSQL if the lease deadline has passed. Returns the time until the next check.
    fn tick(&mut self) -> Option<Duration> {
        let now = moment();
        let armed = self.clock.armed();
        let verdict = self.clock.poll(now);
        if verdict == Verdict::Fence {
            let deadline = armed.map(|armed| armed.deadline);
            self.begin_fencing(deadline, now);
        }
        self.backstop.set(match verdict {
            Verdict::Fence => Some(BACKSTOP_FENCING),
            Verdict::Wait { backstop, .. } => Some(backstop),
            Verdict::Idle => None,
        });
        self.tell_witness();
        let pause = self.sweep_once();
        match (pause, self.clock.poll(now)) {
            (Some(pause), _) => Some(pause),
            (None, Verdict::Wait { wake, .. }) => Some(wake),
            (None, Verdict::Fence) => Some(fence::PASS_INTERVAL),
            (None, Verdict::Idle) => {
                self.backstop.set(None);
                self.idle_since.is_some().then_some(LINGER)
            }
        }
    }

    /// Sets whether the helper process (the witness) must kill PostgreSQL if this process dies now.
    fn tell_witness(&self) {
        let own_child = self.postmaster.as_ref().is_some_and(|p| p.is_child);
        let busy = self.clock.armed().is_some() || self.sweep.is_some() || own_child;
        self.witness.set(if busy {
            Duty::Everything
        } else {
            Duty::Nothing
        });
    }

    /// Whether this process (the guardian) is idle and may exit. If the agent has allowed the exit
    /// and PostgreSQL has stopped, a remaining lease deadline is ignored. Enforcing it could kill a
    /// server that another cluster manager starts later in this data directory.
    fn is_done(&mut self, now: MonoTime) -> bool {
        let armed = self.clock.armed().is_some() && !self.may_leave;
        let busy = self.postmaster.is_some()
            || armed
            || self.clock.is_fencing()
            || self.sweep.is_some()
            || self.agents.is_connected();
        if busy {
            self.idle_since = None;
            return false;
        }
        let since = *self.idle_since.get_or_insert(now);
        self.may_leave || now.since(since) >= LINGER
    }

    /// Sleeps until something happens.
    fn wait(&mut self, wake: Option<Duration>) {
        // Set a timer even when idle, so that this process exits after the idle timeout.
        let wake = wake.or_else(|| self.idle_since.map(|_| LINGER));
        self.alarm.set(wake);
        let postmaster = self.postmaster.as_ref().map_or(-1, |p| p.pidfd.as_raw_fd());
        let fds = [
            self.alarm.fd(),
            self.signals.as_fd().as_raw_fd(),
            postmaster,
        ];
        self.agents.poll(&fds);
    }

    /// Consumes the pending signals, and returns whether SIGTERM was among them.
    fn read_signals(&mut self) -> bool {
        let mut terminated = false;
        while let Ok(Some(signal)) = self.signals.read_signal() {
            terminated |= signal.ssi_signo == Signal::SIGTERM as u32;
        }
        terminated
    }

    /// Handles SIGTERM. If the machine shuts down, no agent will reconnect, and waiting would delay the power-off.
    fn stop_lingering(&mut self) {
        if !self.agents.is_connected() && self.clock.armed().is_none() {
            note!(
                "INFO",
                "received SIGTERM: exiting as soon as PostgreSQL has stopped"
            );
            self.may_leave = true;
        }
    }

    /// Reaps all children that have exited: the postmaster, orphans and helper processes.
    fn reap(&mut self) {
        loop {
            let flags = WaitPidFlag::WNOHANG | WaitPidFlag::WEXITED | WaitPidFlag::WNOWAIT;
            let ended = match waitid(Id::All, flags) {
                Ok(WaitStatus::Exited(pid, _) | WaitStatus::Signaled(pid, _, _)) => pid,
                Err(nix::Error::EINTR) => continue,
                Ok(_) | Err(_) => return,
            };
            let mut status = wait_raw(ended);
            if let Some(postmaster) = self
                .postmaster
                .as_ref()
                .filter(|p| p.child() == Some(ended.as_raw()))
            {
                // In a PID namespace, the postmaster's exit status comes from the namespace's init process.
                status = postmaster.init.as_ref().and_then(Init::status).or(status);
                self.postmaster_exited(status);
            } else if ended.as_raw() == self.witness.pid() {
                note!(
                    "WARNING",
                    "restarting the witness process, which kills PostgreSQL if the guardian dies"
                );
                self.replace_witness();
            } else if ended.as_raw() == self.writer {
                self.replace_writer();
            } else {
                self.finish_test(ended);
            }
        }
    }

    /// Restarts the log writer after it was killed, for example by the OOM killer.
    fn replace_writer(&mut self) {
        let (file, settings) = &self.log;
        // Without a writer, a failure cannot be logged.
        if let Ok(writer) = note::start_writer(file.as_deref()) {
            note::configure(settings);
            self.spared.retain(|pid| *pid != self.writer);
            self.spared.push(writer);
            self.writer = writer;
        }
    }

    /// The witness has a copy of the old path, so a new one takes over.
    fn directory_moved(&mut self) {
        if let Some(old) = self.replace_witness() {
            old.dismiss();
        }
        note!(
            "INFO",
            "the data directory is now {}",
            self.place.path().display()
        );
    }

    /// Starts a new witness, the helper process that kills PostgreSQL if the guardian dies. Returns the old one.
    fn replace_witness(&mut self) -> Option<Witness> {
        match Witness::start(self.place.bytes()) {
            Ok(witness) => {
                self.spared.push(witness.pid());
                let old = std::mem::replace(&mut self.witness, witness);
                self.spared.retain(|pid| *pid != old.pid());
                self.tell_witness();
                Some(old)
            }
            Err(error) => {
                note!("ERROR", "could not restart the witness process: {error}");
                None
            }
        }
    }

    /// Detects the exit of a postmaster that is not the guardian's child.
    fn watch_postmaster(&mut self) {
        let Some(postmaster) = self.postmaster.as_ref().filter(|p| !p.is_child) else {
            return;
        };
        if agents::is_readable(postmaster.pidfd.as_raw_fd()) {
            self.postmaster_exited(None);
        }
    }

    /// Handles the exit of the postmaster. Its orphaned backends can still commit (S10), so they are killed.
    fn postmaster_exited(&mut self, status: Option<i32>) {
        let Some(postmaster) = self.postmaster.take() else {
            return;
        };
        let pid = postmaster.process.pid;
        note!(
            "INFO",
            "postmaster {pid} ended, status {}",
            status.unwrap_or(-1)
        );
        self.agents.tell(&Message::Exited { pid, status });
        if self.sweep.is_none() {
            let now = moment().boot;
            // After a clean shutdown, only PostgreSQL's logger may still be running.
            let grace = if status == Some(0) {
                sweep::LOGGER_GRACE
            } else {
                Duration::ZERO
            };
            self.sweep = Some(Sweep::new(Cause::Orphans, now, grace));
        }
    }

    /// Starts killing PostgreSQL (fencing), unless that is already in progress. `deadline` is the
    /// expired lease deadline; `None` if the agent requested the killing.
    fn begin_fencing(&mut self, deadline: Option<MonoTime>, now: Moment) {
        if self
            .sweep
            .as_ref()
            .is_some_and(|sweep| sweep.cause == Cause::Fence)
        {
            return;
        }
        if deadline.is_some() {
            note!(
                "WARNING",
                "the deadline has passed without a lease renewal: killing all PostgreSQL processes"
            );
        }
        let since = deadline.map_or(now.boot, |deadline| deadline.min(now.boot));
        let mut sweep = Sweep::new(Cause::Fence, since, Duration::ZERO);
        // Count the postmaster now, because it may die with its PID namespace before the processes
        // are first listed.
        sweep.found = u32::from(self.postmaster.is_some());
        self.sweep = Some(sweep);
    }

    /// If PostgreSQL is being killed, lists and kills its processes once. Returns the pause before the next pass.
    fn sweep_once(&mut self) -> Option<Duration> {
        let sweep = self.sweep.as_mut()?;
        if let Some(init) = self.postmaster.as_ref().and_then(|p| p.init.as_ref()) {
            // Killing the init process kills the whole namespace. The process scan below verifies
            // that no process is left.
            init.kill();
        }
        // With no agent and no lease deadline, Patroni may now manage the data directory, and its
        // server must not be killed. Kill only the orphans of our own postmaster, which have become
        // children of this process.
        let handed_over = sweep.cause == Cause::Orphans
            && self.clock.armed().is_none()
            && !self.agents.is_connected();
        let scope = fence::Scope {
            data_dir: (!handed_over).then(|| self.place.bytes()),
            postmaster: self.postmaster.as_ref().map(|p| p.process),
            under: Some(getpid().as_raw()),
            spared: &self.spared,
        };
        let now = moment().boot;
        let news = sweep.pass(&mut self.sweeper, &scope, now);
        // The postmaster counts as present until it is reaped.
        let over = sweep.is_over && self.postmaster.is_none();
        let (cause, took, found) = (sweep.cause, sweep.took(now), sweep.found);
        if let Some(found) = news {
            note!("INFO", "killing {found} PostgreSQL processes");
            if cause == Cause::Orphans {
                self.agents.tell(&Message::Orphans { count: found });
            }
        }
        if !over {
            // Processes that survive SIGKILL this long are blocked on a disk, perhaps for hours.
            // Poll less often, so as not to waste CPU at real-time priority.
            let stuck = took > 2 * self.bound;
            return Some(if stuck {
                BACKSTOP_FENCING / 4
            } else {
                fence::PASS_INTERVAL
            });
        }
        self.sweep = None;
        self.clock.emptied();
        self.place.release();
        if cause == Cause::Fence {
            // Log plain milliseconds, because `human` allocates and memory may be exhausted.
            let millis = took.as_millis();
            note!(
                "INFO",
                "fenced: {found} processes killed within {millis} ms"
            );
            self.agents.tell(&Message::Fenced { took, count: found });
        }
        self.agents.tell(&Message::Empty);
        self.tell_witness();
        None
    }
}

/// Reaps a child that has ended; its status in the form of wait(2).
fn wait_raw(pid: Pid) -> Option<i32> {
    match waitpid(pid, Some(WaitPidFlag::WNOHANG)).ok()? {
        WaitStatus::Exited(_, code) => Some(code << 8),
        WaitStatus::Signaled(_, signal, core) => Some(signal as i32 | if core { 0x80 } else { 0 }),
        _ => None,
    }
}

/// Protects the guardian from the OOM killer, swapping and CPU starvation, as far as its privileges allow.
/// Returns its real-time priority, if it got one.
fn harden() -> Option<i32> {
    if !spawn::set_oom_score(OOM_SCORE) {
        note!("INFO", "no permission to lower the guardian's OOM score");
    }
    // Lock pages in memory only on first use, because the guardian runs only a small part of the executable.
    let on_fault = MlockAllFlags::from_bits_retain(libc::MCL_ONFAULT);
    if mlockall(MlockAllFlags::MCL_CURRENT | MlockAllFlags::MCL_FUTURE | on_fault).is_err() {
        note!("INFO", "no permission to lock the guardian's memory");
    }
    if !super::timer::become_real_time(PRIORITY) {
        note!("INFO", "no permission to use real-time priority");
        return None;
    }
    Some(PRIORITY)
}

/// The loop's own descriptors for `poll`: timer, signals and postmaster.
pub(super) type Fds = [RawFd; 3];
