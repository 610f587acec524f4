//! `join`: sets up this host from its bundle.
//!
//! `patroni.yml` is the last file of the bundle that is written, and nothing is started before it. So a host without that
//! file can take any bundle, and on a host with it, `join` keeps all files and only completes the remaining steps.

mod checks;
mod debian;
mod etcd;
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
use garden_client::etcd::EtcdClient;
use garden_config::{Loader, yaml};
use proto::dcs::Keyspace;
use std::fs::File;
use std::path::Path;

/// Holds the bundle's certificates and configuration during the checks. It is in memory, and only root may enter it.
const TRIAL: &str = "/run/garden-join";

/// Checks the host, writes its files, starts its services, and waits until it is a member.
pub async fn join(args: &Join) -> CtlResult<()> {
    host::must_be_root()?;
    let _lock = lock()?;
    let Some(path) = &args.bundle else {
        return etcd::rejoin().await;
    };
    let mut bundle = Bundle::read(path)?;
    let is_repeated = checks::is_repeated(&bundle)?;
    if is_repeated {
        bundle.config = host::local_config()?.doc().clone().into();
    } else if bundle.text("/postgresql/bin_dir").is_none() && bundle.origin == "init" {
        let scope = bundle.scope().to_owned();
        bundle::use_postgres(&mut bundle.config, &scope, debian::newest_postgres()?);
    }
    let checked = check(&bundle, is_repeated).await;
    files::remove(TRIAL)?;
    let (defaults, runs_etcd) = checked?;

    defaults.switch_off()?;
    checks::ports(&bundle, runs_etcd, &[])?;
    if !is_repeated {
        write_bundle(&bundle)?;
    }
    let units = put_services(&bundle)?;
    let session = Session::open(&Global::of_file(CONFIG))?;
    let client = session.etcd_of(bundle.scope())?;
    if runs_etcd {
        etcd::enter(&bundle.host, &bundle.etcd, &session, &client).await?;
    }
    units
        .iter()
        .try_for_each(|unit| systemd::enable_and_start(unit))?;
    wait::until_member(&session, &bundle, &units).await?;
    say!(
        "Delete {}: it contains the cluster's passwords.",
        path.display()
    );
    Ok(())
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

/// Makes all checks. Returns the services to switch off, and whether this host runs a member of etcd.
async fn check(bundle: &Bundle, is_repeated: bool) -> CtlResult<(debian::Defaults, bool)> {
    checks::address(&bundle.host)?;
    checks::programs(bundle)?;
    if !is_repeated {
        checks::no_data(bundle)?;
        checks::repository(bundle)?;
    }
    let client = trial_client(bundle, is_repeated)?;
    let runs_etcd = etcd::check(bundle, &client).await?;
    let defaults = debian::Defaults::find(bundle, runs_etcd).await?;
    checks::ports(bundle, runs_etcd, &defaults.ports())?;
    Ok((defaults, runs_etcd))
}

/// A client of the cluster's etcd, before any file is installed.
fn trial_client(bundle: &Bundle, is_repeated: bool) -> CtlResult<EtcdClient> {
    files::remove(TRIAL)?;
    let certs = bundle
        .certs
        .iter()
        .map(|(name, text)| (format!("certs/{name}"), text));
    let others = bundle.files.iter().map(|(name, text)| (name.clone(), text));
    let mut config = yaml::to_string(&bundle.config);
    if !is_repeated {
        config = config.replace(&format!("{ETC}/"), &format!("{TRIAL}/"));
    }
    for (name, text) in certs
        .chain(others)
        .chain([(String::from("patroni.yml"), &config)])
    {
        let path = Path::new(TRIAL).join(name);
        files::make_dir(path.parent().unwrap_or(&path), 0o700)?;
        files::write(path, text, Access::PRIVATE)?;
    }
    let loader = Loader::new(
        Some(&Path::new(TRIAL).join("patroni.yml")),
        Default::default(),
    )?;
    let (config, _) = loader.load_any()?.control()?;
    Ok(EtcdClient::open(
        &config.etcd,
        Keyspace::new(&config.namespace, bundle.scope()),
    )?)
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
