//! The guardian: a small process, the parent of the postmaster, that kills PostgreSQL when the leader lease expires.
//!
//! ```text
//! agent ──socket──▶ guardian ──▶ postmaster ──▶ backends …
//!  (may die, hang,    │  ▲  │
//!   be upgraded)      │  │  └─ kernel timer: SIGKILL to itself if it stalls;
//!                     │  │     the parent-death signal takes the postmaster along
//!                     │  └─ witness: sees the guardian die, kills what is left
//!                     └─ at the deadline: kills every process of the cluster, until none is left
//! ```
//!
//! The agent sends the guardian a new deadline after each lease renewal. If the deadline passes because the agent was
//! killed, stalled or partitioned, the guardian kills PostgreSQL before another member can become leader (S2). This is
//! called fencing. The guardian outlives the agent and passes its state to the next agent.
//!
//! The guardian is not a cluster manager: it uses neither etcd nor SQL, and does not decide which member leads. The
//! crate is internal to garden-agent, runs as `garden-agent guardian`, and has no stable Rust interface.
//!
//! The guardian has one thread and no async runtime. Killing PostgreSQL neither accesses a disk nor
//! allocates memory. The rules for deadlines are in [`proto::fence::FenceClock`] and must not be
//! duplicated here.
//!
//! Reading order: [`serve`] (the loop), [`fence`] and [`proc`] (killing processes), [`spawn`] and [`namespace`]
//! (starting and adopting), [`timer`], [`witness`], [`selftest`], [`note`]; [`supervise`] is a container's first
//! process. The client is in the crate `garden-agent`, because it needs an async runtime.

pub mod clock;
pub mod directory;
pub mod fence;
pub mod kernel;
pub mod namespace;
pub mod note;
pub mod proc;
pub mod selftest;
pub mod serve;
pub mod spawn;
pub mod supervise;
pub mod timer;
pub mod witness;

pub use proto::fence::{Armed, Basis};

use clap::Parser;
use proto::time::human;
use std::ffi::OsString;
use std::os::unix::ffi::{OsStrExt, OsStringExt};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// Why starting the guardian (the process that kills PostgreSQL when the lease expires), or a
/// request to it, failed.
#[derive(Debug, thiserror::Error)]
pub enum GuardianError {
    /// The program could not be started.
    #[error("start the guardian {program}")]
    Spawn {
        /// The path of the program.
        program: PathBuf,
        /// The underlying error.
        source: std::io::Error,
    },
    /// The guardian did not respond in time.
    #[error("guardian of {data_dir} did not answer within {}", human(*.limit))]
    Silent {
        /// The data directory of the PostgreSQL that the guardian process supervises.
        data_dir: PathBuf,
        /// The timeout.
        limit: Duration,
    },
    /// Another running agent is connected to the guardian of this data directory.
    #[error("data directory is managed by another agent, process {pid}")]
    Busy {
        /// The pid of the other agent.
        pid: i32,
    },
    /// The process that listens on the guardian's socket belongs to another operating system user.
    #[error("the guardian's socket belongs to another user ({uid})")]
    Impostor {
        /// The uid of the process that listens on the socket.
        uid: u32,
    },
    /// The agent is not connected to the guardian right now.
    #[error("not connected to the guardian")]
    Lost,
    /// The socket's buffer is full or the message is too long.
    #[error("could not send a message to the guardian")]
    Undelivered,
    /// The guardian refused the request.
    #[error("guardian refused: {0}")]
    Refused(String),
    /// A system call failed.
    #[error("guardian: {0}")]
    System(&'static str, #[source] nix::Error),
}

/// Command line of `garden-agent guardian`; the other form is `--supervise` followed by the agent's arguments.
#[derive(Clone, Debug, clap::Parser)]
#[command(name = "garden-agent guardian")]
struct CommandLine {
    #[command(flatten)]
    args: Args,
}

/// The guardian's command-line arguments.
#[derive(Clone, Debug, clap::Args)]
pub struct Args {
    /// Data directory of the PostgreSQL to guard.
    #[arg(long)]
    pub data_dir: PathBuf,
    /// Name of the abstract socket on which the guardian listens, instead of one that is derived from the directory.
    #[arg(long)]
    pub socket: Option<String>,
    /// File for the guardian's own messages instead of the standard error stream.
    #[arg(long)]
    pub log: Option<PathBuf>,
    /// How long after the deadline the last process may still run, in milliseconds.
    #[arg(long, default_value_t = 500)]
    pub fence_ms: u64,
    /// Run PostgreSQL in a PID namespace of its own: the kernel alone then kills PostgreSQL when the guardian dies,
    /// even if all other processes are suspended.
    #[arg(long)]
    pub namespace: bool,
}

impl Args {
    /// The command line that parses to these arguments, beginning with `guardian`.
    pub fn to_words(&self) -> Vec<OsString> {
        let mut words = vec![
            OsString::from("guardian"),
            "--data-dir".into(),
            self.data_dir.clone().into(),
        ];
        words.extend(["--fence-ms".into(), self.fence_ms.to_string().into()]);
        if let Some(socket) = &self.socket {
            words.extend(["--socket".into(), socket.into()]);
        }
        if self.namespace {
            words.push("--namespace".into());
        }
        if let Some(log) = &self.log {
            words.extend(["--log".into(), log.clone().into()]);
        }
        words
    }
}

/// Runs `garden-agent guardian` with the arguments `words`. After `--supervise`, acts as a container's init process
/// that runs `garden-agent` with the remaining arguments. `printer` formats the log lines. Returns the exit status.
pub fn main(words: &[OsString], printer: Box<dyn note::Printer>) -> u8 {
    note::print_with(printer);
    let name = OsString::from("garden-agent guardian");
    if let Some((first, rest)) = words.split_first()
        && first == "--supervise"
    {
        return supervise::run(rest);
    }
    match CommandLine::try_parse_from(std::iter::once(&name).chain(words)) {
        Ok(CommandLine { args }) => run(&args),
        Err(error) => {
            // Prints the help or the usage error. A failure to print cannot be reported.
            let _ = error.print();
            u8::try_from(error.exit_code()).unwrap_or(2)
        }
    }
}

/// Runs the guardian process until neither PostgreSQL nor an agent needs it. Returns the exit
/// status.
pub fn run(args: &Args) -> u8 {
    match serve::Guardian::start(args) {
        Ok(mut guardian) => guardian.run(),
        Err(error) => {
            note::note!("ERROR", "{}", crate::note::chain(&error));
            1
        }
    }
}

/// The path of this program. After an upgrade has replaced the file, the path of the new file, if it exists.
pub fn this_program() -> PathBuf {
    let found = std::env::current_exe().ok().and_then(|path| {
        let bytes = path.as_os_str().as_bytes();
        let name = bytes.strip_suffix(b" (deleted)").unwrap_or(bytes);
        Some(PathBuf::from(OsString::from_vec(name.to_vec()))).filter(|path| path.exists())
    });
    found.unwrap_or_else(|| PathBuf::from("/proc/self/exe"))
}

/// The `argv[0]` that makes this program run as the agent, whatever its file is called.
pub fn called(program: &Path) -> PathBuf {
    program.with_file_name("garden-agent")
}

/// The canonical path of the data directory, which need not exist yet. Symbolic links are resolved in the part that
/// exists.
pub fn canonical(data_dir: &Path) -> PathBuf {
    let absolute = std::path::absolute(data_dir).unwrap_or_else(|_| data_dir.to_path_buf());
    for ancestor in absolute.ancestors() {
        if let Ok(found) = ancestor.canonicalize() {
            return match absolute.strip_prefix(ancestor) {
                Ok(rest) if !rest.as_os_str().is_empty() => found.join(rest),
                _ => found,
            };
        }
    }
    absolute
}

/// The usual name of the abstract Unix socket on which the guardian of this canonical path listens. Two volumes can
/// have the same path and device, so the name does not prove which directory a guardian serves.
pub fn socket_name(data_dir: &Path) -> String {
    let uid = nix::unistd::geteuid();
    let mut above = data_dir.ancestors().skip(1);
    let device = above.find_map(|directory| directory.metadata().ok());
    let device = device.map_or(0, |found| found.dev());
    let mut hash = Fnv::default();
    hash.write(data_dir.as_os_str().as_bytes());
    hash.write(&device.to_ne_bytes());
    format!("garden-guardian-{uid}-{:016x}", hash.0)
}

/// The FNV-1a hash for the socket name. It is the same in every build, so that an upgraded agent
/// finds the guardian process that is still running the old version.
struct Fnv(u64);

impl Default for Fnv {
    fn default() -> Self {
        Self(0xcbf2_9ce4_8422_2325)
    }
}

impl Fnv {
    fn write(&mut self, bytes: &[u8]) {
        for byte in bytes {
            self.0 = (self.0 ^ u64::from(*byte)).wrapping_mul(0x0000_0100_0000_01b3);
        }
    }
}

/// A path as it is encoded in messages between agent and guardian.
pub fn path_bytes(path: &Path) -> Vec<u8> {
    path.as_os_str().to_os_string().into_vec()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn arguments_survive_a_round_trip_through_the_command_line() {
        let args = Args {
            data_dir: "/var/lib/x y".into(),
            socket: Some("name".into()),
            log: Some("/log".into()),
            fence_ms: 300,
            namespace: true,
        };
        let words = args.to_words();
        let back = CommandLine::try_parse_from(&words).unwrap().args;
        assert_eq!(back.to_words(), words);
        assert!(CommandLine::try_parse_from(["guardian"]).is_err());
    }

    #[test]
    fn the_socket_name_does_not_change_when_the_data_directory_is_created() {
        let scratch = tempfile::tempdir().expect("a directory");
        let base = scratch.path();
        let data_dir = base.join("15/main");
        let name = || socket_name(&data_dir);
        let before = name();
        std::fs::create_dir_all(&data_dir).unwrap();
        assert_eq!(name(), before);
    }

    #[test]
    fn the_canonical_path_resolves_links_even_for_a_missing_directory() {
        let scratch = tempfile::tempdir().expect("a directory");
        let base = scratch.path();
        std::fs::create_dir_all(base.join("real")).unwrap();
        std::os::unix::fs::symlink(base.join("real"), base.join("link")).unwrap();
        let real = base.join("real").canonicalize().unwrap();
        assert_eq!(canonical(&base.join("link")), real);
        assert_eq!(canonical(&base.join("link/data")), real.join("data"));
        assert_eq!(canonical(&base.join("real/./data")), real.join("data"));
        let name = |path: &str| socket_name(Path::new(path));
        assert_eq!(name("/x/a"), name("/x/a"));
        assert_ne!(name("/x/a"), name("/x/b"));
    }
}
