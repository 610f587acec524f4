//! The agent's client for the guardian (the process that kills PostgreSQL when the lease expires).
//!
//! [`GuardianClient`] only writes messages to a socket and never blocks. The link thread reads the guardian's messages,
//! and starts a guardian if none runs. If the guardian dies, the link thread kills the remaining PostgreSQL processes
//! before it starts a new guardian.

mod link;
mod search;

use garden_guardian::{Args, canonical, socket_name, this_program};
use link::Link;
use nix::sys::socket::{MsgFlags, Shutdown, send, shutdown};
use proto::fence::wire::{Kept, Message, Request, Start};
use proto::ids::Epoch;
use proto::time::MonoTime;
use std::collections::HashMap;
use std::ffi::OsString;
use std::os::fd::{AsRawFd, OwnedFd};
use std::os::unix::ffi::OsStringExt;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;
use tokio::sync::{mpsc, oneshot};

pub use garden_guardian::GuardianError;
pub use proto::fence::wire::Greeting as Hello;
pub use proto::fence::{Armed, Basis};
pub use search::is_used_elsewhere;

/// The timeout for a response of the guardian, including the first one, which follows the self-test. Only a guardian
/// that hangs reaches it: a dead guardian's socket closes at once, and a slow guardian's response is still of use.
const ANSWER_LIMIT: Duration = Duration::from_secs(60);

/// Capacity of the event channel. It fills only if the HA loop hangs, and then the link thread
/// blocks.
const EVENTS_MAX: usize = 1024;

/// How to reach or start the guardian.
#[derive(Clone, Debug)]
pub struct AttachOptions {
    /// The guardian's executable, normally the agent's own.
    pub program: PathBuf,
    /// The guardian's log file; `None` uses the agent's log.
    pub log: Option<PathBuf>,
    /// The guardian's log settings ([`crate::log::for_guardian`]).
    pub log_form: Vec<u8>,
    /// The time allowed for killing all PostgreSQL processes, which the guardian process checks in
    /// its self-test.
    pub fence_bound: Duration,
    /// PostgreSQL runs in a PID namespace of its own. A guardian that is already running keeps its setting.
    pub namespace: bool,
}

impl Default for AttachOptions {
    fn default() -> Self {
        Self {
            program: this_program(),
            log: None,
            log_form: Vec::new(),
            fence_bound: Duration::from_millis(500),
            namespace: false,
        }
    }
}

/// An event from the guardian (the process that kills PostgreSQL when the lease expires).
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum GuardianEvent {
    /// The guardian has confirmed this deadline, at which it will kill PostgreSQL.
    Armed(Armed),
    /// The guardian has no deadline for killing PostgreSQL any more.
    Disarmed,
    /// The guardian process now supervises a postmaster that was started externally.
    PostmasterFound(i32),
    /// The postmaster has exited.
    PostmasterExited {
        /// Its pid.
        pid: i32,
        /// The wait(2) status; `None` when the guardian was not its parent.
        status: Option<i32>,
    },
    /// This many processes outlived the postmaster and are being killed.
    Orphans(u32),
    /// No process of the local PostgreSQL is left.
    Empty,
    /// Fencing is complete: all PostgreSQL processes are dead.
    Fenced {
        /// The time from the deadline, or the request, until the last process was dead.
        took: Duration,
        /// The number of killed processes; zero if PostgreSQL was stopped in time.
        count: u32,
    },
    /// The guardian refused a request that no caller waits for, such as setting or clearing the
    /// fencing deadline. A repeated refusal is reported once a second.
    Refused(String),
    /// The guardian process has not responded for a while: it is suspended or gets no CPU time.
    /// PostgreSQL is still killed at the fencing deadline.
    Silent,
    /// The guardian responds again.
    Back,
    /// The guardian has died, and its postmaster with it. The agent kills the remaining processes, reports `Empty`, and
    /// starts a new guardian.
    Lost,
    /// The agent has reconnected, to the same guardian process or to a new guardian.
    Attached(Hello),
    /// Another agent took the guardian over. This agent must exit, and must not touch PostgreSQL.
    Replaced,
}

/// The agent's handle to the guardian (the process that kills PostgreSQL when the lease expires).
/// All methods return at once, from any thread, except those that are `async`.
#[derive(Clone, Debug)]
pub struct GuardianClient(Arc<Shared>);

/// The state shared by the client handles and the thread that reads the guardian's messages.
#[derive(Debug)]
struct Shared {
    /// The absolute path of the data directory. Its links are not resolved, because they may change.
    data_dir: PathBuf,
    options: AttachOptions,
    next_id: AtomicU32,
    state: Mutex<State>,
}

/// The last known state of the guardian.
#[derive(Debug, Default)]
struct State {
    socket: Option<OwnedFd>,
    hello: Hello,
    /// The log settings, sent on each new connection.
    log_form: Vec<u8>,
    /// The guardian has responded recently.
    responsive: bool,
    /// The last fencing deadline that was sent with [`GuardianClient::extend`].
    extended: Option<Armed>,
    /// The request id of the last [`GuardianClient::fence`].
    fence_id: Option<u32>,
    /// When the guardian process confirmed the request to kill PostgreSQL. Cleared when no
    /// PostgreSQL process is left.
    killing_since: Option<MonoTime>,
    waiting: HashMap<u32, oneshot::Sender<Result<Message, GuardianError>>>,
}

impl Shared {
    fn lock(&self) -> MutexGuard<'_, State> {
        // Ignore poisoning: nothing panics while the lock is held, and the fields are always valid.
        self.state
            .lock()
            .unwrap_or_else(std::sync::PoisonError::into_inner)
    }

    fn send(&self, state: &State, id: u32, request: &Request) -> Result<(), GuardianError> {
        let socket = state.socket.as_ref().ok_or(GuardianError::Lost)?;
        let mut bytes = Vec::new();
        request
            .encode(id, &mut bytes)
            .map_err(|_| GuardianError::Undelivered)?;
        let flags = MsgFlags::MSG_DONTWAIT | MsgFlags::MSG_NOSIGNAL;
        match send(socket.as_raw_fd(), &bytes, flags) {
            Ok(_) => Ok(()),
            Err(nix::Error::EPIPE | nix::Error::ECONNRESET | nix::Error::ENOTCONN) => {
                Err(GuardianError::Lost)
            }
            Err(_) => Err(GuardianError::Undelivered),
        }
    }
}

impl Drop for Shared {
    fn drop(&mut self) {
        // Wakes the link thread, which polls a duplicate of the socket, so that the thread exits.
        if let Some(socket) = self.lock().socket.take() {
            let _ = shutdown(socket.as_raw_fd(), Shutdown::Both);
        }
    }
}

impl GuardianClient {
    /// Connects to the guardian of this data directory, and starts one when there is none. Waits
    /// for its first response, at most a minute.
    ///
    /// # Errors
    /// [`GuardianError::Busy`] when another running agent manages this data directory; other errors
    /// when no guardian can be started.
    pub fn attach(
        data_dir: &Path,
        options: AttachOptions,
    ) -> Result<(Self, mpsc::Receiver<GuardianEvent>, Hello), GuardianError> {
        let shared = Arc::new(Shared {
            data_dir: std::path::absolute(data_dir).unwrap_or_else(|_| data_dir.into()),
            next_id: AtomicU32::new(1),
            state: Mutex::new(State {
                log_form: options.log_form.clone(),
                ..State::default()
            }),
            options,
        });
        let (events, receiver) = mpsc::channel(EVENTS_MAX);
        let (link, hello) = Link::open(&shared, events)?;
        link.run_on_thread()?;
        Ok((Self(shared), receiver, hello))
    }

    /// The guardian's state as of its last message: its identity, self-test result, postmaster and deadline.
    pub fn hello(&self) -> Hello {
        self.0.lock().hello.clone()
    }

    /// The guardian's release, for display.
    pub fn release(&self) -> String {
        let release = self.0.lock().hello.release.clone();
        release.unwrap_or_else(|| garden_report::rest::member::UNKNOWN_GUARDIAN.into())
    }

    /// Whether the guardian is connected and has responded recently.
    pub fn is_alive(&self) -> bool {
        let state = self.0.lock();
        state.socket.is_some() && state.responsive
    }

    /// The pid of the guarded postmaster.
    pub fn postmaster(&self) -> Option<i32> {
        self.0.lock().hello.postmaster
    }

    /// The deadline for killing PostgreSQL that the guardian has confirmed.
    pub fn armed(&self) -> Option<Armed> {
        self.0.lock().hello.armed
    }

    /// Starts the postmaster and returns its pid. `command` begins with an absolute path; `env` is
    /// the whole environment; stdout and stderr are appended to `log`, or else inherited from the
    /// guardian process. A program that cannot be executed is reported as
    /// [`GuardianEvent::PostmasterExited`] with status 127. A start that is `bounded` is allowed
    /// only while a fencing deadline is set ([`proto::fence::FenceClock::may_start`]).
    ///
    /// # Errors
    /// Refused while a postmaster is running, during fencing, or after the deadline.
    pub async fn start_postmaster(
        &self,
        command: Vec<OsString>,
        env: Vec<(OsString, OsString)>,
        log: Option<PathBuf>,
        bounded: bool,
    ) -> Result<i32, GuardianError> {
        let start = Start {
            argv: command.into_iter().map(OsString::into_vec).collect(),
            env: env
                .into_iter()
                .map(|(k, v)| (k.into_vec(), v.into_vec()))
                .collect(),
            cwd: Vec::new(),
            log: log
                .map(|path| garden_guardian::path_bytes(&path))
                .unwrap_or_default(),
            bounded,
        };
        self.postmaster_from(Request::Start(start)).await
    }

    /// Makes the guardian adopt a postmaster that was started externally.
    ///
    /// # Errors
    /// Refused when that process is not a server in this data directory, or the guardian already
    /// supervises another postmaster.
    pub async fn adopt(&self, pid: i32) -> Result<i32, GuardianError> {
        self.postmaster_from(Request::Adopt { pid }).await
    }

    async fn postmaster_from(&self, request: Request) -> Result<i32, GuardianError> {
        match self.ask(&request).await? {
            Message::Postmaster { pid } => Ok(pid),
            Message::Refused { why } => Err(GuardianError::Refused(why)),
            _ => Err(GuardianError::Undelivered),
        }
    }

    /// Sends a signal to the postmaster.
    ///
    /// # Errors
    /// Refused if there is no postmaster.
    pub fn signal(&self, signal: nix::sys::signal::Signal) -> Result<(), GuardianError> {
        if self.postmaster().is_none() {
            return Err(GuardianError::Refused(String::from(
                "there is no postmaster",
            )));
        }
        self.tell(&Request::Signal {
            signal: signal as i32,
        })
    }

    /// Sets the deadline at which the guardian kills PostgreSQL. [`GuardianEvent::Armed`] confirms it.
    ///
    /// # Errors
    /// The request could not be sent. The previous deadline stays in force.
    pub fn arm(&self, epoch: Epoch, deadline: MonoTime) -> Result<(), GuardianError> {
        self.tell(&Request::Arm(Armed { epoch, deadline }))
    }

    /// Moves an existing deadline for killing PostgreSQL. Unlike after [`Self::arm`], no event
    /// follows; only [`Self::armed`] shows the confirmation.
    ///
    /// # Errors
    /// As [`Self::arm`].
    pub fn extend(&self, epoch: Epoch, deadline: MonoTime) -> Result<(), GuardianError> {
        self.0.lock().extended = Some(Armed { epoch, deadline });
        self.arm(epoch, deadline)
    }

    /// Clears the deadline for killing PostgreSQL. The guardian process refuses this while a
    /// postmaster is running. See [`Self::disarm_because`].
    ///
    /// # Errors
    /// The request could not be sent. The previous deadline stays in force.
    pub fn disarm(&self, epoch: Epoch) -> Result<(), GuardianError> {
        self.disarm_because(epoch, Basis::Unknown)
    }

    /// Clears the deadline for killing PostgreSQL, because the agent asserts that PostgreSQL cannot
    /// be writable or that the cluster is paused. [`GuardianEvent::Disarmed`] confirms it.
    ///
    /// # Errors
    /// The request could not be sent. The previous deadline stays in force.
    pub fn disarm_because(&self, epoch: Epoch, basis: Basis) -> Result<(), GuardianError> {
        self.tell(&Request::Disarm { epoch, basis })
    }

    /// Kills all PostgreSQL processes now. [`GuardianEvent::Fenced`] reports completion.
    ///
    /// # Errors
    /// The request could not be sent.
    pub fn fence(&self) -> Result<(), GuardianError> {
        let id = self.0.next_id.fetch_add(1, Ordering::Relaxed);
        let mut state = self.0.lock();
        state.fence_id = Some(id);
        self.0.send(&state, id, &Request::Fence)
    }

    /// When the guardian process confirmed the request to kill PostgreSQL ([`Self::fence`]). `None`
    /// before the confirmation, and after all processes have exited.
    pub fn killing_since(&self) -> Option<MonoTime> {
        self.0.lock().killing_since
    }

    /// Stores data in the guardian process, where it survives a restart of the agent
    /// ([`Hello::kept`]).
    ///
    /// # Errors
    /// The request could not be sent.
    pub fn keep(&self, session: String, blob: Vec<u8>) -> Result<(), GuardianError> {
        self.tell(&Request::Keep(Kept { session, blob }))
    }

    /// Changes the log settings of this guardian and of any later guardian.
    ///
    /// # Errors
    /// The request could not be sent. The previous settings stay in force.
    pub fn log_as(&self, form: Vec<u8>) -> Result<(), GuardianError> {
        let mut state = self.0.lock();
        state.log_form = form;
        self.0
            .send(&state, 0, &Request::Log(state.log_form.clone()))
    }

    /// Allows the guardian to exit as soon as PostgreSQL has stopped, without waiting for another agent.
    ///
    /// # Errors
    /// The request could not be sent.
    pub fn leave(&self) -> Result<(), GuardianError> {
        self.tell(&Request::Leave)
    }

    fn tell(&self, request: &Request) -> Result<(), GuardianError> {
        let id = self.0.next_id.fetch_add(1, Ordering::Relaxed);
        let state = self.0.lock();
        self.0.send(&state, id, request)
    }

    async fn ask(&self, request: &Request) -> Result<Message, GuardianError> {
        let id = self.0.next_id.fetch_add(1, Ordering::Relaxed);
        let (sender, answer) = oneshot::channel();
        {
            let mut state = self.0.lock();
            self.0.send(&state, id, request)?;
            state.waiting.insert(id, sender);
        }
        match tokio::time::timeout(ANSWER_LIMIT, answer).await {
            Ok(Ok(result)) => result,
            Ok(Err(_)) => Err(GuardianError::Lost),
            Err(_) => {
                self.0.lock().waiting.remove(&id);
                Err(GuardianError::Silent {
                    data_dir: self.0.data_dir.clone(),
                    limit: ANSWER_LIMIT,
                })
            }
        }
    }
}

/// The command line of a guardian with these options.
fn words(shared: &Shared, socket: &str) -> Vec<OsString> {
    // After a downgrade the program may not know `--socket`, so the option is passed only if the path does not imply it.
    let is_implied =
        canonical(&shared.data_dir) == shared.data_dir && socket_name(&shared.data_dir) == socket;
    let args = Args {
        data_dir: shared.data_dir.clone(),
        socket: (!is_implied).then(|| socket.to_owned()),
        log: shared.options.log.clone(),
        fence_ms: u64::try_from(shared.options.fence_bound.as_millis()).unwrap_or(500),
        namespace: shared.options.namespace,
    };
    args.to_words()
}
