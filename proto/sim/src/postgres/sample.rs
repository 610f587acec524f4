//! The state of PostgreSQL as its agent samples it.

use super::super::clock::dur;
use super::super::mutation::Mutation;
use super::super::world::World;
use super::{RECORD, Run};
use proto::core::judge::standby_names::Form;
use proto::core::seen::{
    ControlData, ControlState, DataDir, LocalPostgres, OwnCheckpoint, Process, Receiver, Sql,
    SqlSample, WalSender,
};
use proto::ids::{Epoch, SystemId};
use proto::wal::{Lsn, Timeline};

impl World {
    pub fn look_at_postgres(&mut self, n: usize) -> LocalPostgres {
        let node = &self.nodes[n];
        let conf = self.nodes[n]
            .agent
            .as_ref()
            .map(|a| a.applied.clone())
            .filter(|conf| *conf != Default::default());
        let (process, sql) = self.look_at_server(n);
        let disk = &node.disk;
        let there = disk.dir == DataDir::Initialised && node.hidden == 0;
        let tli = if there {
            self.branches[disk.branch].tli
        } else {
            0
        };
        let known = tli > 1 && node.wal_unreadable == 0 && !self.has(Mutation::TimelineNumberOnly);
        let is_new = node.agent.as_ref().is_none_or(|agent| agent.next_job == 0);
        LocalPostgres {
            clean_stop: match self.conditions.unlogged && is_new {
                true => proto::core::seen::CleanStop::Last,
                false => proto::core::seen::CleanStop::Unknown,
            },
            last_reinit: node.last_reinit,
            unguarded: node.pg.unguarded && matches!(process, Process::Alive { .. }),
            awaits_advance: false,
            history_unknown: there
                && node.wal_unreadable > 0
                && !self.has(Mutation::TimelineGuessed),
            data_dir: match (&disk.dir, node.hidden) {
                (DataDir::Unfinished(_), 0) if self.has(Mutation::UnfinishedHidden) => {
                    DataDir::Initialised
                }
                (dir, 0) => dir.clone(),
                _ => DataDir::Unreadable("permission denied".into()),
            },
            process,
            sql,
            sql_at: node.clock.local(self.now),
            // The agent keeps what it has read for as long as the server runs.
            control: (there && (node.control_unreadable == 0 || node.pg.lives()))
                .then(|| self.control(n)),
            signal_file: disk.signal,
            major_version: 15,
            conf,
            history: known.then(|| {
                (
                    self.history(disk.branch),
                    "2026-01-01T00:00:00+00:00".to_owned(),
                )
            }),
            cut_off_epoch: match node.hidden {
                0 => disk.cut_off_epoch,
                _ => Some(Epoch::UNKNOWN),
            },
            wal_epoch: disk.wal_epoch,
            led: disk.led,
            stored_grant: disk.stored_grant,
            awaits_approval: false,
            damaged: disk.pages == crate::damage::Pages::Confirmed,
            scans: false,
            recovers: node.pg.run == Run::Starting
                && !disk.signal
                && disk.state != ControlState::ShutDown,
        }
    }

    fn look_at_server(&self, n: usize) -> (Process, Sql) {
        let node = &self.nodes[n];
        let early = self.has(Mutation::ReleaseBeforeEmpty);
        let process = match node.pg.run {
            Run::Gone => Process::Gone,
            Run::Orphans | Run::Stopping if early => Process::Gone,
            Run::Orphans => Process::Orphans,
            Run::Starting | Run::Running | Run::Stopping => Process::Alive {
                pid: i32::try_from(node.pg.life - node.pg.resets).unwrap_or(1),
            },
        };
        let sql = match node.pg.run {
            Run::Gone | Run::Orphans => Sql::None,
            Run::Stopping if early => Sql::None,
            Run::Starting | Run::Stopping => Sql::Rejecting,
            Run::Running if self.is_closed_and_moving(n) => Sql::Rejecting,
            Run::Running if node.pg.silent_until > self.now || node.logins_refused > 0 => {
                Sql::Silent
            }
            Run::Running if self.timeline_of(n).is_none() => Sql::Silent,
            Run::Running => Sql::Sample(Box::new(self.sample(n))),
        };
        (process, sql)
    }

    fn control(&self, n: usize) -> ControlData {
        let disk = &self.nodes[n].disk;
        let clean = disk.state == ControlState::ShutDown;
        let readable = self.nodes[n].wal_unreadable == 0;
        let standby = matches!(
            disk.state,
            ControlState::InArchiveRecovery | ControlState::ShutDownInRecovery
        );
        let branch = &self.branches[disk.branch];
        // A promotion sets the minimum recovery point to the start of its timeline. The next checkpoint clears it.
        let promoted = disk.state == ControlState::InProduction && disk.ckpt_tli != branch.tli;
        let begins = branch.parent.map_or(0, |(_, switch)| switch + RECORD);
        let (min_recovery_end, min_recovery_timeline) = match (standby, promoted) {
            (true, _) => (disk.consistent.max(begins), branch.tli),
            (false, true) => (begins, branch.tli),
            (false, false) => (0, 0),
        };
        let recovers = self.nodes[n].pg.run == Run::Starting && !disk.signal && !clean;
        ControlData {
            system_id: SystemId(disk.system),
            state: if recovers {
                ControlState::InCrashRecovery
            } else {
                disk.state
            },
            timeline: Timeline(disk.ckpt_tli),
            checkpoint: Lsn(disk.ckpt),
            redo: Lsn(disk.ckpt),
            checkpoint_end: (clean && readable).then_some(Lsn(disk.flush)),
            min_recovery_end: Lsn(min_recovery_end),
            min_recovery_timeline: Timeline(min_recovery_timeline),
            wal_ends_at_minimum: standby
                && readable
                && disk.flush <= min_recovery_end
                && !self.has(Mutation::WalEndUnread),
            wal_ends_by: (!standby && (clean || readable) && !self.nodes[n].pg.lives())
                .then_some(Lsn(disk.flush)),
            is_backup: false,
            rewindable: true,
        }
    }

    /// The timeline that the agent finds. For a standby without a WAL receiver it must read `pg_wal`.
    pub fn timeline_of(&self, n: usize) -> Option<Timeline> {
        let node = &self.nodes[n];
        if node.wal_unreadable == 0 || !node.pg.in_recovery || node.pg.conn.is_some() {
            return Some(Timeline(self.branches[node.disk.branch].tli));
        }
        self.has(Mutation::TimelineGuessed)
            .then_some(Timeline(node.disk.ckpt_tli))
    }

    /// See [`Lineage::own_checkpoint`](proto::core::seen::Lineage::own_checkpoint).
    pub fn compare_checkpoint(&mut self, n: usize, source: usize) -> OwnCheckpoint {
        if self.nodes[n].disk.was_tried && self.rng.u32(0..3) == 0 {
            return OwnCheckpoint::Unknown;
        }
        let (ours, theirs) = (&self.nodes[n].disk, &self.nodes[source].disk);
        let is_own = ours.dir == DataDir::Initialised
            && (ours.state.is_of_a_primary() || ours.was_tried)
            && ours.ckpt_tli == self.branches[theirs.branch].tli
            && self.nodes[source].pg.writable()
            && !self.has(Mutation::TriedBackupTrusted);
        let end = ours.ckpt + RECORD;
        if !is_own {
            OwnCheckpoint::NotCompared
        } else if self.node_holds(source, (self.branch_at(ours.branch, end), end)) {
            OwnCheckpoint::Shared
        } else {
            OwnCheckpoint::Lacking(Lsn(ours.ckpt))
        }
    }

    /// Whether the standby still replays the WAL that it had at its start, and so reports too low a position.
    pub fn says_too_little(&self, n: usize) -> bool {
        let pg = &self.nodes[n].pg;
        let replays = pg.in_recovery && pg.replays_until.is_some() && pg.received == 0;
        replays && !self.has(Mutation::LowerBoundTrusted)
    }

    /// The WAL position that a standby reports when it disconnects from the leader for a failover.
    pub fn position(&self, n: usize) -> Lsn {
        proto::core::judge::lag::position(&self.sample(n))
    }

    fn sample(&self, n: usize) -> SqlSample {
        let node = &self.nodes[n];
        let (pg, disk) = (&node.pg, &node.disk);
        let tli = Timeline(self.branches[disk.branch].tli);
        let receiver = pg
            .conn
            .and_then(|id| self.conns.get(&id))
            .map(|conn| Receiver {
                status: "streaming".into(),
                sender: Some((self.names[conn.primary].to_string(), 5432)),
                slot: self.slot_name(n),
                timeline: Some(tli),
                latest_end_lsn: Lsn(disk.flush),
            });
        let (primary, standby) = if pg.in_recovery {
            (0, pg.received)
        } else {
            (disk.flush, 0)
        };
        SqlSample {
            in_recovery: pg.in_recovery,
            timeline: self.timeline_of(n),
            flush_lsn: Lsn(primary),
            receive_lsn: Lsn(standby),
            replay_lsn: Lsn(if pg.in_recovery { disk.replay } else { 0 }),
            lower_bound: self.says_too_little(n),
            receiver,
            closed: pg.closed,
            checkpointer: i32::try_from(pg.life).ok(),
            has_restore_command: self.restores(n),
            connecting: pg.hanging.map(|since| dur(self.now - since)),
            postmaster_start_time: format!("start {}", pg.life - pg.resets),
            server_version: 150_018,
            synchronous_standby_names: pg.shown.to_string(),
            commit_wait: self.commit_wait(n),
            synchronous_commit: "on".into(),
            wal_senders: self.wal_senders(n),
            slots: self.slot_rows(n),
            target_timeline: pg.target.map(Timeline),
            ..SqlSample::default()
        }
    }

    fn wal_senders(&self, n: usize) -> Vec<WalSender> {
        let names = self.nodes[n].pg.parsed.clone().unwrap_or_default();
        let mut rows: Vec<(usize, WalSender)> = self
            .conns
            .values()
            .filter(|c| c.primary == n && c.primary_open && c.acked > 0)
            .map(|c| {
                let name = &self.names[c.standby];
                let at = names.names.iter().position(|l| name.same_standby(l));
                let unproved = self.has(Mutation::NamesUnproved);
                let flush = Lsn(if unproved {
                    self.nodes[n].disk.flush
                } else {
                    c.acked
                });
                let row = WalSender {
                    pid: i32::try_from(c.id).unwrap_or(0),
                    application_name: name.to_string(),
                    slot: Some(self.slot_held(n, c.id)),
                    state: "streaming".into(),
                    sync_state: "async".into(),
                    write_lsn: flush,
                    flush_lsn: flush,
                    replay_lsn: flush.min(Lsn(self.nodes[c.standby].disk.replay)),
                    ..WalSender::default()
                };
                (at.unwrap_or(usize::MAX), row)
            })
            .collect();
        rows.splice(0..0, self.foreign_row(n, &names));
        rows.sort_by_key(|(at, _)| *at);
        for (index, (at, row)) in rows.iter_mut().enumerate() {
            if *at != usize::MAX {
                let first = index < usize::try_from(names.count).unwrap_or(0);
                row.sync_state = match (names.form, first) {
                    (Form::Any, _) => "quorum",
                    (Form::First, true) => "sync",
                    (Form::First, false) => "potential",
                }
                .into();
            }
        }
        let rows = rows.into_iter().map(|(_, row)| row);
        rows.chain((0..self.nodes.len()).filter_map(|m| self.sender_of_a_standby_ahead(n, m)))
            .collect()
    }

    /// A standby with more WAL of the same timeline number connects, and keeps reporting its own position.
    fn sender_of_a_standby_ahead(&self, primary: usize, standby: usize) -> Option<WalSender> {
        let (ours, theirs) = (&self.nodes[primary], &self.nodes[standby]);
        let is_ahead = theirs.disk.replay > ours.disk.flush
            && ours.pg.writable()
            && theirs.pg.run == Run::Running
            && theirs.pg.in_recovery
            && self.branches[theirs.disk.branch].tli == self.branches[ours.disk.branch].tli
            && self.source(standby, &theirs.pg.upstream) == Some(primary);
        is_ahead.then(|| WalSender {
            application_name: self.names[standby].to_string(),
            state: "streaming".into(),
            sync_state: "sync".into(),
            flush_lsn: Lsn(theirs.disk.replay),
            replay_lsn: Lsn(theirs.disk.replay),
            ahead: true,
            ..WalSender::default()
        })
    }

    pub fn since_writable(&self, n: usize) -> std::time::Duration {
        dur(self.nodes[n]
            .pg
            .writable_since
            .map_or(0, |at| self.now - at))
    }
}
