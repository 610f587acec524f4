//! Combines the local configuration with the dynamic one in etcd, and does so again when either has changed.

use super::Member;
use crate::postgres::observe::waits;
use garden_config::accepted::{accepted, changed_keys};
use garden_config::{AgentConfig, ConfigError, LocalConfig, WatchdogMode, dynamic};
use proto::config::{ClusterConfig, Settings};
use proto::core::judge::defaults;
use proto::core::seen::{Finished, Job, JobEnd};
use proto::ids::MemberName;
use proto::version::PATRONI_VERSION;
use serde_json::{Map, Value};
use std::sync::Arc;

/// The effective result of the local and the dynamic configuration.
pub(super) struct Meaning {
    /// The configuration for the code that performs I/O.
    pub config: AgentConfig,
    /// The settings for the decision rules.
    pub settings: Settings,
    /// Remarks for the log.
    pub notes: Vec<String>,
}

/// Combines the local and the dynamic configuration. `generation` numbers the result.
pub(super) fn meaning(
    local: &LocalConfig,
    dynamic: &Map<String, Value>,
    generation: u64,
) -> Result<Meaning, ConfigError> {
    let (mut config, mut notes) = local.effective(dynamic)?;
    crate::backup::repository::supply(&mut config);
    let cluster = ClusterConfig::parse(dynamic);
    notes.extend(cluster.notes.iter().cloned());
    let postgresql = &config.postgresql;
    let mistakes = postgresql.mistaken_logins().into_iter();
    notes
        .extend(mistakes.map(|it| format!("{it}, so this account cannot log in to other members")));
    let scheme = if config.restapi.tls.is_some() {
        "https"
    } else {
        "http"
    };
    let database = &postgresql.database;
    let url = |address: &str| format!("postgres://{address}/{database}");
    let settings = Settings {
        me: MemberName::new(config.name.clone()),
        scope: config.scope.clone(),
        version: PATRONI_VERSION.to_owned(),
        conn_url: url(&postgresql.connect_address),
        api_url: format!("{scheme}://{}/patroni", config.restapi.connect_address),
        proxy_url: postgresql.proxy_address.as_deref().map(url),
        tags: config.tags.clone(),
        own: postgresql.choices.clone(),
        site: config.site.clone(),
        dynamic: dynamic.clone(),
        can_bootstrap: config.bootstrap.is_some(),
        can_clone_without_leader: postgresql.create_replica_methods.iter().any(|method| {
            matches!(method, garden_config::ReplicaMethod::Custom(custom) if custom.no_leader)
        }),
        use_pg_rewind: postgresql.use_pg_rewind,
        wipe_on_rewind_failure: postgresql.wipe_on_rewind_failure,
        wipe_on_divergence: postgresql.wipe_on_divergence,
        has_pre_promote: postgresql.pre_promote.is_some(),
        watchdog_required: config.watchdog.mode == WatchdogMode::Required,
        conf_generation: generation,
        cluster,
    };
    Ok(Meaning {
        config,
        settings,
        notes,
    })
}

/// The keys that differ, of those that the agent reads only when it starts.
fn need_restart(started: &AgentConfig, new: &AgentConfig) -> Vec<&'static str> {
    let (old_etcd, etcd) = (&started.etcd, &new.etcd);
    let keys = [
        ("etcd3.hosts", old_etcd.endpoints != etcd.endpoints),
        ("etcd3.srv", old_etcd.srv != etcd.srv),
        ("etcd3.srv_suffix", old_etcd.srv_suffix != etcd.srv_suffix),
        (
            "etcd3.use_proxies",
            old_etcd.use_proxies != etcd.use_proxies,
        ),
        ("etcd3.cacert", old_etcd.cacert != etcd.cacert),
        ("etcd3.cert", old_etcd.cert != etcd.cert),
        ("etcd3.key", old_etcd.key != etcd.key),
        (
            "the checks of etcd's certificate",
            old_etcd.check != etcd.check,
        ),
        (
            "the section etcd or etcd3",
            old_etcd.section != etcd.section,
        ),
        ("namespace", started.namespace != new.namespace),
        ("scope", started.scope != new.scope),
        (
            "garden.pid_namespace",
            started.garden.pid_namespace != new.garden.pid_namespace,
        ),
    ];
    keys.into_iter()
        .filter_map(|(key, differs)| differs.then_some(key))
        .collect()
}

/// The section `bootstrap.dcs`.
fn initial_settings(local: &LocalConfig) -> Option<&Value> {
    local.doc().get("bootstrap")?.get("dcs")
}

impl Member {
    /// Applies `/config` from etcd if it has changed. A setting that cannot be used keeps its last good value, and the
    /// others take effect (S12).
    pub(super) fn dynamic_may_have_changed(&mut self) {
        let Some(document) = self
            .observation
            .dcs
            .view
            .as_ref()
            .and_then(|v| v.config.document())
        else {
            return;
        };
        if *document == self.settings.dynamic {
            return;
        }
        let (usable, problems) = accepted(document, &self.settings.dynamic);
        let is_new = self.refused_dynamic.as_ref() != Some(document);
        if is_new {
            self.refused_dynamic = Some(document.clone());
            for problem in problems {
                tracing::error!(
                    "Exception when setting dynamic_configuration: {problem}; the previous value stays in force"
                );
            }
            for key in dynamic::unknown(document) {
                tracing::warn!("/config: {key}");
            }
        }
        if usable == self.settings.dynamic {
            return;
        }
        match meaning(&self.local, &usable, self.settings.conf_generation + 1) {
            Ok(meaning) => {
                if !self.settings.dynamic.is_empty() {
                    let keys = changed_keys(&self.settings.dynamic, &usable).join(", ");
                    tracing::info!("the dynamic configuration has changed: {keys}");
                }
                self.apply(meaning, false);
            }
            Err(err) if is_new => {
                tracing::error!("Exception when setting dynamic_configuration: {err}");
            }
            Err(_) => {}
        }
    }

    /// Applies the defaults of synchronous commits, which depend on the members.
    pub(super) fn defaults_may_have_changed(&mut self) {
        let Some(cluster) = defaults::changed(&self.observation, &self.settings) else {
            return;
        };
        if cluster.synchronous_mode_strict != self.settings.cluster.synchronous_mode_strict {
            let state = match cluster.synchronous_mode_strict {
                true => "on, because three members that may be synchronous have joined",
                false => "off now",
            };
            tracing::info!("synchronous_mode_strict is not set, and its default is {state}");
        }
        self.cluster
            .send_replace(Arc::new(self.with_logical_slots(&cluster)));
        Arc::make_mut(&mut self.settings).cluster = cluster;
    }

    /// Stores `/config` in the data directory after a standby was started. A clone may contain no
    /// stored configuration, or that of another cluster, and an agent that finds none uses
    /// `bootstrap.dcs`.
    pub(super) fn store_dynamic_after(&self, finished: &Finished) {
        let view = self.observation.dcs.view.as_ref();
        let started = matches!(
            (&finished.job, &finished.end),
            (Job::StartStandby { .. }, JobEnd::Done)
        );
        if started && view.is_some_and(|view| view.config.document().is_some()) {
            self.postgres.save_dynamic(self.settings.dynamic.clone());
        }
    }

    /// Reads the local files again, after SIGHUP or `POST /reload`. If one of them cannot be read, everything stays as
    /// it is.
    pub(super) fn reload(&mut self) {
        crate::systemd::reloading();
        let refused = self.reload_files().err().map(|err| err.to_string());
        if let Some(why) = &refused {
            tracing::error!("the configuration was not reloaded: {why}");
        }
        self.not_reloaded.send_replace(refused);
        // The old files may have been the reason why `/config` could not be used.
        if self.observation.dcs.outdated_config.is_none() {
            self.dynamic_may_have_changed();
        }
        crate::systemd::ready();
    }

    fn reload_files(&mut self) -> Result<(), ConfigError> {
        let local = self.loader.load()?;
        let same = local.same(&self.local);
        let generation = self.settings.conf_generation + 1;
        let meaning = meaning(&local, &self.settings.dynamic, generation)?;
        // A mistake that is already in force must not block other changes.
        let known = self.started_with.postgresql.mistaken_logins();
        let mut mistakes = meaning.config.postgresql.mistaken_logins().into_iter();
        if let Some(mistake) = mistakes.find(|it| !known.contains(it)) {
            return Err(ConfigError::Login(mistake));
        }
        let pending = need_restart(&self.started_with, &meaning.config).join(", ");
        if !pending.is_empty() {
            tracing::warn!("these changes take effect only when the agent is restarted: {pending}");
        }
        let view = self.observation.dcs.view.as_ref();
        let is_initialized = view.is_some_and(|view| view.config.document().is_some());
        if is_initialized && initial_settings(&local) != initial_settings(&self.local) {
            tracing::warn!(
                "the change of bootstrap.dcs has no effect, because that section is read only when the cluster is \
                 created. Use `gardenctl edit-config`"
            );
        }
        self.local = local;
        self.apply(meaning, true);
        match same {
            true => tracing::info!("No local configuration items changed."),
            false => tracing::info!("the agent's local configuration has changed and was reloaded"),
        }
        Ok(())
    }

    pub(super) fn apply(&mut self, meaning: Meaning, reload: bool) {
        let Meaning {
            mut config,
            mut settings,
            notes,
        } = meaning;
        // The drivers must not see a missing key as off, even for a moment.
        if let Some(cluster) = defaults::changed(&self.observation, &settings) {
            settings.cluster = cluster;
        }
        self.add_standby_slots(&mut config, &settings.cluster);
        self.adjust_archive_timeout(&mut config);
        for note in notes {
            if self.noted.insert(note.clone()) {
                tracing::warn!("{note}");
            }
        }
        if reload {
            if let Err(err) = self.telemetry.reload(&config.log) {
                tracing::error!(
                    "the new log settings cannot be used, the old ones stay in force: {err}"
                );
            }
            // Ignore errors: an unreachable guardian process is replaced, and the new guardian gets
            // these settings.
            let _ = self.guardian.log_as(crate::log::for_guardian(&config.log));
            self.etcd.client().use_login(&config.etcd);
            if let Err(err) = self.peers.reload(&config.ctl) {
                tracing::error!(
                    "the new ctl settings cannot be used, the old ones stay in force: {err}"
                );
            }
            // Reopen the heartbeat connections, to learn whether the members accept the new `ctl` credentials.
            self.etcd.keeper().reach_members(self.peers.dial());
        }
        let restores = waits::restore_command(&config, &settings.cluster);
        let restored = waits::restore_command(&self.config.borrow(), &self.settings.cluster);
        if restores != restored {
            self.start_with_new_archive();
        }
        self.watchdog.reconfigure(config.watchdog.clone());
        self.cluster
            .send_replace(Arc::new(self.with_logical_slots(&settings.cluster)));
        // Sent even if nothing has changed, because the REST server then reads its certificates again.
        self.config.send_replace(Arc::new(config));
        self.postgres.has_settings(settings.conf_generation);
        self.postgres.operator_has_changed(settings.conf_generation);
        if settings.dynamic != self.settings.dynamic {
            self.postgres.save_dynamic(settings.dynamic.clone());
        }
        self.settings = Arc::new(settings);
    }
}
