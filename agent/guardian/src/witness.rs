//! The witness: a helper process that kills PostgreSQL if the guardian, which is the parent of
//! both, dies.
//!
//! The parent-death signal kills only the postmaster; busy backends survive and can still commit.
//! The witness kills those backends. So all of PostgreSQL dies when the kernel timer kills a
//! stalled guardian, or when guardian and agent are killed together.
#![expect(
    unsafe_code,
    reason = "fork, and one page shared between two processes"
)]

use super::{fence, kernel, spawn};
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use nix::sys::mman::{MapFlags, ProtFlags, mmap_anonymous};
use nix::sys::signal::{Signal, kill};
use nix::unistd::{ForkResult, Pid, fork};
use std::num::NonZeroUsize;
use std::os::fd::{AsFd, AsRawFd};
use std::ptr::NonNull;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

/// How long one round of killing processes may take before the next begins.
const SWEEP_LIMIT: Duration = Duration::from_secs(5);

/// What the helper process (the witness) must kill if PostgreSQL's supervisor (the guardian) dies.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u32)]
pub enum Duty {
    /// Nothing: no server runs, or the server was started externally and has no lease deadline.
    Nothing = 0,
    /// Every process of the local PostgreSQL instance.
    Everything = 1,
}

/// The guardian's handle of the witness, the child process that kills PostgreSQL if the guardian dies.
#[derive(Debug)]
pub struct Witness {
    pid: Pid,
    duty: &'static AtomicU32,
}

impl Witness {
    /// Starts the witness, the helper process that kills PostgreSQL if this process dies. The
    /// witness closes the descriptors that it inherits, so it does not keep our sockets open.
    ///
    /// # Errors
    /// Those of mmap(2), pidfd_open(2) and fork(2).
    pub fn start(data_dir: &[u8]) -> nix::Result<Self> {
        let size = NonZeroUsize::MIN.saturating_add(4095);
        let access = ProtFlags::PROT_READ | ProtFlags::PROT_WRITE;
        // SAFETY: a fresh anonymous mapping, which nothing else refers to.
        let page = unsafe { mmap_anonymous(None, size, access, MapFlags::MAP_SHARED)? };
        // SAFETY: the page is zeroed, aligned, large enough for the number, and never unmapped.
        let duty: &'static AtomicU32 = unsafe { NonNull::cast::<AtomicU32>(page).as_ref() };
        let guardian = kernel::own_pidfd()?;
        // SAFETY: this process has one thread, and the child never returns to the caller.
        match unsafe { fork() }? {
            ForkResult::Child => watch(&guardian, data_dir, duty),
            ForkResult::Parent { child } => Ok(Self { pid: child, duty }),
        }
    }

    /// The pid of the helper process.
    pub fn pid(&self) -> i32 {
        self.pid.as_raw()
    }

    /// Sets what the helper process kills if this process dies. Set `Everything` before there is a
    /// server to kill, and `Nothing` only after that need has ended.
    pub fn set(&self, duty: Duty) {
        self.duty.store(duty as u32, Ordering::SeqCst);
    }

    /// Stops the helper process before this process exits normally.
    pub fn dismiss(&self) {
        self.set(Duty::Nothing);
        let _ = kill(self.pid, Signal::SIGKILL);
    }
}

/// The helper process (the witness): waits until its parent, the guardian, dies, and then kills
/// PostgreSQL if `duty` requires it.
fn watch(guardian: &impl AsFd, data_dir: &[u8], duty: &AtomicU32) -> ! {
    let _ = nix::unistd::setsid();
    spawn::close_others(&[guardian.as_fd().as_raw_fd()]);
    let mut fds = [PollFd::new(guardian.as_fd(), PollFlags::POLLIN)];
    while !matches!(poll(&mut fds, PollTimeout::NONE), Ok(n) if n > 0) {}
    if duty.load(Ordering::SeqCst) == Duty::Everything as u32 {
        let scope = fence::Scope {
            data_dir: Some(data_dir),
            ..fence::Scope::default()
        };
        while fence::sweep(&scope, SWEEP_LIMIT).is_none() {}
    }
    spawn::exit_now(0)
}
