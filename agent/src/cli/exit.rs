//! Exit codes. Service managers and scripts read these numbers, so they are an interface.

use std::process::ExitCode;

/// The exit status of the agent. The first three are the same as Patroni's.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Exit {
    /// Normal exit.
    Success,
    /// Could not start or continue; the reason is the last line of the log. Also: the configuration did not pass
    /// `--validate-config`.
    Failure,
    /// The command line is not understood.
    Usage,
    /// The bootstrap has failed, and `garden.bootstrap_exit_status` is on.
    BootstrapFailed,
    /// Normal exit, but the last log records could not be written.
    LogLost,
}

impl Exit {
    /// The numeric exit code.
    pub fn code(self) -> u8 {
        match self {
            Self::Success => 0,
            Self::Failure => 1,
            Self::Usage => 2,
            Self::BootstrapFailed => proto::core::decision::BOOTSTRAP_FAILED,
            Self::LogLost => 5,
        }
    }
}

impl From<Exit> for ExitCode {
    fn from(exit: Exit) -> Self {
        Self::from(exit.code())
    }
}
