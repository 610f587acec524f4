//! Starts the agent: connects to etcd and the guardian, starts the REST API, and runs the HA loop.

use super::addresses::Comparer;
use super::contact::Contact;
use super::restored_config::Past;
use super::settings::{Meaning, meaning};
use super::state_log::StateLog;
use super::tenure::Deadlines;
use super::{DONE_MAX, Done, Ending, Inputs, Member, signals};
use crate::alarm::Alarm;
use crate::clock;
use crate::events::Recorder;
use crate::guardian::GuardianError;
use crate::guardian::{AttachOptions, GuardianClient, GuardianEvent, Hello, is_used_elsewhere};
use crate::journal::Journal;
use crate::lease::peers::Peers;
use crate::lease::{Etcd, EtcdEvent};
use crate::log::TelemetryGuard;
use crate::postgres::{PgContext, PgEvent, Postgres, pgdata};
use crate::rest::{RestError, RestHandle, RestRequest};
use garden_client::etcd::EtcdError;
use garden_client::etcd::old_store::OldStoreError;
use garden_client::tls::TlsError;
use garden_config::accepted::accepted;
use garden_config::{AgentConfig, Loader, LocalConfig, limits};
use garden_guardian::directory::IN_USE;
use garden_report::rest::Published;
use proto::core::decision::LeaseGoal;
use proto::core::{Memory, Observation};
use proto::dcs::Keyspace;
use proto::ids::{MemberName, STRICT_PLACEHOLDER};
use proto::version::VERSION;
use serde_json::{Map, Value};
use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::{mpsc, watch};

/// How many REST requests may wait for the HA loop.
const REQUESTS_MAX: usize = 256;

/// How often a data directory that is in use elsewhere is checked.
const DIRECTORY_POLL: Duration = Duration::from_secs(1);

/// Why the agent could not start, as one line for the log. Nothing has been changed when such an error occurs.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// The configuration is not usable.
    #[error(transparent)]
    Config(#[from] garden_config::ConfigError),
    /// The agent needs this name for itself, in `synchronous_standby_names`. Patroni reserves it, too.
    #[error("Node 'name' can't be set to '{STRICT_PLACEHOLDER}', it is reserved")]
    ReservedName,
    /// A permanent etcd error, such as rejected credentials.
    #[error("etcd: {0}")]
    Etcd(#[from] EtcdError),
    /// Another member with this name is running.
    #[error("Can't start; there is already a node named '{0}' running")]
    NameTaken(MemberName),
    /// The guardian could not be started or reached.
    #[error("guardian: {0}")]
    Guardian(#[from] GuardianError),
    /// REST could not be served.
    #[error("restapi: {0}")]
    Rest(#[from] RestError),
    /// TLS for requests between members could not be set up.
    #[error("ctl: {0}")]
    Tls(#[from] TlsError),
    /// The client for etcd's v2 store could not be set up.
    #[error(transparent)]
    OldStore(#[from] OldStoreError),
    /// PostgreSQL's programs are missing, or the data directory cannot be used.
    #[error("postgresql: {0}")]
    Postgres(String),
    /// The signal handlers could not be installed.
    #[error("signal handlers: {0}")]
    Signals(#[from] std::io::Error),
}

/// Runs the member until it stops.
///
/// # Errors
/// See `StartError`; nothing was changed then.
pub async fn run(
    loader: Loader,
    local: LocalConfig,
    telemetry: Arc<TelemetryGuard>,
) -> Result<Ending, StartError> {
    let first = first_meaning(&local)?;
    if !await_directory(&first.config.postgresql.data_dir).await? {
        return Ok(Ending::Exit(0));
    }
    let state = crate::procedure::State::read(&first.config.postgresql.data_dir)?;
    match state.is_some_and(|state| state.parked) {
        true => super::parking::stay_parked(loader, first).await,
        false => take_part(loader, local, telemetry, first).await,
    }
}

/// Waits while PostgreSQL of another container runs in the data directory, as during an update that starts before it
/// stops. Returns `false` if the agent is stopped meanwhile.
async fn await_directory(dir: &Path) -> Result<bool, StartError> {
    if !is_used_elsewhere(dir) {
        return Ok(true);
    }
    tracing::warn!(
        "{} {IN_USE}: waiting until that server has stopped",
        dir.display()
    );
    let mut terminate = signal(SignalKind::terminate())?;
    let mut interrupt = signal(SignalKind::interrupt())?;
    while is_used_elsewhere(dir) {
        tokio::select! {
            () = tokio::time::sleep(DIRECTORY_POLL) => {}
            _ = terminate.recv() => return Ok(false),
            _ = interrupt.recv() => return Ok(false),
        }
    }
    Ok(true)
}

async fn take_part(
    loader: Loader,
    local: LocalConfig,
    telemetry: Arc<TelemetryGuard>,
    first: Meaning,
) -> Result<Ending, StartError> {
    let me = first.settings.me.clone();
    if me.as_str() == STRICT_PLACEHOLDER {
        return Err(StartError::ReservedName);
    }
    let config = Arc::new(first.config.clone());
    check_postgres(&config).await?;
    let (terminate, interrupt, hangup) = signals()?;
    // Later SIGHUPs are queued in `hangup` for the loop.
    let changed = crate::hangup::came();
    let peers = Peers::new(&config.ctl)?;
    let keyspace = Keyspace::new(&config.namespace, &config.scope);
    let old_store = super::old_store::watch(&config.etcd, keyspace.clone())?;
    let timing = first.settings.cluster.timing;
    let (etcd, etcd_events) = Etcd::connect(&config.etcd, keyspace, timing)?;
    let ttl = timing.ttl();
    etcd.keeper().set(LeaseGoal::Session { ttl });
    etcd.keeper().reach_members(peers.dial());
    let mut contact = Contact::new(&etcd, etcd_events, &first.settings, &peers);
    let snapshot = contact.at_once().await?;

    let fence_bound = Duration::from_millis(first.settings.cluster.native.fence_ms);
    let (guardian, guardian_events, hello) = attach(&config, fence_bound)?;
    let (mut member, channels) = assemble(Parts {
        loader,
        local,
        telemetry,
        etcd,
        guardian,
        peers,
        old_store,
        first,
    });
    member.observation.no_stored_config =
        pgdata::read_dynamic(&config.postgresql.data_dir).is_none();
    member.observation.remembered = pgdata::read_cluster(&config.postgresql.data_dir).map(Box::new);
    member.inherit(hello);
    let early = std::mem::take(&mut contact.lease_events);
    let (etcd_events, refused) = contact.events(snapshot.is_some());
    for event in early.into_iter().chain(snapshot.map(EtcdEvent::Snapshot)) {
        member.etcd_event(event);
    }
    member.rest = Some(serve(&member, channels.requests).await?);
    crate::systemd::ready();
    let inputs = Inputs {
        etcd: etcd_events,
        guardian: guardian_events,
        postgres: channels.postgres,
        rest: channels.rest,
        done: channels.done,
        terminate,
        interrupt,
        hangup,
        alarm: Alarm::default(),
        overtaken: 0,
    };
    if changed {
        member.reload();
    }
    tracing::info!("garden-agent {VERSION} is running as {me}");
    tokio::select! {
        ending = member.run(inputs) => Ok(ending),
        why = refused => Err(why),
    }
}

/// Starts the REST API, and the care of the WAL archive, the backups and the data pages, which need the same view of the member.
fn serve(
    member: &Member,
    requests: mpsc::Sender<RestRequest>,
) -> impl Future<Output = Result<RestHandle, RestError>> + use<> {
    let backup = crate::backup::schedule::spawn(
        member.context.clone(),
        member.peers.clone(),
        member.etcd.clone(),
        member.published.subscribe(),
    );
    let state = member.rest_state(requests, backup);
    tokio::spawn(crate::backup::archive::keep_whole(
        state.postgres.clone(),
        state.peers.clone(),
        state.published.clone(),
    ));
    tokio::spawn(crate::damage::watch(
        state.postgres.clone(),
        state.peers.clone(),
        state.published.clone(),
    ));
    tokio::spawn(crate::reserve::keep(state.postgres.clone()));
    crate::rest::serve(state)
}

/// The settings before etcd answers. They come from the local files and from the copy of the dynamic configuration in
/// the data directory, or from `bootstrap.dcs` if there is no copy.
fn first_meaning(local: &LocalConfig) -> Result<Meaning, garden_config::ConfigError> {
    let cached = local.data_dir().and_then(|dir| pgdata::read_dynamic(&dir));
    let dynamic: Map<String, Value> = match cached {
        // Patroni and older agents store their copy without a check of the limits.
        Some(cached) if limits::excess(&cached).is_some() => accepted(&cached, &Map::new()).0,
        Some(cached) => cached,
        None => {
            let initial = local.bootstrap_dcs().unwrap_or_default();
            if let Some(excess) = limits::excess(&initial) {
                return Err(garden_config::ConfigError::Limit(excess));
            }
            initial
        }
    };
    let meaning = meaning(local, &dynamic, 1)?;
    for note in &meaning.notes {
        tracing::warn!("{note}");
    }
    Ok(meaning)
}

/// Checks PostgreSQL's programs and the data directory before anything is changed.
async fn check_postgres(config: &Arc<AgentConfig>) -> Result<(), StartError> {
    let (_keep, receiver) = watch::channel(Arc::clone(config));
    let (_keep_too, cluster) = watch::channel(Arc::default());
    let ctx = PgContext::new(receiver, cluster);
    let version = ctx.major_version().await.map_err(|err| {
        let dir = config.postgresql.bin_dir.as_ref();
        let place = dir.map_or_else(|| String::from("PATH"), |d| d.display().to_string());
        StartError::Postgres(format!(
            "bin_dir: expected the PostgreSQL programs in {place}: {}",
            garden_guardian::note::chain(&err)
        ))
    })?;
    let dir = &config.postgresql.data_dir;
    if let proto::core::seen::DataDir::Unreadable(why) = pgdata::look(dir) {
        return Err(StartError::Postgres(format!(
            "data_dir: {}: {why}",
            dir.display()
        )));
    }
    match pgdata::pg_version(dir) {
        Some(found) if found != version => Err(StartError::Postgres(format!(
            "data_dir: {} belongs to PostgreSQL {found}, but the programs have version {version}",
            dir.display()
        ))),
        _ => Ok(()),
    }
}

/// Connects to the guardian (the process that kills PostgreSQL when the lease expires) of this data
/// directory, and starts a guardian if none is running.
fn attach(
    config: &AgentConfig,
    fence_bound: Duration,
) -> Result<(GuardianClient, mpsc::Receiver<GuardianEvent>, Hello), StartError> {
    let options = AttachOptions {
        fence_bound,
        log_form: crate::log::for_guardian(&config.log),
        namespace: config.garden.pid_namespace,
        ..AttachOptions::default()
    };
    Ok(GuardianClient::attach(
        &config.postgresql.data_dir,
        options,
    )?)
}

struct Parts {
    loader: Loader,
    local: LocalConfig,
    telemetry: Arc<TelemetryGuard>,
    etcd: Etcd,
    guardian: GuardianClient,
    peers: Peers,
    old_store: super::old_store::Poller,
    first: Meaning,
}

/// The ends of the member's channels that the loop and the REST server get.
struct Channels {
    postgres: mpsc::Receiver<PgEvent>,
    rest: mpsc::Receiver<RestRequest>,
    done: mpsc::Receiver<Done>,
    requests: mpsc::Sender<RestRequest>,
}

fn assemble(parts: Parts) -> (Member, Channels) {
    let (config, settings) = (parts.first.config, parts.first.settings);
    let journal = Journal::open(&config.postgresql.data_dir, settings.me.as_str());
    let (cluster, cluster_reader) = watch::channel(Arc::new(settings.cluster.clone()));
    let started_with = Arc::new(config);
    let (config, config_reader) = watch::channel(Arc::clone(&started_with));
    let context = crate::damage::recall(PgContext::new(config_reader, cluster_reader));
    let (postgres, postgres_events) = Postgres::spawn(context.clone(), parts.guardian.clone());
    postgres.limit_restore_command();
    postgres.has_settings(settings.conf_generation);
    let settings = Arc::new(settings);
    let unknown = Arc::new(Published::starting(Arc::clone(&settings), clock::now()));
    let published = watch::Sender::new(unknown);
    let (requests, rest_events) = mpsc::channel(REQUESTS_MAX);
    let (done, done_events) = mpsc::channel(DONE_MAX);
    let member = Member {
        deadlines: Deadlines::connect(&parts.etcd, &parts.guardian, cluster.subscribe()),
        events: Recorder::spawn(&context.data_dir(), &parts.etcd, &parts.peers, &published),
        addresses: Comparer::spawn(parts.etcd.client().clone()),
        past: Past::open(&context.data_dir(), &settings.dynamic),
        observation: Observation::default(),
        memory: Memory::at_start(clock::now()),
        settings,
        loader: parts.loader,
        local: parts.local,
        config,
        cluster,
        telemetry: parts.telemetry,
        etcd: parts.etcd,
        guardian: parts.guardian,
        postgres,
        peers: parts.peers,
        watchdog: crate::watchdog::Watchdog::new(started_with.watchdog.clone()),
        rest: None,
        journal,
        published,
        done,
        old_store: parts.old_store,
        trust: Default::default(),
        etcd_logged_away: false,
        last_seen: proto::time::WallTime::default(),
        next_job: 0,
        next_request: 0,
        holder: Default::default(),
        grant: Default::default(),
        writer: Default::default(),
        replies: BTreeMap::new(),
        not_reloaded: watch::Sender::new(None),
        started_with,
        refused_dynamic: None,
        noted: BTreeSet::from_iter(parts.first.notes),
        state_log: StateLog::default(),
        silence: Default::default(),
        context,
        waiting: None,
        problems: crate::log::Pauses::default(),
        exit: None,
        parking: false,
        leave: None,
        replaced: false,
        abstains_until: None,
    };
    let channels = Channels {
        postgres: postgres_events,
        rest: rest_events,
        done: done_events,
        requests,
    };
    (member, channels)
}
