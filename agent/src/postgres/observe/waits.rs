//! Detects a hanging `restore_command` through `/proc`. PostgreSQL does not log that, and cannot be queried while it is
//! starting.

pub use crate::postgres::shared::event::Waiting;

use crate::clock;
use crate::postgres::conf::{is_supplied, settings};
use crate::postgres::context::PgContext;
use crate::postgres::pgdata::children::title;
use garden_config::AgentConfig;
use garden_guardian::proc::{self, Process};
use proto::config::ClusterConfig;
use proto::core::seen::{self, LocalPostgres, Sql};
use proto::time::MonoTime;
use std::time::Duration;

/// A `restore_command` that runs longer than this is reported.
const PATIENCE: Duration = Duration::from_secs(5);

/// The interval between two scans of `/proc`.
const PAUSE: Duration = Duration::from_secs(1);

/// The command that a startup process waits for.
pub(crate) fn command_of(startup: i32) -> Option<Waiting> {
    let mut all = Vec::new();
    proc::all(&mut all).ok()?;
    waited_for(&all, startup)
}

fn waited_for(all: &[Process], startup: i32) -> Option<Waiting> {
    let child = all.iter().find(|process| process.parent == startup)?;
    let ticks = nix::unistd::sysconf(nix::unistd::SysconfVar::CLK_TCK).ok()??;
    let ticks = u64::try_from(ticks).ok().filter(|ticks| *ticks > 0)?;
    Some(Waiting {
        pid: child.pid,
        since: MonoTime(child.start.saturating_mul(1_000_000_000 / ticks)),
        file: file_in(&title(child.pid)),
    })
}

/// The name of the WAL segment or history file in a command line.
fn file_in(command: &str) -> Option<String> {
    let is_wal = |word: &&str| {
        let (stem, rest) = word.split_at_checked(8).unwrap_or_default();
        let hex = |text: &str| !text.is_empty() && text.bytes().all(|b| b.is_ascii_hexdigit());
        hex(stem) && (rest == ".history" || (rest.len() == 16 && hex(rest)))
    };
    let mut words = command.split(|c: char| !c.is_ascii_alphanumeric() && c != '.');
    words.find(is_wal).map(str::to_owned)
}

/// Like [`command_of`], but finds the startup process among the postmaster's children, without a query.
fn command_under(postmaster: i32) -> Option<Waiting> {
    let mut all = Vec::new();
    proc::all(&mut all).ok()?;
    let children = all.iter().filter(|process| process.parent == postmaster);
    let mut startup = children.filter(|process| title(process.pid).contains("startup"));
    waited_for(&all, startup.next()?.pid)
}

/// Watches for a hanging `restore_command` while the server is starting.
#[derive(Debug, Default)]
pub(crate) struct Watch {
    looked: Option<MonoTime>,
    found: bool,
}

impl Watch {
    /// Returns `Some(Some(_))` at each scan that finds a slow command, `Some(None)` once after it has ended, and
    /// otherwise `None`.
    pub(crate) async fn look(&mut self, postgres: &LocalPostgres) -> Option<Option<Waiting>> {
        let now = clock::now();
        let starting = match (postgres.process, &postgres.sql) {
            (seen::Process::Alive { pid }, Sql::Rejecting) => Some(pid),
            _ => None,
        };
        if starting.is_some() && self.looked.is_some_and(|at| now.since(at) < PAUSE) {
            return None;
        }
        let found = match starting {
            Some(pid) => {
                self.looked = Some(now);
                let look = tokio::task::spawn_blocking(move || command_under(pid));
                look.await.ok().flatten()
            }
            None => None,
        };
        let found = found.filter(|waiting| now.since(waiting.since) >= PATIENCE);
        let before = std::mem::replace(&mut self.found, found.is_some());
        (before || found.is_some()).then_some(found)
    }
}

/// The command that this member runs as a standby: the agent's, or else that of PostgreSQL's own files.
pub fn command_in_force(ctx: &PgContext) -> Option<String> {
    let configured = restore_command(&ctx.config(), &ctx.cluster());
    let state = ctx.archiving.state();
    let configured = configured.filter(|text| !(state.has_own_restore && is_supplied(text)));
    configured.or_else(|| state.included_restore.clone())
}

/// The `restore_command` that the agent configures on a standby.
pub fn restore_command(config: &AgentConfig, cluster: &ClusterConfig) -> Option<String> {
    let state = crate::postgres::conf::ConfState {
        standby: true,
        ..Default::default()
    };
    // The version does not affect `restore_command`.
    settings::recovery_settings(config, cluster, &state, None, 0).remove("restore_command")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_file_is_found_among_the_words_of_the_command() {
        for (command, file) in [
            (
                "sh -c cp /archive/000000010000000000000003 pg_wal/RECOVERYXLOG",
                Some("000000010000000000000003"),
            ),
            (
                "sh -c get --key=deadbeef '00000002.history'",
                Some("00000002.history"),
            ),
            ("sh -c sleep 600", None),
        ] {
            assert_eq!(file_in(command).as_deref(), file, "{command}");
        }
    }

    #[test]
    fn a_slow_restore_command_is_reported_without_its_command_line() {
        let waiting = Waiting {
            pid: 7,
            since: MonoTime(1_000_000_000),
            file: None,
        };
        assert_eq!(
            waiting.sentence(MonoTime(66_000_000_000)),
            "restore_command has been running for 65 s to fetch one file (process 7)"
        );
    }
}
