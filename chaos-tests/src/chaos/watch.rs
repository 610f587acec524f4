//! Observes, during a fault, when the leader's lease expires and when its PostgreSQL exits.

use crate::exclusivity::boot_time;
use crate::http;
use crate::process;
use base64::Engine;
use base64::engine::general_purpose::STANDARD as BASE64;
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;
use tokio::task::JoinHandle;

/// How often the lease record is read. The measured delay after a deadline may be too long by this time.
const READ_EVERY: Duration = Duration::from_millis(50);
/// Time limit for a read.
const READ_LIMIT: Duration = Duration::from_millis(400);
/// How often we look for the processes of a server.
const LOOK_EVERY: Duration = Duration::from_millis(5);

/// The last lease renewal in one epoch (a term of leadership).
#[derive(Clone, Copy, Debug)]
pub struct Renewal {
    /// The renewal was not committed before this time (`CLOCK_BOOTTIME`).
    pub not_before: Duration,
    /// How long the lease lasts from then on. `None` if the leader extends it without writing the lease record.
    pub length: Option<Duration>,
}

/// Reads the lease record again and again.
#[derive(Debug)]
pub struct LeaseWatch {
    seen: Arc<Mutex<BTreeMap<u64, Renewal>>>,
    task: JoinHandle<()>,
}

impl LeaseWatch {
    /// Starts to read from the etcd servers on these ports.
    pub fn start(ports: Vec<u16>, key: String) -> Self {
        let seen = Arc::new(Mutex::new(BTreeMap::new()));
        let task = tokio::spawn(read(ports, key, seen.clone()));
        Self { seen, task }
    }

    /// Stops reading.
    pub fn stop(&self) {
        self.task.abort();
    }

    /// The newest epoch that was seen.
    pub fn epoch(&self) -> Option<u64> {
        self.lock().keys().next_back().copied()
    }

    /// When the lease of an epoch expires, unless it is renewed again. `None` if the lease record does not show it.
    pub fn deadline(&self, epoch: u64) -> Option<Duration> {
        let renewal = self.lock().get(&epoch).copied()?;
        Some(renewal.not_before + renewal.length?)
    }

    fn lock(&self) -> std::sync::MutexGuard<'_, BTreeMap<u64, Renewal>> {
        self.seen.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Drop for LeaseWatch {
    fn drop(&mut self) {
        self.stop();
    }
}

async fn read(ports: Vec<u16>, key: String, seen: Arc<Mutex<BTreeMap<u64, Renewal>>>) {
    let body = format!("{{\"key\":\"{}\"}}", BASE64.encode(key));
    let (mut revision, mut before) = (String::new(), boot_time());
    for port in ports.iter().cycle() {
        let asked = boot_time();
        let answer = http::request(*port, "POST", "/v3/kv/range", Some(&body), READ_LIMIT).await;
        if let Some((modified, epoch, length)) = answer.ok().and_then(|a| record(&a.body)) {
            if modified != revision {
                let renewal = Renewal {
                    not_before: before,
                    length,
                };
                let mut seen = seen.lock().unwrap_or_else(PoisonError::into_inner);
                seen.insert(epoch, renewal);
                revision = modified;
            }
            before = asked;
        }
        tokio::time::sleep(READ_EVERY).await;
    }
}

/// The revision, the epoch and the length of the lease in a response of etcd.
fn record(body: &str) -> Option<(String, u64, Option<Duration>)> {
    let answer: serde_json::Value = serde_json::from_str(body).ok()?;
    let entry = answer.pointer("/kvs/0")?;
    let value = BASE64.decode(entry.get("value")?.as_str()?).ok()?;
    let value: serde_json::Value = serde_json::from_slice(&value).ok()?;
    let number = |key: &str| value.get(key).and_then(serde_json::Value::as_u64);
    let length = Duration::from_millis(number("l_ms")?);
    Some((
        entry.get("mod_revision")?.as_str()?.to_owned(),
        number("epoch")?,
        value.get("challenge_ms").is_none().then_some(length),
    ))
}

/// Waits for the moment when no process of a PostgreSQL is left.
#[derive(Debug)]
pub struct DeathWatch {
    died: Arc<Mutex<Option<Duration>>>,
    stop: Arc<AtomicBool>,
}

impl DeathWatch {
    /// Watches the running server of this data directory.
    pub fn start(data_dir: PathBuf) -> Self {
        let died = Arc::new(Mutex::new(None));
        let stop = Arc::new(AtomicBool::new(false));
        let watch = Self {
            died: died.clone(),
            stop: stop.clone(),
        };
        let old = postmaster_in(&data_dir);
        std::thread::spawn(move || {
            let mut known = process::below(&data_dir);
            let mut first = known.clone();
            while !stop.load(Ordering::Relaxed) {
                known.retain(|pid| process::alive(*pid));
                first.retain(|pid| process::alive(*pid));
                let now = boot_time();
                if known.is_empty() {
                    // Look for processes that have started since the last scan.
                    known = process::below(&data_dir);
                }
                // These processes may belong to the next server, which can start between two scans. That server puts
                // its pid into the file only when no process uses the old shared memory (PostgreSQL source,
                // `CreateLockFile`).
                let replaced = || postmaster_in(&data_dir).is_some_and(|pid| Some(pid) != old);
                if known.is_empty() || (first.is_empty() && replaced()) {
                    *died.lock().unwrap_or_else(PoisonError::into_inner) = Some(now);
                    return;
                }
                std::thread::sleep(LOOK_EVERY);
            }
        });
        watch
    }

    /// When the server's last process exited; `None` while one is still running.
    pub fn died(&self) -> Option<Duration> {
        *self.died.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// The pid in the lock file of this data directory.
fn postmaster_in(data_dir: &Path) -> Option<i32> {
    let file = std::fs::read_to_string(data_dir.join("postmaster.pid")).ok()?;
    file.lines().next()?.trim().parse().ok()
}

impl Drop for DeathWatch {
    fn drop(&mut self) {
        self.stop.store(true, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The agent starts a standby within milliseconds after the guardian has fenced the primary.
    #[test]
    fn the_exit_of_a_server_is_detected_even_if_the_next_starts_at_once() {
        let dir = std::env::temp_dir().join(format!("garden-death-{}", std::process::id()));
        std::fs::create_dir_all(&dir).expect("a directory");
        let start = || {
            let mut sleep = std::process::Command::new("sleep");
            sleep.arg("60").current_dir(&dir).spawn().expect("sleep")
        };
        let name = |pid: u32| std::fs::write(dir.join("postmaster.pid"), format!("{pid}\n"));
        let end = |mut child: std::process::Child| child.kill().and_then(|()| child.wait());
        let old = start();
        name(old.id()).expect("written");
        let watch = DeathWatch::start(dir.clone());
        std::thread::sleep(20 * LOOK_EVERY);
        let new = start();
        end(old).expect("ended");
        std::thread::sleep(20 * LOOK_EVERY);
        let early = watch.died();
        name(new.id()).expect("written");
        let until = boot_time() + Duration::from_secs(10);
        while watch.died().is_none() && boot_time() < until {
            std::thread::sleep(LOOK_EVERY);
        }
        let died = watch.died();
        end(new).expect("ended");
        std::fs::remove_dir_all(&dir).expect("removed");
        assert_eq!(early, None, "it may be a child of the old server");
        assert!(died.is_some());
    }

    #[test]
    fn record_is_found_in_an_answer_of_etcd() {
        let answer = |value: &str| {
            let value = BASE64.encode(value);
            format!(r#"{{"kvs":[{{"mod_revision":"42","value":"{value}"}}]}}"#)
        };
        let renewed = record(&answer(r#"{"epoch":7,"l_ms":8000,"owner":"a"}"#));
        let length = Duration::from_secs(8);
        assert_eq!(renewed, Some(("42".to_owned(), 7, Some(length))));
        let quiet = record(&answer(r#"{"epoch":7,"l_ms":8000,"challenge_ms":8600}"#));
        assert_eq!(quiet, Some(("42".to_owned(), 7, None)));
        assert_eq!(record("{}"), None);
    }
}
