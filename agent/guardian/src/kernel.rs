//! Checks in advance that the kernel provides the system calls that the guardian process needs to
//! kill PostgreSQL.
#![expect(unsafe_code, reason = "system calls that have no safe wrapper")]

use nix::errno::Errno;
use nix::libc;
use rustix::process::{PidfdFlags, getpid, pidfd_open};
use std::os::fd::{AsRawFd, OwnedFd};

/// The kernel, or a seccomp filter, has refused a system call that is needed to kill PostgreSQL
/// when the leader lease expires.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "the system call {call} failed ({errno}): the guardian needs Linux 5.3 or later, and SystemCallFilter= of \
     the unit, or the seccomp profile of the container, must allow pidfd_open and pidfd_send_signal"
)]
pub struct Refused {
    call: &'static str,
    errno: Errno,
}

/// Opens a pidfd for this process.
pub(crate) fn own_pidfd() -> nix::Result<OwnedFd> {
    pidfd_open(getpid(), PidfdFlags::empty()).map_err(|err| Errno::from_raw(err.raw_os_error()))
}

/// Checks that the pidfd system calls work, with which the guardian tracks and kills processes.
///
/// # Errors
/// The first call that fails.
pub fn check_pidfd() -> Result<(), Refused> {
    let refused = |call| move |errno| Refused { call, errno };
    let fd = own_pidfd().map_err(refused("pidfd_open"))?;
    let no_info = std::ptr::null::<libc::siginfo_t>();
    // SAFETY: the descriptor is open, the information may be null, and signal 0 is not delivered.
    let sent = unsafe { libc::syscall(libc::SYS_pidfd_send_signal, fd.as_raw_fd(), 0, no_info, 0) };
    Errno::result(sent)
        .map(drop)
        .map_err(refused("pidfd_send_signal"))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Makes one system call fail with EPERM in the calling thread, as the seccomp filter of a systemd unit does.
    fn forbid(call: libc::c_long) {
        let step = |code: u32, jf: u8, k: u32| libc::sock_filter {
            code: u16::try_from(code).unwrap(),
            jt: 0,
            jf,
            k,
        };
        let refuse = libc::SECCOMP_RET_ERRNO | libc::EPERM.unsigned_abs();
        let mut steps = [
            step(libc::BPF_LD | libc::BPF_W | libc::BPF_ABS, 0, 0),
            step(libc::BPF_JMP | libc::BPF_JEQ, 1, call.try_into().unwrap()),
            step(libc::BPF_RET, 0, refuse),
            step(libc::BPF_RET, 0, libc::SECCOMP_RET_ALLOW),
        ];
        let program = libc::sock_fprog {
            len: 4,
            filter: steps.as_mut_ptr(),
        };
        nix::sys::prctl::set_no_new_privs().unwrap();
        let mode = libc::c_ulong::from(libc::SECCOMP_MODE_FILTER);
        // SAFETY: the program and its steps outlive the call, which copies them.
        let result = unsafe { libc::prctl(libc::PR_SET_SECCOMP, mode, &raw const program) };
        assert_eq!(result, 0);
    }

    #[test]
    fn a_filtered_system_call_is_reported_by_name_with_its_real_error() {
        assert_eq!(check_pidfd(), Ok(()));
        for (number, call) in [
            (libc::SYS_pidfd_open, "pidfd_open"),
            (libc::SYS_pidfd_send_signal, "pidfd_send_signal"),
        ] {
            let filtered = std::thread::spawn(move || {
                forbid(number);
                check_pidfd()
            });
            let errno = Errno::EPERM;
            assert_eq!(filtered.join().unwrap(), Err(Refused { call, errno }));
        }
    }
}
