//! Makes the cluster's backups, and proves with trial restores that they work.
//!
//! ```text
//!  leader    claim ─▶ list the repository ─▶ what is due? ─▶ backup
//!                                                 ├─▶ verification, expiry
//!                                                 └─▶ assign the trial in /backup ─▶ a standby restores and checks
//! ```
//!
//! One task runs beside the HA loop. No rule and no job waits for it: it watches the member's status, and ends its
//! work when that changes. A round waits only for etcd, the local server and one member, each within a limit; all else
//! runs as a job. The decisions are in [`garden_backup`].
//!
//! The worst case: a leader that changes more often than a backup takes never finishes one, which is reported as an
//! overdue backup.

mod assign;
mod handle;
mod job;
mod make;
mod marker;
mod primary;
mod reading;
mod requests;
mod store;
mod trial;
mod upkeep;

pub use handle::{Handle, Refusal, Request};

use crate::alarm::Alarm;
use crate::clock;
use crate::lease::Etcd;
use crate::lease::peers::Peers;
use crate::postgres::PgContext;
use garden_backup::contents::StoredSettings;
use garden_backup::coverage::Coverage;
use garden_backup::mark::Mark;
use garden_backup::{State, due};
use garden_config::AgentConfig;
use garden_config::value::parse_bool;
use garden_report::rest::Published;
use garden_report::rest::status::sample;
use handle::Order;
use proto::time::WallTime;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Notify, mpsc, watch};

/// The pause between two rounds.
const IDLE: Duration = Duration::from_secs(3);

/// The same while progress is shown.
const BUSY: Duration = Duration::from_secs(1);

/// The longest error that is stored in etcd, in characters.
const ERROR_MAX: usize = 2000;

struct Service {
    ctx: PgContext,
    peers: Peers,
    published: watch::Receiver<Arc<Published>>,
    /// The member's status and its configuration at the beginning of the round.
    status: Arc<Published>,
    config: Arc<AgentConfig>,
    /// Begins a round when a job has ended.
    wake: Arc<Notify>,
    store: store::Store,
    primary: primary::Primary,
    reader: reading::Reader,
    maker: make::Maker,
    keeper: upkeep::Keeper,
    marker: marker::Marker<Mark>,
    settings: marker::Marker<StoredSettings>,
    director: assign::Director,
    runner: trial::Runner,
    /// What the backups are good for; `None` unless this is the primary of a writing cluster, and has listed them.
    coverage: Option<Coverage>,
}

/// Starts the task, which runs until the agent exits.
pub(crate) fn spawn(
    ctx: PgContext,
    peers: Peers,
    etcd: Etcd,
    published: watch::Receiver<Arc<Published>>,
) -> Handle {
    let status = published.borrow().clone();
    let service = Service {
        config: ctx.config(),
        store: store::Store::new(etcd, ctx.clone()),
        status,
        ctx,
        peers,
        published,
        wake: Arc::default(),
        primary: Default::default(),
        reader: Default::default(),
        maker: Default::default(),
        keeper: Default::default(),
        marker: Default::default(),
        settings: Default::default(),
        director: Default::default(),
        runner: Default::default(),
        coverage: None,
    };
    let (handle, state, orders) = Handle::new(service.state());
    tokio::spawn(service.run(state, orders));
    handle
}

/// Whether the member has the lock. A short stall fails its health checks, but must not end a backup of many hours.
fn leads(status: &Published) -> bool {
    status.leader_until.is_some()
}

/// Whether the member holds the lock, and its PostgreSQL accepts writes.
fn is_primary(status: &Published) -> bool {
    status.writable && leads(status)
}

/// A change of these values begins a round.
fn outline(status: &Published) -> impl PartialEq + use<> {
    let revision = status.view.as_ref().map(|view| view.revision);
    let timeline = sample(status).map(|sample| sample.timeline);
    (revision, is_primary(status), timeline)
}

/// An error on one line, short enough for etcd.
fn described(error: &anyhow::Error) -> String {
    format!("{error:#}").chars().take(ERROR_MAX).collect()
}

impl Service {
    async fn run(mut self, state: watch::Sender<Arc<State>>, mut orders: mpsc::Receiver<Order>) {
        let (mut alarm, mut config) = (Alarm::default(), self.ctx.config.clone());
        let (mut published, wake) = (self.published.clone(), self.wake.clone());
        self.sweep().await;
        let mut order = None;
        loop {
            self.observe().await;
            if let Some(order) = order.take() {
                self.answer(order, &state).await;
            }
            self.work().await;
            let shown = self.state();
            let pause = shown.running.as_ref().map_or(IDLE, |_| BUSY);
            state.send_replace(Arc::new(shown));
            self.reader.release_waiters();
            let before = outline(&self.status);
            let changed = async {
                let found = published.wait_for(|now| outline(now) != before).await;
                found.is_ok()
            };
            tokio::select! {
                () = alarm.sleep(pause) => {}
                () = wake.notified() => {}
                true = changed, if self.is_configured() => {}
                Ok(()) = config.changed() => {}
                received = orders.recv() => match received {
                    None => return,
                    received => order = received,
                },
            }
        }
    }

    fn is_configured(&self) -> bool {
        self.config.backup.repository.is_some() || self.config.commands.restore_method.is_some()
    }

    async fn observe(&mut self) {
        self.status = self.published.borrow().clone();
        let before = std::mem::replace(&mut self.config, self.ctx.config());
        let is_configured = self.is_configured();
        let is_new = self
            .primary
            .observe(&self.ctx, &self.status, is_configured)
            .await;
        let (old, new) = (&before.backup, &self.config.backup);
        if is_new || (&old.repository, &old.stanza) != (&new.repository, &new.stanza) {
            self.reader.start_over();
            self.maker.cancel();
            (self.keeper, self.marker, self.settings) = Default::default();
        }
        if old != new {
            self.reader.look_again();
            self.maker.retry_now();
            self.keeper.retry_now();
        }
        if is_configured {
            let subject = self.primary.lineage().map(|lineage| {
                let place = new.repository.as_ref().map(ToString::to_string);
                let place = place.unwrap_or_default();
                format!("{} {} {place}", lineage.system, new.stanza)
            });
            self.store.refresh(subject);
        }
    }

    async fn work(&mut self) {
        self.collect_backup().await;
        self.collect_upkeep();
        self.read().await;
        self.note_listed_backup();
        let coverage = self.judge();
        self.set_coverage(coverage);
        self.mark_archive();
        self.store_settings().await;
        self.start_upkeep();
        self.start_backup();
        self.direct_trial().await;
        self.run_trial().await;
    }

    fn set_coverage(&mut self, new: Option<Coverage>) {
        let open_gap = |coverage: &Option<Coverage>| {
            let gap = coverage.as_ref()?.gap.clone();
            gap.filter(|gap| !gap.has_backup_after)
        };
        if let (None, Some(gap)) = (open_gap(&self.coverage), open_gap(&new)) {
            tracing::warn!(
                "the WAL archive has a gap, so later times cannot be restored until the next backup: {}",
                gap.cause
            );
        }
        self.coverage = new;
    }

    /// When the next trial is due. With a repository, it needs a usable backup.
    fn next_trial(&self) -> Option<WallTime> {
        let (server, record) = (self.primary.server()?, &self.store.record);
        let now = clock::wall();
        let (schedule, history) = (self.config.backup.verify, &server.lineage.history);
        if self.config.backup.repository.is_some() {
            return self.upkeep()?.trial(history, now);
        }
        let first = assign::after_grace(server.since);
        due::trial(schedule, record, history, first, None, now).filter(|_| self.is_configured())
    }

    /// Whether the primary does not archive, and the operator's own setting would outlast a restart.
    fn is_archive_mode_off(&self) -> bool {
        let mut own = self
            .config
            .postgresql
            .parameters
            .iter()
            .chain(self.config.postgresql.parameters_by_role.values().flatten());
        let is_set = own.any(|(name, value)| {
            name.eq_ignore_ascii_case("archive_mode") && parse_bool(value) == Some(false)
        });
        let server = self.primary.server().filter(|server| !server.archives);
        self.config.backup.is_wanted
            && server.is_some_and(|server| is_set || server.is_altered_to_off)
    }

    fn state(&self) -> State {
        let (settings, server) = (&self.config.backup, self.primary.server());
        let has_repository = settings.repository.is_some();
        let (record, coverage) = (&self.store.record, self.coverage.as_ref());
        let mut state = State {
            leads: leads(&self.status),
            repository: settings.repository.as_ref().map(ToString::to_string),
            restore_method: self.config.commands.restore_method.is_some(),
            check: settings.check,
            same_disk: settings.same_disk,
            awaits_restart: has_repository && server.is_some_and(|server| !server.archives),
            archive_mode_is_off: self.is_archive_mode_off(),
            own_archive_command: settings.is_wanted
                && (!settings.supplied.contains(&"archive_command")
                    || server.is_some_and(|server| server.has_own_command)),
            error: settings.problem.clone(),
            ..State::default()
        };
        let drops = settings.is_wanted && !state.own_archive_command;
        let wal_limit = settings.wal_limit.filter(|_| drops);
        self.primary.describe(&mut state, wal_limit);
        if !self.is_configured() {
            return state;
        }
        self.reader.describe(&mut state);
        self.describe_upkeep(&mut state);
        state.is_unjudged = has_repository && state.read_at.is_some() && coverage.is_none();
        if let Some(coverage) = coverage {
            state.abandoned.clone_from(&coverage.abandoned);
            state.gap.clone_from(&coverage.gap);
            state.restorable =
                coverage.restorable(self.marker.stored.map(|mark| mark.at), clock::wall());
        }
        let oldest = coverage.and_then(Coverage::oldest);
        State {
            next_backup: self.next_backup().map(|(at, _)| at),
            next_trial: self.next_trial(),
            running: self
                .running_backup()
                .or_else(|| self.running_trial())
                .or_else(|| self.running_verification()),
            last_backup_attempt: self.maker.last_attempt(record),
            last_trial: record.last_trial.clone(),
            last_proved: match server {
                Some(server) => due::proved(record, &server.lineage.history, oldest),
                None => record.proof.map(|proof| proof.at),
            },
            ..state
        }
    }
}
