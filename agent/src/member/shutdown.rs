//! Termination signals, and the reports to systemd on the progress of a shutdown.

use super::Member;
use crate::systemd;
use garden_report::rest::cluster::host_and_port;
use proto::core::seen::{Job, Urgency};
use proto::dcs::Snapshot;
use proto::dcs::hosts::{Host, Hosts};

impl Member {
    pub(super) fn terminate(&mut self) {
        let requests = &mut self.observation.requests;
        requests.ends_container = self.replaced || garden_guardian::supervise::ends_container();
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
        self.leave = Some(crate::checkup::announce_leave(
            &self.peers,
            &self.published.borrow(),
        ));
    }

    /// Shuts down if `gardenctl replace` has removed this host. The exit status is 0, so systemd does not restart it.
    pub(super) fn leave_if_replaced(&mut self, snapshot: &Snapshot) {
        let Ok(hosts) = Hosts::read(snapshot) else {
            return;
        };
        let address = host_and_port(&self.settings.api_url).map(|(host, _)| host);
        let is_me = |host: &Host| {
            host.name == self.settings.me.as_str() && Some(&host.address) == address.as_ref()
        };
        self.replaced = hosts.replaced.iter().any(is_me);
        if self.replaced && !self.observation.requests.shutdown {
            tracing::error!(
                "shutting down: this host was replaced with `gardenctl replace`, and is no longer a member"
            );
            systemd::stopping();
            self.observation.requests.shutdown = true;
            self.observation.requests.urgency = Urgency::Now;
            // No agent returns to this host, so PostgreSQL must stop even in pause.
            self.observation.requests.ends_container = true;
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
