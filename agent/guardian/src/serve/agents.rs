//! The connections of agents to the guardian (PostgreSQL's parent process). At most one agent is
//! served, and a new agent replaces an unresponsive agent. While the current agent is responsive, a
//! second agent is refused, because both would manage the same PostgreSQL.
#![expect(unsafe_code, reason = "poll with absent descriptors")]

use crate::GuardianError;
use nix::libc;
use nix::sys::socket::{
    AddressFamily, Backlog, MsgFlags, SockFlag, SockType, UnixAddr, accept4, bind, getsockopt,
    listen, recv, send, socket, sockopt::PeerCredentials,
};
use proto::fence::wire::Greeting as Hello;
use proto::fence::wire::{MAX_MESSAGE, Message, Request};
use proto::time::MonoTime;
use std::os::fd::{AsRawFd, OwnedFd, RawFd};
use std::time::Duration;

/// Maximum number of connections that have not sent `Hello` yet.
const PENDING_MAX: usize = 4;

/// An agent that has sent nothing for this long, three heartbeats, counts as stalled or dead.
const SILENT: Duration = Duration::from_secs(3);

/// The number of polled descriptors: the loop's own, the listener, the current agent, and pending connections.
const FDS: usize = 3 + 2 + PENDING_MAX;

/// The connection to one agent.
#[derive(Debug)]
pub(super) struct Agent {
    fd: OwnedFd,
    /// The agent's pid, from the socket's peer credentials.
    pub pid: i32,
    heard: MonoTime,
}

/// An event on a connection from an agent.
#[derive(Debug)]
pub(super) enum Incoming {
    /// A newly connected agent asks to become the guardian's current agent.
    Hello(Agent, u32, u16),
    /// A request from the current agent.
    Request(u32, Request),
    /// The current agent has closed its connection.
    Gone,
}

/// The listening socket and the connections of all agents.
#[derive(Debug)]
pub(super) struct Agents {
    listener: OwnedFd,
    current: Option<Agent>,
    pending: Vec<Agent>,
    buffer: Vec<u8>,
    out: Vec<u8>,
}

/// Whether a descriptor is readable right now.
pub(super) fn is_readable(fd: RawFd) -> bool {
    let mut fds = [libc::pollfd {
        fd,
        events: libc::POLLIN,
        revents: 0,
    }];
    // SAFETY: one entry, which is a valid array of that length.
    unsafe { libc::poll(fds.as_mut_ptr(), 1, 0) > 0 }
}

impl Agents {
    /// Binds the abstract socket with this name.
    pub fn listen(name: &str) -> Result<Self, GuardianError> {
        let system = |what| move |error| GuardianError::System(what, error);
        let address = UnixAddr::new_abstract(name.as_bytes()).map_err(system("name its socket"))?;
        let flags = SockFlag::SOCK_CLOEXEC | SockFlag::SOCK_NONBLOCK;
        let listener = socket(AddressFamily::Unix, SockType::SeqPacket, flags, None)
            .map_err(system("create its socket"))?;
        bind(listener.as_raw_fd(), &address)
            .map_err(system("bind the socket for the data directory"))?;
        let backlog = Backlog::new(8).map_err(system("listen"))?;
        listen(&listener, backlog).map_err(system("listen"))?;
        Ok(Self {
            listener,
            current: None,
            pending: Vec::with_capacity(PENDING_MAX),
            buffer: vec![0; MAX_MESSAGE],
            out: Vec::with_capacity(4096),
        })
    }

    /// Whether any agent is connected, including one that has not sent `Hello` yet.
    pub fn is_connected(&self) -> bool {
        self.current.is_some() || !self.pending.is_empty()
    }

    /// Sleeps until one of these descriptors or a connection is readable.
    pub fn poll(&self, own: &super::Fds) {
        let mut fds = [libc::pollfd {
            fd: -1,
            events: libc::POLLIN,
            revents: 0,
        }; FDS];
        let agents = self
            .current
            .iter()
            .chain(&self.pending)
            .map(|agent| agent.fd.as_raw_fd());
        let all = own
            .iter()
            .copied()
            .chain([self.listener.as_raw_fd()])
            .chain(agents);
        for (slot, fd) in fds.iter_mut().zip(all) {
            slot.fd = fd;
        }
        // SAFETY: the array is valid and has that length; absent descriptors are -1, which poll skips.
        unsafe { libc::poll(fds.as_mut_ptr(), FDS as libc::nfds_t, -1) };
    }

    /// Accepts all waiting connections.
    pub fn accept(&mut self, now: MonoTime) {
        let flags = SockFlag::SOCK_CLOEXEC | SockFlag::SOCK_NONBLOCK;
        while let Ok(fd) = accept4(&self.listener, flags) {
            let Ok(peer) = getsockopt(&fd, PeerCredentials) else {
                continue;
            };
            if peer.uid() != 0 && peer.uid() != nix::unistd::geteuid().as_raw() {
                continue;
            }
            self.pending.retain(|agent| now.since(agent.heard) < SILENT);
            if self.pending.len() == PENDING_MAX {
                self.pending.remove(0);
            }
            self.pending.push(Agent {
                fd,
                pid: peer.pid(),
                heard: now,
            });
        }
    }

    /// The next event from an agent, if any. Does not block.
    pub fn next(&mut self, now: MonoTime) -> Option<Incoming> {
        if let Some(agent) = &mut self.current {
            match read(&agent.fd, &mut self.buffer) {
                Read::Request(id, request) => {
                    agent.heard = now;
                    return Some(Incoming::Request(id, request));
                }
                Read::Nothing => {}
                Read::End => {
                    self.current = None;
                    return Some(Incoming::Gone);
                }
            }
        }
        let mut at = 0;
        while let Some(agent) = self.pending.get(at) {
            match read(&agent.fd, &mut self.buffer) {
                Read::Request(id, Request::Hello { version }) => {
                    return Some(Incoming::Hello(self.pending.remove(at), id, version));
                }
                Read::Nothing => at += 1,
                Read::Request(..) | Read::End => drop(self.pending.remove(at)),
            }
        }
        None
    }

    /// Makes `agent` the current agent, unless another agent is still responsive. Returns whether `agent` was admitted.
    pub fn admit(&mut self, mut agent: Agent, id: u32, greeting: Hello, now: MonoTime) -> bool {
        if let Some(old) = self.current.take() {
            if now.since(old.heard) < SILENT {
                let busy = Message::Busy { pid: old.pid };
                let _ = write(&agent.fd, &mut self.out, id, &busy);
                self.current = Some(old);
                return false;
            }
            let _ = write(&old.fd, &mut self.out, 0, &Message::Replaced);
        }
        agent.heard = now;
        let heard = write(&agent.fd, &mut self.out, id, &Message::Hello(greeting)).is_ok();
        self.current = heard.then_some(agent);
        heard
    }

    /// Answers a request.
    pub fn answer(&mut self, id: u32, message: &Message) {
        let Some(agent) = &self.current else {
            return;
        };
        match write(&agent.fd, &mut self.out, id, message) {
            // An agent that has exited may have left requests in the socket, in particular `Leave`. Keep the connection
            // until they are read.
            Ok(()) | Err(nix::Error::EPIPE | nix::Error::ECONNRESET) => {}
            // The agent is stalled, so disconnect it. When it reconnects, the response to its
            // `Hello` contains the full state.
            Err(_) => self.current = None,
        }
    }

    /// Sends an unsolicited event to the current agent.
    pub fn tell(&mut self, message: &Message) {
        self.answer(0, message);
    }
}

/// The result of reading from a connection.
enum Read {
    Request(u32, Request),
    Nothing,
    End,
}

fn read(fd: &OwnedFd, buffer: &mut [u8]) -> Read {
    loop {
        return match recv(fd.as_raw_fd(), buffer, MsgFlags::MSG_DONTWAIT) {
            Ok(0) => Read::End,
            Ok(n) => match buffer.get(..n).map(Request::decode) {
                Some(Ok((id, request))) => Read::Request(id, request),
                // Ignore unknown requests. A newer agent knows from the protocol version which
                // requests this process supports.
                _ => continue,
            },
            Err(nix::Error::EAGAIN) => Read::Nothing,
            // Retry: ECONNRESET is reported once if the agent exited with unread messages, and the
            // requests that the agent had sent can still be read.
            Err(nix::Error::EINTR | nix::Error::ECONNRESET) => continue,
            Err(_) => Read::End,
        };
    }
}

/// Sends a message without blocking. EAGAIN means that the agent is not reading.
fn write(fd: &OwnedFd, out: &mut Vec<u8>, id: u32, message: &Message) -> nix::Result<()> {
    let flags = MsgFlags::MSG_DONTWAIT | MsgFlags::MSG_NOSIGNAL;
    message.encode(id, out).map_err(|_| nix::Error::EMSGSIZE)?;
    send(fd.as_raw_fd(), out, flags).map(drop)
}
