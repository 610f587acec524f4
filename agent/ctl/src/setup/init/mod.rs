//! `init`: makes the secrets of a new cluster, or takes those of a lost one, and writes a bundle for each host. It needs
//! neither root nor a network.

mod config;
pub(super) mod repository;
mod restore;
#[cfg(test)]
mod tests;

use super::authority::{Authority, HOST_DAYS, secret, server_names};
use super::bundle::{Bundle, Etcd, FORMAT, RESTORE_FORMAT};
use super::files::{self, Access};
use super::host::ETC;
use super::kept::{Kept, PASSPHRASE, Record};
use super::{make_certs, names, peers};
use crate::args::Init;
use crate::error::{CtlResult, says};
use crate::{prose, say};
use garden_config::notify::{EXPECTED_URL, is_url};
use proto::dcs::hosts::Host;
use serde_json::{Map, Value, json};
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

const DEFAULT_NAME: &str = "garden";

/// Writes the directory and the bundles.
pub fn init(args: &Init) -> CtlResult<()> {
    let kept = match args.restore.is_asked() {
        true => restore::prepare(args)?,
        false => create(args)?,
    };
    say!("Copy each bundle to its host, and run there as root:");
    for host in &kept.record.hosts {
        match files::exists(bundle_path(&kept.dir, host))? {
            true => say!("  {}: gardenctl join {}.bundle", host.address, host.name),
            false => say!("  {}: its bundle has been moved or deleted", host.address),
        }
    }
    if args.restore.rehearsal {
        prose!(
            "The rehearsal has its own ca.crt and postgres.password in {}, and no other role has a password.",
            kept.dir.display()
        );
        return Ok(());
    }
    if kept.record.notify.is_empty() {
        prose!(
            "Nobody will be told of a problem until you set garden.notify on the hosts, or scrape them with Prometheus."
        );
    } else {
        prose!("When the cluster runs, `gardenctl notify-test` sends a test message.");
    }
    prose!(
        "Then keep {} in a safe place, and on none of the hosts. New hosts need its ca.key, and no backup can be \
         restored without its {PASSPHRASE}. It also has ca.crt for applications, and postgres.password.",
        kept.dir.display()
    );
    Ok(())
}

/// A cluster without data.
fn create(args: &Init) -> CtlResult<Kept> {
    let mut kept = blank(args)?;
    kept.files.insert(PASSPHRASE.into(), secret()? + "\n");
    apply(args, &mut kept)?;
    if Kept::record_in(&kept.dir)?.as_ref() != Some(&kept.record) {
        return make(kept);
    }
    if super::kept::bundles(&kept.dir)?.is_empty() {
        return says(
            format!(
                "{} is of a cluster that was created before, and has no bundles any more",
                kept.dir.display()
            ),
            format!(
                "for one new host, use `gardenctl add` or `replace`. If all hosts are lost, use --restore-from {}",
                kept.dir.display()
            ),
        );
    }
    say!("==> {} stays as it is", kept.dir.display());
    Ok(kept)
}

/// What a new directory begins with: no backups, and no secrets yet.
fn blank(args: &Init) -> CtlResult<Kept> {
    let name = args.name.as_deref().unwrap_or(DEFAULT_NAME);
    must_be_name(name)?;
    let own = json!({"passphrase_file": format!("{ETC}/{PASSPHRASE}")});
    Ok(Kept {
        dir: directory(args, name)?,
        record: Record {
            name: name.to_owned(),
            hosts: Vec::new(),
            also: Default::default(),
            postgres: None,
            backup: (json!({"check": false}), own),
            notify: Map::new(),
            restore: None,
            has_new_secrets: false,
        },
        files: BTreeMap::new(),
        passwords: BTreeMap::new(),
    })
}

fn must_be_name(name: &str) -> CtlResult<()> {
    // Debian's own cluster has the directory `main`.
    if !names::is_plain(name) || name == "main" || name.len() > 63 {
        return says(
            format!("{name:?} cannot be the name of a cluster"),
            "use at most 63 letters, digits, '_', '-' and '.', and not the name main",
        );
    }
    Ok(())
}

fn directory(args: &Init, name: &str) -> CtlResult<PathBuf> {
    let dir = args.dir.clone().unwrap_or_else(|| name.into());
    std::path::absolute(&dir).map_err(files::failed("use", &dir))
}

/// Enters the arguments. What they leave out stays.
fn apply(args: &Init, kept: &mut Kept) -> CtlResult<()> {
    let record = &mut kept.record;
    record.hosts = names::new_hosts(&args.hosts.join(","))?;
    if record.hosts.len() == 2 {
        return says(
            "two hosts cannot fail over, because etcd needs a majority",
            "name three hosts, or one for a trial",
        );
    }
    record.also.extend(names::addresses(&args.also.join(","))?);
    record.postgres = args.postgres;
    record.notify.extend(notify(args)?);
    kept.complete_passwords()?;
    repository::apply(&args.repository, kept)
}

/// Writes a new directory, with a new authority. It appears at once or not at all.
fn make(kept: Kept) -> CtlResult<Kept> {
    let dir = kept.dir.display();
    if !files::entries(&kept.dir)?.is_empty() {
        return says(
            format!("{dir} is not empty, and was not made with these arguments"),
            "for a new cluster, name a new directory with --dir. To change the hosts of a running cluster, use `gardenctl add` \
             or `replace`. If all hosts are lost, use --restore-from",
        );
    }
    let new = Kept {
        dir: files::unfinished(&kept.dir),
        ..kept.clone()
    };
    files::remove(&new.dir)?;
    files::make_dir(&new.dir, 0o700)?;
    let authority = Authority::generate()?;
    for (name, text) in [
        ("ca.key", authority.key()),
        ("ca.crt", authority.pem.clone()),
    ] {
        files::write(new.dir.join(name), text, Access::PRIVATE)?;
    }
    write(&new, &authority, &secret()?)?;
    files::rename(&new.dir, &kept.dir)?;
    say!("==> made {dir}");
    Ok(kept)
}

fn bundle_path(dir: &Path, host: &Host) -> PathBuf {
    dir.join(format!("{}.bundle", host.name))
}

/// Writes the secrets, and then the bundles, so that no bundle has a secret which the directory lacks. `token` is etcd's.
fn write(kept: &Kept, authority: &Authority, token: &str) -> CtlResult<()> {
    let Record {
        hosts,
        also,
        restore,
        ..
    } = &kept.record;
    files::write(
        kept.dir.join(make_certs::ALSO),
        make_certs::lines(also),
        Access::PRIVATE,
    )?;
    kept.write()?;
    let server = server_names(hosts, also.clone());
    let members: Vec<Host> = hosts.iter().take(peers::FOUNDERS).cloned().collect();
    let (format, origin) = match restore {
        Some(_) => (RESTORE_FORMAT, Bundle::origin_of_restore(token)),
        None => (FORMAT, String::from("init")),
    };
    for host in hosts {
        let etcd = match members.contains(host) {
            true => Etcd::Founder {
                members: members.clone(),
                token: token.to_owned(),
            },
            false => Etcd::Elsewhere,
        };
        let bundle = Bundle {
            garden_bundle: format,
            host: host.clone(),
            origin: origin.clone(),
            hosts: hosts.clone(),
            etcd,
            haproxy: true,
            pgbouncer: true,
            config: config::of_host(kept, host, &members),
            certs: authority.issue(host, &server, HOST_DAYS)?,
            files: kept.files.clone(),
            has_new_secrets: kept.record.has_new_secrets,
        };
        bundle.write(&bundle_path(&kept.dir, host))?;
    }
    Ok(())
}

/// The receivers that were named. No error quotes one, because they are secrets.
fn notify(args: &Init) -> CtlResult<Map<String, Value>> {
    let mut section = Map::new();
    for (key, text) in [
        ("webhook", &args.notify_webhook),
        ("command", &args.notify_command),
        ("heartbeat", &args.notify_heartbeat),
    ] {
        let Some(text) = text
            .as_deref()
            .map(str::trim)
            .filter(|text| !text.is_empty())
        else {
            continue;
        };
        if key != "command" && !is_url(text) {
            return says(
                format!("--notify-{key}: expected {EXPECTED_URL}"),
                "nothing was written; see `gardenctl init --help`",
            );
        }
        section.insert(key.into(), text.into());
    }
    Ok(section)
}
