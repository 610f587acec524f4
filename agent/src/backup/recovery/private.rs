//! A PostgreSQL server that only the agent's user can reach: no TCP port, no archiving and no background workers.
//! It takes no part in the cluster, so the guardian does not supervise it.

use super::{Programs, create_private};
use crate::postgres::conf::{escape, hba, without_missing_include};
use crate::postgres::tool::Tool;
use crate::postgres::{fetch_wal, pgdata};
use anyhow::{Result, bail};
use garden_client::postgres::session::{Session, SessionKind, connect};
use garden_client::postgres::{self, Address};
use garden_config::Credentials;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use std::fs::{self, File};
use std::io::{Read, Seek, SeekFrom};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};
use tokio_postgres::Client;

/// It only names the socket, which has a directory of its own.
pub const PORT: u16 = 50432;

/// They are passed on the command line, where they also override `postgresql.auto.conf`.
const ISOLATION: [&str; 26] = [
    // A standby's configuration has these, and PostgreSQL takes even an empty one after the real target for a second.
    "recovery_target=",
    "recovery_target_lsn=",
    "recovery_target_name=",
    "recovery_target_time=",
    "recovery_target_xid=",
    "listen_addresses=",
    "synchronous_standby_names=",
    "archive_command=",
    "archive_cleanup_command=",
    "recovery_end_command=",
    "recovery_min_apply_delay=0",
    "max_worker_processes=0",
    "autovacuum=off",
    "shared_buffers=256MB",
    "huge_pages=off",
    "logging_collector=off",
    "log_destination=stderr",
    "log_line_prefix=",
    "log_statement=none",
    "log_min_messages=warning",
    "lc_messages=C",
    "statement_timeout=0",
    "idle_session_timeout=0",
    "idle_in_transaction_session_timeout=0",
    "max_slot_wal_keep_size=-1",
    "default_transaction_read_only=off",
];

/// How much of the end of a log is searched, in bytes.
const LOG_TAIL: u64 = 256 << 10;

/// How often the server's state is read, and how often its log.
const POLLS: (Duration, Duration) = (Duration::from_millis(10), Duration::from_millis(500));

/// A private server on the data directory of `programs`.
pub struct Private {
    pub programs: Programs,
    /// The directory of its socket and its log.
    pub work: PathBuf,
    /// The member's configuration, for the libraries and limits that the data needs.
    pub config_file: PathBuf,
    /// The server loads the member's certificates and access rules, so a login may fail.
    pub as_member: bool,
    /// The role that has created the cluster. The agent's user may log in as this role and as the superuser.
    pub install_user: Option<String>,
}

impl Private {
    /// The options for `pg_ctl -o`, quoted for its shell.
    pub async fn options(&self, more: &[&str]) -> Result<String> {
        create_private(&self.work)?;
        let rule = format!("local all all peer map={}\n", hba::PEER_MAP);
        fs::write(self.work.join("hba"), rule)?;
        let superuser = self.superuser();
        let roles = self.install_user.iter().chain([&superuser]);
        let map: String = roles.map(|role| hba::peer_mapping(role)).collect();
        fs::write(self.work.join("ident"), map)?;
        let paths = [
            ("config_file", self.config_file.clone()),
            ("data_directory", self.programs.ctx.data_dir()),
            ("external_pid_file", self.work.join("pid")),
            ("unix_socket_directories", self.work.clone()),
        ];
        let mut all = Vec::from(paths.map(|(name, path)| format!("{name}={}", path.display())));
        if !self.as_member {
            all.extend(
                ["hba", "ident"]
                    .map(|name| format!("{name}_file={}", self.work.join(name).display())),
            );
            all.push("ssl=off".into());
        }
        all.push(format!("port={PORT}"));
        let version = self.programs.ctx.major_version().await?;
        all.extend((version >= 17).then(|| "transaction_timeout=0".into()));
        all.push(match version {
            // Debian's directory for statistics would be shared with the running server.
            ..15 => "stats_temp_directory=pg_stat_tmp".into(),
            _ => "archive_library=".into(),
        });
        all.extend(ISOLATION.iter().chain(more).map(ToString::to_string));
        let quoted: Vec<_> = all
            .iter()
            .map(|setting| format!("-c '{}'", setting.replace('\'', r"'\''")))
            .collect();
        Ok(quoted.join(" "))
    }

    /// Adds lines to the configuration, which `postgresql.auto.conf` may still override.
    pub fn with_defaults(mut self, lines: &str) -> Result<Self> {
        create_private(&self.work)?;
        let included = std::mem::replace(&mut self.config_file, self.work.join("postgresql.conf"));
        let include = format!(
            "include_if_exists '{}'",
            escape(&included.to_string_lossy())
        );
        // The backup may be from a host with a `custom_conf`. PostgreSQL reports a file that cannot be read.
        let text = fs::read_to_string(&included).unwrap_or_default();
        let base = without_missing_include(&text).unwrap_or(&include);
        fs::write(&self.config_file, format!("{base}\n{lines}\n"))?;
        Ok(self)
    }

    pub fn is_running(&self) -> bool {
        pgdata::running_postmaster(&self.programs.ctx.data_dir()).is_some()
    }

    /// Returns soon after the server has stopped.
    pub async fn stopped(&self) {
        while self.is_running() {
            tokio::time::sleep(POLLS.1).await;
        }
    }

    /// Starts the server unless it runs, and waits until any recovery has ended.
    pub async fn start(&self, more: &[&str]) -> Result<()> {
        let (programs, dir, log) = (
            &self.programs,
            self.programs.ctx.data_dir(),
            self.work.join("log"),
        );
        let mut started = Ok(());
        if !self.is_running() {
            let options = self.options(more).await?;
            fs::write(&log, "")?;
            let start = programs.tool("pg_ctl", &["start", "-w", "-o", &options, "-D"]);
            // `pg_ctl` also fails if the start only takes long.
            started = programs
                .run(start.arg(&dir).arg("-l").arg(&log))
                .await
                .map(drop);
        }
        let mut shown = Instant::now();
        while self.is_running() {
            let file = pgdata::read_postmaster_pid(&dir).ok().flatten();
            if file
                .and_then(|file| file.status)
                .is_some_and(|status| status.trim() == "ready")
            {
                return Ok(());
            }
            if shown.elapsed() >= POLLS.1 {
                shown = Instant::now();
                self.show_progress();
            }
            programs.pause_for(POLLS.0).await?;
        }
        let cause = decisive(&tail(&log));
        if cause.is_empty() {
            started?;
            bail!(
                "PostgreSQL has stopped without an error (see {})",
                log.display()
            );
        }
        bail!("PostgreSQL has stopped: {cause}")
    }

    fn show_progress(&self) {
        if let Some(error) = fetch_wal::failure(&self.work) {
            self.programs
                .doing(format!("waiting for the archive: {error}"));
        } else if let Some(file) = self.logged("restored log file ").pop() {
            self.programs.doing(format!("replaying {file}"));
        }
    }

    /// What follows `mark` in the last lines of the log that contain it.
    pub fn logged(&self, mark: &str) -> Vec<String> {
        let text = tail(&self.work.join("log"));
        text.lines()
            .filter_map(|line| Some(line.split_once(mark)?.1.trim().to_owned()))
            .collect()
    }

    /// Stops the server, if one runs. It may be left from an agent that was killed.
    pub async fn stop(&self) -> Result<()> {
        if let Some(pid) = pgdata::running_postmaster(&self.programs.ctx.data_dir()) {
            // An error means that the process has just ended.
            let _ = kill(Pid::from_raw(pid), Signal::SIGINT);
        }
        while self.is_running() {
            self.programs.pause_for(POLLS.0).await?;
        }
        Ok(())
    }

    /// Stops the server without writing its buffers, also in a step that is cancelled.
    pub async fn abort(&self) {
        abort_in(&self.programs, &self.programs.ctx.data_dir()).await;
    }

    /// Stops the server, and removes its data directory.
    pub async fn discard(&self) -> Result<()> {
        self.stop().await?;
        super::remove(&self.programs.ctx.data_dir())
    }

    /// The name of the configured superuser.
    pub fn superuser(&self) -> String {
        postgres::user_of(&self.programs.ctx.config().postgresql.superuser)
    }

    /// The superuser's session in the configured database.
    pub async fn session(&self) -> Result<Client> {
        let config = self.programs.ctx.config();
        self.connect(&self.superuser(), &config.postgresql.database)
            .await
    }

    /// The command with which the operator can query this server.
    pub fn psql_line(&self) -> String {
        format!(
            "psql -h {} -p {PORT} -U {}",
            self.work.display(),
            self.superuser()
        )
    }

    pub async fn connect(&self, user: &str, database: &str) -> Result<Client> {
        let credentials = Credentials {
            username: Some(user.to_owned()),
            ..Credentials::default()
        };
        let session = Session {
            database,
            application_name: "garden-agent",
            credentials: &credentials,
            kind: SessionKind::Patient,
            kept_password: None,
        };
        Ok(connect(&Address::Socket(self.work.clone(), PORT), &session).await?)
    }

    /// `psql`, connected to this server.
    pub fn psql(&self, user: &str) -> Tool {
        let port = PORT.to_string();
        self.programs
            .tool(
                "psql",
                &["-Xq", "-d", "postgres", "-U", user, "-p", &port, "-h"],
            )
            .arg(&self.work)
    }
}

/// Stops the server in `dir` without writing its buffers.
pub(super) async fn abort_in(programs: &Programs, dir: &Path) {
    while let Some(pid) = pgdata::running_postmaster(dir) {
        if kill(Pid::from_raw(pid), Signal::SIGQUIT).is_err() {
            return;
        }
        let _ = programs.pause_for(POLLS.0).await;
    }
}

/// The end of a file; empty if it cannot be read.
pub fn tail(path: &Path) -> String {
    let read = || -> std::io::Result<Vec<u8>> {
        let (mut file, mut bytes) = (File::open(path)?, Vec::new());
        file.seek(SeekFrom::Start(
            file.metadata()?.len().saturating_sub(LOG_TAIL),
        ))?;
        file.read_to_end(&mut bytes).map(|_| bytes)
    };
    String::from_utf8_lossy(&read().unwrap_or_default()).into_owned()
}

/// The messages that say why a server has not started, with secrets masked. "Contains errors" only follows the line
/// that names the setting, and a missing WAL record precedes its `PANIC`.
fn decisive(log: &str) -> String {
    const NAMING: [&str; 6] = [
        "could not open configuration file",
        "invalid value for parameter",
        "is outside the valid range",
        "unrecognized configuration parameter",
        "syntax error in file",
        "invalid checkpoint record",
    ];
    let said = |line: &str| {
        let fatal = ["PANIC:", "FATAL:"]
            .into_iter()
            .find_map(|mark| line.split_once(mark));
        let naming = || {
            line.split_once("LOG:")
                .filter(|_| NAMING.iter().any(|part| line.contains(part)))
        };
        // A message may quote a command.
        fatal
            .or_else(naming)
            .map(|(_, text)| crate::postgres::tool::without_secrets_of(text, text.trim()))
    };
    Vec::from_iter(log.lines().filter_map(said)).join("; ")
}

#[cfg(test)]
mod tests {
    #[test]
    fn the_line_that_names_a_wrong_setting_is_quoted() {
        let log = "1 LOG:  invalid value for parameter \"wal_level\": \"hot\"\n2 LOG:  other\n3 FATAL:  file contains errors\n";
        assert_eq!(
            super::decisive(log),
            "invalid value for parameter \"wal_level\": \"hot\"; file contains errors"
        );
    }
}
