//! Reads the files of backups and of WAL, and compares them with their checksums; see [`garden_backup::verification`].

use super::Repository;
use super::copy::path_option;
use super::read::File;
use super::run::{Call, Failed};
use anyhow::{Result, ensure};
use garden_backup::Survey;
use garden_backup::logbook::{Outcome, Verification};
use garden_backup::verification::{self, LEAST_SEGMENT, LEAST_SHARE, Report, Scope};
use std::collections::BTreeSet;
use std::path::Path;
use std::time::Duration;
use tokio_util::sync::CancellationToken;

/// pgBackRest repeats a failed read after a pause, and prints only what is wrong.
const SILENCE: Duration = Duration::from_secs(600);

/// A file of the archive.
struct Segment {
    /// Such as `15-1/000000010000000000000007`.
    key: String,
    /// The SHA-1 of its content, from its name.
    checksum: String,
    bytes: u64,
}

impl Segment {
    fn of(path: &str, file: &File) -> Option<Self> {
        let (directory, name) = (path.split('/').next()?, path.rsplit('/').next()?);
        let (name, rest) = name.split_once('-').filter(|(name, _)| name.len() == 24)?;
        Some(Self {
            key: format!("{directory}/{name}"),
            checksum: rest
                .get(..40)
                .filter(|_| !rest.ends_with(".tmp"))?
                .to_owned(),
            bytes: file.size.max(LEAST_SEGMENT),
        })
    }
}

/// The segments that the agent reads itself: the suspects, and the next share.
#[derive(Default)]
struct Selection {
    /// The directory of the present database, with a slash. `archive-get` reaches no other.
    own: String,
    suspects: BTreeSet<String>,
    /// What is left of the share, and the last segment in it.
    bytes: u64,
    cursor: Option<String>,
    has_more: bool,
    chosen: Vec<Segment>,
}

impl Selection {
    fn offer(&mut self, segment: Segment) {
        if !segment.key.starts_with(&self.own) {
            return;
        }
        let is_next = Some(&segment.key) > self.cursor.as_ref();
        let is_in_share = is_next && self.bytes > 0;
        self.has_more |= is_next && !is_in_share;
        if is_in_share {
            self.bytes = self.bytes.saturating_sub(segment.bytes);
            self.cursor = Some(segment.key.clone());
        }
        if is_in_share || self.suspects.contains(&segment.key) {
            self.chosen.push(segment);
        }
    }
}

impl Repository {
    /// Verifies the repository, or a share of it that includes the backup `urgent`. The caller completes the outcome.
    ///
    /// # Errors
    /// When the repository cannot be read. Damage is no error.
    pub async fn verify(
        &self,
        survey: &Survey,
        (urgent, data_dir): (Option<&str>, &Path),
        cancel: &CancellationToken,
    ) -> Result<Outcome> {
        let mut wal_bytes = 0_u64;
        let mut count = |segment: Segment| wal_bytes = wal_bytes.saturating_add(segment.bytes);
        self.segments(&mut count, cancel).await?;
        let last = survey.logbook.verification.clone().unwrap_or_default();
        let share = verification::share(survey, LEAST_SHARE);
        let scope = verification::scope(survey, wal_bytes, share, urgent);
        let (mut report, mut spent) = (Report::default(), last.overdrawn);
        let mut wal = Selection {
            own: format!(
                "{}/",
                survey.catalog.current().map_or("", |db| &db.directory)
            ),
            cursor: last.cursor,
            ..Selection::default()
        };
        match &scope {
            Scope::Whole => self.read_backups(None, &mut report, cancel).await?,
            Scope::Share(labels, bytes) => {
                wal.bytes = *bytes;
                for label in labels {
                    let known = report.backups.len();
                    if !report.backups.contains_key(label) {
                        self.read_backups(Some(label), &mut report, cancel).await?;
                    }
                    spent = spent.saturating_add(match report.backups.len() - known {
                        0 => 0,
                        1 => verification::cost(survey, label),
                        _ => verification::total(survey, wal_bytes),
                    });
                }
            }
        }
        self.confirm_damage(survey, &mut report, cancel).await?;
        let named = report
            .suspects
            .iter()
            .map(|name| format!("{}{name}", wal.own));
        wal.suspects = named.chain(survey.logbook.damaged_wal.clone()).collect();
        self.segments(&mut |segment| wal.offer(segment), cancel)
            .await?;
        let mut damaged_wal = survey.logbook.damaged_wal.clone();
        damaged_wal.retain(|key| !key.starts_with(&wal.own));
        damaged_wal.extend(self.damaged(wal.chosen, data_dir, cancel).await?);
        let is_whole = scope == Scope::Whole;
        Ok(Outcome {
            verification: Verification {
                number: last.number.saturating_add(1),
                is_whole,
                cursor: wal.cursor.filter(|_| wal.has_more && !is_whole),
                overdrawn: if is_whole {
                    0
                } else {
                    spent.saturating_sub(share / 2)
                },
                ..Verification::default()
            },
            backups: report.backups,
            damaged_wal,
            proves: false,
        })
    }

    async fn segments(
        &self,
        found: &mut (dyn FnMut(Segment) + Send),
        cancel: &CancellationToken,
    ) -> Result<()> {
        let mut add = |path: &str, file: File| Segment::of(path, &file).map_or((), &mut *found);
        let walked = self
            .walk(&format!("archive/{}", self.stanza), &mut add, cancel)
            .await;
        walked.map_err(|error| self.unreadable(error))
    }

    async fn read_backups(
        &self,
        label: Option<&str>,
        report: &mut Report,
        cancel: &CancellationToken,
    ) -> Result<()> {
        let args = [
            "verify",
            "--output=text",
            "--verbose",
            "--log-level-console=info",
            "--process-max=1",
        ];
        let mut call = self.call(&args).await?;
        call.tool
            .args
            .extend(label.map(|label| format!("--set={label}").into()));
        in_background(&mut call, "exec nice \"$@\"");
        call.run(&mut |line| report.add(line), cancel).await?;
        let is_read = label.map_or(!report.backups.is_empty(), |it| {
            report.backups.contains_key(it)
        });
        ensure!(is_read, "pgBackRest has reported nothing about the backups");
        // pgBackRest calls a file invalid if it cannot fetch it.
        self.catalog(cancel).await.map(drop)
    }

    /// Whether the storage delivers the bytes of a segment, and pgBackRest still cannot fetch it. The two requests take
    /// turns, so that a passing error of the storage is no damage. `data_dir` is of the segment's database.
    pub async fn is_damaged(
        &self,
        name: &str,
        data_dir: &Path,
        cancel: &CancellationToken,
    ) -> bool {
        let examine = async {
            let (base, mut paths) = (self.request(&[]).await.ok()?, Vec::new());
            let archive = format!("archive/{}", self.stanza);
            for database in self.catalog(cancel).await.ok()?.databases {
                let dir = format!("{archive}/{}/{}", database.directory, name.get(..16)?);
                let files = base.with(&["repo-ls", &dir]).text(cancel).await.ok()??;
                let own = files.lines().filter(|file| {
                    file.strip_prefix(name)
                        .is_some_and(|rest| rest.starts_with('-'))
                });
                paths.extend(own.map(|file| format!("{dir}/{file}")));
            }
            let mut fetch = base.with(&["archive-get", "--no-archive-async", name, "/dev/null"]);
            fetch.tool = fetch.tool.arg(path_option("pg1-path", data_dir));
            for _ in 0..3 {
                for path in &paths {
                    let raw = base.with(&["repo-get", "--raw", path]);
                    raw.run(&mut |_| {}, cancel).await.ok()?;
                }
                fetch.text(cancel).await.err()?.downcast::<Failed>().ok()?;
            }
            Some(!paths.is_empty())
        };
        examine.await == Some(true)
    }

    /// Reads the backups again that are newly invalid, because an outage of the repository has the same effect.
    async fn confirm_damage(
        &self,
        survey: &Survey,
        report: &mut Report,
        cancel: &CancellationToken,
    ) -> Result<()> {
        let mut again = Report::default();
        for (label, is_intact) in &mut report.backups {
            let entry = survey.logbook.backups.get(label);
            if *is_intact || entry.is_none_or(|it| it.is_corrupt) {
                continue;
            }
            if !again.backups.contains_key(label) {
                self.read_backups(Some(label), &mut again, cancel).await?;
            }
            *is_intact = again.backups.get(label) == Some(&true);
        }
        Ok(())
    }

    /// Fetches each segment as a recovery does. One is damaged if that fails twice while the repository responds.
    async fn damaged(
        &self,
        segments: Vec<Segment>,
        data_dir: &Path,
        cancel: &CancellationToken,
    ) -> Result<BTreeSet<String>> {
        let mut damaged = BTreeSet::new();
        let mut base = self.call(&["archive-get", "--no-archive-async"]).await?;
        base.tool = base.tool.arg(path_option("pg1-path", data_dir));
        in_background(&mut base, "nice \"$@\" | nice sha1sum");
        for Segment { key, checksum, .. } in segments {
            let call = base.with(&[key.rsplit('/').next().unwrap_or_default(), "/dev/stdout"]);
            if !has_checksum(&call, &checksum, cancel).await? {
                self.catalog(cancel).await?;
                let is_intact = has_checksum(&call, &checksum, cancel).await?;
                damaged.extend((!is_intact).then_some(key));
            }
        }
        Ok(damaged)
    }
}

async fn has_checksum(call: &Call, checksum: &str, cancel: &CancellationToken) -> Result<bool> {
    Ok(call
        .text(cancel)
        .await?
        .is_some_and(|sum| sum.starts_with(checksum)))
}

/// Runs the call as the arguments of this script, which lowers its priority.
fn in_background(call: &mut Call, script: &str) {
    let program = std::mem::replace(&mut call.tool.program, "/bin/sh".into());
    let before = ["-c".into(), script.into(), "sh".into(), program];
    call.tool.args.splice(0..0, before);
    call.stall_limit = SILENCE;
}
