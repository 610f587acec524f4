//! Tells the PostgreSQL driver what depends on `restore_command`, so that it can limit the command.

use super::Member;
use crate::clock;
use proto::archive_wait;
use proto::core::Decision;

impl Member {
    /// Notes for the next decision whether the archive has stalled.
    pub(super) fn note_archive(&mut self) {
        let state = self.context.archive_wait.state.borrow();
        self.observation.archive_silent = state.is_quiet(clock::now());
    }

    pub(super) fn steer_archive_wait(&self, decision: &Decision) {
        let (seen, memory, settings) = (&self.observation, &self.memory, &self.settings);
        self.context.stream.note(archive_wait::streams(seen));
        let state = &self.context.archive_wait.state;
        state.send_if_modified(|state| state.follow(seen, memory, settings, &decision.standing));
    }
}
