//! Clones or reinitializes a standby, with `pg_basebackup` or a custom replica creation method.
//!
//! Three defaults differ from Patroni's. `pg_basebackup` requests a fast checkpoint unless the operator has set
//! `checkpoint`. The source compresses the data ([`compression`]). And the directory has a marker file until the clone
//! is complete, so that an incomplete clone is never started (S18).

use super::compression;
use super::config_copies::restore_config_copies;
use super::fits;
use super::flush;
use super::lost;
use super::mark;
use super::only_here;
use super::replace;
use super::source_check;
use super::start;
use super::stop::{self, Stop};
use super::target_dir;
use super::wipe::{self, By, Change, Permit};
use super::write_behind;
use crate::postgres::connect::lineage;
use crate::postgres::connect::{self, ConninfoKind, Role};
use crate::postgres::context::chain;
use crate::postgres::context::progress;
use crate::postgres::pgdata::{self, DurableState, kept, places};
use crate::postgres::shared::tool::Tool;
use crate::postgres::shared::{JobCx, JobError, event::PgEvent};
use garden_config::{CustomMethod, PostgresConfig, ReplicaMethod};
use garden_report::rest::progress::Kind;
use proto::core::seen::{DataDir, Failure, JobEnd, LeftoverKind, Upstream};
use proto::ids::MemberName;
use std::ffi::OsString;
use std::io;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

/// How often `pg_basebackup` is tried before the next method. An attempt that may have failed for its compression does
/// not count.
const BASEBACKUP_TRIES: u32 = 2;

/// The minimum interval between two scans of the files that have arrived.
const COUNT_PAUSE: Duration = Duration::from_millis(150);

/// How long the first start of a clone waits for the HA loop to take the cloned settings.
const SETTINGS_LIMIT: Duration = Duration::from_secs(5);

/// The pause between two attempts of `pg_basebackup`.
const RETRY_PAUSE: Duration = Duration::from_secs(5);

/// The program of the default method.
const BASEBACKUP: &str = "pg_basebackup";

/// What a request has chosen for a clone.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Options {
    /// Use only `pg_basebackup`, no other replica method.
    pub basebackup_only: bool,
    /// Only an operator can switch the check of the source off.
    pub checks_source: bool,
}

/// Clones a standby and starts it ([`proto::core::seen::Job::Clone`]).
pub(crate) async fn run(
    job: &JobCx,
    source: Option<&Upstream>,
    follow: &Upstream,
    basebackup_only: bool,
) -> Result<JobEnd, JobError> {
    let found = pgdata::inspect(job.ctx()).await;
    match &found {
        // The replica creation method decides whether files left by an earlier attempt are removed.
        DataDir::Empty | DataDir::Unfinished(_) => {}
        other => {
            return Err(JobError::other(format!(
                "the data directory is not empty: {}",
                pgdata::describe(other)
            )));
        }
    }
    // Before local data is deleted, another server must be shown to have it: the source, or without one the upstream.
    let witness = source.unwrap_or(follow);
    if found.may_be_last_copy() {
        let options = Options {
            basebackup_only,
            checks_source: true,
        };
        check_first(job, source, witness, options, By::Agent).await?;
    }
    fill(job, source, follow, witness, basebackup_only, By::Agent).await
}

/// Replaces this standby's data with a new clone ([`proto::core::seen::Job::Reinitialize`]).
pub(crate) async fn again(
    job: &JobCx,
    source: &Upstream,
    follow: &Upstream,
    options: Options,
    by: By<'_>,
) -> Result<JobEnd, JobError> {
    // Until the job reports a phase, the HA rules treat this member as untouched, and the operator waits for a response.
    check_source(job, source).await?;
    let leader = leader_of_both(job, source, follow).await;
    check_first(job, Some(source), leader, options, by).await?;
    let found = lost::keep(job, leader, by, &Stop::immediate()).await?;
    if let By::AutoReinit(_) = by {
        only_here::check(job, &found).await?;
    }
    // S7: saving the WAL can take long, and the source or the leader may have failed meanwhile.
    check_source(job, source).await?;
    drop(wipe::permitted(job, leader, Change::Replace(by)).await?);
    job.check()?;
    stop::halt(job, &Stop::immediate()).await?;
    // The HA rules may have cancelled the job for an election before they saw the stop.
    job.check()?;
    // Nothing is deleted here: each replica creation method empties the directory or reuses its files.
    fill(
        job,
        Some(source),
        follow,
        leader,
        options.basebackup_only,
        by,
    )
    .await
}

/// Fails if the data may not be replaced, or if the clone is not known to be possible. Every removal of data that may
/// be the last copy passes here.
async fn check_first(
    job: &JobCx,
    source: Option<&Upstream>,
    witness: &Upstream,
    options: Options,
    by: By<'_>,
) -> Result<(), JobError> {
    let permit = wipe::permitted(job, witness, Change::Replace(by)).await?;
    let source = source.filter(|source| source.streams());
    let config = job.ctx().config();
    let methods = methods(job, &config.postgresql, source, options.basebackup_only);
    replace::check(job).await?;
    let Some(plan) = permit.into_plan() else {
        return Ok(());
    };
    if let Some(source) = source.filter(|_| methods.first() == Some(&ReplicaMethod::Basebackup)) {
        check_places(job, source, plan).await?;
    }
    if !options.checks_source {
        tracing::warn!("the source is not checked before the data is removed, as requested");
        return Ok(());
    }
    if !pgdata::inspect(job.ctx()).await.may_be_last_copy() {
        return Ok(());
    }
    source_check::run(job, source.unwrap_or(witness), &methods, by).await
}

/// Fails if `pg_basebackup` would not find its directories empty after the removal.
async fn check_places(job: &JobCx, source: &Upstream, plan: wipe::Plan) -> Result<(), JobError> {
    let config = job.ctx().config();
    target_dir::see_to(job, |dir| target_dir::fillable(dir, true, BASEBACKUP)).await?;
    let tablespaces = replace::tablespaces(job, source).await?;
    target_dir::see_to(job, move |dir| {
        let found = plan.in_the_way(configured_wal(&config.postgresql), &tablespaces);
        let stays = |entry: &&PathBuf| !places::is_left_by_clone(dir, entry);
        found.iter().find(stays).map_or(Ok(()), |entry| {
            Err(io::Error::other(format!(
                "{BASEBACKUP} requires empty tablespace and WAL directories: move {} away",
                entry.display()
            )))
        })
    })
    .await
}

/// The `waldir` of the section `basebackup`.
fn configured_wal(config: &PostgresConfig) -> Option<&Path> {
    let mut options = config.basebackup_options.iter().rev();
    options.find_map(|option| option.strip_prefix("--waldir=").map(Path::new))
}

/// Fails unless `source` accepts a replication connection now.
async fn check_source(job: &JobCx, source: &Upstream) -> Result<(), JobError> {
    let session = connect::replication(job.ctx(), source, Role::Replication).await;
    session.map(drop).map_err(|err| JobError::source(&err))
}

/// The server that must prove that the local data is not the last copy. That is `source`, or `follow` if `source` is a
/// standby (`clonefrom`).
async fn leader_of_both<'a>(
    job: &JobCx,
    source: &'a Upstream,
    follow: &'a Upstream,
) -> &'a Upstream {
    let asked = lineage::ask(job.ctx(), MemberName::from("source"), source).await;
    match asked {
        Ok(lineage) if !lineage.is_primary && follow.streams() => follow,
        _ => source,
    }
}

/// Tries the replica creation methods in order, and starts PostgreSQL after the first that succeeds.
async fn fill(
    job: &JobCx,
    source: Option<&Upstream>,
    follow: &Upstream,
    witness: &Upstream,
    basebackup_only: bool,
    by: By<'_>,
) -> Result<JobEnd, JobError> {
    let config = job.ctx().config();
    let cut_off = own_cut_off(&config.postgresql.data_dir);
    let mut last = JobError::Failed(Failure::SourceUnavailable(
        "none of create_replica_methods can be used here".into(),
    ));
    let source = source.filter(|source| source.streams());
    let methods = methods(job, &config.postgresql, source, basebackup_only);
    let for_scripts = methods.iter().any(makes_directory);
    for method in methods {
        if !keeps_data(&method) {
            let had_data = pgdata::inspect(job.ctx()).await != DataDir::Empty;
            wipe::data_dir(job, witness, by).await?;
            if had_data && makes_directory(&method) {
                target_dir::vacate(job).await?;
            }
        }
        let kind = match method {
            ReplicaMethod::Basebackup => ConninfoKind::Basebackup,
            ReplicaMethod::Custom(_) => ConninfoKind::Method,
        };
        let conninfo = match source {
            Some(source) => connect::conninfo(job.ctx(), source, kind)
                .await
                .map_err(|err| JobError::source(&err))?,
            None => String::new(),
        };
        // Guarantee S7: overwriting the files needs the same checks as removing them.
        let permit = wipe::permitted(job, witness, Change::Replace(by)).await?;
        if keeps_data(&method) && matches!(by, By::AutoReinit(_)) {
            wipe::auto_reinit::note(job).await?;
        }
        let leader = if follow.streams() { follow } else { witness };
        let pg = &config.postgresql;
        let copy = by_method(job, pg, &method, (source, leader), &conninfo, permit);
        match counted(job, &config.postgresql.data_dir, copy).await {
            Ok(()) => {
                job.ctx().clashes.forget();
                settle(job, cut_off).await?;
                report_settings(job).await?;
                job.ctx().progress.complete();
                return start::standby(job, follow, config.postgresql.pg_ctl_timeout).await;
            }
            Err(JobError::Cancelled) => return Err(JobError::Cancelled),
            Err(failed) => last = failed,
        }
        if for_scripts && !keeps_data(&method) {
            target_dir::vacate(job).await?;
        }
    }
    Err(last)
}

/// Gives the HA loop the source's dynamic configuration, and waits until it has taken it. If `/config` has an invalid
/// value, only that copy has the last accepted one, and a parameter such as `wal_level` is read only at the start.
async fn report_settings(job: &JobCx) -> Result<(), JobError> {
    let dir = job.ctx().data_dir();
    let read = move || io::Result::Ok(pgdata::config_versions::Cloned::read(&dir));
    if let Some(source) = job.blocking(read).await? {
        let (taken, mut dropped) = tokio::sync::mpsc::channel(1);
        let event = PgEvent::Cloned(Box::new(source), taken);
        // Sending fails only while the agent is exiting. After a timeout, the values arrive as a pending restart.
        let _ = job.shared.events.send(event).await;
        let _ = tokio::time::timeout(SETTINGS_LIMIT, dropped.recv()).await;
    }
    Ok(())
}

/// Runs `copy`, and meanwhile sends its files to the disk, and measures their size for the REST API.
async fn counted<T>(job: &JobCx, data_dir: &Path, copy: impl Future<Output = T>) -> T {
    let copied = &job.ctx().copied;
    let count = async {
        loop {
            let (dir, from) = (data_dir.to_owned(), Instant::now());
            // The size is only displayed, so errors are ignored.
            if let Ok(bytes) = tokio::task::spawn_blocking(move || write_behind::start(&dir)).await
            {
                copied.note(bytes);
                job.ctx().progress.counted(bytes);
            }
            // The slower a directory is to read, the less often it is read.
            tokio::time::sleep(COUNT_PAUSE + from.elapsed() * 4).await;
        }
    };
    let done = tokio::select! {
        done = copy => done,
        () = count => std::future::pending().await,
    };
    copied.note(0);
    done
}

/// Reads this member's cut-off (its recorded disconnection from an old leader), which must survive a reinitialization
/// (S19). `None` if the state file is unreadable, or is in an incomplete clone and may be the source's.
fn own_cut_off(dir: &Path) -> Option<proto::ids::Epoch> {
    match (pgdata::look(dir), pgdata::read_state(dir)) {
        (DataDir::Initialised, pgdata::FoundState::Known(state)) => state.cut_off_epoch,
        _ => None,
    }
}

/// Whether the method reuses the existing files, as a delta restore does.
fn keeps_data(method: &ReplicaMethod) -> bool {
    matches!(method, ReplicaMethod::Custom(custom) if custom.keep_data)
}

/// Whether the method is a script without `keep_data`, which may expect that the data directory does not exist.
fn makes_directory(method: &ReplicaMethod) -> bool {
    matches!(method, ReplicaMethod::Custom(custom) if !custom.keep_data)
}

/// The methods to try, in order. A standby cluster may have its own.
fn methods(
    job: &JobCx,
    config: &PostgresConfig,
    source: Option<&Upstream>,
    basebackup_only: bool,
) -> Vec<ReplicaMethod> {
    if basebackup_only {
        return vec![ReplicaMethod::Basebackup];
    }
    let cluster = job.ctx().cluster();
    let named = cluster
        .standby_cluster
        .as_ref()
        .and_then(|s| s.create_replica_methods.as_ref());
    let listed = match named {
        Some(names) => names
            .iter()
            .map(|name| method_by_name(config, name))
            .collect(),
        None => config.create_replica_methods.clone(),
    };
    let works = |method: &ReplicaMethod| match method {
        ReplicaMethod::Basebackup => source.is_some(),
        ReplicaMethod::Custom(custom) => source.is_some() || custom.no_leader,
    };
    listed.into_iter().filter(works).collect()
}

/// A method without a section of its own is a command of that name.
fn method_by_name(config: &PostgresConfig, name: &str) -> ReplicaMethod {
    if name == "basebackup" {
        return ReplicaMethod::Basebackup;
    }
    let bare = || CustomMethod {
        name: name.to_owned(),
        command: vec![name.to_owned()],
        ..CustomMethod::default()
    };
    ReplicaMethod::Custom(config.methods.get(name).cloned().unwrap_or_else(bare))
}

async fn by_method(
    job: &JobCx,
    config: &PostgresConfig,
    method: &ReplicaMethod,
    (source, leader): (Option<&Upstream>, &Upstream),
    conninfo: &str,
    permit: Permit,
) -> Result<(), JobError> {
    match method {
        ReplicaMethod::Basebackup => {
            basebackup(job, config, source.unwrap_or(&Upstream::None), conninfo).await
        }
        ReplicaMethod::Custom(custom) => {
            by_command(job, config, custom, leader, conninfo, permit).await
        }
    }
}

async fn basebackup(
    job: &JobCx,
    config: &PostgresConfig,
    source: &Upstream,
    conninfo: &str,
) -> Result<(), JobError> {
    let tablespaces = replace::tablespaces(job, source).await?;
    let mut compress = compression::option(job, config).await;
    let mut tries = 0;
    loop {
        target_dir::see_to(job, target_dir::prepare).await?;
        target_dir::see_to(job, |dir| target_dir::fillable(dir, false, BASEBACKUP)).await?;
        job.ctx().progress.begin(Kind::Clone);
        job.phase("basebackup").await;
        let (dir, tablespaces) = (config.data_dir.clone(), tablespaces.clone());
        let wal = configured_wal(config).map(Path::to_owned);
        let begin = move || places::begin(&dir, wal.as_deref(), &tablespaces);
        let mut args = basebackup_args(config, conninfo);
        args.extend(compress.map(OsString::from));
        args.extend(
            source_check::slot_option(job, source)
                .await
                .map(OsString::from),
        );
        if let Some(wal) = job.blocking(begin).await? {
            args.extend(["--waldir".into(), wal.into()]);
        }
        let tool = Tool::new(job.ctx().bin(BASEBACKUP), args)
            .envs(connect::environment(config, Role::Replication))
            .env("LC_ALL", "C")
            .measured(&job.ctx().progress)
            .told()
            .told_on_request(&config.basebackup_options);
        let what = LeftoverKind::Partial.text("by pg_basebackup");
        let done =
            mark::during_program(&config.data_dir, &what, job.tool(tool.dies_with_us())).await?;
        match done {
            Ok(output) => {
                tracing::info!(took = proto::time::human(output.took), "pg_basebackup done");
                return Ok(());
            }
            Err(JobError::Cancelled) => return Err(JobError::Cancelled),
            Err(failure) if compress.is_some() && !compression::has_worked(&config.data_dir) => {
                tracing::warn!(%failure, "pg_basebackup failed, and is repeated without compression");
                wipe::data_dir(job, &Upstream::None, By::Agent).await?;
                compress = None;
                continue;
            }
            Err(failure) => {
                tries += 1;
                tracing::error!(%failure, tries, "pg_basebackup failed");
                wipe::data_dir(job, &Upstream::None, By::Agent).await?;
                if tries == BASEBACKUP_TRIES {
                    return Err(failure);
                }
            }
        }
        job.pause(RETRY_PAUSE).await?;
    }
}

fn basebackup_args(config: &PostgresConfig, conninfo: &str) -> Vec<OsString> {
    let mut pgdata = OsString::from("--pgdata=");
    pgdata.push(&config.data_dir);
    let mut args = vec![
        pgdata,
        "--wal-method=stream".into(),
        format!("--dbname={conninfo}").into(),
        "--no-password".into(),
    ];
    let chosen = |option: &String| option.starts_with("-c") || option.starts_with("--checkpoint");
    if !config.basebackup_options.iter().any(chosen) {
        args.push("--checkpoint=fast".into());
    }
    args.extend(progress::basebackup_option(&config.basebackup_options).map(OsString::from));
    args.extend(config.basebackup_options.iter().map(OsString::from));
    args
}

async fn by_command(
    job: &JobCx,
    config: &PostgresConfig,
    method: &CustomMethod,
    leader: &Upstream,
    conninfo: &str,
    permit: Permit,
) -> Result<(), JobError> {
    let overwrites = method.keep_data && pgdata::inspect(job.ctx()).await.may_be_last_copy();
    let kind = if overwrites {
        LeftoverKind::Overwrite
    } else {
        LeftoverKind::Partial
    };
    let what = kind.text(&format!("by {}", method.name));
    if method.keep_data {
        let (config, mark) = (job.ctx().config(), what.clone());
        job.blocking(move || {
            let dir = &config.postgresql.data_dir;
            if let Some(plan) = permit.into_plan() {
                replace::keep_and_lend(&config.postgresql, plan.wal.as_deref())?;
            }
            // Mark the directory as unfinished, because it is about to hold a mix of old and new files (S18).
            match pgdata::look(dir) {
                DataDir::Initialised => pgdata::mark_unfinished(dir, &mark),
                _ => Ok(()),
            }
        })
        .await?;
    } else {
        target_dir::see_to(job, target_dir::prepare_for_script).await?;
    }
    job.ctx().progress.begin(Kind::Clone);
    job.phase(&method.name).await;
    let scope = job.ctx().config().scope.clone();
    let words = method_words(method, &scope, &config.data_dir.to_string_lossy(), conninfo);
    let Some(tool) = Tool::from_words(&words) else {
        return Err(JobError::other(format!(
            "replica method {} has no command",
            method.name
        )));
    };
    let env = connect::environment(config, Role::Replication);
    let tool = tool.envs(env).told().dies_with_us();
    let copied = match mark::during_script(&config.data_dir, &what, job.tool(tool)).await? {
        Ok(_) => fits::check(job, leader).await,
        Err(failure) => Err(failure),
    };
    match copied {
        Ok(()) => flush::data_dir(job).await,
        Err(JobError::Cancelled) => Err(JobError::Cancelled),
        Err(failure) => {
            tracing::error!(%failure, method = method.name, "replica method failed");
            if !method.keep_data {
                wipe::data_dir(job, &Upstream::None, By::Agent).await?;
            }
            Err(failure)
        }
    }
}

/// The command with its parameters: the method's own, then the standard ones.
fn method_words(method: &CustomMethod, scope: &str, data_dir: &str, conninfo: &str) -> Vec<String> {
    let own = method.extra.iter();
    let own = own.map(|(key, value)| format!("--{key}={value}"));
    let mut words: Vec<String> = method.command.iter().cloned().chain(own).collect();
    if !method.no_params {
        words.push(format!("--scope={scope}"));
        words.push("--role=replica".into());
        words.push(format!("--datadir={data_dir}"));
        words.push(format!("--connstring={conninfo}"));
    }
    words
}

/// Finishes a clone: replaces the cut-off (the recorded disconnection from an old leader) that was copied from the
/// source with this member's own, restores missing configuration files, removes the marker file, and puts the member's
/// own files back.
async fn settle(job: &JobCx, cut_off: Option<proto::ids::Epoch>) -> Result<(), JobError> {
    let config = job.ctx().config();
    let pg = &config.postgresql;
    let (dir, conf_dir, base) = (
        pg.data_dir.clone(),
        pg.config_dir.clone(),
        pg.config_base_name.clone(),
    );
    job.blocking(move || {
        target_dir::settle_mode(&dir)?;
        own_state(&dir, cut_off)?;
        pgdata::own_files::put_back(&dir)?;
        if let Err(err) = restore_config_copies(&dir, &conf_dir, &base) {
            tracing::warn!(
                error = chain(&err),
                "cannot restore the configuration files from their backups after the clone"
            );
        }
        for leftover in ["recovery.signal", "postmaster.pid", "promote"] {
            pgdata::remove_durably(&dir.join(leftover))?;
        }
        kept::drop_copied_logs(&config.postgresql);
        places::finish(&dir)?;
        // A `keep_data` method may have left the marker of an interrupted rewind in place.
        pgdata::clear_rewinding(&dir)?;
        pgdata::clear_unfinished(&dir)?;
        pgdata::own_files::forget(&dir)?;
        replace::put_back(&dir)
    })
    .await
}

/// Rewrites the state file, which is the source's after a clone or rewind. The WAL epoch is kept, because the WAL is
/// the same. The source's own leadership and its cut-off from an old leader do not apply to this member.
pub(crate) fn own_state(dir: &Path, cut_off_epoch: Option<proto::ids::Epoch>) -> io::Result<()> {
    let wal_epoch = pgdata::read_state(dir).or_strictest().wal_epoch;
    // A backup from before the cluster's epoch was reset must not raise it again.
    let wal_epoch = wal_epoch.known().unwrap_or_default();
    pgdata::save_state(
        dir,
        &DurableState {
            cut_off_epoch,
            wal_epoch,
            ..DurableState::default()
        },
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use proto::ids::Epoch;

    /// S19: a reinitialization keeps the recorded disconnection from an old leader, unless the state file is corrupt or
    /// belongs to an incomplete clone.
    #[test]
    fn reinitializing_keeps_the_stored_cut_off() {
        let temp = tempfile::tempdir().expect("a temporary directory");
        let dir = temp.path().to_path_buf();
        std::fs::create_dir_all(dir.join("global")).expect("create");
        std::fs::write(dir.join("global/pg_control"), "").expect("write");
        assert_eq!(own_cut_off(&dir), None);
        let state = pgdata::DurableState {
            cut_off_epoch: Some(Epoch(7)),
            wal_epoch: Epoch(7),
            ..pgdata::DurableState::default()
        };
        pgdata::save_state(&dir, &state).expect("save");
        assert_eq!(own_cut_off(&dir), Some(Epoch(7)));
        pgdata::mark_unfinished(&dir, "basebackup").expect("mark");
        assert_eq!(own_cut_off(&dir), None);
        pgdata::clear_unfinished(&dir).expect("clear");
        std::fs::write(dir.join(pgdata::STATE_FILE), "{").expect("tear");
        assert_eq!(own_cut_off(&dir), None);
    }

    #[test]
    fn a_custom_method_gets_the_standard_parameters_unless_it_wants_none() {
        let method = CustomMethod {
            name: "restore".into(),
            command: vec!["/bin/restore".into(), "x".into()],
            extra: vec![("stanza".into(), "main".into())],
            ..CustomMethod::default()
        };
        assert_eq!(
            method_words(&method, "batman", "/pg", "host=a"),
            [
                "/bin/restore",
                "x",
                "--stanza=main",
                "--scope=batman",
                "--role=replica",
                "--datadir=/pg",
                "--connstring=host=a",
            ]
        );
        let bare = CustomMethod {
            no_params: true,
            ..method
        };
        assert_eq!(
            method_words(&bare, "batman", "/pg", "host=a"),
            ["/bin/restore", "x", "--stanza=main"]
        );
    }
}
