//! One etcd server.

use crate::http;
use crate::ports::{Ports, address};
use crate::process::{Launch, Process};
use anyhow::{Context, Result};
use nix::sys::signal::Signal;
use nix::unistd::User;
use std::collections::BTreeMap;
use std::ffi::OsString;
use std::fs::File;
use std::os::fd::AsRawFd;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

/// An etcd that has not ended within this time after SIGTERM is killed.
const STOP_LIMIT: Duration = Duration::from_secs(5);

/// One member of the etcd cluster.
#[derive(Debug)]
pub struct Etcd {
    /// Its name, `etcd1`, …
    pub name: String,
    /// Port for clients.
    pub client_port: u16,
    program: PathBuf,
    args: Vec<OsString>,
    dir: PathBuf,
    user: Option<User>,
    network: Option<Arc<File>>,
    process: Mutex<Option<Process>>,
    /// Whether the server was removed from the etcd cluster, and must join as a new member when it starts.
    joins: AtomicBool,
}

/// How much an etcd server stores before it refuses writes, in bytes. Little enough for a test to fill it.
pub const QUOTA: usize = 64 << 20;

impl Etcd {
    pub(crate) fn new(
        (index, count): (u16, u16),
        ports: &Ports,
        program: PathBuf,
        dir: PathBuf,
        user: Option<User>,
        network: Option<Arc<File>>,
        old_store: bool,
    ) -> Self {
        let name = format!("etcd{}", index + 1);
        let client = format!("http://{}", address(ports.etcd + index));
        let peer = |index: u16| format!("http://{}", address(ports.etcd_peer + index));
        let all = (0..count).map(|each| format!("etcd{}={}", each + 1, peer(each)));
        let all = all.collect::<Vec<_>>().join(",");
        let data = dir.join("data").into_os_string();
        let own_peer = peer(index);
        // The token contains the directory, so that servers of another test that are still ending are refused.
        let token = dir.parent().unwrap_or(&dir).into();
        let pairs: [(&str, OsString); 10] = [
            ("--name", name.clone().into()),
            ("--data-dir", data),
            ("--listen-client-urls", client.clone().into()),
            ("--advertise-client-urls", client.into()),
            ("--listen-peer-urls", own_peer.clone().into()),
            ("--initial-advertise-peer-urls", own_peer.into()),
            ("--initial-cluster", all.into()),
            ("--initial-cluster-state", "new".into()),
            ("--initial-cluster-token", token),
            ("--quota-backend-bytes", QUOTA.to_string().into()),
        ];
        let args = pairs
            .into_iter()
            .flat_map(|(key, value)| [key.into(), value])
            // etcd 3.6 does not know this option.
            .chain(old_store.then(|| "--enable-v2".into()))
            .collect();
        let process = Mutex::new(None);
        Self {
            name,
            client_port: ports.etcd + index,
            program,
            args,
            dir,
            user,
            network,
            process,
            joins: AtomicBool::new(false),
        }
    }

    /// Removes the server's data. The server must not be running. With `joins` it restarts as a new member of the etcd
    /// cluster, otherwise as an initial member.
    ///
    /// # Errors
    /// When the directory cannot be removed.
    pub fn wipe(&self, joins: bool) -> Result<()> {
        let data = self.dir.join("data");
        std::fs::remove_dir_all(&data).with_context(|| format!("remove {}", data.display()))?;
        self.joins.store(joins, Ordering::Relaxed);
        Ok(())
    }

    fn process(&self) -> MutexGuard<'_, Option<Process>> {
        self.process.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Starts the server with its old data.
    ///
    /// # Errors
    /// When it cannot be started.
    pub fn start(&self) -> Result<()> {
        self.start_with(&[])
    }

    /// Like [`Self::start`], with more options.
    ///
    /// # Errors
    /// When the program cannot be started.
    pub fn start_with(&self, options: &[&str]) -> Result<()> {
        let (cwd, log) = (self.dir.as_path(), self.log());
        let (mut args, user) = (self.args.clone(), self.user.as_ref());
        if self.joins.load(Ordering::Relaxed) {
            // If a flag is there twice, the last one counts.
            args.extend(["--initial-cluster-state".into(), "existing".into()]);
        }
        args.extend(options.iter().map(Into::into));
        let env = BTreeMap::new();
        let launch = Launch {
            program: &self.program,
            args,
            env,
            cwd,
            log: &log,
            user,
            network: self.network.as_ref().map(AsRawFd::as_raw_fd),
        };
        let process = Process::spawn(&launch).with_context(|| format!("start {}", self.name))?;
        *self.process() = Some(process);
        Ok(())
    }

    /// Sends a signal, for example SIGSTOP or SIGCONT.
    ///
    /// # Errors
    /// When the kernel refuses.
    pub fn signal(&self, signal: Signal) -> Result<()> {
        let mut process = self.process();
        let Some(process) = process.as_mut() else {
            return Ok(());
        };
        process.signal(signal)?;
        // A repair that follows at once would take the dying process for a running server, and start none.
        if signal == Signal::SIGKILL {
            process.wait(STOP_LIMIT);
        }
        Ok(())
    }

    /// The file with its output.
    pub fn log(&self) -> PathBuf {
        self.dir.join("etcd.log")
    }

    /// Whether its process runs.
    pub fn running(&self) -> bool {
        let mut process = self.process();
        process
            .as_mut()
            .is_some_and(|process| process.ended().is_none())
    }

    /// Stops the server.
    ///
    /// # Errors
    /// When the kernel refuses.
    pub fn stop(&self) -> Result<()> {
        let Some(mut process) = self.process().take() else {
            return Ok(());
        };
        process.signal(Signal::SIGTERM)?;
        if process.wait(STOP_LIMIT).is_none() {
            process.signal(Signal::SIGKILL)?;
            process.wait(STOP_LIMIT);
        }
        Ok(())
    }

    /// Whether the server reports that it is healthy, which means that it also has a leader.
    pub async fn healthy(&self) -> bool {
        let answer = http::get(self.client_port, "/health", Duration::from_secs(2)).await;
        answer.is_ok_and(|answer| answer.status == 200 && answer.body.contains("true"))
    }
}
