//! One PostgreSQL server, and samples of its state.

use super::super::Standing;
use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::MetadataExt;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Output, Stdio};

const LOOK: &str = "SELECT pg_is_in_recovery(), \
 COALESCE(pg_last_wal_receive_lsn() - '0/0', 0), COALESCE(pg_last_wal_replay_lsn() - '0/0', 0), \
 EXISTS (SELECT FROM pg_stat_wal_receiver WHERE status = 'streaming'), \
 EXISTS (SELECT FROM pg_stat_activity WHERE backend_type = 'walreceiver' \
   AND clock_timestamp() - backend_start > '0.3 s'), \
 CASE WHEN NOT pg_is_in_recovery() THEN substr(pg_walfile_name(pg_current_wal_lsn()), 1, 8) ELSE '0' END, \
 current_setting('synchronous_standby_names')";

/// Connection errors while a server starts or stops, including those of a missing or stale socket.
const REJECTIONS: &[&str] = &[
    "the database system is",
    "No such file",
    "Connection refused",
    "server closed the connection",
];

/// PostgreSQL refuses to run as root. The process is also terminated when the test exits.
pub fn as_postgres(program: &Path) -> Command {
    let root = fs::metadata("/proc/self").is_ok_and(|me| me.uid() == 0);
    let mut command = Command::new("setpriv");
    command.arg("--pdeathsig=QUIT");
    if root {
        command.args(["--reuid=postgres", "--regid=postgres", "--init-groups"]);
    }
    command
        .arg("--")
        .arg(program)
        .current_dir("/")
        .env("HOME", "/tmp");
    command
}

pub fn done(command: &mut Command) -> Output {
    let output = command.output().expect("it can be run");
    let said = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{command:?}: {said}");
    output
}

pub fn signal(name: &str, pids: &[String]) {
    let _ = Command::new("kill")
        .arg(format!("-{name}"))
        .args(pids)
        .stderr(Stdio::null())
        .status();
}

/// One server.
pub struct Server {
    programs: PathBuf,
    pub dir: PathBuf,
    pub settings: BTreeMap<&'static str, String>,
    child: Option<Child>,
    sessions: Vec<Child>,
}

impl Server {
    pub fn new(programs: &Path, dir: PathBuf) -> Self {
        Self {
            programs: programs.to_owned(),
            dir,
            settings: BTreeMap::new(),
            child: None,
            sessions: Vec::new(),
        }
    }

    fn write(&self) {
        let line =
            |(name, value): (&&str, &String)| format!("{name} = '{}'\n", value.replace('\'', "''"));
        let text: String = self.settings.iter().map(line).collect();
        fs::write(self.dir.join("data/script.conf"), text).expect("write");
    }

    pub fn set(&mut self, name: &'static str, value: impl Into<String>) {
        self.settings.insert(name, value.into());
        self.write();
        self.signal("HUP");
    }

    pub fn start(&mut self) {
        self.write();
        let log = fs::File::options()
            .create(true)
            .append(true)
            .open(self.dir.join("log"));
        let log = log.expect("a log");
        let mut command = as_postgres(&self.programs.join("postgres"));
        command
            .arg("-D")
            .arg(self.dir.join("data"))
            .arg("-k")
            .arg(&self.dir);
        command
            .stdin(Stdio::null())
            .stdout(log.try_clone().expect("a log"))
            .stderr(log);
        // A separate process group, because an interrupted test does not stop the server cleanly.
        self.child = Some(command.process_group(0).spawn().expect("start PostgreSQL"));
    }

    pub fn signal(&self, name: &str) {
        if let Some(child) = &self.child {
            signal(name, &[child.id().to_string()]);
        }
    }

    /// Sends a signal to the postmaster and its children.
    pub fn signal_all(&self, name: &str) {
        if let Some(child) = &self.child {
            let pid = child.id();
            let children = fs::read_to_string(format!("/proc/{pid}/task/{pid}/children"));
            let mut pids = vec![pid.to_string()];
            pids.extend(
                children
                    .unwrap_or_default()
                    .split_whitespace()
                    .map(str::to_owned),
            );
            signal(name, &pids);
        }
    }

    pub fn gone(&mut self) -> bool {
        let ended = |child: &mut Child| child.try_wait().is_ok_and(|status| status.is_some());
        self.child.as_mut().is_none_or(ended)
    }

    pub fn query(&self, sql: &str, limit: &str) -> Result<String, String> {
        let mut command = Command::new("timeout");
        command
            .arg(limit)
            .arg(self.programs.join("psql"))
            .arg("-h")
            .arg(&self.dir);
        command.args(["-U", "postgres", "-d", "postgres", "-XAtqc", sql]);
        let output = command.output().expect("run psql");
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).trim().to_owned();
        if output.status.success() {
            Ok(text(&output.stdout))
        } else {
            Err(text(&output.stderr))
        }
    }

    /// Runs the statements in a session that may last as long as the server.
    pub fn in_the_background(&mut self, sql: &str) {
        let mut command = as_postgres(&self.programs.join("psql"));
        command
            .arg("-h")
            .arg(&self.dir)
            .args(["-U", "postgres", "-d", "postgres", "-Xqc", sql]);
        command.stdout(Stdio::null()).stderr(Stdio::null());
        self.sessions.push(command.spawn().expect("run psql"));
    }

    fn is_shut_down(&self) -> bool {
        let mut command = as_postgres(&self.programs.join("pg_controldata"));
        let output = command
            .arg(self.dir.join("data"))
            .env("LC_ALL", "C")
            .output();
        let text = output.map(|output| String::from_utf8_lossy(&output.stdout).into_owned());
        let mut lines = text.iter().flat_map(|text| text.lines());
        lines.any(|line| line.starts_with("Database cluster state") && line.ends_with(" shut down"))
    }

    pub fn answer(&mut self, end: u64) -> Option<String> {
        if self.gone() {
            return Some("no process".into());
        }
        match self.query(LOOK, "2") {
            Ok(row) => standing(&row).map(|standing| standing.text(end)),
            Err(why) if why.contains("rejects connection") => Some("does not answer".into()),
            Err(why) if why.contains("recovery is") => None,
            Err(_) if self.gone() => Some("no process".into()),
            Err(why) if REJECTIONS.iter().any(|text| why.contains(text)) => {
                let disk = if self.is_shut_down() {
                    ", shut down on disk"
                } else {
                    ""
                };
                Some(format!("takes no connections{disk}"))
            }
            // The query timed out.
            Err(why) if why.is_empty() => None,
            Err(why) => Some(why),
        }
    }
}

fn standing(row: &str) -> Option<Standing> {
    let fields: Vec<&str> = row.split('|').collect();
    let [
        recovers,
        received,
        replayed,
        streams,
        waits,
        timeline,
        names,
    ] = fields[..]
    else {
        return None;
    };
    Some(Standing {
        recovers: recovers == "t",
        received: received.parse().ok()?,
        replayed: replayed.parse().ok()?,
        streams: streams == "t",
        connects: waits == "t" && streams == "f",
        timeline: u32::from_str_radix(timeline, 16).ok()?,
        names: names.to_owned(),
    })
}

impl Server {
    pub fn end(&mut self) {
        self.signal_all("CONT");
        self.signal("QUIT");
        for mut child in self.child.take().into_iter().chain(self.sessions.drain(..)) {
            let _ = child.wait();
        }
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        self.end();
    }
}
