//! Tells a missing file from a failing archive by trying, because each program has its own statuses and words.
//!
//! A *witness* is a file that the archive has. A file is missing if the command supplies a witness before and after it
//! fails for that file, and fails there as it does for two names that no archive has.
//!
//! The worst case: an archive that supplies the witness, and fails for a file exactly as for a missing one, looks
//! complete. A recovery then ends early, which only its comparison with the expected end reveals. And without a
//! witness, the words decide.

use super::answer::{Answer, Reading, Reply};
use super::attempt::Attempt;
use crate::postgres::shared::tool::Tool;
use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;
use tokio::fs;
use tokio::time::{Instant, timeout_at};

/// Stands for `%f` in a [`Source`]. Replacing a name in the expanded command could also change `%r`, and thereby what a
/// command removes from the archive.
pub(crate) const FILE: &str = "@garden-file@";

/// Stands for `%p`.
pub(crate) const PATH: &str = "@garden-path@";

/// They differ in each part from which an archive may build a path.
const NO_SEGMENTS: [&str; 2] = ["7FFFFFFE7FFFFFFE00000001", "6EEEEEED6EEEEEED00000002"];
const NO_HISTORIES: [&str; 2] = ["7FFFFFFE.history", "6EEEEEED.history"];

/// The C library's words for an outage. A command with several sources may get the witness from one that still works.
const OUTAGES: [&str; 5] = [
    "connection refused",
    "connection timed out",
    "no route to host",
    "name resolution",
    "input/output error",
];

/// The owner's command, which can be asked for any file.
pub(crate) struct Source {
    /// Has [`FILE`] and [`PATH`] in its arguments.
    shell: Tool,
    /// Where the requested file goes, relative to the shell's directory.
    destination: PathBuf,
}

/// `command` with [`FILE`] and [`PATH`] in the place of `%f` and `%p`.
pub(super) fn template(command: &str) -> String {
    let parts = command.split("%%");
    Vec::from_iter(parts.map(|part| part.replace("%f", FILE).replace("%p", PATH))).join("%%")
}

impl Source {
    pub fn new(shell: Tool, destination: PathBuf) -> Self {
        Self { shell, destination }
    }

    fn resolve(&self, path: &Path) -> PathBuf {
        self.shell.cwd.clone().unwrap_or_default().join(path)
    }

    fn command(&self) -> String {
        let last = self.shell.args.last();
        last.map(|text| text.to_string_lossy().into_owned())
            .unwrap_or_default()
    }

    async fn run(&self, name: &str, path: &Path) -> io::Result<Reply> {
        // Some programs refuse to replace a file.
        remove(&self.resolve(path)).await?;
        let mut shell = self.shell.clone();
        let command = self.command().replace(FILE, name);
        shell.args.pop();
        let shell = shell.arg(command.replace(PATH, &path.to_string_lossy()));
        Attempt::start(shell)?.end().await
    }

    /// Fetches a file to the destination.
    pub(super) async fn fetch(&self, name: &str) -> io::Result<(Reading, Reply)> {
        let reply = self.run(name, &self.destination).await?;
        Ok((reply.read(&self.command(), name), reply))
    }

    /// Asks for a file without touching the destination. Returns whether it has arrived.
    pub(super) async fn probe(&self, name: &str) -> io::Result<(bool, Reply)> {
        let scratch = self.scratch();
        let reply = self.run(name, &scratch).await?;
        let has_file = remove(&self.resolve(&scratch)).await?;
        Ok((has_file && reply.status.success(), reply))
    }

    fn scratch(&self) -> PathBuf {
        self.destination.with_added_extension("trial")
    }

    /// Puts a file that PostgreSQL still needs into `wal`, before a command that moves its files loses it in a trial.
    pub(super) async fn keep(&self, name: &str, wal: &Path) -> io::Result<()> {
        let (scratch, kept) = (self.scratch(), self.resolve(&wal.join(name)));
        if !fs::try_exists(&kept).await?
            && self.run(name, &scratch).await?.status.success()
            && fs::try_exists(self.resolve(&scratch)).await?
        {
            fs::rename(self.resolve(&scratch), kept).await?;
        }
        Ok(())
    }

    /// Runs the trial for a file that was not supplied; `None` if the witness is not supplied either.
    pub(super) async fn trial(&self, name: &str, witness: &str) -> io::Result<Option<Answer>> {
        let (true, usual) = self.probe(witness).await? else {
            return Ok(None);
        };
        let [one, other] = match name.ends_with(".history") {
            true => NO_HISTORIES,
            false => NO_SEGMENTS,
        };
        let (_, before) = self.probe(one).await?;
        // The first failure may be from an outage that has ended since.
        let (reading, reply) = self.fetch(name).await?;
        let is_missing = match reading {
            Reading::Plain(Answer::Missing) => true,
            Reading::Plain(answer) => return Ok(Some(answer)),
            Reading::Unclear(_) => {
                let (_, after) = self.probe(other).await?;
                is_like(&reply, &before, &after) && (!is_outage(&reply) || is_outage(&usual))
            }
        };
        Ok(Some(match is_missing && self.probe(witness).await?.0 {
            true => Answer::Missing,
            false => Answer::Error,
        }))
    }

    /// Whether the archive has a file, for a caller that cannot wait: a known convention is believed, and after `limit`
    /// the trial is given up. The destination is removed.
    pub async fn has(
        &self,
        name: &str,
        witnesses: &[String],
        limit: Duration,
    ) -> io::Result<Answer> {
        let deadline = Instant::now() + limit;
        let (reading, _) = timeout_at(deadline, self.fetch(name)).await??;
        let mut answer = reading.guess();
        for witness in witnesses {
            if let Reading::Unclear(_) = reading
                && let Ok(Ok(Some(found))) = timeout_at(deadline, self.trial(name, witness)).await
            {
                answer = found;
                break;
            }
        }
        let has_file = remove(&self.resolve(&self.destination)).await?;
        Ok(match answer {
            Answer::Found if !has_file => Answer::Missing,
            answer => answer,
        })
    }
}

fn is_outage(reply: &Reply) -> bool {
    let output = reply.output.to_lowercase();
    OUTAGES.iter().any(|words| output.contains(words))
}

/// Whether `reply` agrees with the replies before and after it wherever those agree. They differ in names, times and
/// identifiers.
fn is_like(reply: &Reply, before: &Reply, after: &Reply) -> bool {
    let [own, one, other] = [reply, before, after].map(|reply| {
        let words = reply
            .output
            .split(|c: char| c.is_whitespace() || ",:;\"".contains(c));
        Vec::from_iter(words.filter(|word| !word.is_empty()))
    });
    let mut words = own.iter().zip(&one).zip(&other);
    [before.status, after.status] == [reply.status; 2]
        && [one.len(), other.len()] == [own.len(); 2]
        && words.all(|((own, one), other)| own == one || one != other)
}

/// Returns whether the file was there.
async fn remove(path: &Path) -> io::Result<bool> {
    match fs::remove_file(path).await {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(false),
        removed => removed.map(|()| true),
    }
}
