//! Termination signals, and the reports to systemd on the progress of a shutdown.

use super::Member;
use crate::systemd;
use proto::core::seen::{Job, Urgency};

impl Member {
    pub(super) fn terminate(&mut self) {
        let requests = &mut self.observation.requests;
        requests.ends_container = garden_guardian::supervise::ends_container();
        let was_parking = std::mem::take(&mut self.parking);
        if std::mem::replace(&mut requests.shutdown, true) && !was_parking {
            requests.urgency = Urgency::Now;
            return;
        }
        tracing::info!("shutting down: received a signal to terminate");
        systemd::stopping();
        if systemd::listens() {
            requests.urgency = Urgency::Awaited;
        }
    }

    /// Keeps systemd waiting during the preparation and the shutdown checkpoint. Both end by themselves when they make
    /// no progress; the archiving after them does not.
    pub(super) fn report_shutdown(&self) {
        if !self.observation.requests.shutdown || self.parking {
            return;
        }
        let job = self.observation.job.as_ref();
        let stops = job.is_some_and(|running| {
            matches!(running.job, Job::Stop { .. }) && running.ended.is_none()
        });
        if (stops || self.memory.preparation.is_some())
            && !self.memory.trouble.is_some_and(|trouble| trouble.hangs())
        {
            systemd::still_stopping(&self.published.borrow().reason);
        }
    }
}
