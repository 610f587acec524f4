//! Catches SIGHUP until the HA loop handles it. By default the signal would terminate the process,
//! and configuration management sends it after each change of the file.
#![expect(unsafe_code, reason = "a signal handler")]

use nix::sys::signal::{SaFlags, SigAction, SigHandler, SigSet, Signal, sigaction};
use std::sync::atomic::{AtomicBool, Ordering};

static CAME: AtomicBool = AtomicBool::new(false);

extern "C" fn remember(_signal: i32) {
    CAME.store(true, Ordering::Relaxed);
}

/// Installs a handler that records SIGHUP. Child programs get the default action again.
pub fn catch() {
    let action = SigAction::new(
        SigHandler::Handler(remember),
        SaFlags::SA_RESTART,
        SigSet::empty(),
    );
    // SAFETY: the handler only stores into an atomic. It fails for an unknown signal only.
    let _ = unsafe { sigaction(Signal::SIGHUP, &action) };
}

/// Whether SIGHUP was received: the configuration that was read at the start may be out of date.
pub fn came() -> bool {
    CAME.load(Ordering::Relaxed)
}
