//! Tells the PostgreSQL driver what depends on `restore_command`, so that it can limit the command.

use super::Member;
use crate::postgres::context::archive_wait::Need;
use proto::core::Decision;
use proto::core::judge::tenure::{self, Lock};
use proto::core::seen::{Process, Sql, Task};
use tokio::time::Instant;

impl Member {
    /// Notes for the next decision whether the archive has stalled.
    pub(super) fn note_archive(&mut self) {
        let state = self.context.archive_wait.state.borrow();
        self.observation.archive_silent = state.is_quiet(Instant::now());
    }

    pub(super) fn steer_archive_wait(&self, decision: &Decision) {
        let postgres = &self.observation.postgres;
        let postmaster = match postgres.process {
            Process::Alive { pid } => Some(pid),
            Process::Unknown | Process::Gone | Process::Orphans => None,
        };
        let streams = matches!(&postgres.sql, Sql::Sample(sample)
            if sample.receiver.as_ref().is_some_and(|receiver| receiver.status == "streaming"));
        self.context.stream.note(streams);
        let need = self.need(decision);
        let patience = self.settings.cluster.native.patience.duration();
        let state = &self.context.archive_wait.state;
        state.send_if_modified(|state| state.steer(need, patience, postmaster, streams));
    }

    fn need(&self, decision: &Decision) -> Need {
        let (seen, settings) = (&self.observation, &self.settings);
        let upstream = seen.postgres.upstream();
        let stream = || Need::Stream(upstream.clone());
        let lock = tenure::lock(seen, &self.memory, settings);
        // The control file may be outdated once the server accepts connections.
        let is_backup = seen.postgres.control.as_ref().is_some_and(|c| c.is_backup)
            && !matches!(seen.postgres.sql, Sql::Sample(_));
        if is_backup && !upstream.streams() {
            return Need::Archive;
        }
        if let Some(remote) = &settings.cluster.standby_cluster {
            let has_source = remote.host.is_some() || remote.port.is_some();
            let will_stream = has_source || matches!(lock, Lock::Other(_));
            return match upstream.streams() || (will_stream && !settings.tags.nostream()) {
                true => stream(),
                false => Need::Archive,
            };
        }
        let is_cut_off =
            seen.postgres.cut_off_epoch.is_some() || seen.in_flight.contains(&Task::CutOff);
        match lock {
            Lock::Mine(_) | Lock::Inherited => Need::Failover,
            // A call that began before the archive was switched off.
            _ if is_cut_off || decision.standing.archive_off => Need::Failover,
            Lock::Free => Need::Election,
            _ if settings.tags.nostream() => Need::Archive,
            Lock::Other(_) | Lock::Unknown(_) => stream(),
        }
    }
}
