//! Notifications to systemd. Without `NOTIFY_SOCKET` nothing happens.

use sd_notify::NotifyState;

fn notify(states: &[NotifyState<'_>]) {
    if let Err(err) = sd_notify::notify(states) {
        tracing::debug!("could not notify systemd: {err}");
    }
}

/// Reports that the agent is ready.
pub fn ready() {
    notify(&[NotifyState::Ready]);
}

/// The configuration is being read again; [`ready`] follows.
pub fn reloading() {
    match NotifyState::monotonic_usec_now() {
        Ok(now) => notify(&[NotifyState::Reloading, now]),
        Err(err) => tracing::debug!("could not notify systemd: {err}"),
    }
}

/// Reports that the agent is shutting down.
pub fn stopping() {
    notify(&[NotifyState::Stopping]);
}

/// Whether a service manager receives these notifications.
pub fn listens() -> bool {
    std::env::var_os("NOTIFY_SOCKET").is_some()
}

/// Shows `status` in `systemctl status`, and asks for another two minutes before the agent is killed.
pub fn still_stopping(status: &str) {
    notify(&[
        NotifyState::Status(status),
        NotifyState::ExtendTimeoutUsec(120_000_000),
    ]);
}
