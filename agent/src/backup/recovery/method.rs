//! Restores with `garden.restore_method`. There is no catalog, so the choice is checked after the download, with the
//! history files that `restore_command` can fetch.

use super::{Attempts, History, Private, Programs, Request, examine, files};
use crate::postgres::conf::{escape, limited};
use crate::postgres::jobs::archive;
use crate::postgres::pgdata::wal_end::segment;
use crate::postgres::pgdata::{self, controldata, history};
use crate::postgres::tool::{self, Tool};
use crate::postgres::{fetch_wal, flush};
use anyhow::{Context, Result, bail, ensure};
use garden_backup::choice::{Archive, Base, Branch, Plan, Refusal, choose, replacement};
use garden_config::secret::Secret;
use jiff::{SignedDuration, Timestamp};
use proto::core::seen::ControlState;
use proto::wal::{Lsn, Timeline, TimelineHistory};
use std::collections::{BTreeMap, BTreeSet};

/// Where a probe puts its file, relative to the copy.
const PROBE: &str = "pg_wal/garden.probe";

/// The error for a `restore_command` that leaves no file.
pub(super) const WRITES_ELSEWHERE: &str =
    "restore_command reports success, but does not write to %p in the copy, as with WAL-G's daemon";

/// Restores a backup that is in the right history, and returns the plan and the `restore_command`.
pub(super) async fn restore(
    programs: &Programs,
    method: &Secret,
    request: &Request,
    attempts: &Attempts,
) -> Result<(Plan, String)> {
    admit(request)?;
    let (copy, target) = (request.server(programs), request.target.time());
    let until = match attempts.failed.last() {
        Some(damaged) => damaged.from - SignedDuration::from_secs(1),
        None => target.unwrap_or_else(Timestamp::now),
    };
    let mut backup = run(&copy, method, request, until).await?;
    loop {
        let command = restore_command(programs, request).await?;
        let probe = Probe::new(&copy, fetch_wal::patient(&command, &copy.work)).await?;
        let found = Archive {
            branches: probe.branches(request, backup.timeline).await?,
            backups: vec![backup.clone()],
            led: Vec::new(),
        };
        let followed = match choose(&found, &request.history, target, attempts.too_late) {
            Ok(mut plan) => {
                (plan.archived, plan.skipped) = (None, attempts.failed.clone());
                return Ok((plan, command));
            }
            Err(Refusal::Unreachable(followed)) => followed,
            Err(refusal) => return Err(refusal.into()),
        };
        // A backup from before the fork is in both histories.
        let mut forks = followed.switches.iter();
        let fork = forks.find(|switch| switch.parent == backup.timeline);
        let earlier = backup.from - SignedDuration::from_secs(1);
        let earlier = fork
            .and_then(replacement::left_out)
            .map_or(earlier, |at| at.min(earlier));
        let cause = format!(
            "the backup from {} is not in the history of timeline {}, and there is no earlier one",
            backup.from, followed.timeline
        );
        request.place().clear(programs).await?;
        backup = run(&copy, method, request, earlier).await.context(cause)?;
    }
}

/// Refuses what a method cannot do.
pub(super) fn admit(request: &Request) -> Result<()> {
    ensure!(
        request.preference.backup.is_none(),
        "garden.restore_method chooses the backup itself: remove --backup"
    );
    Ok(())
}

/// The error for a backup that cannot stop at the target.
pub(super) fn too_new(backup: Timestamp) -> String {
    format!(
        "the backup is from {backup}, which is not before the target: garden.restore_method must choose an earlier one"
    )
}

/// Runs the method for a backup from before `until`.
async fn run(copy: &Private, method: &Secret, request: &Request, until: Timestamp) -> Result<Base> {
    let (programs, dir) = (&copy.programs, &request.dir);
    programs.doing("running garden.restore_method");
    let shell = programs
        .shell(method)
        .env("TARGET_TIME", files::time_text(until));
    // Newer versions of pgBackRest would refuse a backup that does not lead to the archive's highest timeline.
    let ran = programs.run(shell.env("PGBACKREST_TARGET_TIMELINE", "current"));
    ran.await.context("garden.restore_method has failed")?;
    ensure!(
        dir.join("global/pg_control").exists(),
        "garden.restore_method has not restored a backup into $DATA_DIR"
    );
    files::adopt(programs, request).await?;
    let from = examine::backup_time(programs).await?;
    ensure!(from <= until, too_new(from));
    let control = controldata::read_all(&programs.ctx).await?.data;
    // PostgreSQL itself syncs a directory that was not shut down cleanly.
    if control.state != ControlState::InProduction {
        programs.doing("syncing the restored files");
        programs.run(flush::program(&programs.ctx)).await?;
    }
    Ok(Base {
        label: from.to_string(),
        timeline: control.timeline,
        end: control.checkpoint,
        from,
        bytes: 0,
        damage: None,
        is_misdated: false,
    })
}

/// The command that the method has written, or else the member's. A primary's own files have none.
async fn restore_command(programs: &Programs, request: &Request) -> Result<String> {
    let configured = archive::restore_command(&programs.ctx);
    let line = configured.map(|text| format!("restore_command = '{}'", escape(&text)));
    let copy = request.server(programs);
    let copy = copy.with_defaults(&line.unwrap_or_default())?;
    let file = format!("--config_file={}", copy.config_file.display());
    let data = format!("--data_directory={}", request.dir.display());
    let show = programs.tool("postgres", &["-C", "restore_command", &file, &data, "-D"]);
    let shown = programs.run(show.arg(&request.dir)).await?.stdout;
    // A standby's own command would give up on an archive that fails.
    let command = limited::owners(String::from_utf8_lossy(&shown).trim());
    ensure!(
        !command.is_empty(),
        "garden.restore_method has written no restore_command, and postgresql.recovery_conf has none"
    );
    Ok(command)
}

/// Asks the archive for single files. An error is repeated, and never taken for absence.
struct Probe<'a> {
    copy: &'a Private,
    command: String,
    segment_bytes: u64,
}

impl<'a> Probe<'a> {
    /// `command` must be patient.
    async fn new(copy: &'a Private, command: String) -> Result<Self> {
        let control = controldata::read_all(&copy.programs.ctx).await?;
        Ok(Self {
            copy,
            command,
            segment_bytes: control.wal_segment,
        })
    }

    /// Fetches a file to [`PROBE`], and returns whether the archive has it.
    async fn fetch(&self, name: &str) -> Result<bool> {
        let (programs, dir) = (&self.copy.programs, self.copy.programs.ctx.data_dir());
        let script = Tool {
            limit: None,
            ..archive::script(&dir, &self.command, PROBE, name)
        };
        let script = script.hiding(&self.command).dies_with_us();
        let output = tool::run_until(script, &programs.cancel).await?;
        match output.status.code() {
            Some(0) if dir.join(PROBE).exists() => Ok(true),
            Some(0) => bail!(WRITES_ELSEWHERE),
            Some(1) => Ok(false),
            _ => bail!(
                "the archive has failed: {}",
                fetch_wal::failure(&self.copy.work).unwrap_or_else(|| output.last_words())
            ),
        }
    }

    async fn has(&self, timeline: Timeline, position: Lsn) -> Result<bool> {
        let name = segment(timeline, position, self.segment_bytes);
        let found = self.fetch(&name).await?;
        pgdata::remove_durably(&self.copy.programs.ctx.data_dir().join(PROBE))?;
        Ok(found)
    }

    async fn history(&self, timeline: Timeline) -> Result<Option<TimelineHistory>> {
        if timeline <= Timeline::FIRST || !self.fetch(&history::name(timeline)).await? {
            return Ok(None);
        }
        let path = self.copy.programs.ctx.data_dir().join(PROBE);
        let text = std::fs::read_to_string(&path)?;
        std::fs::remove_file(path)?;
        Ok(Some(TimelineHistory::parse(timeline, &text)?))
    }

    /// The timelines that can matter for a backup of the timeline `first`.
    async fn branches(&self, request: &Request, first: Timeline) -> Result<Vec<Branch>> {
        let (mut wanted, mut next) = (BTreeSet::new(), first.next());
        match &request.history {
            History::Own { history, .. } => {
                let has_abandoned = history.switches.iter().any(replacement::is_restore);
                let others = (first.0..history.timeline.0).map(Timeline);
                wanted.extend(
                    others
                        .filter(|number| has_abandoned && history.switch_point(*number).is_none()),
                );
                wanted.insert(history.timeline);
                next = history.timeline.next();
            }
            History::Named(named) => wanted.extend([*named]),
            History::FromArchive => {}
        }
        let mut files = Vec::new();
        for number in wanted {
            files.extend(self.history(number).await?);
        }
        while let Some(file) = self.history(next).await? {
            files.push(file);
            next = next.next();
        }
        let mut branches = BTreeMap::<Timeline, Branch>::new();
        for file in files {
            // Whether the parent has gone on beyond the fork shows whether the archive is ambiguous.
            if let (History::FromArchive, Some(fork)) = (&request.history, file.switches.last()) {
                let beyond = Lsn(fork.switch.0.next_multiple_of(self.segment_bytes));
                if self.has(fork.parent, beyond).await? {
                    let parent = branches.entry(fork.parent).or_default();
                    parent.last = parent.last.max(Some(beyond));
                }
            }
            let own = branches.entry(file.timeline).or_default();
            own.history = Some(file);
        }
        // These exist without a history file.
        let is_named = request.history == History::Named(Timeline::FIRST);
        for number in [first]
            .into_iter()
            .chain(is_named.then_some(Timeline::FIRST))
        {
            branches
                .entry(number)
                .or_default()
                .last
                .get_or_insert(Lsn::NONE);
        }
        let numbered = branches.into_iter();
        Ok(Vec::from_iter(
            numbered.map(|(timeline, rest)| Branch { timeline, ..rest }),
        ))
    }

    /// Whether the segment at `end` is missing although one of the next two is there.
    async fn has_gap(&self, followed: &TimelineHistory, end: Lsn) -> Result<bool> {
        let at = |ahead: u64| {
            let last_byte = (end.0 / self.segment_bytes + ahead + 1) * self.segment_bytes - 1;
            let later = followed.switches.iter().find(|s| s.switch.0 > last_byte);
            (
                later.map_or(followed.timeline, |s| s.parent),
                Lsn(last_byte),
            )
        };
        let mut present = Vec::new();
        // Backwards, because the cluster may archive these files meanwhile.
        for (timeline, position) in [2, 1, 0].map(at) {
            present.push(self.has(timeline, position).await?);
        }
        Ok(present.windows(2).any(|pair| pair == [true, false]))
    }
}

/// Whether the archive of a finished recovery goes on after a missing segment.
pub(super) async fn has_gap(copy: &Private, plan: &Plan, end: Lsn) -> Result<bool> {
    const IN_FORCE: &str = "SELECT pg_catalog.current_setting('restore_command')";
    let command = copy.session().await?.query_one(IN_FORCE, &[]).await?;
    let probe = Probe::new(copy, command.try_get(0)?).await?;
    probe.has_gap(&plan.history, end).await
}
