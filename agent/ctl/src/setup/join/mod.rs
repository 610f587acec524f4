//! `join`: sets up this host from its bundle.
//!
//! `patroni.yml` is the last file of the bundle that is written, and nothing is started before it. So a host without that
//! file can take any bundle, and on a host with it, `join` keeps all files and only completes the remaining steps.

mod backups;
mod checks;
mod debian;
mod etcd;
mod restore;
mod settings;
mod trial;
mod tuning;
mod wait;

use super::bundle::{self, Bundle};
use super::files::{self, Access, failed};
use super::host::systemd::{self, AGENT};
use super::host::{self, CERTS, CONFIG, ETC, TUNING};
use crate::access::session::Session;
use crate::args::{Global, Join};
use crate::error::{CtlResult, lists, says};
use crate::proxy::{self, FOLLOW_UNIT, HAPROXY_UNIT, PGBOUNCER_UNIT};
use crate::say;
use garden_config::yaml;
use std::fs::File;
use std::path::Path;
use trial::Trial;

/// What this bundle has done on the host before.
#[derive(Clone, Copy, PartialEq)]
enum Attempt {
    /// Nothing.
    First,
    /// It has written all its files.
    Repeated,
    /// The same, but the restore has other options now.
    Corrected,
}

/// What the checks have found.
struct Checked {
    /// Debian's services, which are to be switched off.
    defaults: debian::Defaults,
    runs_etcd: bool,
    succession: Option<restore::Succession>,
}

/// Checks the host, writes its files, starts its services, and waits until it is a member.
pub async fn join(args: &Join) -> CtlResult<()> {
    host::must_be_root()?;
    let _lock = lock()?;
    let Some(path) = &args.bundle else {
        return etcd::rejoin().await;
    };
    let mut bundle = Bundle::read(path)?;
    let attempt = prepare(&mut bundle)?;
    let checked = check(&mut bundle, attempt).await?;

    checked.defaults.switch_off()?;
    checks::ports(&bundle, checked.runs_etcd, &[])?;
    match attempt {
        Attempt::First => write_bundle(&bundle)?,
        Attempt::Repeated => {}
        Attempt::Corrected => {
            systemd::systemctl(&["stop", AGENT.name])?;
            write_bundle(&bundle)?;
        }
    }
    let units = put_services(&bundle)?;
    let session = Session::open(&Global::of_file(CONFIG))?;
    let client = session.etcd_of(bundle.scope())?;
    if checked.runs_etcd {
        etcd::enter(&bundle.host, &bundle.etcd, &session, &client).await?;
    }
    units
        .iter()
        .try_for_each(|unit| systemd::enable_and_start(unit))?;
    wait::until_member(&session, &bundle, &units, checked.succession.as_ref()).await?;
    say!(
        "Delete {}: it contains the cluster's passwords.",
        path.display()
    );
    Ok(())
}

/// Gives the bundle the configuration that the host has already, or else the host's PostgreSQL.
fn prepare(bundle: &mut Bundle) -> CtlResult<Attempt> {
    if !checks::is_repeated(bundle)? {
        let has_version = bundle.text("/postgresql/bin_dir").is_some() || bundle.restores();
        if bundle.is_first() && !has_version {
            let scope = bundle.scope().to_owned();
            bundle::use_postgres(&mut bundle.config, &scope, debian::newest_postgres()?);
        }
        return Ok(Attempt::First);
    }
    let installed = serde_json::Value::from(host::local_config()?.doc().clone());
    if bundle.restores()
        && installed.pointer(restore::ORDER) != bundle.config.pointer(restore::ORDER)
    {
        return Ok(Attempt::Corrected);
    }
    bundle.config = installed;
    Ok(Attempt::Repeated)
}

/// Keeps a second `join` out. The kernel releases the lock when the process ends.
fn lock() -> CtlResult<File> {
    let path = Path::new("/run/garden-join.lock");
    let file = File::create(path).map_err(failed("write", path))?;
    file.try_lock().map(|()| file).or_else(|_| {
        says(
            "another `gardenctl join` is running",
            "wait until it has ended",
        )
    })
}

/// Makes all checks, and completes the bundle of a restore.
async fn check(bundle: &mut Bundle, attempt: Attempt) -> CtlResult<Checked> {
    checks::address(&bundle.host)?;
    checks::programs(bundle)?;
    let is_new = attempt != Attempt::Repeated;
    let trial = Trial::new(bundle, !is_new)?;
    let client = trial.client(bundle)?;
    if attempt == Attempt::Corrected {
        restore::must_be_open()?;
    }
    let mut succession = None;
    if bundle.restores() {
        let contents = restore::read(bundle, &trial)?;
        succession = restore::succession(bundle, &contents);
        if is_new {
            restore::complete(bundle, &contents)?;
            checks::programs(bundle)?;
        }
    }
    if attempt == Attempt::First {
        checks::no_data(bundle)?;
        checks::repository(bundle)?;
    }
    if is_new && bundle.restores() {
        restore::must_be_possible(bundle, &trial, &client).await?;
    } else if is_new && bundle.is_first() {
        backups::must_be_unused(bundle, &trial, &client).await?;
    }
    let runs_etcd = etcd::check(bundle, &client).await?;
    let defaults = debian::Defaults::find(bundle, runs_etcd).await?;
    checks::ports(bundle, runs_etcd, &defaults.ports())?;
    Ok(Checked {
        defaults,
        runs_etcd,
        succession,
    })
}

fn write_bundle(bundle: &Bundle) -> CtlResult<()> {
    host::make_etc()?;
    files::put(checks::STAMP, checks::stamp(bundle), Access::PUBLIC)?;
    if !bundle.certs.is_empty() {
        host::put_certs(&bundle.certs)?;
    }
    let private = Access::group("postgres")?;
    for (name, text) in &bundle.files {
        let path = Path::new(ETC).join(name);
        files::make_dir(path.parent().unwrap_or(&path), 0o755)?;
        let access = if text.starts_with("#!") {
            private.executable()
        } else {
            private
        };
        files::put(path, text, access)?;
    }
    if bundle.haproxy {
        let access = Access::group("haproxy")?;
        files::put(proxy::HAPROXY_CFG, haproxy_cfg(bundle)?, access)?;
    }
    if bundle.pgbouncer {
        let certs = (!bundle.certs.is_empty()).then_some(CERTS);
        files::put(proxy::PGBOUNCER_INI, proxy::pgbouncer_ini(certs), private)?;
        files::put(proxy::PGBOUNCER_USERS, pgbouncer_users(bundle)?, private)?;
    }
    let header = "# Written by gardenctl join. Settings for all members belong into `gardenctl edit-config`.\n";
    files::put(
        CONFIG,
        format!("{header}{}", yaml::to_string_wide(&bundle.config, 1000)),
        private,
    )
}

fn haproxy_cfg(bundle: &Bundle) -> CtlResult<String> {
    host::haproxy_cfg(&bundle.hosts, Some(bundle.scope()), Some(&bundle.config))
}

/// A password that is in a file of its own is left out here. The follower adds it.
fn pgbouncer_users(bundle: &Bundle) -> CtlResult<String> {
    let login = |section: &str| {
        let text = |key: &str| bundle.text(&format!("{section}/{key}"));
        text("username").zip(text("password"))
    };
    let sections = [
        "/postgresql/authentication/superuser",
        "/garden/pooler_authentication",
    ];
    let logins: Vec<_> = sections.into_iter().filter_map(login).collect();
    proxy::pgbouncer_users(&logins)
        .or_else(|why| says(why, "change that password, and write the bundle again"))
}

/// Installs the units other than etcd's, and returns their names.
fn put_services(bundle: &Bundle) -> CtlResult<Vec<&'static str>> {
    if bundle.text("/postgresql/custom_conf") == Some(TUNING) {
        let data_dir = Path::new(bundle.text("/postgresql/data_dir").unwrap_or_default());
        files::keep(
            TUNING,
            tuning::Size::of_host(data_dir)?.settings(),
            Access::PUBLIC,
        )?;
    }
    host::put_follower(None)?;
    host::agent_unit()?;
    let mut units = vec![AGENT.name];
    if bundle.haproxy {
        host::put_haproxy(&haproxy_cfg(bundle)?)?;
        units.push(HAPROXY_UNIT.name);
    }
    if bundle.pgbouncer {
        systemd::put_unit(PGBOUNCER_UNIT)?;
        units.push(PGBOUNCER_UNIT.name);
    }
    units.push(FOLLOW_UNIT.name);
    // An agent that runs has passed this check, and its unfinished clone would fail it.
    let problems = match systemd::runs(AGENT.name)? {
        true => Vec::new(),
        false => host::problems(true)?,
    };
    if !problems.is_empty() {
        let lines = problems.iter().map(|line| format!("  {line}")).collect();
        return lists(
            format!("the agent cannot use {CONFIG}:"),
            lines,
            "correct that, and repeat the command",
        );
    }
    systemd::systemctl(&["daemon-reload"])?;
    Ok(units)
}
