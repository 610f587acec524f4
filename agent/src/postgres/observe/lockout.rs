//! Applies corrected access rules to a server that denies the agent's login. The other files depend on the server's
//! upstream and synchronous standbys, which only a session shows.

use crate::postgres::conf;
use crate::postgres::context::chain;
use crate::postgres::shared::Shared;
use garden_config::AgentConfig;
use nix::sys::signal::Signal;
use proto::core::seen::{DataDir, LocalPostgres};
use std::sync::Arc;
use std::sync::atomic::Ordering;

/// The configuration whose rules were written last. Each reload of the agent makes a new one.
#[derive(Default)]
pub(super) struct Lockout(Option<Arc<AgentConfig>>);

impl Lockout {
    /// Writes the rules in the background, once for each configuration that PostgreSQL has not loaded.
    pub fn repair(&mut self, shared: &Arc<Shared>, sample: &LocalPostgres) {
        let config = shared.ctx.config();
        let is_tried = self
            .0
            .as_ref()
            .is_some_and(|last| Arc::ptr_eq(last, &config));
        // If these rules were loaded, a file that differs was edited by hand, perhaps to keep everyone out.
        let operators = shared.operators_generation.load(Ordering::Acquire);
        let loaded = *shared.loaded_generation.borrow();
        let is_loaded = loaded.is_some_and(|loaded| loaded >= operators);
        // A bootstrap has rules of its own.
        if is_tried || is_loaded || sample.data_dir != DataDir::Initialised {
            return;
        }
        self.0 = Some(config);
        let state = shared.conf_state(sample.signal_file, &shared.upstream());
        let shared = Arc::clone(shared);
        tokio::task::spawn_blocking(move || {
            let _writer = shared.files.blocking_lock();
            let loaded = match conf::write_access_rules(&shared.ctx.config().postgresql, &state) {
                Ok(true) => {
                    tracing::info!(
                        "PostgreSQL denies the agent's login: applying the configured access rules"
                    );
                    shared
                        .guardian
                        .signal(Signal::SIGHUP)
                        .map_err(|err| chain(&err))
                }
                Ok(false) => Ok(()),
                Err(err) => Err(chain(&err)),
            };
            if let Err(error) = loaded {
                tracing::warn!(
                    error,
                    "cannot apply the access rules: reload the agent to try again"
                );
            }
        });
    }
}
