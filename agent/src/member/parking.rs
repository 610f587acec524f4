//! Parking: the agent shuts down as usual and executes itself again, but then starts neither the HA loop nor
//! PostgreSQL. It holds no lease, has no key in etcd, and serves only the steps of an upgrade or a restore.

use super::settings::Meaning;
use super::start::StartError;
use super::{Ending, Member, REST_STOP_LIMIT, signals};
use crate::clock;
use crate::journal::Journal;
use crate::lease::peers::Peers;
use crate::postgres::{PgContext, pgdata};
use crate::procedure::State;
use crate::rest::{RestRequest, RestState};
use anyhow::Context;
use garden_client::etcd::EtcdClient;
use garden_config::Loader;
use garden_report::rest::Published;
use proto::dcs::Keyspace;
use proto::procedure::ABSTENTION;
use proto::time::MonoTime;
use std::sync::Arc;
use tokio::sync::{mpsc, watch};

impl Member {
    /// Begins the shutdown. If the agent is stopping anyway, it does not come back.
    pub(super) fn park(&mut self) {
        if !std::mem::replace(&mut self.observation.requests.shutdown, true) {
            tracing::info!("shutting down: an upgrade or a restore parks this member");
            self.parking = true;
            // The leader has stopped first, so nobody would remove a standby from `/sync`.
            Arc::make_mut(&mut self.settings)
                .tags
                .0
                .insert("nosync".into(), true.into());
        }
    }

    /// Marks the member as parked only now, so that an agent that is killed earlier still supervises its PostgreSQL.
    pub(super) fn ending(&self, code: u8) -> Ending {
        if !self.parking || code != 0 {
            return Ending::Exit(code);
        }
        let dir = self.context.data_dir();
        let mark = || {
            anyhow::ensure!(
                pgdata::running_postmaster(&dir).is_none(),
                "PostgreSQL still runs"
            );
            let mut state = State::read(&dir)?.context("no procedure has begun")?;
            state.parked = true;
            state.save()
        };
        if let Err(err) = mark() {
            tracing::error!("this member is not parked: {err:#}");
        }
        Ending::Again
    }

    /// Begins, renews or ends the temporary `nofailover`, which lets the leader stop before its standbys.
    pub(super) fn abstain(&mut self, wanted: bool) {
        let now = clock::now();
        self.abstains_until = Some(if wanted { now + ABSTENTION } else { now });
    }

    /// Keeps the tags in line with [`Self::abstain`], also after a reload.
    pub(super) fn apply_abstention(&mut self, now: MonoTime) {
        let Some(until) = self.abstains_until.filter(|_| !self.parking) else {
            return;
        };
        let mut tags = self.config.borrow().tags.clone();
        if now < until {
            tags.abstain();
        } else {
            self.abstains_until = None;
        }
        if tags != self.settings.tags {
            Arc::make_mut(&mut self.settings).tags = tags;
        }
    }
}

/// Serves requests until the member is unparked or the agent is stopped.
pub(super) async fn stay_parked(loader: Loader, first: Meaning) -> Result<Ending, StartError> {
    let (mut terminate, mut interrupt, _hangup) = signals()?;
    let (config, settings) = (Arc::new(first.config), Arc::new(first.settings));
    let (_configured, current) = watch::channel(Arc::clone(&config));
    let (requests, mut received) = mpsc::channel(1);
    let rest = crate::rest::serve(RestState {
        loader: Some(loader),
        parked: true,
        backup: Default::default(),
        checkup: Default::default(),
        requests,
        etcd: Arc::new(EtcdClient::open(
            &config.etcd,
            Keyspace::new(&config.namespace, &config.scope),
        )?),
        peers: Peers::new(&config.ctl)?,
        postgres: PgContext::new(
            current.clone(),
            watch::channel(Arc::new(settings.cluster.clone())).1,
        ),
        config: current,
        not_reloaded: watch::channel(None).1,
        journal: Journal::open(&config.postgresql.data_dir, &config.name).reader(),
        published: watch::channel(Arc::new(Published::starting(settings, clock::now()))).1,
    })
    .await?;
    crate::systemd::ready();
    tracing::info!(
        "this member is parked until `gardenctl upgrade` or `gardenctl restore` starts it"
    );
    let ending = tokio::select! {
        biased;
        _ = terminate.recv() => Ending::Exit(0),
        _ = interrupt.recv() => Ending::Exit(0),
        Some(RestRequest::Unpark) = received.recv() => Ending::Again,
        never = crate::checkup::while_parked(&config) => never,
    };
    rest.shutdown(REST_STOP_LIMIT).await;
    Ok(ending)
}
