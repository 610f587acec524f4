//! Runs callbacks as `<command> <event> <role> <scope>`, in the background and one at a time. A new callback kills the
//! process group of the running one. `on_reload` has a separate queue, so that it does not kill a running
//! `on_role_change`.

use super::tool::{self, Tool};
use crate::postgres::context::PgContext;
use garden_config::value::shell_words;
use tokio::process::Child;
use tokio::sync::mpsc;

/// The capacity of a queue. Its task only starts processes, so a full queue indicates calls in a loop.
const QUEUE: usize = 64;

/// The event with a separate queue.
const ON_RELOAD: &str = "on_reload";

/// The sending ends of the two callback queues.
#[derive(Clone, Debug)]
pub(crate) struct Callbacks {
    reload: mpsc::Sender<Call>,
    other: mpsc::Sender<Call>,
}

#[derive(Debug)]
struct Call {
    event: String,
    role: String,
}

impl Callbacks {
    /// Starts a task for each queue. The tasks exit when the last handle is dropped.
    pub fn spawn(ctx: &PgContext) -> Self {
        let lane = || {
            let (tx, rx) = mpsc::channel(QUEUE);
            tokio::spawn(lane(ctx.clone(), rx));
            tx
        };
        Self {
            reload: lane(),
            other: lane(),
        }
    }

    /// Runs the callback for `event`, if one is configured. The role `promoted` is passed as `primary`.
    pub fn call(&self, event: &str, role: &str) {
        let role = if role == "promoted" { "primary" } else { role };
        let lane = if event == ON_RELOAD {
            &self.reload
        } else {
            &self.other
        };
        let call = Call {
            event: event.to_owned(),
            role: role.to_owned(),
        };
        if lane.try_send(call).is_err() {
            tracing::error!(
                event,
                "too many callbacks are waiting, so this one is skipped"
            );
        }
    }
}

/// Runs the callbacks of one queue, at most one at a time.
async fn lane(ctx: PgContext, mut calls: mpsc::Receiver<Call>) {
    let mut running: Option<(String, Child)> = None;
    loop {
        // Both branches are cancel safe.
        let call = tokio::select! {
            call = calls.recv() => call,
            () = ended(&mut running) => continue,
        };
        // A running callback is not killed when the agent exits, because `on_stop` starts just before that.
        let Some(call) = call else { return };
        let Some(script) = script(&ctx, &call) else {
            continue;
        };
        if let Some((event, mut child)) = running.take() {
            tracing::info!(
                event,
                by = call.event,
                "killing a callback that is still running"
            );
            tool::kill_group(&child);
            let _ = child.wait().await;
        }
        tracing::info!(event = call.event, role = call.role, "running callback");
        match script.command().spawn() {
            Ok(child) => running = Some((call.event, child)),
            Err(error) => tracing::error!(event = call.event, %error, "callback did not start"),
        }
    }
}

/// Waits for the running child; forever when there is none.
async fn ended(running: &mut Option<(String, Child)>) {
    let Some((event, child)) = running else {
        return std::future::pending().await;
    };
    match child.wait().await {
        Ok(status) if status.success() => tracing::debug!(event, "callback done"),
        Ok(status) => tracing::warn!(event, %status, "callback failed"),
        Err(error) => {
            tracing::warn!(event, %error, "could not read the exit status of the callback")
        }
    }
    *running = None;
}

fn script(ctx: &PgContext, call: &Call) -> Option<Tool> {
    let config = ctx.config();
    let command = config.postgresql.callbacks.get(&call.event)?;
    let Some(mut words) = shell_words(command) else {
        tracing::error!(
            event = call.event,
            "the callback is skipped: its command has an unclosed quotation mark or ends with a backslash"
        );
        return None;
    };
    words.extend([call.event.clone(), call.role.clone(), config.scope.clone()]);
    Tool::from_words(&words)
}
