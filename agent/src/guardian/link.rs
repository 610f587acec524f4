//! The thread that passes messages from the guardian (the process that kills PostgreSQL when the
//! lease expires) to the HA loop.

use super::{ANSWER_LIMIT, GuardianEvent, Hello, Shared, search, words};
use garden_guardian::{GuardianError, called, canonical, fence, proc};
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use nix::sys::socket::{
    AddressFamily, MsgFlags, SockFlag, SockType, UnixAddr, connect, getsockopt, recv, send, socket,
    sockopt::PeerCredentials,
};
use proto::fence::wire::{MAX_MESSAGE, Message, Request, VERSION};
use proto::time::MonoTime;
use rustix::process::{Signal, pidfd_send_signal};
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, OwnedFd};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::process::CommandExt;
use std::process::{Command, Stdio};
use std::sync::{Arc, Weak};
use std::thread::JoinHandle;
use std::time::Duration;
use tokio::sync::mpsc;

/// Interval of the heartbeats to the guardian.
const HEARTBEAT: Duration = Duration::from_secs(1);

/// How long the next heartbeat to the guardian process is postponed when the guardian confirms a
/// fencing deadline. The confirmation already shows that both processes are alive. With the default
/// lease, a leader therefore sends its guardian no heartbeats.
const PUT_OFF: Duration = Duration::from_millis(500);

/// After this many unanswered heartbeats, the guardian counts as unresponsive.
const SILENCE: u32 = 3;

/// After this many unanswered heartbeats, the guardian (the process that kills PostgreSQL when the
/// lease expires) is killed and replaced, because a hung guardian accepts no new deadline. With any
/// usual lease length, its last deadline has passed long before.
const HOPELESS: u32 = 30;

/// For how long a guardian that exits before it listens is started again.
const START_LIMIT: Duration = Duration::from_secs(5);

/// How long to wait while the guardian still holds the connection of a dead agent.
const BUSY_LIMIT: Duration = Duration::from_secs(4);

/// The pause between attempts to connect to the guardian.
const RETRY: Duration = Duration::from_millis(10);

/// How long after its socket closed a dying guardian may still show as alive.
const DYING: Duration = Duration::from_millis(200);

/// How long the agent may take to kill PostgreSQL after the guardian process has died, before the
/// agent logs an error and tries again.
const SWEEP_LIMIT: Duration = Duration::from_secs(5);

/// The connection to the guardian, and the channel for its events.
pub(super) struct Link {
    shared: Weak<Shared>,
    events: mpsc::Sender<GuardianEvent>,
    socket: OwnedFd,
    /// The guardian's pidfd, which becomes readable when the guardian exits.
    guardian: Option<OwnedFd>,
    asked: MonoTime,
    /// Heartbeats sent since the last received message. A count instead of a time, so that a stall of the agent is not
    /// blamed on the guardian.
    unanswered: u32,
    /// The last refusal from the guardian process that was forwarded to the HA loop, and the time
    /// of forwarding.
    refused: Option<(String, MonoTime)>,
}

/// Why a connection ended.
enum End {
    /// The client was dropped.
    Unused,
    /// Another agent has taken over the guardian.
    Replaced,
    /// The guardian closed the connection, or died.
    Closed,
}

impl Link {
    /// Connects, starting a guardian if needed, and waits for its `Hello` message.
    pub(super) fn open(
        shared: &Arc<Shared>,
        events: mpsc::Sender<GuardianEvent>,
    ) -> Result<(Self, Hello), GuardianError> {
        let (socket, hello) = meet(shared)?;
        let copy = socket.try_clone().map_err(|_| GuardianError::Lost)?;
        {
            let mut state = shared.lock();
            state.socket = Some(copy);
            state.hello = hello.clone();
            state.responsive = true;
            // An older guardian ignores this request.
            let _ = shared.send(&state, 0, &Request::Log(state.log_form.clone()));
        }
        let asked = crate::clock::now();
        let guardian = proc::pidfd(hello.pid);
        let shared = Arc::downgrade(shared);
        Ok((
            Self {
                shared,
                events,
                socket,
                guardian,
                asked,
                unanswered: 0,
                refused: None,
            },
            hello,
        ))
    }

    /// Serves the connection until the client is dropped or another agent takes over.
    pub(super) fn run_on_thread(self) -> Result<(), GuardianError> {
        let work = move || self.run();
        std::thread::Builder::new()
            .name(String::from("guardian-link"))
            .spawn(work)
            .map(drop)
            .map_err(|_| GuardianError::System("start the link thread", nix::Error::EAGAIN))
    }

    fn run(mut self) {
        loop {
            match self.serve() {
                End::Unused => return,
                End::Replaced => {
                    self.close();
                    let _ = self.events.blocking_send(GuardianEvent::Replaced);
                    return;
                }
                End::Closed => {
                    let before = self.close();
                    if self.guardian_died() {
                        self.stand_in(before.as_ref());
                    }
                    if !self.reconnect() {
                        return;
                    }
                }
            }
        }
    }

    /// Forwards the guardian's messages until the connection closes.
    fn serve(&mut self) -> End {
        let mut buffer = vec![0u8; MAX_MESSAGE];
        loop {
            let mut fds = [PollFd::new(self.socket.as_fd(), PollFlags::POLLIN)];
            // `poll` counts whole milliseconds, and must not return before the heartbeat is due.
            let due = crate::clock::now().until(self.asked + HEARTBEAT) + Duration::from_millis(1);
            let timeout = PollTimeout::try_from(due).unwrap_or(PollTimeout::ZERO);
            let _ = poll(&mut fds, timeout);
            let Some(shared) = self.shared.upgrade() else {
                return End::Unused;
            };
            loop {
                match recv(self.socket.as_raw_fd(), &mut buffer, MsgFlags::MSG_DONTWAIT) {
                    Ok(0) => return End::Closed,
                    Ok(n) => {
                        let message = buffer
                            .get(..n)
                            .and_then(|bytes| Message::decode(bytes).ok());
                        // Skip unknown messages from a guardian process of a newer version. The
                        // known messages are enough to track its state.
                        let Some((id, message)) = message else {
                            continue;
                        };
                        self.heard_something(&shared);
                        if message == Message::Replaced {
                            return End::Replaced;
                        }
                        if matches!(message, Message::Armed(_)) {
                            self.asked = crate::clock::now() + PUT_OFF;
                        }
                        self.pass(&shared, id, message);
                    }
                    Err(nix::Error::EAGAIN) => break,
                    Err(nix::Error::EINTR) => {}
                    Err(_) => return End::Closed,
                }
            }
            self.beat(&shared);
        }
    }

    fn heard_something(&mut self, shared: &Shared) {
        self.unanswered = 0;
        let was = std::mem::replace(&mut shared.lock().responsive, true);
        if !was {
            let _ = self.events.blocking_send(GuardianEvent::Back);
        }
    }

    /// Sends a heartbeat when due, and detects an unresponsive guardian.
    fn beat(&mut self, shared: &Shared) {
        let now = crate::clock::now();
        if now.since(self.asked) >= HEARTBEAT {
            self.asked = now;
            self.unanswered = self.unanswered.saturating_add(1);
            let state = shared.lock();
            let _ = shared.send(&state, 0, &Request::Heartbeat);
        }
        if self.unanswered > SILENCE {
            let was = std::mem::replace(&mut shared.lock().responsive, false);
            if was {
                let _ = self.events.blocking_send(GuardianEvent::Silent);
            }
            if self.unanswered > HOPELESS
                && let Some(guardian) = &self.guardian
            {
                tracing::error!("the guardian does not respond: killing and replacing it");
                let _ = pidfd_send_signal(guardian, Signal::KILL);
            }
        }
    }

    /// Updates the cached state, and delivers the message to the waiting caller or else to the HA
    /// loop.
    fn pass(&mut self, shared: &Shared, id: u32, message: Message) {
        let mut state = shared.lock();
        state.killing_since = match message {
            Message::Done if state.fence_id == Some(id) => {
                state.killing_since.or(Some(crate::clock::now()))
            }
            Message::Fenced { .. } => None,
            _ => state.killing_since,
        };
        let hello = &mut state.hello;
        match &message {
            Message::Armed(armed) => hello.armed = Some(*armed),
            Message::Hello(again) => {
                (hello.fit, hello.measured) = (again.fit, again.measured);
                hello.fencing = again.fencing;
            }
            Message::Disarmed => hello.armed = None,
            Message::Fenced { .. } => {
                hello.armed = None;
                hello.postmaster = None;
            }
            Message::Postmaster { pid } => hello.postmaster = Some(*pid),
            Message::Exited { .. } | Message::Empty => hello.postmaster = None,
            _ => {}
        }
        if let Some(waiting) = state.waiting.remove(&id) {
            drop(state);
            let _ = waiting.send(Ok(message));
            return;
        }
        let extended = state.extended;
        drop(state);
        let event = match message {
            Message::Armed(armed) if extended == Some(armed) => return,
            Message::Armed(armed) => {
                // Drop this event if the channel is full: the cached state already has the
                // deadline, and the guardian process confirms the next deadline soon.
                let _ = self.events.try_send(GuardianEvent::Armed(armed));
                return;
            }
            Message::Disarmed => GuardianEvent::Disarmed,
            Message::Exited { pid, status } => GuardianEvent::PostmasterExited { pid, status },
            Message::Orphans { count } => GuardianEvent::Orphans(count),
            Message::Empty => GuardianEvent::Empty,
            Message::Fenced { took, count } => GuardianEvent::Fenced { took, count },
            Message::Refused { why } if self.is_news(&why) => GuardianEvent::Refused(why),
            Message::Postmaster { pid } => GuardianEvent::PostmasterFound(pid),
            Message::Hello(_)
            | Message::Heartbeat
            | Message::Done
            | Message::Replaced
            | Message::Refused { .. }
            | Message::Busy { .. } => return,
        };
        let _ = self.events.blocking_send(event);
    }

    /// Whether to forward this refusal from the guardian process to the HA loop. Each event makes
    /// the HA loop repeat its request, so forwarding every refusal would cause a busy loop.
    fn is_news(&mut self, why: &str) -> bool {
        let now = crate::clock::now();
        let same = |(last, at): &(String, MonoTime)| last == why && now.since(*at) < HEARTBEAT;
        let news = !self.refused.as_ref().is_some_and(same);
        if news {
            self.refused = Some((why.to_owned(), now));
        }
        news
    }

    /// Marks the client as disconnected, and returns the guardian's last known state.
    fn close(&self) -> Option<Hello> {
        let shared = self.shared.upgrade()?;
        let mut state = shared.lock();
        state.socket = None;
        (state.responsive, state.killing_since) = (false, None);
        state.waiting.clear();
        let before = state.hello.clone();
        state.hello.postmaster = None;
        state.hello.armed = None;
        Some(before)
    }

    fn guardian_died(&self) -> bool {
        let Some(guardian) = &self.guardian else {
            return true;
        };
        becomes_readable(guardian.as_fd(), DYING)
    }

    /// Kills the remaining PostgreSQL processes after the guardian process has died. Exception: a
    /// postmaster that was not the guardian's child keeps running if no fencing deadline was set.
    fn stand_in(&self, before: Option<&Hello>) {
        let _ = self.events.blocking_send(GuardianEvent::Lost);
        let Some(hello) = before else { return };
        let goes_on = hello.armed.is_none() && hello.postmaster.is_some() && !hello.is_parent;
        if goes_on || (hello.armed.is_none() && hello.postmaster.is_none()) {
            return;
        }
        loop {
            let Some(shared) = self.shared.upgrade() else {
                return;
            };
            let data_dir = canonical(&shared.data_dir);
            let scope = fence::Scope {
                data_dir: Some(data_dir.as_os_str().as_bytes()),
                ..fence::Scope::default()
            };
            if fence::sweep(&scope, SWEEP_LIMIT).is_some() {
                let _ = self.events.blocking_send(GuardianEvent::Empty);
                return;
            }
            tracing::error!("processes of PostgreSQL still run after SIGKILL; trying again");
        }
    }

    /// Reconnects for as long as the client exists. Returns whether the link thread should continue.
    fn reconnect(&mut self) -> bool {
        loop {
            let Some(shared) = self.shared.upgrade() else {
                return false;
            };
            match Self::open(&shared, self.events.clone()) {
                Ok((link, hello)) => {
                    *self = link;
                    let _ = self.events.blocking_send(GuardianEvent::Attached(hello));
                    return true;
                }
                Err(GuardianError::Busy { .. }) => {
                    let _ = self.events.blocking_send(GuardianEvent::Replaced);
                    return false;
                }
                Err(error) => {
                    tracing::error!("{}", garden_guardian::note::chain(&error));
                    std::thread::sleep(HEARTBEAT);
                }
            }
        }
    }
}

/// Waits until a descriptor is readable. A signal that arrives meanwhile does not end the wait.
fn becomes_readable(fd: BorrowedFd<'_>, limit: Duration) -> bool {
    let begin = crate::clock::now();
    loop {
        let left = limit.saturating_sub(crate::clock::now().since(begin));
        let mut fds = [PollFd::new(fd, PollFlags::POLLIN)];
        let timeout = PollTimeout::try_from(left).unwrap_or(PollTimeout::ZERO);
        match poll(&mut fds, timeout) {
            Err(nix::Error::EINTR) => {}
            ready => return matches!(ready, Ok(n) if n > 0),
        }
    }
}

/// Connects to the guardian of the data directory, or starts one and connects to it.
fn meet(shared: &Shared) -> Result<(OwnedFd, Hello), GuardianError> {
    let begin = crate::clock::now();
    let mut started: Option<(MonoTime, JoinHandle<()>)> = None;
    let mut socket = search::socket_of(&shared.data_dir);
    loop {
        let now = crate::clock::now();
        // A guardian that runs and does not listen yet is only slow. A second one would add to the load.
        let is_starting = started
            .as_ref()
            .is_some_and(|(_, waiter)| !waiter.is_finished());
        let limit = if is_starting {
            ANSWER_LIMIT
        } else {
            START_LIMIT
        };
        let busy = match try_connect(shared, &socket) {
            Ok(Some(met)) => return Ok(met),
            Ok(None) => {
                // No guardian process is listening. Start a guardian, and retry if it does not
                // begin to listen.
                let is_due = started
                    .as_ref()
                    .is_none_or(|(at, _)| now.since(*at) >= START_LIMIT / 4);
                if is_due && !is_starting {
                    if started.is_some() {
                        // The guardian of another container may have taken the name first.
                        socket = search::socket_of(&shared.data_dir);
                    }
                    started = Some((now, spawn(shared, &socket)?));
                }
                None
            }
            Err(GuardianError::Busy { pid }) => Some(pid),
            Err(other) => return Err(other),
        };
        match busy {
            Some(pid) if now.since(begin) >= BUSY_LIMIT => return Err(GuardianError::Busy { pid }),
            None if now.since(begin) >= limit => {
                let data_dir = shared.data_dir.clone();
                return Err(GuardianError::Silent { data_dir, limit });
            }
            Some(_) | None => std::thread::sleep(RETRY),
        }
    }
}

/// One connection attempt; `None` if the guardian of our directory does not listen on the socket `name`.
fn try_connect(shared: &Shared, name: &str) -> Result<Option<(OwnedFd, Hello)>, GuardianError> {
    let system = |what| move |error| GuardianError::System(what, error);
    let address = UnixAddr::new_abstract(name.as_bytes()).map_err(system("name the socket"))?;
    let fd = socket(
        AddressFamily::Unix,
        SockType::SeqPacket,
        SockFlag::SOCK_CLOEXEC,
        None,
    )
    .map_err(system("create a socket"))?;
    match connect(fd.as_raw_fd(), &address) {
        Ok(()) => {}
        Err(nix::Error::ECONNREFUSED | nix::Error::EAGAIN | nix::Error::EINTR) => return Ok(None),
        Err(error) => return Err(system("connect to the guardian")(error)),
    }
    let peer = getsockopt(&fd, PeerCredentials)
        .map_err(system("read the credentials of the guardian's socket"))?;
    if peer.uid() != nix::unistd::geteuid().as_raw() && peer.uid() != 0 {
        return Err(GuardianError::Impostor { uid: peer.uid() });
    }
    if search::is_stranger(peer.pid(), &shared.data_dir) {
        return Ok(None);
    }
    let mut bytes = Vec::new();
    let hello = Request::Hello { version: VERSION };
    if hello.encode(1, &mut bytes).is_err() {
        return Ok(None);
    }
    if send(fd.as_raw_fd(), &bytes, MsgFlags::MSG_NOSIGNAL).is_err() {
        return Ok(None);
    }
    if !becomes_readable(fd.as_fd(), ANSWER_LIMIT) {
        let data_dir = shared.data_dir.clone();
        return Err(GuardianError::Silent {
            data_dir,
            limit: ANSWER_LIMIT,
        });
    }
    let mut buffer = vec![0u8; MAX_MESSAGE];
    let n = recv(fd.as_raw_fd(), &mut buffer, MsgFlags::MSG_DONTWAIT).unwrap_or(0);
    match buffer.get(..n).map(Message::decode) {
        Some(Ok((_, Message::Hello(hello)))) => Ok(Some((fd, hello))),
        Some(Ok((_, Message::Busy { pid }))) => Err(GuardianError::Busy { pid }),
        _ => Ok(None),
    }
}

/// Starts a guardian process, which calls `setsid` and closes inherited descriptors by itself.
/// The returned thread ends when that process does.
fn spawn(shared: &Shared, socket: &str) -> Result<JoinHandle<()>, GuardianError> {
    let program = &shared.options.program;
    let mut command = Command::new(program);
    command
        .arg0(called(program))
        .args(words(shared, socket))
        .stdin(Stdio::null())
        .current_dir("/")
        .env_clear();
    for name in ["PATH", "LANG", "TZ"] {
        // Omit empty variables. With an empty PATH a shell finds no program, whereas without PATH
        // it uses a default.
        let value = std::env::var_os(name).filter(|value| !value.is_empty());
        command.envs(value.map(|value| (name, value)));
    }
    let mut child = command.spawn().map_err(|source| GuardianError::Spawn {
        program: program.clone(),
        source,
    })?;
    // The guardian normally outlives the agent. If it exits first, it must be reaped.
    let wait = move || drop(child.wait());
    std::thread::Builder::new()
        .name(String::from("guardian-wait"))
        .spawn(wait)
        .map_err(|source| GuardianError::Spawn {
            program: program.clone(),
            source,
        })
}
