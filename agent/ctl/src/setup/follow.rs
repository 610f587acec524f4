//! The step of `follow-members` that carries out `/hosts` on this host: a renewed certificate, etcd's addresses,
//! and the switch to new secrets.
//!
//! The worst case of a wrong `/hosts` is small: a certificate is taken only if the cluster's authority has signed it for
//! this host's key, with more names than before.

use super::authority::Certificate;
use super::files::{self, Access};
use super::host::{self, AUTHORITY, CONFIG, SERVER_CERTIFICATE};
use super::{peers, renewal, roster, rotate};
use crate::access::cluster::Cluster;
use crate::error::{CtlResult, chain, says};
use crate::say;
use garden_client::etcd::EtcdClient;
use garden_config::{EtcdConfig, yaml};
use proto::dcs::Keyspace;
use serde_json::{Value, json};
use std::path::Path;
use std::time::Duration;

/// The pause between two reads of etcd.
const EVERY: Duration = Duration::from_secs(5);

/// The same while this host waits to switch its secrets, which all hosts should do together.
const EVERY_IN_ROTATION: Duration = Duration::from_secs(1);

/// Timeout of one read.
const READ_LIMIT: Duration = Duration::from_secs(5);

/// Runs until the process is stopped. It has a loop of its own, so that a slow etcd does not delay HAProxy.
pub async fn follow_cluster() -> ! {
    let mut known = None;
    loop {
        let mut pause = EVERY;
        let problem = round(&mut pause).await.err().map(|err| chain(&err));
        match &problem {
            _ if problem == known => {}
            Some(why) => say!("Problem: secrets and etcd3.hosts are not kept current: {why}"),
            None => say!("Resolved: secrets and etcd3.hosts are kept current again"),
        }
        known = problem;
        tokio::time::sleep(pause).await;
    }
}

async fn round(pause: &mut Duration) -> CtlResult<()> {
    if !files::exists(CONFIG)? {
        return Ok(());
    }
    let local = host::local_config()?;
    let (config, _) = local.control()?;
    let scope = config.scope.as_deref().unwrap_or_default();
    let etcd = EtcdClient::open(&config.etcd, Keyspace::new(&config.namespace, scope))?;
    let cluster = Cluster::new(scope, None, etcd.read(READ_LIMIT).await?, etcd.clone());
    let hosts = roster::hosts(&cluster)?;
    let name = local.doc().get("name").and_then(Value::as_str);
    if let Some((rotation, name)) = hosts.rotation.as_ref().zip(name)
        && rotation.prepared.contains(name)
        && !(rotation.switched.contains(name) || rotation.is_cancelled)
    {
        *pause = EVERY_IN_ROTATION;
    }
    let switched = rotate::follow(&cluster).await;
    if let Some(offered) = name.and_then(|name| hosts.certificates.get(name)) {
        take_certificate(offered)?;
    }
    renewal::reload_if_owed()?;
    if hosts.own_etcd && !config.etcd.use_proxies && config.etcd.srv.is_none() {
        let members = etcd.peers(READ_LIMIT).await?;
        write_etcd_hosts(
            &config.etcd,
            peers::client_hosts(&config.etcd.endpoints, &members),
        )?;
    }
    switched
}

fn take_certificate(pem: &str) -> CtlResult<()> {
    let read = |path: &str| Certificate::from_pem(&files::read(path)?);
    let (offered, present) = (Certificate::from_pem(pem)?, read(SERVER_CERTIFICATE)?);
    if offered.public_key == present.public_key
        && offered.names != present.names
        && offered.names.is_superset(&present.names)
        && offered.is_signed_by(&read(AUTHORITY)?)
    {
        renewal::owe_reload()?;
        files::put(SERVER_CERTIFICATE, pem, Access::PUBLIC)?;
    }
    Ok(())
}

/// The running agent finds etcd's members by itself. The file matters for its next start, and for `gardenctl`.
fn write_etcd_hosts(etcd: &EtcdConfig, wanted: Vec<String>) -> CtlResult<()> {
    let is_listed = |(url, host): (&String, &String)| url.ends_with(&format!("//{host}"));
    let is_current =
        wanted.len() == etcd.endpoints.len() && etcd.endpoints.iter().zip(&wanted).all(is_listed);
    if is_current || wanted.is_empty() {
        return Ok(());
    }
    // A link stays a link.
    let file = std::fs::canonicalize(CONFIG).map_err(files::failed("read", Path::new(CONFIG)))?;
    let Some(text) = with_etcd_hosts(&files::read(&file)?, &wanted) else {
        return says(
            format!("set etcd3.hosts in {CONFIG} to {}", wanted.join(", ")),
            "",
        );
    };
    files::write(&file, text, Access::of(&file)?)?;
    say!("{CONFIG} has the etcd3.hosts {}", wanted.join(", "));
    Ok(())
}

/// Replaces the lines of `etcd3.hosts`, and keeps all others. `None` if the result would differ in any other way.
fn with_etcd_hosts(text: &str, hosts: &[String]) -> Option<String> {
    let mut expected = yaml::from_str(text).ok()?;
    let hosts = json!(super::bundle::set_etcd_hosts(&mut expected, hosts)?);
    let indent = |line: &str| line.len() - line.trim_start().len();
    let lines: Vec<&str> = text.split_inclusive('\n').collect();
    let section = lines.iter().position(|line| line.starts_with("etcd3:"))?;
    let (at, first) = lines
        .iter()
        .enumerate()
        .skip(section)
        .find(|(_, line)| line.trim_start().starts_with("hosts:"))?;
    let continues = |line: &&&str| {
        let is_item = line.trim_start().starts_with(['-', ']']);
        !line.trim().is_empty() && (indent(line) > indent(first) || is_item)
    };
    let rest = lines.iter().skip(at + 1).skip_while(continues);
    let end = if first.ends_with("\r\n") {
        "\r\n"
    } else {
        "\n"
    };
    let line = format!("{}hosts: {hosts}{end}", " ".repeat(indent(first)));
    let new: String = lines
        .iter()
        .take(at)
        .chain([&line.as_str()])
        .chain(rest)
        .copied()
        .collect();
    (yaml::from_str(&new).ok()? == expected).then_some(new)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_lines_of_the_hosts_change() {
        let edit = |text: &str| with_etcd_hosts(text, &[String::from("[fd00::4]:2379")]);
        for (before, after) in [
            (
                "# mine\r\netcd3:\r\n  hosts: [a:1, b:1]  # CHANGE\r\n  protocol: https\r\n",
                "# mine\r\netcd3:\r\n  hosts: [\"[fd00::4]:2379\"]\r\n  protocol: https\r\n",
            ),
            (
                "etcd3:\n  hosts:\n  - https://a:1\n  - https://b:1\n\nname: a\n",
                "etcd3:\n  hosts: [\"https://[fd00::4]:2379\"]\n\nname: a\n",
            ),
        ] {
            assert_eq!(edit(before).as_deref(), Some(after));
        }
        assert_eq!(edit("etcd3: {hosts: [a:1]}\nother:\n  hosts: [b]\n"), None);
    }
}
