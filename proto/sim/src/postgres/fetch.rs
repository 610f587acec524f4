//! The calls of `restore_command`. A standby makes them one after the other, and does nothing else meanwhile. Its agent
//! limits them with the real [`proto::archive_wait`], as `agent/src/postgres/fetch_wal/calls.rs` does.

use super::super::clock::{T, nanos};
use super::super::mutation::Mutation;
use super::super::run::Archive;
use super::super::world::World;
use super::streaming::SEGMENT;
use super::{HELD, Run, Step};
use crate::trace::Tag;
use proto::archive_wait::{Need, State};
use proto::core::judge::history::UNCHECKED_TIMELINES;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum File {
    Segment,
    /// The history of the standby's own timeline, which `pg_wal` has too.
    OwnHistory,
    NextHistory,
}

/// The calls that precede a step.
#[derive(Clone, Debug)]
pub struct Fetch {
    then: Step,
    /// The first of them is running.
    files: Vec<File>,
    began: T,
    /// The agent that follows the running call, since when, and whether there was a leader then.
    followed: Option<(u32, T, bool)>,
}

/// What the last calls have left unknown, because they failed or were given up.
#[derive(Clone, Copy, Debug, Default)]
pub struct Unfetched {
    pub wal: bool,
    pub history: bool,
}

fn files_before(step: Step) -> &'static [File] {
    use File::*;
    match step {
        Step::Up => &[NextHistory, Segment, Segment],
        Step::Promoted => &[Segment, Segment, NextHistory, OwnHistory],
        _ => &[NextHistory, Segment],
    }
}

fn history_name(tli: u32) -> String {
    format!("{tli:08X}.history")
}

impl World {
    /// How the archive responds to this machine.
    pub fn archive_for(&self, n: usize) -> Archive {
        match self.nodes[n].restore_hangs {
            0 => self.conditions.lasting.archive,
            _ => Archive::HANGS,
        }
    }

    /// How long the archive and DNS may keep a running standby from its stream.
    pub fn time_to_connect(&self) -> T {
        let lasting = self.conditions.lasting;
        let limit = nanos(self.config.native.patience.duration());
        3 * lasting.archive.takes.min(limit) + lasting.lookup.unwrap_or(0)
    }

    fn has_restore_command(&self, n: usize) -> bool {
        self.archives || self.nodes[n].restore_hangs > 0
    }

    /// The agent's state, if it can end a call.
    fn limiter(&mut self, n: usize) -> Option<&mut State> {
        let is_unlimited = self.has(Mutation::RestoreUnlimited);
        let node = &mut self.nodes[n];
        let limits = !is_unlimited && !node.patroni;
        let agent = node
            .agent
            .as_mut()
            .filter(|_| limits && node.agent_frozen == 0);
        agent.map(|agent| &mut agent.archive_wait)
    }

    /// Whether every call returns at once with the archive's response.
    fn archive_is_prompt(&mut self, n: usize) -> bool {
        let now = self.local(n);
        self.archive_for(n) == Archive::WORKS && !self.limiter(n).is_some_and(|s| s.is_quiet(now))
    }

    /// Whether the step must wait for `restore_command`. If so, it is repeated after the last call.
    pub(super) fn waits_for_archive(&mut self, n: usize, step: Step) -> bool {
        let pg = &mut self.nodes[n].pg;
        if pg.fetched_for == Some(step) {
            return false;
        }
        if let Some(fetch) = &mut pg.fetch {
            if step == Step::Promoted && fetch.then != step {
                fetch.then = step;
                fetch.files.truncate(1);
                fetch.files.extend(files_before(step));
            }
            return true;
        }
        let is_prompt = self.archive_is_prompt(n);
        let asks = self.has_restore_command(n) && !self.nodes[n].pg.archive_off;
        let pg = &mut self.nodes[n].pg;
        (pg.unfetched.wal, pg.unfetched.history) = (!is_prompt, !is_prompt);
        if is_prompt || !asks {
            return false;
        }
        pg.fetch = Some(Fetch {
            then: step,
            files: files_before(step).to_vec(),
            began: self.now,
            followed: None,
        });
        self.fetches(n).is_none()
    }

    pub(super) fn fetch_continues(&mut self, n: usize) {
        let pg = &self.nodes[n].pg;
        let life = pg.life;
        // A shutdown ends the command.
        if !matches!(pg.run, Run::Starting | Run::Running) {
            return;
        }
        if let Some(step) = self.fetches(n) {
            self.nodes[n].pg.fetched_for = Some(step);
            self.pg_step(n, life, step);
            self.nodes[n].pg.fetched_for = None;
        }
    }

    /// Advances the calls. Returns the step that has waited for them once all have ended.
    fn fetches(&mut self, n: usize) -> Option<Step> {
        let mut fetch = self.nodes[n].pg.fetch.take()?;
        while let Some(&file) = fetch.files.first() {
            let Some(has_responded) = self.call(n, file, &mut fetch) else {
                if fetch.then == Step::Promoted {
                    self.cover("promotion-hangs");
                }
                self.nodes[n].pg.fetch = Some(fetch);
                self.pg_after(n, HELD, Step::Fetch);
                return None;
            };
            let unfetched = &mut self.nodes[n].pg.unfetched;
            unfetched.wal &= !(has_responded && file == File::Segment);
            unfetched.history &= !(has_responded && file == File::NextHistory);
            fetch.files.remove(0);
            (fetch.began, fetch.followed) = (self.now, None);
        }
        Some(fetch.then)
    }

    /// The file's name, and whether the archive has it.
    fn look_up(&self, n: usize, file: File) -> (String, bool) {
        let disk = &self.nodes[n].disk;
        let tli = self.branches[disk.branch].tli;
        let next = disk.max_tli.max(tli) + 1;
        match file {
            File::Segment => (
                format!("{tli:08X}{:016X}", disk.flush / SEGMENT),
                self.archived_wal.get(&disk.branch) > Some(&disk.flush),
            ),
            File::OwnHistory => (history_name(tli), tli > 1),
            File::NextHistory => (
                history_name(next),
                self.highest_archived(disk.branch) >= next,
            ),
        }
    }

    /// `None` while the call runs, and then whether the archive has responded.
    fn call(&mut self, n: usize, file: File, fetch: &mut Fetch) -> Option<bool> {
        let (name, is_there) = self.look_up(n, file);
        let (archive, inc) = (self.archive_for(n), self.inc(n));
        let (time, now) = (self.now, self.local(n));
        let has_ended = time - fetch.began >= archive.takes;
        let Some(state) = self.limiter(n) else {
            return has_ended.then_some(!archive.fails);
        };
        if fetch.followed.is_none_or(|(agent, ..)| agent != inc) {
            if state.is_missing(&name, now) || (state.is_leaderless() && file == File::OwnHistory) {
                return Some(false);
            }
            if state.refuses(&name, now) {
                return Some(self.give_up(n, &name));
            }
            fetch.followed = Some((inc, time, !state.is_leaderless()));
        }
        let (_, since, had_leader) = fetch.followed?;
        if has_ended {
            match (archive.fails, is_there) {
                (true, _) => {}
                (false, true) => state.note_found(&name),
                (false, false) => state.note_missing(&name, had_leader, now),
            }
            return Some(!archive.fails);
        }
        state
            .limit(now)
            .filter(|limit| time - since >= nanos(*limit))?;
        let alternative = state.alternative(&name);
        let has_no_other = alternative.is_some_and(|upstream| self.source(n, &upstream).is_none());
        (!has_no_other).then(|| self.give_up(n, &name))
    }

    /// Returns what the call yields: no response.
    fn give_up(&mut self, n: usize, name: &str) -> bool {
        let now = self.local(n);
        if self.agent(n).archive_wait.note_refusal(name, now) {
            self.cover("restore-given-up");
            self.tell(n, Tag::Pg, || format!("gives up the call for {name}"));
        }
        false
    }

    /// Before a promotion, the agent asks the archive whether the next timeline number is free
    /// (`agent/src/postgres/jobs/free_timeline.rs`). Returns how long that takes, and whether the archive responds.
    pub fn asks_for_timeline(&mut self, n: usize, above: u32) -> Option<(T, bool)> {
        if !self.has_restore_command(n) || self.archive_is_prompt(n) {
            return None;
        }
        let (archive, now) = (self.archive_for(n), self.local(n));
        let state = self.limiter(n).filter(|s| *s.need() != Need::Archive)?;
        if state.is_missing(&history_name(above + 1), now) {
            return None;
        }
        let limit = nanos(state.limit(now)?);
        let responds = !archive.fails && archive.takes < limit;
        Some((archive.takes.min(limit), responds))
    }

    /// The number that the new timeline must exceed, or `None` if the rules must reserve a higher one.
    pub fn free_timeline(&mut self, n: usize, above: u32, has_responded: bool) -> Option<u32> {
        let (branch, now) = (self.nodes[n].disk.branch, self.local(n));
        if has_responded {
            let above = above.max(self.highest_archived(branch));
            let state = &mut self.agent(n).archive_wait;
            state.note_missing(&history_name(above + 1), false, now);
            return Some(above);
        }
        self.give_up(n, &history_name(above + 1));
        (above >= self.branches[branch].tli + UNCHECKED_TIMELINES).then_some(above)
    }
}
