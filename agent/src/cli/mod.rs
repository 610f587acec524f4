//! `garden-agent` and `gardenctl` are one program, which selects its mode from the name that it is called by. Each file
//! works alone when it is copied, and packages install one file with two names.

pub mod args;
pub mod check;
pub mod clone;
pub mod describe;
pub mod exit;
pub mod recover;
pub mod run;
pub mod survey;

use std::ffi::OsStr;
use std::path::Path;
use std::process::ExitCode;

/// Runs the agent or the control tool.
pub fn main() -> ExitCode {
    let called = std::env::args_os().next().unwrap_or_default();
    if is_control_tool(&called) {
        garden_ctl::main(crate::log::init)
    } else {
        run::main(std::env::args_os())
    }
}

/// Whether this program name selects the control tool: `gardenctl`, `patronictl`, or a variant such as `gardenctl-0.1`
/// or `pgctl`.
fn is_control_tool(called: &OsStr) -> bool {
    let name = Path::new(called).file_name().unwrap_or_default();
    name.to_string_lossy().contains("ctl")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_name_says_which_program_it_is() {
        for name in ["gardenctl", "/usr/bin/patronictl", "./gardenctl-0.1"] {
            assert!(is_control_tool(OsStr::new(name)), "{name}");
        }
        for name in ["garden-agent", "/srv/gardenctl/garden-agent", "patroni", ""] {
            assert!(!is_control_tool(OsStr::new(name)), "{name}");
        }
    }
}
