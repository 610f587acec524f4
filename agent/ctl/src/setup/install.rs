//! `install`: single services with the operator's own files. It never replaces a configuration file.

use super::authority::{Certificate, FILES};
use super::files::{self, Access};
use super::host::etcd::{self, Start};
use super::host::systemd::{self, AGENT, ETCD, UNITS};
use super::host::{self, AUTHORITY, CONFIG};
use super::{names, renewal, rotate};
use crate::args::Install;
use crate::error::{CtlResult, chain, says};
use crate::output::console;
use crate::proxy::{FOLLOW_UNIT, HAPROXY_CFG, HAPROXY_UNIT, PGBOUNCER_UNIT};
use crate::say;
use garden_client::tls::{ClientTls, TlsError, Trust, client_config};
use garden_report::rest::cluster::host_and_port;
use proto::dcs::hosts::Host;
use std::collections::BTreeMap;
use std::path::Path;

/// What is to be installed, read and checked.
struct Wanted {
    certs: Option<BTreeMap<String, String>>,
    config: Option<String>,
    /// This member of etcd, and all members.
    etcd: Option<(Host, Vec<Host>)>,
    haproxy: Option<String>,
    haproxy_for: Option<Vec<Host>>,
}

/// Installs and enables what the options name.
pub async fn install(args: &Install) -> CtlResult<()> {
    host::must_be_root()?;
    if args.uninstall {
        return uninstall();
    }
    let wanted = check(args)?;
    host::make_etc()?;
    let mut units = Vec::new();
    if let Some(certs) = &wanted.certs {
        let is_renewal = files::exists(AUTHORITY)?;
        host::put_certs(certs)?;
        if is_renewal {
            renewal::reload()?;
            renewal::until_loaded().await?;
            say!("==> the running services use these certificates");
        }
    }
    // A file of the operator's has no list of servers that could be kept current.
    let follows = wanted.config.is_some() || wanted.haproxy_for.is_some();
    if follows {
        host::put_follower(args.programs.as_deref())?;
    }
    if let Some((me, members)) = &wanted.etcd {
        let start = if args.join {
            Start::Existing
        } else {
            Start::New("garden")
        };
        put_etcd(me, members, start)?;
        units.push(ETCD.name);
    }
    if let Some(config) = &wanted.config {
        put_agent(config, wanted.etcd.is_some())?;
        units.push(AGENT.name);
    }
    let agent = host::local_config().map(|local| local.doc().clone().into());
    let generated = wanted.haproxy_for.map(|hosts| {
        let config = host::haproxy_cfg(&hosts, None, agent.as_ref().ok())?;
        match offers_pooled_port()? {
            true => crate::proxy::with_pooled_port(&config).or_else(|why| says(why, "")),
            false => Ok(config),
        }
    });
    if let Some(config) = generated.transpose()?.or(wanted.haproxy) {
        report(HAPROXY_CFG, host::put_haproxy(&config)?);
        units.push(HAPROXY_UNIT.name);
    }
    units.extend(follows.then_some(FOLLOW_UNIT.name));
    systemd::systemctl(&["daemon-reload"])?;
    for unit in units {
        systemd::systemctl(&["enable", "--quiet", unit])?;
        if args.now {
            systemd::start(unit)?;
        }
        say!(
            "==> {unit}: enabled, {}",
            systemd::property(unit, "ActiveState")?
        );
    }
    Ok(())
}

/// Whether a new HAProxy gets port 6432. A member's host leaves that port to a PgBouncer of its own.
fn offers_pooled_port() -> CtlResult<bool> {
    if files::exists(host::CONFIG)? || files::exists(HAPROXY_CFG)? {
        return Ok(false);
    }
    let bound = std::net::TcpListener::bind(("0.0.0.0", 6432));
    let is_taken = bound.is_err_and(|err| err.kind() == std::io::ErrorKind::AddrInUse);
    if is_taken {
        say!("==> port 6432 is in use, so HAProxy does not lead to the members' PgBouncers");
    }
    Ok(!is_taken)
}

fn report(file: &str, is_new: bool) {
    if !is_new {
        say!("==> {file} stays as it is");
    }
}

fn check(args: &Install) -> CtlResult<Wanted> {
    let wanted = Wanted {
        certs: args.certs.as_deref().map(read_certs).transpose()?,
        config: args.config.as_deref().map(read_config).transpose()?,
        etcd: match args.etcd.as_slice() {
            [name, members @ ..] => Some(check_etcd(args, name, &members.join(","))?),
            _ => None,
        },
        haproxy: args.haproxy.as_ref().map(files::read).transpose()?,
        haproxy_for: (args
            .haproxy_for
            .as_ref()
            .map(|it| names::list(&it.join(","))))
        .transpose()?,
    };
    if let Some(certificate) = wanted.certs.as_ref().and_then(|all| all.get("etcd.crt")) {
        let env = files::read_if_there(etcd::ENV)?;
        let me = wanted.etcd.as_ref().map(|(me, _)| me);
        must_be_own(certificate, env.as_deref(), me)?;
    }
    let has_haproxy = wanted.haproxy.is_some() || wanted.haproxy_for.is_some();
    if wanted.certs.is_some() || wanted.config.is_some() {
        Access::user("postgres")?;
    } else if wanted.etcd.is_none() && !has_haproxy {
        return says("nothing to install", "see `gardenctl install --help`");
    }
    if has_haproxy {
        host::must_have("/usr/sbin/haproxy", "haproxy")?;
    }
    if let Some(hosts) = &wanted.haproxy_for {
        host::haproxy_cfg(hosts, None, None)?;
    }
    Ok(wanted)
}

fn read_certs(dir: &Path) -> CtlResult<BTreeMap<String, String>> {
    rotate::must_not_be_staged()?;
    let read = |name: &&str| Ok(((*name).to_owned(), files::read(dir.join(name))?));
    let certs = FILES
        .iter()
        .map(read)
        .collect::<CtlResult<BTreeMap<_, _>>>()?;
    for name in ["etcd", "server", "client"] {
        must_have_its_key(dir, name)?;
    }
    let key = |pem: &str| Certificate::from_pem(pem).map(|found| found.public_key);
    if let (Some(installed), Some(new)) = (files::read_if_there(AUTHORITY)?, certs.get("ca.crt"))
        && key(&installed)? != key(new)?
    {
        return says(
            format!(
                "{} is from another authority than {AUTHORITY}, so the other members would refuse this one",
                dir.display()
            ),
            "run make-certs in the directory that has the cluster's ca.key. If that is lost, use `gardenctl rotate`",
        );
    }
    Ok(certs)
}

fn must_have_its_key(dir: &Path, name: &str) -> CtlResult<()> {
    let file = |kind: &str| dir.join(format!("{name}.{kind}"));
    let tls = ClientTls {
        trust: Trust::Anybody,
        certificate: Some((file("crt"), Some(file("key")))),
        ..ClientTls::default()
    };
    match client_config(&tls) {
        // Only the service knows the password of an encrypted key.
        Ok(_) | Err(TlsError::EncryptedKey { .. }) => Ok(()),
        Err(err) => says(
            format!("failed to {}", chain(&err)),
            "nothing was changed. Copy this host's whole directory again",
        ),
    }
}

/// Fails if etcd's certificate lacks the address in the settings `env`, or without those, that of the new member `me`.
/// The other two certificates fit every host.
fn must_be_own(certificate: &str, env: Option<&str>, me: Option<&Host>) -> CtlResult<()> {
    let address = match env {
        Some(env) => etcd::first_url(env, "ETCD_INITIAL_ADVERTISE_PEER_URLS")
            .and_then(host_and_port)
            .map(|(address, _)| address),
        None => me.map(|me| me.address.clone()),
    };
    match address {
        Some(address) if !Certificate::from_pem(certificate)?.is_for(&address) => says(
            format!("these certificates are not for {address}, the address of this host's etcd"),
            "nothing was changed. Name this host's own directory after --certs",
        ),
        _ => Ok(()),
    }
}

fn read_config(path: &Path) -> CtlResult<String> {
    let text = files::read(path)?;
    systemd::must_be_off("patroni.service", "the agent takes its place")?;
    systemd::must_be_off("postgresql.service", "the agent starts PostgreSQL")?;
    let has_placeholder = |line: &str| {
        line.split('#')
            .next()
            .is_some_and(|set| set.contains("CHANGE-ME"))
    };
    if !files::exists(CONFIG)? && text.lines().any(has_placeholder) {
        return says(
            format!(
                "{} still has the passwords of the example (CHANGE-ME)",
                path.display()
            ),
            "choose your own, the same on all members",
        );
    }
    Ok(text)
}

fn check_etcd(args: &Install, name: &str, list: &str) -> CtlResult<(Host, Vec<Host>)> {
    host::must_have(etcd::PROGRAM, "etcd-server")?;
    systemd::must_be_off("etcd.service", "garden-etcd takes its place")?;
    let members = names::list(list)?;
    let Some(me) = members.iter().find(|host| host.name == name).cloned() else {
        return says(
            format!("{name} is not among {list}"),
            "leave --etcd out on a server that is not a member of etcd",
        );
    };
    let has_data = files::exists(etcd::DATA)?;
    if has_data && args.join && !systemd::runs(ETCD.name)? {
        return says(
            "a member of etcd joins without data",
            format!("move {} and {} away", etcd::DATA, etcd::ENV),
        );
    }
    // The members' addresses are in etcd's data. If only this file changes to https, etcd loses its quorum.
    if has_data
        && !files::exists(etcd::ENV)?
        && (args.certs.is_some() || host::has_certificate("etcd"))
    {
        return says(
            format!(
                "etcd has data in {}, but {} is missing",
                etcd::DATA,
                etcd::ENV
            ),
            "put it back. To add TLS to a running etcd, follow docs/how-to/enable-tls.md",
        );
    }
    Ok((me, members))
}

fn put_etcd(me: &Host, members: &[Host], start: Start<'_>) -> CtlResult<()> {
    etcd::add_user()?;
    let has_tls = host::has_certificate("etcd");
    let env = etcd::env(me, &etcd::entries(members, has_tls), start, has_tls);
    report(
        etcd::ENV,
        files::keep(etcd::ENV, env, Access::group("etcd")?)?,
    );
    let open = etcd::open_urls(&files::read(etcd::ENV)?).join(" ");
    if !open.is_empty() {
        console::complain(&format!(
            "warning: etcd listens without TLS and without a password at {open}: whoever reaches these ports decides \
             who leads, and reads the cluster's settings. Let a firewall pass only the cluster's own hosts, or add TLS \
             as docs/how-to/enable-tls.md says. Certificates alone do not change an etcd that has been started."
        ));
    }
    systemd::put_unit(ETCD)
}

fn put_agent(config: &str, expects_etcd: bool) -> CtlResult<()> {
    let has_tls = host::has_certificate("server") && host::has_certificate("client");
    let lines = config.split_inclusive('\n');
    let text: String = lines
        .map(|line| {
            line.strip_prefix("#tls ")
                .filter(|_| has_tls)
                .unwrap_or(line)
        })
        .collect();
    report(
        CONFIG,
        files::keep(CONFIG, text, Access::group("postgres")?)?,
    );
    host::agent_unit()?;
    let problems = host::problems(expects_etcd)?;
    if !problems.is_empty() {
        problems.iter().for_each(|line| say!("{line}"));
        say!("==> look at {CONFIG}: it has the problems listed above");
    }
    Ok(())
}

fn uninstall() -> CtlResult<()> {
    // These units of the package would only report that the others are gone.
    for unit in [
        FOLLOW_UNIT.name,
        "garden-patch.timer",
        "garden-preferred.timer",
    ] {
        if systemd::is_in_use(unit)? {
            systemd::systemctl(&["disable", "--now", unit])?;
        }
    }
    // The agent stops first, because it needs etcd and the proxies to hand over. The package owns its unit, so the
    // drop-in shows whether `join` or `install` has set it up.
    let drop_in = Path::new(UNITS).join(format!("{}.d/data-dir.conf", AGENT.name));
    if files::exists(&drop_in)? {
        if systemd::is_in_use(AGENT.name)? {
            systemd::systemctl(&["disable", "--now", AGENT.name])?;
            say!("==> stopped and disabled {}", AGENT.name);
        }
        files::remove(drop_in)?;
    }
    for unit in [AGENT, FOLLOW_UNIT, PGBOUNCER_UNIT, HAPROXY_UNIT, ETCD] {
        let file = Path::new(UNITS).join(unit.name);
        if files::exists(&file)? {
            systemd::systemctl(&["disable", "--now", unit.name])?;
            files::remove(file)?;
            say!("==> removed {}", unit.name);
        }
    }
    if systemd::runs(AGENT.name)? {
        say!(
            "==> {} keeps running, because neither `join` nor `install` has set it up",
            AGENT.name
        );
    }
    host::remove_programs()?;
    systemd::systemctl(&["daemon-reload"])
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::setup::authority::{Authority, Names};

    fn issued(host: &str) -> BTreeMap<String, String> {
        let hosts = names::list(host).expect("a host");
        let authority = Authority::generate().expect("an authority");
        let server = Names::from([String::from("localhost")]);
        authority.issue(&hosts[0], &server, 1).expect("files")
    }

    #[test]
    fn the_certificates_of_another_host_are_refused() {
        let hosts = names::list("a=10.0.0.1,b=fd00::2,c=DB.example.org").expect("hosts");
        for owner in &hosts {
            let certs = issued(&format!("{}={}", owner.name, owner.address));
            let fits = |env: Option<&str>, me: Option<&Host>| {
                must_be_own(&certs["etcd.crt"], env, me).is_ok()
            };
            assert!(fits(None, None));
            for host in &hosts {
                let env = etcd::env(host, &[], Start::Existing, true);
                assert_eq!(fits(Some(env.as_str()), None), host == owner, "{env}");
                assert_eq!(fits(None, Some(host)), host == owner, "{}", host.name);
            }
        }
    }

    #[test]
    fn the_key_of_another_certificate_is_refused() {
        let (own, other) = (issued("a=10.0.0.1"), issued("a=10.0.0.1"));
        for key in ["etcd.key", "server.key", "client.key"] {
            let dir = tempfile::tempdir().expect("a directory");
            for (name, text) in &own {
                std::fs::write(dir.path().join(name), text).expect("written");
            }
            std::fs::write(dir.path().join(key), &other[key]).expect("written");
            let said = read_certs(dir.path()).map(drop).expect_err(key).to_string();
            let expected = format!("{key} is the key of another certificate");
            assert!(said.contains(&expected), "{said}");
        }
    }
}
