//! Messages between the agent and its guardian (PostgreSQL's parent process): one datagram each, at
//! most [`MAX_MESSAGE`] bytes.
//!
//! `tag: u8, id: u32, fields…`, little-endian; texts and lists carry their length as `u32`. An
//! agent may be newer than the guardian that it finds (an upgrade restarts only the agent), so both
//! sides first send their version, and fields are only ever appended: a reader ignores unknown
//! trailing fields.

mod fields;

use super::{Armed, Basis};
use crate::ids::Epoch;
use fields::{Reader, Writer};
use std::time::Duration;

/// Version of the messages. A reader of version `n` understands all from 1 to `n`.
pub const VERSION: u16 = 1;

/// The maximum message size: large enough for an argument list and an environment, and small enough
/// for a socket buffer.
pub const MAX_MESSAGE: usize = 64 * 1024;

/// A message could not be encoded or decoded.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("malformed guardian message")]
pub struct Malformed;

/// How to start a postmaster.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Start {
    /// Program (an absolute path) and arguments.
    pub argv: Vec<Vec<u8>>,
    /// The whole environment: name and value.
    pub env: Vec<(Vec<u8>, Vec<u8>)>,
    /// Working directory; empty: the guardian's own.
    pub cwd: Vec<u8>,
    /// File that both output streams are appended to; empty: the guardian's own streams.
    pub log: Vec<u8>,
    /// Start PostgreSQL only if a lease deadline for killing it is set: see
    /// [`super::FenceClock::may_start`]. False for older agents, which omit the field.
    pub bounded: bool,
}

/// State that the agent stores in the guardian process, which survives a restart of the agent.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Kept {
    /// The agent's session.
    pub session: String,
    /// What a restarted agent needs to resume its lease: epoch, sequence number and
    /// revision. Only the agent interprets these bytes.
    pub blob: Vec<u8>,
}

/// A request from the agent to the guardian, the process that starts PostgreSQL and kills it when
/// the lease expires.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Request {
    /// First message of a connection.
    Hello {
        /// [`VERSION`] of the agent.
        version: u16,
    },
    /// Shows that the agent is still responsive.
    Heartbeat,
    /// Start the postmaster.
    Start(Start),
    /// Supervise a running postmaster that another program has started.
    Adopt {
        /// The postmaster's pid.
        pid: i32,
    },
    /// Send a signal to the postmaster.
    Signal {
        /// The signal number.
        signal: i32,
    },
    /// Set the deadline for killing PostgreSQL; see [`super::FenceClock::arm`].
    Arm(Armed),
    /// Cancel the deadline for killing PostgreSQL; see [`super::FenceClock::disarm`].
    Disarm {
        /// The epoch to which the deadline belongs.
        epoch: Epoch,
        /// What is known about PostgreSQL.
        basis: Basis,
    },
    /// Kill all PostgreSQL processes now.
    Fence,
    /// Store this state, and return it to the agent after its next restart.
    Keep(Kept),
    /// Exit, unless PostgreSQL is still running.
    Leave,
    /// The agent's serialized `log` settings, for the guardian's own log lines. An older guardian keeps its default
    /// format.
    Log(Vec<u8>),
}

/// The guardian's state, sent when an agent connects.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Greeting {
    /// [`VERSION`] of the guardian.
    pub version: u16,
    /// The pid of the guardian process.
    pub pid: i32,
    /// The random id of the guardian process, stored as `session` in the leader lock (`/record`).
    pub session: String,
    /// The pid of the running postmaster, if any.
    pub postmaster: Option<i32>,
    /// Whether the guardian process is the postmaster's parent, and so receives its exit status.
    pub is_parent: bool,
    /// The deadline for killing PostgreSQL, if set.
    pub armed: Option<Armed>,
    /// The configured fencing time is enough for this host.
    pub fit: bool,
    /// How long killing dummy processes took in the guardian's self-test.
    pub measured: Duration,
    /// How processes are killed, for display: `scan` or `namespace`.
    pub method: String,
    /// State that the agent stored in the guardian process before the agent was restarted.
    pub kept: Option<Kept>,
    /// The fencing time that this host needs; `None` if fencing does not work. An older guardian reports only `fit`,
    /// which is read as zero or `None`.
    pub fencing: Option<Duration>,
    /// The guardian's release, which can be older than the agent's; `None` for 0.5.0 and older.
    pub release: Option<String>,
}

/// A message from the guardian. A response has the `id` of its request; a notification has zero.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Message {
    /// Answer to [`Request::Hello`].
    Hello(Greeting),
    /// Answer to [`Request::Heartbeat`].
    Heartbeat,
    /// The postmaster was started or adopted.
    Postmaster {
        /// The postmaster's pid.
        pid: i32,
    },
    /// The request succeeded and has no result to return.
    Done,
    /// A request was refused.
    Refused {
        /// The reason, for the log.
        why: String,
    },
    /// Confirms the new deadline for killing PostgreSQL.
    Armed(Armed),
    /// Confirms that no deadline for killing PostgreSQL is set.
    Disarmed,
    /// The postmaster has exited.
    Exited {
        /// The postmaster's pid.
        pid: i32,
        /// The status from `wait`; `None` when the guardian was not the postmaster's parent.
        status: Option<i32>,
    },
    /// Child processes have outlived the postmaster and are being killed.
    Orphans {
        /// The number of processes.
        count: u32,
    },
    /// No process of the local PostgreSQL is left.
    Empty,
    /// PostgreSQL has been killed; no process is left.
    Fenced {
        /// The time from the lease deadline, or from the agent's kill request, until the last
        /// process exited.
        took: Duration,
        /// The number of killed processes.
        count: u32,
    },
    /// Another agent has connected and replaces the agent that receives this message.
    Replaced,
    /// Another running agent is connected to the guardian.
    Busy {
        /// The pid of the other agent.
        pid: i32,
    },
}

fn count(n: usize) -> u32 {
    u32::try_from(n).unwrap_or(u32::MAX)
}

impl Request {
    /// Writes the message with this id into `out`, replacing what was there.
    ///
    /// # Errors
    /// [`Malformed`] when it is longer than [`MAX_MESSAGE`].
    pub fn encode(&self, id: u32, out: &mut Vec<u8>) -> Result<(), Malformed> {
        let mut w = Writer(out);
        match self {
            Self::Hello { version } => {
                w.open(1, id);
                w.u32(u32::from(*version));
            }
            Self::Heartbeat => w.open(2, id),
            Self::Start(start) => {
                w.open(3, id);
                w.u32(count(start.argv.len()));
                start.argv.iter().for_each(|arg| w.bytes(arg));
                w.u32(count(start.env.len()));
                for (name, value) in &start.env {
                    w.bytes(name);
                    w.bytes(value);
                }
                w.bytes(&start.cwd);
                w.bytes(&start.log);
                if start.bounded {
                    w.flag(true);
                }
            }
            Self::Adopt { pid } => {
                w.open(4, id);
                w.i32(*pid);
            }
            Self::Signal { signal } => {
                w.open(5, id);
                w.i32(*signal);
            }
            Self::Arm(armed) => {
                w.open(6, id);
                w.armed(*armed);
            }
            Self::Disarm { epoch, basis } => {
                w.open(7, id);
                w.u64(epoch.0);
                w.0.push(match basis {
                    Basis::Unknown => 0,
                    Basis::InRecovery => 1,
                    Basis::Paused => 2,
                });
            }
            Self::Fence => w.open(8, id),
            Self::Keep(kept) => {
                w.open(9, id);
                w.bytes(kept.session.as_bytes());
                w.bytes(&kept.blob);
            }
            Self::Leave => w.open(10, id),
            Self::Log(settings) => {
                w.open(11, id);
                w.bytes(settings);
            }
        }
        if out.len() > MAX_MESSAGE {
            Err(Malformed)
        } else {
            Ok(())
        }
    }

    /// Reads a message and its id.
    ///
    /// # Errors
    /// [`Malformed`] if the bytes are not a valid message.
    pub fn decode(bytes: &[u8]) -> Result<(u32, Self), Malformed> {
        let mut r = Reader(bytes);
        let tag = r.u8()?;
        let id = r.u32()?;
        let request = match tag {
            1 => Self::Hello {
                version: u16::try_from(r.u32()?).map_err(|_| Malformed)?,
            },
            2 => Self::Heartbeat,
            3 => Self::Start(Start {
                argv: r.list(Reader::bytes)?,
                env: r.list(|r| Ok((r.bytes()?, r.bytes()?)))?,
                cwd: r.bytes()?,
                log: r.bytes()?,
                bounded: !r.0.is_empty() && r.flag()?,
            }),
            4 => Self::Adopt { pid: r.i32()? },
            5 => Self::Signal { signal: r.i32()? },
            6 => Self::Arm(r.armed()?),
            7 => Self::Disarm {
                epoch: Epoch(r.u64()?),
                basis: match r.u8()? {
                    1 => Basis::InRecovery,
                    2 => Basis::Paused,
                    // A value from a newer agent is treated as unknown.
                    _ => Basis::Unknown,
                },
            },
            8 => Self::Fence,
            9 => Self::Keep(Kept {
                session: r.text()?,
                blob: r.bytes()?,
            }),
            10 => Self::Leave,
            11 => Self::Log(r.bytes()?),
            _ => return Err(Malformed),
        };
        Ok((id, request))
    }
}

impl Message {
    /// Writes the message with this id into `out`, replacing what was there.
    ///
    /// # Errors
    /// [`Malformed`] when it is longer than [`MAX_MESSAGE`].
    pub fn encode(&self, id: u32, out: &mut Vec<u8>) -> Result<(), Malformed> {
        let mut w = Writer(out);
        match self {
            Self::Hello(greeting) => {
                w.open(1, id);
                greeting.write(&mut w);
            }
            Self::Heartbeat => w.open(2, id),
            Self::Postmaster { pid } => {
                w.open(3, id);
                w.i32(*pid);
            }
            Self::Done => w.open(4, id),
            Self::Refused { why } => {
                w.open(5, id);
                w.bytes(why.as_bytes());
            }
            Self::Armed(armed) => {
                w.open(6, id);
                w.armed(*armed);
            }
            Self::Disarmed => w.open(7, id),
            Self::Exited { pid, status } => {
                w.open(8, id);
                w.i32(*pid);
                w.option(*status, Writer::i32);
            }
            Self::Orphans { count } => {
                w.open(9, id);
                w.u32(*count);
            }
            Self::Empty => w.open(10, id),
            Self::Fenced { took, count } => {
                w.open(11, id);
                w.duration(*took);
                w.u32(*count);
            }
            Self::Replaced => w.open(12, id),
            Self::Busy { pid } => {
                w.open(13, id);
                w.i32(*pid);
            }
        }
        if out.len() > MAX_MESSAGE {
            Err(Malformed)
        } else {
            Ok(())
        }
    }

    /// Reads a message and its id.
    ///
    /// # Errors
    /// [`Malformed`] if the bytes are not a valid message.
    pub fn decode(bytes: &[u8]) -> Result<(u32, Self), Malformed> {
        let mut r = Reader(bytes);
        let tag = r.u8()?;
        let id = r.u32()?;
        let message = match tag {
            1 => Self::Hello(Greeting::read(&mut r)?),
            2 => Self::Heartbeat,
            3 => Self::Postmaster { pid: r.i32()? },
            4 => Self::Done,
            5 => Self::Refused { why: r.text()? },
            6 => Self::Armed(r.armed()?),
            7 => Self::Disarmed,
            8 => Self::Exited {
                pid: r.i32()?,
                status: r.option(Reader::i32)?,
            },
            9 => Self::Orphans { count: r.u32()? },
            10 => Self::Empty,
            11 => Self::Fenced {
                took: r.duration()?,
                count: r.u32()?,
            },
            12 => Self::Replaced,
            13 => Self::Busy { pid: r.i32()? },
            _ => return Err(Malformed),
        };
        Ok((id, message))
    }
}

impl Greeting {
    /// The value of `fencing` in a message that lacks the field.
    fn implied_fencing(&self) -> Option<Duration> {
        self.fit.then_some(Duration::ZERO)
    }

    fn write(&self, w: &mut Writer<'_>) {
        w.u32(u32::from(self.version));
        w.i32(self.pid);
        w.bytes(self.session.as_bytes());
        w.option(self.postmaster, Writer::i32);
        w.flag(self.is_parent);
        w.option(self.armed, Writer::armed);
        w.flag(self.fit);
        w.duration(self.measured);
        w.bytes(self.method.as_bytes());
        w.option(self.kept.as_ref(), |w, kept| {
            w.bytes(kept.session.as_bytes());
            w.bytes(&kept.blob);
        });
        if self.release.is_some() || self.fencing != self.implied_fencing() {
            w.option(self.fencing, Writer::duration);
        }
        if let Some(release) = &self.release {
            w.bytes(release.as_bytes());
        }
    }

    fn read(r: &mut Reader<'_>) -> Result<Self, Malformed> {
        let mut greeting = Self {
            fencing: None,
            release: None,
            version: u16::try_from(r.u32()?).map_err(|_| Malformed)?,
            pid: r.i32()?,
            session: r.text()?,
            postmaster: r.option(Reader::i32)?,
            is_parent: r.flag()?,
            armed: r.option(Reader::armed)?,
            fit: r.flag()?,
            measured: r.duration()?,
            method: r.text()?,
            kept: r.option(|r| {
                Ok(Kept {
                    session: r.text()?,
                    blob: r.bytes()?,
                })
            })?,
        };
        greeting.fencing = match r.0.is_empty() {
            true => greeting.implied_fencing(),
            false => r.option(Reader::duration)?,
        };
        greeting.release = (!r.0.is_empty()).then(|| r.text()).transpose()?;
        Ok(greeting)
    }
}
