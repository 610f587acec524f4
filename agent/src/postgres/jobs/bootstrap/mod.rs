//! Bootstraps a new cluster: creates the data directory, starts PostgreSQL and creates the roles.

mod aside;
mod authentication;
mod from_backup;
pub(crate) mod roles;

use super::flush;
use super::mark::{during_program, during_script};
use super::promote;
use super::reload;
use super::start;
use super::stop::{self, Stop};
use super::target_dir;
use super::wipe::By;
use crate::postgres::conf::settings;
use crate::postgres::conf::{self, ConfState};
use crate::postgres::context::PgContext;
use crate::postgres::pgdata;
use crate::postgres::pgdata::controldata;
use crate::postgres::shared::tool::Tool;
use crate::postgres::shared::{JobCx, JobError, ProcessSet};
use aside::set_aside;
use garden_client::disk;
use garden_config::layout;
use garden_config::secret::Secret;
use garden_config::{AgentConfig, BootstrapConfig, CustomMethod};
use proto::core::seen::{DataDir, JobEnd, LeftoverKind, Upstream};
use proto::ids::SystemId;
use roles::after_start;
use std::fs;
use std::io::{self, Write};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::PathBuf;
use std::time::Duration;

/// `initdb` writes some 40 MB; a disk that takes longer is broken.
const INITDB_LIMIT: Duration = Duration::from_secs(600);

/// [`proto::core::seen::Job::Bootstrap`]. On failure the data directory is kept aside as `*.failed`.
pub(crate) async fn run(job: &JobCx) -> Result<JobEnd, JobError> {
    let config = job.ctx().config();
    let Some(bootstrap) = &config.bootstrap else {
        return Err(JobError::other("there is no `bootstrap` section"));
    };
    // Earlier versions created a usable cluster in spite of the other problems.
    let mut unread = bootstrap.problems.clone();
    let fatal = ["pg_hba", "pg_ident", "bootstrap.backup."];
    unread.retain(|problem| fatal.iter().any(|key| problem.contains(key)));
    unread.extend(garden_config::placeholders::refusal(&config));
    unread.extend(authentication::lockout(&config.postgresql, bootstrap));
    if !unread.is_empty() {
        return Err(JobError::other(format!(
            "no cluster was created: {}",
            unread.join("; ")
        )));
    }
    let is_staging = bootstrap.method.iter().any(from_backup::is_staging);
    match pgdata::inspect(job.ctx()).await {
        DataDir::Empty => {}
        found if is_staging && found.never_presented() => {
            aside::discard(job, &config.postgresql.data_dir).await?;
        }
        DataDir::Unfinished(_) => {
            super::wipe::data_dir(job, &Upstream::None, By::Agent).await?;
            if bootstrap.method.is_some() {
                target_dir::vacate(job).await?;
            }
        }
        other => {
            return Err(JobError::other(format!(
                "the data directory is not empty: {}",
                pgdata::describe(&other)
            )));
        }
    }
    // A cluster from a backup is a copy, even on a machine that was a member of the original.
    let token = layout::beside(&config.postgresql.data_dir, layout::BACKUP_TOKEN_FILE);
    job.blocking(move || match token.exists() {
        true => pgdata::remove_durably(&token),
        false => Ok(()),
    })
    .await?;
    match create(job, &config, bootstrap).await {
        Ok(()) => Ok(JobEnd::Done),
        Err(err) if is_staging => {
            if let Err(left) = aside::discard(job, &config.postgresql.data_dir).await {
                tracing::error!(err = %left, "the data of the failed bootstrap, which may not be masked, cannot be removed");
            }
            Err(err)
        }
        Err(err) => {
            if let Err(aside) = set_aside(job, &config.postgresql.data_dir).await {
                tracing::error!(err = %aside, "the data directory of the failed bootstrap cannot be moved aside");
            }
            Err(err)
        }
    }
}

/// Removes the file that marks the bootstrap as unfinished, just before the cluster's keys are
/// written to etcd.
pub(crate) async fn clear_mark(ctx: &PgContext) -> Result<(), String> {
    let dir = ctx.data_dir();
    let work = move || match pgdata::look(&dir) {
        marked if marked.never_presented() => {
            pgdata::clear_unfinished(&dir).map_err(|err| err.to_string())
        }
        DataDir::Initialised => Ok(()),
        other => Err(format!(
            "the data directory was not made by a bootstrap of this agent: {}",
            pgdata::describe(&other)
        )),
    };
    let done = disk::on_disk(work).await;
    done.ok_or("the disk does not answer")?
}

/// [`proto::core::seen::Job::SetAside`]: renames the data directory to `*.failed`, because another member has
/// bootstrapped the cluster first. The directory must have the system identifier `system` or the marker file of a
/// bootstrap (S7).
pub(crate) async fn abandon(job: &JobCx, system: Option<SystemId>) -> Result<JobEnd, JobError> {
    match (system, pgdata::inspect(job.ctx()).await) {
        (None, marked) if marked.never_presented() => {}
        (Some(system), DataDir::Initialised) => {
            let found = controldata::read(job.ctx()).await?.system_id;
            if found != system {
                return Err(JobError::other(format!(
                    "the data directory holds the cluster {found}, not {system}"
                )));
            }
        }
        (_, other) => {
            return Err(JobError::other(format!(
                "the data directory was not made by a bootstrap of this agent: {}",
                pgdata::describe(&other)
            )));
        }
    }
    if job.shared.process_set() == ProcessSet::Unknown {
        return Err(JobError::other(
            "it is not known yet whether PostgreSQL is running",
        ));
    }
    set_aside(job, &job.ctx().data_dir()).await?;
    Ok(JobEnd::Done)
}

fn mark(config: &AgentConfig) -> String {
    LeftoverKind::Bootstrap.text(&format!("of {}", config.scope))
}

async fn create(
    job: &JobCx,
    config: &AgentConfig,
    bootstrap: &BootstrapConfig,
) -> Result<(), JobError> {
    let dir = config.postgresql.data_dir.clone();
    if bootstrap.method.is_some() {
        target_dir::see_to(job, target_dir::prepare_for_script).await?;
    } else {
        target_dir::see_to(job, target_dir::prepare).await?;
        target_dir::see_to(job, |dir| target_dir::fillable(dir, false, "initdb")).await?;
    }
    let what = mark(config);
    match &bootstrap.method {
        None => during_program(&dir, &what, initdb(job, config, bootstrap)).await??,
        Some(method) if method.recovers => {
            job.phase("recovering a backup").await;
            let recover = from_backup::recover(method, &dir).told().dies_with_us();
            let recovered = async {
                job.tool(recover).await?;
                target_dir::see_to(job, target_dir::settle_mode).await
            };
            during_script(&dir, &what, recovered).await??;
        }
        Some(method) => {
            during_script(&dir, &what, custom(job, config, method)).await??;
            flush::data_dir(job).await?;
        }
    }
    add_access_rules(job, config, bootstrap).await?;
    // The "unfinished" marker file stays until the cluster is registered in etcd. If the agent is
    // killed before that, roles may be missing, so the bootstrap is repeated.
    let method = bootstrap.method.as_ref();
    let keeps = method.is_some_and(|method| method.keep_existing_recovery_conf);
    let pauses_at_target = keeps && pauses_at_target(job).await?;
    let custom_recovery = match method {
        Some(method) => from_backup::be_patient(job, method).await?,
        None => None,
    };
    let state = ConfState {
        as_primary: true,
        bootstrap_rules: method.is_some(),
        sync_names: Some(first_names(job, bootstrap)),
        custom_recovery,
        keep_existing_recovery: keeps,
        pauses_at_target,
        ..ConfState::default()
    };
    match first_start(job, config, &state).await {
        Err(error) if keeps || state.custom_recovery.is_some() => {
            return Err(from_backup::explained(job, error).await);
        }
        started => started?,
    }
    after_start(job, config, bootstrap).await
}

/// The first `synchronous_standby_names`. The applications of restored data are waiting, and commit as soon as they can log
/// in, so strict mode must be in force before the leader's rules have run.
fn first_names(job: &JobCx, bootstrap: &BootstrapConfig) -> String {
    let is_restored = bootstrap.method.iter().any(|method| method.recovers);
    let names = job.shared.conf_state(false, &Upstream::None).sync_names;
    let is_strict = job.ctx().cluster().synchronous_mode_strict;
    names
        .filter(|_| is_restored && is_strict)
        .unwrap_or_default()
}

/// Whether the recovery settings that the method has written end in a pause, which is PostgreSQL's default.
async fn pauses_at_target(job: &JobCx) -> Result<bool, JobError> {
    let file = job.ctx().data_dir().join("postgresql.auto.conf");
    let text = job
        .blocking(move || disk::read_small(&file))
        .await?
        .unwrap_or_default();
    let pauses = conf::pauses_at_target(&String::from_utf8_lossy(&text));
    if pauses {
        tracing::warn!(
            "recovery will pause at its target, because recovery_target_action is pause. Check the data then, \
             and run SELECT pg_wal_replay_resume() on this member to finish the restore"
        );
    }
    Ok(pauses)
}

/// Puts the real `pg_hba.conf` back after a custom method. A server that ran its recovery with `hot_standby` off also
/// needs a restart.
async fn real_rules(
    job: &JobCx,
    config: &AgentConfig,
    bootstrap: &BootstrapConfig,
) -> Result<(), JobError> {
    let Some(method) = &bootstrap.method else {
        return Ok(());
    };
    let state = ConfState {
        as_primary: true,
        sync_names: Some(first_names(job, bootstrap)),
        ..ConfState::default()
    };
    if method.recovery_conf.is_some() || method.keep_existing_recovery_conf {
        stop::halt(job, &Stop::fast(Some(config.postgresql.pg_ctl_timeout))).await?;
        return match start::launch_made(job, &state, config.postgresql.pg_ctl_timeout).await? {
            JobEnd::Done => Ok(()),
            _ => Err(JobError::other(
                "PostgreSQL did not start again at the end of the bootstrap",
            )),
        };
    }
    job.shared.write_conf(&state).await?;
    reload::reload(&job.shared, &state).await?;
    job.shared.loaded(&state);
    Ok(())
}

async fn initdb(
    job: &JobCx,
    config: &AgentConfig,
    bootstrap: &BootstrapConfig,
) -> Result<(), JobError> {
    job.phase("initdb").await;
    let pg = &config.postgresql;
    let mut pgdata = std::ffi::OsString::from("--pgdata=");
    pgdata.push(&pg.data_dir);
    let methods = authentication::options(pg);
    let options = methods.iter().chain(&bootstrap.initdb);
    let mut tool = Tool::new(job.ctx().bin("initdb"), options).arg(pgdata);
    if let Some(user) = &pg.superuser.username {
        tool = tool.arg(format!("--username={user}"));
    }
    let password = match &pg.superuser.password {
        Some(password) => Some(PasswordFile::new(password)?),
        None => None,
    };
    if let Some(file) = &password {
        let mut arg = std::ffi::OsString::from("--pwfile=");
        arg.push(&file.0);
        tool = tool.arg(arg);
    }
    job.tool(tool.limit(INITDB_LIMIT).dies_with_us()).await?;
    drop(password);
    Ok(())
}

/// Adds the lines of `bootstrap.pg_hba` to the file that the server will read, unless another
/// configured `pg_hba` list replaces that file.
async fn add_access_rules(
    job: &JobCx,
    config: &AgentConfig,
    bootstrap: &BootstrapConfig,
) -> Result<(), JobError> {
    let pg = &config.postgresql;
    if pg.pg_hba.is_some() || pg.parameters.contains_key("hba_file") || bootstrap.pg_hba.is_empty()
    {
        return Ok(());
    }
    let (made, path) = (pg.data_dir.join("pg_hba.conf"), settings::hba_file(pg));
    let lines = bootstrap.pg_hba.join("\n");
    job.blocking(move || {
        let original = if path.exists() { &path } else { &made };
        let mode = fs::metadata(original)?.mode() & 0o777;
        let mut rules = fs::read(original)?;
        rules.extend(format!("\n{lines}\n").bytes());
        conf::write_where_it_is(&path, &rules, mode)
    })
    .await
}

/// A temporary password file for `initdb`. It is removed when dropped.
struct PasswordFile(PathBuf);

impl PasswordFile {
    fn new(password: &Secret) -> io::Result<Self> {
        let name = format!("garden-pw-{}-{:x}", std::process::id(), fastrand::u64(..));
        let path = std::env::temp_dir().join(name);
        let mut options = fs::OpenOptions::new();
        let opened = options.write(true).create_new(true).mode(0o600).open(&path);
        let mut file = opened.map_err(|err| {
            let text = format!(
                "could not create the temporary file {}: {err}. Make its directory writable, or set TMPDIR",
                path.display()
            );
            io::Error::new(err.kind(), text)
        })?;
        let kept = Self(path);
        file.write_all(password.reveal().as_bytes())?;
        file.write_all(b"\n")?;
        Ok(kept)
    }
}

impl Drop for PasswordFile {
    fn drop(&mut self) {
        let _ = fs::remove_file(&self.0);
    }
}

/// Runs the command of a custom bootstrap method.
async fn custom(job: &JobCx, config: &AgentConfig, method: &CustomMethod) -> Result<(), JobError> {
    job.phase("running custom bootstrap script").await;
    let dir = &config.postgresql.data_dir;
    let mut words = method.command.clone();
    if !method.no_params {
        words.push(format!("--scope={}", config.scope));
        words.push(format!("--datadir={}", dir.display()));
    }
    words.extend(
        method
            .extra
            .iter()
            .map(|(key, value)| format!("--{key}={value}")),
    );
    let Some(tool) = Tool::from_words(&words) else {
        return Err(JobError::other(format!(
            "bootstrap method {} has no command",
            method.name
        )));
    };
    job.tool(tool.told().dies_with_us()).await?;
    target_dir::see_to(job, target_dir::settle_mode).await
}

/// Starts PostgreSQL and waits until recovery has ended. Point-in-time recovery has no timeout, but the job can be
/// cancelled.
async fn first_start(job: &JobCx, config: &AgentConfig, state: &ConfState) -> Result<(), JobError> {
    start::launch_made(job, state, config.postgresql.pg_ctl_timeout).await?;
    job.phase("waiting for the end of recovery").await;
    match promote::wait_out_of_recovery(job, None, false).await? {
        JobEnd::Done => Ok(()),
        _ => Err(JobError::other("recovery did not end")),
    }
}
