//! The journal: every changed decision with all its inputs, so that it can be explained and replayed. It is a
//! size-limited file of JSON lines next to the data directory.
//!
//! Writing never delays a decision: a separate thread writes, and when it falls behind, entries are
//! left out and counted. The newest entries are kept in memory for the REST API, and read from the
//! files when the agent starts.

mod secrets;

use garden_report::overview::evidence::Evidence;
use garden_report::overview::silence::Silence;
use proto::config::Settings;
use proto::core::{Decision, Memory, Observation};
use serde::{Deserialize, Serialize};
use std::collections::VecDeque;
use std::fs::{File, OpenOptions, Permissions};
use std::io::{BufRead, BufReader, Write};
use std::os::unix::fs::{OpenOptionsExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::sync::mpsc::{Receiver, SyncSender, TrySendError, sync_channel};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

/// Size at which a file is rotated; one older file is kept.
const FILE_BYTES_MAX: u64 = 4 * 1024 * 1024;

/// Only the user of the agent may read the journal.
const MODE: u32 = 0o600;

/// Entries that may wait for the writer.
const WAITING_MAX: usize = 64;

/// The number of entries kept in memory for the REST API.
const SHOWN_MAX: usize = 500;

/// One entry as REST and `gardenctl timeline` see it.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Shown {
    /// The number of the entry since the agent started.
    pub seq: u64,
    /// Milliseconds since 1970.
    pub wall_ms: i64,
    /// Nanoseconds on the member's boot clock.
    pub mono_ns: u64,
    /// The member that made the decision.
    pub member: String,
    /// The rule's id.
    pub rule: String,
    /// The rule's message.
    pub reason: String,
    /// The names of the actions.
    pub actions: Vec<String>,
    /// The number of preceding entries that were dropped because the writer thread had fallen
    /// behind.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub left_out: u64,
    /// The facts for the report on the commits that a leader change has lost; `None` in entries of
    /// older versions.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub evidence: Option<Evidence>,
}

#[expect(
    clippy::trivially_copy_pass_by_ref,
    reason = "serde hands out a reference"
)]
fn is_zero(n: &u64) -> bool {
    *n == 0
}

/// One line of the file: what was decided, and all that it was decided from.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Entry {
    /// The part that people read.
    pub shown: Shown,
    /// The observed state.
    pub observation: Observation,
    /// The state that the decision rules had kept from earlier cycles.
    pub memory: Memory,
    /// The settings in force.
    pub settings: Settings,
    /// What was decided.
    pub decision: Decision,
}

/// The newest entries, for the REST API.
#[derive(Clone, Debug, Default)]
pub struct JournalReader(Arc<Mutex<VecDeque<Shown>>>);

impl JournalReader {
    fn entries(&self) -> MutexGuard<'_, VecDeque<Shown>> {
        // Nothing panics while the lock is held.
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// For how many seconds the last decision has stood.
    pub fn age_seconds(&self) -> Option<i64> {
        Some(
            crate::clock::wall()
                .0
                .saturating_sub(self.entries().back()?.wall_ms)
                / 1000,
        )
    }

    /// Loads the newest entries of `files` (oldest file first) and inserts them before those recorded since startup.
    /// Unreadable lines are skipped, because a crash may have truncated one.
    fn restore(&self, files: &[PathBuf]) {
        #[derive(Deserialize)]
        struct Head {
            shown: Shown,
        }
        let files = files.iter().filter_map(|path| File::open(path).ok());
        let lines = files.flat_map(|file| BufReader::new(file).split(b'\n').map_while(Result::ok));
        let heads = lines.filter_map(|line| serde_json::from_slice::<Head>(&line).ok());
        let earlier: Vec<Shown> = heads.map(|head| head.shown).collect();
        let mut entries = self.entries();
        let room = SHOWN_MAX.saturating_sub(entries.len());
        for shown in earlier.into_iter().rev().take(room) {
            entries.push_front(shown);
        }
    }

    /// The newest `limit` entries as JSON lines, oldest first.
    pub fn lines(&self, limit: usize) -> String {
        let entries = self.entries();
        let skip = entries.len().saturating_sub(limit);
        let mut text = String::new();
        for entry in entries.iter().skip(skip) {
            if let Ok(line) = serde_json::to_string(entry) {
                text.push_str(&line);
                text.push('\n');
            }
        }
        text
    }
}

enum ToWriter {
    Entry(Box<Entry>),
    Flush(SyncSender<()>),
}

/// The journal of this agent.
#[derive(Debug)]
pub struct Journal {
    member: String,
    reader: JournalReader,
    writer: Option<SyncSender<ToWriter>>,
    seq: u64,
    left_out: u64,
}

/// Where the journal of a data directory lives: `<data_dir>.garden/journal.jsonl`. It is outside the data directory, so
/// that reinitialization does not delete it and base backups do not include it.
pub fn path(data_dir: &Path) -> PathBuf {
    let mut name = data_dir.as_os_str().to_owned();
    name.push(".garden");
    PathBuf::from(name).join("journal.jsonl")
}

/// The path of the rotated file.
fn older(path: &Path) -> PathBuf {
    path.with_extension("jsonl.1")
}

impl Journal {
    /// Opens the journal beside `data_dir`. Where that is not possible, entries are kept in memory only, and a warning
    /// is logged.
    pub fn open(data_dir: &Path, member: &str) -> Self {
        let (path, reader) = (path(data_dir), JournalReader::default());
        let writer = match FileWriter::open(&path) {
            Ok(file) => {
                let (sender, receiver) = sync_channel(WAITING_MAX);
                let thread = std::thread::Builder::new().name(String::from("journal"));
                let (reader, files) = (reader.clone(), [older(&path), path.clone()]);
                // Read the old entries in the writer thread, so that startup is not delayed: a
                // leader's restarted agent must be running before the lease expires.
                let work = move || {
                    reader.restore(&files);
                    file.without_earlier_secrets().run(&receiver);
                };
                match thread.spawn(work) {
                    Ok(_) => Some(sender),
                    Err(err) => {
                        tracing::warn!("cannot write the decision journal: {err}");
                        None
                    }
                }
            }
            Err(err) => {
                tracing::warn!(
                    "cannot write the decision journal {}: {err}",
                    path.display()
                );
                None
            }
        };
        Self {
            member: member.to_owned(),
            reader,
            writer,
            seq: 0,
            left_out: 0,
        }
    }

    /// A reader for the REST API.
    pub fn reader(&self) -> JournalReader {
        self.reader.clone()
    }

    /// Records a decision.
    pub fn record(
        &mut self,
        o: &Observation,
        memory: &Memory,
        s: &Settings,
        decision: &Decision,
        silence: &Silence,
    ) {
        self.seq += 1;
        let shown = Shown {
            seq: self.seq,
            wall_ms: o.wall.0,
            mono_ns: o.now.0,
            member: self.member.clone(),
            rule: decision.reason.rule().to_owned(),
            reason: decision.reason.to_string(),
            actions: decision.actions.iter().map(action_name).collect(),
            left_out: self.left_out,
            evidence: Some(Evidence::of(o, memory, s, decision, silence)),
        };
        {
            let mut entries = self.reader.entries();
            if entries.len() >= SHOWN_MAX {
                entries.pop_front();
            }
            entries.push_back(shown.clone());
        }
        let Some(writer) = &self.writer else { return };
        let entry = Box::new(Entry {
            shown,
            observation: o.clone(),
            memory: memory.clone(),
            settings: s.clone(),
            decision: decision.clone(),
        });
        match writer.try_send(ToWriter::Entry(entry)) {
            Ok(()) => self.left_out = 0,
            Err(TrySendError::Full(_) | TrySendError::Disconnected(_)) => self.left_out += 1,
        }
    }

    /// Waits briefly until the recorded entries are written.
    pub fn flush(&self) {
        let Some(writer) = &self.writer else { return };
        let (done, wait) = sync_channel(1);
        if writer.try_send(ToWriter::Flush(done)).is_ok() {
            // A stalled disk must not block the agent's exit.
            let _ = wait.recv_timeout(std::time::Duration::from_millis(500));
        }
    }
}

/// The serialized name, which stays when a variant is renamed.
fn action_name(action: &proto::core::Action) -> String {
    let json = serde_json::to_string(action).unwrap_or_default();
    json.split('"').nth(1).unwrap_or_default().to_owned()
}

struct FileWriter {
    path: PathBuf,
    file: File,
    size: u64,
    /// The directory has not been synced since the file was opened.
    name_unsynced: bool,
}

impl FileWriter {
    fn open(path: &Path) -> std::io::Result<Self> {
        if let Some(dir) = path.parent() {
            std::fs::create_dir_all(dir)?;
        }
        let mut options = OpenOptions::new();
        let file = options.create(true).append(true).mode(MODE).open(path)?;
        file.set_permissions(Permissions::from_mode(MODE))?;
        let size = file.metadata()?.len();
        Ok(Self {
            path: path.to_owned(),
            file,
            size,
            name_unsynced: true,
        })
    }

    /// Hides the secrets that an earlier version has written, and opens the file again.
    fn without_earlier_secrets(self) -> Self {
        let hidden = secrets::hide_in_file(&older(&self.path))
            .and_then(|()| secrets::hide_in_file(&self.path));
        if let Err(err) = hidden {
            tracing::warn!(
                "the decision journal may still have secrets of an earlier version: {err}"
            );
        }
        Self::open(&self.path).unwrap_or(self)
    }

    fn run(mut self, entries: &Receiver<ToWriter>) {
        while let Ok(first) = entries.recv() {
            // One sync covers all waiting entries, so that the writer keeps up on a slow disk.
            let batch: Vec<_> = std::iter::once(first).chain(entries.try_iter()).collect();
            let mut waiting = Vec::new();
            let mut written = Ok(());
            for message in batch {
                match message {
                    ToWriter::Entry(entry) => written = written.and(self.write(&entry)),
                    ToWriter::Flush(done) => waiting.push(done),
                }
            }
            if let Err(err) = written.and(self.sync()) {
                tracing::warn!("cannot write the decision journal: {err}");
            }
            for done in waiting {
                let _ = done.try_send(());
            }
        }
    }

    /// The last decisions before a reset of the machine are those that explain it.
    fn sync(&mut self) -> std::io::Result<()> {
        self.file.sync_data()?;
        if let Some(dir) = self.path.parent()
            && std::mem::take(&mut self.name_unsynced)
        {
            File::open(dir)?.sync_all()?;
        }
        Ok(())
    }

    fn write(&mut self, entry: &Entry) -> std::io::Result<()> {
        let line = secrets::line(serde_json::to_value(entry)?).into_bytes();
        if self.size > FILE_BYTES_MAX {
            self.file.sync_data()?;
            std::fs::rename(&self.path, older(&self.path))?;
            *self = Self::open(&self.path)?;
        }
        self.file.write_all(&line)?;
        self.size += line.len() as u64;
        Ok(())
    }
}

/// How a recorded decision compares with the decision that this version makes from the same inputs.
#[derive(Clone, Debug, PartialEq)]
pub enum Replayed {
    /// The same decision.
    Same {
        /// The rule's id and message.
        reason: String,
    },
    /// The replay chose the same rule, but details differ. This is normal for an entry written by
    /// another version.
    SameRule {
        /// The rule's id and message, followed by the actions if their names have changed.
        reason: String,
    },
    /// The replay chose a different rule.
    Differs {
        /// The decision in the journal.
        recorded: String,
        /// The decision of the replay.
        now: String,
    },
    /// The line is not a valid entry.
    Unreadable {
        /// The line number, starting at 1.
        line: usize,
        /// The parse error.
        problem: String,
    },
}

/// Whether two decisions are equal, apart from the text that the journal hides.
fn is_same(recorded: &Decision, now: &Decision) -> bool {
    let shown = |decision: &Decision| {
        let mut value = serde_json::to_value(decision).ok()?;
        secrets::hide_in(&mut value);
        Some(value)
    };
    recorded == now || shown(recorded).is_some_and(|recorded| Some(recorded) == shown(now))
}

fn same_rule(recorded: &Decision, now: &Decision) -> String {
    let names = |decision: &Decision| {
        let names: Vec<String> = decision.actions.iter().map(action_name).collect();
        names.join(", ")
    };
    let reason = format!("{}: {}", now.reason.rule(), now.reason);
    match (names(recorded), names(now)) {
        (recorded, now) if recorded == now => reason,
        (recorded, now) => format!("{reason} (actions recorded: [{recorded}], now: [{now}])"),
    }
}

/// Runs the decision rules on the inputs of each journal entry, and compares the result with the recorded decision.
pub fn replay(text: &str) -> Vec<Replayed> {
    let one = |(index, line): (usize, &str)| match serde_json::from_str::<Entry>(line) {
        Err(err) => Replayed::Unreadable {
            line: index + 1,
            problem: err.to_string(),
        },
        Ok(entry) => {
            let (now, _) = proto::core::decide(&entry.observation, &entry.memory, &entry.settings);
            if is_same(&entry.decision, &now) {
                let rule = now.reason.rule();
                Replayed::Same {
                    reason: format!("{rule}: {}", now.reason),
                }
            } else if now.reason.rule() == entry.decision.reason.rule() {
                Replayed::SameRule {
                    reason: same_rule(&entry.decision, &now),
                }
            } else {
                Replayed::Differs {
                    recorded: format!("{:#?}", entry.decision),
                    now: format!("{now:#?}"),
                }
            }
        }
    };
    text.lines()
        .enumerate()
        .filter(|(_, line)| !line.trim().is_empty())
        .map(one)
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use proto::core::Action;

    #[test]
    fn actions_keep_their_released_names() {
        assert_eq!(
            action_name(&Action::CutOff(proto::ids::Epoch(1))),
            "Promise"
        );
    }

    #[test]
    fn a_restarted_agent_shows_earlier_journal_entries() {
        let scratch = tempfile::tempdir().expect("a directory");
        let dir = scratch.path();
        let path = path(&dir.join("data"));
        std::fs::create_dir_all(path.parent().expect("a parent")).expect("a directory");
        let line = |seq: usize| {
            let shown =
                r#""wall_ms":1,"mono_ns":1,"member":"a","rule":"r","reason":"x","actions":[]"#;
            format!("{{\"shown\":{{\"seq\":{seq},{shown}}},\"observation\":7}}\n")
        };
        let old: String = (1..=SHOWN_MAX).map(line).collect();
        std::fs::write(older(&path), old).expect("written");
        std::fs::write(&path, line(SHOWN_MAX + 1) + "{\"shown\":{\"se").expect("written");
        let journal = Journal::open(&dir.join("data"), "a");
        let (done, wait) = sync_channel(1);
        let writer = journal.writer.as_ref().expect("a writer");
        assert!(writer.send(ToWriter::Flush(done)).is_ok());
        wait.recv().expect("flushed");
        let shown: Vec<u64> = journal.reader.entries().iter().map(|e| e.seq).collect();
        assert_eq!(shown, (2..=SHOWN_MAX as u64 + 1).collect::<Vec<_>>());
    }

    #[test]
    fn an_entry_with_the_same_rule_and_other_actions_takes_one_line() {
        let corpus = concat!(
            env!("CARGO_MANIFEST_DIR"),
            "/../proto/tests/corpus/decision"
        );
        let file = std::fs::read_dir(corpus).expect("the corpus").next();
        let text = std::fs::read(file.expect("a file").expect("a file").path()).expect("read");
        let mut entry: serde_json::Value = serde_json::from_slice(&text).expect("JSON");
        let observation = serde_json::from_value(entry["observation"].clone()).expect("facts");
        let memory = serde_json::from_value(entry["memory"].clone()).expect("a memory");
        let settings = serde_json::from_value(entry["settings"].clone()).expect("settings");
        let (mut decision, _) = proto::core::decide(&observation, &memory, &settings);
        decision.actions.push(Action::Answer {
            request: proto::core::decision::OperatorRequest::ScheduledRestart,
            outcome: proto::core::decision::RequestOutcome::Started,
        });
        entry["decision"] = serde_json::to_value(&decision).expect("JSON");
        entry["shown"] = serde_json::json!({
            "seq": 1, "wall_ms": 1, "mono_ns": 1, "member": "a", "rule": "r", "reason": "x", "actions": [],
        });
        let replayed = replay(&entry.to_string());
        let [Replayed::SameRule { reason }] = replayed.as_slice() else {
            panic!("{replayed:?}");
        };
        assert!(reason.starts_with(decision.reason.rule()), "{reason}");
        assert!(reason.contains("Answer], now: ["), "{reason}");
        assert_eq!(reason.lines().count(), 1);
    }

    #[test]
    fn nobody_else_may_read_the_journal_also_when_an_earlier_version_made_it() {
        let scratch = tempfile::tempdir().expect("a directory");
        let dir = scratch.path();
        let path = dir.join("journal.jsonl");
        std::fs::write(&path, "").expect("written");
        std::fs::set_permissions(&path, Permissions::from_mode(0o644)).expect("set");
        let file = FileWriter::open(&path).expect("opened").file;
        let mode = file.metadata().expect("seen").permissions().mode();
        assert_eq!(mode & 0o777, MODE);
    }
}
