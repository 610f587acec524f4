//! What `join` checks on this host before it changes anything.

use crate::error::{CtlResult, says};
use crate::proxy::{HAPROXY_UNIT, PGBOUNCER_UNIT};
use crate::setup::bundle::Bundle;
use crate::setup::files::{self, Access};
use crate::setup::host::systemd::{self, AGENT, ETCD};
use crate::setup::host::{self, AUTHORITY, CONFIG, etcd};
use crate::setup::names;
use garden_config::Location;
use proto::dcs::hosts::Host;
use std::io::ErrorKind;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, TcpListener};

/// Records which bundle has set up this host.
pub const STAMP: &str = "/etc/garden-agent/joined";

/// The content of [`STAMP`].
pub fn stamp(bundle: &Bundle) -> String {
    format!(
        "{} of cluster {} ({})\n",
        bundle.host,
        bundle.scope(),
        bundle.origin
    )
}

/// Whether this bundle has set up the host before. Fails if something else has.
pub fn is_repeated(bundle: &Bundle) -> CtlResult<bool> {
    if !files::exists(CONFIG)? {
        return Ok(false);
    }
    let found = files::read_if_there(STAMP)?;
    let has_same_authority =
        files::read_if_there(AUTHORITY)?.as_ref() == bundle.certs.get("ca.crt");
    if found == Some(stamp(bundle)) && has_same_authority {
        return Ok(true);
    }
    let how = found.map(|stamp| format!(" as {}", stamp.trim()));
    says(
        format!(
            "this host is set up already{}, and not by this bundle",
            how.unwrap_or_default()
        ),
        "nothing was changed. To use the host again from scratch, stop its units garden-*, and move \
         /etc/garden-agent, /var/lib/garden-etcd and PostgreSQL's data directory away",
    )
}

/// Fails unless this machine has the host's address.
pub fn address(host: &Host) -> CtlResult<()> {
    match TcpListener::bind((host.address.as_str(), 0)) {
        Ok(_) => Ok(()),
        Err(err) => says(
            format!("the bundle is for {host}, and this host does not have that address: {err}"),
            "nothing was changed. Use this host's own bundle; its address must be on a network interface",
        ),
    }
}

/// Fails unless the programs of all services are installed.
pub fn programs(bundle: &Bundle) -> CtlResult<()> {
    if let Some(dir) = bundle.text("/postgresql/bin_dir") {
        host::must_have(
            &format!("{dir}/postgres"),
            "the cluster's version of PostgreSQL",
        )?;
    }
    Access::user("postgres")?;
    let wanted = [
        (bundle.haproxy, "/usr/sbin/haproxy", "haproxy"),
        (bundle.pgbouncer, "/usr/sbin/pgbouncer", "pgbouncer"),
        (
            repository_of(bundle).is_some() || bundle.restores(),
            "/usr/bin/pgbackrest",
            "pgbackrest",
        ),
    ];
    for (_, program, package) in wanted.iter().filter(|(is_wanted, ..)| *is_wanted) {
        host::must_have(program, package)?;
    }
    systemd::must_be_off("patroni.service", "the agent takes its place")
}

/// Fails if the host has the data of PostgreSQL or etcd where the new services would use it.
pub fn no_data(bundle: &Bundle) -> CtlResult<()> {
    for dir in [
        bundle.text("/postgresql/data_dir").unwrap_or_default(),
        etcd::DATA,
    ] {
        if !files::entries(dir)?.is_empty() {
            return says(
                format!("{dir} has data"),
                "nothing was changed. Move it away, or keep it as docs/how-to/adopt-postgresql.md says",
            );
        }
    }
    Ok(())
}

fn repository_of(bundle: &Bundle) -> Option<Location> {
    let own = bundle.text("/garden/backup/repository");
    own.or(bundle.text("/bootstrap/dcs/garden/backup/repository"))?
        .parse()
        .ok()
}

/// Fails if the user `postgres` can neither write nor create the directory of the backups.
pub fn repository(bundle: &Bundle) -> CtlResult<()> {
    host::must_write_backups(repository_of(bundle))
}

/// Fails if another program listens on a port of the services. The ports in `freed` belong to programs that will be
/// stopped.
pub fn ports(bundle: &Bundle, runs_etcd: bool, freed: &[u16]) -> CtlResult<()> {
    let agent = host::ports(&bundle.config, "listen");
    let wanted: [(bool, &str, &[u16]); 4] = [
        // PostgreSQL may outlive its agent, so the ports are ours as soon as the unit is enabled.
        (true, AGENT.name, &agent),
        (runs_etcd, ETCD.name, &[2379, 2380, 2381]),
        (bundle.haproxy, HAPROXY_UNIT.name, &[5000, 5001, 7000]),
        (bundle.pgbouncer, PGBOUNCER_UNIT.name, &[6432]),
    ];
    let any: IpAddr = match names::ip(&bundle.host) {
        Some(IpAddr::V6(_)) => Ipv6Addr::UNSPECIFIED.into(),
        _ => Ipv4Addr::UNSPECIFIED.into(),
    };
    for (is_wanted, unit, ports) in wanted {
        if !is_wanted || systemd::is_in_use(unit)? {
            continue;
        }
        for port in ports.iter().filter(|port| !freed.contains(port)) {
            if TcpListener::bind((any, *port)).is_err_and(|err| err.kind() == ErrorKind::AddrInUse)
            {
                return says(
                    format!("port {port}, which {unit} needs, is in use"),
                    format!(
                        "stop the program that `ss -ltnp 'sport = {port}'` shows, and repeat the command"
                    ),
                );
            }
        }
    }
    Ok(())
}
