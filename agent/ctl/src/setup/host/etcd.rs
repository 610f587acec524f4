//! The settings of this host's member of etcd.

use super::systemd;
use crate::error::CtlResult;
use nix::unistd::User;
use proto::dcs::hosts::Host;

/// The program.
pub const PROGRAM: &str = "/usr/bin/etcd";
/// The settings.
pub const ENV: &str = "/etc/garden-agent/etcd.env";
/// The data directory.
pub const DATA: &str = "/var/lib/garden-etcd/member";

const TEMPLATE: &str = include_str!("../../../../../deploy/systemd/etcd.env.example");

/// How a member starts for the first time.
#[derive(Clone, Copy, Debug)]
pub enum Start<'a> {
    /// It forms a new etcd that has this token.
    New(&'a str),
    /// A running etcd lists it already.
    Existing,
}

/// The URL at which the other members reach this host.
pub fn peer_url(host: &Host, has_tls: bool) -> String {
    let scheme = if has_tls { "https" } else { "http" };
    format!("{scheme}://{}:2380", host.in_url())
}

/// The content of [`ENV`]. `members` has the entries `NAME=PEER_URL`.
pub fn env(host: &Host, members: &[String], start: Start<'_>, has_tls: bool) -> String {
    let text = match start {
        Start::New(token) => TEMPLATE.replace("_TOKEN=garden", &format!("_TOKEN={token}")),
        Start::Existing => TEMPLATE.replace("_STATE=new", "_STATE=existing"),
    };
    let line = |line: &str| match has_tls && !line.contains("_METRICS_") {
        true => {
            line.replace("http://", "https://")
                .replace("#ETCD_", "ETCD_")
                + "\n"
        }
        false => format!("{line}\n"),
    };
    let text: String = text.lines().map(line).collect();
    text.replace("@NAME@", &host.name)
        .replace("@ADDRESS@", &host.in_url())
        .replace("@CLUSTER@", &members.join(","))
}

/// The entries `NAME=PEER_URL` of these hosts.
pub fn entries(hosts: &[Host], has_tls: bool) -> Vec<String> {
    let entry = |host: &Host| format!("{}={}", host.name, peer_url(host, has_tls));
    hosts.iter().map(entry).collect()
}

/// The first URL of a list in these settings.
pub fn first_url<'a>(env: &'a str, name: &str) -> Option<&'a str> {
    let mut settings = env.lines().filter_map(|line| line.split_once('='));
    let (_, list) = settings.rfind(|(key, _)| key.trim() == name)?;
    list.trim().trim_matches(['"', '\'']).split(',').next()
}

/// The addresses other than loopback at which these settings let etcd serve its keys without TLS.
pub fn open_urls(env: &str) -> Vec<&str> {
    let lists = env.lines().filter_map(|line| {
        line.strip_prefix("ETCD_LISTEN_PEER_URLS=")
            .or(line.strip_prefix("ETCD_LISTEN_CLIENT_URLS="))
    });
    let is_open = |url: &&str| {
        let is_loopback = |host: &str| {
            ["127.", "localhost:", "[::1]"]
                .iter()
                .any(|own| host.starts_with(own))
        };
        url.strip_prefix("http://")
            .is_some_and(|host| !is_loopback(host))
    };
    lists
        .flat_map(|list| list.trim().split(','))
        .filter(is_open)
        .collect()
}

/// Creates the user `etcd`, unless a package has.
pub fn add_user() -> CtlResult<()> {
    if !matches!(User::from_name("etcd"), Ok(Some(_))) {
        let options = [
            "--system",
            "--no-create-home",
            "--home-dir=/nonexistent",
            "--shell=/usr/sbin/nologin",
            "etcd",
        ];
        systemd::demand("/usr/sbin/useradd", &options)?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::setup::names;

    #[test]
    fn with_tls_only_the_metrics_are_open() {
        let hosts = names::list("a=10.0.0.1,b=fd00::2").expect("hosts");
        let secure = env(&hosts[0], &entries(&hosts, true), Start::Existing, true);
        for line in [
            "ETCD_INITIAL_CLUSTER=a=https://10.0.0.1:2380,b=https://[fd00::2]:2380",
            "ETCD_INITIAL_CLUSTER_STATE=existing",
            "ETCD_LISTEN_METRICS_URLS=http://10.0.0.1:2381",
            "ETCD_CLIENT_CERT_AUTH=true",
        ] {
            assert!(
                secure.lines().any(|found| found == line),
                "{line} in {secure}"
            );
        }
        assert!(open_urls(&secure).is_empty());
        let plain = env(&hosts[0], &entries(&hosts, false), Start::New("t"), false);
        assert_eq!(
            open_urls(&plain),
            ["http://10.0.0.1:2380", "http://10.0.0.1:2379"]
        );
        assert!(plain.contains("_TOKEN=t\n"));
    }
}
