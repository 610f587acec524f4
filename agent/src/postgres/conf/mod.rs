//! Writes `postgresql.conf`, `pg_hba.conf`, `pg_ident.conf` and the signal files.
//!
//! [`settings`] computes the parameters for a role, [`guc`] validates them, `text` formats them, and [`hba`] produces
//! the access rules. Nothing here reloads PostgreSQL.

mod earlier;
mod failover_slots;
pub mod guc;
pub mod hba;
pub(crate) mod limited;
mod own_archive;
mod pinned;
pub(crate) mod retry;
pub mod settings;
mod text;
pub(crate) mod units;

pub use super::pgdata::main_file;
pub(crate) use own_archive::is_supplied;
pub(crate) use text::{escape, without_missing_include};
pub(super) use text::{replace_include, restore_include};

use super::connect::{self, ConninfoKind, same_number};
use super::context::PgContext;
use super::pgdata::{advance, controldata};
use super::pgdata::{file_mode, remove_durably, write_durably};
use garden_client::disk::read_small;
use garden_config::{AgentConfig, PostgresConfig};
use proto::core::seen::Upstream;
use proto::wal::{Lsn, Timeline};
use serde_json::{Map, Value};
use settings::Settings;
use std::ffi::OsString;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::Ordering;
use std::time::Duration;
use text::{include_line, render};
use tracing::{info, warn};

/// How long writing the files may take before the disk counts as hung; each of them is synced.
const WRITE_LIMIT: Duration = Duration::from_secs(30);

/// The only configured recovery setting of a standby whose value can be invalid. It is validated with the parameters.
const APPLY_DELAY: &str = "recovery_min_apply_delay";

/// The role and replication state for which the configuration is written.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ConfState {
    /// Where a standby streams from.
    pub upstream: Upstream,
    /// Use the settings of a primary.
    pub as_primary: bool,
    /// `synchronous_standby_names`: empty means none, `None` the operator's own value.
    pub sync_names: Option<String>,
    /// The version number of the agent's settings (`Settings::conf_generation`).
    pub generation: u64,
    /// Write recovery settings and `standby.signal`; otherwise the signal files are removed.
    pub standby: bool,
    /// The standby must stay disconnected from the old leader (S19): it neither streams nor restores WAL from an
    /// archive.
    pub cut_off: bool,
    /// The standby may stream, but must not restore WAL from the archive yet.
    pub archive_off: bool,
    /// `recovery_target_timeline` as a number; `None`: `latest`. A promoted standby keeps the value that it was started
    /// with.
    pub timeline: Option<Timeline>,
    /// For a custom bootstrap: `pg_hba.conf` admits the agent as the superuser and rejects other
    /// clients. The next write without this flag restores the real file.
    pub bootstrap_rules: bool,
    /// A custom bootstrap's `recovery_conf`: written instead of the standby's settings, with
    /// `recovery.signal` unless it asks for standby mode.
    pub custom_recovery: Option<Map<String, Value>>,
    /// Leave signal files and `postgresql.auto.conf` as the bootstrap tool wrote them.
    pub keep_existing_recovery: bool,
    /// That recovery pauses at its target. Without `hot_standby`, PostgreSQL would shut down instead.
    pub pauses_at_target: bool,
}

/// The file with a standby's `synchronous_standby_names`. Base backups, `pg_rewind` and backup programs skip files that
/// begin with `pgsql_tmp` (PostgreSQL documentation, "Streaming Replication Protocol", `BASE_BACKUP`).
pub const STANDBY_FILE: &str = "pgsql_tmp.standby.conf";

/// The file with a standby's form of a `restore_command` from the operator's own file. The command may contain keys, and
/// `postgresql.conf` may be outside the data directory and readable for all.
const RESTORE_FILE: &str = "pgsql_tmp.restore.conf";

impl ConfState {
    /// Whether the agent sets a nonempty `synchronous_standby_names`.
    pub(crate) fn has_sync_names(&self) -> bool {
        self.sync_names
            .as_ref()
            .is_some_and(|names| !names.is_empty())
    }

    /// A standby's `synchronous_standby_names` takes effect at promotion ([`proto::core::judge::wanted`]).
    /// On a server restored from a base backup it would block every commit, so it is written to a file that base
    /// backups skip.
    fn names_of_standby(&self) -> Option<&str> {
        let standby = self.standby && !self.as_primary;
        self.sync_names
            .as_deref()
            .filter(|names| standby && !names.is_empty())
    }
}

/// The result of writing the configuration files.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Written {
    /// A file has changed, so PostgreSQL needs a reload.
    pub changed: bool,
}

/// Why the files could not be written.
#[derive(Debug, thiserror::Error)]
pub enum ConfError {
    /// A file operation failed.
    #[error("could not {operation} {path}")]
    File {
        /// The operation, such as `write`.
        operation: &'static str,
        /// The file or directory.
        path: PathBuf,
        /// The underlying error.
        source: io::Error,
    },
    /// The disk did not respond within this time.
    #[error("could not write the configuration files: the disk did not respond within {}", proto::time::human(*.0))]
    Hung(Duration),
    /// The standby was disconnected for a failover while this write waited.
    #[error(
        "the configuration was not written: this standby has meanwhile disconnected for a failover"
    )]
    CutOff,
    /// A PostgreSQL program failed.
    #[error(transparent)]
    Program(#[from] super::context::ProgramError),
    /// `primary_conninfo` could not be built.
    #[error(transparent)]
    Connect(#[from] garden_client::postgres::ConnectError),
    /// The control file could not be read.
    #[error(transparent)]
    Control(#[from] super::pgdata::controldata::ControlError),
}

fn at(operation: &'static str, path: &Path) -> impl FnOnce(io::Error) -> ConfError {
    let path = path.to_owned();
    move |source| ConfError::File {
        operation,
        path,
        source,
    }
}

/// Writes `postgresql.conf`, `pg_hba.conf`, `pg_ident.conf` and the signal files, each atomically, and
/// only those whose content changes.
pub async fn write(ctx: &PgContext, state: &ConfState) -> Result<Written, ConfError> {
    let config = ctx.config();
    let version = ctx.major_version().await?;
    let mut server = checked_settings(ctx, &config, state).await?;
    let follows = state.standby && !state.cut_off && state.custom_recovery.is_none();
    let conninfo = match &state.upstream {
        upstream if follows && upstream.streams() && !same_number::withhold(ctx, upstream) => {
            let wanted = connect::conninfo(ctx, upstream, ConninfoKind::PrimaryConninfo).await?;
            Some(pinned::unless_streaming(ctx, wanted).await)
        }
        _ => None,
    };
    let mut recovery =
        settings::recovery_settings(&config, &ctx.cluster(), state, conninfo, version);
    recovery.remove(APPLY_DELAY);
    recovery.extend(server.remove_entry(APPLY_DELAY));
    let script = limiting_script(ctx, state);
    let state = state.clone();
    let manages_names = state.sync_names.is_some()
        && ctx.cluster().is_synchronous()
        && !state.keep_existing_recovery;
    let archiving = ctx.archiving.clone();
    let synchronizes = ctx.synchronizes_slots.load(Ordering::Relaxed);
    let job = tokio::task::spawn_blocking(move || {
        let pg = &config.postgresql;
        std::fs::create_dir_all(&pg.config_dir).map_err(at("create", &pg.config_dir))?;
        keep_base(pg)?;
        let values = own_archive::included(pg);
        if synchronizes {
            let own = own_archive::with_auto_conf(pg, values.clone());
            failover_slots::supply(&mut server, &recovery, &own, version);
        }
        // A command that is not UTF-8 cannot be written back.
        let is_usable = |text: &&String| !text.is_empty() && !text.contains('\u{fffd}');
        let own = values.get("restore_command").filter(is_usable);
        let own = own.map(|text| limited::owners(text));
        let gives_way = own_archive::respect(&config, values, &mut server, &mut recovery);
        archiving.state().has_own_restore = gives_way;
        archiving.state().included_restore.clone_from(&own);
        let beside = match script {
            Some(script) => limit_restore_command(pg, &script, &mut recovery, own)?,
            None => None,
        };
        let mut written = write_files(&config, &state, (&server, &recovery), beside)?;
        if let Some(text) = hba::hosts(pg, settings::conf_role(&state), version) {
            written.changed |= replace(pg, &pg.config_dir.join("pg_hosts.conf"), &text)?;
        }
        written.changed |= manages_names && remove_auto_sync_names(&config.postgresql)?;
        Ok(written)
    });
    match tokio::time::timeout(WRITE_LIMIT, job).await {
        Ok(Ok(result)) => result,
        Ok(Err(_)) | Err(_) => Err(ConfError::Hung(WRITE_LIMIT)),
    }
}

/// The script that passes a standby's `restore_command` through the wrapper. A primary keeps the owner's command, which
/// `pg_rewind` reads.
fn limiting_script(ctx: &PgContext, state: &ConfState) -> Option<String> {
    let socket = ctx.archive_wait.socket.get()?;
    let restores = state.custom_recovery.is_some() || state.keep_existing_recovery;
    // If the program's file is gone, its path in `/proc` would name the shell.
    let program = garden_guardian::this_program();
    let limits = state.standby && !restores && !program.starts_with("/proc");
    limits.then(|| limited::script(&ctx.data_dir(), &program, socket))
}

/// Limits the command in `recovery`, or else the `own` one of the operator's file. Returns the content of
/// [`RESTORE_FILE`] for the latter.
fn limit_restore_command(
    pg: &PostgresConfig,
    script: &str,
    recovery: &mut Settings,
    own: Option<String>,
) -> Result<Option<String>, ConfError> {
    let beside = match (recovery.get_mut("restore_command"), own) {
        (Some(command), _) if !command.is_empty() => {
            *command = limited::setting(command);
            None
        }
        (None, Some(own)) => Some(escape(&limited::setting(&own))),
        _ => return Ok(None),
    };
    replace(pg, &pg.data_dir.join(limited::FILE), script)?;
    Ok(beside.map(|command| format!("restore_command = '{command}'\n")))
}

/// The settings for a role, validated by `postgres -C`. Warnings are logged.
async fn checked_settings(
    ctx: &PgContext,
    config: &AgentConfig,
    state: &ConfState,
) -> Result<Settings, ConfError> {
    let version = ctx.major_version().await?;
    let mut wanted = settings::server_settings(config, &ctx.cluster(), state, version);
    let mut recovery = settings::recovery_settings(config, &ctx.cluster(), state, None, version);
    wanted.extend(recovery.remove_entry(APPLY_DELAY));
    // The agent's own `synchronous_standby_names` is not validated: it changes at every promotion, which would then
    // wait for `postgres -C`.
    let chosen = state
        .sync_names
        .as_ref()
        .filter(|names| !names.contains('\0'));
    let names = chosen.and_then(|_| wanted.remove_entry("synchronous_standby_names"));
    let mut checked = guc::check(ctx, wanted).await?;
    checked.extend(names);
    Ok(checked)
}

/// The program and arguments that start the postmaster. On a standby, settings such as `max_connections` are raised to
/// the values in the control file.
pub async fn command_line(ctx: &PgContext, state: &ConfState) -> Result<Vec<OsString>, ConfError> {
    let config = ctx.config();
    let mut server = checked_settings(ctx, &config, state).await?;
    let restores = state.custom_recovery.is_some() || state.keep_existing_recovery;
    if !state.as_primary || restores {
        let control = controldata::read_all(ctx).await?;
        for (name, (configured, needed)) in settings::raise(&mut server, &control.settings) {
            info!(
                "{name} value in pg_controldata: {needed}, in the global configuration: \
                 {configured}. Setting it to {needed} and setting 'Pending restart' flag. To lower the value, \
                 run `gardenctl restart` on the primary first and then on the standbys"
            );
        }
    }
    Ok(render_command(
        ctx.bin("postgres"),
        &config.postgresql,
        &server,
    ))
}

fn render_command(program: PathBuf, pg: &PostgresConfig, server: &Settings) -> Vec<OsString> {
    let mut config_file = OsString::from("--config_file=");
    config_file.push(main_file(pg));
    let mut command = vec![
        program.into(),
        OsString::from("-D"),
        pg.data_dir.clone().into(),
        config_file,
    ];
    let enforced = settings::enforced(server);
    command.extend(
        enforced
            .iter()
            .map(|(name, value)| format!("--{name}={value}").into()),
    );
    command
}

fn base_name(pg: &PostgresConfig) -> String {
    format!("{}.base.conf", pg.config_base_name)
}

fn write_files(
    config: &AgentConfig,
    state: &ConfState,
    (server, recovery): (&Settings, &Settings),
    restore_file: Option<String>,
) -> Result<Written, ConfError> {
    let pg = &config.postgresql;
    create_directories(pg, server);
    let names = state.names_of_standby();
    let mut server = server.clone();
    server.extend(names.map(|_| ("synchronous_standby_names".into(), String::new())));
    let names = names.map(|names| format!("synchronous_standby_names = '{}'\n", escape(names)));
    let (mut changed, mut text) = (false, render(pg, &server, recovery));
    // Included last, so that they override the main file.
    for (name, content) in [(STANDBY_FILE, names), (RESTORE_FILE, restore_file)] {
        if let Some(content) = content {
            changed |= replace(pg, &pg.data_dir.join(name), &content)?;
            text.push_str(&include_of_own(pg, name));
        }
    }
    if state.standby && !state.as_primary {
        // The promotion has not taken place, and the next one decides again.
        advance::settle(&pg.data_dir).map_err(at("remove", &pg.data_dir.join(advance::FILE)))?;
    } else if advance::is_owed(&pg.data_dir) {
        text.push_str(&include_of_own(pg, advance::FILE));
    }
    changed |= replace(pg, &main_file(pg), &text)?;
    changed |= write_access_rules(pg, state)?;
    if !state.keep_existing_recovery {
        changed |= clean_auto_conf(pg)?;
        changed |= write_signal_files(pg, state)?;
    }
    Ok(Written { changed })
}

/// Adds the file that keeps a promoted server read-only to the configuration. Does blocking I/O.
pub(super) fn owe_advance(pg: &PostgresConfig, past: Lsn) -> Result<(), ConfError> {
    let (main, include) = (main_file(pg), include_of_own(pg, advance::FILE));
    advance::owe(&pg.data_dir, past).map_err(at("write", &pg.data_dir.join(advance::FILE)))?;
    let mut text = std::fs::read_to_string(&main).map_err(at("read", &main))?;
    if !text.contains(&include) {
        text.push_str(&include);
    }
    replace(pg, &main, &text).map(drop)
}

/// Directories that PostgreSQL expects and a fresh container lacks.
fn create_directories(pg: &PostgresConfig, server: &Settings) {
    let lists = ["unix_socket_directories", "stats_temp_directory"];
    let wanted = lists
        .iter()
        .filter_map(|name| server.get(*name))
        .flat_map(|list| list.split(','));
    for dir in wanted
        .map(|dir| dir.trim().trim_matches('"'))
        .filter(|dir| !dir.is_empty())
    {
        // An abstract socket needs no directory.
        if dir.starts_with('@') {
            continue;
        }
        let path = pg.data_dir.join(dir);
        if let Err(err) = std::fs::create_dir_all(&path) {
            warn!(path = %path.display(), error = %err, "could not create a directory that PostgreSQL needs");
        }
    }
}

/// Whether `file` is `postgresql.base.conf` and is missing. [`write()`] then creates an empty one.
pub(super) fn is_missing_base(pg: &PostgresConfig, file: &Path) -> bool {
    pg.custom_conf.is_none() && file == pg.config_dir.join(base_name(pg)) && !file.exists()
}

/// Renames the original `postgresql.conf` to `postgresql.base.conf`, which the agent's file includes.
fn keep_base(pg: &PostgresConfig) -> Result<(), ConfError> {
    let base = pg.config_dir.join(base_name(pg));
    if pg.custom_conf.is_some() || base.exists() {
        return Ok(());
    }
    let main = main_file(pg);
    let include = include_line(&base_name(pg));
    let existing = read_small(&main).map_err(at("read", &main))?;
    match existing {
        // A file that the agent wrote is not renamed, because it would include itself.
        Some(text)
            if !String::from_utf8_lossy(&text).contains(&include)
                && !text::includes_missing_file(&String::from_utf8_lossy(&text)) =>
        {
            std::fs::rename(&main, &base).map_err(at("rename", &main))
        }
        Some(_) | None => {
            write_durably(&base, b"", mode_for(pg, &base)).map_err(at("write", &base))
        }
    }
}

/// The line that includes a file of the data directory.
fn include_of_own(pg: &PostgresConfig, name: &str) -> String {
    // A relative path where possible, so that a copy of the data directory does not include the original's file.
    let path = match pg.config_dir == pg.data_dir {
        true => PathBuf::from(name),
        false => pg.data_dir.join(name),
    };
    format!(
        "\ninclude_if_exists '{}'\n",
        escape(&path.to_string_lossy())
    )
}

/// Writes a file if its content differs. Returns whether the file was written.
fn replace(pg: &PostgresConfig, path: &Path, text: &str) -> Result<bool, ConfError> {
    let old = read_small(path).map_err(at("read", path))?;
    if old.as_deref() == Some(text.as_bytes()) {
        return Ok(false);
    }
    write_where_it_is(path, text.as_bytes(), mode_for(pg, path)).map_err(at("write", path))?;
    Ok(true)
}

/// Writes a file, following a symbolic link. A bind-mounted file, as in a container, cannot be replaced by a rename and
/// is overwritten in place.
pub(super) fn write_where_it_is(path: &Path, text: &[u8], mode: u32) -> io::Result<()> {
    let place = match path.is_symlink() {
        true => std::fs::canonicalize(path)?,
        false => path.to_owned(),
    };
    match write_durably(&place, text, mode) {
        Err(err) if err.kind() == io::ErrorKind::ResourceBusy => {
            std::fs::write(&place, text)?;
            std::fs::File::open(&place)?.sync_all()
        }
        other => other,
    }
}

/// The mode of a new file: derived from the mode of PGDATA for files inside it, otherwise 0666 minus the umask.
fn mode_for(pg: &PostgresConfig, path: &Path) -> u32 {
    if path.starts_with(&pg.data_dir) {
        return file_mode(&pg.data_dir);
    }
    // Only `/proc` shows the umask without changing it.
    let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
    let umask = status.lines().find_map(|line| line.strip_prefix("Umask:"));
    let umask = umask
        .and_then(|text| u32::from_str_radix(text.trim(), 8).ok())
        .unwrap_or(0o022);
    0o666 & !umask
}

/// Writes `pg_hba.conf` and `pg_ident.conf`, and returns whether one has changed. Does blocking I/O.
pub(super) fn write_access_rules(
    pg: &PostgresConfig,
    state: &ConfState,
) -> Result<bool, ConfError> {
    let changed = write_ident(pg, state)?;
    Ok(write_hba(pg, state)? || changed)
}

/// Whether the rules of a custom bootstrap need [`hba::PEER_MAP`].
fn needs_peer_map(pg: &PostgresConfig) -> bool {
    hba::is_ours(pg) && connect::user_of(&pg.superuser) != connect::user_of(&Default::default())
}

/// Writes the configured lines. The line of [`hba::PEER_MAP`] is in the file only during a custom bootstrap.
fn write_ident(pg: &PostgresConfig, state: &ConfState) -> Result<bool, ConfError> {
    let (path, configured) = (
        settings::ident_file(pg),
        hba::ident(pg, settings::conf_role(state)),
    );
    let concerns_map = needs_peer_map(pg)
        && (state.bootstrap_rules || hba::is_bootstrap_hba(&settings::hba_file(pg)));
    if !concerns_map {
        return configured.map_or(Ok(false), |text| replace(pg, &path, &text));
    }
    let mapping = format!("\n{}", hba::peer_mapping(&connect::user_of(&pg.superuser)));
    let found = read_small(&path).map_err(at("read", &path))?;
    let found = String::from_utf8_lossy(&found.unwrap_or_default()).replace(&mapping, "");
    let text = configured.unwrap_or(found);
    match state.bootstrap_rules {
        true => replace(pg, &path, &(text + &mapping)),
        false => replace(pg, &path, &text),
    }
}

fn write_hba(pg: &PostgresConfig, state: &ConfState) -> Result<bool, ConfError> {
    let path = settings::hba_file(pg);
    let backup = pg.config_dir.join("pg_hba.conf.real");
    if state.bootstrap_rules && hba::is_ours(pg) {
        if !hba::is_bootstrap_hba(&path) && path.exists() {
            std::fs::rename(&path, &backup).map_err(at("rename", &path))?;
        }
        let superuser = connect::user_of(&pg.superuser);
        return replace(
            pg,
            &path,
            &hba::bootstrap_hba(&superuser, needs_peer_map(pg)),
        );
    }
    if let Some(text) = hba::hba(pg, settings::conf_role(state)) {
        return replace(pg, &path, &text);
    }
    if hba::is_bootstrap_hba(&path) && backup.exists() {
        std::fs::rename(&backup, &path).map_err(at("rename", &backup))?;
        return Ok(true);
    }
    Ok(false)
}

/// Removes recovery settings from `postgresql.auto.conf`, where they would override the agent's. `ALTER SYSTEM` and
/// `pg_basebackup --write-recovery-conf` put them there.
fn clean_auto_conf(pg: &PostgresConfig) -> Result<bool, ConfError> {
    let path = pg.data_dir.join("postgresql.auto.conf");
    let Some(old) = read_small(&path).map_err(at("read", &path))? else {
        return Ok(false);
    };
    let old = String::from_utf8_lossy(&old).into_owned();
    let cleaned = without_recovery_settings(&old);
    if cleaned == old {
        return Ok(false);
    }
    let removed = old.lines().filter_map(recovery_setting);
    // Do not warn about removing `primary_conninfo` and `primary_slot_name`, because the agent
    // always chooses the upstream itself.
    let ours = |name: &String| name != "primary_conninfo" && name != "primary_slot_name";
    let removed: Vec<String> = removed.filter(ours).collect();
    if !removed.is_empty() {
        warn!(
            "removed from {}: {}. Recovery settings belong in postgresql.recovery_conf in the agent's configuration",
            path.display(),
            removed.join(", ")
        );
    }
    replace(pg, &path, &cleaned)
}

/// Removes `synchronous_standby_names` from `postgresql.auto.conf`, where it would override the agent's value.
fn remove_auto_sync_names(pg: &PostgresConfig) -> Result<bool, ConfError> {
    let path = pg.data_dir.join("postgresql.auto.conf");
    let old = read_small(&path)
        .map_err(at("read", &path))?
        .unwrap_or_default();
    let stays =
        |line: &&[u8]| parameter(&String::from_utf8_lossy(line)) != "synchronous_standby_names";
    let lines = old.split_inclusive(|byte| *byte == b'\n');
    let cleaned: Vec<u8> = lines.filter(stays).flatten().copied().collect();
    if cleaned == old {
        return Ok(false);
    }
    write_where_it_is(&path, &cleaned, mode_for(pg, &path)).map_err(at("write", &path))?;
    warn!(
        "removed from {}: synchronous_standby_names. The agent manages that setting in synchronous mode. To release \
         waiting commits, switch off synchronous_mode_strict or synchronous_mode with `gardenctl edit-config`",
        path.display()
    );
    Ok(true)
}

/// The parameter that a line sets; empty for a comment.
fn parameter(line: &str) -> String {
    let mut words = line
        .trim_start()
        .split(|c: char| !c.is_ascii_alphanumeric() && c != '_');
    words.next().unwrap_or_default().to_ascii_lowercase()
}

/// The recovery parameter that a line sets, if any.
fn recovery_setting(line: &str) -> Option<String> {
    Some(parameter(line)).filter(|name| guc::is_recovery_setting(name))
}

/// Whether these settings have a recovery target, and no other action than `pause`.
pub(crate) fn pauses_at_target(text: &str) -> bool {
    let value = |suffix: &str| {
        let line = text
            .lines()
            .rfind(|line| parameter(line) == format!("recovery_target{suffix}"))?;
        Some(line.split_once('=')?.1.trim().trim_matches('\'')).filter(|value| !value.is_empty())
    };
    ["", "_name", "_time", "_xid", "_lsn"]
        .into_iter()
        .any(|suffix| value(suffix).is_some())
        && value("_action").is_none_or(|action| action.starts_with("pause"))
}

pub(crate) fn without_recovery_settings(text: &str) -> String {
    text.split_inclusive('\n')
        .filter(|line| recovery_setting(line).is_none())
        .collect()
}

fn write_signal_files(pg: &PostgresConfig, state: &ConfState) -> Result<bool, ConfError> {
    let wanted = match &state.custom_recovery {
        Some(custom) if !settings::wants_standby_mode(custom) => Some("recovery.signal"),
        Some(_) => Some("standby.signal"),
        None => state.standby.then_some("standby.signal"),
    };
    let mut changed = false;
    // Create the required signal file before removing the obsolete signal file, so that a standby
    // is never without a signal file.
    if let Some(name) = wanted {
        let path = pg.data_dir.join(name);
        if !path.exists() {
            write_durably(&path, b"", file_mode(&pg.data_dir)).map_err(at("write", &path))?;
            changed = true;
        }
    }
    for name in ["standby.signal", "recovery.signal"] {
        let path = pg.data_dir.join(name);
        if wanted != Some(name) && path.exists() {
            remove_durably(&path).map_err(at("remove", &path))?;
            changed = true;
        }
    }
    Ok(changed)
}

/// The current settings for `state`, after validation by `postgres -C`.
pub async fn wanted_settings(ctx: &PgContext, state: &ConfState) -> Result<Settings, ConfError> {
    checked_settings(ctx, &ctx.config(), state).await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_recovery_settings_are_removed_from_auto_conf() {
        let text = "# primary_conninfo\nPrimary_ConnInfo='x'\n  restore_command = 'y'\n\
                    primary_conninfo_old = 'z'\nwork_mem='1MB'";
        assert_eq!(
            without_recovery_settings(text),
            "# primary_conninfo\nprimary_conninfo_old = 'z'\nwork_mem='1MB'"
        );
    }

    #[test]
    fn writing_through_a_symlink_keeps_the_symlink() {
        let temp = tempfile::tempdir().expect("a temporary directory");
        let dir = temp.path().to_path_buf();
        let (real, link) = (dir.join("managed"), dir.join("pg_hba.conf"));
        std::fs::write(&real, "old").expect("write");
        let _ = std::fs::remove_file(&link);
        std::os::unix::fs::symlink(&real, &link).expect("link");
        write_where_it_is(&link, b"new", 0o600).expect("written");
        assert!(link.is_symlink());
        assert_eq!(std::fs::read_to_string(&real).expect("read"), "new");
    }
}
