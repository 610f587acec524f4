//! The files and units of this host, which `join` and `install` both write. Nothing here starts or stops a server.

mod agent;
pub mod etcd;
pub mod systemd;

pub use agent::{agent_unit, local_config, problems, remove_programs};

use super::authority::FILES;
use super::files::{self, Access};
use crate::error::{CtlResult, says};
use crate::proxy::{self, Server};
use crate::say;
use garden_config::Location;
use garden_report::rest::cluster::host_and_port;
use proto::dcs::hosts::Host;
use serde_json::Value;
use std::collections::BTreeMap;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

/// The directory of all configuration files.
pub const ETC: &str = "/etc/garden-agent";
/// The agent's configuration.
pub const CONFIG: &str = "/etc/garden-agent/patroni.yml";
/// The directory of the certificates and their keys.
pub const CERTS: &str = "/etc/garden-agent/certs";
/// The certificate of the cluster's authority.
pub const AUTHORITY: &str = "/etc/garden-agent/certs/ca.crt";
/// The certificate of PostgreSQL, the REST API and PgBouncer.
pub const SERVER_CERTIFICATE: &str = "/etc/garden-agent/certs/server.crt";
/// The settings of PostgreSQL that depend on the size of this host.
pub const TUNING: &str = "/etc/garden-agent/postgresql.conf";

/// The authorities that Debian trusts.
const SYSTEM_AUTHORITIES: &str = "/etc/ssl/certs/ca-certificates.crt";

/// Fails unless root runs the command on a host with systemd.
pub fn must_be_root() -> CtlResult<()> {
    if !nix::unistd::geteuid().is_root() {
        return says("this command must be run as root", "use sudo");
    }
    if !Path::new("/run/systemd/system").exists() {
        return says(
            "this command requires systemd, which is not running",
            "run it on the host itself, not in a container",
        );
    }
    Ok(())
}

/// Fails unless the program is installed.
pub fn must_have(program: &str, package: &str) -> CtlResult<()> {
    match files::exists(program)? {
        true => Ok(()),
        false => says(
            format!("no {program}"),
            format!(
                "install {package} first. The package garden-host brings everything that a host needs"
            ),
        ),
    }
}

/// Creates [`ETC`], and lets the users of all services enter it.
pub fn make_etc() -> CtlResult<()> {
    files::make_dir(ETC, 0o755)?;
    std::fs::set_permissions(ETC, PermissionsExt::from_mode(0o755))
        .map_err(files::failed("change", Path::new(ETC)))
}

/// Whether the certificate `etcd`, `server` or `client` is installed.
pub fn has_certificate(name: &str) -> bool {
    let files = [
        AUTHORITY.to_owned(),
        format!("{CERTS}/{name}.crt"),
        format!("{CERTS}/{name}.key"),
    ];
    files.iter().all(|file| Path::new(file).exists())
}

/// Installs the certificates, and gives each key to the service that uses it. All files change at once: with a new key
/// and its former certificate, this host could reach neither etcd nor another host.
pub fn put_certs(certs: &BTreeMap<String, String>) -> CtlResult<()> {
    etcd::add_user()?;
    files::make_dir(CERTS, 0o755)?;
    // A link stays a link.
    let dir = std::fs::canonicalize(CERTS).map_err(files::failed("read", Path::new(CERTS)))?;
    let new = files::unfinished(&dir);
    files::remove(&new)?;
    if has_certs(certs) {
        return Ok(());
    }
    // The owner's further files stay, and so do the owner and the mode of the directory.
    systemd::demand(
        "cp",
        &["-aT", "--", &dir.to_string_lossy(), &new.to_string_lossy()],
    )?;
    for (name, text) in FILES.iter().filter_map(|name| certs.get_key_value(*name)) {
        let access = match name.as_str() {
            "etcd.key" => Access::group("etcd")?,
            "client.key" => Access::group("postgres")?,
            // PostgreSQL accepts only a key of its own user or of root, and with garden.pid_namespace it cannot
            // recognise root.
            "server.key" => Access::user("postgres")?,
            _ => Access::PUBLIC,
        };
        files::write(new.join(name), text, access)?;
    }
    files::exchange(&new, &dir)?;
    say!("==> installed the certificates in {CERTS}");
    files::remove(new)
}

/// Whether these certificates are installed.
pub fn has_certs(certs: &BTreeMap<String, String>) -> bool {
    let mut all = certs.iter();
    all.all(|(name, text)| files::read(Path::new(CERTS).join(name)).is_ok_and(|it| it == *text))
}

/// The name and the address of the host with this configuration.
pub fn identity(agent: &Value) -> CtlResult<Host> {
    let text = |pointer: &str| agent.pointer(pointer).and_then(Value::as_str);
    let url = text("/restapi/connect_address").map(|address| format!("http://{address}"));
    match text("/name").zip(url.as_deref().and_then(host_and_port)) {
        Some((name, (address, _))) => Ok(Host {
            name: name.to_owned(),
            address,
        }),
        None => says(
            format!("{CONFIG} lacks name or restapi.connect_address"),
            "set both",
        ),
    }
}

/// Fails if the user `postgres` can neither write nor create the directory of the backups.
pub fn must_write_backups(repository: Option<Location>) -> CtlResult<()> {
    let Some(Location::Directory(dir)) = repository else {
        return Ok(());
    };
    let nearest = match files::exists(&dir)? {
        true => dir.as_path(),
        false => dir.parent().unwrap_or(Path::new("/")),
    };
    let test = [
        "-u",
        "postgres",
        "--",
        "test",
        "-w",
        &nearest.to_string_lossy(),
    ];
    match systemd::run("/sbin/runuser", &test)?.status.success() {
        true => Ok(()),
        false => says(
            format!(
                "the user postgres cannot write the backups to {}",
                dir.display()
            ),
            "nothing was changed. Mount the directory that all hosts share there, and give it to postgres",
        ),
    }
}

/// The ports of PostgreSQL and of the REST API in an agent's configuration. `key` is `listen` or `connect_address`.
pub fn ports(agent: &Value, key: &str) -> [u16; 2] {
    [("postgresql", 5432), ("restapi", 8008)].map(|(section, default)| {
        let address = agent.get(section).and_then(|all| all.get(key)?.as_str());
        let port = address.and_then(|address| address.rsplit_once(':')?.1.parse().ok());
        port.unwrap_or(default)
    })
}

/// A `haproxy.cfg` for these hosts, which have the ports and the TLS of this host's agent.
pub fn haproxy_cfg(
    hosts: &[Host],
    scope: Option<&str>,
    agent: Option<&Value>,
) -> CtlResult<String> {
    let [port, rest_port] = ports(agent.unwrap_or(&Value::Null), "connect_address");
    let servers = hosts
        .iter()
        .map(|host| Server::with_ports(&host.name, &host.address, port, rest_port));
    match servers.collect::<Result<Vec<_>, _>>() {
        Ok(servers) => Ok(proxy::haproxy_cfg(&servers, scope, checks_trust(agent)?)),
        Err(why) => says(why, "correct the list of members"),
    }
}

/// The authorities by which HAProxy's checks verify the agents; `None` if the REST API has no TLS.
fn checks_trust(agent: Option<&Value>) -> CtlResult<Option<&str>> {
    let installed = files::exists(AUTHORITY)?.then_some(AUTHORITY);
    let Some(agent) = agent else {
        return Ok(installed);
    };
    let text = |pointer: &str| agent.pointer(pointer).and_then(Value::as_str);
    Ok(text("/restapi/certfile").map(|file| match file {
        SERVER_CERTIFICATE => AUTHORITY,
        _ => text("/ctl/cacert")
            .or(installed)
            .unwrap_or(SYSTEM_AUTHORITIES),
    }))
}

/// Installs HAProxy's unit, and this configuration unless there is one. Returns whether there was none.
pub fn put_haproxy(config: &str) -> CtlResult<bool> {
    let file = proxy::HAPROXY_CFG;
    let is_new = files::keep(file, config, Access::group("haproxy")?)?;
    if !systemd::run("/usr/sbin/haproxy", &["-c", "-q", "-f", file])?
        .status
        .success()
    {
        return says(
            format!("HAProxy refuses {file}"),
            format!("for details, run: haproxy -c -f {file}"),
        );
    }
    systemd::put_unit(proxy::HAPROXY_UNIT)?;
    Ok(is_new)
}

/// Installs the unit that follows the members, and this program if no package has installed it.
pub fn put_follower(programs: Option<&Path>) -> CtlResult<()> {
    if !agent::is_packaged() {
        agent::put_programs(programs)?;
        systemd::put_unit(proxy::FOLLOW_UNIT)?;
    }
    Ok(())
}
