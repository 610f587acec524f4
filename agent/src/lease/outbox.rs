//! Sends events to the HA loop without ever making the sender wait.
//!
//! Lease renewal must continue even if the HA loop does not read its events. When the channel is
//! full, only the newest event of each kind is kept. That is enough, because each event describes
//! the current state.

use super::{EtcdEvent, LeaseEvent};
use std::collections::VecDeque;
use std::mem::{Discriminant, discriminant};
use std::sync::{Arc, Mutex, PoisonError};
use tokio::sync::mpsc;

/// How many events may wait for the HA loop before newer ones replace older ones.
pub(crate) const CHANNEL_EVENTS_MAX: usize = 256;

/// A cheap clone of the sending side.
#[derive(Clone)]
pub(crate) struct Outbox {
    inner: Arc<Inner>,
}

struct Inner {
    sender: mpsc::Sender<EtcdEvent>,
    /// Events that did not fit into the channel: at most one of each kind, oldest first.
    overflow: Mutex<VecDeque<EtcdEvent>>,
}

impl Outbox {
    pub(crate) fn channel() -> (Self, mpsc::Receiver<EtcdEvent>) {
        let (sender, receiver) = mpsc::channel(CHANNEL_EVENTS_MAX);
        let overflow = Mutex::default();
        let inner = Arc::new(Inner { sender, overflow });
        (Self { inner }, receiver)
    }

    /// Sends the event, or keeps it for [`Self::flush`] if the channel is full.
    pub(crate) fn send(&self, event: EtcdEvent) {
        let sender = &self.inner.sender;
        let mut overflow = self
            .inner
            .overflow
            .lock()
            .unwrap_or_else(PoisonError::into_inner);
        overflow.retain(|waiting| kind(waiting) != kind(&event));
        overflow.push_back(event);
        drain(sender, &mut overflow);
    }

    /// Sends the events that did not fit into the channel, as far as there is room now. The watch and the lease renewal
    /// thread call this regularly.
    pub(crate) fn flush(&self) {
        let sender = &self.inner.sender;
        let mut overflow = self
            .inner
            .overflow
            .lock()
            .unwrap_or_else(PoisonError::into_inner);
        drain(sender, &mut overflow);
    }
}

fn drain(sender: &mpsc::Sender<EtcdEvent>, overflow: &mut VecDeque<EtcdEvent>) {
    while let Some(event) = overflow.pop_front() {
        match sender.try_send(event) {
            Ok(()) => {}
            Err(mpsc::error::TrySendError::Full(event)) => {
                overflow.push_front(event);
                return;
            }
            // The receiver was dropped, because the agent is exiting.
            Err(mpsc::error::TrySendError::Closed(_)) => overflow.clear(),
        }
    }
}

fn kind(event: &EtcdEvent) -> (Discriminant<EtcdEvent>, Option<Discriminant<LeaseEvent>>) {
    let inner = match event {
        EtcdEvent::Lease(lease) => Some(discriminant(lease)),
        _ => None,
    };
    (discriminant(event), inner)
}

#[cfg(test)]
mod tests {
    use super::*;
    use proto::ids::LeaseId;

    #[test]
    fn a_full_channel_keeps_the_newest_of_each_kind() {
        let (outbox, mut receiver) = Outbox::channel();
        for _ in 0..CHANNEL_EVENTS_MAX {
            outbox.send(EtcdEvent::Alive);
        }
        for id in [1, 2, 3] {
            outbox.send(EtcdEvent::Lease(LeaseEvent::SessionLost(LeaseId(id))));
            outbox.send(EtcdEvent::Gap);
        }
        for _ in 0..CHANNEL_EVENTS_MAX {
            assert!(matches!(receiver.try_recv(), Ok(EtcdEvent::Alive)));
        }
        assert!(receiver.try_recv().is_err());
        outbox.flush();
        let lost = receiver.try_recv();
        assert!(
            matches!(
                lost,
                Ok(EtcdEvent::Lease(LeaseEvent::SessionLost(LeaseId(3))))
            ),
            "{lost:?}"
        );
        assert!(matches!(receiver.try_recv(), Ok(EtcdEvent::Gap)));
        assert!(receiver.try_recv().is_err());
    }
}
