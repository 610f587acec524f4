//! Interaction with the operator: output, prompts and timestamps.

use super::moment::{self, Unclear};
use crate::error::{CtlError, CtlResult, says};
use garden_report::rest::stamp::Stamp;
use garden_report::text::printable;
use jiff::ZonedDateTime;
use jiff::tz::TimeZone;
use std::io::{self, BufRead, IsTerminal, Write};
use std::os::fd::AsFd;

/// Prompts until the operator enters a value. Empty input selects the default, if there is one.
pub fn prompt(question: &str, default: Option<&str>) -> CtlResult<String> {
    loop {
        write(&printable(&match default {
            Some(default) => format!("{question} [{default}]: "),
            None => format!("{question}: "),
        }));
        let answer = read_line()?;
        match (answer.is_empty(), default) {
            (false, _) => return Ok(answer),
            (true, Some(default)) => return Ok(default.to_owned()),
            (true, None) => {}
        }
    }
}

/// Asks a yes/no question. The default is no.
pub fn confirm(question: &str) -> CtlResult<bool> {
    loop {
        write(&printable(&format!("{question} [y/N]: ")));
        match read_line()?.trim().to_lowercase().as_str() {
            "y" | "yes" => return Ok(true),
            "" | "n" | "no" => return Ok(false),
            _ => write("Error: invalid input\n"),
        }
    }
}

/// Prompts on standard error for a secret. A terminal does not echo the input.
pub fn secret(question: &str) -> CtlResult<String> {
    eprint!("{question}: ");
    let quiet = Quiet::new();
    let answer = read_line();
    if quiet.is_some() {
        eprintln!();
    }
    answer
}

/// Prints the text as one line on standard output.
pub fn line(text: &str) {
    write(&(printable(text) + "\n"));
}

/// Prints the text as one line on standard error.
pub fn complain(text: &str) {
    eprintln!("{}", printable(text));
}

/// Clears the screen if standard output is a terminal.
pub fn clear() {
    if io::stdout().is_terminal() {
        write("\x1b[2J\x1b[H");
    }
}

/// Writes to standard output without escaping, and exits if that fails, for example because the pipe is closed.
pub fn write(text: &str) {
    let mut out = io::stdout();
    if out
        .write_all(text.as_bytes())
        .and_then(|()| out.flush())
        .is_err()
    {
        std::process::exit(1);
    }
}

/// The hint to print after Ctrl-C, once a command has begun something that must be completed.
pub static AFTER_INTERRUPT: std::sync::OnceLock<&str> = std::sync::OnceLock::new();

/// Prints a `Note:` line on standard error.
pub fn note(text: &str) {
    complain(&format!("Note: {text}"));
}

/// Prints advice as a `Hint:` line on standard error. `text` is a sentence without its full stop.
pub fn hint(text: &str) {
    complain(&format!("Hint: {text}."));
}

/// Reads a line, without its newline. The end of input aborts the command.
fn read_line() -> CtlResult<String> {
    let mut line = String::new();
    match io::stdin().lock().read_line(&mut line) {
        Ok(0) | Err(_) => Err(CtlError::Aborted),
        Ok(_) => Ok(line.trim_end_matches(['\n', '\r']).to_owned()),
    }
}

/// Disables the echo of the terminal until this value is dropped.
struct Quiet(nix::libc::termios);

impl Quiet {
    fn new() -> Option<Self> {
        use std::os::fd::AsRawFd;
        let stdin = io::stdin();
        if !stdin.is_terminal() {
            return None;
        }
        let fd = stdin.as_fd().as_raw_fd();
        let mut before = std::mem::MaybeUninit::uninit();
        // SAFETY: the descriptor is open, and the call fills the structure when it returns zero.
        let before = unsafe {
            if nix::libc::tcgetattr(fd, before.as_mut_ptr()) != 0 {
                return None;
            }
            before.assume_init()
        };
        let mut quiet = before;
        quiet.c_lflag &= !nix::libc::ECHO;
        // SAFETY: the descriptor is open and the structure is a complete one.
        let set = unsafe { nix::libc::tcsetattr(fd, nix::libc::TCSAFLUSH, &raw const quiet) };
        (set == 0).then_some(Self(before))
    }
}

impl Drop for Quiet {
    fn drop(&mut self) {
        use std::os::fd::AsRawFd;
        let fd = io::stdin().as_fd().as_raw_fd();
        // SAFETY: the descriptor is open and the structure is the one that was read.
        unsafe { nix::libc::tcsetattr(fd, nix::libc::TCSAFLUSH, &raw const self.0) };
    }
}

/// `YYYY-MM-DD hh:mm:ss.fffff`, local time, with five digits as in `patronictl`.
pub fn timestamp() -> String {
    let now = ZonedDateTime::now();
    format!(
        "{}.{:05}",
        now.strftime("%Y-%m-%d %H:%M:%S"),
        now.subsec_nanosecond() / 10_000
    )
}

/// `YYYY-MM-DD hh:mm:ss`, local time.
pub fn timestamp_seconds() -> String {
    ZonedDateTime::now()
        .strftime("%Y-%m-%d %H:%M:%S")
        .to_string()
}

/// The time one hour from now, as an example for prompts.
pub fn example_time() -> String {
    let now = ZonedDateTime::now();
    let later = now.checked_add(jiff::Span::new().hours(1)).unwrap_or(now);
    later.strftime("%Y-%m-%dT%H:%M").to_string()
}

/// Reads `--scheduled`. `None` means now. A time without a zone is local time.
pub fn scheduled(text: &str) -> CtlResult<Option<Stamp>> {
    if text.is_empty() || text == "now" {
        return Ok(None);
    }
    match moment::parse(text, &TimeZone::system()) {
        Ok(stamp) | Err(Unclear::Ambiguous(stamp)) => Ok(Some(stamp)),
        Err(unclear) => says(
            format!(
                "Unable to parse scheduled timestamp ({text}). It should be in an unambiguous format \
                 (e.g. ISO 8601)"
            ),
            unclear.advice().unwrap_or_else(|| {
                format!(
                    "write it like {}, 'sunday 03:00' or 'in 2 hours'",
                    example_time()
                )
            }),
        ),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn timestamps_have_five_fractional_digits() {
        let shown = timestamp();
        assert_eq!(shown.len(), "2026-01-01 00:00:00.12345".len(), "{shown}");
    }
}
