//! Whether the standby streams, and whether a change of its connection waits for the end of that stream.

use tokio::sync::watch;

/// Set by the HA loop, and by the writer of the configuration.
#[derive(Clone, Debug, Default)]
pub(crate) struct Stream(watch::Sender<State>);

#[derive(Clone, Copy, Debug, Default)]
struct State {
    flows: bool,
    has_deferred: bool,
}

impl Stream {
    pub fn note(&self, flows: bool) {
        self.0
            .send_if_modified(|state| std::mem::replace(&mut state.flows, flows) != flows);
    }

    /// Whether a change must wait for the end of the stream.
    pub fn defers(&self) -> bool {
        self.0.send_if_modified(|state| {
            state.has_deferred |= state.flows;
            state.flows
        })
    }

    /// Returns when a deferred change is due. Cancel-safe.
    pub async fn due(&self) {
        let mut states = self.0.subscribe();
        // The sender outlives the wait.
        drop(states.wait_for(|s| s.has_deferred && !s.flows).await);
        self.0.send_modify(|state| state.has_deferred = false);
    }
}
