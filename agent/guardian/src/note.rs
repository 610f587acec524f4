//! The guardian's log. Its lines have the agent's format, and logging never blocks.
//!
//! ```text
//! note! ─▶ socket ─▶ the writer, a child: waits for the disk or the pipe ─▶ where the agent's lines go
//!            │ full: the line is lost
//! ```
//!
//! The calling program supplies the formatter ([`Printer`]). The log settings arrive in a message
//! from the agent, because the guardian process keeps running across restarts and upgrades of the
//! agent.
#![expect(unsafe_code, reason = "fork")]

use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use nix::sys::socket::{AddressFamily, MsgFlags, SockFlag, SockType, recv, send, socketpair};
use nix::unistd::{ForkResult, fork};
use proto::fence::wire::MAX_MESSAGE;
use std::fmt::Arguments;
use std::fs::{File, OpenOptions};
use std::io::Write;
use std::os::fd::{AsFd, AsRawFd, IntoRawFd, OwnedFd, RawFd};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicI32, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

/// The socket to the log writer process; -1 while there is no writer.
static WRITER: AtomicI32 = AtomicI32::new(-1);

static PRINTER: Mutex<Option<Box<dyn Printer>>> = Mutex::new(None);

/// The maximum size of a log line in bytes. Longer lines are truncated.
const LINE_MAX: usize = 1024;

/// Size of the header before the text of a line: message type, level, pid and time.
const HEAD: usize = 1 + 1 + 4 + 8;

/// The types of messages to the writer.
const LINE: u8 = 0;
const SETTINGS: u8 = 1;

/// The longest time for which the log writer delays the first lines while it waits for the log
/// settings. The agent sends those settings when it connects.
const PATIENCE: Duration = Duration::from_secs(1);

/// A log line before formatting.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Line {
    /// Microseconds since 1970.
    pub at: u64,
    /// The log level as in Python: 20 (INFO), 30 (WARNING) or 40 (ERROR).
    pub level: u8,
    /// The pid of the process that logs the line.
    pub process: u32,
    /// The message.
    pub text: String,
}

/// Formats log lines.
pub trait Printer: Send {
    /// Applies the settings that the agent has sent ([`proto::fence::wire::Request::Log`]).
    fn configure(&mut self, settings: &[u8]);
    /// The formatted line without a newline; `None` if its level is filtered out.
    fn form(&self, line: &Line) -> Option<String>;
    /// The agent's log file, if it has one.
    fn file(&self) -> Option<PathBuf>;
}

/// Writes a line: `note!("INFO", "format", …)`.
macro_rules! note {
    ($level:literal, $($arg:tt)*) => {
        $crate::note::line($level, format_args!($($arg)*))
    };
}
pub(crate) use note;

pub use proto::causes::chain;

/// Sets the formatter for log lines.
pub fn print_with(printer: Box<dyn Printer>) {
    *lock() = Some(printer);
}

fn lock() -> MutexGuard<'static, Option<Box<dyn Printer>>> {
    PRINTER.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Logs one line, or drops it if writing would block. Allocates no memory if the log writer process was started.
pub fn line(level: &str, text: Arguments<'_>) {
    let mut buffer = [0u8; LINE_MAX];
    let (head, mut rest) = buffer.split_at_mut(HEAD);
    let number = match level {
        "ERROR" => 40,
        "WARNING" => 30,
        _ => 20,
    };
    let since = SystemTime::now().duration_since(UNIX_EPOCH);
    let micros = u64::try_from(since.unwrap_or_default().as_micros()).unwrap_or(0);
    let parts: [&[u8]; 3] = [
        &[LINE, number],
        &std::process::id().to_le_bytes(),
        &micros.to_le_bytes(),
    ];
    for (slot, byte) in head.iter_mut().zip(parts.iter().copied().flatten()) {
        *slot = *byte;
    }
    let _ = write!(rest, "guardian: {text}");
    let end = LINE_MAX - rest.len();
    let message = buffer.get(..end).unwrap_or_default();
    if WRITER.load(Ordering::Relaxed) >= 0 {
        tell(message);
    } else if is_ready(
        std::io::stderr().as_fd(),
        PollFlags::POLLOUT,
        Duration::ZERO,
    ) {
        print(message, None);
    }
}

/// Passes the agent's log settings to the writer.
pub fn configure(settings: &[u8]) {
    tell(&[&[SETTINGS][..], settings].concat());
}

/// Sends a message to the writer, or drops it if the socket is full.
fn tell(message: &[u8]) {
    let flags = MsgFlags::MSG_DONTWAIT | MsgFlags::MSG_NOSIGNAL;
    let _ = send(WRITER.load(Ordering::Relaxed), message, flags);
}

/// Whether a descriptor is ready within this time.
fn is_ready(fd: impl AsFd, wanted: PollFlags, limit: Duration) -> bool {
    let mut fds = [PollFd::new(fd.as_fd(), wanted)];
    let limit = PollTimeout::try_from(limit).unwrap_or(PollTimeout::ZERO);
    poll(&mut fds, limit).is_ok_and(|n| n > 0)
        && fds[0]
            .revents()
            .is_some_and(|events| events.contains(wanted))
}

/// Starts the writer process and returns its pid. Lines go to `log`, else to the agent's log file or the standard error
/// stream.
///
/// # Errors
/// Those of open(2), socketpair(2) and fork(2).
pub fn start_writer(log: Option<&Path>) -> nix::Result<i32> {
    let system =
        |error: std::io::Error| nix::Error::from_raw(error.raw_os_error().unwrap_or_default());
    let mut options = OpenOptions::new();
    options.append(true).create(true).mode(0o600);
    let log = log
        .map(|path| options.open(path))
        .transpose()
        .map_err(system)?;
    let flags = SockFlag::SOCK_CLOEXEC;
    let (reader, writer) = socketpair(AddressFamily::Unix, SockType::SeqPacket, None, flags)?;
    // SAFETY: this process has one thread, and the child only reads and writes.
    match unsafe { fork() }? {
        ForkResult::Child => {
            drop(writer);
            work(&reader, log.as_ref())
        }
        ForkResult::Parent { child } => {
            let before = WRITER.swap(writer.into_raw_fd(), Ordering::Relaxed);
            if before >= 0 {
                let _ = nix::unistd::close(before);
            }
            Ok(child.as_raw())
        }
    }
}

/// The writer process, which runs until the guardian exits.
fn work(from: &OwnedFd, log: Option<&File>) -> ! {
    let _ = nix::unistd::setsid();
    let keep: Vec<RawFd> = [Some(from.as_raw_fd()), log.map(AsRawFd::as_raw_fd)]
        .into_iter()
        .flatten()
        .collect();
    super::spawn::close_others(&keep);
    let mut buffer = vec![0; MAX_MESSAGE];
    let until = crate::clock::now() + PATIENCE;
    let mut early: Option<Vec<Vec<u8>>> = Some(Vec::new());
    loop {
        let left = crate::clock::now().until(until);
        if early.is_some() && !is_ready(from, PollFlags::POLLIN, left) {
            early
                .take()
                .into_iter()
                .flatten()
                .for_each(|line| print(&line, log));
        }
        let message = match recv(from.as_raw_fd(), &mut buffer, MsgFlags::empty()) {
            Err(nix::Error::EINTR) => continue,
            Ok(0) | Err(_) => break,
            Ok(n) => buffer.get(..n).unwrap_or_default(),
        };
        match (message.split_first(), &mut early) {
            (Some((&SETTINGS, settings)), _) => {
                if let Some(printer) = lock().as_mut() {
                    printer.configure(settings);
                }
                early
                    .take()
                    .into_iter()
                    .flatten()
                    .for_each(|line| print(&line, log));
            }
            (_, Some(early)) => early.push(message.to_vec()),
            (_, None) => print(message, log),
        }
    }
    early
        .into_iter()
        .flatten()
        .for_each(|line| print(&line, log));
    super::spawn::exit_now(0)
}

/// Writes a line to `log` if given, or else to the agent's log.
fn print(message: &[u8], log: Option<&File>) {
    let (Some(line), printer) = (Line::read(message), lock()) else {
        return;
    };
    let Some(printer) = printer.as_ref() else {
        return;
    };
    let Some(mut text) = printer.form(&line) else {
        return;
    };
    text.push('\n');
    // Opened for each line, because the agent rotates the file.
    let agents = printer.file().filter(|_| log.is_none());
    let agents = agents.and_then(|path| OpenOptions::new().append(true).open(path).ok());
    let written = match (log, agents.as_ref()) {
        (Some(mut file), _) | (None, Some(mut file)) => file.write_all(text.as_bytes()),
        (None, None) => std::io::stderr().write_all(text.as_bytes()),
    };
    // A failure to write the log cannot be reported.
    drop(written);
}

impl Line {
    fn read(message: &[u8]) -> Option<Self> {
        let (head, text) = message.split_at_checked(HEAD)?;
        let (kind, rest) = head.split_at_checked(2)?;
        let (process, at) = rest.split_first_chunk::<4>()?;
        Some(Self {
            at: u64::from_le_bytes(at.try_into().ok()?),
            level: *kind.get(1)?,
            process: u32::from_le_bytes(*process),
            text: String::from_utf8_lossy(text).into_owned(),
        })
    }
}
