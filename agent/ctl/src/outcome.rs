//! The exit status. It is 1 if the command has returned an error, or has noted a failure and continued.
//!
//! A command that finds nothing to do has not failed. Worst case: a script under `set -e` stops after a refusal that
//! `patronictl` only prints.

use crate::error::CtlResult;
use std::process::ExitCode;
use std::sync::atomic::{AtomicBool, Ordering};

/// A process runs one command.
static HAS_FAILED: AtomicBool = AtomicBool::new(false);

/// Notes that a part of the request was not carried out. The caller prints why, and may continue with the other parts.
pub fn fail() {
    HAS_FAILED.store(true, Ordering::Relaxed);
}

/// The exit status of the command that has returned this result.
pub fn status(result: &CtlResult<()>) -> ExitCode {
    match result.is_err() || HAS_FAILED.load(Ordering::Relaxed) {
        true => ExitCode::FAILURE,
        false => ExitCode::SUCCESS,
    }
}
