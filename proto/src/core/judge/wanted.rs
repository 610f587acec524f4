//! The one place that chooses `synchronous_standby_names`.
//!
//! Reloads, starts and restarts of a member's PostgreSQL take the setting from a [`WantedConf`], which only this module
//! can construct.

use super::sites::Sites;
use super::standby_names::placeholder;
use super::sync::{SyncStep, SyncWait};
use super::{quorum, sync};
use crate::config::{ClusterConfig, SyncMode};
use crate::core::seen::{AppliedConf, SqlSample};
use crate::dcs::ClusterView;
use crate::ids::MemberName;
use serde::{Deserialize, Serialize};

/// What a server is configured for, with the facts that this role needs.
#[derive(Clone, Copy, Debug)]
pub enum Role<'a> {
    /// A standby, or the leader of a standby cluster.
    Standby,
    /// This member holds the leader lock, and is about to be promoted.
    Promoting(&'a ClusterView, &'a MemberName),
    /// A server is about to start as a primary, with the configuration that was written last.
    Starting(&'a ClusterView, &'a MemberName, Option<&'a AppliedConf>),
    /// A job launches a primary, after this order for a primary, if there was one.
    Launching(Option<&'a WantedConf>),
    /// A running primary takes this step towards agreement with `/sync`.
    Primary(&'a SyncStep, &'a SqlSample),
}

/// `synchronous_standby_names` for a role; `None` means the operator's own value.
fn names(role: Role<'_>, config: &ClusterConfig) -> Option<String> {
    let managed = config.is_synchronous();
    let strict = managed && config.synchronous_mode_strict;
    let confined = |view, me, names: String| match Sites::of(view, config, me) {
        Some(sites) => Some(sites.confine(&names)),
        None => Some(names),
    };
    match role {
        // Such a standby is promoted without names, and only the checkpointer could end the wait for a placeholder.
        Role::Standby if config.synchronous_mode == SyncMode::On && !strict => Some(String::new()),
        // The placeholder matches no standby, so no commit is acknowledged before real names are chosen (guarantee
        // S9). On a standby it also prepares the checkpointer, which may be too busy to reload at a promotion.
        Role::Standby => managed.then(placeholder),
        Role::Launching(order) => match order.and_then(|order| order.sync_names.clone()) {
            // Guarantee S3: after the mode was switched off, commits wait until the leader has deleted `/sync`.
            Some(names) if managed || !names.is_empty() => Some(names),
            _ => managed.then(placeholder),
        },
        Role::Promoting(view, me) => match config.synchronous_mode {
            SyncMode::Off => None,
            SyncMode::On => confined(view, me, sync::pre_promotion(view, me, strict).names),
            SyncMode::Quorum => confined(view, me, quorum::pre_promotion(view, me, strict)),
        },
        Role::Starting(view, ..) if !managed && view.sync.standbys.is_empty() => None,
        // An upgraded directory has no names, and a restarted agent does not know them (guarantees S3, S9).
        Role::Starting(view, me, written) => {
            let names = match written.filter(|conf| !conf.sync_names.is_empty()) {
                Some(conf) => conf.sync_names.clone(),
                None => sync::names_of_key(&view.sync, strict),
            };
            confined(view, me, names)
        }
        Role::Primary(SyncStep::SetNames(names), _) => Some(names.clone()),
        Role::Primary(step, sample) => (managed || *step == SyncStep::Wait(SyncWait::Checkpoint))
            .then(|| sample.synchronous_standby_names.clone()),
    }
}

/// The PostgreSQL configuration that a member should have right now.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct WantedConf {
    /// See [`AppliedConf`].
    pub generation: u64,
    sync_names: Option<String>,
    /// Whether the configuration is for a primary rather than a standby.
    pub as_primary: bool,
}

impl WantedConf {
    /// The configuration for `role`, with version `generation` of the settings.
    pub fn new(role: Role<'_>, config: &ClusterConfig, generation: u64) -> Self {
        Self {
            generation,
            sync_names: names(role, config),
            as_primary: !matches!(role, Role::Standby),
        }
    }

    /// `synchronous_standby_names`; empty means none. `None`: the operator's own value.
    pub fn sync_names(&self) -> Option<&str> {
        self.sync_names.as_deref()
    }

    /// Whether `conf` is this configuration.
    pub fn is(&self, conf: &AppliedConf) -> bool {
        conf.generation == self.generation
            && conf.as_primary == self.as_primary
            && conf.sync_names == self.sync_names().unwrap_or_default()
    }

    /// The configuration for a server that starts now or changes its upstream. `order` is the configuration that was
    /// last ordered, and `generation` is the version of the current settings.
    pub fn at_start(
        order: Option<&Self>,
        generation: u64,
        config: &ClusterConfig,
        standby: bool,
    ) -> Self {
        let role = match standby {
            true => Role::Standby,
            false => Role::Launching(order.filter(|order| order.as_primary)),
        };
        Self::new(
            role,
            config,
            order.map_or(generation, |order| order.generation.max(generation)),
        )
    }

    /// Merges this order with the configuration that the server would start `with`. Synchronous mode may have been
    /// switched on since the order was given.
    pub fn carried_out(self, with: Self) -> Self {
        Self {
            sync_names: self.sync_names.or(with.sync_names),
            ..self
        }
    }
}
