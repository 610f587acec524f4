//! Checks of the machine: ports, programs and addresses. Connections and programs have timeouts.

use crate::programs;
use crate::value::{python_text, split_host_port};
use serde_json::{Map, Value};
use std::io::{Read as _, Write as _};
use std::net::{TcpStream, ToSocketAddrs as _};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

/// Timeout of one connection attempt.
const CONNECT_LIMIT: Duration = Duration::from_secs(3);

/// Timeout of `postgres --version`.
const VERSION_LIMIT: Duration = Duration::from_secs(10);

/// The switches that go with `--validate-config`.
#[derive(Clone, Copy, Debug, Default)]
pub struct ValidateOptions {
    /// Ports in `listen` may be in use.
    pub ignore_listen_port: bool,
    /// Print the merged configuration when it is fine.
    pub print: bool,
    /// Refuse only what the agent cannot start with. The other findings of Patroni's checks become warnings.
    pub startable: bool,
}

/// Gives the checks access to the network and to PostgreSQL's programs.
pub(crate) struct World<'a> {
    pub(super) options: ValidateOptions,
    bin_dir: Option<&'a str>,
    bin_name: Option<&'a Map<String, Value>>,
    one_machine: bool,
}

impl<'a> World<'a> {
    /// Takes the location of PostgreSQL's programs and the etcd addresses from the configuration.
    pub(crate) fn new(options: ValidateOptions, doc: &'a Map<String, Value>) -> Self {
        let section = doc.get("postgresql").and_then(Value::as_object);
        let bin_dir = section
            .and_then(|s| s.get("bin_dir"))
            .and_then(Value::as_str);
        Self {
            options,
            bin_dir: bin_dir.filter(|dir| !dir.is_empty()),
            bin_name: section
                .and_then(|s| s.get("bin_name"))
                .and_then(Value::as_object),
            one_machine: ["etcd", "etcd3"]
                .iter()
                .find_map(|key| doc.get(*key)?.as_object())
                .is_some_and(is_loopback),
        }
    }

    /// Whether etcd is reached by loopback, so that the whole cluster is on this machine: a demo, or a test.
    pub(super) fn is_one_machine(&self) -> bool {
        self.one_machine
    }

    /// Whether a server accepts connections at an address. Fails if the host name cannot be resolved.
    pub(super) fn connects(&self, host: &str, port: u16) -> Result<bool, String> {
        let host = if matches!(host, "" | "*" | "0.0.0.0") {
            "localhost"
        } else {
            host
        };
        let addresses = (host, port)
            .to_socket_addrs()
            .map_err(|error| resolver_message(&error.to_string()).to_owned())?;
        Ok(addresses
            .into_iter()
            .any(|a| TcpStream::connect_timeout(&a, CONNECT_LIMIT).is_ok()))
    }

    /// `postgresql.bin_dir` as it is written in the configuration.
    pub(super) fn bin_dir(&self) -> Option<&'a str> {
        self.bin_dir
    }

    /// The file name of a PostgreSQL program, which `bin_name` may override.
    pub(super) fn name_of<'n>(&self, program: &'n str) -> &'n str
    where
        'a: 'n,
    {
        self.bin_name
            .and_then(|names| names.get(program)?.as_str())
            .unwrap_or(program)
    }

    /// An error message if the program cannot be found.
    pub(super) fn missing_program(&self, name: &str) -> Option<String> {
        let place = self.bin_dir.unwrap_or("$PATH");
        self.find(name)
            .is_none()
            .then(|| format!("does not contain '{name}' in '{place}'"))
    }

    fn find(&self, name: &str) -> Option<PathBuf> {
        if name.is_empty() {
            return None;
        }
        programs::find(Path::new(self.bin_dir.unwrap_or_default()).join(name))
    }

    /// The major version of the installed server, as `PG_VERSION` has it.
    pub(super) fn postgres_version(&self) -> Option<String> {
        let output = self.postgres_version_line()?;
        let number = output
            .split_whitespace()
            .find(|w| w.starts_with(|c: char| c.is_ascii_digit()))?;
        let major = number.split(|c: char| !c.is_ascii_digit()).next()?;
        Some(major.to_owned())
    }

    fn postgres_version_line(&self) -> Option<String> {
        let mut child = Command::new(self.find(self.name_of("postgres"))?)
            .arg("--version")
            .stdin(Stdio::null())
            .stdout(Stdio::piped())
            .stderr(Stdio::null())
            .spawn()
            .ok()?;
        let started = Instant::now();
        // The single line of output fits in the pipe buffer, so the program cannot block on writing it.
        while child.try_wait().ok()?.is_none() {
            if started.elapsed() > VERSION_LIMIT {
                let _ = child.kill();
                let _ = child.wait();
                return None;
            }
            std::thread::sleep(Duration::from_millis(5));
        }
        let mut output = String::new();
        child
            .stdout
            .take()?
            .take(4096)
            .read_to_string(&mut output)
            .ok()?;
        Some(output)
    }
}

/// Python's message for a resolver error: an unknown name, or a name server that does not respond.
fn resolver_message(error: &str) -> &'static str {
    if error.contains("Temporary failure") {
        "[Errno -3] Temporary failure in name resolution"
    } else {
        "[Errno -2] Name or service not known"
    }
}

fn is_loopback(etcd: &Map<String, Value>) -> bool {
    let addresses = ["host", "hosts", "url", "proxy"]
        .iter()
        .filter_map(|key| etcd.get(*key));
    let addresses: Vec<String> = addresses
        .flat_map(|value| match value {
            Value::Array(items) => items.iter().map(python_text).collect(),
            value => vec![python_text(value)],
        })
        .flat_map(|text| text.split(',').map(str::to_owned).collect::<Vec<_>>())
        .collect();
    let is_local = |address: &String| {
        let address = address.split("://").last().unwrap_or_default().trim();
        let host = split_host_port(address.trim_end_matches('/'), Some(0)).map(|found| found.host);
        host.is_some_and(|host| matches!(host.as_str(), "127.0.0.1" | "localhost" | "::1"))
    };
    !addresses.is_empty() && addresses.iter().all(is_local)
}

/// Prints lines to stderr. Write errors are ignored, because they cannot be reported anywhere.
pub(super) fn complain(lines: &[String]) {
    let mut stderr = std::io::stderr().lock();
    for line in lines {
        let _ = writeln!(stderr, "{line}");
    }
}

#[cfg(test)]
mod tests {
    use super::resolver_message;

    #[test]
    fn a_dns_timeout_is_distinguished_from_an_unknown_name() {
        let told = |why| resolver_message(&format!("failed to lookup address information: {why}"));
        assert!(told("Temporary failure in name resolution").starts_with("[Errno -3]"));
        assert!(told("Name or service not known").starts_with("[Errno -2]"));
    }
}
